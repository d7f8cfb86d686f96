"""Finding the transactions in the bytes of a binlog dump, and computing their lag."""

from collections.abc import Sequence
from typing import Final

import numpy as np
from bench.live.errors import BenchmarkError
from numpy.typing import NDArray

_PACKET_HEADER: Final = 4
_EVENT_HEADER: Final = 19
_CHECKSUM: Final = 4
_EVENT_TYPE_OFFSET: Final = 4

_XID_EVENT: Final = 16
_MARIADB_WRITE_ROWS_EVENT: Final = 23
_MYSQL_GTID_EVENT: Final = 33

# immediate_commit_timestamp follows flags (1), UUID (16), GNO (8) and the logical clock (17): Gtid_event in
# MySQL's control_events.h. It has 7 bytes, and its highest bit is a flag.
_COMMIT_TIMESTAMP_OFFSET: Final = _EVENT_HEADER + 42
_COMMIT_TIMESTAMP_MASK: Final = (1 << 55) - 1


class TransactionIndex:
    """The commit time and end offset of each transaction in a dump without compression or semi-sync."""

    def __init__(self) -> None:
        self.commit_times_us: list[int] = []
        self.end_offsets: list[int] = []
        self._offset = 0
        self._commit_time_us = 0

    def update(self, stream: bytes | bytearray) -> None:
        """Index the complete packets that were added to `stream` since the last call."""
        while (start := self._offset + _PACKET_HEADER) <= len(stream):
            end = start + int.from_bytes(stream[self._offset : self._offset + 3], "little")
            if end > len(stream):
                return
            if stream[start] != 0:
                raise BenchmarkError(f"the server ended the dump: {bytes(stream[start:end])!r}")
            self._add_event(stream[start + 1 : end], end)
            self._offset = end

    def _add_event(self, event: bytes | bytearray, end_offset: int) -> None:
        kind = event[_EVENT_TYPE_OFFSET]
        if kind == _MYSQL_GTID_EVENT:
            timestamp = event[_COMMIT_TIMESTAMP_OFFSET : _COMMIT_TIMESTAMP_OFFSET + 7]
            self._commit_time_us = int.from_bytes(timestamp, "little") & _COMMIT_TIMESTAMP_MASK
        elif kind == _MARIADB_WRITE_ROWS_EVENT:
            # The table's last column is a BIGINT with the start time of the INSERT.
            self._commit_time_us = int.from_bytes(event[-8 - _CHECKSUM : -_CHECKSUM], "little")
        elif kind == _XID_EVENT:
            self.commit_times_us.append(self._commit_time_us)
            self.end_offsets.append(end_offset)


def lags_ms(
    commit_times_us: Sequence[int],
    end_offsets: Sequence[int],
    read_sizes: Sequence[int],
    read_times_ns: Sequence[int],
) -> NDArray[np.float64]:
    """Return, for each transaction, the time from its commit to the read that delivered its last byte."""
    reads = np.searchsorted(np.cumsum(read_sizes), end_offsets)
    lags_ns: NDArray[np.int64] = np.asarray(read_times_ns)[reads] - np.asarray(commit_times_us) * 1000
    return lags_ns / 1e6
