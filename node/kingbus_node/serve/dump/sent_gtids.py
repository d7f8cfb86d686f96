"""The GTID sets that replicas have been sent, for status reports.

Replaying the log and printing a large set are slow, so dumps at the end of the log share one result.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.store.errors import StoreError
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import LogState


class ReportedState:
    """A snapshot of the log's state, shared by all dumps in one progress report. For the reporting thread only."""

    def __init__(self) -> None:
        self.pinned: LogState | None = None
        self.previous: LogState | None = None
        """The state of the previous report: a near starting point for a dump that has just fallen behind."""
        self._printed: tuple[LogState, str] | None = None

    @contextmanager
    def pin(self, state: LogState | None) -> Iterator[None]:
        """Use `state` as the end of the log inside the ``with`` block, even if the log grows meanwhile."""
        self.pinned = state
        try:
            yield
        finally:
            self.pinned = None
            self.previous = state

    def executed_text(self, state: LogState) -> str:
        """Return the executed GTIDs of `state` as text, cached for the other dumps. `state` must not change."""
        if self._printed is None or self._printed[0] is not state:
            self._printed = state, str(state.executed)
        return self._printed[1]


class SentGtids:
    """The GTIDs of one replica: those it connected with and those in the log up to its position."""

    def __init__(self, reader: LogReader, shared: ReportedState, initial: GtidSet | None) -> None:
        self._reader = reader
        self._shared = shared
        self._extra = initial  # shrinks to the GTIDs that the log does not have
        self._replayed: LogState | None = None

    def text(self, index: int, *, exact: bool = True) -> str:
        """Return the GTID set of a replica that was sent the entries up to `index`, as text; '' if it is unknown.

        Unless `exact`, the set may end at the start of that entry's segment, which needs no replay.
        """
        try:
            state = latest = self._shared.pinned or self._reader.state()
            if index + 1 < self._reader.first_local_index:  # a report must not wait for the archive
                return ""
            if index < latest.index:
                nearest = self._nearest_state(index)
                if not exact:
                    index = max(self._reader.segment_start(index + 1) - 1, 0 if nearest is None else nearest.index)
                state = self._replayed = self._reader.state_after(index, nearest)
            else:
                self._replayed = None
        except StoreError:  # purged under a slow replica; any other error ends the dump itself
            return ""
        if state.executed is None:
            return ""
        if self._extra:
            self._extra = self._extra.beyond(state.executed)
            if self._extra:
                return str(self._extra.union(state.executed))
        return self._shared.executed_text(state) if state is latest else str(state.executed)

    def _nearest_state(self, index: int) -> LogState | None:
        previous = self._shared.previous
        if self._replayed is None and previous is not None and previous.index <= index:
            return previous.copy()
        return self._replayed
