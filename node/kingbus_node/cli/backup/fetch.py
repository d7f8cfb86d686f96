"""``kingbus backup fetch``: writes a backup to a file or to the standard output."""

import os
import sys
from pathlib import Path

import click

from kingbus_node.cli.backup.shared import running
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import FILE, node_file_option
from kingbus_node.cli.output import Format, output_option, print_data
from kingbus_node.util.files import whole_file
lazy from kingbus_node.jobs.recovery.backup.fetch import fetch_backup


@click.command()
@click.argument("backup_id", metavar="ID")
@click.option(
    "--file",
    metavar="FILE",
    type=FILE,
    help="Write the backup to this new file instead of standard output. The file appears only once the download is "
    "complete.",
)
@node_file_option
@output_option
@with_job
def fetch(job: JobOptions, backup_id: str, file: Path | None, form: Format) -> None:
    """Download a backup: the SQL of a dump, or the output that `backup create --command` stored.

    It exits with 1 at the first damaged or missing part, so use `set -o pipefail` in a pipeline.
    """
    if file is None and form != "table":
        raise click.UsageError("--output needs --file, because the backup itself goes to the standard output")
    if file is None and sys.stdout.isatty():
        raise click.UsageError("a backup does not belong on a terminal: redirect the output, or use --file")
    if file is not None and os.path.lexists(file):
        raise click.UsageError(f"{file} already exists: --file needs the name of a new file")
    with running(job) as context:
        chunks = fetch_backup(context, backup_id)
        if file is None:
            sys.stdout.buffer.writelines(chunks)
            sys.stdout.buffer.flush()
        else:
            with whole_file(file) as out:
                out.writelines(chunks)
            print_data({"id": backup_id, "file": str(file), "bytes": file.stat().st_size}, form)
