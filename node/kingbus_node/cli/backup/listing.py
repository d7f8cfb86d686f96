"""``kingbus backup list``: shows the backups, and the times that each can restore."""

from collections.abc import Sequence
from dataclasses import asdict

import click

from kingbus_node.cli.backup.shared import manifest_fields, running
from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import archive_option, node_file_option
from kingbus_node.cli.output import Format, Report, output_option, printable, show, size, utc
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
lazy from kingbus_node.archive.positions import file_position
lazy from kingbus_node.archive.usable_backups import ListedBackup, list_backups, with_cold_parts
lazy from kingbus_node.archive.verification_records import VerificationOutcome, last_verified


@click.command("list")
@node_file_option
@archive_option
@output_option
@with_client
@with_job
def list_(job: JobOptions, form: Format) -> None:
    """List the backups, and the times that each can restore with the archived binlogs.

    It checks that no object is missing, and samples each backup for cold storage. `kingbus archive verify` reads all
    objects.
    """
    with running(job) as context:
        catalog = context.open_archive()
        listed = [with_cold_parts(catalog, item) for item in list_backups(catalog)]
    show({"backups": [_describe(item) for item in listed]}, form, _report(listed))


def _describe(listed: ListedBackup) -> dict[str, object]:
    """Return one backup's fields for ``-o json``."""
    verified = last_verified([record for record in listed.verifications if record.backup == listed.id])
    latest = listed.verifications[-1] if listed.verifications else None
    since, until = listed.restorable or (None, None)
    end = None if listed.range is None or since is None else listed.range.until
    return {
        **({"id": listed.id} if listed.backup is None else manifest_fields(listed.backup)),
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
    def row(item: ListedBackup) -> list[Text]:
        made = item.backup
        about = ["-"] * 3 if made is None else [made.kind.value, made.server or "-", size(made.stored_bytes)]
        since, until = item.restorable or (None, None)
        return [item.id, *about, item.state.value, _verified(item), item.problem or f"{utc(since)} to {utc(until)}"]

    if not listed:
        return Report().pairs({"Backups": printable(Message("none: take one with ", suggest("backup create")))})
    return Report().table(("id", "kind", "host", "size", "state", "verified", "restores"), list(map(row, listed)))


def _verified(item: ListedBackup) -> str:
    """Describe the last verification that loaded a backup, or that replayed an earlier one up to it."""
    if not item.verifications:
        return "-"
    latest = item.verifications[-1]
    remarks = [] if latest.outcome is VerificationOutcome.VERIFIED else [latest.outcome.value.replace("_", " ")]
    if latest.outcome is VerificationOutcome.NOT_COMPARED and latest.tables_read:
        remarks.insert(0, "read")
    if latest.backup != item.id:
        remarks.append("as target")
    return utc(latest.finished) + (f" ({', '.join(remarks)})" if remarks else "")
