"""Reads a backup's definitions, and the log from there to the target, for the dependencies between tables."""

from collections.abc import Callable, Collection, Iterable
from functools import lru_cache
from typing import Final

from kingbus_node.binlog.changed_tables import STATEMENT_EVENTS, Statement
from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.filtering.tables import AllowedTables, ReplayFilter
from kingbus_node.binlog.filtering.transactions import control_statement
from kingbus_node.binlog.rows import ROW_EVENTS
from kingbus_node.binlog.table_map import DEFINITION_AT, TABLE_ID, mapped_name
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.binlog.walk import Chunks, Transaction, walk_events
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import ReplayStart, replayed_events, replays
from kingbus_node.jobs.recovery.restore.tables.dependencies import Dependencies
from kingbus_node.jobs.recovery.restore.tables.selection import WHOLE_SERVER, TableSelection, select_tables
from kingbus_node.store.source_variables import compresses_transactions, ignores_case

type Change = Statement | tuple[TableName, ChangeKind]
"""A statement, or the table of updated or deleted rows."""
type _Watch = Callable[[Transaction, Change], None]

_MAY_CASCADE: Final = {code: kind for code, kind in ROW_EVENTS.items() if kind is not ChangeKind.INSERT}
_EVENTS: Final = frozenset((*STATEMENT_EVENTS, EventType.TABLE_MAP, *_MAY_CASCADE))
_CACHED_NAMES: Final = 1024


def survey_tables(
    restore: Restore,
    wanted: ReplayFilter,
    definitions: Iterable[Statement],
    start: ReplayStart,
    skipped: Collection[str],
    tick: Callable[[], None],
) -> TableSelection:
    """Return the selection for a backup with these `definitions`. Raises OperationError and StoreError."""
    ignore_case = check_filtering(restore, start)
    found = Dependencies(AllowedTables(wanted, ignore_case=ignore_case).fold)
    follow_schema(found, restore, definitions, start, skipped, tick)
    return select_tables(wanted, found, ignore_case=ignore_case)


def check_filtering(restore: Restore, start: ReplayStart) -> bool:
    """Raise OperationError unless the replay can be filtered. Return whether the source ignores the case of names."""
    metadata = restore.state.metadata
    ignore_case = ignores_case(metadata)
    if ignore_case is None:
        raise _refusal("the archive does not say how the source treats the letter case of table names")
    if start.is_by_position and compresses_transactions(metadata):
        raise _refusal("the source compresses its transactions, which can be filtered only with GTIDs")
    return ignore_case


def follow_schema(
    found: Dependencies,
    restore: Restore,
    definitions: Iterable[Statement],
    start: ReplayStart,
    skipped: Collection[str],
    tick: Callable[[], None],
    watch: _Watch = lambda _transaction, _change: None,
) -> None:
    """Enter the definitions and the log in `found`. `watch` sees each change of the log before that is entered."""
    for statement in definitions:
        found.take_statement(statement, "")
        tick()
    try:
        _read_log(found, replayed_events(restore, start, tick), replays(restore, start, skipped), watch)
    except BinlogError as error:
        raise _refusal(f"the binlogs after the backup cannot be decoded: {error}") from error


def _read_log(found: Dependencies, events: Chunks, is_replayed: Callable[[str], bool], watch: _Watch) -> None:
    """Enter the replayed statements in `found`, and the updates and deletions of rows, which may cascade."""
    name_of = lru_cache(_CACHED_NAMES)(mapped_name)
    transaction = None
    maps: dict[bytes, bytes] = {}  # its table definitions, by id
    for event in walk_events(events, _EVENTS):
        if event.transaction is not transaction:
            transaction = event.transaction
            maps.clear()
        if event.type == EventType.TABLE_MAP:
            maps[event.head[TABLE_ID]] = event.head[DEFINITION_AT:]
        elif event.type in _MAY_CASCADE:
            # Whether these rows are replayed is not checked. Few are not, and those can only add a needless table.
            if definition := maps.get(event.head[TABLE_ID]):
                rows = name_of(definition), _MAY_CASCADE[event.type]
                watch(transaction, rows)
                found.take_rows(*rows)
        # A control statement is the server's own BEGIN, COMMIT or the like, which changes no table.
        elif not control_statement(event.head, checksum=False) and is_replayed(transaction.gtid):
            statement = Statement.read(event.reader)
            watch(transaction, statement)
            found.take_statement(statement, transaction.gtid)


def _refusal(problem: str) -> OperationError:
    return OperationError(f"cannot restore single tables: {problem}", Reason.FILTERED, advice=WHOLE_SERVER)
