"""Read-only access to the log, for the layers above the store."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

from kingbus_node.store.entry import Entry, Flag, Kind
from kingbus_node.store.state import LogState


class ReadableLog(Protocol):
    """The read-only part of `store.log.Log`."""

    @property
    def state(self) -> LogState:
        """The state after all committed entries."""

    @property
    def first_index(self) -> int: ...

    def read(self, index: int) -> Entry: ...

    def state_at(self, index: int) -> LogState:
        """Return the state after entry `index`, which is at least ``first_index - 1``."""


def data_entries(log: ReadableLog, state: LogState) -> Iterator[tuple[int, Entry]]:
    """Yield the DATA entries with their indexes, newest first, except those of cancelled transactions."""
    cancelled = False
    for index in range(state.index, log.first_index - 1, -1):
        entry = log.read(index)
        if entry.kind == Kind.CANCEL:
            cancelled = True
        if entry.kind != Kind.DATA:
            continue
        if cancelled and not entry.flags & Flag.LAST:  # skip the cancelled fragments, back to the first one
            cancelled = not entry.flags & Flag.FIRST
            continue
        cancelled = False
        yield index, entry
