"""Opening a log after a crash, a torn write, a disk failure or corruption."""

import errno
import multiprocessing
import os
import shutil
import signal
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.store.kills import abandon, finishes_before_kill, no_space
from unit.store.samples import CANCEL, NOOP, Source, append, examples, executed, new_log, read_all, scratch, write

from kingbus_node.retention.planner import PurgePlanner
from kingbus_node.store import active as active_module
from kingbus_node.store import catalogue as catalogue_module
from kingbus_node.store import commits as commits_module
from kingbus_node.store import durable
from kingbus_node.store import log as log_module
from kingbus_node.store import marks as marks_module
from kingbus_node.store.durable import HardState
from kingbus_node.store.entry import HEADER_SIZE
from kingbus_node.store.errors import CorruptLogError, FormatVersionError, LogFailedError, LogFullError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.store.segment import index_path, list_segments, log_path


def boundaries(log: Log) -> list[int]:
    """Return the end offsets of the newest segment's header block and entries."""
    segment = log._segments.open(log._segments.newest)
    ends = [segment.header().data_start]
    entries = log._segments.entries(segment.first_index, log.last_index)
    ends += [located.offset + located.header.size for located, _ in entries]
    return ends


@pytest.mark.fuzz
@examples(3)
@given(st.data())
def test_torn_tail_is_truncated_to_longest_intact_prefix(data: st.DataObject) -> None:
    """After a machine crash, any part of the unsynced region may be missing or hold arbitrary bytes."""
    with scratch() as directory:
        log, source = new_log(directory, transactions=data.draw(st.integers(0, 3)))
        synced = log.last_index
        append(log, [source.transaction((30, 30 + n)) for n in range(data.draw(st.integers(1, 6)))], 1)
        ends = boundaries(log)
        path = log_path(directory, 1)
        abandon(log)
        content = bytearray(path.read_bytes())
        durable_end = ends[synced]
        keep = data.draw(st.integers(durable_end, len(content)))
        content = content[:keep]
        first_bad = keep
        for _ in range(data.draw(st.integers(0, 3))):
            if keep > durable_end:
                at = data.draw(st.integers(durable_end, keep - 1))
                size = data.draw(st.integers(1, keep - at))
                junk = data.draw(st.sampled_from([bytes(size), b"\xff" * size, content[:size]]))
                if content[at : at + size] != junk:
                    changed = next(n for n in range(size) if content[at + n] != junk[n])
                    first_bad = min(first_bad, at + changed)
                content[at : at + size] = junk
        path.write_bytes(content)
        expected = max(n for n, end in enumerate(ends) if end <= first_bad)
        log = Log.open(directory)
        assert log.last_index >= expected
        if log.last_index > expected:  # the junk happened to equal the original bytes
            assert bytes(content[: ends[log.last_index]]) == path.read_bytes()
        assert path.stat().st_size == ends[log.last_index]
        number = log.last_index - 2
        assert str(log.tail_state.executed) == executed(number)
        source = Source()
        source.file()
        source.file_id, source.position, source.number = 1, log.tail_state.end_pos, number
        write(log, source.transaction())
        log.close()
        log = Log.open(directory)
        assert str(log.state.executed) == executed(number + 1)
        log.close()


@pytest.mark.fuzz
@examples(3)
@given(st.data())
def test_corruption_below_durable_mark_is_reported_not_truncated(data: st.DataObject) -> None:
    """If a durable byte changes, opening the log or reading that entry reports it. Nothing is lost silently."""
    with scratch() as directory:
        log, _ = new_log(directory, transactions=5)
        ends = boundaries(log)
        before = [bytes(log.read(index).payload) for index in range(1, 8)]
        log.close()
        path = log_path(directory, 1)
        content = bytearray(path.read_bytes())
        at = data.draw(st.integers(0, len(content) - 1))
        content[at] ^= data.draw(st.integers(1, 255))
        path.write_bytes(content)
        bad = next(n for n, end in enumerate(ends) if at < end)
        try:
            log = Log.open(directory)
        except (CorruptLogError, FormatVersionError) as error:
            refused = str(error)
        else:
            refused = ""
        if refused:
            assert str(path) in refused
            return
        try:
            for index in range(1, 8):
                if index == bad:
                    with pytest.raises(CorruptLogError, match=path.name):
                        log.read(index)
                else:
                    assert bytes(log.read(index).payload) == before[index - 1]
        finally:
            log.close()


