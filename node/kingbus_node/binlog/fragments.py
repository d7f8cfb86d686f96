"""Join the PARTIAL_ROW_DATA events (172) into which MariaDB 12.3 splits a row event that is too large for a packet.

After the header: the number of fragments and this one's number from 1 (each u32), flags (u8), with flag 1 the size of
the row event (u64), and then a piece of that event. Source: "PARTIAL_ROW_DATA_EVENT" in MariaDB's documentation.
"""

import tempfile
from collections.abc import Callable
from functools import partial
from typing import IO, Final

from kingbus_node.binlog.constants import HEADER_LENGTH
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.rows import ROW_EVENTS
from kingbus_node.binlog.stream import CHUNK, MAX_BUFFERED, LargeEvent, Reader
from kingbus_node.binlog.table_map import DEFINITION_AT

_HAS_SIZE: Final = 0x01
_SERVER_ID: Final = slice(5, 9)


class Fragments:
    """The fragments of one row event at a time. Those of a large event wait in a temporary file."""

    def __init__(self) -> None:
        self._file: IO[bytes] | None = None
        self._head = b""
        self._seen = self._total = 0

    @property
    def is_open(self) -> bool:
        """Whether more fragments must follow."""
        return self._seen < self._total

    def clear(self) -> None:
        if self._file is not None:
            self._file.close()
        self._file = None
        self._seen = 0
        self._total = 0

    def add(self, fragment: Reader, is_wanted: Callable[[bytes], bool]) -> LargeEvent | None:
        """Take in a fragment without its checksum. After the last, return the row event, which is valid until the next
        call. `is_wanted` gets that event's start, and may drop it. Raises BinlogError and OSError.
        """
        header = fragment.read(HEADER_LENGTH)
        # Descriptions of the format differ on which comes first, but a number never exceeds the total.
        number, total = sorted((fragment.integer(4), fragment.integer(4)))
        if fragment.integer(1) & _HAS_SIZE:
            fragment.skip(8)
        expected = (self._seen + 1, self._total) if self.is_open else (1, total)
        if (number, total) != expected:
            raise BinlogError(f"expected fragment {expected[0]} of {expected[1]}, found {number} of {total}")
        if number == 1:
            self.clear()
            head = self._head = fragment.read(DEFINITION_AT)
            if head[4] not in ROW_EVENTS or head[_SERVER_ID] != header[_SERVER_ID]:
                raise BinlogError("expected the start of a row event in the first fragment")
            if is_wanted(head):
                self._file = tempfile.SpooledTemporaryFile(MAX_BUFFERED, prefix="kingbus-")  # noqa: SIM115
                self._file.write(head)
        self._seen = number
        self._total = total
        if self._file is None:
            return None
        for chunk in fragment.rest():
            self._file.write(chunk)
        if self.is_open:
            return None
        size = self._file.tell()
        self._file.seek(0)
        return LargeEvent(self._head, size, Reader(iter(partial(self._file.read, CHUNK), b"")))
