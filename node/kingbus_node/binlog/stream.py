"""Split the bytes of a binlog file into events, and unpack compressed events, in bounded memory.

`scan` does the same for the packets of a replication connection. Here the events follow one another without framing, as
they do in a file and in a compressed transaction. The input is an iterable of chunks that may end anywhere.
"""

import struct
import zlib
from collections.abc import Iterable, Iterator
from compression import zstd
from contextlib import suppress
from itertools import chain, groupby, pairwise
from typing import Final, NamedTuple, cast

from kingbus_node.binlog.constants import HEADER_LENGTH
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.scan import Ints

CHUNK: Final = 1 << 20
MAX_BUFFERED: Final = 4 << 20
"""The size in bytes above which an event is streamed, and not held in memory."""

_HEAD: Final = 32  # bytes that include the table id of a row event
_SIZE: Final = struct.Struct("<9xI")
_LENENC_WIDTHS: Final = {0xFC: 2, 0xFD: 3, 0xFE: 8}
_COMPRESSION, _UNCOMPRESSED_SIZE = 2, 3  # fields of a TRANSACTION_PAYLOAD event
_ZSTD, _NO_COMPRESSION = 0, 255


class Reader:
    """A sequential reader of chunks. Reading past the end raises BinlogError."""

    __slots__ = ("_at", "_chunks", "_data")

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._data = b""
        self._at = 0

    def at_end(self) -> bool:
        while self._at == len(self._data):
            chunk = next(self._chunks, None)
            if chunk is None:
                return True
            self._data = chunk
            self._at = 0
        return False

    def chunks(self, count: int) -> Iterator[bytes]:
        """Yield the next `count` bytes in pieces."""
        while count > 0:
            if self.at_end():
                raise BinlogError(f"expected {count} more bytes, found the end of the data")
            piece = self._data[self._at : self._at + count]
            self._at += len(piece)
            count -= len(piece)
            yield piece

    def rest(self) -> Iterator[bytes]:
        """Yield all remaining bytes in pieces."""
        while not self.at_end():
            piece = self._data[self._at :]
            self._at = len(self._data)
            yield piece

    def read(self, count: int) -> bytes:
        at = self._at
        end = self._at + count
        if not at <= end <= len(self._data):
            return b"".join(self.chunks(count))
        self._at = end
        return self._data[at:end]

    def read_up_to(self, count: int) -> bytes:
        """Read `count` bytes, or fewer at the end."""
        out = b""
        while len(out) < count and not self.at_end():
            out += self.read(min(count - len(out), len(self._data) - self._at))
        return out

    def skip(self, count: int) -> None:
        for _ in self.chunks(count):
            pass

    def integer(self, width: int) -> int:
        """Read an unsigned little-endian integer of `width` bytes."""
        return int.from_bytes(self.read(width), "little")

    def lenenc_int(self) -> int:
        """Read a length-encoded integer of the client protocol."""
        (first,) = self.read(1)
        if first < 0xFB:
            return first
        if first not in _LENENC_WIDTHS:
            raise BinlogError(f"expected a length-encoded integer, found {first:#04x}")
        return self.integer(_LENENC_WIDTHS[first])

    def lenenc_bytes(self) -> bytes:
        return self.read(self.lenenc_int())


class EventBlock(NamedTuple):
    """Adjacent whole events. Event `i` is ``data[bounds[i]:bounds[i + 1]]``, and the first bound is 0."""

    data: bytes
    bounds: list[int] | Ints

    def spans(self) -> Iterator[tuple[int, int]]:
        """Return the start and end of each event."""
        return pairwise(self.bounds if isinstance(self.bounds, list) else self.bounds.tolist())


class LargeEvent(NamedTuple):
    """An event of more than `MAX_BUFFERED` bytes. `reader` starts at its header, and is valid until the next event."""

    head: bytes  # its first bytes, at least `_HEAD`
    size: int
    reader: Reader


def split_events(chunks: Iterable[bytes | EventBlock]) -> Iterator[EventBlock | LargeEvent]:
    """Yield the events in `chunks`. Raises BinlogError for an impossible size, or if the last event is incomplete.

    A caller that knows where the events are saves time by passing blocks.
    """
    for is_block, group in groupby(chunks, lambda chunk: isinstance(chunk, EventBlock)):
        if is_block:
            yield from cast("Iterator[EventBlock]", group)
        else:
            yield from _split(Reader(cast("Iterator[bytes]", group)))


