"""Finds the rows in which a transaction that was left out has an effect all the same.

A row event has the values that the row had on the source, often of all its columns. So a later UPDATE of a row that the
skipped transaction had changed writes the skipped values too. Other dependencies need no search: the replay stops at a
change to a row that is missing, and at an insert of a key that exists, and it runs logged statements again.
"""

import hashlib
import json
import sqlite3
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kingbus_node.binlog.changed_tables import STATEMENT_EVENTS, Statement, changed_tables
from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.rows import ROW_EVENTS, Cell, Row, read_rows
from kingbus_node.binlog.statement_kind import statement_kind
from kingbus_node.binlog.table_map import DEFINITION_AT, TABLE_ID, TableMap, mapped_name
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.binlog.values import decode_image
from kingbus_node.binlog.walk import Chunks, LoggedEvent, walk_events
from kingbus_node.dbserver.facts.tables import TableDefinition

SHOWN: Final = 20  # rows, and tables
_VALUE_BYTES: Final = 1 << 16  # of a value that are read; a longer one counts as changed whenever it is written
_KEY_CHARACTERS: Final = 200
_EVENTS: Final = frozenset((*STATEMENT_EVENTS, EventType.TABLE_MAP, *ROW_EVENTS))

_Image = Mapping[int, Cell]


class KeptRow(NamedTuple):
    """A row that has values from a skipped transaction, because a later one wrote them again."""

    table: TableName
    key: str  # such as "id = 7"
    gtid: str  # of the first later transaction that wrote the skipped values


@dataclass(frozen=True, slots=True)
class KeptMistakes:
    """The result of the search. It is false if leaving out the transactions has undone them."""

    counts: Mapping[TableName, int]  # of such rows
    rows: Sequence[KeptRow]  # the first `SHOWN`
    unknown: Mapping[TableName, str]  # the tables whose rows cannot be told, each with a later GTID that changed it

    def __bool__(self) -> bool:
        return bool(self.counts or self.unknown)


@dataclass(slots=True)
class _Table:
    """A table that a skipped transaction has changed."""

    number: int
    definition: TableDefinition | None  # on the server, at the target
    types: tuple[int, ...] | None = None  # of the columns in the skipped row events
    is_traced: bool = True  # the keys of all its changed rows are known
    is_altered: bool = False  # by a skipped statement
    key: Sequence[int] = field(default_factory=list)


class _ChangedRow(NamedTuple):
    """The state of a row that a skipped transaction has changed. It is stored under a digest of the row's key."""

    columns: str  # the positions of the changed columns, as a JSON list
    earlier: bytes | None  # a digest of their values before the change, if the log has those
    gtid: str | None  # of the first later transaction that has written those columns, if any has
    shown: str | None  # the row's key as text, once there is a `gtid`


def find_kept_mistakes(
    events: Chunks,
    skipped: Collection[str],
    read_table: Callable[[TableName], TableDefinition | None],
    is_restored: Callable[[TableName], bool] = lambda _: True,
) -> KeptMistakes:
    """Search the events from the first of the `skipped` GTIDs to the target. Raises BinlogError and sqlite3.Error."""
    # A mistake can have millions of rows. A database without a name moves to a temporary file as it grows.
    with closing(sqlite3.connect("")) as rows:
        search = _Search(rows, skipped, read_table, is_restored)
        for event in walk_events(events, _EVENTS):
            search.take(event)
        return search.result()


