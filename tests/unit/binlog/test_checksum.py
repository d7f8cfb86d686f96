"""Event CRC32 checksums: computing them, and verifying whole blocks in one pass."""

import zlib

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.binlogs import captured, make

from kingbus_node.binlog.checksum import (
    BRIDGE,
    VALID_CRC,
    BlockVerifier,
    crc_assuming_valid,
    has_valid_crc,
    with_checksum,
)
from kingbus_node.binlog.constants import MAX_PACKET, ChecksumAlgorithm
from kingbus_node.binlog.scan import CONTINUATION, packet_offsets

SIZES = st.lists(st.integers(23, 400), min_size=1, max_size=40)


def sized_events(sizes: list[int], seed: int) -> list[bytes]:
    random = np.random.default_rng(seed)
    return [make.Maker().event(30, random.bytes(size - 23)) for size in sizes]


@given(st.binary(max_size=200))
def test_an_event_followed_by_its_own_crc_always_has_the_same_crc(data: bytes) -> None:
    assert zlib.crc32(data + zlib.crc32(data).to_bytes(4, "little")) == VALID_CRC


def test_bridge_bytes_reset_crc_register() -> None:
    assert zlib.crc32(BRIDGE, VALID_CRC) == 0
    assert len(BRIDGE) == 5


@pytest.mark.parametrize("name", ["mysql-9.7.4-000001", "mysql-9.7.4-000009", "mariadb-10.11.19-000001"])
def test_real_binlog_checksums_are_valid(name: str) -> None:
    events = captured.events(name)
    assert all(has_valid_crc(event) for event in events)
    block = make.block(events)
    before = bytes(block.data)
    assert BlockVerifier().verify(block.data, block.packets) is None
    assert block.data == before


@pytest.mark.parametrize("name", ["mysql-9.7.4-000003", "mariadb-10.11.19-000003"])
def test_format_description_has_checksum_even_with_algorithm_none(name: str) -> None:
    assert has_valid_crc(captured.events(name)[0])


@given(SIZES, st.integers(0, 2**31))
def test_valid_blocks_pass_unmodified(sizes: list[int], seed: int) -> None:
    block = make.block(sized_events(sizes, seed))
    before = bytes(block.data)
    assert BlockVerifier().verify(block.data, block.packets) is None
    assert block.data == before


@given(SIZES, st.integers(0, 2**31), st.data())
def test_verify_returns_first_corrupt_event(sizes: list[int], seed: int, data: st.DataObject) -> None:
    block = make.block(sized_events(sizes, seed))
    wrong = data.draw(st.sets(st.integers(0, len(sizes) - 1), min_size=1, max_size=3))
    for row in wrong:
        at = int(block.events.start[row]) + data.draw(st.integers(0, sizes[row] - 1))
        block.data[at] ^= data.draw(st.integers(1, 255))
    before = bytes(block.data)
    assert BlockVerifier().verify(block.data, block.packets) == block.events.start[min(wrong)]
    assert block.data == before


@pytest.mark.parametrize("cut", range(7))
def test_events_of_several_packets_are_verified_packet_by_packet(cut: int) -> None:
    block = make.block(sized_events([40, MAX_PACKET - 1, 2 * MAX_PACKET - 1, 50], 1))
    assert len(block.packets) == 7
    verifier = BlockVerifier()
    assert verifier.verify(block.data, block.packets[:cut]) is None
    assert verifier.verify(block.data, block.packets[cut:]) is None


def test_corrupt_multi_packet_event_is_reported_at_last_packet() -> None:
    block = make.block(sized_events([2 * MAX_PACKET + 100, 50], 2))
    block.data[MAX_PACKET + 1000] ^= 1
    verifier = BlockVerifier()
    assert verifier.verify(block.data, block.packets[:2]) is None
    assert verifier.verify(block.data, block.packets[2:]) == int(block.packets[2]) - CONTINUATION


def test_corrupt_small_event_next_to_large_one_is_detected() -> None:
    block = make.block(sized_events([50, MAX_PACKET + 100, 60, 70], 3))
    block.data[int(block.events.start[2]) + 30] ^= 8
    assert BlockVerifier().verify(block.data, block.packets) == block.events.start[2]


def test_event_without_its_first_packet_is_not_verified() -> None:
    block = make.block(sized_events([MAX_PACKET + 100, 50], 4))
    assert BlockVerifier().verify(block.data, block.packets[1:]) is None


def test_reset_discards_incomplete_event() -> None:
    block = make.block(sized_events([MAX_PACKET + 100, 50], 5))
    verifier = BlockVerifier()
    block.data[100] ^= 1
    assert verifier.verify(block.data, block.packets[:1]) is None
    verifier.reset()
    assert verifier.verify(block.data, block.packets[1:]) is None


def test_sequence_bytes_do_not_matter() -> None:
    block = make.block(sized_events([50] * 10, 6))
    for number, packet in enumerate(block.packets.tolist()):
        block.data[packet + 3] = number
    before = bytes(block.data)
    assert BlockVerifier().verify(block.data, block.packets) is None
    assert block.data == before


def test_read_only_buffer_is_rejected() -> None:
    data = bytes(make.stream(sized_events([50], 7)))
    packets, _ = packet_offsets(data, 0, len(data))
    with pytest.raises(ValueError, match="writable"):
        BlockVerifier().verify(memoryview(data), packets)


def test_non_adjacent_packets_raise_value_error() -> None:
    block = make.block(sized_events([50, 60, 70], 8))
    with pytest.raises(ValueError, match="adjacent"):
        BlockVerifier().verify(block.data, block.packets[[0, 2]])


def test_empty_block_is_valid() -> None:
    assert BlockVerifier().verify(bytearray(), np.zeros(0, dtype=np.uint32)) is None


def test_with_checksum_produces_valid_crc() -> None:
    assert has_valid_crc(with_checksum(bytes(27)))
    assert not has_valid_crc(bytes(27))
    assert not has_valid_crc(b"\0\0\0\0")


def test_algorithm_numbers_match_server_values() -> None:
    assert [int(algorithm) for algorithm in ChecksumAlgorithm] == [0, 1, 255]


@given(SIZES, st.integers(0, 2**31), st.integers(0, 500), st.binary(max_size=20))
def test_crc_assuming_valid_matches_crc32_of_valid_events(
    sizes: list[int], seed: int, least: int, before: bytes
) -> None:
    block = make.block(sized_events(sizes, seed))
    data, start = before + block.data, zlib.crc32(b"begun")
    at = block.packets.astype(np.int64) + len(before)
    found = crc_assuming_valid(data, at, len(data), start, min_skip=least)
    assert found == zlib.crc32(block.data, start)


@given(SIZES, st.integers(0, 2**31), st.data())
def test_crc_assuming_valid_differs_for_corrupt_event(sizes: list[int], seed: int, draw: st.DataObject) -> None:
    events = sized_events(sizes, seed)
    block = make.block(events)
    at = block.packets.astype(np.int64)
    i = draw.draw(st.integers(0, len(events) - 1))
    wrong = int(at[i]) + 5 + draw.draw(st.integers(0, len(events[i]) - 1))
    block.data[wrong] ^= draw.draw(st.integers(1, 255))
    assert crc_assuming_valid(block.data, at, len(block.data)) != zlib.crc32(block.data)


def test_crc_assuming_valid_rejects_too_short_packet() -> None:
    with pytest.raises(ValueError, match="at least 5 bytes, found one of 4"):
        crc_assuming_valid(b"\x01\0\0\0\0\0\0\0\0", np.array([0, 5]), 9)
