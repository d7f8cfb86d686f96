"""Cursors that share verified runs return the same as cursors that read alone, and never anything corrupt."""

import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import zip_longest
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.store.histories import check_block, generated_log, plans
from unit.store.samples import examples, new_log, read_all, write

from kingbus_node.store import cursor as cursor_module
from kingbus_node.store.cursor import Cursor
from kingbus_node.store.entry import HEADER_SIZE
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.index import RECORD_SIZE, from_bytes, is_intact
from kingbus_node.store.reader import LogReader
from kingbus_node.store.segment import log_path
from kingbus_node.store.shared_runs import SharedRuns


def sharing(reader: LogReader, shared: SharedRuns, index: int = 1, offset: int = 0) -> Cursor:
    cursor = reader.cursor(index, offset)
    cursor.shared = shared
    return cursor


def blocks(cursor: Cursor, max_bytes: int = 65536) -> Iterator[bytes]:
    """Yield the cursor's blocks. Check each, and then overwrite and recycle it, as a dump may."""
    while (block := cursor.read(max_bytes)) is not None:
        check_block(block)
        assert len(block.data) <= max_bytes
        assert block.payload_start or block.position == block.records[0]["start_pos"]
        data = bytes(block.data)
        block.data[:] = bytes(len(data))
        cursor.recycle_block()
        yield data


def flip(path: Path, at: int) -> None:
    with path.open("r+b", buffering=0) as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] ^ 1]), at)


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[LogReader]:
    """Yield a reader of 2,000 transactions of different sizes, each an entry, in several segments."""
    log, source = new_log(tmp_path, segment_bytes=300_000)
    write(log, *(source.transaction([79, *[19 + number % 700] * (number % 3)]) for number in range(2000)))
    log.close()
    reader = LogReader(tmp_path)
    yield reader
    reader.close()


@pytest.mark.fuzz
@examples(4)
@given(plans, st.sampled_from([20_000, 1 << 20]), st.data())
def test_cursors_that_take_turns_each_get_all_events_from_their_start(
    plan: list[tuple[str, int]], segment_bytes: int, data: st.DataObject
) -> None:
    with generated_log(plan, segment_bytes) as (directory, history), pytest.MonkeyPatch.context() as patch:
        patch.setattr(cursor_module, "_SMALL", 1 << 30)
        patch.setattr(cursor_module, "_CHUNK", 3000)
        reader, shared = LogReader(directory), SharedRuns(lambda: True, min_run_bytes=0)
        streams, expected = [], []
        for _ in range(4):
            number = data.draw(st.integers(0, len(history.served) - 1))
            index, entry = history.served[number]
            offset = data.draw(st.sampled_from([0, 0, int(entry.packets[-1])]))
            streams.append(blocks(sharing(reader, shared, index, offset), data.draw(st.sampled_from([65536, 1 << 20]))))
            expected.append(b"".join(bytes(later.payload) for _, later in history.served[number:])[offset:])
        turns = list(zip_longest(*streams, fillvalue=b""))
        assert [b"".join(got) for got in zip(*turns, strict=True)] == expected


def test_cursors_in_threads_get_the_same_bytes_within_the_memory_limit(reader: LogReader, tmp_path: Path) -> None:
    shared, together = SharedRuns(lambda: True, max_bytes=300_000, min_run_bytes=0), threading.Barrier(8, timeout=60)

    def read(number: int) -> bytes:
        together.wait()
        got = b""
        for block in blocks(sharing(reader, shared), 65536 + 20_000 * number):
            got += block
            assert shared.size <= 300_000
        return got

    with ThreadPoolExecutor(8) as pool:
        assert set(pool.map(read, range(8))) == {read_all(tmp_path)}
    assert shared.size > 0


def test_follower_gets_the_verified_copy_until_it_expires(reader: LogReader, tmp_path: Path) -> None:
    shared = SharedRuns(lambda: True, min_run_bytes=0)
    intact = b"".join(blocks(sharing(reader, shared), 1 << 20))
    flip(log_path(tmp_path, 1), int(reader.cursor(500).read(65536).records[0]["offset"]) + HEADER_SIZE + 70)
    shared.expire(3600)
    assert b"".join(blocks(sharing(reader, shared))) == intact
    shared.expire(0)
    assert shared.size == 0
    for _ in range(2):  # the first failure leaves nothing corrupt behind for the second
        with pytest.raises(CorruptLogError, match="entry 500 "):
            list(blocks(sharing(reader, shared)))


