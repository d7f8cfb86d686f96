"""Readers: blocks, source files, positions, GTID sets, following a writer."""

import threading
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.store.histories import check_block, generated_log, plans, within
from unit.store.samples import MAX_PACKET, NOOP, UUID, append, examples, executed, new_log, write

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.store import cursor as cursor_module
from kingbus_node.store import log as log_module
from kingbus_node.store.entry import CONTINUATION, NO_META, OFFSET_MASK, Flag
from kingbus_node.store.errors import (
    CorruptLogError,
    LogClosedError,
    PositionInsideEventError,
    PositionPastEndError,
    PositionSkippedError,
    PurgedError,
    StoreError,
    UnknownFileError,
)
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.store.segment import list_segments, log_path


@pytest.mark.fuzz
@examples(3)
@given(plans, st.sampled_from([4096, 20_000, 1 << 20]), st.sampled_from([65536, 66_000, 1 << 20]), st.booleans())
def test_cursor_returns_every_committed_event_once_in_order(
    plan: list[tuple[str, int]], segment_bytes: int, max_bytes: int, gather: bool
) -> None:
    with generated_log(plan, segment_bytes) as (directory, history), pytest.MonkeyPatch.context() as patch:
        patch.setattr(cursor_module, "_SMALL", 1 << 30 if gather else 0)
        cursor = LogReader(directory).cursor(1)
        data = bytearray()
        packets: list[int] = []
        continuation: list[bool] = []
        indexes: list[int] = []
        starts = 0
        while (block := cursor.read(max_bytes)) is not None:
            assert len(block.data) <= max_bytes
            check_block(block)
            starts += block.starts_file
            assert block.starts_file == (block.payload_start == 0 and bool(block.records["flags"][0] & Flag.FILE_START))
            packets += (block.packets + len(data)).tolist()
            continuation += block.continuation.tolist()
            indexes += [n for n in block.records["index"].tolist() if n not in indexes[-1:]]
            data += block.data
            block.data[:1] = b"!"  # the buffer is writable
        assert bytes(data) == b"".join(bytes(entry.payload) for _, entry in history.served)
        assert indexes == [index for index, _ in history.served]
        assert starts == history.source.file_id
        expected: list[int] = []
        at = 0
        for _, entry in history.served:
            expected += (at + (entry.packets & OFFSET_MASK).astype(np.int64)).tolist()
            at += len(entry.payload)
        assert packets == expected
        assert continuation == [bool(p >= CONTINUATION) for _, entry in history.served for p in entry.packets]


@pytest.mark.fuzz
@examples(5)
@given(plans, st.sampled_from([4096, 1 << 20]))
def test_every_event_is_found_by_file_and_position(plan: list[tuple[str, int]], segment_bytes: int) -> None:
    with generated_log(plan, segment_bytes) as (directory, history):
        reader = LogReader(directory)
        starts: dict[int, list[int]] = {}
        for index, entry in history.served:
            for packet in entry.packets.tolist():
                size = int.from_bytes(bytes(entry.payload[packet + 14 : packet + 18]), "little")
                end = int.from_bytes(bytes(entry.payload[packet + 18 : packet + 22]), "little")
                assert reader.locate(entry.file_id, end - size) == (index, packet)
                starts.setdefault(entry.file_id, []).append(end - size)
        for file_id, end in history.ends.items():
            index, offset = reader.locate(file_id, end)
            assert offset == 0
            following = next((info for info in reader.files() if info.id == file_id + 1), None)
            assert index == (history.log.last_index + 1 if following is None else following.start_index)
            with pytest.raises(PositionPastEndError):
                reader.locate(file_id, end + 1)
            for position in {4 + 1, end - 1, starts[file_id][-1] + 3}:
                with pytest.raises(PositionInsideEventError) as caught:
                    reader.locate(file_id, position)
                assert caught.value.event_start == max(s for s in starts[file_id] if s < position)


