"""The SQL that finds the rows that a transaction changes in one table of the spare server.

The rows are compared on the server, and only those that differ leave it. They leave as row events of its own binlog,
because only the server can encode every value exactly as the source would have logged it.
"""

from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.dialect import quote, quote_name, quote_table
from kingbus_node.dbserver.facts.tables import TableDefinition
from kingbus_node.jobs.recovery.inversion.forms import EXACT_SESSION
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.undo.mistake import OriginalTransaction
from kingbus_node.jobs.recovery.undo.spare.record import SCHEMA, Difference
from kingbus_node.jobs.recovery.undo.spare.sessions import CONNECTIONS, ComparisonSessions

_SLICED_RANGE: Final = 10_000  # of keys, from which several connections share a table
_INTEGERS: Final = ("tinyint", "smallint", "mediumint", "int", "bigint")
_EXACT_TYPES: Final = (*_INTEGERS, "decimal", "year", "date", "time", "datetime", "timestamp")
_INDEX: Final = f"{SCHEMA}.lookup"


class Comparison:
    """Compares one table before and after one transaction. Call `keep_rows`, `compare` and `log`, in that order.

    In its SQL, ``o`` is a row from before the transaction, and ``n`` one from after it.

    :ivar key: the columns of the unique key by which rows are paired; empty if the table has none
    """

    def __init__(
        self,
        sessions: ComparisonSessions,
        number: int,
        original: OriginalTransaction,
        name: TableName,
        table: TableDefinition,
    ) -> None:
        """Create the table through which the rows will be logged. `number` makes the names of work tables unique."""
        self._sessions = sessions
        self._original = original
        self._name = name
        self._definition = table
        self._table = quote_table(name)
        self._prefix = f"{SCHEMA}.t{number}"
        self._logged = f"{self._prefix}_logged"
        self._ranges = ["TRUE"]  # conditions that divide the rows. The next three have a table for each
        self._copies: list[str] = []  # all rows before the transaction
        self._old: list[str] = []  # those that it has changed or deleted
        self._new: list[str] = []  # the rows that it has changed or inserted, as they are afterwards
        self._stored = [column for column in table.columns if not column.is_virtual]
        self._plain = [column for column in table.columns if not column.formula]
        named = {column.name.lower(): column for column in self._stored}
        # The key must be a usable index on NOT NULL columns. None of them may be virtual, because the copies lack
        # those.
        self._index = next((one for one in table.unique_indexes if one.finds_rows and {*one.columns} <= {*named}), None)
        self.key = [] if self._index is None else [named[column] for column in self._index.columns]
        self._rows = 0  # in the copies
        self._old_rows = 0
        self._new_rows = 0
        # This has the table's columns, also the hidden ones, but neither its triggers nor its foreign keys.
        sessions.run(f"CREATE TABLE {self._logged} LIKE {self._table}")

    def keep_rows(self, *, in_place: bool) -> None:
        """Copy the rows before the transaction.

        `in_place` is set for a final DROP or TRUNCATE, which the server will not apply. The table itself is then the
        copy.
        """
        if in_place:
            self._copies = [self._table]
            self._rows = self._sessions.count([self._table])
            return
        self._ranges = self._divide()
        select = f"SELECT {self._copied('o', self._stored)} FROM {self._table} o"
        self._copies, self._rows = self._store("copy", (f"{select} WHERE {one}" for one in self._ranges))

    def _copied(self, row: str, columns: Sequence[TableColumn]) -> str:
        """Return the select list that copies some columns of the row with the alias `row` to another table.

        A server copies a SET as text, which can lose a member that is the empty string. So a SET is copied as its
        number, unless it is in the key, whose index needs the same type on both sides of a join.
        """
        return ", ".join(
            f"{_exact(row, column)} AS {column.quoted_name}"
            if column.type == "set" and column not in self.key
            else _listed(row, [column])
            for column in columns
        )

    def _divide(self) -> list[str]:
        """Return conditions that divide the rows between the connections, by ranges of the key's first column.

        There is only one condition if the table has no key, if that column is no integer, or if its range is small.
        """
        if not self.key or self.key[0].type not in _INTEGERS:
            return self._ranges
        first = self.key[0].quoted_name
        low, high = (
            int(self._sessions.run(f"SELECT {end}({first}) FROM {self._table}") or 0) for end in ("MIN", "MAX")
        )
        if high - low < _SLICED_RANGE:
            return self._ranges
        cuts = [low + (high - low) * number // CONNECTIONS for number in range(1, CONNECTIONS)]
        inner = (f"{first} >= {start} AND {first} < {end}" for start, end in pairwise(cuts))
        return [f"{first} < {cuts[0]}", *inner, f"{first} >= {cuts[-1]}"]

    def _store(self, role: str, selects: Iterable[str]) -> tuple[list[str], int]:
        """Keep the rows of each query in a new work table. Return those tables, and the number of all their rows."""
        tables = {f"{self._prefix}_{role}_{number}": select for number, select in enumerate(selects)}
        return list(tables), self._sessions.store(tables)

    def compare(self, *, is_emptied: bool) -> None:
        """Keep only the rows that differ, after the transaction. `is_emptied` if it was a DROP or a TRUNCATE."""
        rows = 0 if is_emptied else self._sessions.count(f"{self._table} WHERE {one}" for one in self._ranges)
        if not rows:  # the table is empty or gone, so all its old rows differ
            self._old = self._copies
            self._old_rows = self._rows
            return
        if self.key:
            self._compare_by_key(rows)
        else:
            self._compare_by_values()
        self._sessions.drop([*self._copies, _INDEX])

    def _compare_by_key(self, rows: int) -> None:
        """Keep the old rows that are gone or differ, and the new rows that differ or have a new key.

        `rows` is the number of rows that the table has now.
        """
        sessions = self._sessions
        table = self._table
        first = self.key[0].quoted_name
        old = f"SELECT {self._copied('o', self._stored)} FROM"
        new = f"SELECT {self._copied('n', self._stored)} FROM"
        on_key = "ON " + " AND ".join(f"o.{column.quoted_name} = n.{column.quoted_name}" for column in self.key)
        differs = f"n.{first} IS NULL OR NOT ({' AND '.join(map(_is_same, self._plain))})"
        changed = (f"{old} {copy} o LEFT JOIN {table} n {on_key} WHERE {differs}" for copy in self._copies)
        self._old, self._old_rows = self._store("old", changed)
        updated = (f"{new} {some} o STRAIGHT_JOIN {table} n {on_key}" for some in self._old)
        self._new, self._new_rows = self._store("new", updated)
        # The table has more rows than the unchanged and the updated ones, so some have a new key. Finding those needs
        # an index of the old keys, which is built only in this case.
        if rows != self._rows - self._old_rows + self._new_rows:
            key = _listed("", self.key)
            empty = f"SELECT {key} FROM {self._copies[0]} LIMIT 0"
            sessions.run(f"CREATE TABLE {_INDEX} (PRIMARY KEY ({self._key_parts()})) ENGINE = InnoDB {empty}")
            sessions.run_all([f"INSERT INTO {_INDEX} ({key}) SELECT {key} FROM {copy}" for copy in self._copies])
            added = f"{new} {table} n LEFT JOIN {_INDEX} o {on_key} WHERE o.{first} IS NULL"
            sessions.run(f"INSERT INTO {self._new[0]} ({_listed('', self._stored)}) {added}")
            self._new_rows = sessions.count(self._new)

    def _key_parts(self) -> str:
        """Return the key's columns as an index definition lists them, with the lengths of any prefixes."""
        assert self._index is not None
        database, table, index = (quote(str(name)) for name in (*self._name, self._index.name))
        parts = self._sessions.session.query(
            f"SELECT COLUMN_NAME, SUB_PART FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = {database} "
            f"AND TABLE_NAME = {table} AND INDEX_NAME = {index} ORDER BY SEQ_IN_INDEX"
        )
        return ", ".join(quote_name(str(column)) + (f"({length})" if length else "") for column, length in parts)

    def _compare_by_values(self) -> None:
        """Compare a table without a key, by digests of whole rows.

        Equal rows cannot be told apart. So if their number has changed, keep all of them, both the old and the new.
        """
        digest = _digest(self._plain)
        (copy,) = self._copies
        self._sessions.run(
            f"CREATE TABLE {_INDEX} (digest BINARY(32) PRIMARY KEY) ENGINE = InnoDB SELECT digest FROM ("
            f"SELECT {digest} AS digest, -1 AS delta FROM {copy} o UNION ALL SELECT {digest}, 1 "
            f"FROM {self._table} o) counted GROUP BY digest HAVING SUM(delta) <> 0"
        )
        select = f"SELECT {self._copied('o', self._stored)}"
        changed = f"STRAIGHT_JOIN {_INDEX} i ON i.digest = {digest}"
        self._old, self._old_rows = self._store("old", [f"{select} FROM {copy} o {changed}"])
        self._new, self._new_rows = self._store("new", [f"{select} FROM {self._table} o {changed}"])

    def log(self) -> Difference:
        """Write the old and then the new rows to the binlog, once the replay has ended. Also raises CannotUndoError."""
        for rows in (*self._old, *self._new):
            if self._sessions.run(f"SELECT 1 FROM {rows} LIMIT 1"):
                self._log_rows(rows)
        # The table itself is among the old rows if no copy was made, and must stay.
        self._sessions.drop({*self._old, *self._new, self._logged} - {self._table})
        positions = {column.name.lower(): at for at, column in enumerate(self._definition.columns)}
        # A key on an expression has '' among its columns, and is left out.
        others = (index for index in self._definition.unique_indexes if index != self._index and all(index.columns))
        return Difference(
            self._original.name,
            self._name,
            self._definition.columns,
            self._old_rows,
            self._new_rows,
            [positions[column.name.lower()] for column in self.key],
            [[positions[column] for column in index.columns] for index in others],
        )

    def _log_rows(self, rows: str) -> None:
        """Insert the rows of a work table with the binlog on. Refuse if a stored generated column gets other values."""
        sessions = self._sessions
        columns = _listed("", self._plain)
        # The table has a stored generated column, which the INSERT computes again.
        is_computed = self._stored != self._plain
        sessions.run(f"TRUNCATE TABLE {self._logged}")
        if is_computed:  # compute it in the time zone that its writer most likely had
            sessions.run("SET SESSION time_zone = @@GLOBAL.time_zone")
        select = f"SELECT {self._copied('o', self._plain)} FROM {rows} o"
        sessions.log(f"INSERT INTO {self._logged} ({columns}) {select}", self._original.server_id)
        sessions.run(EXACT_SESSION)
        checksum = f"SELECT SUM(CRC32({_digest(self._stored)})) FROM"
        if is_computed and sessions.run(f"{checksum} {rows} o") != sessions.run(f"{checksum} {self._logged} o"):
            reason = f"changed {self._name}, in which a stored column cannot be computed again, as in another time zone"
            raise self._original.transaction.cannot_undo(Obstacle.GENERATED_COLUMN, reason)


def _listed(row: str, columns: Sequence[TableColumn]) -> str:
    """Return a list of columns for SQL, each qualified with the alias `row` unless that is ''."""
    return ", ".join(f"{row}.{column.quoted_name}" if row else column.quoted_name for column in columns)


def _exact(row: str, column: TableColumn) -> str:
    """Return a value in a form for which ``=`` heeds case, trailing spaces and the sign of a zero."""
    value = f"{row}.{column.quoted_name}"
    if column.type in _EXACT_TYPES:
        return value
    if column.type in ("bit", "enum", "set"):
        return f"CAST({value} AS UNSIGNED)"
    if column.type in ("float", "double"):  # a point has the number's bits
        return f"SUBSTRING(POINT({value}, 0), 10, 8)"
    return f"CAST({value} AS BINARY)"


def _is_same(column: TableColumn) -> str:
    """Return the condition that a column has exactly the same value in the rows ``o`` and ``n``."""
    same = f"{_exact('o', column)} <=> {_exact('n', column)}"
    name = column.quoted_name
    # In JSON, a date and a string can have the same text. Comparing the documents too tells them apart.
    return f"{same} AND o.{name} <=> n.{name}" if column.type == "json" else same


def _digest(columns: Sequence[TableColumn]) -> str:
    """Return the SQL for a SHA-256 of the exact values of the row ``o``."""
    values = (f"IFNULL(SHA2({_exact('o', column)}, 256), 'N')" for column in columns)
    return f"UNHEX(SHA2(CONCAT({', '.join(values)}), 256))"
