"""What a dump sends in place of compressed events."""

import tracemalloc
from compression import zstd

import pytest
from support.binlogs import captured
from unit.serve.dumps import CRC32, by_gtid, by_position
from unit.serve.filtered_logs import (
    FILTERED,
    INNER,
    REPLICA,
    RowLog,
    body,
    compressed_rows,
    log_pos,
    mariadb_file,
    notation,
    payload,
    payload_of,
    query,
    rows,
    served_log,
    table_map,
)
from unit.serve.growing_log import MAKER

from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.event import Rotate
from kingbus_node.binlog.filtering.events import UNCOMPRESSED_TYPES
from kingbus_node.binlog.rows import ROW_EVENTS, RowCounter
from kingbus_node.binlog.table_map import DEFINITION_AT, TableMap

UNCOMPRESS = {"uncompress_events": True, "client_name": "pymysql", "user": "cdc"}
ORDER = ["GTID", "BEGIN", "map shop.orders", "rows shop.orders end", "XID"]


@pytest.fixture
def log(tmp_path):
    with served_log(tmp_path) as served:
        yield RowLog(served)


def test_filter_applies_inside_a_compressed_transaction(log):
    log.rows(["shop.orders", "hr.pay"], compressed=True)
    log.rows(["hr.pay"], compressed=True)
    expected = [*ORDER, "GTID", "BEGIN", "XID"]
    assert notation(log.served.run(by_gtid(""), **FILTERED).events) == expected
    words = notation(log.served.run(by_position(), **FILTERED).events)
    assert [word for word in words if word != "IGNORABLE"] == expected


@pytest.mark.parametrize("info", [UNCOMPRESS, FILTERED])
def test_reader_resumes_from_any_position_that_it_was_given_without_losing_a_row(log, info):
    for _ in range(2):
        log.rows(["shop.orders"], ["shop.items"], compressed=True, size=500)
    events = body(log.served.run(by_position(), **info).events)
    assert log_pos(events[-1]) == log.position
    for number, event in enumerate(events):
        resumed = log.served.run(by_position(log_pos(event), log.name), **info)
        later, again = events[number + 1 :], body(resumed.events)
        assert resumed.error is None
        assert again[len(again) - len(later) :] == later
        if event[4] in (EventType.GTID, EventType.QUERY, EventType.XID):  # Debezium and canal store such a start
            assert again == later
            from_start = log.served.run(by_position(log_pos(event) - len(event), log.name), **info)
            assert body(from_start.events) == [event, *later]


def test_position_that_a_client_counted_up_in_a_compressed_transaction_is_refused(log):
    log.rows(["shop.orders"], compressed=True)
    gtid, begin, rows_query, *_ = body(log.served.run(by_position(), **UNCOMPRESS).events)
    counted = log_pos(gtid) + len(begin) + len(rows_query)
    assert "bogus data" in log.served.run(by_position(counted, log.name), **UNCOMPRESS).message


def test_replica_s_byte_count_is_corrected_before_a_heartbeat(log):
    log.rows(["shop.orders"], compressed=True, size=5000)
    variables = CRC32 | {"source_heartbeat_period": 10_000_000}
    with log.served.start(by_gtid("", flags=0), variables, **REPLICA) as client:
        rotate, description, *heartbeats = client.events(12)[8:]
    assert (Rotate.parse(rotate, True).position, description[4]) == (log.position, EventType.FORMAT_DESCRIPTION)
    assert heartbeats == [log.heartbeat()] * 2


@pytest.mark.parametrize(
    ("info", "compresses"), [({"uncompress_events": True, "tables": None}, False), ({}, True), ({}, False)]
)
def test_replica_by_position_never_gets_an_unpacked_transaction(tmp_path, info, compresses):
    with served_log(tmp_path, variables={"binlog_transaction_compression": compresses}) as served:
        log = RowLog(served)
        log.rows(["shop.orders"])
        log.rows(["shop.orders"], compressed=True)
        result = served.run(by_position(), **(REPLICA | info))
    assert "GTID" in result.message
    assert result.types.count(EventType.XID) == (0 if info or compresses else 1)  # refused at the start if it is known