def _split(source: Reader) -> Iterator[EventBlock | LargeEvent]:
    rest = b""
    for chunk in source.rest():
        data = rest + chunk if rest else chunk
        bounds = _event_bounds(data)
        if len(bounds) > 1:
            yield EventBlock(data, bounds)
        rest = data[bounds[-1] :]
        if len(rest) < HEADER_LENGTH:
            continue
        (size,) = _SIZE.unpack_from(rest)
        if size < HEADER_LENGTH:
            raise BinlogError(f"expected an event of at least {HEADER_LENGTH} bytes, found size field {size}")
        if size > MAX_BUFFERED:
            rest += source.read(max(0, _HEAD - len(rest)))
            remainder = source.chunks(size - len(rest))
            yield LargeEvent(rest, size, Reader(chain([rest], remainder)))
            for _ in remainder:
                pass
            rest = b""
        elif size - len(rest) > CHUNK // 16:  # appending chunk after chunk would copy the event each time
            yield EventBlock(rest + source.read(size - len(rest)), [0, size])
            rest = b""
    if rest:
        raise BinlogError(f"expected a whole event, found the end of the data after {len(rest)} bytes of it")


def _event_bounds(data: bytes) -> list[int]:
    """Return 0 and the end of each whole event in `data`, up to the first that has an impossible size."""
    # Each offset depends on the previous one, so this loop cannot be vectorised. It ends by reading past the data.
    unpack = _SIZE.unpack_from
    at = 0
    bounds = [0]
    with suppress(struct.error):
        while True:
            (size,) = unpack(data, at)
            if size < HEADER_LENGTH:
                break
            at += size
            bounds.append(at)
    if at > len(data):
        bounds.pop()
    return bounds


def end_position(event: bytes, counted: int) -> int:
    """Return the position in its file at which an event ends. `counted` is what the sizes of the events add up to.

    That may be too small where the source skipped transactions, or too large by the file's header. The event's log_pos
    corrects it, but has only 32 bits, and MariaDB since 11.8 leaves it out within transactions.
    """
    log_pos = int.from_bytes(event[13:17], "little")
    return counted + (log_pos - counted + CHUNK) % (1 << 32) - CHUNK if log_pos else counted


class PayloadHeader(NamedTuple):
    is_compressed: bool
    unpacked_size: int


def read_payload_header(event: Reader) -> PayloadHeader:
    """Read a TRANSACTION_PAYLOAD event from its start up to the packed events. Raises BinlogError."""
    event.read(HEADER_LENGTH)
    fields: dict[int, bytes] = {}
    while field := event.lenenc_int():
        fields[field] = event.lenenc_bytes()
    compression, size = (Reader([fields.get(key, b"\0")]).lenenc_int() for key in (_COMPRESSION, _UNCOMPRESSED_SIZE))
    if compression not in (_ZSTD, _NO_COMPRESSION):
        raise BinlogError(f"TRANSACTION_PAYLOAD: expected zstd compression, found type {compression}")
    return PayloadHeader(compression == _ZSTD, size)


def unpack_payload(event: Reader) -> Iterator[bytes]:
    """Yield the events inside a TRANSACTION_PAYLOAD event, in chunks. They have no checksums.

    `event` starts at the header and ends before the checksum. Raises BinlogError, also as soon as the payload expands
    beyond its declared size.
    """
    header = read_payload_header(event)
    return _of_size(_unzstd(event), header.unpacked_size) if header.is_compressed else event.rest()


def unpack_zlib(packed: Reader) -> Iterator[bytes]:
    """Yield what MariaDB compressed: `packed` has 0x80 | width of the length, the length (big endian), a zlib stream.

    A compressed column sets 0x08 too, for a stream without zlib's header. Raises BinlogError.
    """
    (first,) = packed.read(1)
    if first & 0xF0 != 0x80 or not 1 <= first & 7 <= 4:
        raise BinlogError(f"expected zlib-compressed data, found the first byte {first:#04x}")
    size = int.from_bytes(packed.read(first & 7), "big")
    window = -zlib.MAX_WBITS if first & 0x08 else zlib.MAX_WBITS
    return _of_size(_inflate(packed, window, min(CHUNK, size + 1)), size)


def _unzstd(packed: Reader) -> Iterator[bytes]:
    decompressor = zstd.ZstdDecompressor()
    try:
        for chunk in packed.rest():
            while chunk or not (decompressor.needs_input or decompressor.eof):
                if decompressor.eof:  # another frame follows
                    decompressor = zstd.ZstdDecompressor()
                yield decompressor.decompress(chunk, CHUNK)
                chunk = decompressor.unused_data
    except zstd.ZstdError as error:
        raise BinlogError(f"expected a zstd stream, found {error}") from None


def _inflate(packed: Reader, window: int, chunk_size: int) -> Iterator[bytes]:
    decompressor = zlib.decompressobj(window)
    try:
        for chunk in packed.rest():
            while chunk and not decompressor.eof:
                yield decompressor.decompress(chunk, chunk_size)
                chunk = decompressor.unconsumed_tail
        yield decompressor.flush()
    except zlib.error as error:
        raise BinlogError(f"expected a zlib stream, found {error}") from None


def _of_size(chunks: Iterator[bytes], size: int) -> Iterator[bytes]:
    found = 0
    for chunk in chunks:
        found += len(chunk)
        if found > size:
            raise BinlogError(f"expected compressed data that expands to {size} bytes, found more")
        yield chunk
    if found < size:
        raise BinlogError(f"expected compressed data that expands to {size} bytes, found {found}")
