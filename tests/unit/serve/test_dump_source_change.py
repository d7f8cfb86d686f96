"""The signals that each kind of reader gets where the log passes to a new or restarted source."""

import struct

import pytest
from unit.serve.dumps import CAPABLE, ServedLog, by_gtid, by_position, with_positions
from unit.serve.growing_log import MAKER, gtid_range
from unit.serve.source_changes import (
    CANAL,
    CHANGES,
    GO_MYSQL,
    JAVA,
    KINGBUS,
    MYSQLBINLOG,
    PYTHON,
    ROTATE,
    SERVER,
    name_of,
)

from kingbus_node.binlog.checksum import with_checksum
from kingbus_node.binlog.constants import EventFlag, EventType, Flavor
from kingbus_node.binlog.event import EventHeader, Heartbeat, Rotate
from kingbus_node.demo.waiting import wait_until
from kingbus_node.wire.commands import DumpFlag
from kingbus_node.wire.errors import ErrorCode


def at(time, event):
    return struct.pack("<I", time) + event[4:]


class Files:
    """A served log that is written file by file."""

    def __init__(self, served):
        self.served = served
        self.transactions = 0

    def transaction(self, time):
        self.transactions += 1
        events = [MAKER.gtid(self.transactions), MAKER.query(b"BEGIN"), MAKER.event(EventType.TABLE_MAP), MAKER.xid()]
        return [at(time, event) for event in events]

    def add(self, number, created=100, commits=(200,), end=None, *, started=False):
        """Add a file, and return the position after its last transaction."""
        header = bytearray(at(created, MAKER.format_description()))
        if started:
            struct.pack_into("<I", header, 71, created)
        events = [bytes(header)]
        for time in commits:
            events += self.transaction(time)
        position = 4 + sum(map(len, events))
        if end is not None:
            events.append(at(max((created, *commits)), end))
        self.served.importer.events(name_of(number), with_positions(events), name_of(number % 100_000))
        self.served.registry.wake_all()
        return position

    def add_change(self, change):
        end, number, started = CHANGES[change]
        position = self.add(1, end=end)
        self.add(number, started=started)
        return position

    def header_times(self, client):
        """Return the time in each file's header, as a dump that starts there gets it."""
        times = []
        for file in self.served.reader.files():
            header = self.served.run(by_position(4, file.name), **client).events[1]
            assert header == with_checksum(header[:-4])
            times.append(EventHeader.parse(header).timestamp)
        return times


@pytest.fixture
def files(tmp_path):
    with ServedLog(tmp_path, Flavor.MYSQL, target=1) as served:
        yield Files(served)


def timed_rotates(answer):
    """Return the rows of the artificial ROTATE events that have a timestamp."""
    rotates = [
        (row, EventHeader.parse(event)) for row, event in enumerate(answer.events) if event[4] == EventType.ROTATE
    ]
    return [row for row, header in rotates if header.timestamp and header.flags & EventFlag.ARTIFICIAL]


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("start", ["all GTIDs", "the old source's GTIDs", "a position"])
def test_python_reader_forgets_the_ids_of_its_last_connection(files, change, start):
    files.add_change(change)
    newest = files.served.reader.current_file()
    request = {
        "all GTIDs": by_gtid(""),
        "the old source's GTIDs": by_gtid(gtid_range(1, 1)),
        "a position": by_position(newest.end_pos, newest.name),
    }[start]
    assert timed_rotates(files.served.run(request, **PYTHON))[:1] == [0]


@pytest.mark.parametrize("change", CHANGES)
def test_python_reader_that_returns_to_the_end_of_the_old_source_forgets_its_ids(files, change):
    end = files.add_change(change)
    assert len(timed_rotates(files.served.run(by_position(end, name_of(1)), **PYTHON))) == 1


def test_python_reader_gets_no_timed_rotate_before_the_first_change(files):
    files.add(1, end=ROTATE)
    files.add(2)
    assert timed_rotates(files.served.run(by_gtid(gtid_range(1, 1)), **PYTHON)) == []
    files.add(100_001)
    assert 0 not in timed_rotates(files.served.run(by_position(4, name_of(2)), **PYTHON))


@pytest.mark.parametrize("client", [SERVER, KINGBUS, MYSQLBINLOG, GO_MYSQL, CANAL, JAVA])
def test_other_readers_get_no_timed_rotate(files, client):
    files.add_change("switch")
    assert timed_rotates(files.served.run(by_position(4, name_of(100_002)), **client)) == []


