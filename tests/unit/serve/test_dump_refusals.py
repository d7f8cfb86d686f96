"""Refused dump requests match the served flavour: error code, message, and the events sent before the error.

The messages were captured from MySQL 9.7.4 and MariaDB 10.11.19.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.binlogs.captured import events
from unit.serve.dumps import CAPABLE, ServedLog, by_gtid, by_position
from unit.store.samples import append

from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.serve.dump.refusals import purged_gtids_error
from kingbus_node.serve.dump.start import (
    MaybeLateError,
    check_position,
    find_file,
)
from kingbus_node.store.entry import Entry, Kind, Meta
from kingbus_node.store.log import Log
from kingbus_node.wire.commands import DumpFlag, DumpKind, DumpRequest
from kingbus_node.wire.errors import MySQLError

_T = EventType
UUID = "3091a0af-e696-11f1-9062-02fc00000001"
MYSQL_FILE, MARIADB_FILE = "mysql-9.7.4-000001", "mariadb-10.11.19-000001"


@pytest.fixture
def mysql(tmp_path: Path) -> Iterator[ServedLog]:
    """Serve one file, with transactions 1 to 10 purged before the log began."""
    with ServedLog(tmp_path, Flavor.MYSQL, metadata={"purged": f"{UUID}:1-10", "cluster_uuid": UUID}) as served:
        served.importer.events(MYSQL_FILE, events(MYSQL_FILE))
        yield served


@pytest.fixture
def mariadb(tmp_path: Path) -> Iterator[ServedLog]:
    with ServedLog(tmp_path, Flavor.MARIADB) as served:
        served.importer.events(MARIADB_FILE, events(MARIADB_FILE))
        yield served


def size(name: str) -> int:
    return 4 + sum(map(len, events(name)))


@pytest.mark.parametrize(
    ("position", "text"),
    [
        (0, "Client requested source to start replication from position < 4"),
        (3, "Client requested source to start replication from position < 4"),
        (size(MYSQL_FILE) + 1, "Client requested source to start replication from position > file size"),
        (1 << 31, "Client requested source to start replication from position > file size"),
    ],
)
def test_mysql_positions_outside_the_file(mysql: ServedLog, position: int, text: str) -> None:
    for request in (by_position(position, MYSQL_FILE), by_gtid(f"{UUID}:1-10", position=position)):
        answer = mysql.run(request)
        assert (answer.events, answer.message) == ([], text)
        assert answer.error is not None
        assert (answer.error.code, answer.error.sqlstate) == (1236, "HY000")


@pytest.mark.parametrize("position", [0, 3, size(MARIADB_FILE) + 1, 1 << 31])
def test_mariadb_positions_outside_the_file(mariadb: ServedLog, position: int) -> None:
    answer = mariadb.run(by_position(position, MARIADB_FILE))
    assert answer.message == (
        f"Client requested master to start replication from impossible position; the first event '{MARIADB_FILE}' at "
        f"{position}, the last event read from '{MARIADB_FILE}' at 4, the last byte read from '{MARIADB_FILE}' at 4."
    )


@pytest.mark.parametrize("name", ["binlog.000099", "other.000001", "x" * 300])
def test_unknown_file_is_refused(mysql: ServedLog, name: str) -> None:
    text = "Could not find first log file name in binary log index file"
    assert mysql.run(by_position(file=name)).message == text
    assert mysql.run(by_gtid("", file=name)).message == text


def test_only_files_and_positions_that_may_still_arrive_are_awaited(tmp_path: Path) -> None:
    """A purged file, or a position past the end of a closed file, is refused without waiting for the source."""
    with ServedLog(tmp_path, Flavor.MYSQL, segment_bytes=4096) as served:
        for number in range(1, 5):
            served.importer.events(f"binlog.{number:06}", events("mysql-9.7.4-000013"))
        purge(served.log, 3)
        closed, current = served.reader.file(3), served.reader.file(4)
        assert closed.closed
        with pytest.raises(MySQLError):
            find_file(served.reader, "binlog.000002")
        with pytest.raises(MySQLError):
            check_position(Flavor.MYSQL, closed, closed.name, closed.end_pos + 1)
        for name in ("binlog.000005", "another.000001"):
            with pytest.raises(MaybeLateError):
                find_file(served.reader, name)
        with pytest.raises(MaybeLateError if not current.closed else MySQLError):
            check_position(Flavor.MYSQL, current, current.name, current.end_pos + 1)


def coordinates(name: str, position: int, before: int, last: int, path: str = "./") -> str:
    return (
        f"; the first event '{name}' at {position}, the last event read from '{path}{name}' at {before}, the last byte "
        f"read from '{path}{name}' at {last}."
    )


def test_position_inside_an_event_gets_mysql_error_text(mysql: ServedLog) -> None:
    data = b"\xfebin" + b"".join(events(MYSQL_FILE))
    starts, end = {4}, 4
    for event in events(MYSQL_FILE):
        end += len(event)
        starts.add(end)
    for position in range(5, len(data), 7):
        if position in starts:
            continue
        answer = mysql.run(by_position(position, MYSQL_FILE), program_name="mysqlbinlog")
        assert answer.types == [_T.ROTATE, _T.FORMAT_DESCRIPTION]
        length = int.from_bytes(data[position + 9 : position + 13], "little")
        if len(data) - position < 19 or (19 < length <= 1 << 30 and position + length > len(data)):
            what, last = "binlog truncated in the middle of event; consider out of disk space on source", len(data)
        elif length > 1 << 30:
            what, last = (
                "log event entry exceeded max_allowed_packet; Increase max_allowed_packet on source",
                position + 19,
            )
        else:
            what, last = "bogus data in log event", position + 19
        assert answer.message == what + coordinates(MYSQL_FILE, position, 127, last)


def test_position_inside_an_event_gets_mariadb_error_text(mariadb: ServedLog) -> None:
    answer = mariadb.run(by_position(size(MARIADB_FILE) - 5, MARIADB_FILE))
    position = size(MARIADB_FILE) - 5
    assert answer.message == (
        "binlog truncated in the middle of event; consider out of disk space on master"
        + coordinates(MARIADB_FILE, position, position, position, path="")
    )


def test_purged_transactions_are_named(mysql: ServedLog) -> None:
    start = (
        "Cannot replicate because the source purged required binary logs. Replicate the missing transactions from "
        "elsewhere, or provision a new replica from backup. Consider increasing the source's binary log expiration "
        "period. "
    )
    other = "aaaaaaaa-e696-11f1-9062-02fc00000001"
    for held, missing in (("", "1-10"), (f"{UUID}:1-3", "4-10"), (f"{UUID}:1-2:7,{other}:1-9", "3-6:8-10")):
        printed = held.replace(",", ",\n")
        text = f"The GTID set sent by the replica is '{printed}', and the missing transactions are '{UUID}:{missing}'"
        assert mysql.run(by_gtid(held)).message == start + text
    many = ",".join(f"{number:08x}-e696-11f1-9062-02fc00000001:1-9" for number in range(20))
    assert mysql.run(by_gtid(many)).message == start + (
        "The GTID sets and the missing purged transactions are too long to print in this message. For more "
        "information, please see the source's error log or the manual for GTID_SUBTRACT"
    )


@pytest.mark.parametrize(("length", "shown"), [(511, 511), (512, 511), (513, 395)])
def test_purged_error_lists_gtids_only_within_mysql_length_limit(length: int, shown: int) -> None:
    """The lengths were captured from MySQL 9.7.4."""
    missing = GtidSet.parse(f"{UUID}:2-5")
    more = length - len(purged_gtids_error(GtidSet.parse(f"{UUID}:1"), missing).message)
    threes, fours = next(
        (threes, fours) for fours in range(9) for threes in range(46) if 3 * threes + 4 * fours == more
    )
    numbers = [1, *range(10, 10 + 2 * threes, 2), *range(100, 100 + 2 * fours, 2)]
    held = GtidSet.parse(f"{UUID}:{':'.join(map(str, numbers))}")
    assert len(purged_gtids_error(held, missing).message) == shown


def test_gtid_dump_with_file_name_skips_the_purged_check(mysql: ServedLog) -> None:
    assert mysql.run(by_gtid("", file=MYSQL_FILE)).error is None


def test_replica_ahead_error_takes_precedence_over_purged_error(mysql: ServedLog) -> None:
    answer = mysql.run(by_gtid(f"{UUID}:2-900"))
    assert len(answer.message) == 511
    assert answer.message.startswith("Replica has more GTIDs than the source has, using the source's SERVER_UUID. This")
    assert answer.message.endswith("committed on source but are not included in GTID_EXECU")


def test_gtids_of_unknown_servers_are_accepted(mysql: ServedLog) -> None:
    held = f"{UUID}:1-10,aaaaaaaa-e696-11f1-9062-02fc00000001:1-9:tag:7"
    assert mysql.run(by_gtid(held), replica=True, client_name="libmysql").events[1:] == events(MYSQL_FILE)


@pytest.mark.parametrize("data", [b"", b"\1" + bytes(7) + b"abc", bytes.fromhex("0101000000000001") + b"x" * 20])
def test_malformed_gtid_set_is_refused(mysql: ServedLog, data: bytes) -> None:
    answer = mysql.run(by_gtid(data))
    assert answer.message == "Malformed GTID set encoding."
    assert answer.error is not None
    assert answer.error.code == 1773


@pytest.mark.parametrize(
    ("state", "code", "text"),
    [
        ("garbage", 1941, "Could not parse GTID list"),
        ("0-1-3,0-2-3", 1943, "GTID 0-2-3 and 0-1-3 conflict (duplicate domain id 0)"),
    ],
)
def test_malformed_mariadb_gtid_position_is_refused(mariadb: ServedLog, state: str, code: int, text: str) -> None:
    answer = mariadb.run(by_position(), {**CAPABLE, "slave_connect_state": state.encode()})
    assert answer.message == text
    assert answer.error is not None
    assert answer.error.code == code


def test_mariadb_refuses_com_binlog_dump_gtid(mariadb: ServedLog) -> None:
    answer = mariadb.run(DumpRequest(DumpKind.GTID, DumpFlag.NON_BLOCK, 5, "", 4, bytes(8)))
    assert answer.error is not None
    assert answer.error.code == 1047


def test_a_log_without_files_is_not_ready(tmp_path: Path) -> None:
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        served.log.commit(served.log.last_index)
        answer = served.run(by_position())
    assert answer.error is not None
    assert answer.error.code == 1053


def test_file_purged_during_a_dump_is_refused_to_new_dumps(tmp_path: Path) -> None:
    name = "mysql-9.7.4-000013"
    with ServedLog(tmp_path, Flavor.MYSQL, segment_bytes=4096) as served:
        for number in range(1, 40):
            served.importer.events(f"binlog.{number:06}", events(name))
        client = served.start(by_position(flags=0))
        client.sock.settimeout(30)
        taken = client.events(5)
        assert taken[1:] == events(name)[:4]
        purge(served.log, 39)
        answer = served.run(by_position(file="binlog.000002"))
        assert answer.message == "Could not find first log file name in binary log index file"
        client.disconnect()


def purge(log: Log, file_id: int) -> None:
    entry: Entry = log.purge_entry(file_id)
    assert entry.kind == Kind.PURGE
    assert isinstance(entry.meta, Meta)
    log.commit(append(log, [entry], 1))
