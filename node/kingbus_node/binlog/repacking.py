"""Raises the table ids inside a compressed transaction (TRANSACTION_PAYLOAD), and keeps the event's size.

The transaction must keep its form and its size. Debezium finds an event's start by subtracting its size from its end,
and resumes within a transaction by counting events. So the events are compressed again, at a higher level than servers
use by default, and the zstd frame is padded to the size of the old one. RFC 8878 describes the frame.

A transaction of any size takes bounded memory: a large one is compressed once to measure it, and again to send it.
"""

from collections.abc import Callable, Iterable, Iterator
from compression import zstd
from itertools import chain
from typing import Final, NamedTuple

from kingbus_node.binlog.constants import CHECKSUM_LENGTH
from kingbus_node.binlog.filtering.events import Event, content_of, each_event, size_of, with_crc
from kingbus_node.binlog.stream import CHUNK, MAX_BUFFERED, Reader, read_payload_header, unpack_payload
from kingbus_node.binlog.table_ids import with_raised_id

_LEVELS: Final = (6, 9, 3, 13, 16, 19)  # the fast ones first; a higher level does not always give a smaller result
_MAX_HEADER: Final = 1024  # bytes of the event before its packed events; servers write about 40
_WINDOW_BITS: Final = 22  # limits the compressor's memory
_DESCRIPTOR_AT: Final = 4  # in a frame, after its magic number
_BLOCKS_AT: Final = 6  # in a frame that has a window descriptor and no optional field
_EMPTY_BLOCK: Final = 3  # bytes, all zero


class _Padding(NamedTuple):
    """The bytes that go before a frame's first block, and do not change its meaning."""

    descriptor_bits: int  # that announce `fields`
    fields: bytes
    zeros: int = 0  # the bytes of the empty blocks


def with_raised_ids(
    read_payload: Callable[[], Event], offset: int, checksum: bool, on_progress: Callable[[], None] = lambda: None
) -> Iterator[bytes] | None:
    """Return the chunks of a TRANSACTION_PAYLOAD event of the same size, with `offset` added to each table id in it.

    `read_payload` returns the stored event, each time that it is called. `on_progress` is called regularly until this
    function returns. Return None if the transaction no longer fits in that size. Raises BinlogError.
    """
    payload = read_payload()
    start = content_of(payload, checksum).read_up_to(_MAX_HEADER)
    reader = Reader([start])
    header = read_payload_header(reader)
    head = start[: len(start) - sum(map(len, reader.rest()))]
    room = size_of(payload) - len(head) - (CHECKSUM_LENGTH if checksum else 0)

    def events(on_chunk: Callable[[], None] = lambda: None) -> Iterator[bytes]:
        return _raised_events(content_of(read_payload(), checksum), offset, on_chunk)

    def as_event(packed: Iterable[bytes]) -> Iterator[bytes]:
        content = chain([head], packed)
        return with_crc(content) if checksum else content

    if not header.is_compressed:
        return as_event(events())
    for level in _LEVELS:
        size, frame = _measure(_compressed(events(on_progress), header.unpacked_size, level))
        if (padding := _padding(room - size, header.unpacked_size)) is not None:
            return as_event(_padded(frame or _compressed(events(), header.unpacked_size, level), padding))
    return None


def _raised_events(payload: Reader, offset: int, on_chunk: Callable[[], None]) -> Iterator[bytes]:
    def unpacked() -> Iterator[bytes]:
        for chunk in unpack_payload(payload):
            yield chunk
            on_chunk()

    for event in each_event(unpacked()):
        raised = with_raised_id(event, offset, checksum=False)
        yield from [raised] if isinstance(raised, bytes) else raised.reader.rest()


def _compressed(chunks: Iterable[bytes], size: int, level: int) -> Iterator[bytes]:
    """Yield a frame without optional fields. The same chunks always give the same frame."""
    options: dict[int, int] = {
        zstd.CompressionParameter.compression_level: level,
        zstd.CompressionParameter.window_log: _WINDOW_BITS,
        zstd.CompressionParameter.content_size_flag: 0,
    }
    compressor = zstd.ZstdCompressor(options=options)
    compressor.set_pledged_input_size(size)  # so that a small transaction needs little memory
    yield from filter(None, map(compressor.compress, chunks))
    yield compressor.flush()


def _measure(chunks: Iterable[bytes]) -> tuple[int, list[bytes]]:
    """Return the size of a frame, and its chunks if it is small enough to keep."""
    size = 0
    kept: list[bytes] = []
    for chunk in chunks:
        size += len(chunk)
        kept.append(chunk)
        if size > MAX_BUFFERED:
            kept.clear()
    return size, kept


def _padding(spare: int, content_size: int) -> _Padding | None:
    """Return padding of exactly `spare` bytes, or None if that is negative."""
    # Fields make up the lengths that empty blocks cannot. The most widely understood ones come first.
    choices = [
        _Padding(0x00, b""),
        *([_Padding(0x80, content_size.to_bytes(4, "little"))] if content_size < 1 << 32 else []),
        _Padding(0xC0, content_size.to_bytes(8, "little")),
        _Padding(0x01, bytes(1)),  # the dictionary 0, which means none
        _Padding(0x02, bytes(2)),
    ]
    for choice in choices:
        zeros = spare - len(choice.fields)
        if zeros >= 0 and zeros % _EMPTY_BLOCK == 0:
            return choice._replace(zeros=zeros)
    return None


def _padded(frame: Iterable[bytes], padding: _Padding) -> Iterator[bytes]:
    reader = Reader(frame)
    header = bytearray(reader.read(_BLOCKS_AT))
    header[_DESCRIPTOR_AT] |= padding.descriptor_bits
    yield bytes(header) + padding.fields
    for start in range(0, padding.zeros, CHUNK):
        yield bytes(min(CHUNK, padding.zeros - start))
    yield from reader.rest()