@pytest.mark.fuzz
@examples(5)
@given(plans, st.data())
def test_cursor_from_position_returns_all_later_events(plan: list[tuple[str, int]], data: st.DataObject) -> None:
    with generated_log(plan, 4096) as (directory, history):
        reader = LogReader(directory)
        number = data.draw(st.integers(0, len(history.served) - 1))
        index, entry = history.served[number]
        packet = data.draw(st.sampled_from(entry.packets.tolist()))
        cursor = reader.cursor(index, packet)
        got = bytearray()
        first = True
        while (block := cursor.read(65536)) is not None:
            check_block(block)
            if first:
                assert (block.payload_start, block.starts_file) == (packet, packet == 0 and bool(entry.flags & 4))
            first = False
            got += block.data
        expected = b"".join(bytes(e.payload) for _, e in history.served[number:])
        assert bytes(got) == expected[packet:]


@pytest.mark.fuzz
@examples(5)
@given(plans, st.sampled_from([4096, 20_000]))
def test_files_and_their_executed_sets(plan: list[tuple[str, int]], segment_bytes: int) -> None:
    with generated_log(plan, segment_bytes) as (directory, history):
        reader = LogReader(directory)
        files = list(reader.files())
        assert [info.id for info in files] == list(range(1, history.source.file_id + 1))
        assert {info.id: info.end_pos for info in files} == history.ends
        for info in files:
            assert reader.file(info.id) == info
            assert reader.file_by_name(info.name) == info
            assert str(reader.executed_at_file_start(info.id)) == executed(history.executed_at[info.id])
        for count in range(history.source.number + 1):
            have = GtidSet.parse(executed(count))
            found = reader.newest_file_where(partial(within, have))
            assert found is not None
            assert found.id == max(n for n, before in history.executed_at.items() if before <= count)
        assert reader.newest_file_where(lambda _: False) is None
        assert str(reader.state().executed) == executed(history.source.number)


def test_large_event_chunks_never_split_a_header(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, segment_bytes=1 << 20)
    sizes = (40, 0xFFFFFF - 1, 50)
    entry = source.transaction(sizes)
    write(log, entry, source.transaction())
    whole = bytes(entry.payload)
    for max_bytes in (65536, 1 << 20, (1 << 20) + 1, 0xFFFFFF + 4 + 45, 0xFFFFFF + 4 + 45 + 2):
        cursor = LogReader(tmp_path).cursor(3)
        data, packets, complete = bytearray(), [], []
        while len(data) < len(whole):
            block = cursor.read(max_bytes)
            assert block is not None
            assert len(block.data) <= max_bytes
            check_block(block)
            assert block.payload_start == len(data)
            before = (entry.packets & OFFSET_MASK) < len(data)
            starts = before & (entry.packets < CONTINUATION)
            assert block.position == entry.start_pos + len(data) - 4 * before.sum() - starts.sum()
            packets += (block.packets + len(data)).tolist()
            complete.append(block.complete)
            data += block.data
        assert bytes(data) == whole
        assert packets == (entry.packets & OFFSET_MASK).tolist()
        assert complete == [False] * (len(complete) - 1) + [True]
        assert cursor.next_index == 4
        assert cursor.read(max_bytes) is not None
        assert cursor.read(max_bytes) is None
    log.close()


def test_locate_finds_events_with_zero_log_pos(tmp_path: Path) -> None:
    """MariaDB 11.8 and newer leave log_pos at 0 inside transactions, and one entry holds many of those."""
    log, source = new_log(tmp_path)
    sizes = (42, 60, 50, 31) * 6
    start, entry = source.position, source.transaction(sizes)
    payload = bytearray(entry.payload)
    for number, packet in enumerate(entry.packets.tolist()):
        if number % 4 in (1, 2):
            payload[packet + 18 : packet + 22] = bytes(4)
    write(log, replace(entry, payload=bytes(payload)))
    reader = LogReader(tmp_path)
    for size, packet in zip(sizes, entry.packets.tolist(), strict=True):
        assert reader.locate(1, start) == (3, packet)
        with pytest.raises(PositionInsideEventError) as caught:
            reader.locate(1, start + size - 1)
        assert caught.value.event_start == start
        start += size
    log.close()


