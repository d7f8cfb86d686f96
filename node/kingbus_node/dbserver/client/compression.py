"""Protocol compression on connections to the source.

Compression is negotiated in the handshake. From the first command on, both directions use the compressed packets of
`wire.compression`. One holds a single event or hundreds, and is decompressed into the dump's buffer without parsing
them. At most one compressed and one decompressed packet, of up to 16 MiB each, are kept in memory.
"""

from collections.abc import Callable, Sequence
from typing import Final

from kingbus_node.dbserver.errors import Refused, StreamError
from kingbus_node.wire.capabilities import Capability
from kingbus_node.wire.compression import UNCOMPRESSED, ZSTD_LEVEL, Algorithm, Compression
from kingbus_node.wire.errors import MalformedError

FLAGS: Final = {Algorithm.ZLIB: Capability.COMPRESS, Algorithm.ZSTD: Capability.ZSTD_COMPRESSION}
LEVEL: Final = bytes((ZSTD_LEVEL,))
"""The zstd level for the server to use, appended to the handshake response."""

_RECEIVE_SIZE: Final = 256 << 10


def choose_algorithm(allowed: Sequence[str], capabilities: int) -> Algorithm | None:
    """Return the first of `allowed` (as in SOURCE_COMPRESSION_ALGORITHMS) that the source offers; None if uncompressed.
    Raises Refused if there is none. The handshake does not show whether the source requires compression.
    """
    offered = [algorithm for algorithm, flag in FLAGS.items() if capabilities & flag]
    for name in allowed:
        if name == UNCOMPRESSED:
            return None
        if name in offered:
            return Algorithm(name)
    raise Refused(
        f"source.compression allows {', '.join(allowed)}, but the source offers "
        f"{' and '.join([*offered, UNCOMPRESSED])} only (MySQL: protocol_compression_algorithms; MariaDB has zlib)"
    )


class CompressedStream:
    def __init__(self, algorithm: Algorithm) -> None:
        self.algorithm = algorithm
        self._compression = Compression(algorithm)
        self._received = memoryview(bytearray(_RECEIVE_SIZE))
        self._inflated = memoryview(b"")

    def receive_into(self, buffer: memoryview, receive: Callable[[memoryview], int]) -> int:
        """Fill `buffer` with the available decompressed bytes, and return their number.
        `receive` reads raw bytes into a buffer, and returns 0 if there are none. Raises StreamError for invalid data.
        """
        done = 0
        while done < len(buffer):
            if not self._inflated:
                self._inflated = memoryview(self._inflate())
            if not self._inflated:
                # Return the bytes already in `buffer` first: `receive` may raise at the end of the stream.
                count = 0 if done else receive(self._received)
                if not count:
                    break
                self._inflated = memoryview(self._inflate(bytes(self._received[:count])))
                continue
            count = min(len(buffer) - done, len(self._inflated))
            buffer[done : done + count] = self._inflated[:count]
            self._inflated = self._inflated[count:]
            done += count
        return done

    def command(self, data: bytes) -> bytes:
        """Compress packets for sending. The sequence number restarts, as it does for every client command."""
        self._compression.sequence = 0
        return b"".join(self._compression.deflate((data,)))

    @staticmethod
    def uncompressed_command(data: bytes) -> bytes:
        """Like `command`, but in one frame that holds the packets as they are."""
        return len(data).to_bytes(3, "little") + bytes(4) + data

    def _inflate(self, data: bytes = b"") -> bytes:
        try:
            return self._compression.inflate(data)
        except MalformedError as error:
            raise StreamError(f"the source's compressed stream cannot be read: {error}") from error
