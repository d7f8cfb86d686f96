"""The scalar parser of the live path gives the same entries, acknowledgements and errors as the vectorised one."""

from itertools import accumulate, chain, cycle

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.binlogs import captured
from support.binlogs.make import block
from unit.source.harness import FLAVORS, SEMI_SYNC, Harness, assert_holds
from unit.source.source_model import SourceModel, stream
from unit.store.samples import examples

from kingbus_node.binlog.checksum import with_checksum
from kingbus_node.binlog.constants import ChecksumAlgorithm, EventType, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import Gtid, commit_time
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid
from kingbus_node.binlog.transactions import TransactionTracker
from kingbus_node.dbserver.errors import StreamError
from kingbus_node.source.live import LIVE_BYTES
from kingbus_node.source.scalar import SCALAR_BYTES, SCALAR_EVENTS, ScalarParser
from kingbus_node.store.entry import encode

REAL_FILES = {Flavor.MYSQL: "mysql-9.7.4-000001", Flavor.MARIADB: "mariadb-10.11.19-000001"}


def stored(harness: Harness) -> list[bytes]:
    return [encode(entry, 1, 1, 0)[1] + bytes(entry.payload) for entry in harness.log.entries]


def ends_of_transactions(origin: SourceModel) -> list[bytes]:
    return [event.data for file in origin.files for event in file.events if event.data[4] == EventType.XID]


def one_transaction_at_a_time(origin: SourceModel, *, semi_sync: bool) -> list[int]:
    """Return the chunk sizes that split a dump after every XID event."""
    events = list(origin.dump(Harness()._plan(origin, origin.info()).command))
    ends = accumulate(len(stream([event], semi_sync=semi_sync)) for event in events)
    cuts = [end for end, event in zip(ends, events, strict=True) if event[4] == EventType.XID]
    return [end - start for start, end in zip([0, *cuts], cuts, strict=False)]


@FLAVORS
@SEMI_SYNC
def test_small_transactions_take_the_live_path(flavor: Flavor, semi_sync: bool) -> None:
    origin, harness = SourceModel(flavor), Harness(live=True)
    for number in range(20):
        origin.write(b"row %d" % number)
    pieces = iter(one_transaction_at_a_time(origin, semi_sync=semi_sync))
    harness.session(origin, chunks=pieces, semi_sync=semi_sync, wanted=ends_of_transactions(origin))
    assert_holds(harness, origin)
    assert harness.live_entries == 19, "all but the first, which comes with the head of the file"
    assert len(harness.acks) == (20 if semi_sync else 0)


@FLAVORS
@pytest.mark.parametrize(
    ("rows", "row_bytes", "is_live"),
    [(1, 100_000, True), (50, 8_000, True), (1, LIVE_BYTES + 2 * SCALAR_BYTES, False), (SCALAR_EVENTS, 1, False)],
)
def test_live_path_is_limited_by_bytes_and_by_events(flavor: Flavor, rows: int, row_bytes: int, is_live: bool) -> None:
    origin, harness = SourceModel(flavor), Harness(live=True)
    origin.write(b"first")
    for _ in range(6):
        origin.write(*[bytes(row_bytes)] * rows)
    sizes, read = one_transaction_at_a_time(origin, semi_sync=True), SCALAR_BYTES - 1
    pieces = (min(read, size - at) for size in sizes for at in range(0, size, read))
    harness.session(origin, chunks=pieces, semi_sync=True, wanted=ends_of_transactions(origin))
    assert_holds(harness, origin)
    assert harness.live_entries == (6 if is_live else 0)
    if is_live:  # the bulk path may acknowledge several transactions at once
        assert len(harness.acks) == 7


def test_backlog_leaves_the_live_path_although_each_read_is_small() -> None:
    """The live path waits for a commit after each read, so it would never catch up with distant followers."""
    origin, harness = SourceModel(Flavor.MYSQL), Harness(live=True)
    origin.write(b"first")
    for _ in range(20):
        origin.write(bytes(100_000))
    harness.session(origin, chunks=chain(one_transaction_at_a_time(origin, semi_sync=False)[:1], cycle([30_000])))
    assert_holds(harness, origin)
    assert harness.live_entries == LIVE_BYTES // 100_000