def test_positions_beyond_4_gib_are_found(tmp_path: Path) -> None:
    log, source = new_log(tmp_path)
    source.position = (1 << 32) - 150
    entries = [source.transaction((79, 60, 31)), source.transaction((79, 60, 31))]
    write(log, *entries)
    reader = LogReader(tmp_path)
    assert reader.locate(1, (1 << 32) - 150) == (3, 0)
    assert reader.locate(1, (1 << 32) - 71) == (3, 84)
    assert reader.locate(1, (1 << 32) - 11) == (3, 149)
    assert reader.locate(1, (1 << 32) + 20) == (4, 0)
    assert reader.locate(1, (1 << 32) + 99) == (4, 84)
    with pytest.raises(PositionInsideEventError, match=f"{(1 << 32) - 11}"):
        reader.locate(1, 1 << 32)
    log.close()


def test_position_at_start_of_skipped_range_locates_next_event(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, transactions=1)
    edge = source.position
    reader = LogReader(tmp_path)
    assert reader.locate(1, edge) == (4, 0)
    source.position += 500
    write(log, NOOP, source.transaction((79, 60, 31)))
    assert reader.locate(1, edge) == (4, 0)
    assert reader.locate(1, edge + 500) == (5, 0)
    for position in (edge + 1, edge + 499):
        with pytest.raises(PositionSkippedError, match=f"ends at {edge}"):
            reader.locate(1, position)
    first, second = (block for block in iter(partial(reader.cursor(3).read, 1 << 20), None))
    assert (first.last_index, second.position) == (3, edge + 500)
    write(log, source.end_of_file(), source.file(), source.transaction())
    log.close()
    files = list(reader.files())
    assert [(info.size, info.end_pos) for info in files] == [(edge + 170 + 48, edge + 500 + 170 + 48), (368, 368)]
    (tmp_path / "files.cat").unlink()
    Log.open(tmp_path).close()
    assert list(LogReader(tmp_path).files()) == files


def test_position_inside_multi_entry_event_reports_event_start(tmp_path: Path) -> None:
    log, source = new_log(tmp_path)
    size = 2 * MAX_PACKET + 1000
    whole = source.transaction((79, size, 31))
    event_start = whole.start_pos + 79
    # Split as the source reader does: one packet per entry, and the last entry ends the transaction.
    cuts = [0, 84, *(84 + n * (MAX_PACKET + 4) for n in (1, 2)), len(whole.payload)]
    numbers = [0, 1, 2, 3, len(whole.packets)]
    positions = [whole.start_pos, event_start, *(event_start + n * MAX_PACKET - 1 for n in (1, 2)), whole.end_pos]
    entries = []
    for k in range(4):
        last = k == 3
        entries.append(
            replace(
                whole,
                flags=(Flag.FIRST if k == 0 else 0) | (Flag.LAST if last else 0),
                start_pos=positions[k],
                end_pos=positions[k + 1],
                meta=whole.meta if last else NO_META,
                packets=whole.packets[numbers[k] : numbers[k + 1]] - np.uint32(cuts[k]),
                payload=memoryview(whole.payload)[cuts[k] : cuts[k + 1]],
                transaction_count=1 if last else 0,
            )
        )
    write(log, *entries)
    reader = LogReader(tmp_path)
    assert reader.locate(1, event_start) == (4, 0)
    for position in (
        event_start + 1,
        event_start + MAX_PACKET + 5,
        event_start + 2 * MAX_PACKET,
        event_start + size - 1,
    ):
        with pytest.raises(PositionInsideEventError) as inside:
            reader.locate(1, position)
        assert inside.value.event_start == event_start
    index, offset = reader.locate(1, event_start + size)
    assert (index, bytes(entries[3].payload[offset : offset + 3])) == (6, b"\x20\0\0")
    log.close()


