"""``kingbus backup verify``: restores a backup on a spare server, and compares the result."""

from functools import partial
from pathlib import Path

import click

from kingbus_node.cli.backup.shared import AGAIN
from kingbus_node.cli.client import with_client
from kingbus_node.cli.fill_options import connections_option
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import (
    ServerAddress,
    archive_option,
    backup_login_option,
    cache_dir_option,
    defaults_file_option,
    node_file_option,
)
from kingbus_node.cli.output import Format, output_option
from kingbus_node.util.addresses import Address
lazy from kingbus_node.cli.backup.verify_report import print_plan, print_verification
lazy from kingbus_node.jobs.recovery.restore.verify_backup import VerifyRequest, verify_backup


@click.command()
@click.option(
    "--into",
    "server",
    required=True,
    type=ServerAddress(),
    help="The scratch server for the test restore. It must be empty, or one that this command has used before.",
)
@click.option(
    "--backup",
    "backup_id",
    metavar="ID",
    help="The ID of the backup to load. By default, the second newest, so that the result of the replay can be "
    "compared with the newest.",
)
@connections_option
@click.option("--dry-run", is_flag=True, help="Check the server and print the plan, but change nothing.")
@node_file_option
@defaults_file_option
@backup_login_option
@click.option(
    "--listen",
    type=ServerAddress(),
    help="The address on which this command listens, so that the --into server can connect and replicate the archived "
    "binlogs. By default, a free port that the server can reach.",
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
    """Test a restore on a scratch server: check that a backup and the binlogs after it give the right data.

    The command loads the second newest backup, and replays the binlogs up to the position of the newest. It then
    compares the server with the table checksums (fingerprints) that the newest backup recorded. If there is only one
    backup, it verifies that one. It exits with 1 if anything differs or fails.

    A clone backup has no fingerprints. If there is no later dump to compare with, the command restores the clone and
    reads every table.

    The result is recorded in the archive, for `kingbus backup list`, status and the metrics.

    This is the only `verify` command that restores anything. `kingbus archive verify` checks the files in object
    storage, `kingbus verify` checks a node's disk, and `kingbus replicas verify` compares a replica with the source.
    """
    request = VerifyRequest(server, backup_id, connections, listen, cache_dir, source_defaults_file)
    with job.running(again=AGAIN, script=False) as context:
        result = verify_backup(context, request, partial(print_plan, server, form, dry_run=job.dry_run))
    if result is not None:
        print_verification(result, form)
