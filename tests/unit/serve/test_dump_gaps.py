"""Binlog files with gaps, as a source sends them after a failover: file/position replicas must stay in step."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.binlogs.make import UUID, Maker
from unit.serve.dumps import SERVER_ID, ServedLog, by_gtid, by_position, with_positions

from kingbus_node.binlog.build import fix_format_description, rotate_event
from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.gtid import format_uuid
from kingbus_node.serve.dump.artificial import ArtificialEvents

MAKER = Maker()
FILE = "binlog.000001"
GAP = 1000


def rotate(position: int, file: str = FILE) -> bytes:
    return ArtificialEvents(SERVER_ID, 1, True, file).rotate(position)


def transactions(first: int, count: int) -> list[bytes]:
    numbers = range(first, first + count)
    return [event for n in numbers for event in (MAKER.gtid(n), MAKER.query(b"BEGIN"), MAKER.xid())]


class Gap:
    """A file with transactions 1 and 2, a gap, and 3 to 5. `start`: the end of 2; `end`: the start of 3."""

    def __init__(self, directory: Path, target: int, *, filled: bool = True) -> None:
        self.served = ServedLog(directory, Flavor.MYSQL, target=target)
        self.before = with_positions([MAKER.format_description(), *transactions(1, 2)])
        self.start = 4 + sum(map(len, self.before))
        self.end = self.start + GAP
        self.after = with_positions(transactions(3, 3), self.end)
        self.served.importer.events(FILE, self.before)
        if filled:
            self.append_after_gap()

    def append_after_gap(self) -> None:
        self.served.importer.skip(GAP)
        self.served.importer.append_events(self.after)

    @property
    def format(self) -> bytes:
        """The FORMAT_DESCRIPTION as it is sent in the middle of a file."""
        return fix_format_description(self.before[0], zero_log_pos=True, zero_create_timestamp=True)


@pytest.fixture(params=[1, 1 << 20])
def gap(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Gap]:
    created = Gap(tmp_path, request.param)
    with created.served:
        yield created


def test_replica_skips_gap_by_rotate_and_events_are_unchanged(gap: Gap) -> None:
    answer = gap.served.run(by_position(), replica=True)
    assert answer.events == [rotate(4), *gap.before, rotate(gap.end), gap.format, *gap.after]


@pytest.mark.parametrize("client", [{}, {"replica": True, "client_name": "go-mysql"}])
def test_copier_gets_no_rotate_inside_a_file(gap, client):
    assert gap.served.run(by_position(), **client).events == [rotate(4), *gap.before, *gap.after]


def test_mysqlbinlog_gets_every_event_at_its_position(gap):
    events = gap.served.run(by_position(), program_name="mysqlbinlog").events[1:]
    assert [event for event in events if event[4] != EventType.IGNORABLE] == [*gap.before, *gap.after]
    assert events == with_positions(events)


@pytest.mark.parametrize("size", [23, 256 * 1024 + 1, 512 * 1024, 3_000_001])
def test_padding_has_the_size_of_the_gap_and_bounded_events(size):
    events = list(ArtificialEvents(SERVER_ID, 1, True).padding(100, 100 + size))
    assert sum(map(len, events)) == size
    assert max(map(len, events)) < 512 * 1024
    assert events == with_positions(events, 100)


def test_dump_from_either_edge_of_gap_continues_after_it(gap: Gap) -> None:
    answer = gap.served.run(by_position(gap.start, FILE), replica=True)
    assert answer.events == [rotate(gap.start), gap.format, rotate(gap.end), gap.format, *gap.after]
    answer = gap.served.run(by_position(gap.end, FILE), replica=True)
    assert answer.events == [rotate(gap.end), gap.format, *gap.after]


@pytest.mark.parametrize("into", [1, GAP - 1])
def test_position_inside_gap_is_refused_with_a_hint(gap: Gap, into: int) -> None:
    message = gap.served.run(by_position(gap.start + into, FILE), replica=True).message
    assert message.startswith(f"Position {gap.start + into} of {FILE} is not available")
    assert "SOURCE_AUTO_POSITION = 1" in message


def test_replica_waiting_at_gap_continues_when_events_arrive(tmp_path: Path) -> None:
    gap = Gap(tmp_path, 1, filled=False)
    with gap.served, gap.served.start(by_position(gap.start, FILE, flags=0), replica=True) as client:
        assert client.events(2) == [rotate(gap.start), gap.format]
        gap.append_after_gap()
        client.dump.wakeup.set()
        assert client.events(2 + len(gap.after)) == [rotate(gap.end), gap.format, *gap.after]


@pytest.mark.parametrize("held", [2, 4])
def test_heartbeats_after_gap_never_move_position_back(gap: Gap, held: int) -> None:
    answer = gap.served.run(by_gtid(f"{format_uuid(UUID)}:1-{held}"), replica=True)
    rotate_index = answer.events.index(rotate(gap.end))
    later = answer.events[rotate_index + 1 :]
    assert later[0] == gap.format
    positions = [int.from_bytes(event[13:17], "little") for event in later if event[4] == EventType.HEARTBEAT]
    assert all(position >= gap.end for position in positions)
    assert later[-1] == gap.after[-1]


@pytest.mark.parametrize("follows", [False, True])
def test_dump_from_announced_but_missing_file_continues_with_next(tmp_path: Path, follows: bool) -> None:
    """The source failed between its ROTATE and the next file, and another server was promoted."""
    end = rotate_event("binlog.000008", server_id=1, checksum=True, position=4)
    first = with_positions([MAKER.format_description(), *transactions(1, 1), end])
    after = with_positions([MAKER.format_description(), *transactions(2, 1)])
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        served.importer.events("binlog.000007", first)
        if follows:
            served.importer.events("binlog.000009", after)
        answer = served.run(by_position(4, "binlog.000008"), replica=True, client_name="libmysql")
        assert answer.events[0] == rotate(4 + sum(map(len, first)), "binlog.000007")
        assert answer.events[2:] == ([rotate(4, "binlog.000009"), *after] if follows else [])
        for other in ("binlog.000009", "binlog.000011", "binlog", "other.000008"):
            if not follows or other != "binlog.000009":
                assert "Could not find first log file name" in served.run(by_position(4, other)).message


@pytest.mark.parametrize("held", ["", f"{format_uuid(UUID)}:1"])
def test_rotate_with_source_name_of_renamed_file_is_not_sent(tmp_path: Path, held: str) -> None:
    """A replica that disconnects after it would resume in the named file, which after a source switch is an old one."""

    def file(following: int) -> list[bytes]:
        end = rotate_event(f"binlog.{following:06}", server_id=1, checksum=True, position=4)
        return with_positions([MAKER.format_description(), *transactions(following, 1), end])

    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        own, other, last = file(8), file(3), file(4)
        served.importer.events("binlog.000007", own)
        served.importer.events("binlog.100002", other, "binlog.000002")
        served.importer.events("binlog.100003", last, "binlog.000003")
        answer = served.run(by_gtid(held) if held else by_position(), replica=True, client_name="libmysql")
    events = [rotate(4, "binlog.000007"), *own, rotate(4, "binlog.100002"), *other[:-1]]
    assert answer.events == [*events, rotate(4, "binlog.100003"), *last[:-1]]