def test_new_log_is_empty(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        LogReader(tmp_path)
    log = Log.open(tmp_path)
    reader = LogReader(tmp_path)
    assert reader.state().index == 0
    assert list(reader.files()) == []
    assert (reader.oldest_file(), reader.current_file(), reader.file_by_name("x.1")) == (None, None, None)
    assert reader.newest_file_where(lambda _: True) is None
    assert reader.purged() is None
    assert reader.cursor(1).read(1 << 20) is None
    with pytest.raises(UnknownFileError):
        reader.locate(1, 4)
    log.close()


def test_file_by_name_after_basename_change(tmp_path: Path) -> None:
    log, source = new_log(tmp_path)
    names = ["binlog.000009", "mysql-bin.000010", "mysql-bin.000011", "plain", "mysql-bin.000012"]
    for name in names:
        write(log, source.end_of_file(), source.file(name))
    reader = LogReader(tmp_path)
    for number, name in enumerate(names, 2):
        info = reader.file_by_name(name)
        assert info is not None
        assert (info.id, info.name) == (number, name)
    assert reader.file_by_name("mysql-bin.000013") is None
    assert reader.file_by_name("mysql-bin.99999999999999999999") is None
    oldest = reader.oldest_file()
    assert oldest is not None
    assert oldest.name == "binlog.000001"
    assert reader.current_file() == reader.file(6)
    with pytest.raises(UnknownFileError):
        reader.file(7)
    with pytest.raises(UnknownFileError):
        reader.file(0)
    log.close()


def test_a_reader_follows_the_writer_into_new_segments(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, segment_bytes=4096)
    reader = LogReader(tmp_path)
    cursor = reader.cursor(1)
    seen = 0
    for _ in range(60):
        write(log, source.transaction((200, 300)))
        while (block := cursor.read(1 << 20)) is not None:
            seen += int((block.records["flags"] & 4 == 0).sum())
        assert seen == source.number
        assert str(reader.state().executed) == executed(source.number)
    assert len(list_segments(tmp_path)) > 5
    log.close()


def test_uncommitted_entries_and_open_transactions_are_not_read(tmp_path: Path) -> None:
    log, source = new_log(tmp_path)
    cursor = LogReader(tmp_path).cursor(3)
    append(log, [source.transaction()], 1)
    log.sync()
    assert cursor.read(1 << 20) is None
    log.commit(3)
    assert cursor.read(1 << 20) is not None
    write(log, source.fragment(first=True), source.fragment())
    assert cursor.read(1 << 20) is None
    write(log, source.fragment(last=True))
    block = cursor.read(1 << 20)
    assert block is not None
    assert block.records["index"].tolist() == [4, 5, 6]
    log.close()


def test_cursor_survives_purge_until_end_of_its_segment(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, segment_bytes=4096, transactions=3)
    reader = LogReader(tmp_path)
    cursor, late = reader.cursor(1), reader.cursor(1)
    block = cursor.read(65536)
    assert block is not None
    write(log, *(source.transaction((200, 300)) for _ in range(40)), source.end_of_file(), source.file())
    first_segment = log_path(tmp_path, 1)
    write(log, log.purge_entry(2))
    assert not first_segment.exists()
    seen = block.last_index
    block = cursor.read(65536)
    assert block is not None
    assert (int(block.records["index"][0]), 5 < block.last_index < 20) == (seen + 1, True)
    with pytest.raises(PurgedError, match="was purged: the oldest retained is"):
        cursor.read(65536)
    with pytest.raises(PurgedError):
        late.read(65536)
    log.close()


def test_idle_reader_closes_purged_segments(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, segment_bytes=4096, transactions=3)
    reader = LogReader(tmp_path)
    assert reader.state().executed
    log.on_drop = reader.close_purged
    write(log, *(source.transaction((200, 300)) for _ in range(40)), source.end_of_file(), source.file())
    assert open_deleted_files(tmp_path) == []
    write(log, log.purge_entry(2))
    assert not log_path(tmp_path, 1).exists()
    assert open_deleted_files(tmp_path) == []
    log.close()


def test_idle_reader_closes_segments_after_log_reset(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, segment_bytes=4096, transactions=3)
    reader = LogReader(tmp_path)
    log.on_drop = reader.close_purged
    write(log, *(source.transaction((200, 300)) for _ in range(40)))
    assert reader.state().executed
    state = log.state.copy()
    state.index += 100
    state.first_index, state.oldest_file = state.index + 1, state.file_id + 1
    log.reset(state)
    assert open_deleted_files(tmp_path) == []
    log.close()


def open_deleted_files(directory: Path) -> list[str]:
    """Return the log's deleted files that this process still has open."""
    links = [str(one.readlink()) for one in Path("/proc/self/fd").iterdir() if one.is_symlink()]
    return [link for link in links if link.startswith(str(directory)) and link.endswith("(deleted)")]


def test_cursor_detects_truncated_or_zeroed_segment(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, transactions=5)
    content = log_path(tmp_path, 1).read_bytes()
    reader = LogReader(tmp_path)
    log_path(tmp_path, 1).write_bytes(content[:-100])
    with pytest.raises(CorruptLogError, match="the file is truncated by"):
        reader.cursor(1).read(65536)
    log_path(tmp_path, 1).write_bytes(content[:700] + bytes(len(content) - 700))
    with pytest.raises(CorruptLogError, match="expected the header of entry"):
        reader.cursor(1).read(65536)
    assert source.number == 5
    log.close()


def test_invalid_arguments_and_use_after_close_are_rejected(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path, transactions=1)
    reader = LogReader(tmp_path)
    cursor = reader.cursor(1)
    with pytest.raises(ValueError, match="at least 65536"):
        cursor.read(1000)
    cursor.close()
    with pytest.raises(LogClosedError):
        cursor.read(65536)
    reader.close()
    with pytest.raises(LogClosedError):
        reader.state()
    with pytest.raises(LogClosedError):
        reader.cursor(1)
    with pytest.raises(StoreError):
        log.read(99)
    log.close()


def test_returned_state_is_not_changed_by_later_writes(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, transactions=1)
    reader = LogReader(tmp_path)
    state, again = reader.state(), reader.state()
    assert state is again
    write(log, source.transaction())
    assert str(state.executed) == executed(1)
    assert str(reader.state().executed) == executed(2)
    assert str(log.state.executed) == executed(2)
    log.close()


def test_executed_sets_are_exact_after_a_gap_and_a_second_uuid(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, transactions=2)
    source.number = 9
    write(log, source.transaction(), source.end_of_file(), source.file(), source.transaction())
    reader = LogReader(tmp_path)
    assert str(reader.executed_at_file_start(2)) == f"{UUID}:1-2:10"
    assert str(reader.executed_at_file_start(1)) == ""
    assert str(reader.state().executed) == f"{UUID}:1-2:10-11"
    log.close()


def test_state_after_resumes_from_earlier_state(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, segment_bytes=4096)
    write(log, *(source.transaction() for _ in range(40)), source.end_of_file(), source.file(), source.transaction())
    assert len(list_segments(tmp_path)) > 2
    reader = LogReader(tmp_path)
    for step in (1, 3, 20):
        state = None
        for index in range(1, log.last_index + 1, step):
            state = reader.state_after(index, state)
            assert state.to_json() == reader.state_after(index).to_json()
            assert state.index == index
    assert reader.state_after(3, reader.state_after(9)).index == 3
    write(log, log.purge_entry(2))
    with pytest.raises(PurgedError):
        reader.state_after(3)
    log.close()


def test_threads_share_one_reader_while_log_grows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_module, "SEGMENT_ENTRIES", 50)
    log, source = new_log(tmp_path)
    reader = LogReader(tmp_path)
    total = 600
    grown = threading.Event()
    failures: list[BaseException] = []
    results: list[int] = []

    def follow(work: int) -> None:
        try:
            cursor, seen = reader.cursor(1), 0
            while seen < total:
                block = cursor.read(65536)
                if block is None:
                    grown.wait(1)
                    continue
                seen += int((block.records["flags"] & 4 == 0).sum())
                if work % 2:
                    assert reader.state().index >= block.last_index
                    assert reader.locate(1, int(block.records["start_pos"][0])) == (int(block.records["index"][0]), 0)
            results.append(seen)
        except BaseException as error:  # noqa: BLE001 - passed to the test's thread
            failures.append(error)

    threads = [threading.Thread(target=follow, args=(n,)) for n in range(4)]
    for thread in threads:
        thread.start()
    for _ in range(total // 6):
        write(log, *(source.transaction((100, 300)) for _ in range(6)))
        grown.set()
        grown.clear()
    for thread in threads:
        thread.join(60)
    assert failures == []
    assert results == [total] * 4
    log.close()
