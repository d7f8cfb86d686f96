"""Reads a query's result as bytes, in bounded memory whatever the size of a row.

PyMySQL holds each row whole, and needs several microseconds for it. That is too much for the rows of an SQL dump.
"""

from collections.abc import Callable, Iterator
from typing import Final

from kingbus_node.binlog.constants import MAX_PACKET
from kingbus_node.dbserver.errors import QueryError

_HEADER: Final = 4
_OK, _NULL, _TWO_BYTES, _EOF, _ERR = 0x00, 0xFB, 0xFC, 0xFE, 0xFF
_LENGTH_BYTES: Final = {_TWO_BYTES: 2, 0xFD: 3, 0xFE: 8}
_MAX_EOF: Final = 8  # a longer packet that begins like EOF is a row
_BEFORE_NAME: Final = 4  # catalog, database, table and original table
_PIECE: Final = 1 << 20


class RawResult:
    """The reply to one statement. It must be read to its end before the next. Raises QueryError and Disconnected."""

    def __init__(self, receive: Callable[[], bytes]) -> None:
        """`receive` waits for more bytes of the reply."""
        self._receive = receive
        self._data = b""
        self._at = 0
        self._left = 0  # unread bytes of the current packet
        self._is_continued = False
        self.names: list[str] = []
        self._has_ended = self._begin_packet() == _OK
        if self._has_ended:
            self._skip_packet()
            return
        for _ in range(self.read_length() or 0):
            self._begin_packet()
            name = [self.read_value() for _ in range(_BEFORE_NAME + 1)][-1]
            self.names.append((name or b"").decode(errors="replace"))
        self._begin_packet()  # the EOF after the columns
        self._skip_packet()

    def next_row(self) -> bool:
        """Skip the rest of the current row, and begin the next. Return False if there is none."""
        if not self._has_ended:
            self._has_ended = self._begin_packet() == _EOF and self._left <= _MAX_EOF
        if self._has_ended:
            self._skip_packet()
        return not self._has_ended

    def read_length(self) -> int | None:
        """Begin the row's next value, and return its length; None for NULL."""
        first = self.read(1)[0]
        if first < _NULL:
            return first
        return None if first == _NULL else int.from_bytes(self.read(_LENGTH_BYTES[first]), "little")

    def read_value(self) -> bytes | None:
        length = self.read_length()
        return None if length is None else self.read(length)

    def read_pieces(self, length: int) -> Iterator[bytes]:
        """Yield a value whose length has been read, in pieces of 1 MiB."""
        for start in range(0, length, _PIECE):
            yield self.read(min(_PIECE, length - start))

    def read(self, count: int) -> bytes:
        """Return the next `count` bytes of the row."""
        start = self._at
        end = self._at + count
        if count <= self._left and end <= len(self._data):
            self._at, self._left = end, self._left - count
            return self._data[start:end]
        pieces = []
        while count:
            if not self._left:
                self._read_header()
            self._fill(1)
            pieces.append(self.read(min(count, self._left, len(self._data) - self._at)))
            count -= len(pieces[-1])
        return b"".join(pieces)

    def read_short_rows(self) -> list[bytes]:
        """Return the first values of the next rows that have arrived, as long as these are under 64 KiB and all other
        values are NULL. Call it between rows. It is a faster way to read most of them, and may return none.
        """
        if self._left or self._is_continued:
            self._skip_packet()
        data = self._data
        at = self._at
        size = len(self._data)
        nulls = bytes([_NULL]) * (len(self.names) - 1)
        count = len(nulls)
        values = []
        while at + 7 <= size:
            first = data[at + 4]
            if first < _NULL:
                start = at + 5
                end = start + first
            elif first == _TWO_BYTES:
                start = at + 7
                end = start + data[at + 5] + (data[at + 6] << 8)
            else:
                break
            if end + count > size or (count and data[end : end + count] != nulls):
                break
            values.append(data[start:end])
            at = end + count
        self._at = at
        return values

    def _begin_packet(self) -> int:
        """Skip the rest of the current packet, and return the first byte of the next without consuming it."""
        self._skip_packet()
        self._read_header()
        self._fill(1)
        first = self._data[self._at]
        if first == _ERR:
            self._has_ended = True
            error = self.read(self._left)
            text = error[9:] if error[3:4] == b"#" else error[3:]
            raise QueryError(int.from_bytes(error[1:3], "little"), text.decode(errors="replace"))
        return first

    def _skip_packet(self) -> None:
        while self._left or self._is_continued:
            if self._left:
                self.read(min(self._left, _PIECE))
            else:
                self._read_header()

    def _read_header(self) -> None:
        self._fill(_HEADER)
        self._left = int.from_bytes(self._data[self._at : self._at + 3], "little")
        self._is_continued = self._left == MAX_PACKET
        self._at += _HEADER

    def _fill(self, count: int) -> None:
        while len(self._data) - self._at < count:
            self._data = self._data[self._at :] + self._receive()
            self._at = 0
