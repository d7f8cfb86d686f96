"""Every kind of corruption is detected and repaired from another log, and is never served in the meantime."""

import errno
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from unit.store.samples import CANCEL, new_log, write

from kingbus_node.store.cursor import Cursor
from kingbus_node.store.entry import HEADER_SIZE, Json
from kingbus_node.store.errors import CorruptLogError, StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.store.repair import find_corruption, repair_segment
from kingbus_node.store.segment import log_path
from kingbus_node.store.transfer import CopyError
from kingbus_node.store.verify import verify

SEGMENT = 64 << 10


class LocalPeer:
    """A `RepairSource`: a log in the same process."""

    def __init__(self, log: Log) -> None:
        self.log = log
        self.requested: list[int] = []

    def entries(self, first: int, last: int) -> bytes:
        self.requested.append(first)
        return self.log.entry_bytes(first, last, 1)

    def state(self, index: int) -> dict[str, Json]:
        return self.log.state_at(index).to_json()


@pytest.fixture
def logs(tmp_path: Path) -> Iterator[tuple[Log, LocalPeer]]:
    """Yield two logs with the same entries: small ones, large ones, and a cancelled transaction in fragments."""
    log, source = new_log(tmp_path / "ours", segment_bytes=SEGMENT, transactions=100)
    write(log, *(source.transaction([20_000]) for _ in range(6)))
    position = source.position
    write(log, source.fragment([30_000], first=True), source.fragment([30_000]), CANCEL)
    source.position = position
    write(log, *(source.transaction() for _ in range(50)))
    write(log, *(source.transaction([30_000]) for _ in range(3)), source.transaction())
    log.close()
    shutil.copytree(tmp_path / "ours", tmp_path / "theirs")
    ours, theirs = (Log.open(tmp_path / name, segment_bytes=SEGMENT) for name in ("ours", "theirs"))
    yield ours, LocalPeer(theirs)
    ours.close()
    theirs.close()


def flip_bits(path: Path, at: int, size: int = 1) -> None:
    with path.open("r+b") as file:
        file.seek(at)
        old = file.read(size)
        file.seek(at)
        file.write(bytes(byte ^ 0x40 for byte in old))


def truncate(path: Path, size: int) -> None:
    with path.open("r+b") as file:
        file.truncate(size)


def entry_at(log: Log, index: int) -> tuple[Path, int, int]:
    """Return an entry's file, offset and size."""
    file, locations = log.locate_entries(index, index, 1)
    return file.path, locations[0].offset, locations[0].size


def read_all(reader: LogReader) -> bytes:
    cursor = reader.cursor(1)
    found = bytearray()
    while (block := cursor.read(1 << 17)) is not None:
        found += block.data
    return bytes(found)


CORRUPTIONS: dict[str, Callable[[Log, int], object]] = {
    "a byte of a body": lambda log, first: flip_bits(entry_at(log, first + 1)[0], entry_at(log, first + 1)[1] + 100),
    "a header": lambda log, first: flip_bits(entry_at(log, first + 1)[0], entry_at(log, first + 1)[1] + 9),
    "two entries in a row": lambda log, first: flip_bits(
        entry_at(log, first)[0], entry_at(log, first + 1)[1] - 10, 200
    ),
    "the file's head": lambda log, first: flip_bits(log_path(log.directory, first), 70),
    "a file that was cut": lambda log, first: truncate(
        log_path(log.directory, first), log_path(log.directory, first).stat().st_size * 2 // 3
    ),
    "an empty file": lambda log, first: truncate(log_path(log.directory, first), 0),
}


@pytest.mark.parametrize("which", ["oldest", "second", "newest"])
@pytest.mark.parametrize("kind", CORRUPTIONS)
def test_corruption_is_detected_and_repaired_in_place(logs: tuple[Log, LocalPeer], kind: str, which: str) -> None:
    log, other = logs
    reader = LogReader(log.directory)
    whole = read_all(reader)
    firsts = [segment.first_index for segment in log.segment_files()]
    first = {"oldest": firsts[0], "second": firsts[1], "newest": firsts[-1]}[which]
    path = log_path(log.directory, first)
    good, modified = path.read_bytes(), path.stat().st_mtime_ns
    assert find_corruption(log, first) is None
    CORRUPTIONS[kind](log, first)
    os.utime(path, ns=(modified, modified))
    found = find_corruption(log, first)
    assert found is not None
    assert found.segment == first
    if kind != "the file's head":  # readers do not need the header block
        with pytest.raises(CorruptLogError):
            read_all(LogReader(log.directory))
    repair_segment(log, first, other)
    assert find_corruption(log, first) is None
    assert len(path.read_bytes()) == len(good)
    assert path.stat().st_mtime_ns == modified or which == "newest", "retention goes by it"
    assert read_all(reader) == whole, "who had it open reads on"
    assert read_all(LogReader(log.directory)) == whole
    assert verify(log.directory).damages == []
    write(log, CANCEL) if log.tail_state.open_index is not None else None
    log.close()
    Log.open(log.directory, segment_bytes=SEGMENT).close()
    assert verify(log.directory).damages == []