@pytest.mark.fuzz
@FLAVORS
@SEMI_SYNC
@examples(2)
@given(data=st.data())
def test_both_parsers_make_the_same_entries(flavor: Flavor, semi_sync: bool, data: st.DataObject) -> None:
    legacy = flavor is Flavor.MYSQL or data.draw(st.booleans())
    origin = SourceModel(flavor, checksum=data.draw(st.booleans()), legacy_positions=legacy)
    origin.write(b"first")
    for rows in data.draw(st.lists(st.none() | st.lists(st.binary(max_size=200), max_size=3), min_size=3, max_size=15)):
        if rows is None:
            origin.rotate()
        else:
            origin.write(*rows, domain=len(rows) % 2)
    head = one_transaction_at_a_time(origin, semi_sync=semi_sync)[0]
    pieces = data.draw(st.lists(st.integers(1, 900), min_size=1, max_size=6))
    wanted = [event for event in ends_of_transactions(origin) if data.draw(st.booleans())]
    live, bulk = Harness(live=True), Harness()
    for harness in (live, bulk):
        harness.session(origin, chunks=chain([head], cycle(pieces)), semi_sync=semi_sync, wanted=wanted)
    assert_holds(live, origin)
    assert stored(live) == stored(bulk)
    assert live.acks == bulk.acks
    assert live.reader.tracker.counters == bulk.reader.tracker.counters


@FLAVORS
@SEMI_SYNC
def test_corrupt_byte_has_same_effect_on_both_parsers(flavor: Flavor, semi_sync: bool) -> None:
    origin = SourceModel(flavor)
    for row in (b"first", b"second", b"third"):
        origin.write(row)
    pieces = one_transaction_at_a_time(origin, semi_sync=semi_sync)
    refused = 0
    for at in range(pieces[0], pieces[0] + pieces[1]):

        def corrupt(data: bytes, at: int = at) -> bytes:
            return data[:at] + bytes([data[at] ^ 0x10]) + data[at + 1 :]

        live, bulk = Harness(live=True), Harness()
        errors = [
            harness.session(origin, chunks=cycle(pieces), semi_sync=semi_sync, corrupt=corrupt)
            for harness in (live, bulk)
        ]
        assert stored(live) == stored(bulk), at
        assert type(errors[0]) is type(errors[1]), at
        refused += isinstance(errors[0], StreamError)
    assert refused > 0.8 * pieces[1]


def without_position(event: bytes) -> bytes:
    return with_checksum(event[:13] + bytes(4) + event[17:-4])


def compare_with_tracker(flavor: Flavor, events: list[bytes]) -> int:
    """Assert that the scalar parser agrees with the tracker on what it accepts. Return the transaction count."""
    found = ScalarParser(flavor, (), semi_sync=False).parse(stream(events), 0, checksums=True)
    if found is None:
        return 0
    whole = block(events)
    try:
        expected = TransactionTracker(flavor, ChecksumAlgorithm.CRC32).feed(whole.data, whole.events)
    except BinlogError as error:
        pytest.fail(f"the scalar parser accepts what the tracker refuses: {error}")
    assert found.transactions == len(expected)
    assert len(found.packets) == (int(expected.ends[-1]) + 1 if len(expected) else 0)
    assert found.gtids == expected.delta(0, len(expected))
    return found.transactions


@FLAVORS
def test_boundaries_in_real_binlogs_match_tracker(flavor: Flavor) -> None:
    events = [without_position(event) for event in captured.events(REAL_FILES[flavor])]
    runs = (events[start : start + length] for start in range(len(events)) for length in range(1, 12))
    assert sum(compare_with_tracker(flavor, run) for run in runs) > 100


@pytest.mark.fuzz
@FLAVORS
@given(data=st.data())
def test_shuffled_real_events_parse_same_as_tracker(flavor: Flavor, data: st.DataObject) -> None:
    events = [without_position(event) for event in captured.events(REAL_FILES[flavor])]
    gtids = [event for event in events if event[4] in (EventType.GTID, EventType.GTID_TAGGED, EventType.MARIADB_GTID)]
    rest = data.draw(st.lists(st.sampled_from(events), max_size=5))
    compare_with_tracker(flavor, [data.draw(st.sampled_from(gtids)), *rest])


@FLAVORS
def test_already_logged_gtid_falls_back_to_vectorised_parser(flavor: Flavor) -> None:
    origin = SourceModel(flavor)
    gtid, start = origin.write(b"row"), next(event.start for event in origin.files[0].events if event.gtid)
    data = stream([event.data for event in origin.files[0].events if event.start >= start])
    taken = GtidSet.parse(gtid) if flavor is Flavor.MYSQL else (MariadbGtid.parse(gtid),)
    assert ScalarParser(flavor, (), semi_sync=False).parse(data, start, checksums=True) is not None
    assert ScalarParser(flavor, taken, semi_sync=False).parse(data, start, checksums=True) is None


def test_commit_time_is_the_timestamp_of_the_gtid_event() -> None:
    events = captured.events(REAL_FILES[Flavor.MYSQL])
    assert {EventType.GTID, EventType.GTID_TAGGED} <= {event[4] for event in events}
    for event in events:
        is_gtid = event[4] in (EventType.GTID, EventType.GTID_TAGGED)
        expected = Gtid.parse(event, True).immediate_commit_timestamp / 1e6 if is_gtid else 0
        assert commit_time(event + b"the next event") == expected