def test_open_rejects_file_shorter_than_durable_mark(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path, transactions=5)
    log.close()
    path = log_path(tmp_path, 1)
    os.truncate(path, path.stat().st_size - 1)
    with pytest.raises(CorruptLogError, match="were durable"):
        Log.open(tmp_path)


def test_open_rejects_corrupt_entry_proven_durable_by_later_entry(tmp_path: Path) -> None:
    """The mark was lost with the page cache, but each entry records what had been synced before it."""
    log, source = new_log(tmp_path, transactions=3)
    write(log, source.transaction())
    ends = boundaries(log)
    append(log, [source.transaction(), source.transaction()], 1)
    abandon(log)
    (tmp_path / "mark").unlink()
    path = log_path(tmp_path, 1)
    good = path.read_bytes()
    for index, later_index in ((3, 6), (6, 7)):
        bad = bytearray(good)
        bad[ends[index] - 5] ^= 1
        path.write_bytes(bad)
        with pytest.raises(CorruptLogError, match=f"entry {later_index}, which is intact") as caught:
            Log.open(tmp_path)
        assert caught.value.offset == ends[index - 1]
    bad = bytearray(good)
    bad[ends[6] + 100] ^= 1  # entry 7, which no later entry proves durable
    path.write_bytes(bad)
    log = Log.open(tmp_path)
    assert log.last_index == 6
    log.close()


def test_open_rejects_missing_segment(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, segment_bytes=4096, transactions=60)
    log.close()
    firsts = list_segments(tmp_path)
    assert len(firsts) > 3
    for first in (firsts[1], firsts[-1]):
        copy = tmp_path.with_name(f"{tmp_path.name}-{first}")
        shutil.copytree(tmp_path, copy)
        log_path(copy, first).unlink()
        with pytest.raises(CorruptLogError):
            Log.open(copy)
    for first in firsts:
        log_path(tmp_path, first).unlink()
    with pytest.raises(CorruptLogError, match="all segments are missing"):
        Log.open(tmp_path)
    assert source.number == 60


def index_files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.glob("*.idx")}


@pytest.mark.parametrize("damage", ["missing", "short", "long", "odd", "behind"])
def test_index_is_rebuilt_from_log(tmp_path: Path, damage: str) -> None:
    log, source = new_log(tmp_path, segment_bytes=4096, transactions=10)
    position = source.position
    write(log, source.fragment(first=True), *(source.fragment((700,)) for _ in range(8)), CANCEL, NOOP)
    source.position = position
    write(log, *(source.transaction() for _ in range(10)))
    data, executed_before = read_all(tmp_path), str(log.state.executed)
    log.close()
    before = index_files(tmp_path)
    for first in list_segments(tmp_path):
        path = index_path(tmp_path, first)
        size = path.stat().st_size
        if damage == "missing":
            path.unlink()
        elif damage == "long":
            path.write_bytes(path.read_bytes() + bytes(64))
        else:
            os.truncate(path, {"short": 0, "odd": size - 1, "behind": size - 64}[damage])
    log = Log.open(tmp_path)
    assert index_files(tmp_path) == before
    assert read_all(tmp_path) == data
    assert str(log.state.executed) == executed_before
    log.close()


