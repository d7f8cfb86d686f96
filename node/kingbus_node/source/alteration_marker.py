"""Keeps `Metadata.altered_tables`, which lists the tables that DDL may have filled with other rows on each server.

The record goes into the log ahead of the statement, so no replica and no later leader can get the statement without it.
"""

from typing import Final

from kingbus_node.binlog.changed_tables import MAX_STATEMENT, Statement
from kingbus_node.binlog.constants import CHECKSUM_LENGTH, EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.made_up_values import NOT_UNDERSTOOD, Alteration, is_same_table, read_alteration
from kingbus_node.binlog.scan import Events
from kingbus_node.binlog.statements import is_commit_or_xa
from kingbus_node.binlog.stream import Reader
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.transactions import Boundaries
from kingbus_node.store.metadata import AlteredTable, AlteredTables, Changes, Metadata

MAX_TABLES: Final = 50
_MAX_GTIDS: Final = 20

_MOST_READ: Final = 2 * MAX_STATEMENT  # bytes of an event: all that `Statement.read` needs, and within its first packet


class AlterationMarker:
    """Follows one dump."""

    def __init__(self, record: AlteredTables) -> None:
        """`record`: that of the log when the dump begins."""
        self._record = self._proposed = record

    def read(self, buffer: memoryview, events: Events, found: Boundaries) -> None:
        """Note the DDL in a block of new events. A `TransactionTracker` has `found` its transactions."""
        # A server logs such a statement as a transaction of its own.
        types = events.type[found.ends]
        rows = found.ends[(types == EventType.QUERY) | (types == EventType.QUERY_COMPRESSED)]
        if not len(rows):
            return
        starts = events.start[rows]
        ends = starts + events.size[rows] - CHECKSUM_LENGTH * found.checksummed[rows]
        others = ~is_commit_or_xa(buffer, starts, ends)
        for row, start, end in zip(*(column[others].tolist() for column in (rows, starts, ends)), strict=True):
            event = bytes(buffer[start : min(end, start + _MOST_READ)])
            try:
                alteration = read_alteration(Statement.read(Reader([event])))
            except BinlogError:  # a compressed statement that is damaged, or too long
                alteration = NOT_UNDERSTOOD
            if alteration.made_up or alteration.moves:
                group = (found.groups.index < row).nonzero()[0][-1:]
                self.note(alteration, str(found.groups.take(group).gtids()))

    def note(self, alteration: Alteration, gtid: str = "") -> None:
        """Give the next number to the tables that a statement affects, if there are any."""
        affected = alteration.affected(self._lists)
        names = {(database, table) if database and table else ("", "") for database, table in affected}
        if not names:
            return
        number = self._record.count + 1
        tables = [item for item in self._record.tables if (item.database, item.table) not in names]
        tables += [AlteredTable(number, database, table) for database, table in sorted(names)]
        if len(tables) > MAX_TABLES:
            oldest, tables = tables[: 1 - MAX_TABLES], tables[1 - MAX_TABLES :]
            if all(item.table for item in tables):  # else a newer item stands for all tables already
                tables.insert(0, AlteredTable(oldest[-1].number, "", ""))
        gtids = [*self._record.gtids, gtid] if gtid and alteration.made_up else self._record.gtids
        self._record = AlteredTables(number, tables, gtids[-_MAX_GTIDS:])

    def _lists(self, name: TableName) -> bool:
        return any(is_same_table(name, TableName(item.database, item.table)) for item in self._record.tables)

    def take_changes(self) -> Changes:
        """Return the change of the record, if any. The caller proposes it ahead of the noted statements."""
        if self._record is self._proposed:
            return {}
        self._proposed = self._record
        return Metadata.altered_tables.to(self._record)
