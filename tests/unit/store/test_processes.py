"""One process writes while others read, as the serve workers do."""

import multiprocessing
import time
from multiprocessing.connection import Connection
from pathlib import Path

import numpy as np
from unit.store.samples import CANCEL, Source, append, event, executed, new_log, write

from kingbus_node.store.errors import PurgedError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader

TRANSACTIONS = 1500


def _follow(directory: Path, pipe: Connection) -> None:
    """Read and check the whole log while it is being written, and send back the result."""
    reader = LogReader(directory)
    cursor, expected, count, position = reader.cursor(1), 1, 0, 4
    deadline = time.monotonic() + 120
    pipe.send("ready")
    while count < TRANSACTIONS:
        block = cursor.read(65536)
        if block is None:
            assert time.monotonic() < deadline, f"only {count} transactions came"
            if reader.visible_index >= expected:
                expected = reader.state().index + 1  # replays entries while the writer continues
            continue
        deadline = time.monotonic() + 120
        data = np.frombuffer(block.data, np.uint8)
        visible = reader.visible_index
        assert block.last_index <= visible
        if block.starts_file:
            position = 4
        for offset in block.packets.tolist():
            size = int.from_bytes(data[offset + 14 : offset + 18].tobytes(), "little")
            fill = bytes([97 + (position + size) % 26])
            assert data[offset + 5 : offset + 5 + size].tobytes() == event(position, size, fill)
            position += size
        count += int((block.records["flags"] & 0x0E == 2).sum())
    pipe.send((count, str(reader.state().executed), [info.end_pos for info in reader.files()]))


def test_reader_processes_see_only_whole_transactions(tmp_path: Path) -> None:
    """Readers get the exact bytes, and never a transaction that is later cancelled."""
    context = multiprocessing.get_context("spawn")
    log, source = new_log(tmp_path, segment_bytes=32 << 10)
    followers = []
    for _ in range(2):
        parent, child = context.Pipe()
        process = context.Process(target=_follow, args=(tmp_path, child))
        process.start()
        child.close()
        followers.append((process, parent))
    for _, pipe in followers:
        assert pipe.poll(60)
        assert pipe.recv() == "ready"
    while source.number < TRANSACTIONS:
        number = source.number
        if number % 7 == 3:
            position = source.position
            write(log, source.fragment(first=True), source.fragment((3000,)), source.fragment())
            write(log, CANCEL)
            source.position, source.number = position, number
        if number % 11 == 5:
            append(log, [source.fragment(first=True), source.fragment((3000,))], 1)
            log.commit(log.last_index)
            write(log, source.fragment(last=True))
        if number % 50 == 49:
            write(log, source.end_of_file(), source.file())
        remaining = TRANSACTIONS - source.number
        write(log, *(source.transaction((79, 100 + n, 31)) for n in range(min(3, remaining))))
    ends = [info.end_pos for info in LogReader(tmp_path).files()]
    for process, pipe in followers:
        assert pipe.poll(120)
        count, gtids, files = pipe.recv()
        assert (count, gtids) == (TRANSACTIONS, executed(TRANSACTIONS))
        assert files == ends
        process.join(30)
        assert process.exitcode == 0
        pipe.close()
    log.close()


def _read_until_purged(directory: Path, pipe: Connection) -> None:
    reader = LogReader(directory)
    cursor = reader.cursor(1)
    block = cursor.read(65536)
    pipe.send(None if block is None else block.last_index)
    pipe.recv()
    try:
        while cursor.read(65536) is not None:
            continue
        pipe.send("the end")
    except PurgedError as error:
        pipe.send(str(error))
    oldest = reader.oldest_file()
    pipe.send(None if oldest is None else oldest.id)


def test_purge_by_another_process_raises_purged_error(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, segment_bytes=4096, transactions=100)
    write(log, source.end_of_file(), source.file(), source.transaction())
    context = multiprocessing.get_context("spawn")
    parent, child = context.Pipe()
    process = context.Process(target=_read_until_purged, args=(tmp_path, child))
    process.start()
    assert parent.poll(60)
    assert parent.recv() >= 2
    write(log, log.purge_entry(2))
    parent.send("go")
    assert parent.poll(60)
    assert "was purged: the oldest retained is" in parent.recv()
    assert parent.recv() == 2
    process.join(30)
    assert process.exitcode == 0
    log.close()


def test_reader_sees_writes_after_log_is_reopened(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, transactions=5)
    log.close()
    log = Log.open(tmp_path)
    reader = LogReader(tmp_path)
    again = Source()
    again.file_id, again.position, again.number = 1, source.position, 5
    write(log, again.transaction())
    assert str(reader.state().executed) == executed(6)
    log.close()
