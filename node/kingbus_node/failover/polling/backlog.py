"""Measures how many of the log's transactions a server has yet to apply, and how fast it applies them.

A server that keeps pace applies only as fast as the source commits, which says little about how fast it could. So the
rate is measured only while the server is behind by a whole poll, because its applier has then had no idle moment.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final, NamedTuple

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.facts.gtids import ServerGtids

_WINDOW: Final = 10.0
"""Seconds over which the rate is averaged. A longer standstill, as for DDL, is forgotten once it has ended."""
_MIN_STEPS: Final = 2
"""A single step may consist of one long transaction, whose duration says nothing about those that follow it."""


@dataclass(frozen=True, slots=True)
class Backlog:
    """The work that a server's applier had left at a poll."""

    transactions: int = 0
    rate: float | None = None  # transactions that it applies per second; None if that has not been measured
    standstill: float = 0.0  # seconds for which it has been behind and has committed nothing


class _Step(NamedTuple):
    """The time from one poll that showed progress to the next, and the transactions that were applied in it."""

    seconds: float
    transactions: int


class BacklogMeter:
    """Follows the progress of one server from poll to poll."""

    def __init__(self) -> None:
        self._steps: deque[_Step] = deque()
        self._position: ExecutedSet | None = None
        self._step_began = 0.0

    def measure(self, now: float, gtids: ServerGtids, unapplied: ExecutedSet | None, *, is_behind: bool) -> Backlog:
        """Return the backlog at a poll that began at `now`, and found `gtids`.

        `unapplied`: those of the log's GTIDs that the server lacks; on MariaDB, the last one of each such domain.
        `is_behind`: whether it lacks a transaction that the log already had at the previous poll.
        """
        previous = self._position
        position = gtids.executed if isinstance(gtids.executed, GtidSet) else gtids.highest()
        self._position = position
        # Without gtid_strict_mode, MariaDB can lack a transaction whose sequence number it has passed.
        transactions = max(1, unapplied.count_beyond(position)) if unapplied else 0
        if previous is None or not is_behind:
            self._steps.clear()
            self._step_began = now
        elif applied := position.count_beyond(previous):
            self._add(_Step(now - self._step_began, applied))
            self._step_began = now
        return Backlog(transactions, self._rate(), now - self._step_began)

    def _add(self, step: _Step) -> None:
        self._steps.append(step)
        while self._seconds() > _WINDOW:
            self._steps.popleft()

    def _seconds(self) -> float:
        return sum(step.seconds for step in self._steps)

    def _rate(self) -> float | None:
        if len(self._steps) < _MIN_STEPS:
            return None
        return sum(step.transactions for step in self._steps) / self._seconds()
