"""Compression on source connections: negotiation, arbitrary read sizes and invalid data."""

import contextlib
import itertools
import tracemalloc
from collections.abc import Callable, Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus_node.dbserver.client.compression import CompressedStream, choose_algorithm
from kingbus_node.dbserver.errors import Disconnected, Refused, StreamError
from kingbus_node.wire.capabilities import Capability
from kingbus_node.wire.compression import Algorithm, Compression

ZLIB, ZSTD = int(Capability.COMPRESS), int(Capability.ZSTD_COMPRESSION)
BOTH = pytest.mark.parametrize("algorithm", list(Algorithm))


def receiver(data: bytes, portions: Iterator[int]) -> Callable[[memoryview], int]:
    """Return a fake socket read that delivers `data` in the given portions, and then reports a disconnect."""
    left = memoryview(data)

    def receive(buffer: memoryview) -> int:
        nonlocal left
        if not left:
            raise Disconnected("the source closed the connection")
        count = min(len(buffer), len(left), next(portions))
        buffer[:count], left = left[:count], left[count:]
        return count

    return receive


def read(stream: CompressedStream, receive: Callable[[memoryview], int], buffer_size: int) -> bytes:
    """Read until the connection ends."""
    out, buffer = bytearray(), memoryview(bytearray(buffer_size))
    while True:
        try:
            count = stream.receive_into(buffer, receive)
        except Disconnected:
            return bytes(out)
        out += buffer[:count]


@pytest.mark.parametrize(
    ("allowed", "offered", "chosen"),
    [
        (["uncompressed"], ZLIB | ZSTD, None),
        (["zstd", "zlib", "uncompressed"], ZLIB | ZSTD, Algorithm.ZSTD),
        (["zstd", "zlib", "uncompressed"], ZLIB, Algorithm.ZLIB),
        (["zstd", "zlib", "uncompressed"], 0, None),
        (["zlib", "zstd"], ZLIB | ZSTD, Algorithm.ZLIB),
        (["uncompressed", "zlib"], ZLIB, None),
    ],
)
def test_first_allowed_algorithm_that_source_offers_is_chosen(
    allowed: list[str], offered: int, chosen: Algorithm | None
) -> None:
    assert choose_algorithm(allowed, offered) is chosen


def test_no_common_algorithm_is_refused_naming_both_sides() -> None:
    with pytest.raises(Refused, match="allows zstd, but the source offers zlib and uncompressed only"):
        choose_algorithm(["zstd"], ZLIB)
    with pytest.raises(Refused, match="allows zstd, zlib, but the source offers uncompressed only"):
        choose_algorithm(["zstd", "zlib"], 0)


@pytest.mark.fuzz
@BOTH
@given(
    buffers=st.lists(st.binary(max_size=300) | st.sampled_from([b"a" * 3_000, bytes(70)]), max_size=6),
    portions=st.lists(st.integers(1, 100), min_size=1, max_size=9),
    room=st.integers(1, 5000),
)
def test_compressed_stream_round_trips_for_any_read_size(
    algorithm: Algorithm, buffers: list[bytes], portions: list[int], room: int
) -> None:
    sent = b"".join(Compression(algorithm).deflate(buffers))
    found = read(CompressedStream(algorithm), receiver(sent, itertools.cycle(portions)), room)
    assert found == b"".join(buffers)


@pytest.mark.fuzz
@BOTH
@given(data=st.binary(max_size=200), at=st.integers(0, 3000), bits=st.integers(0, 255))
def test_invalid_stream_ends_in_stream_error_or_disconnect(
    algorithm: Algorithm, data: bytes, at: int, bits: int
) -> None:
    sent = bytearray(b"".join(Compression(algorithm).deflate([b"event" * 300, data, b"event" * 300])))
    sent[at % len(sent)] ^= bits
    for corrupt in (bytes(sent), data, bytes(sent) + data):
        with contextlib.suppress(StreamError):
            read(CompressedStream(algorithm), receiver(corrupt, itertools.repeat(100)), 1000)


@BOTH
def test_corrupt_compressed_packet_raises_stream_error(algorithm: Algorithm) -> None:
    sent = bytearray(b"".join(Compression(algorithm).deflate([b"event" * 300])))
    sent[9] ^= 0xFF
    with pytest.raises(StreamError, match="compressed stream cannot be read"):
        read(CompressedStream(algorithm), receiver(bytes(sent), itertools.repeat(100)), 1000)


@BOTH
def test_memory_is_bounded_for_highly_compressed_stream(algorithm: Algorithm) -> None:
    piece = b"".join(Compression(algorithm).deflate([bytes(256 << 10)]))
    stream, buffer = CompressedStream(algorithm), memoryview(bytearray(1 << 16))
    total, expected = 0, 400 * (256 << 10)
    receive = receiver(piece * 400, itertools.repeat(1 << 20))
    tracemalloc.start()
    try:
        while total < expected:
            total += stream.receive_into(buffer, receive)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert total == expected
    assert peak < 4 << 20


def test_each_command_resets_compressed_sequence_id() -> None:
    stream = CompressedStream(Algorithm.ZLIB)
    for _ in range(3):
        assert stream.command(b"\x01\0\0\0\x0e")[:7] == bytes((5, 0, 0, 0, 0, 0, 0))
