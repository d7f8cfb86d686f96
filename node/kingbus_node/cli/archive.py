"""``kingbus archive``: shows the state of the archive, and verifies its objects."""

import sys
import time

import click

from kingbus_node.api.binlogs import ArchiveStatus, BackupVerification
from kingbus_node.api.client import AdminClient
from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import JobOptions, print_cold, with_job
from kingbus_node.cli.options import archive_option, node_file_option
from kingbus_node.cli.output import (
    Format,
    Report,
    ago,
    output_option,
    print_result,
    printable,
    show,
    size,
    text,
)
from kingbus_node.cli.times import parse_range
from kingbus_node.util.listing import counted
from kingbus_node.util.signals import interruptible
lazy from kingbus_node.archive.verify import Verification
lazy from kingbus_node.jobs.recovery.backup.verify import open_to_verify, verify_archive


@click.group()
def archive() -> None:
    """Inspect and verify the binlog archive in object storage."""


@archive.command("status")
@output_option
@with_client
def status(client: AdminClient, form: Format) -> None:
    """Show the time range available for point-in-time recovery, and any archive errors."""
    archived = client.archive()
    show(client.last_json, form, _report(archived))


def _report(archived: ArchiveStatus) -> Report:
    if archived.url is None:
        return Report().pairs({"Archive": "none: archive.url is not set"})
    objects = archived.parcels  # 0 until the archive process has counted them
    return Report().pairs(
        {
            "Archive": archived.url,
            "Oldest binlog": _format_earliest(archived),
            "Recoverable": format_recoverable(archived),
            **backup_rows(archived),
            "Size": f"{size(archived.bytes)} in {counted(objects, 'object')}" if objects else "not known yet",
            **({"Error": archived.trouble} if archived.trouble else {}),
            **({"Gap": archived.hole} if archived.hole else {}),
        }
    )


def _format_earliest(archived: ArchiveStatus) -> str:
    if archived.earliest is None:
        return "not known yet"
    cold = "; older objects are in cold storage" if archived.cold else ""
    return f"{_local_time(archived.earliest)}, {ago(archived.earliest)} ({text(archived.earliest_file)}){cold}"


def _local_time(timestamp: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(timestamp))


def format_recoverable(archived: ArchiveStatus) -> str:
    if (until := archived.recoverable) is None:
        return "not known yet"
    caveat = ", less the source's own replication lag" if archived.source_relays else ""
    return f"up to {_local_time(until)}, {max(0.0, time.time() - until):.0f} s ago{caveat}"


def backup_rows(archived: ArchiveStatus) -> dict[str, str]:
    """Return the rows about the newest backup and its verification, as far as there are any."""
    rows = {}
    if archived.last_backup is not None:
        rows["Backup"] = f"{ago(archived.last_backup)} ({text(archived.last_backup_id)})"
    if archived.last_verified:
        rows["Verified"] = _describe_verification(archived.last_verified)
    if (latest := archived.last_verification) and latest.problem:
        rows["Verify failed"] = f"{_describe_verification(latest)}: {text(latest.problem)}"
    return rows


def _describe_verification(result: BackupVerification) -> str:
    backups = dict.fromkeys(map(text, (result.backup, result.compared_with)))
    return f"{ago(result.finished)} ({' to '.join(backups)})"


@archive.command("verify")
@click.option(
    "--time", "when", metavar="TIME",
    help="Check only the binlogs and backups from TIME on: 2026-12-22T14:03, 'yesterday 14:03', or an age such as 2d.",
)  # fmt: skip
@click.option("--until", metavar="TIME", help="Check only the binlogs and backups from before TIME.")
@click.option("--list-cold", is_flag=True, help="Print each object that is in cold storage to standard error.")
@node_file_option
@archive_option
@output_option
@with_client
@with_job
def verify(job: JobOptions, when: str | None, until: str | None, list_cold: bool, form: Format) -> None:
    """Check the binlogs and backups in object storage for missing or corrupt files.

    The command reads the archive, and reports what can be restored. It needs no running cluster, and exits with 1 if
    anything is missing or corrupt. Objects in cold storage are listed and skipped. With --time, it begins at the start
    of that time's binlog file.

    It restores nothing: for a test restore, use `kingbus backup verify`. To check the binlogs on a node's disk, use
    `kingbus verify`. To compare a replica's data with the source's, use `kingbus replicas verify`.
    """
    since, end = parse_range(when, until)
    check = Verification(on_cold=print_cold if list_cold else None)
    lines = []
    with job.running() as context, interruptible():
        catalog = open_to_verify(context, check)
        for line in verify_archive(catalog, check, since, end):
            lines.append(line)
            if form == "table":
                click.echo(printable(line, lines=True))
    problems = counted(check.problems, "problem") if check.problems else "no problems"
    cold = f" Objects in cold storage, not checked: {check.cold}." if check.cold else ""
    totals = {"problems": check.problems, "bytes": check.read, "last_entry": check.last, "cold": check.cold}
    summary = f"Read {size(check.read)} of binlogs, up to entry {check.last}: {problems}.{cold}"
    limits = {name: at for name, at in (("since", since), ("until", end)) if at is not None}
    summary += " The rest of the archive was not checked." if limits else ""
    print_result(totals | limits | {"report": lines}, form, summary)
    sys.exit(1 if check.problems else 0)
