"""Find the end of a server's response in a byte stream, without decoding or keeping its rows.

The layouts are those of "Command Phase" in the protocol documentation. A row never starts with 0xff, and starts with
0xfe only if it fills a whole packet, so the first byte of a packet tells rows from the packet that ends them.
"""

import struct
from collections.abc import Generator, Iterator, Sequence
from typing import Final

from kingbus_node.wire.capabilities import ServerStatus
from kingbus_node.wire.commands import Command
from kingbus_node.wire.errors import GENERAL_SQLSTATE, MySQLError
from kingbus_node.wire.fields import FieldReader, lenenc_bytes
from kingbus_node.wire.packet import HEADER, MAX_PACKET

OK: Final = 0x00
EOF: Final = 0xFE
ERR: Final = 0xFF
_NULL: Final = 0xFB
_HEAD: Final = 32
"""Leading payload bytes that are enough to read the status flags of any packet."""
_HEADER_AND_FIRST_BYTE: Final = struct.Struct("<IB")

_Grammar = Generator[None, bytes]
"""Receives the leading bytes of each packet other than a row, and returns at the end of the response."""


class ResponseScanner:
    """Follows a server's response to one command as its bytes arrive, to find where the response ends."""

    def __init__(self, command: bytes, *, deprecate_eof: bool) -> None:
        """Start before the first byte of the response to the payload `command`."""
        self.status: int | None = None
        """The flags of the last OK or EOF packet."""
        self.failed = False
        """Whether the response ended with an ERR packet."""
        self._deprecate_eof = deprecate_eof
        self._opens_cursor = command[0] == Command.STMT_EXECUTE and command[5:6] != b"" and bool(command[5] & 1)
        self._in_rows = False
        self._continued = False  # the next packet continues a payload of 16 MiB or more
        self._skip = 0  # bytes of the current packet that have not arrived yet
        self._grammar = self._expect_response(command[0])
        self._expects_more = next(self._grammar, False) is None

    @property
    def done(self) -> bool:
        """Whether the whole response has been scanned."""
        return not self._expects_more and not self._skip

    def scan(self, data: bytearray, end: int) -> int:
        """Advance over ``data[:end]``, and return how many bytes were consumed.

        The rest is an incomplete packet head: pass it again with the bytes that follow.
        """
        at = self._skip
        while self._expects_more:
            if self._in_rows and not self._continued:
                at = self._skip_rows(data, at, end)
            if at + HEADER > end:
                break
            length = int.from_bytes(data[at : at + 3], "little")
            head_end = at + HEADER + min(length, _HEAD)
            if head_end > end:
                break
            if not self._continued and length < MAX_PACKET:
                self._handle_packet(bytes(data[at + HEADER : head_end]))
            self._continued = length == MAX_PACKET
            at += HEADER + length
        self._skip = max(0, at - end)
        return min(at, end)

    def _skip_rows(self, data: bytearray, at: int, end: int) -> int:
        """Return the offset of the first packet that is not certainly a row. This is the hot path."""
        unpack = _HEADER_AND_FIRST_BYTE.unpack_from
        last = end - _HEADER_AND_FIRST_BYTE.size
        header = 0
        while at <= last:
            header, first = unpack(data, at)
            if first >= EOF:
                return at
            at += (header & 0xFFFFFF) + 4
        self._continued = header & 0xFFFFFF == MAX_PACKET
        return at

    def _handle_packet(self, head: bytes) -> None:
        if head and head[0] == ERR:
            self._expects_more = False
            self.failed = True
        elif not self._in_rows or (head and head[0] == EOF):
            self._in_rows = False
            try:
                self._grammar.send(head)
            except StopIteration:
                self._expects_more = False

    def _expect_response(self, command: int) -> _Grammar:
        match command:
            case Command.STMT_CLOSE | Command.STMT_SEND_LONG_DATA:
                return
            case Command.QUERY | Command.STMT_EXECUTE:
                while (yield from self._expect_result()):
                    pass
            case Command.STMT_PREPARE:
                fields = FieldReader((yield)[5:], "the response to COM_STMT_PREPARE")
                for count in (fields.integer(2), fields.integer(2)):  # columns and parameters
                    for _ in range(count + (count > 0 and not self._deprecate_eof)):
                        yield
            case Command.STMT_FETCH | Command.FIELD_LIST:
                yield from self._expect_rows()
            case _:
                self.status = _ok_status((yield))

    def _expect_result(self) -> Generator[None, bytes, bool]:
        """Follow one result, and return whether another comes after it."""
        head = yield
        if head[:1] == bytes((OK,)):
            self.status = _ok_status(head)
            return bool(self.status & ServerStatus.MORE_RESULTS)
        for _ in range(FieldReader(head, "the column count").lenenc_int()):
            yield
        after_columns = 0
        if not self._deprecate_eof:
            self.status = after_columns = _eof_status((yield))
            if self._opens_cursor and after_columns & ServerStatus.CURSOR_EXISTS:
                return False  # the rows come with COM_STMT_FETCH
        yield from self._expect_rows()
        # The OK of a CALL always follows its OUT parameters, although MySQL's EOF after them does not announce it.
        return bool(after_columns & ServerStatus.OUT_PARAMETERS or (self.status or 0) & ServerStatus.MORE_RESULTS)

    def _expect_rows(self) -> _Grammar:
        self._in_rows = True
        head = yield
        self.status = _ok_status(head) if self._deprecate_eof else _eof_status(head)


