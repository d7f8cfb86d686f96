"""``kingbus backup verify``: restores a backup on a spare server, and compares the result."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import click

from kingbus_node.cli.backup.shared import AGAIN
from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.fill_options import connections_option
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import (
    FILE,
    ServerAddress,
    archive_option,
    cache_dir_option,
    defaults_file_option,
    node_file_option,
)
from kingbus_node.cli.output import Format, output_option
from kingbus_node.util.addresses import Address


@click.command()
@click.option(
    "--into",
    "server",
    required=True,
    type=ServerAddress(),
    help="A spare server: an empty one, or one that this command has used before.",
)
@click.option("--backup", "backup_id", metavar="ID", help="The backup to load. By default, the one before the newest.")
@connections_option
@click.option("--dry-run", is_flag=True, help="Check the server and print the plan, but change nothing.")
@node_file_option
@defaults_file_option
@click.option(
    "--source-defaults-file",
    metavar="FILE",
    type=FILE,
    help="An option file with a login that the backup has, if that differs from --defaults-file. A clone needs it.",
)
@click.option(
    "--listen",
    type=ServerAddress(),
    help="The address to serve the binlogs on. By default, a free port that the server can reach.",
)
@archive_option
@cache_dir_option
@output_option
@with_client
@with_job
def verify(
    job: JobOptions,
    server: Address,
    backup_id: str | None,
    connections: int,
    source_defaults_file: Path | None,
    listen: Address | None,
    cache_dir: Path | None,
    form: Format,
) -> None:
    """Prove on a spare server that a backup and the binlogs after it restore the right data.

    It loads the backup before the newest, replays the binlogs to the newest one's position, and compares the server
    with that one's fingerprints. With one backup, it verifies that one. It exits with 1 if anything differs or fails.

    A clone has no fingerprints. If no dump follows it, the command restores it and reads every table.

    The result is recorded in the archive, for `kingbus backup list`, status and the metrics.
    """
    with needs_node_extra():
        from kingbus_node.cli.backup.verify_report import print_plan, print_verification
        from kingbus_node.jobs.recovery.restore.verify_backup import VerifyRequest, verify_backup
    request = VerifyRequest(server, backup_id, connections, listen, cache_dir, source_defaults_file)
    with job.running(again=AGAIN, script=False) as context:
        result = verify_backup(context, request, partial(print_plan, server, form, dry_run=job.dry_run))
    if result is not None:
        print_verification(result, form)
