"""``kingbus backup create``: stores a dump, a clone or the output of a command."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

import click

from kingbus_node.cli.backup.shared import manifest_fields, running
from kingbus_node.cli.client import with_client
from kingbus_node.cli.fill_options import connections_option, max_blocking_time_option
from kingbus_node.cli.job import JobOptions, WorkLeftError, with_job
from kingbus_node.cli.options import (
    Duration,
    ServerAddress,
    all_of,
    archive_option,
    defaults_file_option,
    node_file_option,
)
from kingbus_node.cli.output import Format, output_option, print_result, printable, seconds, size
from kingbus_node.cli.spinner import waiting
from kingbus_node.util.addresses import Address
from kingbus_node.util.units import UnitError, format_size, parse_size
lazy from kingbus_node.jobs.recovery.backup.create import BackupRequest
lazy from kingbus_node.jobs.recovery.backup.first_upload import await_archive
lazy from kingbus_node.jobs.recovery.backup.schedule import recent_backup

_MIN_RATE: Final = 1_000_000  # below it, the pause after one part would hold up the donor for too long


def _parse_rate(_context: click.Context, _option: click.Parameter, text: str | None) -> int:
    if text is None:
        return 0
    try:
        rate = parse_size(text.removesuffix("/s"))
    except UnitError as error:
        raise click.BadParameter(str(error)) from error
    if rate < _MIN_RATE:
        raise click.BadParameter(f"expected at least {format_size(_MIN_RATE)}")
    return rate


method_options = all_of(
    click.option(
        "--method",
        type=click.Choice(["dump", "clone"]),
        default="dump",
        show_default=True,
        help="`dump` stores SQL. `clone` stores InnoDB's files, using MySQL's clone plugin. A clone is faster, but "
        "only Kingbus can restore it, and only into the same MySQL series, such as 8.4.",
    ),
    click.option(
        "--max-rate",
        metavar="SIZE",
        callback=_parse_rate,
        help="With --method clone, read at most SIZE per second from the server, such as 100MiB. By default, there is "
        "no limit.",
    ),
)
from_option = click.option(
    "--from",
    "address",
    type=ServerAddress(),
    help="The server to back up. By default, a managed replica whose rows are proved, or else the source.",
)


def contention_options(retries: int) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return the options for a backup that conflicts with other sessions, with this default for --retries."""
    return all_of(
        max_blocking_time_option,
        click.option(
            "--retries",
            metavar="N",
            type=click.IntRange(min=0),
            default=retries,
            show_default=True,
            envvar="KINGBUS_BACKUP_RETRIES",
            help="How many times to start again if the backup stops because of another session, such as one that "
            "runs DDL.",
        ),
        click.option(
            "--retry-delay",
            type=Duration(),
            default="5m",
            show_default=True,
            help="How long to wait before each retry.",
        ),
    )


@click.command()
@from_option
@method_options
@click.option(
    "--command",
    metavar="COMMAND",
    help="Back up with your own tool: run this bash command, and store its standard output as the backup. The command "
    "must back up the server that --from names.",
)
@click.option(
    "--if-older-than",
    "period",
    type=Duration(),
    help="Skip the backup if a usable one with the same --method is younger than about this age, such as 7d.",
)
@connections_option
@contention_options(retries=0)
@defaults_file_option
@node_file_option
@archive_option
@output_option
@with_client
@with_job
def create(
    job: JobOptions,
    address: Address | None,
    method: str,
    max_rate: int,
    command: str | None,
    period: float | None,
    connections: int,
    max_blocking_time: float,
    retries: int,
    retry_delay: float,
    form: Format,
) -> None:
    """Back up a database server into the archive, with checksums of its tables.

    Commits wait for a moment while the dump starts. The dump must be consistent with its binlog position, so the
    command fails if DDL changes a dumped object meanwhile, or if a non-InnoDB table is written to.

    With --method clone, it stores a physical copy made by MySQL's clone plugin instead. DDL is then allowed, but all
    tables must be InnoDB.

    With --from, no running cluster is needed.
    """
    request = backup_request(address, method, max_rate, command, connections)
    request = replace(request, max_blocking_time=max_blocking_time, retries=retries, retry_delay=retry_delay)
    run_create(job, request, form, period)


def backup_request(
    address: Address | None, method: str, max_rate: int, command: str | None, connections: int
) -> BackupRequest:
    if address is None and command is not None:
        raise click.UsageError("--command needs --from, with the server that it backs up")
    if command is not None and connections:
        raise click.UsageError("--connections is for a dump, so it excludes --command")
    if method == "clone" and (command is not None or connections):
        raise click.UsageError("--method clone excludes --command and --connections")
    if max_rate and method != "clone":
        raise click.UsageError("--max-rate needs --method clone")
    return BackupRequest(address, command, connections, method == "clone", max_rate)


def run_create(job: JobOptions, request: BackupRequest, form: Format, period: float | None = None) -> None:
    if period is not None:
        with running(job) as context:
            recent = recent_backup(await_archive(context, request.server), request, period)
        if recent is not None:
            print_result(
                manifest_fields(recent), form, f"No {recent.kind} backup is due: {recent.id} is recent enough."
            )
            return
    with running(job) as context, waiting(f"Backing up {request.server or 'a server'}") as update:
        from kingbus_node.jobs.recovery.backup.create import create_backup

        result = create_backup(context, request, lambda server, done: update(f"Backing up {server}: {size(done)}"))
    made = result.backup
    for warning in result.warnings:
        click.echo(f"Warning: {printable(warning)}", err=True)
    message = (
        f"Created backup {made.id} of {made.server} in {seconds(made.finished - made.started)}: {size(made.bytes)}, "
        f"{size(made.stored_bytes)} in the archive, at {made.position or made.gtids_after or 'no transaction'}"
    )
    print_result(manifest_fields(made), form, printable(message))
    if result.gaps:
        lacks = "; ".join(gap.text for gap in result.gaps)
        raise WorkLeftError(printable(f"backup {made.id} restores only with --accept-differences: {lacks}"))
