"""The signals that each kind of reader gets where the log passes to a new or restarted source."""

from __future__ import annotations

import struct
from dataclasses import replace

import pytest
from support.binlogs.make import Maker
from unit.serve.dumps import CAPABLE, ServedLog, by_gtid, by_position, with_positions
from unit.serve.growing_log import gtid_range

from kingbus_node.binlog.checksum import with_checksum
from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.event import EventHeader, Rotate
from kingbus_node.demo.waiting import wait_until
from kingbus_node.serve.dump import stream
from kingbus_node.wire.errors import ErrorCode

MAKER = Maker()
PYTHON = {"variables": CAPABLE, "client_name": "pymysql"}
CANAL = {"variables": {**CAPABLE, "slave_uuid": b"0b0e7e2e-0000-0000-0000-000000000001"}}
MYSQLBINLOG = {"client_name": "libmysql", "program_name": "mysqlbinlog"}
SERVER = {"replica": True, "client_name": "libmysql"}
KINGBUS = {"variables": CAPABLE, "client_name": "pymysql", "program_name": "kingbus"}
GO_MYSQL = {"replica": True, "client_name": "go-mysql"}
JAVA = {}
ROTATE = MAKER.event(EventType.ROTATE, bytes(8) + b"next")
STOP = MAKER.event(EventType.STOP)
CHANGES = {
    "shutdown": (STOP, 2, True),
    "crash": (None, 2, True),
    "crash during a rotation": (ROTATE, 2, True),
    "restart that a dump by GTID does not report": (STOP, 2, False),
    "switch": (None, 100_002, False),
    "switch after a rotation": (ROTATE, 100_002, False),
}
"""The last event of the first file, the number of the second, and whether its header tells of a server's start."""


def name_of(number):
    return f"binlog.{number:06}"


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
def files(tmp_path, monkeypatch):
    monkeypatch.setattr(stream, "_CLOSE_TIMEOUT", 0)
    with ServedLog(tmp_path, Flavor.MYSQL, target=1) as served:
        yield Files(served)


def zongji(*arguments, **options):
    return replace(by_position(*arguments, **options), file_ends_with_nul=True)


MID_FILE = zongji(4 + len(MAKER.format_description()), name_of(1))


def is_retryable_error(packet):
    return packet[:3] == struct.pack("<BH", 0xFF, ErrorCode.SERVER_SHUTDOWN)


def timed_rotates(answer):
    headers = map(EventHeader.parse, answer.events)
    return [row for row, header in enumerate(headers) if header.type == EventType.ROTATE and header.timestamp]


@pytest.mark.parametrize("change", CHANGES)
def test_python_reader_gets_a_timed_rotate_before_new_table_ids(files, change):
    files.add_change(change)
    answer = files.served.run(by_position(), **PYTHON)
    old_map, new_map = (row for row, kind in enumerate(answer.types) if kind == EventType.TABLE_MAP)
    (rotate,) = timed_rotates(answer)
    assert old_map < rotate < new_map
    assert answer.error is None


def test_python_reader_gets_a_timed_rotate_in_place_of_a_renamed_files_own(files):
    files.add(100_001, end=ROTATE)
    files.add(200_001)
    assert len(timed_rotates(files.served.run(by_position(), **PYTHON))) == 1


def test_python_reader_that_goes_back_to_its_gtids_forgets_newer_table_ids(files):
    files.add_change("switch")
    assert timed_rotates(files.served.run(by_gtid(""), **PYTHON))[0] == 0


@pytest.mark.parametrize("client", [SERVER, KINGBUS, MYSQLBINLOG, GO_MYSQL, CANAL, JAVA])
def test_other_readers_keep_their_connection_and_get_no_timed_rotate(files, client):
    files.add_change("switch")
    answer = files.served.run(by_position(), **client)
    assert answer.types.count(EventType.XID) == 2
    assert timed_rotates(answer) == []


@pytest.mark.parametrize("change", CHANGES)
def test_zongji_is_disconnected_before_new_table_ids_and_resumes(files, change):
    after_commit = files.add_change(change)
    answer = files.served.run(zongji())
    assert is_retryable_error(answer.end)
    assert answer.types.count(EventType.TABLE_MAP) == 1
    rotate = Rotate.parse(answer.events[-2], True)
    for request in (zongji(rotate.position, rotate.name), zongji(after_commit, name_of(1))):
        resumed = files.served.run(request)
        assert not is_retryable_error(resumed.end)
        assert resumed.types.count(EventType.TABLE_MAP) == 1


def test_zongji_at_the_end_of_the_log_gets_the_error_on_an_open_connection(files, monkeypatch):
    monkeypatch.setattr(stream, "_CLOSE_TIMEOUT", 600)
    end = files.add(1)
    with files.served.start(zongji(end, name_of(1), flags=0)) as client:
        client.events(2)
        wait_until(lambda: client.dump.live, 30, "the dump to join the shared loop")
        files.served.importer._target = 1 << 20  # the shared loop sends only whole transactions
        files.served.importer.append_events(with_positions(files.transaction(300), end))
        files.served.registry.wake_all()
        client.events(4)
        files.add(100_001)
        client.events(2)
        assert is_retryable_error(client.packet())
        client.thread.join(0.1)
        assert client.thread.is_alive()


def test_fork_of_zongji_is_disconnected_and_resumes_by_gtid(files):
    files.add_change("switch")
    assert is_retryable_error(files.served.run(by_gtid(""), client_name="Node-MySQL-2").end)
    resumed = files.served.run(by_gtid(gtid_range(1, 1)), client_name="Node-MySQL-2")
    assert resumed.types.count(EventType.XID) == 1


def test_zongji_keeps_its_connection_at_ordinary_rotations(files):
    files.add(100_001, end=ROTATE)
    files.add(100_002)
    assert files.served.run(zongji()).types.count(EventType.XID) == 2


def test_zongji_whose_tables_were_idle_does_not_reconnect_forever(files, monkeypatch):
    monkeypatch.setattr(stream, "_CHECKPOINT_PAUSE", 0.01)
    files.add_change("switch")
    assert [is_retryable_error(files.served.run(MID_FILE).end) for _ in range(3)] == [True, True, False]
    assert is_retryable_error(files.served.run(replace(MID_FILE, server_id=6)).end)


def test_zongji_that_replays_a_whole_file_is_never_let_through(files, monkeypatch):
    monkeypatch.setattr(stream, "_CHECKPOINT_PAUSE", 0)
    files.add_change("switch")
    assert all(is_retryable_error(files.served.run(zongji(4, name_of(1))).end) for _ in range(4))


def test_zongji_that_keeps_failing_before_its_first_row_is_not_let_through(files, monkeypatch):
    """That happens while the source is down, because ZongJi queries each table's columns."""
    monkeypatch.setattr(stream, "_CHECKPOINT_PAUSE", 600)
    files.add_change("switch")
    sent = len(files.served.run(MID_FILE).events)
    for _ in range(3):
        with files.served.start(MID_FILE) as client:
            client.events(sent)
    monkeypatch.setattr(stream, "_CHECKPOINT_PAUSE", 0)
    assert is_retryable_error(files.served.run(MID_FILE).end)


@pytest.mark.parametrize(
    ("client", "expected"),
    [
        (JAVA, [100, 301, 301, 301, 400, 500]),
        (MYSQLBINLOG, [100, 300, 300, 300, 400, 500]),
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