class Renumberer:
    """Gives a relayed response's packets consecutive sequence numbers, which servers do not keep under compression."""

    def __init__(self) -> None:
        self._sequence = 1
        self._next_header = 0

    def apply(self, data: bytearray, end: int) -> None:
        """Renumber the packets that start in ``data[:end]``, which `ResponseScanner.scan` has just consumed."""
        at = self._next_header
        while at < end:
            data[at + 3], self._sequence = self._sequence, (self._sequence + 1) & 0xFF
            at += HEADER + int.from_bytes(data[at : at + 3], "little")
        self._next_header = at - end


def _ok_status(head: bytes) -> int:
    fields = FieldReader(head[1:], "an OK packet")
    fields.lenenc_int()  # affected rows
    fields.lenenc_int()  # last insert id
    return fields.integer(2)


def _eof_status(head: bytes) -> int:
    return FieldReader(head[3:], "an EOF packet").integer(2)


def split_payloads(response: bytes) -> Iterator[bytes]:
    """Split a complete response of less than 16 MiB into its packets' payloads."""
    fields = FieldReader(response, "the response")
    while fields.remaining:
        yield fields.fixed(fields.integer(HEADER) & MAX_PACKET)


def parse_error(payload: bytes) -> MySQLError:
    has_state = payload[3:4] == b"#" and len(payload) >= 9
    state, text = (payload[4:9].decode("latin-1"), payload[9:]) if has_state else (GENERAL_SQLSTATE, payload[3:])
    return MySQLError(int.from_bytes(payload[1:3], "little"), state, text.decode("utf-8", "replace"), encoded=text)


def parse_row(payload: bytes) -> list[bytes | None]:
    """Decode a row of the text protocol."""
    fields = FieldReader(payload, "a row")
    values: list[bytes | None] = []
    while fields.remaining:
        if payload[-fields.remaining] == _NULL:
            fields.fixed(1)
            values.append(None)
        else:
            values.append(fields.lenenc_bytes())
    return values


def parse_binary_row(payload: bytes, columns: int) -> list[bytes | None]:
    """Decode a prepared statement's row of at most six text columns. Its NULL bitmap starts at bit 2."""
    fields = FieldReader(payload[2:], "a row")
    return [None if payload[1] & 4 << column else fields.lenenc_bytes() for column in range(columns)]


def encode_binary_row(values: Sequence[bytes | None]) -> bytes:
    """Encode a prepared statement's row of at most six text columns: the reverse of `parse_binary_row`."""
    nulls = sum(4 << column for column, value in enumerate(values) if value is None)
    return bytes((OK, nulls)) + b"".join(lenenc_bytes(value) for value in values if value is not None)
