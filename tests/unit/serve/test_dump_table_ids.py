"""Within one dump, a table id never comes to mean another table, whichever client reads it."""

import random
import struct

import pytest
from support.binlogs.make import Maker
from unit.serve.dumps import CAPABLE, by_gtid, by_position, with_positions
from unit.serve.filtered_logs import INNER, SHOP, payload, query, rows, served_log, table_map
from unit.serve.growing_log import MAKER, gtid_range
from unit.serve.source_changes import CHANGES, KINGBUS, MYSQLBINLOG, PYTHON, ROTATE, SERVER, name_of, unpacked

from kingbus_node.binlog import repacking, table_ids
from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import MAX_PACKET, EventType
from kingbus_node.binlog.table_map import DEFINITION_AT, mapped_name
from kingbus_node.demo.waiting import wait_until
from kingbus_node.wire.errors import ErrorCode

UNKNOWN = {}
REGISTERED = {"replica": True}
ON_LIBMYSQL = {"replica": True, "client_name": "libmysql", "program_name": "a-tool"}
SEMI_SYNC = {"variables": {**CAPABLE, "rpl_semi_sync_slave": 1}}
FILTERED = {"tables": SHOP, "client_name": "go-mysql"}
UNCOMPRESSED = {"uncompress_events": True}
KEEPS_IDS = {"keep_table_ids": True}


class Sources:
    """A log whose sources each give the id of their choice to the table that they write."""

    def __init__(self, served, maker=MAKER):
        self.served = served
        self.maker = maker
        self.count = 0
        self.position = 0

    def begin(self, number, *, started=False):
        header = bytearray(self.maker.format_description())
        struct.pack_into("<I", header, 71, started)
        self.served.importer.events(name_of(number), with_positions([bytes(header)]), name_of(number % 100_000))
        self.position = 4 + len(header)
        self.served.registry.wake_all()

    def append(self, events):
        stored = with_positions(events, self.position, checksum=self.maker.checksum)
        self.position += sum(map(len, stored))
        self.served.importer.append_events(stored)
        self.served.registry.wake_all()
        return stored

    def commit(self, *events):
        self.count += 1
        return self.append([self.maker.gtid(self.count), *events])

    def write(self, table, number=7, size=10, pack=None):
        maker = self.maker if pack is None else INNER
        changes = [rows(table, maker, end=end, size=size, number=number) for end in (False, True)]
        events = [query("BEGIN", maker), table_map(table, maker, number), *changes, maker.xid()]
        return self.commit(*(events if pack is None else [pack(events)]))

    def change(self, change="switch"):
        end, number, started = CHANGES[change]
        if end is not None:
            self.append([end])
        self.begin(number, started=started)


@pytest.fixture
def sources(tmp_path):
    with served_log(tmp_path) as served:
        sources = Sources(served)
        sources.begin(1)
        yield sources


def id_of(event):
    return int.from_bytes(event[19:25], "little")


def tables_written(events, *, checksum=True):
    """Return the table of each row event, as a reader sees it that believes the first TABLE_MAP of each id."""
    assert not checksum or all(map(has_valid_crc, events))
    cache, found = {}, []
    for event in unpacked(events):
        if event[4] == EventType.TABLE_MAP:
            cache.setdefault(id_of(event), mapped_name(event[DEFINITION_AT:]).table)
        elif event[4] == EventType.WRITE_ROWS:
            found.append(cache[id_of(event)])
    return found[::2]


def without_ids(events):
    return [event[:19] + event[25:-4] if event[4] in table_ids.WITH_TABLE_ID else event for event in events]


def without_prefix(events):
    return [event[2:] for event in events]


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("client", [UNKNOWN, REGISTERED, ON_LIBMYSQL, PYTHON, FILTERED, UNCOMPRESSED])
def test_reader_that_caches_ids_gets_the_right_tables(sources, change, client):
    sources.write("shop.orders")
    sources.change(change)
    stored = sources.write("shop.items")
    answer = sources.served.run(by_position(), **client)
    assert tables_written(answer.events) == ["orders", "items"]
    assert without_ids(answer.events[-len(stored) :]) == without_ids(stored)


@pytest.mark.parametrize("client", [SERVER, KINGBUS, MYSQLBINLOG, KEEPS_IDS])
def test_replicas_and_copiers_get_the_stored_bytes(sources, client):
    sources.write("shop.orders")
    sources.change()
    stored = sources.write("shop.items")
    assert sources.served.run(by_position(), **client).events[-len(stored) :] == stored


