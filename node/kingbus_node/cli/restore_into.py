"""Prints the plan and the result of ``kingbus restore --into``. Needs the ``node`` extra."""

from collections.abc import Iterator
from itertools import islice
from typing import Final, assert_never

import click

from kingbus_node.cli import output
from kingbus_node.jobs.copies.clone import StoredClone
from kingbus_node.jobs.copies.fill import SqlDump
from kingbus_node.jobs.recovery.restore.job import RestoreResult
from kingbus_node.jobs.recovery.restore.kept_mistakes import SHOWN, KeptMistakes
from kingbus_node.jobs.recovery.restore.plan import (
    ChangingPlan,
    ClonePlan,
    EarlierLoad,
    LoadDumpPlan,
    NothingToDoPlan,
    Preparation,
    ReplayOnlyPlan,
    ReplayRange,
    RestorePlan,
)
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import has_gtid
from kingbus_node.jobs.recovery.restore.tables.selection import TableSelection
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some

_SHOWN_TABLES: Final = 20


def print_plan(server: Address, form: output.Format, plan: RestorePlan, restore: Restore) -> None:
    """Print the plan. Beside JSON or YAML, it goes to standard error."""
    lines = []
    if restore.end is None:
        lines.append(f"The archive ends at {restore.describe_end()}, and all of it is restored.")
    lines += _describe(plan, server)
    for line in lines:
        click.echo(output.printable(line), err=form != "table")


def print_restore(server: Address, form: output.Format, result: RestoreResult) -> None:
    """Print the result. Raises ClickException if rows keep a skipped change, unless the user accepts that."""
    plan = result.plan
    kept = result.kept
    if kept is None:
        outcome = ["This was a dry run: nothing was changed."]
    else:
        what = server if plan.tables is None else f"{_list_tables(plan.tables)} on {server}"
        outcome = [f"Restored {what} up to {str(plan.replay.target) or 'before the first transaction'}."]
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
    """Return the fields of ``-o json``, which docs/reference/restore.md lists."""
    plan = result.plan
    kept = result.kept or KeptMistakes({}, (), {})
    return {
        "server": str(server),
        "action": "unchanged" if isinstance(plan, NothingToDoPlan) else "restored",
        "dry_run": result.kept is None,
        "backup": None if plan.dump is None else plan.dump.name,
        "target": str(plan.replay.target),
        "tables": None if plan.tables is None else [str(table) for table in plan.tables.kept],
        "skipped": list(plan.replay.skipped),
        "kept_changes": {**dict.fromkeys(map(str, kept.unknown)), **{str(name): n for name, n in kept.counts.items()}},
        "kept_rows": [{"table": str(row.table), "key": row.key, "gtid": row.gtid} for row in kept.rows],
        "notes": [str(note) for note in result.notes],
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
    """Yield the lines of a plan, in the order of its steps."""
    match plan:
        case NothingToDoPlan():
            yield f"{server} is already at the target."
        case LoadDumpPlan():
            yield from _describe_opening(plan, server, keeps_data=plan.earlier_load is not EarlierLoad.NONE)
            yield _describe_load(plan)
            yield from _describe_replay(plan.replay)
        case ClonePlan():
            yield from _describe_opening(plan, server, keeps_data=False)
            yield _describe_clone(plan.dump)
            yield from _describe_replay(plan.replay)
        case ReplayOnlyPlan():
            yield from _describe_opening(plan, server, keeps_data=True)
            if plan.replay.is_empty:
                yield "  The replay is complete. Check the result, and change the settings back."
            else:
                yield from _describe_replay(plan.replay)
        case unknown:
            assert_never(unknown)


def _describe_opening(plan: ChangingPlan, server: Address, *, keeps_data: bool) -> Iterator[str]:
    """Yield the lines before the load. `keeps_data` says whether the plan keeps what an earlier run has loaded."""
    if plan.request.tables and plan.tables is None:
        yield "A clone has no single tables, and no dump can be used instead. So the whole server is restored."
    yield f"Plan for {server}:"
    if plan.preparation.journal is not None:
        yield "  Continue the unfinished restore." if keeps_data else "  Delete the data of the unfinished restore."
    if plan.tables is not None:
        yield from _describe_tables(plan.tables)
    yield from _describe_settings(plan.preparation)


def _describe_settings(preparation: Preparation) -> Iterator[str]:
    if preparation.variables.get("event_scheduler") == "ON":
        yield "  Turn event_scheduler off, and leave it off unless the cluster waits for this server."
    changes = [f"{name}={value or repr('')}" for name, value in preparation.settings.items()]
    if preparation.journal is None or not preparation.journal.server_id:  # the server has its own settings
        yield f"  Until the end, lift all replication filters, and set {', '.join(['another server_id', *changes])}."
    elif changes:  # the others are still as the killed run has left them
        yield f"  Until the end, also set {', '.join(changes)}."


def _describe_replay(replay: ReplayRange) -> Iterator[str]:
    start = replay.start
    yield f"  Replay from {str(start.at or start.position) or 'the first transaction'} to {replay.target}."
    if replay.system_zone is not None:
        yield f"  Run its statements in the source's time zone, {replay.system_zone}."
    if ahead := [gtid for gtid in replay.skipped if not has_gtid(start.position, gtid)]:
        yield f"  Leave out {', '.join(ahead)}."


def _describe_tables(tables: TableSelection) -> Iterator[str]:
    yield f"  Restore only {_list_tables(tables)}, with triggers, but no views, routines or events."
    for table, why in islice(tables.added.items(), _SHOWN_TABLES):
        yield f"  Also restore {table}{'' if table in tables.kept else ', and drop it at the end'}: {why}."
    if len(tables.added) > _SHOWN_TABLES:
        yield f"  Also restore {len(tables.added) - _SHOWN_TABLES:,} more tables that the replay needs."


def _list_tables(tables: TableSelection) -> str:
    return list_some([str(table) for table in tables.kept if tables.chosen.allows(table)], _SHOWN_TABLES)


def _describe_load(plan: LoadDumpPlan) -> str:
    dump = plan.dump
    if plan.earlier_load is EarlierLoad.COMPLETE:
        return f"  Keep backup {dump.name}, which is loaded already, and finish its comparison."
    about = _time_and_size(dump)
    if plan.earlier_load is EarlierLoad.PARTIAL:
        accounts = "It replaces the accounts" if plan.tables is None else "The accounts stay as they are"
        return f"  Load backup {dump.name} ({about}), except the tables that prove to be complete. {accounts}."
    if plan.tables is None:
        return f"  Load backup {dump.name} ({about}). It replaces the accounts."
    return f"  Load them from backup {dump.name} ({about}). The accounts stay as they are."


def _describe_clone(clone: StoredClone) -> str:
    login = f"The server restarts with the source's accounts, and this command goes on as {clone.login.user}"
    return f"  Clone backup {clone.name} ({_time_and_size(clone)}). {login}."


def _time_and_size(backup: SqlDump | StoredClone) -> str:
    if backup.taken is None:  # a dump file
        return output.size(backup.size)
    return f"{output.utc(backup.taken)}, {output.size(backup.size)}"
