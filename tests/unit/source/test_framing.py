"""Framing gives the stored form of packets for any read size, with and without semi-sync."""

from collections.abc import Iterator, Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.binlogs.packets import packetize
from unit.source.harness import SEMI_SYNC
from unit.source.source_model import frame_with_prefix, stream

from kingbus_node.binlog.build import make_event
from kingbus_node.binlog.constants import MAX_PACKET, EventType
from kingbus_node.binlog.scan import CONTINUATION, OFFSET_MASK
from kingbus_node.dbserver.client.framing import Buffers, Framer
from kingbus_node.dbserver.errors import Disconnected, DumpError, StreamError


def event(size: int, filler: int = 0x55) -> bytes:
    """Build an event of `size` bytes."""
    return make_event(EventType.WRITE_ROWS, bytes([filler]) * (size - 19), server_id=1, checksum=False)


def received(framer: Framer, data: bytes, portions: Iterator[int], *, release: bool = True) -> tuple[bytes, list[int]]:
    """Return the framed packets in order, and which of them need an acknowledgement."""
    out = bytearray()
    acks: list[int] = []
    left = memoryview(data)
    count = 0
    while left:
        space = framer.free_space()
        size = min(len(space), len(left), next(portions))
        space[:size] = left[:size]
        left = left[size:]
        framer.received(size)
        frame = framer.frame()
        starts = [int(packet) & OFFSET_MASK for packet in frame.packets]
        for i, (start, end) in enumerate(zip(starts, [*starts[1:], frame.end], strict=False)):
            assert end == start + 4 + int.from_bytes(framer.buffer[start : start + 3], "little")
            if i in frame.acks:
                acks.append(count)
            count += int(frame.packets[i]) < CONTINUATION
        if starts:
            out += framer.buffer[starts[0] : frame.end]
        if release:
            framer.release([], framer.done)
    framer.check_end()
    return bytes(out), acks


def forever(portion: int) -> Iterator[int]:
    while True:
        yield portion


@SEMI_SYNC
@given(
    sizes=st.lists(st.integers(20, 500), max_size=40),
    portions=st.lists(st.integers(1, 700), min_size=1, max_size=10),
    wanted=st.sets(st.integers(0, 40)),
    release=st.booleans(),
)
def test_small_events_are_framed_in_stored_form(
    semi_sync: bool, sizes: list[int], portions: list[int], wanted: set[int], release: bool
) -> None:
    events = [event(size, i) for i, size in enumerate(sizes)]
    data = stream(events, semi_sync=semi_sync, wanted=[events[i] for i in wanted if i < len(events)])
    framer = Framer(semi_sync=semi_sync, buffers=Buffers(4096))
    out, acks = received(framer, data, cycle(portions), release=release)
    assert out == b"".join(packetize(event) for event in events)
    assert acks == (sorted(i for i in wanted if i < len(events)) if semi_sync else [])
    assert framer.done == framer._fill


@SEMI_SYNC
@pytest.mark.parametrize("extra", [-4, -3, -2, -1, 0, 1, 2, 3, MAX_PACKET - 1, MAX_PACKET, MAX_PACKET + 2])
@pytest.mark.parametrize("portion", [pytest.param(1 << 30, marks=pytest.mark.long), 5_000_011])
def test_events_near_max_packet_are_split_as_without_semi_sync(semi_sync: bool, extra: int, portion: int) -> None:
    events = [event(40), event(MAX_PACKET - 1 + extra, 7), event(41), event(42)]
    data = stream(events, semi_sync=semi_sync, wanted=[events[1], events[3]])
    framer = Framer(semi_sync=semi_sync)
    out, acks = received(framer, data, forever(portion))
    assert out == b"".join(packetize(event) for event in events)
    assert acks == ([1, 3] if semi_sync else [])


def test_a_semi_sync_event_of_many_packets_is_split_again_exactly() -> None:
    events = [event(MAX_PACKET * 5 + 100, 3), event(50)]
    framer = Framer(semi_sync=True)
    out, _ = received(framer, stream(events, semi_sync=True), forever(3_000_017))
    assert out == b"".join(packetize(event) for event in events)


def test_memory_is_bounded_by_a_packet_and_a_block() -> None:
    framer = Framer(semi_sync=False)
    data = packetize(event(MAX_PACKET * 4))
    biggest = 0
    left = memoryview(data)
    while left:
        space = framer.free_space()
        size = min(len(space), len(left), 1 << 20)
        space[:size] = left[:size]
        left = left[size:]
        framer.received(size)
        framer.frame()
        framer.release([], framer.done)
        biggest = max(biggest, len(framer.buffer))
    assert biggest < MAX_PACKET + (4 << 20)


def checksummed_event(size: int, filler: int) -> bytes:
    """Build an event of `size` bytes that ends in its CRC32."""
    return make_event(EventType.WRITE_ROWS, bytes([filler]) * (size - 23), server_id=1, checksum=True)


def is_verified(framer: Framer, data: bytes) -> bool:
    """Return whether the framer verifies the checksums of `data`, received in several portions."""
    left = memoryview(data)
    while left:
        space = framer.free_space()
        size = min(len(space), len(left), 20_000)
        space[:size], left = left[:size], left[size:]
        framer.received(size)
    return framer.frame().verified


BIG = [checksummed_event(17_000 + 1000 * i, i) for i in range(5)]


@SEMI_SYNC
def test_large_events_are_verified_on_arrival_after_first_frame(semi_sync: bool) -> None:
    framer = Framer(semi_sync=semi_sync)
    data = stream(BIG, semi_sync=semi_sync)
    half = len(data) - 5000  # the last event is incomplete when the others are framed
    assert [is_verified(framer, data), is_verified(framer, data[:half]), is_verified(framer, data[half:])] == [
        False,
        True,
        True,
    ]