class _Search:
    """Follows the rows that skipped transactions have changed through the later events. They are kept in SQLite."""

    def __init__(
        self,
        rows: sqlite3.Connection,
        skipped: Collection[str],
        read_table: Callable[[TableName], TableDefinition | None],
        is_restored: Callable[[TableName], bool],
    ) -> None:
        self._rows = rows
        self._skipped = skipped
        self._read_table = read_table
        self._is_restored = is_restored
        self._tables: dict[TableName, _Table] = {}
        self._any_table = False  # a skipped statement does not tell which tables it changes
        self._unknown: dict[TableName, str] = {}
        self._maps: dict[bytes, bytes] = {}  # the definitions in the current transaction, by table id
        self._transaction: object = None
        # Each row has the table's number, a digest of the key, and the fields of `_ChangedRow`.
        rows.execute("CREATE TABLE changed (tab, key, columns, earlier, gtid, shown, PRIMARY KEY (tab, key))")

    def take(self, event: LoggedEvent) -> None:
        """Take account of the log's next event: a table map, a statement, or rows.

        Rows count only if their table is restored, which with ``--table`` not all are. Those of a replayed transaction
        matter only in a table that a skipped one has changed, or may have changed.
        """
        if event.transaction is not self._transaction:
            self._transaction = event.transaction
            self._maps.clear()
        if event.type == EventType.TABLE_MAP:
            self._maps[event.head[TABLE_ID]] = b"".join(event.reader.rest())[DEFINITION_AT:]
        elif event.type not in ROW_EVENTS:
            self._take_statement(Statement.read(event.reader), event.transaction.gtid)
        elif (definition := self._maps.get(event.head[TABLE_ID])) is not None:
            name = mapped_name(definition)
            if not self._is_restored(name):
                return
            if event.transaction.gtid in self._skipped:
                self._take_skipped_rows(TableMap.parse(definition, event.transaction.flavor), event)
            elif name in self._tables:
                self._take_later_rows(TableMap.parse(definition, event.transaction.flavor), event)
            elif self._any_table and ROW_EVENTS[event.type] is ChangeKind.UPDATE:
                self._unknown.setdefault(name, event.transaction.gtid)

    def result(self) -> KeptMistakes:
        names = {table.number: name for name, table in self._tables.items()}
        kept = "FROM changed WHERE gtid IS NOT NULL"
        counts = self._rows.execute(f"SELECT tab, COUNT(*) {kept} GROUP BY tab")
        rows = self._rows.execute(f"SELECT tab, shown, gtid {kept} ORDER BY tab, rowid LIMIT {SHOWN}")
        return KeptMistakes(
            {names[number]: count for number, count in counts},
            [KeptRow(names[number], key, gtid) for number, key, gtid in rows],
            self._unknown,
        )

    def _table(self, name: TableName) -> _Table:
        if name not in self._tables:
            self._tables[name] = _Table(len(self._tables), self._read_table(name))
        return self._tables[name]

    def _take_statement(self, statement: Statement, gtid: str) -> None:
        """Take account of DDL, or of a change in statement format."""
        if gtid in self._skipped:
            self._take_skipped_statement(statement)
        elif self._tables:  # otherwise no skipped transaction has changed a known table yet
            self._take_later_statement(statement)

    def _take_skipped_statement(self, statement: Statement) -> None:
        """Note the tables that a skipped statement updates or alters. It does not say which rows it updates."""
        changes = [change for change in changed_tables(statement) if self._is_restored(change.table)]
        verb = statement_kind(statement.text, statement.sql_mode).verb
        for name, kinds in changes:
            if name.table is None:
                # The statement does not tell which tables it changes.
                self._any_table |= ChangeKind.UPDATE in kinds
            elif ChangeKind.UPDATE in kinds:
                self._table(name).is_traced = False
            elif verb == "ALTER":
                self._table(name).is_altered = True

    def _take_later_statement(self, statement: Statement) -> None:
        """Forget the rows of a table that a later statement empties, and lose track of those that it moves."""
        names = [change.table for change in changed_tables(statement) if self._is_restored(change.table)]
        verb, subject, _, is_temporary = statement_kind(statement.text, statement.sql_mode)
        followed = [name for name in names if name in self._tables]
        if not followed:
            return
        if verb == "TRUNCATE" or (verb == "DROP" and subject == "TABLE" and not is_temporary):
            for name in followed:
                self._rows.execute("DELETE FROM changed WHERE tab = ?", (self._tables[name].number,))
                self._tables[name].is_traced = True
                self._unknown.pop(name, None)
        # An ALTER TABLE names several tables if it renames one, or exchanges or converts a partition.
        elif verb in ("RENAME", "ALTER") and len(names) > 1:  # its rows may now be under any of these names
            for name in names:
                self._table(name).is_traced = False

    def _take_skipped_rows(self, mapped: TableMap, event: LoggedEvent) -> None:
        """Store the key and the changed columns of each row that a skipped event writes."""
        # A row that a skipped transaction has deleted has no values that a later one could write again.
        if ROW_EVENTS[event.type] is ChangeKind.DELETE:
            return
        table = self._table(mapped.name)
        if table.types is None:  # this is the first skipped row event of the table
            table.types = _types(mapped)
            table.key = _key_columns(table.definition, len(mapped.columns))
        # With a unique key, the replay would have stopped at any later change to a row whose insert was skipped.
        # Without one, it may have found an equal row instead, so the inserted rows have to be followed.
        if ROW_EVENTS[event.type] is ChangeKind.INSERT and _has_key(table.definition):
            return
        if table.types != _types(mapped):
            # The table was altered between two skipped changes, so the positions of its columns cannot be compared.
            table.is_traced = False
        if not table.is_traced:
            return
        for row in read_rows(mapped, event.reader, _VALUE_BYTES):
            before, after = _images(row)
            old_key = _digest(before, table.key)
            key = _digest({**before, **after}, table.key)
            if key is None:
                # The event lacks a column of the key, as is possible unless binlog_row_image is FULL.
                table.is_traced = False
                return
            columns = {column for column, cell in after.items() if not _is_same(cell, before.get(column))}
            found = self._pop(table, old_key) if before else None
            if found is None:
                changed = _ChangedRow(json.dumps(sorted(columns)), _digest(before, sorted(columns)), None, None)
            else:  # another skipped transaction has changed this row before
                columns.update(json.loads(found.columns))
                changed = found._replace(columns=json.dumps(sorted(columns)), earlier=None)
            self._put(table, key, changed)

    def _take_later_rows(self, mapped: TableMap, event: LoggedEvent) -> None:
        """Follow a replayed event on a table that a skipped transaction has changed."""
        table = self._tables[mapped.name]
        kind = ROW_EVENTS[event.type]
        gtid = event.transaction.gtid
        # A skipped ALTER TABLE has left the table with other columns than the event has. A replica assigns values by
        # their position, so they may have gone into the wrong columns.
        if table.is_altered and kind is not ChangeKind.DELETE and not _fits(mapped, table.definition):
            self._unknown.setdefault(mapped.name, gtid)
        if kind is ChangeKind.INSERT:
            return
        if not table.is_traced or table.types not in (None, _types(mapped)):
            # The skipped rows are unknown, or the table has been altered since. So any update may have written one of
            # them.
            if kind is ChangeKind.UPDATE:
                self._unknown.setdefault(mapped.name, gtid)
            return
        if table.types:  # otherwise no skipped row event has changed it
            for row in read_rows(mapped, event.reader, _VALUE_BYTES):
                self._take_later_row(mapped, table, row, gtid)

    def _take_later_row(self, mapped: TableMap, table: _Table, row: Row, gtid: str) -> None:
        """Follow a replayed update or deletion of one row, and note if it writes a column of a skipped change."""
        before, after = _images(row)
        old_key = _digest(before, table.key)
        if old_key is None and after:  # the event does not identify the row
            self._unknown.setdefault(mapped.name, gtid)
        found = self._pop(table, old_key)
        # No skipped transaction has changed this row, or this one deletes it.
        if found is None or not after:
            return
        columns = json.loads(found.columns)
        if found.earlier is not None and _digest(after, columns) == found.earlier:
            return  # this transaction has restored the earlier values
        now = {**before, **after}
        # The row keeps the mistake once an update writes a changed column. With a minimal row image, an update may
        # write none of them. A row that is already noted only has its key brought up to date.
        if found.gtid is not None or not after.keys().isdisjoint(columns):
            found = found._replace(gtid=found.gtid or gtid, shown=_describe_key(mapped, table, now))
        self._put(table, _digest(now, table.key), found)

    def _pop(self, table: _Table, key: bytes | None) -> _ChangedRow | None:
        """Remove and return what is stored for a row, if anything is."""
        where = "FROM changed WHERE tab = ? AND key = ?"
        values = (table.number, key)
        found = self._rows.execute(f"SELECT columns, earlier, gtid, shown {where}", values).fetchone()
        if found is None:
            return None
        self._rows.execute(f"DELETE {where}", values)
        return _ChangedRow(*found)

    def _put(self, table: _Table, key: bytes | None, row: _ChangedRow) -> None:
        self._rows.execute("REPLACE INTO changed VALUES (?, ?, ?, ?, ?, ?)", (table.number, key, *row))


