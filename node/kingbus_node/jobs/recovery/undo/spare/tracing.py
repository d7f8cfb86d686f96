"""Divide the difference of a whole `Series` between its transactions.

1. Start with the old versions of all rows that differ after the series.
2. Apply every row event of that time, also the application's, and carry out the cascades as InnoDB does.
3. Each version of a row then has the transaction that wrote it, and the one that removed it.
4. The rows that remain must be those that the spare has ended with. Keys are compared as bytes, so this fails if only
   a collation makes a child refer to its parent.

The rows are in a temporary SQLite database. There is no other I/O.
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256
from typing import Final, TypeAlias

from kingbus_node.binlog.invert import MappedTable, RowRun
from kingbus_node.binlog.table_names import TableName
from kingbus_node.jobs.recovery.undo.spare.record import Difference
from kingbus_node.jobs.recovery.undo.spare.series import NotTraceableError, Reference

_Row: TypeAlias = Mapping[int, bytes | None]

_BEFORE: Final = ""  # the writer of the rows that precede the series
_SCHEMA: Final = """
PRAGMA journal_mode = OFF;
CREATE TABLE versions (id INTEGER PRIMARY KEY, tab INTEGER, key BLOB, mark BLOB, writer TEXT, remover TEXT);
CREATE INDEX by_key ON versions (tab, key) WHERE remover IS NULL;
CREATE TABLE images (id INTEGER PRIMARY KEY, image BLOB);
CREATE TABLE children (reference INTEGER, value BLOB, id INTEGER, PRIMARY KEY (reference, value, id)) WITHOUT ROWID;
CREATE TABLE expected (tab INTEGER, mark BLOB);
"""
_FIND_CHILD: Final = """
SELECT id, image FROM children CROSS JOIN versions USING (id) CROSS JOIN images USING (id)
WHERE reference = ? AND value = ? AND children.id > ? AND remover IS NULL ORDER BY children.id LIMIT 1
"""
_FIND_MISMATCH: Final = """
SELECT tab FROM (SELECT tab, mark, 1 AS n FROM versions WHERE remover IS NULL UNION ALL SELECT *, -1 FROM expected)
GROUP BY tab, mark HAVING SUM(n) <> 0 LIMIT 1
"""


class _TracedTable:
    def __init__(self, number: int, difference: Difference, references: Sequence[Reference]) -> None:
        self.number = number
        self.mapped: MappedTable | None = None  # of the stored images
        self.key = difference.key or [at for at, column in enumerate(difference.columns) if not column.formula]
        self.references = {at: one.columns for at, one in enumerate(references) if one.child == difference.table}
        self.marked = [*self.key, *(column for columns in self.references.values() for column in columns)]


class Tracer:
    """Call `load` for each table, `apply` for each event, and `finish`. Methods raise sqlite3.Error."""

    def __init__(self, differences: Sequence[Difference], references: Sequence[Reference]) -> None:
        self._tables = {one.table: _TracedTable(at, one, references) for at, one in enumerate(differences)}
        self._references_to: dict[TableName, list[tuple[int, Reference]]] = defaultdict(list)
        for at, reference in enumerate(references):
            self._references_to[reference.parent].append((at, reference))
        self._db = sqlite3.connect("")
        self._db.executescript(_SCHEMA)

    def close(self) -> None:
        self._db.close()

    def load(self, old: Iterable[RowRun], new: Iterable[RowRun]) -> None:
        """Enter a table's differing rows from before and after the series, which are given as inserts."""
        for runs in (old, new):
            for run in runs:
                table = self._tables[run.table.map.name]
                table.mapped = run.table
                for row in map(run.table.values, run.after or ()):
                    if runs is old:
                        self._write(table, row, _BEFORE)
                    else:
                        self._expect(table, row)

    def apply(self, transaction: str, run: RowRun) -> None:
        name = run.table.map.name
        if (table := self._tables.get(name)) is None and run.before is None:
            return
        for change in run.changes():
            before, after = (None if one is None else run.table.values(one) for one in (change.before, change.after))
            if table is not None:
                table.mapped = table.mapped or run.table
                if before is not None:
                    self._remove(self._find(table, before), transaction)
                if after is not None:
                    self._write(table, after, transaction)
            if before is not None and run.hides_cascades:
                self._cascade(transaction, name, before, after)

    def finish(self) -> None:
        """Raise NotTraceableError unless the remaining rows have the keys and foreign keys of the spare's."""
        if found := self._db.execute(_FIND_MISMATCH).fetchone():
            raise NotTraceableError(f"the foreign keys do not explain all changes to {list(self._tables)[found[0]]}")
        for role in ("writer", "remover"):
            self._db.execute(f"CREATE INDEX by_{role} ON versions ({role}, tab)")

    def rows(self, transaction: str, name: TableName) -> tuple[RowRun, RowRun] | None:
        """Return the rows that a transaction has removed and added, as inserts. None if the table has no changes."""
        table = self._tables[name]
        select = "SELECT image FROM versions JOIN images USING (id) WHERE tab = ? AND writer IS NOT remover"
        old, new = (
            [image for (image,) in self._db.execute(f"{select} AND {role} = ?", (table.number, transaction))]
            for role in ("remover", "writer")
        )
        return None if table.mapped is None else (RowRun(table.mapped, None, old), RowRun(table.mapped, None, new))

    def _cascade(self, transaction: str, parent: TableName, before: _Row, after: _Row | None) -> None:
        for number, reference in self._references_to[parent]:
            rule = reference.on_delete if after is None else reference.on_update
            value = _digest(before, reference.referenced)
            if rule not in ("CASCADE", "SET NULL") or (after and _digest(after, reference.referenced) == value):
                continue
            table = self._tables[reference.child]
            version = 0
            # One at a time, because the cascade from a child may reach its siblings.
            while found := self._db.execute(_FIND_CHILD, (number, value, version)).fetchone():
                assert table.mapped is not None
                version, image = found
                self._remove(version, transaction)
                if after is None and rule == "CASCADE":
                    if self._references_to[reference.child]:
                        self._cascade(transaction, reference.child, table.mapped.values(image), None)
                    continue
                key = (after[at] if after and rule == "CASCADE" else None for at in reference.referenced)
                old = table.mapped.values(image)
                new = old | dict(zip(reference.columns, key, strict=True))
                self._write(table, new, transaction)
                self._cascade(transaction, reference.child, old, new)

    def _find(self, table: _TracedTable, row: _Row) -> int:
        query = "SELECT id FROM versions WHERE tab = ? AND key = ? AND remover IS NULL LIMIT 1"
        if found := self._db.execute(query, (table.number, _digest(row, table.key))).fetchone():
            return int(found[0])
        self._expect(table, row)  # the difference lacks it, so it must get these values back
        return self._write(table, row, _BEFORE)

    def _write(self, table: _TracedTable, row: _Row, writer: str) -> int:
        assert table.mapped is not None
        fields = table.number, _digest(row, table.key), _digest(row, table.marked), writer
        version = self._db.execute("INSERT INTO versions VALUES (NULL, ?, ?, ?, ?, NULL)", fields).lastrowid
        assert version is not None
        self._db.execute("INSERT INTO images VALUES (?, ?)", (version, table.mapped.image(row)))
        for number, columns in table.references.items():
            if None not in map(row.get, columns):
                self._db.execute("INSERT INTO children VALUES (?, ?, ?)", (number, _digest(row, columns), version))
        return version

    def _remove(self, version: int, transaction: str) -> None:
        self._db.execute("UPDATE versions SET remover = ? WHERE id = ?", (transaction, version))

    def _expect(self, table: _TracedTable, row: _Row) -> None:
        self._db.execute("INSERT INTO expected VALUES (?, ?)", (table.number, _digest(row, table.marked)))


def _digest(row: _Row, positions: Sequence[int]) -> bytes:
    return sha256(repr([*map(row.get, positions)]).encode()).digest()[:16]