@SEMI_SYNC
@pytest.mark.parametrize("portion", [7001, 1 << 30])
def test_large_events_are_framed_in_stored_form(semi_sync: bool, portion: int) -> None:
    data = stream(BIG, semi_sync=semi_sync, wanted=[BIG[1], BIG[4]])
    out, acks = received(Framer(semi_sync=semi_sync, buffers=Buffers(4096)), data, forever(portion))
    assert out == b"".join(packetize(one) for one in BIG)
    assert acks == ([1, 4] if semi_sync else [])


@SEMI_SYNC
@pytest.mark.parametrize("at", [30, 17_000, 50_000, -1])
def test_corrupt_large_event_is_not_marked_verified(semi_sync: bool, at: int) -> None:
    framer = Framer(semi_sync=semi_sync)
    data = bytearray(stream(BIG, semi_sync=semi_sync))
    is_verified(framer, bytes(data))
    data[at] ^= 1
    assert not is_verified(framer, bytes(data))


@SEMI_SYNC
def test_events_without_checksums_are_never_marked_verified(semi_sync: bool) -> None:
    framer = Framer(semi_sync=semi_sync)
    data = stream([event(len(one)) for one in BIG], semi_sync=semi_sync)
    assert not any(is_verified(framer, data) for _ in range(3))


@SEMI_SYNC
def test_frame_with_multi_packet_event_is_not_marked_verified(semi_sync: bool) -> None:
    framer = Framer(semi_sync=semi_sync)
    data = stream(BIG, semi_sync=semi_sync)
    long = stream([*BIG, checksummed_event(MAX_PACKET + 5, 9)], semi_sync=semi_sync)
    assert [
        is_verified(framer, data),
        is_verified(framer, data),
        is_verified(framer, long),
        is_verified(framer, data),
    ] == [
        False,
        True,
        False,
        True,
    ]


@SEMI_SYNC
def test_small_events_are_not_verified_on_arrival(semi_sync: bool) -> None:
    framer = Framer(semi_sync=semi_sync)
    data = stream([checksummed_event(100, i) for i in range(250)], semi_sync=semi_sync)
    assert not any(is_verified(framer, data) for _ in range(2))


def test_released_views_are_never_overwritten() -> None:
    framer = Framer(semi_sync=False)
    events = [event(100_000, i) for i in range(10)]
    views: list[memoryview] = []
    for one in events * 3:
        received(framer, packetize(one), forever(1 << 20), release=False)
        if framer.done > 200_000:
            views += framer.release([(0, framer.done)], framer.done)
    assert b"".join(views) == b"".join(packetize(one) for one in events * 3)[: sum(map(len, views))]
    assert all(view.readonly for view in views)


def test_only_unreferenced_buffers_are_reused() -> None:
    buffers = Buffers(8192)
    first = buffers.get(1)
    first[0] = 7
    view = first[:10]
    del first
    second = buffers.get(1)
    second[0] = 8
    assert view[0] == 7
    del view
    assert buffers.get(1)[0] == 7  # the first buffer's memory is reused without clearing


def test_error_packet_after_events_raises_dump_error() -> None:
    framer = Framer(semi_sync=False)
    payload = b"\xff\xd4\x04#HY000Could not find"
    data = packetize(event(50)) + len(payload).to_bytes(3, "little") + b"\x02" + payload
    with pytest.raises(DumpError) as info:
        received(framer, data, forever(7))
    assert (info.value.code, info.value.sqlstate, info.value.text) == (1236, "HY000", "Could not find")


def test_eof_packet_raises_disconnected() -> None:
    with pytest.raises(Disconnected):
        received(Framer(semi_sync=True), b"\x05\0\0\x01\xfe\0\0\x02\0", forever(100))


@pytest.mark.parametrize(
    "payload", [b"\x01abc" * 10, b"\xfe" * 30, b"\xff"], ids=["another status", "long EOF", "cut ERR"]
)
def test_malformed_packet_raises_stream_error(payload: bytes) -> None:
    data = len(payload).to_bytes(3, "little") + b"\x01" + payload
    with pytest.raises(StreamError):
        received(Framer(semi_sync=False), data, forever(1 << 20))


@pytest.mark.parametrize(
    "payload",
    [b"\0" + event(60), b"\0\xef\x02" + event(60), b"\0\xef", b"\0\xef\0"],
    ids=["no prefix", "another flag", "cut", "nothing behind"],
)
def test_a_semi_sync_stream_without_its_prefix_is_refused(payload: bytes) -> None:
    data = len(payload).to_bytes(3, "little") + b"\x01" + payload
    with pytest.raises(StreamError):
        received(Framer(semi_sync=True), data, forever(1 << 20))


def test_a_long_semi_sync_event_with_a_short_size_field_is_refused() -> None:
    wrong_size = bytearray(frame_with_prefix(event(MAX_PACKET), wants_ack=False))
    wrong_size[4 + 3 + 9 : 4 + 3 + 13] = (500).to_bytes(4, "little")
    with pytest.raises(StreamError):
        received(Framer(semi_sync=True), bytes(wrong_size), forever(1 << 30))


def cycle(portions: Sequence[int]) -> Iterator[int]:
    while True:
        yield from portions


def test_append_takes_more_bytes_than_the_buffer_has() -> None:
    framer, data = Framer(semi_sync=False, buffers=Buffers(4096)), (b"\x04\0\0\0" + bytes(4)) * 100_000
    framer.append(data)
    assert framer.buffer[: len(data)] == data
