"""A downloaded binlog file has the bytes that the source wrote."""

from pathlib import Path

import pytest
from support.errors import rejected
from unit.store.samples import append, new_log, reading, write

from kingbus_node.admin.download import binlog
from kingbus_node.binlog.constants import BINLOG_MAGIC
from kingbus_node.store.entry import CONTINUATION, Entry, Kind
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.util.errors import CommandRejected, Rejection

MAX_PACKET = 0xFFFFFF


def bytes_of(entry: Entry) -> bytes:
    """Return an entry's events without packet headers, as a simple reference implementation."""
    packets = entry.packets.tolist()
    starts = [packet & ~CONTINUATION for packet in packets]
    ends = [*starts[1:], len(entry.payload)]
    pieces = [
        bytes(entry.payload[start + (4 if packet & CONTINUATION else 5) : end])
        for packet, start, end in zip(packets, starts, ends, strict=True)
    ]
    return b"".join(pieces)


def expected(log: Log, first: int, last: int) -> bytes:
    entries = (log.read(index) for index in range(first, last + 1))
    return b"".join(bytes_of(entry) for entry in entries if entry.kind == Kind.DATA)


def whole(reader: LogReader, name: str, position: int = 4) -> bytes:
    return b"".join(binlog(reader, name, position))


def test_download_starts_with_magic_and_ends_at_file_boundary(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, segment_bytes=64 * 1024, transactions=300)
    write(log, source.end_of_file(), source.file(), *(source.transaction([5000]) for _ in range(50)))
    with reading(log) as reader:
        boundary = next(info.start_index for info in reader.files() if info.id == 2)
        assert whole(reader, "binlog.000001") == BINLOG_MAGIC + expected(log, 1, boundary - 1)
        assert whole(reader, "binlog.000002") == BINLOG_MAGIC + expected(log, boundary, log.last_index)


@pytest.mark.parametrize("size", [MAX_PACKET - 2, MAX_PACKET - 1, MAX_PACKET, 3 * MAX_PACKET])
def test_multi_packet_events_are_reassembled(size: int, tmp_path: Path) -> None:
    log, source = new_log(tmp_path)
    write(log, source.transaction([79, size, 31]), source.transaction())
    with reading(log) as reader:
        content = whole(reader, "binlog.000001")
        assert content == BINLOG_MAGIC + expected(log, 1, log.last_index)
        assert len(content) == source.position


def test_download_from_a_position_starts_with_the_file_header(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, transactions=10)
    with reading(log) as reader:
        content = whole(reader, "binlog.000001")
        head = content[: 4 + 123]
        at = source.position - 170 * 3
        assert whole(reader, "binlog.000001", at) == head + content[at:]
        assert whole(reader, "binlog.000001", source.position) == head
        for position in (at + 1, source.position + 1):
            with pytest.raises(CommandRejected) as refused:
                binlog(reader, "binlog.000001", position)
            assert refused.value.kind is Rejection.MALFORMED


def test_cancelled_and_uncommitted_entries_are_excluded(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, transactions=2)
    before = expected(log, 1, log.last_index)
    position, number = source.position, source.number
    write(log, source.fragment(first=True), source.fragment(), Entry(Kind.CANCEL))
    source.position, source.number = position, number
    begin = log.last_index + 1
    write(log, source.transaction())
    after = expected(log, begin, begin)
    append(log, [source.transaction()], 1)
    with reading(log) as reader:
        assert whole(reader, "binlog.000001") == BINLOG_MAGIC + before + after


def test_download_excludes_events_written_after_the_request(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, transactions=3)
    with reading(log) as reader:
        pieces = binlog(reader, "binlog.000001", 4)
        then = expected(log, 1, log.last_index)
        write(log, *(source.transaction() for _ in range(5)))
        assert b"".join(pieces) == BINLOG_MAGIC + then


def test_unknown_file_is_404(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path)
    with reading(log) as reader, rejected(Rejection.NOT_FOUND, naming="'other'"):
        binlog(reader, "other", 4)