def _types(mapped: TableMap) -> tuple[int, ...]:
    return tuple(column.type for column in mapped.columns)


def _fits(mapped: TableMap, definition: TableDefinition | None) -> bool:
    """Return whether a row event has as many columns as the server's table, or that table is gone."""
    return definition is None or len(definition.columns) == len(mapped.columns)


def _has_key(definition: TableDefinition | None) -> bool:
    """Return whether the table still exists, and has a usable unique key without NULLs."""
    return definition is not None and any(index.finds_rows for index in definition.unique_indexes)


def _key_columns(definition: TableDefinition | None, width: int) -> list[int]:
    """Return the positions of the columns that identify a row: those of a unique key, or else all.

    `definition` is None if the table is gone at the target. `width` is the number of columns in the row events, so a
    key on a column that was added later does not count.
    """
    if definition is not None:
        names = [column.name.lower() for column in definition.columns[:width]]
        for index in definition.unique_indexes:
            if index.finds_rows and set(index.columns) <= set(names):
                return [names.index(name) for name in index.columns]
    return list(range(width))


def _images(row: Row) -> tuple[_Image, _Image]:
    """Return a row's cells before and after the change, by column. An INSERT or a DELETE has one side empty."""
    return {cell.column: cell for cell in row.before or ()}, {cell.column: cell for cell in row.after or ()}