@pytest.mark.parametrize(("number", "expected"), [(1, (name_of(2), 4)), (100_001, None)])
@pytest.mark.parametrize("version", [1, 2])
def test_heartbeat_after_a_rotate_names_the_place_that_the_replica_has_reached(files, number, expected, version):
    """A renamed file is sent without its ROTATE, so there the replica stays at the file's end."""
    files.add(number, end=MAKER.event(EventType.ROTATE, struct.pack("<Q", 4) + name_of(2).encode()))
    expected = expected or (name_of(number), files.served.reader.current_file().end_pos)
    flags = DumpFlag.MYSQL_HEARTBEAT_V2 if version == 2 else 0
    variables = {**CAPABLE, "source_heartbeat_period": 1_000_000}
    with files.served.start(by_gtid("", flags), variables, **SERVER) as client:

        def next_heartbeat():
            while (event := client.event())[4] not in (EventType.HEARTBEAT, EventType.HEARTBEAT_V2):
                pass
            heartbeat = Heartbeat.parse(event, True)
            return heartbeat.name, heartbeat.position

        assert [next_heartbeat(), next_heartbeat()] == [expected, expected]
        end = files.add(200_001)
        wait_until(lambda: next_heartbeat() == (name_of(200_001), end), 30, "a heartbeat in the next file")


@pytest.mark.parametrize(
    ("client", "expected"),
    [
        (JAVA, [100, 301, 301, 301, 400, 500]),
        ({"replica": True}, [100, 301, 301, 301, 400, 500]),
        ({"replica": True, "variables": {**CAPABLE, "kingbus_clusters": b""}}, [100, 50, 60, 299, 400, 500]),
        (MYSQLBINLOG, [100, 300, 300, 300, 400, 500]),
        ({"keep_table_ids": True}, [100, 50, 60, 299, 400, 500]),
        (SERVER, [100, 50, 60, 299, 400, 500]),
        (KINGBUS, [100, 50, 60, 299, 400, 500]),
    ],
)
def test_header_times_rise_with_file_numbers_for_tools(files, client, expected):
    files.add(1, 100, commits=(2**31 - 1, 300, 250))  # SET TIMESTAMP, a short statement, and a long one
    files.add(100_001, 50, commits=())  # a source that never committed
    files.add(200_001, 60, commits=(298,), end=ROTATE)  # its clock is slow
    files.add(200_002, 299, commits=(400,), end=ROTATE)
    files.add(200_003, 400, commits=(450,))
    files.add(300_001, 500)
    assert files.header_times(client) == expected


def test_header_time_rises_in_an_old_log_without_a_gap_in_its_numbers(files):
    files.add(1, 100, commits=(300,))
    end = files.add(2, 50, commits=())
    files.served.importer.skip(1000)
    files.served.importer.append_events(with_positions(files.transaction(310), end + 1000))
    assert files.header_times(JAVA) == [100, 301]
    events = files.served.run(by_position(4, name_of(2)), replica=True).events
    headers = [EventHeader.parse(event) for event in events if event[4] == EventType.FORMAT_DESCRIPTION]
    assert [header.timestamp for header in headers] == [301, 301], "the header is repeated after the gap"


def test_canal_that_counts_file_numbers_down_reaches_each_earlier_file(files):
    for number in (1, 2, 100_007, 200_003, 200_004):
        files.add(number)
    reached = []
    for number in range(200_004, 199_999, -1):
        answer = files.served.run(by_position(4, name_of(number)), **CANAL)
        reached.append(Rotate.parse(answer.events[0], True).name)
    assert reached == [name_of(number) for number in (200_004, 200_003, 100_007, 2, 1)]
    for name in (name_of(199_999), name_of(200_005), "other.200002", "binlog"):
        assert "Could not find first log file" in files.served.run(by_position(4, name), **CANAL).message


@pytest.mark.parametrize("client", [{**CANAL, "replica": True}, SERVER, KINGBUS, PYTHON, MYSQLBINLOG, JAVA])
def test_reader_of_rows_is_refused_a_number_between_two_sources(files, client):
    files.add_change("switch")
    answer = files.served.run(by_position(4, name_of(100_001)), **client)
    assert answer.error.code == ErrorCode.MASTER_FATAL_ERROR_READING_BINLOG
    assert answer.events == []
