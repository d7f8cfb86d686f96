"""The compressed protocol ("Compressed Packet" in the protocol documentation; the same for both flavours).

The packet stream is split into frames, regardless of packet boundaries. A frame has a 3-byte length of its data, a
sequence byte, the 3-byte uncompressed length (0 if the data is not compressed), and the data. Compression starts in
both directions after the OK packet of the login.

Clients and servers both use `Compression`. Sequence bytes count frames: a client resets `sequence` to 0 before each
command, and a server continues from the number it received. Only MySQL supports zstd, with one zstd frame per frame.
"""

import zlib
from collections.abc import Iterable
from compression import zstd
from enum import StrEnum
from typing import Final

from kingbus_node.wire import limits
from kingbus_node.wire.errors import malformed, too_large

_HEADER: Final = 7
_MAX_FRAME: Final = 0xFFFFFF
_MIN_COMPRESS_LENGTH: Final = 50
"""Data shorter than this is not compressed (the servers' MIN_COMPRESS_LENGTH)."""
_FRAME_BYTES: Final = 256 * 1024
_ZLIB_LEVEL: Final = 1  # about twice as fast as the servers' level 6, for 10% more bytes
ZSTD_LEVEL: Final = 3
"""The servers' default, used if the client requests no level."""
ZSTD_LEVELS: Final = range(1, 23)
_ZSTD_OPTIONS: Final[dict[int, int]] = {zstd.DecompressionParameter.window_log_max: 24}
"""Frames are at most 16 MiB, so data that requests a larger window is rejected before memory is allocated."""

Buffer = bytes | bytearray | memoryview


class Algorithm(StrEnum):
    """A compression algorithm, named as in protocol_compression_algorithms."""

    ZLIB = "zlib"
    ZSTD = "zstd"


UNCOMPRESSED: Final = "uncompressed"
"""The entry in a list of algorithms that allows connections without compression."""
ALL_ALGORITHMS: Final = (Algorithm.ZLIB, Algorithm.ZSTD, UNCOMPRESSED)
"""All algorithms, in the order in which the servers list them."""


class Compression:
    """The compression state of one connection, for both directions.

    sequence: the sequence number of the next outgoing frame.
    level: the zstd level, 1 to 22; zlib's is fixed.
    limit: the largest frame accepted, in bytes, both compressed and uncompressed.
    """

    __slots__ = ("_data", "algorithm", "level", "limit", "sequence")

    def __init__(self, algorithm: Algorithm = Algorithm.ZLIB, level: int = ZSTD_LEVEL) -> None:
        if level not in ZSTD_LEVELS:
            raise ValueError(f"expected a level of {ZSTD_LEVELS[0]} to {ZSTD_LEVELS[-1]}, found {level}")
        self.sequence = 0
        self.algorithm = algorithm
        self.level = level if algorithm is Algorithm.ZSTD else _ZLIB_LEVEL
        self.limit = _MAX_FRAME
        self._data = bytearray()

    @property
    def buffered(self) -> int:
        """The number of received bytes that are not decompressed yet."""
        return len(self._data)

    def deflate(self, buffers: Iterable[Buffer]) -> list[bytes]:
        """Compress `buffers` and return the frames to send. At most one frame of input is copied at a time."""
        out: list[bytes] = []
        chunk = bytearray()
        for buffer in buffers:
            view = memoryview(buffer).cast("B")
            while len(view):
                part = view[: _FRAME_BYTES - len(chunk)]
                chunk += part
                view = view[len(part) :]
                if len(chunk) == _FRAME_BYTES:
                    out.append(self._frame(chunk))
                    chunk = bytearray()
        if chunk:
            out.append(self._frame(chunk))
        return out

    def _frame(self, data: bytearray) -> bytes:
        sequence, self.sequence = self.sequence, (self.sequence + 1) & 0xFF
        packed = self._compress(data) if len(data) >= _MIN_COMPRESS_LENGTH else b""
        if packed and len(packed) < len(data):
            return len(packed).to_bytes(3, "little") + bytes((sequence,)) + len(data).to_bytes(3, "little") + packed
        return len(data).to_bytes(3, "little") + bytes((sequence, 0, 0, 0)) + data

    def _compress(self, data: bytearray) -> bytes:
        if self.algorithm is Algorithm.ZSTD:
            return zstd.compress(data, self.level)
        return zlib.compress(data, self.level)

    def inflate(self, data: bytes = b"") -> bytes:
        """Buffer `data`, and return the content of the next complete frame, or b"" if there is none.

        Call this without data until it returns b"" before passing more. Then at most one frame (16 MiB) is held
        compressed, and one uncompressed. Outgoing frames continue its numbering. Raises `MalformedError`.
        """
        self._data += data
        while len(self._data) >= _HEADER:
            length = int.from_bytes(self._data[:3], "little")
            size = int.from_bytes(self._data[4:_HEADER], "little")
            if max(length, size) > self.limit:
                raise too_large()
            if len(self._data) < _HEADER + length:
                break
            sequence = self._data[3]
            self.sequence = (sequence + 1) & 0xFF
            body = bytes(self._data[_HEADER : _HEADER + length])
            del self._data[: _HEADER + length]
            if size:
                return _decompress(body, size, self.algorithm)
            if body:
                return body
        return b""

    def inflate_during_dump(self, data: bytes = b"") -> bytes:
        """Like `inflate`, for a replica's input during a dump, which does not affect the outgoing sequence numbers."""
        self.limit = limits.DUMP_INPUT
        sequence = self.sequence
        try:
            return self.inflate(data)
        finally:
            self.sequence = sequence


def _decompress(body: bytes, size: int, algorithm: Algorithm) -> bytes:
    """Decompress `body`, which must yield exactly `size` bytes. Never allocate more than that."""
    decompressor = zstd.ZstdDecompressor(None, _ZSTD_OPTIONS) if algorithm is Algorithm.ZSTD else zlib.decompressobj()
    try:
        data = decompressor.decompress(body, size)
    except (zlib.error, zstd.ZstdError) as exc:
        raise malformed(f"a compressed packet cannot be decompressed: {exc}") from exc
    if len(data) != size or not decompressor.eof or decompressor.unused_data:
        raise malformed(f"a compressed packet does not decompress to its declared size of {size} bytes")
    return data