@pytest.mark.parametrize("size", [100, 6 << 20])
@pytest.mark.parametrize("error", [-1, 1])
def test_payload_of_another_size_than_declared_is_refused_before_any_of_it_is_sent(log, size, error):
    events = [query("BEGIN", INNER), table_map("shop.orders", INNER), rows("shop.orders", INNER, size=size)]
    log.commit(payload(events, sum(map(len, events)) + error))
    result = log.served.run(by_gtid(""), **UNCOMPRESS)
    assert (body(result.events), "declared size" in result.message) == ([], True)


@pytest.mark.parametrize("event_size", [pytest.param(1 << 20, marks=pytest.mark.long), 1 << 30])
def test_memory_is_bounded_for_a_payload_of_1_gib(log, event_size):
    compressor, parts, zeros = zstd.ZstdCompressor(1), [], bytes(1 << 20)
    head = rows("shop.orders", INNER, end=True)
    head = head[:9] + (len(head) + event_size).to_bytes(4, "little") + head[13:]
    statement = [table_map("shop.orders", INNER), head, *[zeros] * (event_size >> 20)]
    pieces = [query("BEGIN", INNER), *statement * ((1 << 30) // event_size), INNER.xid()]
    parts = [*map(compressor.compress, pieces), compressor.flush()]
    log.commit(payload_of(b"".join(parts), sum(map(len, pieces))))
    buffer, total = bytearray(1 << 20), 0
    tracemalloc.start()
    try:
        with log.served.start(by_gtid(""), **FILTERED) as client:
            while count := client.sock.recv_into(buffer):
                total += count
            assert client.wait_end() is None
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert total > 1 << 30
    assert peak < 32 << 20


@pytest.mark.parametrize("size", [10, 20 << 20])
def test_mariadb_events_expand_one_for_one(tmp_path, size):
    packed, plain = compressed_rows("shop.orders", size)
    with served_log(tmp_path, Flavor.MARIADB) as served:
        stored = mariadb_file(served, [MAKER.mariadb_gtid(0, 1, 1), table_map("shop.orders"), packed, MAKER.xid()])
        events = body(served.run(by_position(), **UNCOMPRESS).events)
        assert body(served.run(by_position(), client_name="go-mysql").events) == events
        for needs_own_bytes in ({"program_name": "mysqlbinlog"}, {"keep_table_ids": True}, {"replica": True}):
            assert body(served.run(by_position(), **needs_own_bytes).events) == stored
    assert notation(events) == ["MARIADB_GTID", *ORDER[2:]]
    assert (events[2][19:-4], list(map(log_pos, events))) == (plain[19:-4], list(map(log_pos, stored)))


@pytest.mark.parametrize(("flavor", "name"), [(Flavor.MYSQL, captured.MYSQL[0]), (Flavor.MARIADB, captured.MARIADB[0])])
def test_real_compressed_events_become_rows_that_decode(tmp_path, flavor, name):
    stored, compressed = captured.events(name), {EventType.TRANSACTION_PAYLOAD, *UNCOMPRESSED_TYPES}
    with served_log(tmp_path, flavor) as served:
        served.importer.events("binlog.000001", stored)
        result = served.run(by_position(), **UNCOMPRESS)
    assert compressed & {event[4] for event in stored}
    assert (result.error, compressed & set(result.types)) == (None, set())
    counts = []
    for event in result.events:
        if event[4] == EventType.TABLE_MAP:
            counter = RowCounter(TableMap.parse(event[DEFINITION_AT:-4], flavor))
        elif event[4] in ROW_EVENTS:
            counts.append(counter.count(event[:-4]))
    assert min(counts) >= 1
    assert len(counts) >= sum(event[4] in ROW_EVENTS for event in stored) + (flavor is Flavor.MYSQL)
