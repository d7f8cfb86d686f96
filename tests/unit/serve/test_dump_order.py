"""The order of a dump's packets: what comes first, what comes between files, and which bytes are changed."""

import struct
import tracemalloc
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.binlogs.captured import MARIADB, MYSQL, events
from support.binlogs.make import UUID, Maker
from unit.serve.dumps import (
    CAPABLE,
    CRC32,
    NONE,
    SERVER_ID,
    ServedLog,
    by_gtid,
    by_position,
    file_names,
    with_positions,
)

from kingbus_node.binlog.checksum import with_checksum
from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.serve.dump.artificial import ArtificialEvents
from kingbus_node.wire.commands import DumpFlag

_T = EventType
EOF = b"\xfe\0\0\x02\0"


def rotate(file: str, position: int = 4, *, checksum: bool = True) -> bytes:
    """Return the artificial ROTATE event for a file."""
    return ArtificialEvents(SERVER_ID, 1, checksum, file).rotate(position)


@pytest.fixture
def mysql(tmp_path: Path) -> Iterator[ServedLog]:
    """Serve the captured MySQL files, except the one with anonymous transactions."""
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        for name in ("mysql-9.7.4-000001", "mysql-9.7.4-000013"):
            served.importer.events(name, events(name))
        yield served


def test_artificial_events_match_captured_bytes() -> None:
    mysql = ArtificialEvents(1, 2, True, "binlog.000001")
    assert mysql.rotate(4).hex() == (
        "0000000004010000002c000000000000002000040000000000000062696e6c6f672e303030303031e9d2ca6e"
    )
    mysql.file = "binlog.000002"
    assert mysql.heartbeat(493).hex() == (
        "0000000029010000002c000000ed0100000000010d62696e6c6f672e3030303030320203fced01009fddfdb6"
    )
    mysql.checksum, mysql.file = False, "binlog.000001"
    assert mysql.rotate(4).hex() == "00000000040100000028000000000000002000040000000000000062696e6c6f672e303030303031"
    mariadb = ArtificialEvents(11, 1, True, "binlog.000002")
    assert mariadb.heartbeat(609).hex() == "000000001b0b0000002400000061020000000062696e6c6f672e303030303032244ce075"


def test_each_file_is_sent_unchanged_after_an_artificial_rotate(mysql: ServedLog) -> None:
    answer = mysql.run(by_position(), replica=True, client_name="libmysql")
    one, two = "mysql-9.7.4-000001", "mysql-9.7.4-000013"
    assert answer.events == [rotate(one), *events(one), rotate(two), *events(two)]
    assert answer.end == EOF


@pytest.mark.parametrize("block", [65536, 1 << 20])
@pytest.mark.parametrize("target", [1, 300, 1 << 20])
@pytest.mark.parametrize("name", MYSQL + MARIADB)
def test_events_do_not_depend_on_entry_or_block_size(name: str, target: int, block: int, tmp_path: Path) -> None:
    flavor = Flavor.MYSQL if name in MYSQL else Flavor.MARIADB
    with ServedLog(tmp_path, flavor, target=target) as served:
        served.importer.events(name, events(name))
        request = by_position(flags=DumpFlag.NON_BLOCK | DumpFlag.MARIADB_ANNOTATE_ROWS)
        answer = served.with_block(block).run(request, replica=True)
    assert answer.events[1:] == events(name)


def test_sequence_numbers_start_at_one_and_wrap(tmp_path: Path) -> None:
    maker = Maker()
    file = with_positions([maker.format_description(), *(maker.query(b"DROP TABLE t") for _ in range(700))])
    with ServedLog(tmp_path, Flavor.MYSQL, target=5000) as served:
        served.importer.events("binlog.000001", file)
        sequences = served.run(by_position()).sequences
    assert sequences == [(1 + number) % 256 for number in range(1 + 701 + 1)]


def test_mid_file_dump_zeroes_format_description_position_and_time(
    mysql: ServedLog,
) -> None:
    name = "mysql-9.7.4-000001"
    file = events(name)
    position = sum(map(len, file[:3])) + 4
    answer = mysql.run(by_position(position, name), program_name="mysqlbinlog")
    sent = answer.events[1]
    assert answer.events[0] == rotate(name, position)
    assert struct.unpack_from("<I", sent, 13) == (0,)
    assert struct.unpack_from("<I", sent, 19 + 52) == (0,)
    changed = bytearray(file[0])
    changed[13:17] = changed[71:75] = bytes(4)
    assert sent == with_checksum(changed[:-4])
    assert answer.events[2 : len(file) - 1] == file[3:]
    assert _T.PREVIOUS_GTIDS not in answer.types[: len(file) - 2]