def test_dump_that_has_sent_no_id_of_an_earlier_source_gets_the_stored_bytes(sources):
    sources.write("shop.orders")
    after_rows = sources.position
    sources.commit(query("DROP TABLE t"))
    sources.change()
    stored = [*sources.write("shop.items")]
    sources.append([ROTATE])
    sources.begin(100_003)
    stored += sources.write("shop.items")
    for request in (by_position(after_rows, name_of(1)), by_gtid(gtid_range(1, 1)), by_position(4, name_of(100_002))):
        events = sources.served.run(request).events
        assert [event for event in events if event in stored] == stored


@pytest.mark.parametrize("numbers", [(7, 7, 7), (65_535, 65_536, 0), (2**32 - 1, 7, 2**32 + 6), (7, 2**24, 65_543)])
def test_ids_stay_apart_over_several_changes(sources, numbers):
    for source, (table, number) in enumerate(zip(("orders", "items", "cards"), numbers, strict=True), 1):
        sources.begin(source * 100_000 + 1)
        sources.write(f"shop.{table}", number)
        sources.write(f"shop.{table}", 7)
    found = tables_written(sources.served.run(by_position()).events)
    assert found == ["orders", "orders", "items", "items", "cards", "cards"]


def test_small_ids_still_fit_in_31_bits_after_many_changes(sources):
    for source in range(1, 201):
        sources.begin(source * 100_000 + 1)
        sources.write("shop.orders")
    events = sources.served.run(by_position()).events
    ids = [id_of(event) for event in events if event[4] == EventType.TABLE_MAP]
    assert len(set(ids)) == 200
    assert max(ids) < 2**31


def test_dump_ends_with_a_retryable_error_when_no_ids_are_left(sources):
    sources.write("shop.orders", 2**47)
    sources.change()
    sources.write("shop.items")
    answer = sources.served.run(by_position())
    assert (tables_written(answer.events), answer.error.code) == (["orders"], ErrorCode.SERVER_SHUTDOWN)


def test_events_without_checksums_get_fresh_ids(tmp_path):
    with served_log(tmp_path) as served:
        sources = Sources(served, Maker(checksum=False))
        for number, table in ((1, "shop.orders"), (100_001, "shop.items")):
            sources.begin(number)
            stored = sources.write(table)
        events = served.run(by_position()).events
    assert tables_written(events, checksum=False) == ["orders", "items"]
    assert [event[25:] for event in events[-len(stored) :]] == [event[25:] for event in stored]


_OVERHEAD = len(rows("shop.items", size=6)) - 6


@pytest.mark.parametrize(
    ("event_size", "client"),
    [
        *((size, UNKNOWN) for size in (65_500, 65_533, 300_000, MAX_PACKET - 1, MAX_PACKET + 1, MAX_PACKET + 3)),
        (5 << 20, FILTERED),
        (MAX_PACKET, SEMI_SYNC),
    ],
)
def test_checksum_is_corrected_in_a_later_block_or_packet(sources, event_size, client):
    sources.write("shop.orders")
    sources.change()
    sources.write("shop.items", size=event_size - _OVERHEAD)
    sources.write("shop.items")
    events = sources.served.with_block(65536).run(by_position(), **client).events
    assert tables_written(without_prefix(events) if client is SEMI_SYNC else events) == ["orders", "items", "items"]


@pytest.mark.parametrize("pack", [None, payload], ids=["plain", "compressed"])
@pytest.mark.parametrize("client", [UNKNOWN, FILTERED, UNCOMPRESSED, SEMI_SYNC])
def test_reader_at_the_end_of_the_log_gets_fresh_ids(sources, client, pack):
    """The shared send loop sends all rows here, beside a replica that gets the stored ones."""
    served = sources.served
    events = []

    def are_both_live():
        return [dump.file for dump in served.registry.dumps() if dump.live] == [served.reader.current_file().name] * 2

    with (
        served.start(by_gtid("", flags=0), **client) as reader,
        served.start(by_position(flags=0, server_id=6), **SERVER) as replica,
    ):
        for source, table in enumerate(("shop.orders", "shop.items", "shop.orders"), 1):
            sources.begin(source * 100_000 + 1)
            wait_until(are_both_live, 30, "both dumps to join the shared loop")
            stored = sources.write(table, size=500, pack=pack)
            while replica.event() != stored[0]:
                pass
            assert replica.events(len(stored) - 1) == stored[1:]
            while sum(event[4] in (EventType.XID, EventType.TRANSACTION_PAYLOAD) for event in events) < source:
                events.append(reader.event()[2 if client is SEMI_SYNC else 0 :])
    assert tables_written(events) == ["orders", "items", "orders"]


