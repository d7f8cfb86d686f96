"""The protocol's field types ("Integer Types" and "String Types" in the protocol documentation).

A length-encoded integer is one byte below 251, or 0xfc + 2 bytes, 0xfd + 3 bytes, or 0xfe + 8 bytes. It never starts
with 0xfb, which is NULL in a row, or with 0xff, which starts an ERR packet.
"""

from typing import Final

from kingbus_node.wire.errors import malformed

_WIDTHS: Final = {0xFC: 2, 0xFD: 3, 0xFE: 8}


def lenenc_int(value: int) -> bytes:
    """Encode `value` (0 .. 2**64 - 1) as a length-encoded integer."""
    if value < 251:
        return bytes((value,))
    if value < 1 << 16:
        return b"\xfc" + value.to_bytes(2, "little")
    if value < 1 << 24:
        return b"\xfd" + value.to_bytes(3, "little")
    return b"\xfe" + value.to_bytes(8, "little")


def lenenc_bytes(value: bytes) -> bytes:
    return lenenc_int(len(value)) + value


class FieldReader:
    """A sequential reader of a payload's fields. Reading past the end raises `MalformedError`."""

    __slots__ = ("_at", "_data", "_what")

    def __init__(self, data: bytes, what: str) -> None:
        """`what` names the packet in errors."""
        self._data = data
        self._what = what
        self._at = 0

    @property
    def remaining(self) -> int:
        return len(self._data) - self._at

    def fixed(self, length: int) -> bytes:
        if length > self.remaining:
            raise malformed(f"{self._what} ends {length - self.remaining} bytes early")
        start = self._at
        self._at += length
        return self._data[start : self._at]

    def integer(self, length: int) -> int:
        """Read an unsigned little-endian integer of `length` bytes."""
        return int.from_bytes(self.fixed(length), "little")

    def lenenc_int(self) -> int:
        first = self.integer(1)
        if first < 251:
            return first
        width = _WIDTHS.get(first)
        if width is None:
            raise malformed(f"{self._what} has the byte {first:#x} where a length is expected")
        return self.integer(width)

    def lenenc_bytes(self) -> bytes:
        return self.fixed(self.lenenc_int())

    def nul_terminated(self) -> bytes:
        """Read a NUL-terminated string, and return it without the NUL."""
        end = self._data.find(b"\0", self._at)
        if end < 0:
            raise malformed(f"{self._what} has an unterminated string")
        value = self._data[self._at : end]
        self._at = end + 1
        return value

    def rest(self) -> bytes:
        return self.fixed(self.remaining)
