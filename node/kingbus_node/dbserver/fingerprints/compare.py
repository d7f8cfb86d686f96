"""Compares a snapshot with stored fingerprints, and finds the rows in which the tables of two snapshots differ.

Both sides of a table are summed up in the ranges of the expected side. Functions raise ServerError, and what a
snapshot's tick raises.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from typing import Final, NamedTuple

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.fingerprints.model import (
    SPELLED_BY_SERIES,
    WHOLE_TABLE,
    Chunk,
    Comparison,
    Difference,
    DifferenceKind,
    Fingerprint,
    Fingerprints,
    KeyRange,
    Kind,
    ObjectName,
    Part,
    RowSum,
    Scope,
    everything,
)
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.dbserver.fingerprints.tables import Catalog, Table, for_each_table
from kingbus_node.dbserver.fingerprints.take import read_other_objects

_MOST_TO_NARROW: Final = 8  # ranges of a table. With more, the rows are too many to name
_PIECES: Final = 16  # into which a range is cut in each round
_ROUNDS: Final = 6


class Pair(NamedTuple):
    """A range's sums on both sides."""

    range: KeyRange
    expected: RowSum
    actual: RowSum

    @property
    def most_rows(self) -> int:
        return max(self.expected.rows, self.actual.rows)


def compare_with_stored(expected: Fingerprints, actual: Snapshot, scope: Scope = everything) -> Comparison:
    objects = expected.within(scope).objects
    findings = Findings(expected.dialect, actual.dialect)
    others = {name: one for name, one in objects.items() if name.kind is not Kind.TABLE}
    findings.compare_objects(others, read_other_objects(actual, scope))
    catalog = Catalog(actual, scope, expected.dialect)

    def start(name: ObjectName) -> Callable[[], None]:
        stored = objects[name]
        table = catalog.open(name, stored.definition)
        findings.compare_definitions(name, stored.definition, table.digests)
        if not (stored.chunks and table.has_rows):
            return lambda: None
        chunks = stored.chunks if stored.key == table.key_digest else _as_one(stored.chunks)
        started = {chunk.range: table.start(chunk.range) for chunk in chunks}
        return lambda: findings.compare_rows(table, _pairs(chunks, table, started))

    for_each_table([actual], findings.compare_tables(objects.keys() - others.keys(), catalog.types.keys()), start)
    return findings.result()


class Findings:
    """Collects a `Comparison`."""

    def __init__(self, expected: Dialect, actual: Dialect) -> None:
        is_same_series = (expected.flavor, expected.series) == (actual.flavor, actual.series)
        self._uncertain = frozenset() if is_same_series else SPELLED_BY_SERIES
        self._differences: list[Difference] = []
        self._not_compared: list[Difference] = []
        self._tables = self._rows = self._objects = 0

    def compare_objects(
        self, expected: Mapping[ObjectName, Fingerprint], actual: Mapping[ObjectName, Fingerprint]
    ) -> None:
        self._objects += len(expected)
        for name in self._compare_names(expected.keys(), actual.keys()):
            self.compare_definitions(name, expected[name].definition, actual[name].definition)

    def compare_tables(self, expected: Collection[ObjectName], actual: Collection[ObjectName]) -> list[ObjectName]:
        """Return the tables that both sides have."""
        self._tables += len(expected)
        return self._compare_names(expected, actual)

    def compare_definitions(self, name: ObjectName, expected: Mapping[Part, str], actual: Mapping[Part, str]) -> None:
        if Part.PARSED in expected and expected[Part.PARSED] == actual.get(Part.PARSED):
            return
        unequal = [part for part in Part if part is not Part.PARSED and expected.get(part) != actual.get(part)]
        if parts := tuple(part for part in unequal if part not in self._uncertain):
            self._differences.append(Difference(name, DifferenceKind.DEFINITION, parts))
        if parts := tuple(part for part in unequal if part in self._uncertain):
            self._not_compared.append(Difference(name, DifferenceKind.DEFINITION, parts))

    def compare_rows(self, table: Table, pairs: Sequence[Pair]) -> None:
        expected = RowSum.total([pair.expected for pair in pairs])
        actual = RowSum.total([pair.actual for pair in pairs])
        self._rows += expected.rows
        if expected != actual:
            where = tuple(describe_ranges(table, _unequal(pairs)))
            self._differences.append(Difference(table.name, DifferenceKind.ROWS, (), expected.rows, actual.rows, where))

    def result(self) -> Comparison:
        def in_order(found: Sequence[Difference]) -> tuple[Difference, ...]:
            return tuple(sorted(found, key=lambda one: (one.name.kind is not Kind.TABLE, one.name)))

        return Comparison(
            in_order(self._differences), in_order(self._not_compared), self._tables, self._rows, self._objects
        )

    def _compare_names(self, expected: Collection[ObjectName], actual: Collection[ObjectName]) -> list[ObjectName]:
        self._differences += [Difference(name, DifferenceKind.MISSING) for name in expected if name not in actual]
        self._differences += [Difference(name, DifferenceKind.EXTRA) for name in actual if name not in expected]
        return [name for name in expected if name in actual]


