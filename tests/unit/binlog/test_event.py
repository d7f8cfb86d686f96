"""Single events decode to the values that the servers' own tools print, and corrupt ones are rejected."""

import struct
from collections.abc import Callable

import pytest
from support.binlogs import captured, make

from kingbus_node.binlog.constants import ChecksumAlgorithm, EventFlag, EventType, Flavor, MariadbGtidFlag, type_name
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import (
    EventHeader,
    FormatDescription,
    Gtid,
    Heartbeat,
    MariadbGtidEvent,
    Query,
    Rotate,
    XaPrepare,
    parse_annotation,
    parse_checkpoint,
    parse_gtid_list,
    parse_incident,
    parse_previous_gtids,
    parse_xid,
)
from kingbus_node.binlog.gtid import format_uuid
from kingbus_node.binlog.mariadb import MariadbGtid

UUID = "23a6aca3-e6a8-11f1-9b45-02fc00000001"
PARSERS: dict[int, Callable[[bytes, bool], object]] = {
    2: Query.parse, 4: Rotate.parse, 16: parse_xid, 33: Gtid.parse, 34: Gtid.parse, 35: parse_previous_gtids,
    38: XaPrepare.parse, 42: Gtid.parse, 160: parse_annotation,
    161: parse_checkpoint, 162: MariadbGtidEvent.parse, 163: parse_gtid_list, 165: Query.parse,
}  # fmt: skip


def of_type(name: str, kind: int) -> list[bytes]:
    return [event for event in captured.events(name) if event[4] == kind]


@pytest.mark.parametrize("name", [*captured.MYSQL, *captured.MARIADB])
def test_every_event_of_the_real_files_decodes(name: str) -> None:
    first, *others = captured.events(name)
    checksum = FormatDescription.parse(first).checksum is ChecksumAlgorithm.CRC32
    for event in others:
        if event[4] in PARSERS:
            decoded, header = PARSERS[event[4]](event, checksum), EventHeader.parse(event)
            if isinstance(decoded, Query | Rotate | Gtid | XaPrepare | MariadbGtidEvent):
                assert decoded.header == header
            assert header.size == len(event)


def test_format_description_of_mysql() -> None:
    event = FormatDescription.parse(captured.events("mysql-9.7.4-000001")[0])
    assert (event.server_version, event.flavor) == ("9.7.4-2", Flavor.MYSQL)
    assert event.checksum is ChecksumAlgorithm.CRC32


def test_format_description_of_mariadb() -> None:
    event = FormatDescription.parse(captured.events("mariadb-10.11.19-000003")[0])
    assert (event.server_version, event.flavor) == ("10.11.19-MariaDB-0+deb12u1-log", Flavor.MARIADB)
    assert event.checksum is ChecksumAlgorithm.NONE


def test_format_description_of_a_server_without_checksums() -> None:
    body = struct.pack("<H50sIB", 4, b"5.5.62-log", 7, 19) + bytes(27)
    event = FormatDescription.parse(make.Maker(checksum=False).event(EventType.FORMAT_DESCRIPTION, body))
    assert event.checksum is ChecksumAlgorithm.UNDEFINED


def test_binlogs_of_mysql_4_are_refused() -> None:
    body = struct.pack("<H50sIB", 3, b"8.0.1", 7, 19) + bytes(27) + b"\1"
    with pytest.raises(BinlogError, match="expected binlog version 4"):
        FormatDescription.parse(make.Maker().event(EventType.FORMAT_DESCRIPTION, body))


def test_rotate() -> None:
    event = Rotate.parse(captured.events("mysql-9.7.4-000001")[-1], True)
    assert (event.name, event.position, event.header.flags) == ("binlog.000002", 4, 0)
    fake = bytes.fromhex("000000000401000000 2c000000000000002000 040000000000000062696e6c6f672e303030303031e9d2ca6e")
    event = Rotate.parse(fake, True)
    assert (event.name, event.position, event.header.flags) == ("binlog.000001", 4, EventFlag.ARTIFICIAL)


