"""Divide the difference of a whole `Series` between its transactions.

1. Start with the old versions of all rows that differ after the series.
2. Apply every row event of that time, also the application's, and carry out the cascades as InnoDB does.
3. Each version of a row then has the transaction that wrote it, and the one that removed it.
4. The rows that remain must be those that the spare has ended with. Keys are compared as bytes, so this fails if only
   a collation makes a child refer to its parent.

The rows are in a temporary SQLite database. There is no other I/O.

A series is many transactions whose binlog lacks only the changes of cascades. The spare server has replayed them on a
backup. Its difference is the rows of each compared table that differ before the first and after the last.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from hashlib import sha256
from typing import Final

from kingbus_node.binlog.invert import MappedTable, RowRun
from kingbus_node.binlog.table_names import TableName
from kingbus_node.jobs.recovery.undo.spare.record import Difference
from kingbus_node.jobs.recovery.undo.spare.series import NotTraceableError, Reference

type _Row = Mapping[int, bytes | None]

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
    """A compared table. Columns are named by their positions.

    :ivar key: the columns that identify a row: those of its key, or else all that are not generated
    :ivar references: the columns of each cascading foreign key that it has as the child, by the key's number
    :ivar marked: the columns in which the traced rows must equal the spare's in the end
    """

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
        for table, row in self._rows_of(old):
            self._write(table, row, _BEFORE)
        for table, row in self._rows_of(new):
            self._expect(table, row)

    def _rows_of(self, inserts: Iterable[RowRun]) -> Iterator[tuple[_TracedTable, _Row]]:
        """Yield each inserted row with its table, which gets the table map of those rows."""
        for run in inserts:
            table = self._tables[run.table.map.name]
            table.mapped = run.table
            for image in run.after or ():
                yield table, run.table.values(image)

    def apply(self, transaction: str, run: RowRun) -> None:
        """Apply the row changes of one event and their cascades. A parent that is not compared only cascades."""
        name = run.table.map.name
        # This is None for a parent that is not compared. An insert has no row `before`, and a delete has none `after`.
        table = self._tables.get(name)
        if table is None and run.before is None:  # an insert does not cascade
            return
        for change in run.changes():
            before = None if change.before is None else run.table.values(change.before)
            after = None if change.after is None else run.table.values(change.after)
            if table is not None:
                # A table without differing rows has no table map yet.
                table.mapped = table.mapped or run.table
                if before is not None:
                    self._remove(self._find(table, before), transaction)
                if after is not None:
                    self._write(table, after, transaction)
            # Nothing is hidden if foreign_key_checks was off, or if MySQL has logged the cascades as row events.
            if before is not None and run.hides_cascades:
                self._cascade(transaction, name, before, after)

    def finish(self) -> None:
        """Raise NotTraceableError unless the remaining rows have the keys and foreign keys of the spare's."""
        if found := self._db.execute(_FIND_MISMATCH).fetchone():
            raise NotTraceableError(f"the foreign keys do not explain all changes to {list(self._tables)[found[0]]}")
        for role in ("writer", "remover"):
            self._db.execute(f"CREATE INDEX by_{role} ON versions ({role}, tab)")

    def rows(self, transaction: str, name: TableName) -> tuple[RowRun, RowRun] | None:
        """Return the rows that a transaction has removed and added, both as inserts.

        A version that it has both written and removed is left out. Return None if no transaction has changed the table.
        """
        table = self._tables[name]
        select = "SELECT image FROM versions JOIN images USING (id) WHERE tab = ? AND writer IS NOT remover"
        old, new = (
            [image for (image,) in self._db.execute(f"{select} AND {role} = ?", (table.number, transaction))]
            for role in ("remover", "writer")
        )
        return None if table.mapped is None else (RowRun(table.mapped, None, old), RowRun(table.mapped, None, new))

    def _cascade(self, transaction: str, parent: TableName, before: _Row, after: _Row | None) -> None:
        """Pass the change of a parent row on to its children, and so on. `after` is None for a delete."""
        for number, reference in self._references_to[parent]:
            rule = reference.on_delete if after is None else reference.on_update
            if rule not in ("CASCADE", "SET NULL"):  # the other rules, such as RESTRICT, change no child
                continue
            value = _digest(before, reference.referenced)
            if after and _digest(after, reference.referenced) == value:  # the update has kept the referenced columns
                continue
            version = 0
            # One at a time, because the cascade from a child may reach its siblings.
            while found := self._db.execute(_FIND_CHILD, (number, value, version)).fetchone():
                version, image = found
                self._remove(version, transaction)
                self._change_child(transaction, reference, rule, image, after)

    def _change_child(
        self, transaction: str, reference: Reference, rule: str, image: bytes, new_parent: _Row | None
    ) -> None:
        """Follow a rule for a child whose old version has been removed: leave it deleted, or write its new version.

        `new_parent` is the parent row after an update, or None if it was deleted. `rule` is CASCADE or SET NULL.
        """
        table = self._tables[reference.child]
        assert table.mapped is not None
        if new_parent is None and rule == "CASCADE":
            # The deleted child may be a parent too.
            if self._references_to[reference.child]:
                self._cascade(transaction, reference.child, table.mapped.values(image), None)
            return
        key: list[bytes | None]
        if new_parent and rule == "CASCADE":
            key = [new_parent[at] for at in reference.referenced]
        else:
            key = [None] * len(reference.referenced)
        old = table.mapped.values(image)
        new = old | dict(zip(reference.columns, key, strict=True))
        self._write(table, new, transaction)
        self._cascade(transaction, reference.child, old, new)

    def _find(self, table: _TracedTable, row: _Row) -> int:
        """Return the id of the current version of a row that an event changes. Add one if the row is not known yet."""
        query = "SELECT id FROM versions WHERE tab = ? AND key = ? AND remover IS NULL LIMIT 1"
        if found := self._db.execute(query, (table.number, _digest(row, table.key))).fetchone():
            return int(found[0])
        # The row is not in the difference, so it is the same before and after the series. It must therefore get these
        # values back.
        self._expect(table, row)
        return self._write(table, row, _BEFORE)

    def _write(self, table: _TracedTable, row: _Row, writer: str) -> int:
        """Add a version of a row, which the transaction `writer` has written, and return its id."""
        assert table.mapped is not None
        fields = table.number, _digest(row, table.key), _digest(row, table.marked), writer
        version = self._db.execute("INSERT INTO versions VALUES (NULL, ?, ?, ?, ?, NULL)", fields).lastrowid
        assert version is not None
        self._db.execute("INSERT INTO images VALUES (?, ?)", (version, table.mapped.image(row)))
        for number, columns in table.references.items():
            if None not in map(row.get, columns):  # a row with NULL in its foreign key has no parent
                self._db.execute("INSERT INTO children VALUES (?, ?, ?)", (number, _digest(row, columns), version))
        return version

    def _remove(self, version: int, transaction: str) -> None:
        self._db.execute("UPDATE versions SET remover = ? WHERE id = ?", (transaction, version))

    def _expect(self, table: _TracedTable, row: _Row) -> None:
        """Note a row that must exist after the series."""
        self._db.execute("INSERT INTO expected VALUES (?, ?)", (table.number, _digest(row, table.marked)))


def _digest(row: _Row, positions: Sequence[int]) -> bytes:
    return sha256(repr([*map(row.get, positions)]).encode()).digest()[:16]