def test_mid_file_gtid_dump_keeps_format_description_unchanged(mysql: ServedLog) -> None:
    name = "mysql-9.7.4-000001"
    file = events(name)
    position = sum(map(len, file[:3])) + 4
    answer = mysql.run(by_gtid("", file=name, position=position))
    assert answer.events[:2] == [rotate(name, position), file[0]]
    assert answer.events[2] == file[3]


def test_dump_from_end_of_file_continues_with_next_file(mysql: ServedLog) -> None:
    name = "mysql-9.7.4-000001"
    answer = mysql.run(by_position(sum(map(len, events(name))) + 4, name))
    assert answer.types[:4] == [_T.ROTATE, _T.FORMAT_DESCRIPTION, _T.ROTATE, _T.FORMAT_DESCRIPTION]
    assert answer.events[2] == rotate("mysql-9.7.4-000013")


def test_format_description_in_use_flag_is_cleared(tmp_path: Path) -> None:
    maker = Maker()
    first = bytearray(with_positions([maker.format_description()])[0])
    first[17] |= 1
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        served.importer.events("binlog.000001", [with_checksum(first[:-4])])
        assert served.run(by_position()).events[1][17] == 0


def test_checksum_none_affects_only_the_first_rotate(mysql: ServedLog) -> None:
    answer = mysql.run(by_position(), NONE, replica=True, client_name="libmysql")
    one, two = "mysql-9.7.4-000001", "mysql-9.7.4-000013"
    assert answer.events == [rotate(one, checksum=False), *events(one), rotate(two), *events(two)]


def test_artificial_rotate_follows_checksum_of_previous_file(tmp_path: Path) -> None:
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        for name in ("mysql-9.7.4-000003", "mysql-9.7.4-000001"):
            served.importer.events(name, events(name))
        served.importer.events("mysql-9.7.4-000004", events("mysql-9.7.4-000003"))
        answer = served.run(by_position())
        for variables in ({}, NONE):
            assert served.run(by_position(file="mysql-9.7.4-000004"), dict(variables)).error is None
    rotates = [event for event in answer.events if event[4] == _T.ROTATE and event[17] == 0x20]
    assert rotates == [
        rotate("mysql-9.7.4-000003"),  # as the client asked, before anything is known of the file
        rotate("mysql-9.7.4-000001", checksum=False),  # follows the previous file
        rotate("mysql-9.7.4-000004"),
    ]


@pytest.mark.parametrize("variables", [{}, {"source_binlog_checksum": None}])
def test_checksum_unaware_client_is_refused_checksummed_file(mysql: ServedLog, variables: dict[str, None]) -> None:
    answer = mysql.run(by_position(file="mysql-9.7.4-000001"), dict(variables))
    assert answer.events == [rotate("mysql-9.7.4-000001", checksum=False)]
    assert answer.message == (
        "Replica can not handle replication events with the checksum that source is configured to log; the first event "
        "'mysql-9.7.4-000001' at 4, the last event read from './mysql-9.7.4-000001' at 127, the last byte read from "
        "'./mysql-9.7.4-000001' at 127."
    )


def test_checksum_unaware_client_gets_mariadb_error_text(tmp_path: Path) -> None:
    with ServedLog(tmp_path, Flavor.MARIADB) as served:
        served.importer.events("binlog.000001", events(MARIADB[0]))
        answer = served.run(by_position(), {"mariadb_slave_capability": 4})
    assert answer.message == (
        "Slave can not handle replication events with the checksum that master is configured to log; the first event "
        "'.' at 4, the last event read from 'binlog.000001' at 4, the last byte read from 'binlog.000001' at 256."
    )


