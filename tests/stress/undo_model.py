"""The rules of `binlogs undo` from docs/reference/undo.md, on rows in memory. Nothing here uses Kingbus or a binlog."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

Row = Mapping[str, object]
Tables = Mapping[str, Sequence[Row]]

KEY = "id"
"""The column that identifies a row. A table without a key has none."""
UNIQUE = "code"
PARENT = "parent"
"""The column of `CHILDREN` that refers to the key of `PARENTS`."""
PARENTS, CHILDREN = "parents", "children"
TOUCHED = "touched"
"""The column with ON UPDATE CURRENT_TIMESTAMP."""


class Change(NamedTuple):
    """A row before and after a statement. An insert has no `before`, and a delete no `after`."""

    table: str
    before: Row | None
    after: Row | None

    @property
    def columns(self) -> set[str]:
        """The columns that an update changed."""
        return {name for name, value in self.after.items() if value != self.before[name]}

    @property
    def images(self) -> list[Row]:
        return [row for row in (self.before, self.after) if row is not None]


_Numbered = Sequence[tuple[int, Change]]
"""Changes, each with the number of its row."""


class Conflict(NamedTuple):
    """A row that cannot be undone, with all keys that the mistake gave it."""

    table: str
    keys: frozenset[object]
    kind: str


class Outcome(NamedTuple):
    """The tables after an undo that skips the conflicts, and the number of changes that it took back."""

    tables: Tables
    conflicts: list[Conflict]
    undone: int


class _BlockedError(Exception):
    def __init__(self, row: int, kind: str) -> None:
        self.row, self.kind = row, kind


def undo(changes: Sequence[Change], tables: Tables, rekeyed: Collection[str]) -> Outcome:
    """Take back `changes`, which are in the order in which they were made, from `tables` as they are now.
    `rekeyed`: the tables in which later work has changed a key.
    """
    numbered = list(zip(_number_rows(changes), changes, strict=True))
    conflicts: dict[int, Conflict] = {}
    while True:
        result = {name: list(rows) for name, rows in tables.items()}
        kept = [(row, change) for row, change in numbered if row not in conflicts]
        try:
            kept = _take_all_back(kept, result, rekeyed, _displaced_rows(numbered))
            _check_foreign_keys(kept, [(row, change) for row, change in numbered if row in conflicts], result)
        except _BlockedError as blocked:
            own = [change for row, change in numbered if row == blocked.row]
            keys = frozenset(image.get(KEY) for change in own for image in change.images)
            conflicts[blocked.row] = Conflict(own[0].table, keys, blocked.kind)
        else:
            return Outcome(result, list(conflicts.values()), len(kept))


def _identity(row: Row) -> object:
    return row[KEY] if KEY in row else tuple(row.values())


def _number_rows(changes: Sequence[Change]) -> list[int]:
    """Return the number of the row that each change is to. A row lives on through a new key, or a delete and insert."""
    numbers, rows = [], {}
    for number, change in enumerate(changes):
        row, exists = rows.pop((change.table, _identity(change.images[0])), (number, None))
        numbers.append(row if exists == (change.before is not None) else number)  # or later work has come between
        rows[change.table, _identity(change.images[-1])] = numbers[-1], change.after is not None
    return numbers


def _displaced_rows(changes: _Numbered) -> set[int]:
    """Return the rows that must be gone, because a later one of the changes has given their key to another row."""
    holders, displaced = {}, set()
    for row, (table, before, after) in changes:
        if before is not None:
            holders.pop((table, _identity(before)), None)
        if after is not None:
            displaced.add(holders.get((table, _identity(after))))
            holders[table, _identity(after)] = row
    return displaced - {None}


def _take_all_back(
    changes: _Numbered, result: Mapping[str, list[Row]], rekeyed: Collection[str], displaced: Collection[int]
) -> _Numbered:
    """Take changes back, newest first. Return those that had something to undo. Raises _BlockedError."""
    undone, deleted, repaired = [], set(), {}
    for index, (row, change) in reversed(list(enumerate(changes))):
        rows, (_, before, after) = result[change.table], change
        current = after and next((one for one in rows if _identity(one) == _identity(after)), None)
        if after is None and row in deleted:
            raise _BlockedError(row, "row_gone")
        has_one_key = after and KEY in after and (before or after)[KEY] == after[KEY]
        if (current is None or row in displaced) and has_one_key and change.table not in rekeyed:
            deleted.add(row)
            continue
        if current and before:
            older = [one for number, one in changes[: index + 1] if number == row]
            columns = repaired.setdefault(row, set())
            for name in change.columns - {TOUCHED} if all(len(one.images) == 2 for one in older) else ():
                if after[name] != current[name] == next(one for one in older if name in one.columns).before[name]:
                    columns.add(name)
            if columns & change.columns:
                later = {TOUCHED} if current.get(TOUCHED) != after.get(TOUCHED) else set()
                same = {name: current[name] for name in columns | later}
                change = Change(change.table, {**before, **same}, {**after, **same})
                if not change.columns:
                    continue
        if kind := _take_back(change, rows):
            raise _BlockedError(row, kind)
        undone.append((row, change))
    return undone[::-1]


def _take_back(change: Change, rows: list[Row]) -> str:
    """Take one change back in a table's rows. Return the kind of conflict, or ''."""
    restored = change.before
    if change.after is not None:
        current = next((row for row in rows if _identity(row) == _identity(change.after)), None)
        if current is None:
            return "row_gone"
        columns = set(current) if restored is None else change.columns
        if restored is not None and current.get(TOUCHED) != change.after.get(TOUCHED) and columns != {TOUCHED}:
            columns.discard(TOUCHED)
        if any(current[name] != change.after[name] for name in columns):
            return "changed"
        rows.remove(current)
        if restored is None:
            return ""
        restored = {**current, **{name: restored[name] for name in columns}}
    for name in (KEY, UNIQUE):
        if restored.get(name) is not None and any(row[name] == restored[name] for row in rows):
            return "key_exists"
    rows.append(restored)
    return ""


def _gains(changes: _Numbered, table: str, column: str, value: object) -> Counter[int]:
    """Return 1 for each row to which the changes, taken together, gave a value, and -1 for each that lost it."""
    gains: Counter[int] = Counter()
    for row, (name, before, after) in changes:
        if name == table:
            gains[row] += ((after or {}).get(column) == value) - ((before or {}).get(column) == value)
    return gains


def _check_foreign_keys(kept: _Numbered, skipped: _Numbered, result: Tables) -> None:
    parents = {row[KEY] for row in result[PARENTS]}
    for parent in sorted({row[PARENT] for row in result[CHILDREN]} - {None}):
        if parent not in parents and (created := +_gains(kept, PARENTS, KEY, parent)):
            raise _BlockedError(max(created), "has_children")
        is_lost = parent not in parents or -_gains(skipped, PARENTS, KEY, parent)  # another row may have its key
        if is_lost and (returning := -_gains(kept, CHILDREN, PARENT, parent)):
            raise _BlockedError(max(returning), "parent_gone")