def test_reader_rebuilds_corrupt_index_from_log(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    log, source = new_log(tmp_path, segment_bytes=4096, transactions=30)
    write(log, source.fragment(first=True), source.fragment((3000,)), source.fragment((3000,)), CANCEL)
    data = read_all(tmp_path)
    for first in list_segments(tmp_path):
        path = index_path(tmp_path, first)
        content = bytearray(path.read_bytes())
        content[20::64] = b"\x77" * len(content[20::64])
        path.write_bytes(content)
    assert read_all(tmp_path) == data
    assert "is corrupt; using an index in memory" in caplog.text
    assert LogReader(tmp_path).locate(1, 4) == (2, 0)
    log.close()
    log = Log.open(tmp_path)
    assert read_all(tmp_path) == data
    log.close()


@pytest.mark.parametrize("damage", ["missing", "short", "garbled", "header", "stale"])
def test_catalogue_is_rebuilt_from_log(tmp_path: Path, damage: str) -> None:
    log, source = new_log(tmp_path, segment_bytes=4096, transactions=3)
    path = tmp_path / "files.cat"
    stale = path.read_bytes()
    for number in range(20):
        write(log, source.transaction(), NOOP)
        if number % 3:
            write(log, source.end_of_file(), NOOP)
        write(log, source.file(), source.transaction())
    files = list(LogReader(tmp_path).files())
    log.close()
    content = bytearray(path.read_bytes())
    if damage == "missing":
        path.unlink()
    elif damage == "short":
        os.truncate(path, len(content) - 512)
    elif damage == "stale":
        path.write_bytes(stale)
    else:
        content[{"garbled": 512 * 5 + 9, "header": 3}[damage]] ^= 1
        path.write_bytes(content)
    log = Log.open(tmp_path)
    assert list(LogReader(tmp_path).files()) == files
    assert [info.closed for info in files[:-1]] == [number % 3 > 0 for number in range(20)]
    log.close()


def test_truncated_catalogue_is_rebuilt_on_read(tmp_path: Path) -> None:
    """While the log is open, a source file that is missing from the catalogue is not treated as nonexistent."""
    log, source = new_log(tmp_path, segment_bytes=4096, transactions=3)
    for _ in range(20):
        write(log, source.file(), source.transaction(), source.transaction())
    path, planner = tmp_path / "files.cat", PurgePlanner(log)
    reader = LogReader(tmp_path, on_corruption=planner.on_corruption)
    files, whole = list(reader.files()), path.read_bytes()
    uses: tuple[Callable[[], object], ...] = (
        lambda: list(reader.files()) == files,
        lambda: reader.file(20) == files[19],
        lambda: reader.file_by_name(files[19].name) == files[19],
        lambda: planner.segments()[-1].file_start,
        lambda: planner.plan_to_file(files[19].name),
        lambda: planner.plan_before(2e9),
    )
    for use in uses:
        os.truncate(path, len(whole) // 2 + 100)
        assert use()
        assert path.read_bytes() == whole
    log.close()


def test_open_removes_crash_leftovers(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path)
    log.close()
    (tmp_path / "00000000000000000003.log.tmp").write_bytes(b"half")
    (tmp_path / "00000000000000000003.idx").write_bytes(b"")
    Log.open(tmp_path).close()
    assert sorted(path.name for path in tmp_path.iterdir() if "0003" in path.name) == []


def quota(*_: object) -> None:
    raise OSError(errno.EDQUOT, "Disk quota exceeded")


def io_error(*_: object) -> None:
    raise OSError(errno.EIO, "Input/output error")


def short_write(fd: int, buffers: list[bytes], offset: int) -> int:
    """Write half of the first buffer, then fail as a full disk does."""
    if os.fstat(fd).st_size > offset:
        no_space()
    first = bytes(memoryview(buffers[0])[: len(buffers[0]) // 2])
    written = os.pwrite(fd, first, offset)
    os.pwrite(fd, b"half an entry", offset + written)
    return written


@pytest.mark.parametrize("failing", [no_space, short_write])
def test_full_disk_rejects_writes_without_data_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failing: Callable[..., int]
) -> None:
    log, source = new_log(tmp_path, transactions=5)
    log.set_hard_state(HardState(2, "a"))
    size = log_path(tmp_path, 1).stat().st_size
    position = source.position
    assert log.disk_full_at == float("-inf")
    monkeypatch.setattr(os, "pwritev", failing)
    for _ in range(2):
        with pytest.raises(LogFullError, match="No space left"):
            append(log, [source.transaction() for _ in range(3)], 1)
        with pytest.raises(LogFullError):
            log.set_hard_state(HardState(3, None))
    monkeypatch.undo()
    assert (log.failure, log.last_index, log.hard_state) == (None, 7, HardState(2, "a"))
    assert log.disk_full_at > 0
    assert log_path(tmp_path, 1).stat().st_size == size
    source.position, source.number = position, 5
    write(log, source.transaction())
    log.close()
    log = Log.open(tmp_path)
    assert str(log.state.executed) == executed(6)
    log.close()


@pytest.mark.parametrize("failing", [no_space, quota])
def test_segment_roll_on_full_disk_can_be_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failing: Callable[..., None]
) -> None:
    monkeypatch.setattr(log_module, "SEGMENT_ENTRIES", 6)
    for what in (durable, active_module):
        directory = tmp_path / what.__name__
        log, source = new_log(directory, transactions=4)
        position = source.position
        with monkeypatch.context() as patched:
            patched.setattr(what, "fsync_directory" if what is durable else "write_atomically", failing)
            with pytest.raises(LogFullError):
                append(log, [source.transaction() for _ in range(3)], 1)
        assert (list_segments(directory), log.last_index) == ([1], 6)
        source.position, source.number = position, 4
        write(log, *(source.transaction() for _ in range(3)))
        log.close()
        log = Log.open(directory)
        assert (list_segments(directory), str(log.state.executed)) == ([1, 7], executed(7))
        log.close()


def test_sync_after_enospc_rewrites_unsynced_data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After the failure the pages count as clean, so another fsync alone would do nothing."""
    log, source = new_log(tmp_path, transactions=2)
    synced = log_path(tmp_path, 1).stat().st_size
    append(log, [source.transaction((300,))], 1)
    with monkeypatch.context() as patched:
        patched.setattr(os, "fdatasync", no_space)
        for _ in range(2):
            with pytest.raises(LogFullError):
                log.sync()
    assert (log.durable_index, log.failure) == (4, None)
    append(log, [source.transaction()], 1)
    end = log_path(tmp_path, 1).stat().st_size
    written: list[tuple[int, int]] = []
    real = os.pwritev

    def pwritev(fd: int, buffers: list[bytes], offset: int) -> int:
        if Path(f"/proc/self/fd/{fd}").readlink().suffix == ".log":
            written.append((offset, sum(map(len, buffers))))
        return real(fd, buffers, offset)

    monkeypatch.setattr(os, "pwritev", pwritev)
    assert log.sync() == 6
    assert written == [(synced, end - synced)]
    log.commit(6)
    append(log, [source.transaction()], 1)
    log.sync()
    assert len(written) == 2  # durable data is not rewritten
    log.close()


@pytest.mark.parametrize("full", [True, False], ids=["full", "broken"])
def test_segment_roll_waits_for_concurrent_failing_sync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, full: bool
) -> None:
    """The kernel reports a failed write to only one of two concurrent fsyncs; the other one succeeds."""
    monkeypatch.setattr(log_module, "SEGMENT_ENTRIES", 6)
    log, source = new_log(tmp_path, transactions=2)
    path = log_path(tmp_path, 1)
    synced = path.stat().st_size
    append(log, [source.transaction(), source.transaction()], 1)
    inode = path.stat().st_ino
    first_sync, second_sync = threading.Event(), threading.Event()
    failed = list[bool]()
    written = list[int]()
    sync, write_vector = os.fdatasync, os.pwritev

    def fdatasync(fd: int) -> None:
        if os.fstat(fd).st_ino == inode and not failed:
            if first_sync.is_set():
                second_sync.set()
                return
            first_sync.set()
            second_sync.wait(1)  # times out: no second fsync may start
            failed.append(True)
            no_space() if full else io_error()
        sync(fd)

    def pwritev(fd: int, buffers: list[bytes], offset: int) -> int:
        if os.fstat(fd).st_ino == inode:
            written.append(offset)
        return write_vector(fd, buffers, offset)

    monkeypatch.setattr(os, "fdatasync", fdatasync)
    monkeypatch.setattr(os, "pwritev", pwritev)
    expected = LogFullError if full else LogFailedError
    with ThreadPoolExecutor(1) as pool:
        syncing = pool.submit(log.sync)
        assert first_sync.wait(60)
        entries = [source.transaction(), source.transaction()]
        if full:
            assert append(log, entries, 1) == 8  # entry 7 starts a new segment
        else:
            with pytest.raises(LogFailedError):
                append(log, entries, 1)
        with pytest.raises(expected):
            syncing.result()
    if full:
        assert synced in written  # data that may not be on disk was rewritten before the next segment began
        assert log.durable_index == 6
    else:
        assert (log.durable_index, list_segments(tmp_path)) == (4, [1])
    log.close()


def test_data_lost_from_cache_after_enospc_fails_sync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log, source = new_log(tmp_path, transactions=2)
    synced = log_path(tmp_path, 1).stat().st_size
    append(log, [source.transaction((300,))], 1)
    with monkeypatch.context() as patched:
        patched.setattr(os, "fdatasync", no_space)
        with pytest.raises(LogFullError):
            log.sync()
    with log_path(tmp_path, 1).open("r+b") as file:
        file.seek(synced + 100)
        file.write(bytes(50))
    with pytest.raises(LogFailedError, match="before it was durable"):
        log.sync()
    assert log.durable_index == 4
    log.close()


@pytest.mark.parametrize("what", ["file", "cancel"])
def test_commit_on_full_disk_becomes_visible_after_retry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    log, source = new_log(tmp_path, transactions=2)
    position = source.position
    if what == "file":
        append(log, [source.end_of_file(), source.file(), source.transaction()], 1)
    else:
        append(log, [source.fragment(first=True), source.fragment(), CANCEL], 1)
        source.position, source.number = position, 2
        append(log, [source.transaction()], 1)
    last = log.sync()
    with monkeypatch.context() as patched:
        patched.setattr(catalogue_module if what == "file" else commits_module, "write_at", no_space)
        for _ in range(2):
            assert log.commit(last) == 4
    assert (log.commit_index, log.visible_index, LogReader(tmp_path).visible_index) == (4, 4, 4)
    assert log.commit(last) == last
    reader = LogReader(tmp_path)
    assert (log.commit_index, reader.visible_index, str(reader.state().executed)) == (last, last, executed(3))
    assert [file.id for file in reader.files()] == ([1, 2] if what == "file" else [1])
    data = read_all(tmp_path)
    log.close()
    log = Log.open(tmp_path)
    assert read_all(tmp_path) == data
    log.close()


def test_enospc_on_mark_write_does_not_fail_sync_or_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log, source = new_log(tmp_path, transactions=2)
    append(log, [source.transaction()], 1)
    with monkeypatch.context() as patched:
        patched.setattr(marks_module, "write_at", no_space)
        assert log.sync() == 5
        assert log.commit(5) == 5
    abandon(log)
    log = Log.open(tmp_path)
    assert log.last_index == 5
    log.close()


def test_failed_fsync_is_never_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log, source = new_log(tmp_path, transactions=2)
    append(log, [source.transaction()], 1)
    calls = []

    def failing(fd: int) -> None:
        calls.append(fd)
        io_error()

    monkeypatch.setattr(durable, "fdatasync", failing)
    with pytest.raises(LogFailedError, match="Input/output error") as caught:
        log.sync()
    assert isinstance(caught.value.__cause__, OSError)
    assert log.durable_index == 4
    with pytest.raises(LogFailedError):
        log.sync()
    log.close()
    assert len(calls) == 1


def test_open_rewrites_unsynced_tail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a failed fsync the cache may hold bytes that the disk lacks, and that another fsync would skip."""
    log, source = new_log(tmp_path, transactions=2)
    synced = log_path(tmp_path, 1).stat().st_size
    append(log, [source.transaction((300,))], 1)
    end = log_path(tmp_path, 1).stat().st_size
    abandon(log)
    written: list[tuple[int, int]] = []
    real = os.pwritev

    def pwritev(fd: int, buffers: list[bytes], offset: int) -> int:
        if Path(f"/proc/self/fd/{fd}").readlink().suffix == ".log":
            written.append((offset, sum(map(len, buffers))))
        return real(fd, buffers, offset)

    monkeypatch.setattr(os, "pwritev", pwritev)
    log = Log.open(tmp_path)
    assert written == [(synced, end - synced)]
    assert log.durable_index == log.last_index == 5
    log.close()
    written.clear()
    Log.open(tmp_path).close()
    assert written == []


def test_open_reads_payloads_only_after_durable_mark(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log, source = new_log(tmp_path, segment_bytes=32 << 20, transactions=2)
    write(log, *(source.transaction((1 << 20,)) for _ in range(50)))
    append(log, [source.transaction((1 << 20,))], 1)
    abandon(log)
    read = 0
    real = os.pread

    def pread(fd: int, size: int, offset: int) -> bytes:
        nonlocal read
        data = real(fd, size, offset)
        read += len(data)
        return data

    monkeypatch.setattr(os, "pread", pread)
    log = Log.open(tmp_path)
    assert log.last_index == 55
    assert read < 6 << 20  # one entry twice, and 16 KiB around each header in the newest segment
    log.close()


@pytest.mark.parametrize("scenario", ["append", "roll", "cancel", "truncate", "purge"])
def test_kill_at_any_system_call_keeps_synced_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, scenario: str
) -> None:
    """Run a scenario repeatedly, killing it at its first, second, third … system call, and reopen the log each time."""
    monkeypatch.setattr(log_module, "SEGMENT_ENTRIES", 6)

    def run(log: Log, source: Source) -> None:
        if scenario in ("append", "roll"):
            write(log, *(source.transaction() for _ in range(2 if scenario == "append" else 15)))
        elif scenario == "cancel":
            log.commit(write(log, source.fragment(first=True), *(source.fragment() for _ in range(9)), CANCEL))
        elif scenario == "truncate":
            append(log, [source.transaction() for _ in range(15)], 1)
            log.sync()
            log.truncate_from(8)
        else:
            write(log, source.end_of_file(), source.file(), source.transaction(), source.end_of_file(), source.file())
            write(log, log.purge_entry(3))

    killed_at = 0
    while True:
        directory = tmp_path / str(killed_at)
        log, source = new_log(directory, transactions=5)
        durable_before = [bytes(log.read(index).payload) for index in range(1, 8)]
        finished = finishes_before_kill(partial(run, log, source), killed_at, monkeypatch)
        abandon(log)
        log = Log.open(directory)
        assert log.last_index >= 7
        assert log.commit_index >= 7
        if log.first_index == 1:
            assert [bytes(log.read(index).payload) for index in range(1, 8)] == durable_before
        log.commit(log.last_index)
        assert log.state == log.tail_state
        if log.state.open_index is not None:
            write(log, CANCEL)
        source = Source()
        source.file_id, source.position = log.state.file_id, log.state.end_pos
        source.number = int(str(log.state.executed).rsplit("-", 1)[1])
        write(log, source.transaction())
        log.close()
        log = Log.open(directory)
        assert len(list(LogReader(directory).files())) == log.state.file_id - log.state.oldest_file + 1
        log.close()
        shutil.rmtree(directory)
        if finished:
            break
        killed_at += 1
    assert killed_at > 3


def _writer(directory: Path, pipe: Connection) -> None:
    """Append forever, and report the durable progress through the pipe."""
    log = Log.open(directory, segment_bytes=64 << 10)
    log.commit(log.last_index)
    source = Source()
    if log.state.file is None:
        write(log, source.flavor(), source.file())
    else:
        if log.state.open_index is not None:
            write(log, CANCEL)
        source.file_id, source.position = log.state.file_id, log.state.end_pos
        source.number = int(str(log.state.executed).rsplit("-", 1)[1])
        if log.state.file.closed:  # killed at a segment boundary between one file's end and the next one's start
            write(log, source.file())
    while True:
        group = [source.transaction((79, 200 + n)) for n in range(source.number % 7 + 1)]
        if source.number % 5 == 0:
            group += source.fragment(first=True), source.fragment((5000,)), source.fragment(last=True)
        if source.number % 11 == 0:
            group += source.end_of_file(), source.file()
        last = append(log, group, 1)
        log.sync()
        log.commit(last)
        pipe.send((last, source.number))


def test_repeated_sigkill_loses_no_durable_entry(tmp_path: Path) -> None:
    """Repeated kills leave only whole transactions, each exactly once and in order."""
    context = multiprocessing.get_context("spawn")
    progress = (0, 0)
    for round_number in range(6):
        parent, child = context.Pipe()
        process = context.Process(target=_writer, args=(tmp_path, child))
        process.start()
        child.close()
        for _ in range(20 + 13 * round_number):
            assert parent.poll(60)
            progress = parent.recv()
        assert process.pid is not None
        os.kill(process.pid, signal.SIGKILL)
        process.join()
        while parent.poll():
            try:
                progress = parent.recv()
            except EOFError:
                break
        parent.close()
        log = Log.open(tmp_path)
        assert log.last_index >= progress[0]
        log.commit(log.last_index)
        number = int(str(log.state.executed).rsplit("-", 1)[1])
        assert str(log.state.executed) == executed(number)
        assert number >= progress[1]
        position, file_id = 4, 1
        for index in range(1, log.last_index + 1):
            entry = log.read(index)
            if entry.kind == 1:
                if entry.file_id != file_id:
                    file_id, position = entry.file_id, 4
                if entry.start_pos != position:
                    assert log.read(index - 1).kind == 4  # an interrupted transaction was cancelled here
                position = entry.end_pos
        log.close()
        assert HEADER_SIZE == 80