def test_full_memory_keeps_the_run_that_a_cursor_needs_next(reader: LogReader) -> None:
    shared = SharedRuns(lambda: True, max_bytes=200_000, min_run_bytes=0)
    follower = sharing(reader, shared, 10)
    follower.read(65536)
    assert not follower.is_next_shared
    list(blocks(sharing(reader, shared, follower.next_index)))
    assert follower.is_next_shared

    follower.close()
    later = sharing(reader, shared, 1000)
    later.read(65536)
    list(blocks(sharing(reader, shared, later.next_index)))
    assert later.is_next_shared


def test_buffer_is_reused_only_after_it_is_recycled(reader: LogReader) -> None:
    first = reader.cursor(10)
    held = first.read(100_000).data
    expected = bytes(held)
    list(blocks(reader.cursor(300), 100_000))
    assert held == expected

    first.recycle_block()
    reused = reader.cursor(300).read(100_000).data
    assert reused.obj is held.obj
    expected = bytes(reused)
    first.recycle_block()
    first.read(100_000)
    assert reused == expected


@pytest.mark.parametrize("sizes", [[50], [50, 51], [50, 100, 150], [19, 20, 300, 9000]])
def test_copying_small_entries_equals_reading_them_in_place(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sizes: list[int]
) -> None:
    log, source = new_log(tmp_path)
    write(log, *(source.transaction([size] * (1 + size % 3)) for size in sizes * 20))
    log.close()
    monkeypatch.setattr(cursor_module, "_CHUNK", 1000)
    results = []
    for small in (0, 1 << 30):
        monkeypatch.setattr(cursor_module, "_SMALL", small)
        block = LogReader(tmp_path).cursor(3).read(1 << 20)
        results.append((bytes(block.data), block.packets.tolist()))
    assert results[0] == results[1]


def test_corrupt_index_record_is_detected_alone_as_in_a_batch(reader: LogReader) -> None:
    stored = reader.cursor(10).read(65536).records[:2].tobytes()
    for count in (1, 2):
        assert is_intact(from_bytes(stored)[:count], 10)
        assert not is_intact(from_bytes(stored)[:count], 11)
        for bit in range(8 * RECORD_SIZE):
            corrupt = bytearray(stored)
            corrupt[bit // 8] ^= 1 << bit % 8
            assert not is_intact(from_bytes(corrupt)[:count], 10)


def test_nothing_is_kept_without_another_reader(reader: LogReader) -> None:
    shared = SharedRuns(lambda: False, min_run_bytes=0)
    assert list(blocks(sharing(reader, shared)))
    assert shared.size == 0


@pytest.mark.parametrize(("copying", "chunk"), [(True, 1 << 20), (True, 400), (False, 1 << 20)])
def test_a_flipped_bit_anywhere_in_a_body_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, copying: bool, chunk: int
) -> None:
    monkeypatch.setattr(cursor_module, "_CHUNK", chunk)
    monkeypatch.setattr(cursor_module, "_SMALL", 1 << 30 if copying else 0)
    log, source = new_log(tmp_path)
    write(log, *(source.transaction([19, 20]) for _ in range(3)))
    log.close()
    reader, shared, path = LogReader(tmp_path), SharedRuns(lambda: True, min_run_bytes=0), log_path(tmp_path, 1)
    records = reader.cursor(3).read(65536).records
    starts = records["offset"].tolist()
    for index, start in zip(records["index"].tolist(), starts, strict=True):
        magic_crc_and_index = [*range(4), *range(8, 12), *range(16, 24)]
        for at in (*magic_crc_and_index, *range(HEADER_SIZE, starts[1] - starts[0])):
            flip(path, start + at)
            with pytest.raises(CorruptLogError, match=f"entry {index}"):
                sharing(reader, shared, 3).read(65536)
            flip(path, start + at)
    assert shared.size == 0
