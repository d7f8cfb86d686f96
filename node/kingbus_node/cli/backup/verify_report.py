"""Prints the plan and the result of ``kingbus backup verify``. Needs the ``node`` extra."""

from collections.abc import Iterator
from dataclasses import asdict
from typing import Final

import click

from kingbus_node.archive.backups import BackupKind
from kingbus_node.archive.verification_records import VerificationOutcome
from kingbus_node.cli import output
from kingbus_node.jobs.recovery.restore.backup_chain import BackupChain
from kingbus_node.jobs.recovery.restore.plan import NothingToDoPlan, RestorePlan
from kingbus_node.jobs.recovery.restore.verify_backup import VerificationResult
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import counted
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

_HELP: Final = "docs/tasks/verify-a-backup.md#if-a-verification-fails"


def print_plan(server: Address, form: output.Format, chain: BackupChain, plan: RestorePlan, *, dry_run: bool) -> None:
    lines = [output.printable(line) for line in _describe(chain, plan, server)]
    if dry_run:
        planned = {"backup": chain.first.id, "compared_with": chain.last.id, "server": str(server), "dry_run": True}
        output.print_result(planned, form, "\n".join([*lines, "This was a dry run: nothing was changed."]))
    else:
        click.echo("\n".join(lines), err=True)


def _describe(chain: BackupChain, plan: RestorePlan, server: Address) -> Iterator[str]:
    first = chain.first
    last = chain.last
    yield f"Plan for {server}:"
    if not isinstance(plan, NothingToDoPlan) and plan.preparation.journal is not None:
        yield "  Delete the data of the last verification."
    details = f"{output.utc(first.started)}, {output.size(first.bytes)}"
    yield f"  Load backup {first.id} ({details}). It replaces the accounts, except for this login."
    if first.kind is BackupKind.CLONE:
        yield "  Restart the server, because the backup is a clone."
    if not last.has_fingerprints:
        yield "  Read every table. No backup has fingerprints to compare them with."
    if first.has_fingerprints:
        yield "  Compare with its fingerprints."
    if not chain.is_single:
        start = str(plan.start.at or plan.start.position) or "the first transaction"
        yield f"  Replay from {start} to {plan.replay.target}."
        yield f"  Compare with the fingerprints of backup {last.id} ({output.utc(last.started)})."


def print_verification(result: VerificationResult, form: output.Format) -> None:
    """Print the result. Raises ClickException if the verification has failed."""
    record = result.record
    report = result.report
    for note in dict.fromkeys([*result.notes, *report.remarks]):
        click.echo(output.printable(note), err=True)
    if result.not_recorded:
        warning = Message(
            "the result is not recorded, so ", suggest("backup list"), " and status will lack it: ", result.not_recorded
        )
        click.echo(f"Warning: {output.printable(warning)}", err=True)
    subject = f"backup {record.backup}"
    if record.compared_with != record.backup:
        subject += f" and the binlogs up to backup {record.compared_with}"
    if record.outcome is VerificationOutcome.VERIFIED:
        lines = [f"Verified {subject}: all {report.tables + report.objects:,} tables and other objects are equal."]
    elif record.outcome is VerificationOutcome.NOT_COMPARED:
        tables = counted(record.tables_read, "table")
        lines = [
            f"Restored {subject} and read {tables}, but it was not compared: it has no fingerprints.",
            "For a comparison, take a dump, and verify again.",
        ]
    else:
        lines = [f"Not verified: {subject}.", *(f"  {difference}" for difference in report.differences)]
    fields = {
        **asdict(record),
        "outcome": record.outcome.value,
        **report.to_json(),
        "recorded": not result.not_recorded,
    }
    output.print_result(fields, form, "\n".join(map(output.printable, lines)))
    if record.outcome.is_failure:
        problem = read_message(record.problem.rstrip("."))
        raise click.ClickException(output.printable(Message("the verification failed: ", problem, f". See {_HELP}")))