def _sum_both(leader: Table, follower: Table, within: KeyRange, rows: int) -> list[Pair]:
    """Sum up a range of two tables with the same key, in chunks that have that many `rows` of `leader`."""
    started = []
    followed = {}
    for chunk in leader.start_chunks(within, rows):
        started.append(chunk)
        followed[chunk.range] = follower.start(chunk.range)
    return _pairs(leader.finish(started, within), follower, followed)


def _as_one(chunks: Sequence[Chunk]) -> tuple[Chunk, ...]:
    return (Chunk(WHOLE_TABLE, RowSum.total([chunk.sum for chunk in chunks])),)


def _pairs(chunks: Sequence[Chunk], table: Table, started: Mapping[KeyRange, Future[RowSum]]) -> list[Pair]:
    return [Pair(keys, expected, table.wait(started.get(keys) or table.start(keys))) for keys, expected in chunks]


def _unequal(pairs: Sequence[Pair]) -> list[Pair]:
    return [pair for pair in pairs if pair.expected != pair.actual]


def locate_rows(original: Table, copy: Table, pairs: Sequence[Pair]) -> list[str]:
    """Narrow the ranges that differ, down to single rows if they are few, and word them."""
    key = copy.key
    if key is None or original.key_digest != copy.key_digest:
        return []
    for _ in range(_ROUNDS):
        if len(pairs) > _MOST_TO_NARROW:
            break
        pairs = [piece for pair in pairs for piece in _narrow(original, copy, pair)]
    if len(pairs) > _MOST_TO_NARROW or any(pair.most_rows > 1 for pair in pairs):
        return describe_ranges(copy, pairs)
    rows = (table.key_at(pair.range, 0) for pair in pairs for table in (original, copy))
    return [key.describe_row(row) for row in dict.fromkeys(rows) if row is not None]


def _narrow(original: Table, copy: Table, pair: Pair) -> list[Pair]:
    if pair.most_rows <= 1:
        return [pair]
    rows = -(-pair.most_rows // _PIECES)
    if pair.expected.rows >= pair.actual.rows:
        pieces = _sum_both(original, copy, pair.range, rows)
    else:
        swapped = _sum_both(copy, original, pair.range, rows)
        pieces = [Pair(keys, expected, actual) for keys, actual, expected in swapped]
    return _unequal(pieces) or [pair]  # a table outside the snapshot may have changed again


def describe_ranges(table: Table, pairs: Sequence[Pair]) -> list[str]:
    merged: list[KeyRange] = []
    for pair in pairs:
        if merged and merged[-1].last == pair.range.after:
            merged[-1] = KeyRange(merged[-1].after, pair.range.last)
        else:
            merged.append(pair.range)
    return [table.key.describe(keys) for keys in merged if table.key is not None and keys != WHOLE_TABLE]
