"""``kingbus backup``: stores, lists, verifies, fetches and deletes backups."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.fill_options import connections_option
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import (
    FILE,
    Duration,
    ServerAddress,
    all_of,
    archive_option,
    cache_dir_option,
    defaults_file_option,
    node_file_option,
)
from kingbus_node.cli.output import (
    Format,
    Report,
    counted,
    output_option,
    print_data,
    print_result,
    printable,
    seconds,
    show,
    size,
    utc,
)
from kingbus_node.cli.spinner import waiting
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import whole_file
from kingbus_node.util.signals import interruptible
from kingbus_node.util.units import UnitError, format_size, parse_size

if TYPE_CHECKING:
    from kingbus_node.archive.backups import Backup
    from kingbus_node.archive.usable_backups import ListedBackup
    from kingbus_node.jobs.context import JobContext
    from kingbus_node.jobs.recovery.backup.create import BackupRequest
    from kingbus_node.jobs.recovery.backup.expiry import Expiry

_AGAIN: Final = "Run the same command again to start over"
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


_method_options = all_of(
    click.option(
        "--method",
        type=click.Choice(["dump", "clone"]),
        default="dump",
        show_default=True,
        help="`clone` stores MySQL's files. It is faster, but only Kingbus restores it, into the same MySQL series.",
    ),
    click.option(
        "--max-rate",
        metavar="SIZE",
        callback=_parse_rate,
        help="The most that a clone reads of the server's files in a second, such as 100MiB. By default, no limit.",
    ),
)
_from_option = click.option(
    "--from",
    "address",
    type=ServerAddress(),
    help="The server to back up. By default, a replica of the cluster that has caught up, or else the source.",
)
_prune_options = all_of(
    click.option(
        "--keep", required=True, metavar="N", type=click.IntRange(min=1), help="The number of backups to keep."
    ),
    click.option(
        "--binlogs", is_flag=True, help="Also delete the archived binlogs that no kept backup and no reader needs."
    ),
)


@click.group()
def backup() -> None:
    """Store backups of a server in the archive, for point-in-time recovery."""


@contextlib.contextmanager
def _running(job: JobOptions) -> Iterator[JobContext]:
    """Yield the context of a job that blocks in reads, and so needs an exception to stop at SIGTERM or Ctrl-C."""
    with needs_node_extra(), job.running(again=_AGAIN, script=False) as context, interruptible():
        yield context


@backup.command()
@_from_option
@_method_options
@click.option(
    "--command",
    metavar="COMMAND",
    help="Store the standard output of this bash command instead of a dump: a backup of --from by any tool.",
)
@click.option(
    "--if-older-than",
    "period",
    type=Duration(),
    help="Do nothing unless the newest usable backup of this method is about this old, such as 7d.",
)
@connections_option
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
    form: Format,
) -> None:
    """Dump a server into the archive, with the fingerprints of its tables.

    Commits wait for a moment while the dump starts. The backup counts only if the dump matches its position: DDL on
    one of its objects, or a write to a table outside InnoDB, stops the command.

    With --method clone, it stores what MySQL's clone plugin sends instead. DDL can go on, but all tables must be
    InnoDB.

    With --from, no running cluster is needed.
    """
    _create(job, _request(address, method, max_rate, command, connections), form, period)


def _request(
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
    with needs_node_extra():
        from kingbus_node.jobs.recovery.backup.create import BackupRequest
    return BackupRequest(address, command, connections, method == "clone", max_rate)


def _create(job: JobOptions, request: BackupRequest, form: Format, period: float | None = None) -> None:
    if period is not None:
        with _running(job) as context:
            from kingbus_node.jobs.recovery.backup.first_upload import await_archive
            from kingbus_node.jobs.recovery.backup.schedule import recent_backup

            recent = recent_backup(await_archive(context, request.server), request, period)
        if recent is not None:
            print_result(_manifest(recent), form, f"No {recent.kind} backup is due: {recent.id} is recent enough.")
            return
    with (
        _running(job) as context,
        waiting(f"Backing up {request.server or 'a server'}") as update,
    ):
        from kingbus_node.jobs.recovery.backup.create import create_backup

        result = create_backup(
            context,
            request,
            lambda server, done: update(f"Backing up {server}: {size(done)}"),
        )
    made = result.backup
    for warning in result.warnings:
        click.echo(f"Warning: {printable(warning)}", err=True)
    message = (
        f"Created backup {made.id} of {made.server} in {seconds(made.finished - made.started)}: {size(made.bytes)}, "
        f"{size(made.stored_bytes)} in the archive, at {made.position or made.gtids_after or 'no transaction'}"
    )
    print_result(_manifest(made), form, printable(message))


@backup.command("list")
@node_file_option
@archive_option
@output_option
@with_client
@with_job
def list_(job: JobOptions, form: Format) -> None:
    """List the backups, and the times that each can restore with the archived binlogs.

    It checks that no object is missing. `kingbus archive verify` also reads them all.
    """
    with _running(job) as context:
        from kingbus_node.archive.usable_backups import list_backups

        listed = list_backups(context.open_archive())
    show({"backups": [_describe(item) for item in listed]}, form, _report(listed))


def _manifest(made: Backup) -> dict[str, object]:
    return {**asdict(made), "kind": made.kind.value, "flavor": made.flavor.value}


def _describe(listed: ListedBackup) -> dict[str, object]:
    from kingbus_node.archive.positions import file_position
    from kingbus_node.archive.verification_records import last_verified

    verified = last_verified([record for record in listed.verifications if record.backup == listed.id])
    latest = listed.verifications[-1] if listed.verifications else None
    since, until = listed.restorable or (None, None)
    end = None if listed.range is None or since is None else listed.range.until
    return {
        **({"id": listed.id} if listed.backup is None else _manifest(listed.backup)),
        "state": listed.state.value,
        "problem": listed.problem or None,
        "restorable_from": since,
        "restorable_until": until,
        "restorable_gtids": None if end is None else str(end.executed),
        "restorable_position": None if end is None else str(file_position(end.state)),
        "verified_at": None if verified is None else verified.finished,
        "verification": None if latest is None else {**asdict(latest), "outcome": latest.outcome.value},
    }


def _report(listed: Sequence[ListedBackup]) -> Report:
    def row(item: ListedBackup) -> list[str]:
        made = item.backup
        about = ["-"] * 3 if made is None else [made.kind.value, made.server or "-", size(made.stored_bytes)]
        since, until = item.restorable or (None, None)
        return [item.id, *about, item.state.value, _verified(item), item.problem or f"{utc(since)} to {utc(until)}"]

    if not listed:
        return Report().pairs({"Backups": "none: take one with `kingbus backup create`"})
    return Report().table(("id", "kind", "host", "size", "state", "verified", "restores"), list(map(row, listed)))


def _verified(item: ListedBackup) -> str:
    """Describe the last verification that loaded a backup, or that replayed an earlier one up to it."""
    from kingbus_node.archive.verification_records import VerificationOutcome

    if not item.verifications:
        return "-"
    latest = item.verifications[-1]
    remarks = [] if latest.outcome is VerificationOutcome.VERIFIED else [latest.outcome.value.replace("_", " ")]
    if latest.outcome is VerificationOutcome.NOT_COMPARED and latest.tables_read:
        remarks.insert(0, "read")
    if latest.backup != item.id:
        remarks.append("as target")
    return utc(latest.finished) + (f" ({', '.join(remarks)})" if remarks else "")


@backup.command()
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
        from kingbus_node.cli.backup_verify import print_plan, print_verification
        from kingbus_node.jobs.recovery.restore.verify_backup import VerifyRequest, verify_backup
    request = VerifyRequest(server, backup_id, connections, listen, cache_dir, source_defaults_file)
    with job.running(again=_AGAIN, script=False) as context:
        result = verify_backup(context, request, partial(print_plan, server, form, dry_run=job.dry_run))
    if result is not None:
        print_verification(result, form)


@backup.command()
@click.argument("backup_id", metavar="ID")
@click.option(
    "--file",
    metavar="FILE",
    type=FILE,
    help="Write to this new file, which appears only once it is whole, instead of the standard output.",
)
@node_file_option
@output_option
@with_job
def fetch(job: JobOptions, backup_id: str, file: Path | None, form: Format) -> None:
    """Write out a backup: a dump's SQL, or the output of its --command.

    It exits with 1 at the first damaged or missing part, so use `set -o pipefail` in a pipeline.
    """
    if file is None and form != "table":
        raise click.UsageError("--output needs --file, because the backup itself goes to the standard output")
    if file is None and sys.stdout.isatty():
        raise click.UsageError("a backup does not belong on a terminal: redirect the output, or use --file")
    if file is not None and os.path.lexists(file):
        raise click.UsageError(f"{file} already exists: --file needs the name of a new file")
    with _running(job) as context:
        from kingbus_node.jobs.recovery.backup.fetch import fetch_backup

        chunks = fetch_backup(context, backup_id)
        if file is None:
            sys.stdout.buffer.writelines(chunks)
            sys.stdout.buffer.flush()
        else:
            with whole_file(file) as out:
                out.writelines(chunks)
            print_data({"id": backup_id, "file": str(file), "bytes": file.stat().st_size}, form)


@backup.command()
@_prune_options
@click.option("--dry-run", is_flag=True, help="Print what would be deleted, and delete nothing.")
@node_file_option
@archive_option
@output_option
@with_client
@with_job
def prune(job: JobOptions, keep: int, binlogs: bool, form: Format) -> None:
    """Delete all but the newest backups, and never the last usable one.

    Only usable backups count towards --keep. It also deletes what killed runs of `create` left more than a day ago.

    Only --binlogs needs the running cluster, which knows the replicas and CDC tools. If the command cannot tell which
    binlogs are needed, it deletes none, and exits with 1.
    """
    _prune(job, keep, form, binlogs=binlogs)


def _prune(job: JobOptions, keep: int, form: Format, *, binlogs: bool) -> None:
    verb = "Would delete" if job.dry_run else "Deleted"
    with _running(job) as context:
        from kingbus_node.jobs.recovery.backup.prune import prune_backups

        result = prune_backups(
            context, keep, lambda what: click.echo(f"{verb} {what}", err=form != "table"), binlogs=binlogs
        )
    advice = "" if result.usable else " Nothing is pruned until one is usable: see `kingbus backup list`."
    message = f"Backups kept: {result.kept}, usable: {result.usable}.{advice}"
    if result.binlogs is not None and result.binlogs.problem is None:
        message += f"\n{printable(_describe_expiry(result.binlogs, verb))}"
    fields = {name: value for name, value in asdict(result).items() if value is not None}
    print_result({**fields, "dry_run": job.dry_run}, form, message)
    if result.binlogs is not None and result.binlogs.problem is not None:
        raise click.ClickException(printable(f"no binlogs were deleted: {result.binlogs.problem}"))


def _describe_expiry(expiry: Expiry, verb: str) -> str:
    if not expiry.objects:
        return f"All binlogs are kept, for {expiry.kept_for}."
    objects = counted(expiry.objects, "object")
    return f"{verb} the binlogs before {expiry.before} ({objects}). The rest are kept for {expiry.kept_for}."


@backup.command()
@click.option("--config", required=True, metavar="FILE", type=FILE, help="The configuration of this host's node.")
@defaults_file_option
@_from_option
@_method_options
@click.option(
    "--dump-every", type=Duration(), help="After a clone, also take a dump if the newest is this old, such as 7d."
)
@connections_option
@_prune_options
@click.option(
    "--verify-candidates",
    is_flag=True,
    help="Afterwards, run `kingbus candidates verify`, even if the backup has failed. A difference fails this command.",
)
@with_job
def scheduled(
    job: JobOptions,
    address: Address | None,
    method: str,
    max_rate: int,
    dump_every: float | None,
    connections: int,
    keep: int,
    binlogs: bool,
    verify_candidates: bool,
) -> None:
    """Run `create` and then `prune`, if this host's node is the leader.

    kingbus-backup.timer runs it on all hosts at the same moment, so the cluster gets one backup.
    """
    if dump_every is not None and method != "clone":
        raise click.UsageError("--dump-every needs --method clone")
    request = _request(address, method, max_rate, None, connections if dump_every is None else 0)
    with _running(job):
        from kingbus_node.cli.candidates_verify import compare_candidates
        from kingbus_node.config.loader import load
        from kingbus_node.dbserver.dba.errors import OperationError, Reason
        from kingbus_node.jobs.recovery.backup.schedule import find_archive, find_leader, own_client

        assert job.config is not None
        config = load(job.config)
        client = own_client(config)
        if (leader := find_leader(client)) != config.node.name:
            click.echo(printable(f"The leader is {leader}, whose host takes the backup."))
            return
        job = replace(job, client=client, archive=find_archive(client))

    def attempt(step: Callable[[JobOptions], None]) -> bool:
        """Return whether a step has succeeded. No step may starve the others by failing every night."""
        try:
            step(replace(job, client=own_client(config)))  # the token may be new by now
        except click.ClickException as error:
            if isinstance(error.__cause__, OperationError) and error.__cause__.reason is Reason.INTERRUPTED:
                raise
            error.show()
            return False
        return True

    succeeded = attempt(lambda step: _create(step, request, "table"))
    if dump_every is not None:
        dump = _request(address, "dump", 0, None, connections)
        succeeded &= attempt(lambda step: _create(step, dump, "table", dump_every))
    if succeeded or dump_every is not None:
        succeeded &= attempt(lambda step: _prune(step, keep, "table", binlogs=binlogs))
    code = compare_candidates(replace(job, client=own_client(config)), "table") if verify_candidates else 0
    raise click.exceptions.Exit(code if succeeded else 1)
