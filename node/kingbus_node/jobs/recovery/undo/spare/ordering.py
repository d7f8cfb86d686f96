"""Turn the old and new rows of a table into changes, in an order in which they could have happened.

1. Rows with the same key are an update. Without a key, equal rows cancel out. The others are deletes and inserts.
2. Deletes come first and inserts last, because they free and take the values of unique keys.
3. An update that takes a unique value follows the one that gives it up. In a cycle, one row is deleted and inserted.
4. Otherwise the keys decide. Savepoints count the changes, so later releases must keep this order.

The rows are in a temporary SQLite database. There is no other I/O.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from hashlib import sha256
from itertools import groupby
from typing import Final

from kingbus_node.binlog.columns import ImageColumns
from kingbus_node.binlog.invert import MappedTable, RowRun
from kingbus_node.binlog.table_map import INTEGERS
from kingbus_node.jobs.recovery.undo.spare.record import Difference

_RUN_BYTES: Final = 256 << 10
# The side of an image. As bits, they say which images a change has: a delete is 1, an insert 2, and an update 3.
_OLD: Final = 1
_NEW: Final = 2
_SCHEMA: Final = """
PRAGMA journal_mode = OFF;
CREATE TABLE images (side INTEGER, key BLOB, image BLOB);
CREATE INDEX by_key ON images (side, key);
CREATE TABLE holders (rule INTEGER, value BLOB, side INTEGER, key BLOB);
CREATE TABLE sequence (key BLOB, sides INTEGER);
"""
_CANCEL: Final = """
DELETE FROM images WHERE rowid IN (
    SELECT id FROM (SELECT rowid AS id, side, key, ROW_NUMBER() OVER (PARTITION BY side, key) AS copy FROM images)
    JOIN (SELECT key, MIN(SUM(side = 1), SUM(side = 2)) AS common FROM images GROUP BY key) USING (key)
    WHERE copy <= common
)
"""
_FIND_WAITS: Final = """
CREATE TABLE updates (key BLOB PRIMARY KEY) WITHOUT ROWID;
INSERT INTO updates SELECT n.key FROM images n CROSS JOIN images o ON o.side = 1 AND o.key = n.key WHERE n.side = 2;
CREATE TABLE moves AS SELECT * FROM holders WHERE key IN updates GROUP BY rule, value, key HAVING COUNT(*) = 1;
CREATE INDEX by_value ON moves (rule, value);
CREATE TABLE waits AS SELECT DISTINCT o.key AS giver, n.key AS taker FROM moves o JOIN moves n USING (rule, value)
WHERE o.side = 1 AND n.side = 2;
CREATE INDEX by_giver ON waits (giver);
CREATE TABLE pending (key BLOB PRIMARY KEY, givers INTEGER, sides INTEGER) WITHOUT ROWID;
INSERT INTO pending SELECT taker, COUNT(*), 3 FROM waits GROUP BY taker;
INSERT OR IGNORE INTO pending SELECT giver, 0, 3 FROM waits;
CREATE INDEX by_turn ON pending (givers > 0, sides DESC, key);
INSERT INTO sequence SELECT key, 3 FROM updates WHERE key NOT IN (SELECT key FROM pending) ORDER BY key;
"""
_IMAGE: Final = "IFNULL((SELECT image FROM images i WHERE i.side = {0} AND i.key = s.key AND s.sides & {0}), X'')"
_CHANGES: Final = (
    "SELECT 1, image, X'' FROM images WHERE side = 1 AND key NOT IN updates ORDER BY key",
    f"SELECT sides, {_IMAGE.format(_OLD)}, {_IMAGE.format(_NEW)} FROM sequence s ORDER BY rowid",
    "SELECT 2, X'', image FROM images WHERE side = 2 AND key NOT IN updates ORDER BY key",
)


def ordered_changes(
    difference: Difference, old: Iterable[RowRun], new: Iterable[RowRun], tick: Callable[[], None]
) -> Iterator[RowRun]:
    """Yield the changes, oldest first. `old` and `new` have the rows as inserts. Raises sqlite3.Error."""
    with closing(sqlite3.connect("")) as db:
        db.executescript(_SCHEMA)
        table = None
        for side, runs in ((_OLD, old), (_NEW, new)):
            for some in _gathered(runs, lambda run: sum(map(len, run.after or ()))):
                table = some[0].table
                _enter(db, difference, side, table, [image for run in some for image in run.after or ()])
        if table is None:
            return
        # Without a key, the difference has all copies of a row whose number of copies has changed. Those that are on
        # both sides cancel out.
        if not difference.key and difference.new_rows:
            db.execute(_CANCEL)
        db.executescript(_FIND_WAITS)
        _order_waiting(db, tick)
        yield from _read_changes(db, table, tick)


def _read_changes(db: sqlite3.Connection, table: MappedTable, tick: Callable[[], None]) -> Iterator[RowRun]:
    """Yield the deletes, the updates in their sequence, and the inserts, in runs of one kind and of limited size."""
    for query in _CHANGES:
        for sides, alike in groupby(db.execute(query), lambda change: change[0]):
            for changes in _gathered(alike, lambda change: len(change[1]) + len(change[2])):
                _, before, after = map(list, zip(*changes, strict=True))
                tick()
                yield RowRun(table, before if sides & _OLD else None, after if sides & _NEW else None)


def ordered_rows(difference: Difference, old: RowRun, new: RowRun, tick: Callable[[], None]) -> Iterator[RowRun]:
    """Yield what `ordered_changes` would, for rows in memory. Few rows take much less time without a database.

    `old` and `new` have the rows as inserts. `difference.other_keys` are the table's further unique keys.
    """
    table = old.table
    before = list(old.after or ())
    after = list(new.after or ())
    if difference.key:
        # A row that is on both sides was changed and changed back. Without a key, `ordered_changes` cancels equal rows
        # by their number instead.
        changed_back = set(before).intersection(after)
        before = [image for image in before if image not in changed_back]
        after = [image for image in after if image not in changed_back]
    # There are only deletes, as after ON DELETE CASCADE.
    if not after:
        yield from _ordered_deletes(difference, table, before)
    elif before and difference.key and not difference.other_keys:
        # With only one unique key, no update can take a value from another.
        yield from _ordered_by_key(difference, table, before, after)
    else:
        # The table has no key or has further unique keys, or there are only inserts. These take the general way.
        counted = difference._replace(old_rows=len(before), new_rows=len(after))
        old_runs = [RowRun(table, None, before)] if before else []
        yield from ordered_changes(counted, old_runs, [RowRun(table, None, after)], tick)


def _ordered_deletes(difference: Difference, table: MappedTable, images: list[bytes]) -> Iterator[RowRun]:
    """Yield the deletes of some rows, in the order of their keys."""
    if len(images) > 1:
        keys = _row_keys(difference, table, images)
        images = [image for _, image in sorted(zip(keys, images, strict=True))]
    for some in _gathered(images, len):
        yield RowRun(table, some, None)


def _ordered_by_key(
    difference: Difference, table: MappedTable, before: Sequence[bytes], after: Sequence[bytes]
) -> Iterator[RowRun]:
    """Yield the deletes, the updates and the inserts of a table with one unique key, where no update has to wait."""
    old = dict(zip(_row_keys(difference, table, before), before, strict=True))
    new = dict(zip(_row_keys(difference, table, after), after, strict=True))

    def size_of(key: bytes) -> int:
        return len(old.get(key, b"")) + len(new.get(key, b""))

    for keys in _gathered(sorted(old.keys() - new), size_of):
        yield RowRun(table, [old[key] for key in keys], None)
    for keys in _gathered(sorted(old.keys() & new), size_of):
        yield RowRun(table, [old[key] for key in keys], [new[key] for key in keys])
    for keys in _gathered(sorted(new.keys() - old), size_of):
        yield RowRun(table, None, [new[key] for key in keys])


def _row_keys(difference: Difference, table: MappedTable, images: Sequence[bytes]) -> list[bytes]:
    """Return the bytes by which each row is paired and sorted: its key, or in a table without one, its digest."""
    if difference.key:
        return _keys(table, ImageColumns(table, images), difference.key)
    return [sha256(image).digest() for image in images]


def _enter(db: sqlite3.Connection, difference: Difference, side: int, table: MappedTable, images: list[bytes]) -> None:
    """Store old or new rows, and their values of the other unique keys, which can make one update wait for another."""
    columns = ImageColumns(table, images)
    keys = _row_keys(difference, table, images)
    db.executemany(f"INSERT INTO images VALUES ({side}, ?, ?)", zip(keys, images, strict=True))
    if not difference.old_rows or not difference.new_rows:  # then there are no updates
        return
    for rule, positions in enumerate(difference.other_keys):
        if table.absent.isdisjoint(positions):  # the images may lack a generated column of the key
            values = zip(*(_loose_values(table, columns, position) for position in positions), strict=True)
            # A unique key allows any number of rows with NULL.
            held = ((repr(value), key) for value, key in zip(values, keys, strict=True) if None not in value)
            db.executemany(f"INSERT INTO holders VALUES ({rule}, ?, {side}, ?)", held)


def _keys(table: MappedTable, columns: ImageColumns, positions: Sequence[int]) -> list[bytes]:
    """Return each row's key, as bytes that sort much as its index does."""
    parts = []
    for position in positions:
        values = [value or b"" for value in columns.values(position)]
        if table.map.columns[position].type in INTEGERS:
            # An image has an integer with its lowest byte first.
            parts.append([value[::-1] for value in values])
        else:
            parts.append([value.hex().encode() + b"," for value in values])
    return list(map(b"".join, zip(*parts, strict=True)))


