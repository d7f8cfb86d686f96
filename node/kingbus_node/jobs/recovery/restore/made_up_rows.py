"""Finds the tables that a replay may fill with other values than the source has: see `binlog.made_up_values`."""

from collections.abc import Callable, Collection, Iterable

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.executed import ExecutedSet, executed_from_json
from kingbus_node.binlog.made_up_values import is_same_table, read_alteration
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.tables import read_table
from kingbus_node.jobs.recovery.restore.plan import RestorePlan, is_restored
from kingbus_node.jobs.recovery.restore.record import RestoreJournal
from kingbus_node.jobs.recovery.restore.schema_changes import SchemaChange, schema_changes
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import ReplayStart, find_replay_start, has_gtid
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import mention

type MadeUp = dict[TableName, str]
"""For each table, the GTID or the end position of the last statement that gave it such values."""


def refuse_made_up_rows(restore: Restore, session: DbaSession, plan: RestorePlan, record: RestoreJournal) -> None:
    """Raise OperationError if a table on a server that is at the target may differ from the source's for that reason.

    The restore then stays unfinished, so a repeated command fails too, and another backup may replace its data.
    """
    # The journal has the position of the backup, whereas the plan of a resumed run starts later.
    skipped = plan.replay.skipped
    gtids = executed_from_json(plan.replay.end.flavor, record.start)
    position = FilePosition.match(record.position)
    try:
        first_file = find_replay_start(restore, gtids, "the backup", skipped, position).file
    except OperationError:  # an earlier run began there, and the archive has lost those binlogs since
        first_file = plan.start.file
    found = find_made_up_rows(restore, ReplayStart(gtids, first_file, position), skipped, session.tick)
    present = {
        table: statement
        for table, statement in found.items()
        if is_restored(plan, table) and (None in table or read_table(session, table) is not None)
    }
    if present:
        raise OperationError(
            f"{session.address} is at the target, but {describe(present)} may differ from the source",
            Reason.DIFFERS,
            cause="each server makes up its own values for such a statement, as for AUTO_INCREMENT or UUID()",
            advice=Message(
                "To finish the restore with these values, run this again with --accept-differences. A backup from "
                "after that statement has the source's values, and ",
                mention("backup verify"),
                " compares a replay with it",
            ),
        )


def find_made_up_rows(log: Restore, start: ReplayStart, skipped: Collection[str], tick: Callable[[], None]) -> MadeUp:
    """Search the statements that a replay from `start` executes. Raises StoreError."""
    with log.open_reader() as reader:
        changes = schema_changes(reader, start.file.start_index, tick)
        return _follow(one for one in changes if one.gtid not in skipped and _is_after(one, start.position, start.at))


def describe(found: MadeUp) -> str:
    return list_some([f"{table if all(table) else 'any table'} (changed by {name})" for table, name in found.items()])


def _is_after(change: SchemaChange, gtids: ExecutedSet, position: FilePosition | None) -> bool:
    if position is not None:
        return not position.reaches(change.end)
    return bool(change.gtid) and not has_gtid(gtids, change.gtid)  # a replay by GTID starts after all that have none


def _follow(changes: Iterable[SchemaChange]) -> MadeUp:
    found: MadeUp = {}

    def differs(name: TableName) -> bool:
        return any(is_same_table(name, table) for table in found)

    for change in changes:
        statement = Statement(change.text.encode(), change.schema or None, None, change.sql_mode, change.is_truncated)
        tables = read_alteration(statement).affected(differs)
        found.update(dict.fromkeys(tables, change.gtid or f"the statement before {change.end}"))
    return found