def test_gtid() -> None:
    first, second = (Gtid.parse(event, True) for event in of_type("mysql-9.7.4-000001", EventType.GTID)[:2])
    assert (format_uuid(first.uuid), first.number, first.tag) == (UUID, 1, "")
    assert second.immediate_commit_timestamp == second.original_commit_timestamp
    assert second.immediate_commit_timestamp // 10**6 == 1795375388


def test_a_replicated_transaction_has_two_commit_timestamps() -> None:
    times = (2**55 | 2_000_000).to_bytes(7, "little") + (1_000_000).to_bytes(7, "little")
    body = struct.pack("<B16sqBQQ", 0, make.UUID, 5, 2, 3, 4) + times + b"\xfc\x00\x01"
    event = Gtid.parse(make.Maker().event(EventType.GTID, body), True)
    assert (event.immediate_commit_timestamp, event.original_commit_timestamp) == (2_000_000, 1_000_000)


def test_gtid_of_mysql_5_6_ends_after_the_number() -> None:
    event = Gtid.parse(make.Maker().event(EventType.GTID, struct.pack("<B16sq", 1, make.UUID, 5)), True)
    assert (event.number, event.immediate_commit_timestamp) == (5, 0)


def test_tagged_gtid() -> None:
    events = [Gtid.parse(event, True) for event in of_type("mysql-9.7.4-000001", EventType.GTID_TAGGED)]
    assert [(format_uuid(e.uuid), e.tag, e.number) for e in events] == [
        (UUID, "red", 1),
        (UUID, "red", 2),
        (UUID, "a_long_tag_name_of_32_characters", 1),
        ("aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa", "tag1", 9223372036854775806),
    ]
    assert all(e.immediate_commit_timestamp // 10**6 == 1795375388 for e in events)


def test_anonymous_gtid() -> None:
    event = Gtid.parse(of_type("mysql-9.7.4-000009", EventType.ANONYMOUS_GTID)[0], True)
    assert (event.uuid, event.number) == (bytes(16), 0)


def test_previous_gtids_plain_and_tagged() -> None:
    empty, tagged = (of_type(name, 35)[0] for name in ("mysql-9.7.4-000001", "mysql-9.7.4-000009"))
    assert str(parse_previous_gtids(empty, True)) == ""
    assert str(parse_previous_gtids(tagged, True)) == (
        f"{UUID}:1-31:a_long_tag_name_of_32_characters:1:red:1-2,"
        "aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa:77:tag1:9223372036854775806"
    )


def test_gtid_of_mariadb() -> None:
    events = [
        MariadbGtidEvent.parse(event, True) for event in of_type("mariadb-10.11.19-000001", EventType.MARIADB_GTID)
    ]
    assert [event.gtid for event in events[:2]] == [MariadbGtid(0, 11, 1), MariadbGtid(0, 11, 2)]
    assert [event.standalone for event in events[:4]] == [True, False, True, False]
    flag = MariadbGtidFlag
    assert events[0].flags == flag.STANDALONE | flag.ALLOW_PARALLEL | flag.DDL
    assert events[7].flags == flag.TRANSACTIONAL | flag.ALLOW_PARALLEL | flag.PREPARED_XA
    assert events[8].flags == flag.STANDALONE | flag.TRANSACTIONAL | flag.ALLOW_PARALLEL | flag.COMPLETED_XA
    assert [str(event.gtid) for event in events if event.gtid.domain == 7] == ["7-11-1", "7-99-2"]


def test_extra_flags_of_mariadb_follow_the_id_of_a_group_commit() -> None:
    body = struct.pack("<QIBQB", 9, 1, MariadbGtidFlag.GROUP_COMMIT_ID, 4096, 2)
    assert MariadbGtidEvent.parse(make.Maker().event(EventType.MARIADB_GTID, body), True).starts_alter


def test_gtid_list_and_checkpoint() -> None:
    empty = of_type("mariadb-10.11.19-000001", 163)[0]
    assert (parse_gtid_list(empty, True).to_json(), EventHeader.parse(empty).size) == ("", 29)
    full = parse_gtid_list(of_type("mariadb-10.11.19-000003", 163)[0], False)
    assert full.to_json() == "0-11-45,7-11-1,7-99-2"
    names = [parse_checkpoint(event, True) for event in of_type("mariadb-10.11.19-000005", 161)]
    assert names == ["binlog.000004", "binlog.000005"]


def test_query() -> None:
    events = [Query.parse(event, True) for event in of_type("mysql-9.7.4-000001", EventType.QUERY)]
    assert events[0].statement == b"create table t(id int primary key auto_increment, v varchar(50)) engine=innodb"
    assert events[0].schema == "d"
    assert events[1].statement == b"BEGIN"
    assert b"XA START X'7831',X'',1" in [event.statement for event in events]


def test_compressed_query() -> None:
    events = [Query.parse(event, True) for event in of_type("mariadb-10.11.19-000001", EventType.QUERY_COMPRESSED)]
    assert [event.statement for event in events] == [
        b"create table tlonglonglonglonglong(a int, b int, c varchar(100) default '%s') engine=innodb" % (b"a" * 46),
        b"update t set v='COMMIT                                             ' where id=1",
        b"insert into m values(5,repeat('x',50))",
    ]


@pytest.mark.parametrize(
    ("packed", "message"),
    [
        (b"", "found the end of the data"),
        (b"\x90\x01", "expected zlib-compressed data"),
        (b"\x81", "found the end of the data"),
        (b"\x84\xff\xff\xff\xff", "expected at most 67108864 bytes"),
        (b"\x81\x05abc", "expected a zlib stream"),
        (b"\x81\x05x\x9cKLJ\x06\x00\x02M\x01'", "expands to 5 bytes, found 3"),
    ],
)
def test_corrupt_compressed_queries_are_rejected(packed: bytes, message: str) -> None:
    event = make.Maker().event(EventType.QUERY_COMPRESSED, struct.pack("<IIBHH", 1, 0, 0, 0, 0) + b"\0" + packed)
    with pytest.raises(BinlogError, match=message):
        Query.parse(event, True)


def test_annotated_statement() -> None:
    assert parse_annotation(of_type("mariadb-10.11.19-000001", 160)[0], True) == b"insert into t(v) values('a')"


def test_xid_and_xa_prepare() -> None:
    assert parse_xid(of_type("mysql-9.7.4-000001", EventType.XID)[0], True) == 168
    events = [XaPrepare.parse(event, True) for event in of_type("mysql-9.7.4-000001", EventType.XA_PREPARE)]
    assert [(e.one_phase, e.format_id, e.gtrid, e.bqual) for e in events] == [
        (False, 1, b"x1", b""),
        (False, 1, b"x2", b""),
        (True, 1, b"x3", b""),
    ]


def test_heartbeats_of_both_versions() -> None:
    first = bytes.fromhex("000000001b0b0000002400000061020000000062696e6c6f672e303030303032244ce075")
    second = bytes.fromhex("0000000029010000002c000000ed0100000000010d62696e6c6f672e3030303030320203fced01009fddfdb6")
    assert (Heartbeat.parse(first, True).name, Heartbeat.parse(first, True).position) == ("binlog.000002", 609)
    assert (Heartbeat.parse(second, True).name, Heartbeat.parse(second, True).position) == ("binlog.000002", 493)


def test_incident() -> None:
    event = make.Maker().event(EventType.INCIDENT, b"\1\0\x05hello")
    assert parse_incident(event, True) == "hello"


def test_an_event_of_another_type_is_refused_by_name() -> None:
    with pytest.raises(BinlogError, match=r"expected an event of type XID, found QUERY \(2\)"):
        parse_xid(make.Maker().query(b"x"), True)
    assert type_name(99) == "type 99"


@pytest.mark.parametrize("kind", sorted(PARSERS))
def test_truncated_event_never_crashes_parser(kind: int) -> None:
    names = ["mysql-9.7.4-000001", "mysql-9.7.4-000009", "mariadb-10.11.19-000001"]
    event = next(event for name in names for event in of_type(name, kind))
    for length in range(len(event)):
        cut = bytearray(event[:length])
        if length >= 13:
            cut[9:13] = length.to_bytes(4, "little")
        try:
            PARSERS[kind](bytes(cut), True)
        except BinlogError:
            continue
        assert length >= 23


def test_wrong_size_field_is_rejected() -> None:
    with pytest.raises(BinlogError, match="expected an event of 30 bytes, found size field 31"):
        parse_xid(make.Maker().xid()[:-1], True)