def _loose_values(table: MappedTable, columns: ImageColumns, position: int) -> list[bytes | None]:
    """Return a column's values as most collations compare them: without letter case and trailing spaces.

    If the real collation takes further values for equal, two updates may get the wrong order. The undo then reports a
    conflict on that key.
    """
    values = columns.values(position)
    if not table.map.columns[position].prefix:  # only a string has a prefix with its length
        return values
    return [value and value.rstrip(b" ").lower() for value in values]


def _order_waiting(db: sqlite3.Connection, tick: Callable[[], None]) -> None:
    """Append the updates that pass unique values on to the sequence, each after those that give its values up.

    If all remaining updates wait for one another, one of them is split: its delete comes now, and its insert later.
    """
    while turn := db.execute("SELECT * FROM pending ORDER BY givers > 0, sides DESC, key LIMIT 1").fetchone():
        key, givers, sides = turn
        if givers:  # all that are left wait for one another
            db.execute(f"UPDATE pending SET sides = {_NEW} WHERE key = ?", [key])
            sides = _OLD
        else:
            db.execute("DELETE FROM pending WHERE key = ?", [key])
        db.execute("INSERT INTO sequence VALUES (?, ?)", (key, sides))
        # The row has given its old values up, so the updates that take them have one reason less to wait.
        if sides & _OLD:
            takers = "SELECT taker FROM waits WHERE giver = ?"
            db.execute(f"UPDATE pending SET givers = givers - 1 WHERE key IN ({takers})", [key])
        tick()


def _gathered[T](items: Iterable[T], size_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Yield the items in order, in lists that end as soon as they have `_RUN_BYTES`."""
    gathered = list[T]()
    size = 0
    for item in items:
        gathered.append(item)
        size += size_of(item)
        if size >= _RUN_BYTES:
            yield gathered
            gathered = []
            size = 0
    if gathered:
        yield gathered
