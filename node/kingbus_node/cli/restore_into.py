"""Prints the plan and the result of ``kingbus restore --into``. Needs the ``node`` extra."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

import click

from kingbus_node.cli import output
from kingbus_node.jobs.copies.clone import StoredClone
from kingbus_node.jobs.copies.fill import SqlDump
from kingbus_node.jobs.recovery.restore.job import RestoreResult
from kingbus_node.jobs.recovery.restore.kept_mistakes import SHOWN, KeptMistakes
from kingbus_node.jobs.recovery.restore.plan import RestorePlan
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import has_gtid
from kingbus_node.jobs.recovery.restore.tables.selection import TableSelection
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some

_SHOWN_TABLES: Final = 20


def print_plan(server: Address, form: output.Format, plan: RestorePlan, restore: Restore) -> None:
    lines = (
        [] if restore.end is not None else [f"The archive ends at {restore.describe_end()}, and all of it is restored."]
    )
    for line in (*lines, *_describe(plan, server)):
        click.echo(output.printable(line), err=form != "table")


def print_restore(server: Address, form: output.Format, result: RestoreResult) -> None:
    """Print the result. Raises ClickException if rows keep a skipped change, unless the user accepts that."""
    plan = result.plan
    kept = result.kept
    if kept is None:
        outcome = ["This was a dry run: nothing was changed."]
    else:
        what = server if plan.tables is None else f"{_list_tables(plan.tables)} on {server}"
        outcome = [f"Restored {what} up to {str(plan.target) or 'before the first transaction'}."]
        outcome += _describe_kept(kept) if kept else ()
    output.print_result(_fields(server, result), form, "\n".join(map(output.printable, [*result.notes, *outcome])))
    if kept and not plan.request.accept_differences:
        raise click.ClickException(
            f"the restore of {server} is complete, but the rows listed above may still have values from the skipped "
            "transaction, because later updates wrote them back. Correct them from a second restore with "
            "--before-gtid, or accept them with --accept-differences. See "
            "docs/reference/restore.md#leave-one-transaction-out"
        )


def _fields(server: Address, result: RestoreResult) -> dict[str, object]:
    plan = result.plan
    kept = result.kept or KeptMistakes({}, (), {})
    return {
        "server": str(server),
        "action": "unchanged" if plan.is_done else "restored",
        "dry_run": result.kept is None,
        "backup": None if plan.dump is None else plan.dump.name,
        "target": str(plan.target),
        "tables": None if plan.tables is None else [str(table) for table in plan.tables.kept],
        "skipped": list(plan.skipped),
        "kept_changes": {**dict.fromkeys(map(str, kept.unknown)), **{str(name): n for name, n in kept.counts.items()}},
        "kept_rows": [{"table": str(row.table), "key": row.key, "gtid": row.gtid} for row in kept.rows],
        "notes": list(result.notes),
    }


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
    if plan.request.tables and plan.tables is None:
        yield "A clone has no single tables, and no dump can be used instead. So the whole server is restored."
    yield f"Plan for {server}:"
    if plan.journal is not None:
        continues = plan.dump is None or plan.is_loaded or plan.is_begun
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


def _describe_load(plan: RestorePlan, dump: SqlDump | StoredClone) -> str:
    if plan.is_loaded:
        return f"  Keep backup {dump.name}, which is loaded already, and finish its comparison."
    about = output.size(dump.size) if dump.taken is None else f"{output.utc(dump.taken)}, {output.size(dump.size)}"
    if isinstance(dump, StoredClone):
        login = f"The server restarts with the source's accounts, and this command goes on as {dump.login.user}"
        return f"  Clone backup {dump.name} ({about}). {login}."
    if plan.is_begun:
        accounts = "It replaces the accounts" if plan.tables is None else "The accounts stay as they are"
        return f"  Load backup {dump.name} ({about}), except the tables that prove to be complete. {accounts}."
    if plan.tables is None:
        return f"  Load backup {dump.name} ({about}). It replaces the accounts."
    return f"  Load them from backup {dump.name} ({about}). The accounts stay as they are."
