"""The compressed protocol carries any byte stream, however it is split, and validates every declared length."""

import subprocess
import sys
import zlib
from compression import zstd

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus_node.wire.compression import ZSTD_LEVELS, Algorithm, Compression
from kingbus_node.wire.errors import MalformedError

both = pytest.mark.parametrize("algorithm", list(Algorithm))


def inflate_all(compression: Compression, data: bytes) -> bytes:
    """Return the decompressed content of all packets in `data`, as a connection would read it."""
    out = bytearray()
    piece = compression.inflate(data)
    while piece:
        out += piece
        piece = compression.inflate()
    return bytes(out)


def compressed_packet(body: bytes, size: int) -> bytes:
    return len(body).to_bytes(3, "little") + b"\0" + size.to_bytes(3, "little") + body


@given(
    st.lists(st.binary(max_size=200) | st.sampled_from([b"a" * 300_000, bytes(40)]), max_size=5),
    st.integers(1, 99),
    st.sampled_from(Algorithm),
    st.sampled_from(ZSTD_LEVELS),
)
def test_compression_round_trip(buffers: list[bytes], cut: int, algorithm: Algorithm, level: int) -> None:
    ours, theirs = Compression(algorithm, level), Compression(algorithm)
    ours.sequence = 1
    wire = b"".join(ours.deflate(buffers))
    found = b"".join(inflate_all(theirs, wire[at : at + cut]) for at in range(0, len(wire), cut))
    assert found == b"".join(buffers)
    assert theirs.sequence == (ours.sequence if wire else 0)


@both
def test_packets_are_numbered_and_short_ones_are_not_compressed(algorithm: Algorithm) -> None:
    ours = Compression(algorithm)
    ours.sequence = 255
    first, second = ours.deflate([b"x" * (256 * 1024), b"y" * 10])
    assert (first[3], second[3]) == (255, 0)
    assert int.from_bytes(first[4:7], "little") == 256 * 1024
    assert second == b"\x0a\0\0\0\0\0\0" + b"y" * 10


@both
def test_incompressible_data_is_sent_uncompressed(algorithm: Algorithm) -> None:
    noise = bytes(range(256))
    assert Compression(algorithm).deflate([noise]) == [b"\0\x01\0\0\0\0\0" + noise]


def test_a_higher_level_of_zstd_gives_fewer_bytes() -> None:
    text = b"".join(b"row %d of %d;" % (n * n, n) for n in range(15_000))
    sizes = [sum(map(len, Compression(Algorithm.ZSTD, level).deflate([text]))) for level in (1, 22)]
    assert sizes[1] < sizes[0] * 0.95


@pytest.mark.parametrize("level", [0, 23, -1])
def test_invalid_zstd_level_is_refused(level: int) -> None:
    with pytest.raises(ValueError, match=f"expected a level of 1 to 22, found {level}"):
        Compression(Algorithm.ZSTD, level)


def test_commands_set_the_sequence_but_acknowledgements_do_not() -> None:
    ours = Compression()
    assert ours.inflate(b"\x02\0\0\0\0\0\0ab") == b"ab"
    assert ours.sequence == 1
    ours.sequence = 77
    assert ours.inflate_during_dump(b"\x02\0\0\0\0\0\0ab") == b"ab"
    assert ours.sequence == 77


def test_empty_packet_does_not_hide_the_next_one() -> None:
    assert Compression().inflate(bytes(7) + b"\x02\0\0\x01\0\0\0ab") == b"ab"


@pytest.mark.parametrize(
    ("body", "size"),
    [
        (zlib.compress(bytes(1000)), 999),
        (zlib.compress(bytes(1000)), 1001),
        (zlib.compress(bytes(1000)) + b"more", 1000),
        (zlib.compress(bytes(1000))[:-1], 1000),
        (b"no zlib at all", 5),
        (zstd.compress(bytes(1000)), 1000),
        (zlib.compress(bytes(50_000_000)), 0xFFFFFF),
    ],
)
def test_zlib_packet_with_wrong_length_or_body_is_refused(body: bytes, size: int) -> None:
    with pytest.raises(MalformedError):
        Compression().inflate(compressed_packet(body, size))


def _with_a_long_window() -> bytes:
    compressor = zstd.ZstdCompressor(options={zstd.CompressionParameter.window_log: 27})
    return compressor.compress(bytes(1000)) + compressor.flush()


@pytest.mark.parametrize(
    ("body", "size"),
    [
        (zstd.compress(bytes(1000)), 999),
        (zstd.compress(bytes(1000)), 1001),
        (zstd.compress(bytes(1000)) + b"more", 1000),
        (zstd.compress(bytes(500)) + zstd.compress(bytes(500)), 1000),
        (zstd.compress(bytes(1000))[:-1], 1000),
        (b"no zstd at all", 5),
        (zlib.compress(bytes(1000)), 1000),
        (zstd.compress(bytes(200_000_000)), 0xFFFFFF),
        (_with_a_long_window(), 1000),
    ],
)
def test_zstd_packet_with_wrong_length_or_body_is_refused(body: bytes, size: int) -> None:
    with pytest.raises(MalformedError):
        Compression(Algorithm.ZSTD).inflate(compressed_packet(body, size))


@pytest.mark.parametrize("level", [1, 22])
def test_maximum_size_zstd_packet_is_read(level: int) -> None:
    data = bytes(0xFFFFFF)
    assert Compression(Algorithm.ZSTD).inflate(compressed_packet(zstd.compress(data, level), len(data))) == data


_MANY_BOMBS = """\
from pathlib import Path
from kingbus_node.wire.compression import Compression, Algorithm, zlib, zstd
size = 0xFFFFFF
body = {compress}(bytes(size))
piece = len(body).to_bytes(3, "little") + bytes(1) + size.to_bytes(3, "little") + body

def most():  # not ru_maxrss: that is inherited, and whoever starts this has had much more
    (line,) = [line for line in Path("/proc/self/status").read_text().splitlines() if line.startswith("VmHWM:")]
    return int(line.split()[1])

before = most()
theirs = Compression(Algorithm.{algorithm})
assert len(theirs.inflate(piece * 40)) == size
for _ in range(39):
    assert len(theirs.inflate()) == size
assert theirs.inflate() == b""
print(most() - before)
"""


@pytest.mark.parametrize(("algorithm", "compress"), [("ZLIB", "zlib.compress"), ("ZSTD", "zstd.compress")])
def test_decompression_bombs_are_inflated_one_at_a_time(algorithm: str, compress: str) -> None:
    """The packets inflate to 640 MiB in total. A separate process isolates the memory measurement."""
    code = _MANY_BOMBS.format(algorithm=algorithm, compress=compress)
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) < 100 * 1024  # KiB
