"""The current position of a connected replica, and the age of the events it has not been sent."""

from contextlib import suppress
from dataclasses import replace
from typing import Final

import numpy as np

from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.store.entry import Flag, Kind
from kingbus_node.store.errors import StoreError
from kingbus_node.store.reader import LogReader

_LOOKAHEAD: Final = 64  # entries searched for the next one with events


class ReplicaPositions:
    """Finds replicas' binlog positions and lag for one status request. Caches by log index; never reads the archive."""

    def __init__(self, reader: LogReader) -> None:
        self._reader = reader
        self._positions: dict[int, tuple[str, int, int] | None] = {}
        self._next_timestamps: dict[int, int | None] = {}

    def refresh(self, report: ReplicaReport) -> ReplicaReport:
        """Return a replica's report, which is up to a second old, with its position advanced to `current_index`."""
        index = report.current_index
        if report.last_seen or not report.file or index <= report.index:
            return report
        if index not in self._positions:
            self._positions[index] = self._position_after(index)
        found = self._positions[index]
        if found is None:
            return report
        file, position, timestamp = found
        return replace(report, index=index, file=file, position=position, timestamp=timestamp)

    def lag_seconds(self, report: ReplicaReport, now: float) -> float | None:
        """Return a replica's lag: the age of the next event to send. If the replica is disconnected or that event is
        not on disk, return the age of the last one sent.
        """
        if not report.last_seen and report.file:
            if report.index not in self._next_timestamps:
                self._next_timestamps[report.index] = self._next_timestamp(report.index)
            if timestamp := self._next_timestamps[report.index]:
                # Event timestamps are rounded down to whole seconds: count from the end of that second.
                return max(0.0, now - (timestamp + 1))
        return max(0.0, now - report.timestamp) if report.timestamp else None

    def _position_after(self, index: int) -> tuple[str, int, int] | None:
        if self._reader.first_local_index <= index <= self._reader.visible_index:
            with suppress(StoreError):
                record = next(self._reader.records(index, index))[0]
                name = self._reader.file(int(record["file_id"])).name
                return name, int(record["end_pos"]), int(record["timestamp"])
        return None

    def _next_timestamp(self, index: int) -> int | None:
        if index + 1 >= self._reader.first_local_index:
            with suppress(StoreError):
                for records in self._reader.records(index + 1, min(index + _LOOKAHEAD, self._reader.visible_index)):
                    rows = np.flatnonzero((records["kind"] == Kind.DATA) & (records["flags"] & Flag.CANCELLED == 0))
                    if len(rows):
                        return int(records[rows[0]]["timestamp"])
        return None
