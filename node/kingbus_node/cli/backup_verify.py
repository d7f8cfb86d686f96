"""Runs ``kingbus backup verify``, and prints its plan and its result. Needs the ``node`` extra."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import closing
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Final

import click

from kingbus_node.archive.select_archive import open_archive
from kingbus_node.archive.verification_records import VerificationOutcome
from kingbus_node.cli import output
from kingbus_node.cli.job import Progress
from kingbus_node.config.loader import configured_servers, load_archive_config
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.jobs.copies.logins import log_in
from kingbus_node.jobs.recovery.restore.backup_chain import BackupChain, await_backups, choose_chain
from kingbus_node.jobs.recovery.restore.plan import RestorePlan
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.verify_backup import BackupVerifier, VerificationResult
from kingbus_node.serve.tls import TlsError
from kingbus_node.util import logging_setup
from kingbus_node.util.addresses import Address
from kingbus_node.util.allocator import free_large_buffers
from kingbus_node.util.signals import catch_shutdown_signals

_AGAIN: Final = "Run the same command again to start over"
_MAX_ARCHIVE_WAIT: Final = 120.0
_HELP: Final = "docs/tasks/verify-a-backup.md#if-a-verification-fails"


@dataclass(frozen=True, slots=True)
class VerifyOptions:
    """The command's options."""

    server: Address
    backup: str | None
    dry_run: bool
    config: Path
    defaults_file: Path | None
    listen: Address | None
    archive: str | None
    cache_dir: Path | None
    form: output.Format
    connections: int = 0


def run(options: VerifyOptions) -> None:
    """Raises ClickException if the verification fails; also ConfigError, OperationError, StoreError and OSError."""
    logging_setup.configure("warning", "text")
    free_large_buffers()  # several threads download parts of the backup, and then others the binlogs
    with (
        catch_shutdown_signals() as stop_signal,
        tempfile.TemporaryDirectory(prefix="kingbus-verify-", dir=options.cache_dir) as temp,
    ):
        observer = Progress(stop_signal, dry_run=options.dry_run, again=_AGAIN)
        try:
            result = _verify(options, observer, Path(temp))
        except ServerError as error:
            raise OperationError(f"{options.server}: {error}") from error
        except TlsError as error:
            raise OperationError(str(error)) from error
        finally:
            observer.clear()
    if result is not None:
        _print_result(result, options.form)


def _verify(options: VerifyOptions, observer: Progress, directory: Path) -> VerificationResult | None:
    """Print the plan, and carry it out. Return None for a dry run."""
    config, login = load_archive_config(options.config), Login.read(options.defaults_file)
    catalog = open_archive(config.archive, options.archive)
    listed = await_backups(catalog, min(2 * config.archive.interval + 3, _MAX_ARCHIVE_WAIT), observer.check_interrupt)
    open_restore = partial(Restore, catalog, directory / "binlogs", config.archive.cache)
    chain = choose_chain(catalog, listed, options.backup, open_restore)
    with (
        closing(chain.restore),
        closing(log_in([login], options.server, observer, "--defaults-file", Job.FILL)) as session,
    ):
        for item in listed:
            if options.backup is None and item.id > chain.last.id and item.problem:
                _warn(f"the newer backup {item.id} is left out: {item.problem}.")
        verifier = BackupVerifier(chain, session, configured_servers(options.config), options.connections)
        lines = [output.printable(line) for line in _describe(chain, verifier.plan, options.server)]
        if options.dry_run:
            planned = {"backup": chain.first.id, "compared_with": chain.last.id, "server": str(options.server)}
            message = "\n".join([*lines, "This was a dry run: nothing was changed."])
            output.print_result({**planned, "dry_run": True}, options.form, message)
            return None
        click.echo("\n".join(lines), err=True)
        return verifier.run(config.serve, options.listen, directory)


def _describe(chain: BackupChain, plan: RestorePlan, server: Address) -> Iterator[str]:
    first, last = chain.first, chain.last
    yield f"Plan for {server}:"
    if plan.journal is not None:
        yield "  Delete the data of the last verification."
    details = f"{output.utc(first.started)}, {output.size(first.bytes)}"
    yield f"  Load backup {first.id} ({details}). It replaces the accounts, except for this login."
    if first.has_fingerprints:
        yield "  Compare with its fingerprints."
    if not chain.is_single:
        yield f"  Replay from {str(plan.start.at or plan.start.position) or 'the first transaction'} to {plan.target}."
        yield f"  Compare with the fingerprints of backup {last.id} ({output.utc(last.started)})."


def _print_result(result: VerificationResult, form: output.Format) -> None:
    record, report = result.record, result.report
    for note in dict.fromkeys([*result.notes, *report.remarks]):
        click.echo(output.printable(note), err=True)
    if result.not_recorded:
        _warn(f"the result is not recorded, so `kingbus backup list` and status will lack it: {result.not_recorded}")
    subject = f"backup {record.backup}"
    if record.compared_with != record.backup:
        subject += f" and the binlogs up to backup {record.compared_with}"
    if record.outcome is VerificationOutcome.VERIFIED:
        lines = [f"Verified {subject}: all {report.tables + report.objects:,} tables and other objects are equal."]
    elif record.outcome is VerificationOutcome.NOT_COMPARED:
        lines = [f"Restored {subject}, but it was not compared: it has no fingerprints. Take a new backup."]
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
        raise click.ClickException(
            output.printable(f"the verification failed: {record.problem.rstrip('.')}. See {_HELP}")
        )


def _warn(text: str) -> None:
    click.echo(f"Warning: {output.printable(text)}", err=True)