def test_annotate_rows_events_are_sent_only_on_request(tmp_path: Path) -> None:
    file = events(MARIADB[0])
    with ServedLog(tmp_path, Flavor.MARIADB) as served:
        served.importer.events("binlog.000001", file)
        for request in (by_position(), by_position(flags=DumpFlag.NON_BLOCK | DumpFlag.MARIADB_ANNOTATE_ROWS)):
            wanted = bool(request.flags & DumpFlag.MARIADB_ANNOTATE_ROWS)
            answer = served.run(request, replica=True)
            assert answer.events[1:] == [event for event in file if wanted or event[4] != _T.ANNOTATE_ROWS]
            assert answer.sequences == list(range(1, len(answer.events) + 2))
    assert any(event[4] == _T.ANNOTATE_ROWS for event in file)


@pytest.mark.parametrize("size", [0xFFFFFE, 0xFFFFFF, 0x1000000, 2 * 0xFFFFFF - 1, 40_000_000])
def test_multi_packet_events_are_sent_in_bounded_memory(size: int, tmp_path: Path) -> None:
    maker = Maker()
    row = maker.event(_T.WRITE_ROWS, bytes(size - 23))
    group = [maker.gtid(1), maker.query(b"BEGIN"), maker.event(_T.TABLE_MAP), row, maker.xid()]
    file = with_positions([maker.format_description(), *group, maker.gtid(2), maker.query(b"DROP TABLE t")])
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        served.importer.events("binlog.000001", file)
        served.with_block(65536)
        answer = served.run(by_position())
        assert answer.events[1:] == file
        packets = (size + 1) // 0xFFFFFF + 1
        assert answer.sequences == list(range(1, len(file) + packets + 2))
        held = served.run(by_gtid(f"{uuid()}:1"))
        assert held.types == [_T.ROTATE, _T.FORMAT_DESCRIPTION, _T.HEARTBEAT, _T.GTID, _T.QUERY]
        del answer, file, row, group
        tracemalloc.start()
        client = served.start(by_position(flags=DumpFlag.NON_BLOCK))
        while client.sock.recv(65536):
            pass
        client.disconnect()
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert peak < 2 << 20


def test_fully_skipped_file_sends_only_its_header_events(tmp_path: Path) -> None:
    maker = Maker()
    files = [
        with_positions([maker.format_description(), maker.gtid(1), maker.query(b"DROP TABLE t"), maker.event(_T.STOP)]),
        with_positions([maker.format_description(), maker.gtid(2), maker.query(b"DROP TABLE t")]),
    ]
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        for name, file in zip(file_names(2), files, strict=True):
            served.importer.events(name, file)
        answer = served.run(by_gtid(f"{uuid()}:1", file="binlog.000001"))
    # The STOP event is skipped with the transaction before it, and no heartbeat is sent at the end of the file.
    assert answer.events == [rotate(file_names(2)[0]), files[0][0], rotate(file_names(2)[1]), *files[1]]


def uuid() -> str:
    return f"{UUID[:4].hex()}-{UUID[4:6].hex()}-{UUID[6:8].hex()}-{UUID[8:10].hex()}-{UUID[10:].hex()}"


def test_a_dump_of_server_id_zero_ends_at_the_end_of_the_log(mysql: ServedLog) -> None:
    assert mysql.run(by_position(flags=0, server_id=0), CRC32).end == EOF


def test_pre_gtid_mariadb_replica_gets_same_size_substitute_events(tmp_path: Path) -> None:
    file = events(MARIADB[0])
    xa = next(row for row, event in enumerate(file) if event[4] == _T.MARIADB_GTID and len(event) > 44)
    with ServedLog(tmp_path, Flavor.MARIADB) as served:
        served.importer.events("binlog.000001", file)
        answer = served.run(by_position(), {**CAPABLE, "mariadb_slave_capability": 0})
    assert [len(event) for event in answer.events[1:]] == [len(event) for event in file[:xa]]
    assert [event[13:17] for event in answer.events[1:]] == [event[13:17] for event in file[:xa]]
    assert not {_T.MARIADB_GTID, _T.GTID_LIST, _T.ANNOTATE_ROWS, _T.BINLOG_CHECKPOINT} & set(answer.types)
    assert all(event == with_checksum(event[:-4]) for event in answer.events)
    # A GTID event with an XA transaction ID has no backward-compatible form.
    begin, end = (4 + sum(map(len, file[:row])) for row in (xa, xa + 1))
    assert answer.message == (
        "Failed to replace GTID event with backwards-compatible event: corrupt event.; the first event '.' at 4, the "
        f"last event read from 'binlog.000001' at {begin}, the last byte read from 'binlog.000001' at {end}."
    )
