"""Prints the plan, the progress and the result of ``kingbus restore --into``. Needs the ``node`` extra."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from typing import Final

import click

from kingbus_node.cli import output
from kingbus_node.cli.job import Progress
from kingbus_node.config.schema import ServeSettings
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.jobs.copies.fill import SqlDump
from kingbus_node.jobs.recovery.restore.into import RestoreInto
from kingbus_node.jobs.recovery.restore.kept_mistakes import SHOWN, KeptMistakes
from kingbus_node.jobs.recovery.restore.plan import RestorePlan, RestoreRequest
from kingbus_node.jobs.recovery.restore.served_log import NotArchivedError, Restore
from kingbus_node.jobs.recovery.restore.start import has_gtid
from kingbus_node.jobs.recovery.restore.tables.selection import TableSelection
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.util.addresses import Address
from kingbus_node.util.allocator import free_large_buffers
from kingbus_node.util.listing import list_some

_AGAIN: Final = "Run the same command again to continue"
_SHOWN_TABLES: Final = 20
_MAX_ARCHIVE_WAIT: Final = 120.0


def how_to_continue(request: RestoreRequest) -> str:
    return _AGAIN if request.tables else f"{_AGAIN}; once a backup is loaded, it needs the source's login"


def await_target(find: Callable[[], Restore], target: RestoreTarget, interval: float, observer: Progress) -> Restore:
    """Return the restore, after waiting for the cluster's next uploads if the target is not archived yet. `interval`
    is ``archive.interval``. Raises StoreError.
    """
    patience = min(2 * interval + 3, _MAX_ARCHIVE_WAIT)
    deadline, is_told = time.monotonic() + patience, False
    if target.timestamp is not None:  # what was committed by then is archived by now, if it ever will be
        deadline += min(0.0, target.timestamp / 1e6 - time.time())
    while True:
        try:
            return _if_complete(find(), target)
        except NotArchivedError:
            if time.monotonic() > deadline:
                raise
        if not is_told:
            click.echo("The target is not archived yet. Waiting for the next upload …", err=True)
            is_told = True
        observer.check_interrupt(1.0)


def _if_complete(restore: Restore, target: RestoreTarget) -> Restore:
    """Return the restore, unless commits before its target time may be missing from the archive."""
    if target.timestamp is None or restore.end is not None or restore.state.timestamp * 1_000_000 > target.timestamp:
        return restore
    try:
        raise NotArchivedError(
            f"the archive ends at {restore.describe_end()}, before the target, and the source may have committed more. "
            "See `kingbus archive status`, or to restore all that is archived, leave out --until"
        )
    finally:
        restore.close()


def run(
    restore: Restore,
    session: DbaSession,
    request: RestoreRequest,
    observer: Progress,
    serve: ServeSettings,
    listen: Address | None,
    directory: Path,
    *,
    dry_run: bool,
) -> None:
    """Print the plan, and unless `dry_run`, carry it out."""
    free_large_buffers()  # several threads download parts of the backup, and then others the binlogs
    into = RestoreInto(restore, session)
    plan = into.plan(request)
    if restore.end is None:
        click.echo(f"The archive ends at {restore.describe_end()}, and all of it is restored.")
    for line in _describe(plan, session.address):
        click.echo(output.printable(line))
    if dry_run:
        for note in () if plan.tables is None else plan.tables.notes():
            click.echo(output.printable(note))
        click.echo("This was a dry run: nothing was changed.")
        return
    try:
        notes = into.run(plan, serve, listen, directory)
        kept = into.kept_mistakes(plan)
    except Disconnected as error:
        raise OperationError(
            f"lost the connection to {session.address}: {error}. {how_to_continue(request)}"
        ) from error
    finally:
        observer.clear()
    for note in notes:
        click.echo(output.printable(note))
    what = session.address if plan.tables is None else f"{_list_tables(plan.tables)} on {session.address}"
    click.echo(output.printable(f"Restored {what} up to {str(plan.target) or 'before the first transaction'}."))
    if kept:
        for line in _describe_kept(kept):
            click.echo(output.printable(line))
        if not request.accept_differences:
            raise OperationError(
                f"the restore of {session.address} is complete, but those rows may still have the values that were to "
                "be left out. Correct them from a second restore with --before-gtid, or accept them with "
                "--accept-differences. See docs/reference/restore.md#leave-one-transaction-out",
                Reason.DIFFERS,
            )


def _describe_kept(kept: KeptMistakes) -> Iterator[str]:
    yield "Later transactions have written these rows again, with values that came from a transaction that is left out:"
    for row in kept.rows:
        yield f"  {row.table} where {row.key}, by {row.gtid}"
    if sum(kept.counts.values()) > len(kept.rows):
        yield f"  and more. In all: {list_some([f'{count:,} in {table}' for table, count in kept.counts.items()])}"
    for table, gtid in islice(kept.unknown.items(), SHOWN):
        yield f"  {table}, in rows that the binlog does not identify, from {gtid} on"
    if len(kept.unknown) > SHOWN:
        yield f"  and {len(kept.unknown) - SHOWN:,} more such tables"


def _describe(plan: RestorePlan, server: Address) -> Iterator[str]:
    if plan.is_done:
        yield f"{server} is already at the target."
        return
    yield f"Plan for {server}:"
    if plan.journal is not None:
        continues = plan.dump is None or plan.is_loaded
        yield "  Continue the unfinished restore." if continues else "  Delete the data of the unfinished restore."
    if plan.tables is not None:
        yield from _describe_tables(plan.tables)
    if plan.variables.get("event_scheduler") == "ON":
        yield "  Turn event_scheduler off, and leave it off."
    changes = [f"{name}={value or repr('')}" for name, value in plan.settings.items()]
    if plan.journal is None or not plan.journal.server_id:
        yield f"  Until the end, lift all replication filters, and set {', '.join(['another server_id', *changes])}."
    elif changes:  # the others are still as the killed run has left them
        yield f"  Until the end, also set {', '.join(changes)}."
    if plan.dump is not None:
        yield _describe_load(plan, plan.dump)
    if plan.dump is None and plan.has_replayed:
        yield "  The replay is complete. Check the result, and change the settings back."
        return
    yield f"  Replay from {str(plan.start.at or plan.start.position) or 'the first transaction'} to {plan.target}."
    if plan.system_zone is not None:
        yield f"  Run its statements in the source's time zone, {plan.system_zone}."
    if ahead := [gtid for gtid in plan.skipped if not has_gtid(plan.start.position, gtid)]:
        yield f"  Leave out {', '.join(ahead)}."


def _describe_tables(tables: TableSelection) -> Iterator[str]:
    yield f"  Restore only {_list_tables(tables)}, with triggers, but no views, routines or events."
    for table, why in islice(tables.added.items(), _SHOWN_TABLES):
        yield f"  Also restore {table}{'' if table in tables.kept else ', and drop it at the end'}: {why}."
    if len(tables.added) > _SHOWN_TABLES:
        yield f"  Also restore {len(tables.added) - _SHOWN_TABLES:,} more tables that the replay needs."


def _list_tables(tables: TableSelection) -> str:
    return list_some([str(table) for table in tables.kept if tables.chosen.allows(table)], _SHOWN_TABLES)


def _describe_load(plan: RestorePlan, dump: SqlDump) -> str:
    if plan.is_loaded:
        return f"  Keep backup {dump.name}, which is loaded already, and finish its comparison."
    about = output.size(dump.size) if dump.taken is None else f"{output.utc(dump.taken)}, {output.size(dump.size)}"
    if plan.tables is None:
        return f"  Load backup {dump.name} ({about}). It replaces the accounts."
    return f"  Load them from backup {dump.name} ({about}). The accounts stay as they are."