def test_repair_fetches_only_corrupt_entries(logs: tuple[Log, LocalPeer]) -> None:
    log, other = logs
    for index in (5, 50):
        path, offset, _ = entry_at(log, index)
        flip_bits(path, offset + HEADER_SIZE)
    repair_segment(log, 1, other)
    assert other.requested == [5, 50]


def test_repair_fails_if_peer_entry_is_also_corrupt(logs: tuple[Log, LocalPeer]) -> None:
    log, other = logs
    for one in (log, other.log):
        path, offset, _ = entry_at(one, 5)
        flip_bits(path, offset + HEADER_SIZE)
    with pytest.raises(CopyError, match="no intact entry 5 either"):
        repair_segment(log, 1, other)
    assert find_corruption(log, 1) is not None
    with pytest.raises(StoreError, match="no segment begins with entry 2"):
        repair_segment(log, 2, other)


def test_log_opens_with_truncated_segments_and_repairs_them(logs: tuple[Log, LocalPeer]) -> None:
    log, other = logs
    firsts = [segment.first_index for segment in log.segment_files()]
    reader = LogReader(log.directory)
    whole = read_all(reader)
    log.close()
    truncate(log_path(log.directory, firsts[0]), 5000)
    truncate(log_path(log.directory, firsts[1]), 0)
    reopened = Log.open(log.directory, segment_bytes=SEGMENT)
    assert sorted(reopened.corrupt_segments) == firsts[:2]
    assert str(reopened.state.executed) == str(other.log.state.executed)
    with pytest.raises(CorruptLogError):
        read_all(LogReader(log.directory))
    for first in reopened.corrupt_segments:
        repair_segment(reopened, first, other)
    assert read_all(LogReader(log.directory)) == whole
    reopened.close()


def test_reader_resumes_after_on_corruption_repairs_segment(logs: tuple[Log, LocalPeer]) -> None:
    log, other = logs
    whole = read_all(LogReader(log.directory))
    reported: list[int | None] = []

    def repair(error: CorruptLogError) -> bool:
        reported.append(error.segment)
        repair_segment(log, error.segment or 0, other)
        return True

    for segment in log.segment_files():
        path, offset, size = entry_at(log, segment.first_index + 2)
        flip_bits(path, offset + size - 1)
    assert read_all(LogReader(log.directory, on_corruption=repair)) == whole
    assert len(reported) == len(set(reported)) > 3, "each once, but for those that hold only what was cancelled"


def read_to_end(cursor: Cursor) -> None:
    while cursor.read(1 << 17) is not None:
        pass


def test_each_cursor_verifies_checksums_again(logs: tuple[Log, LocalPeer]) -> None:
    """A client such as mysqlbinlog verifies nothing, and a replica that does verify stops permanently."""
    log, _ = logs
    reader = LogReader(log.directory)

    read_to_end(reader.cursor(3))
    path, offset, _ = entry_at(log, 50)
    flip_bits(path, offset + 150)
    with pytest.raises(CorruptLogError):
        read_to_end(reader.cursor(3))


def test_corruption_during_large_entry_read_is_detected(tmp_path: Path) -> None:
    """A slow replica can take hours to read one entry."""
    log, source = new_log(tmp_path, segment_bytes=1 << 20)
    write(log, source.transaction([1_000_000]))
    path, offset, _ = entry_at(log, log.last_index)
    cursor = LogReader(tmp_path).cursor(log.last_index)
    assert cursor.read(1 << 16) is not None
    flip_bits(path, offset + 700_000)
    for _ in range(6):
        assert cursor.read(1 << 16) is not None, "what lies before it is handed out"
    with pytest.raises(CorruptLogError):
        read_to_end(cursor)
    log.close()


def test_eio_on_read_is_reported_as_corruption(logs: tuple[Log, LocalPeer], monkeypatch: pytest.MonkeyPatch) -> None:
    log, _ = logs
    path, bad, _ = entry_at(log, 9)
    read, scatter = os.pread, os.preadv

    def pread(fd: int, size: int, offset: int) -> bytes:
        if os.fstat(fd).st_ino == path.stat().st_ino and offset <= bad < offset + size:
            raise OSError(errno.EIO, "Input/output error")
        return read(fd, size, offset)

    def preadv(fd: int, buffers: list[memoryview], offset: int) -> int:
        if os.fstat(fd).st_ino == path.stat().st_ino and offset <= bad < offset + sum(map(len, buffers)):
            raise OSError(errno.EIO, "Input/output error")
        return scatter(fd, buffers, offset)

    monkeypatch.setattr(os, "pread", pread)
    monkeypatch.setattr(os, "preadv", preadv)
    found = find_corruption(log, 1)
    assert found is not None
    assert "Input/output error" in str(found)
    with pytest.raises(CorruptLogError, match="Input/output error"):
        LogReader(log.directory).cursor(3).read(1 << 20)