def _is_same(cell: Cell, other: Cell | None) -> bool:
    """Return whether a value is known to be unchanged. Of a long one, only the start has been read."""
    return cell == other and cell.size <= _VALUE_BYTES


def _digest(image: _Image, columns: Iterable[int]) -> bytes | None:
    """Return a digest of the values of these columns; None if the image lacks one."""
    try:
        return hashlib.blake2b(repr([tuple(image[column]) for column in columns]).encode(), digest_size=16).digest()
    except KeyError:
        return None


def _describe_key(mapped: TableMap, table: _Table, image: _Image) -> str:
    """Return a row's key as text, such as "id = 7". A column whose name is unknown is called @1, @2 and so on."""
    known = () if table.definition is None else table.definition.columns
    parts = []
    for number in table.key:
        cell = image[number]
        column = known[number] if number < len(known) else None
        logged = mapped.columns[number]
        alone = TableMap(mapped.name, (column.complete(logged) if column else logged,))
        try:
            (value,) = decode_image(alone, [cell._replace(column=0)]).values()
        except BinlogError:
            value = (cell.data or b"").hex()
        parts.append(f"{column.name if column else f'@{number + 1}'} = {json.dumps(value, ensure_ascii=False)}")
    text = ", ".join(parts)
    return text if len(text) <= _KEY_CHARACTERS else f"{text[:_KEY_CHARACTERS]}…"