@pytest.mark.parametrize("packed", ["before", "after", "both"])
@pytest.mark.parametrize("client", [UNKNOWN, REGISTERED, FILTERED, UNCOMPRESSED])
def test_compressed_transactions_get_fresh_ids(sources, packed, client):
    sources.write("shop.orders", size=500, pack=None if packed == "after" else payload)
    sources.change()
    stored = sources.write("shop.items", size=500, pack=None if packed == "before" else payload)
    answer = sources.served.run(by_position(), **client)
    assert (tables_written(answer.events), answer.error) == (["orders", "items"], None)
    assert (EventType.TRANSACTION_PAYLOAD in answer.types) == (client is REGISTERED)
    if client is REGISTERED:
        assert [event[:19] for event in answer.events[-len(stored) :]] == [event[:19] for event in stored]


def with_noise(size):
    """Return a function that packs a transaction with noise that takes at least so many bytes when compressed."""
    noise = INNER.event(EventType.ROWS_QUERY, random.Random(0).randbytes(size).hex().encode())
    return lambda events: payload([events[0], noise, *events[1:]])


@pytest.mark.parametrize("block", [65536, 32 << 20])
@pytest.mark.parametrize("size", [200_000, MAX_PACKET + 100_000])
def test_compressed_transaction_of_any_size_gets_fresh_ids(sources, size, block):
    sources.write("shop.orders")
    sources.change()
    stored = [*sources.write("shop.items", size=500, pack=with_noise(size)), *sources.write("shop.items")]
    answer = sources.served.with_block(block).run(by_position(), **REGISTERED)
    assert (tables_written(answer.events), answer.error) == (["orders", "items", "items"], None)
    assert [event[:19] for event in answer.events[-len(stored) :]] == [event[:19] for event in stored]


@pytest.mark.parametrize("size", [10, 200_000])
def test_dump_ends_before_a_compressed_transaction_that_no_longer_fits_and_resumes(sources, size, monkeypatch):
    monkeypatch.setattr(repacking, "_LEVELS", (-100,))  # which compresses far worse than the source
    sources.write("shop.orders")
    sources.change()
    sources.write("shop.items")
    resume_at = sources.position
    stored = sources.write("shop.cards", size=500, pack=with_noise(size))
    served = sources.served.with_block(65536)
    answer = served.run(by_position(), **REGISTERED)
    assert (tables_written(answer.events), answer.error.code) == (["orders", "items"], ErrorCode.SERVER_SHUTDOWN)
    assert answer.types[-1] == EventType.XID
    assert served.run(by_position(resume_at, name_of(100_002)), **REGISTERED).events[2:] == stored


def statement_of_two_tables(sources):
    """Commit two statements. Return the events, and the position before the second one's last row event."""
    stored = sources.commit(
        query("BEGIN"),
        *(table_map("shop.items"), rows("shop.items", end=True)),
        *(table_map("shop.orders"), table_map("shop.cards"), rows("shop.cards"), rows("shop.orders", end=True)),
        MAKER.xid(),
    )
    return stored, sources.position - len(stored[-1]) - len(stored[-2])


@pytest.mark.parametrize(("client", "expected"), [(UNKNOWN, ["orders", "cards"]), (FILTERED, ["orders"]), (SERVER, [])])
def test_reader_that_resumes_within_a_statement_gets_its_table_maps_again(sources, client, expected):
    """Its last connection may have had other ids for those tables."""
    sources.change()
    _, position = statement_of_two_tables(sources)
    events = sources.served.run(by_position(position, name_of(100_002)), **client).events
    maps = [event for event in events if event[4] == EventType.TABLE_MAP]
    assert [mapped_name(event[DEFINITION_AT:]).table for event in maps] == expected
    assert events[2 : 2 + len(maps)] == maps
    assert all(has_valid_crc(event) and event[13:17] == struct.pack("<I", position) for event in maps)


def test_table_maps_are_not_repeated_in_a_log_of_one_source(sources):
    sources.append([ROTATE])
    sources.begin(2)
    stored, position = statement_of_two_tables(sources)
    assert sources.served.run(by_position(position, name_of(2))).events[2:] == stored[-2:]
