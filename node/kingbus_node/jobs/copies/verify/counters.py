"""Finds the sequences and AUTO_INCREMENT counters that are behind on a copy. Functions raise ServerError and
OperationError.

No snapshot holds them still, and one that is ahead does no harm. A server logs each step of a sequence, even in a
transaction that is rolled back, so a correct replica is never behind. But it does not log the ids of inserts that are
rolled back or ignored, so a correct replica's counter can be lower by any amount. Such a counter is therefore a
difference only if it has not passed the ids that are in use.
"""

import contextlib
import time
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.fingerprints.model import Difference, DifferenceKind, ObjectName
from kingbus_node.dbserver.write_hold import table_lock
from kingbus_node.jobs.copies.verify.rows import AFTER_DDL
from kingbus_node.jobs.copies.verify.servers import Servers, Side
from kingbus_node.jobs.copies.verify.survey import list_tables
from kingbus_node.jobs.copies.verify.verdict import Finding, Uncompared

_PAUSE: Final = 0.2  # seconds between two readings


class LowCounter(NamedTuple):
    """A table's next ids on both servers, and the highest id of the copy's rows."""

    name: ObjectName
    expected: int
    actual: int
    highest_id: int

    def __str__(self) -> str:
        return f"{self.name} ({self.actual} instead of {self.expected})"

    @property
    def difference(self) -> Difference | None:
        """The difference, if the copy would give a new row the id of another, and the original would not."""
        if not self.actual <= self.highest_id < self.expected:
            return None
        detail = (
            f"has AUTO_INCREMENT = {self.actual} instead of {self.expected}, and a row with the id {self.highest_id}"
        )
        return Difference(self.name, DifferenceKind.COUNTER, detail=detail)


def find_low_counters(servers: Servers, suspects: Collection[ObjectName]) -> list[LowCounter]:
    """Return the counters that stand still on the original, and are lower on a copy that has caught up. One that moves
    is left out, because the next row that is committed raises the copy's.
    """
    if not suspects:
        return []
    originals, copies = list_tables(servers, suspects.__contains__)
    before = {}
    for name in sorted(originals.types.keys() & copies.types.keys()):
        with _unless_dropped():
            before[name] = originals.open(name).next_id
    servers.begin()
    found = []
    for name, expected in before.items():
        with _unless_dropped():
            highest_id = copies.open(name).read_highest_id()  # before the counter, which only rises
            actual = copies.open(name).next_id
            if actual < expected == originals.open(name).next_id:
                found.append(LowCounter(name, expected, actual, highest_id))
    return found


class _Position(NamedTuple):
    """How far a sequence has come. A later position is greater."""

    cycles: int
    distance: int  # `next_value`, negated if the sequence descends
    next_value: int


def compare_sequences(servers: Servers, names: Collection[ObjectName]) -> Iterator[Finding]:
    """Yield a finding for each sequence that is behind on the copy."""
    goals = {}
    for name in sorted(names):
        with _unless_dropped():
            goals[name] = _read_position(servers.expected, name)
    if goals:
        servers.begin()
    for name, goal in goals.items():
        with _unless_dropped():
            yield from _await_position(servers, name, goal)


def _await_position(servers: Servers, name: ObjectName, goal: _Position) -> Iterator[Finding]:
    deadline = time.monotonic() + servers.timeout
    while _read_position(servers.actual, name) < goal:
        # A statement that is still running may have taken a step that is not logged yet. The lock waits for its end.
        with servers.holder.hold(table_lock(name.database, name.name)) as hold:
            is_exact = hold is not None and servers.begin_held(hold)
            expected, actual = (_read_position(side, name) for side in servers.sides)
            is_exact = is_exact and hold is not None and hold.is_intact()
        if actual >= expected:
            return
        if is_exact:
            servers.check_one_source()
            detail = f"is a sequence that goes on at {actual.next_value} instead of {expected.next_value}"
            yield Difference(name, DifferenceKind.COUNTER, detail=detail)
            return
        if time.monotonic() > deadline:
            yield Uncompared(
                name, f"the sequence seems to be behind, but could not be locked on {servers.source.address}"
            )
            return
        servers.pause(_PAUSE)
        servers.begin()


def _read_position(side: Side, name: ObjectName) -> _Position:
    sequence = f"{quote_name(name.database)}.{quote_name(name.name)}"
    (row,) = side.snapshot.query(f"SELECT cycle_count, next_not_cached_value, increment FROM {sequence}")
    cycles, next_value, increment = (int(value or 0) for value in row)
    return _Position(cycles, -next_value if increment < 0 else next_value, next_value)


@contextlib.contextmanager
def _unless_dropped() -> Iterator[None]:
    """Leave the block if DDL has dropped or changed its table meanwhile."""
    try:
        yield
    except QueryError as error:
        if error.code not in AFTER_DDL:
            raise
