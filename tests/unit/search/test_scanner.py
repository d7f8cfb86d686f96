"""The search on built and captured events: any chunks, bounded memory, damage, XA and the ends of the range."""

import struct
import tracemalloc
import zlib
from contextlib import closing
from itertools import chain

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.binlogs import captured
from unit.search.built_events import (
    FILE,
    MIB,
    PLAIN,
    delete,
    found,
    large_event,
    large_row,
    payload,
    rows,
    rows_start,
    table_map,
    tables,
)

from kingbus_node.binlog import stream
from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.table_names import ChangeKind
from kingbus_node.jobs.recovery.search import scanner
from kingbus_node.jobs.recovery.search.model import Criteria, Gap, IncompleteError, Match, Note, Run
from kingbus_node.jobs.recovery.search.search import Search
from kingbus_node.jobs.recovery.search.spool import Spool

CAPTURED = ["mysql-9.7.4-000001", "mysql-9.7.4-000003", "mariadb-10.11.19-000001", "mariadb-10.11.19-000003"]
SECOND = 1_000_000
STATEMENTS = st.tuples(st.sampled_from([b"t", b"u"]), st.integers(1, 30), st.booleans())  # table, rows, is a delete


@given(
    st.lists(st.lists(STATEMENTS, max_size=3), max_size=30),
    st.lists(st.integers(0, 20_000), max_size=6),
    st.sampled_from([0, 48]),
)
def test_matches_do_not_depend_on_chunks_or_on_skipping_events(transactions, cuts, few):
    events, expected = [], []
    for number, statements in enumerate(transactions, 1):
        events += [FILE.gtid(number), FILE.query(b"BEGIN")]
        for name, count, deletes in statements:
            kind = EventType.DELETE_ROWS if deletes else EventType.WRITE_ROWS
            events += [table_map(name), *[rows(name, count, kind=kind)] * 2]
        events.append(FILE.xid())
        if total := sum(2 * count for name, count, deletes in statements if name == b"t" and deletes):
            expected.append((number, "d.t", total))
    data, cuts = b"".join(events), sorted(cuts)
    chunks = [data[low:high] for low, high in zip([0, *cuts], [*cuts, None], strict=True)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scanner, "_FEW_EVENTS", few)
        assert found(chunks, tables=tables("d.t"), kinds=frozenset([ChangeKind.DELETE])) == expected


@pytest.mark.parametrize("name", CAPTURED)
def test_streamed_events_give_the_same_matches_as_buffered_ones(name, monkeypatch):
    data = b"".join(captured.events(name))
    expected = found([data])
    assert expected
    assert Gap not in expected
    monkeypatch.setattr(stream, "MAX_BUFFERED", 400)
    with closing(Spool()) as spool:
        for kept in (None, spool):
            assert found([data[at : at + 37] for at in range(0, len(data), 37)], spool=kept) == expected


@pytest.mark.fuzz
@given(st.sampled_from(CAPTURED), st.lists(st.tuples(st.integers(0, 1 << 20), st.integers(0, 255)), max_size=60))
def test_corrupt_events_give_results_or_gaps_and_no_exception(name, damage):
    events = [bytearray(event) for event in captured.events(name) if len(event) < 2000]
    tabled = [event for event in events if event[4] in (19, 23, 24, 25, 30, 31, 32, 39, 40, 166, 167, 168)] or events
    for at, byte in damage:
        event = tabled[at % len(tabled)]
        event[19 + at // len(tabled) % (len(event) - 19)] = byte
    with closing(Spool()) as spool:
        for each in Search(Criteria(), spool).run([Run("f", 4, iter([b"".join(events)]))]):
            for change in each.changes if isinstance(each, Match) else ():
                assert list(spool.rows(change.kept))


def packed(compressor, chunks):
    return b"".join(map(compressor.compress, chunks)) + compressor.flush()


@pytest.mark.parametrize("form", ["plain", "zstd", "zlib"])
def test_memory_does_not_grow_with_an_event(form):
    size = 100 * MIB
    if form == "plain":
        chunks = chain([PLAIN.gtid(1), table_map(b"t", PLAIN)], large_event(size))
    elif form == "zstd":
        inner = table_map(b"t", PLAIN)
        data = packed(stream.zstd.ZstdCompressor(), chain([inner], large_event(size)))
        chunks = [FILE.gtid(1), payload(data, len(inner) + sum(map(len, large_event(size))))]
    else:
        data = b"\x84" + (size + 6).to_bytes(4, "big") + packed(zlib.compressobj(1), large_row(size))
        chunks = [FILE.gtid(1), table_map(b"t"), FILE.event(EventType.DELETE_ROWS_COMPRESSED, rows_start(b"t") + data)]
    tracemalloc.start()
    try:
        assert found(chunks) == [(1, "d.t", 2)]
        assert tracemalloc.get_traced_memory()[1] < 20 * MIB
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("error", [-1, 1])
def test_payload_of_another_size_than_declared_is_a_gap(error):
    inner = table_map(b"t", PLAIN) + rows(b"t", 3, PLAIN)
    frames = stream.zstd.compress(inner[:50]) + stream.zstd.compress(inner[50:])
    assert found([FILE.gtid(1), payload(frames, len(inner))]) == [(1, "d.t", 3)]
    assert found([FILE.gtid(1), payload(frames, len(inner) + error)], delete(2)) == [Gap, (2, "d.t", 1)]


def test_rows_that_cannot_be_counted_are_listed_whatever_the_minimum():
    unknown_type = [FILE.gtid(1), table_map(b"t", types=b"\x63"), rows(b"t", 1)]
    cut_row = [FILE.gtid(2), table_map(b"t"), FILE.event(EventType.DELETE_ROWS, rows_start(b"t") + b"\0\x09\0\0\0x")]
    events = [*unknown_type, *cut_row, *delete(3, count=4), *delete(4, count=5)]
    assert found(events, min_rows=5) == [(1, "d.t", None), (2, "d.t", None), (4, "d.t", 5)]


def test_unfinished_transaction_is_not_listed():
    def cut_short():
        yield from [*delete(1), *delete(2)[:-1]]
        raise IncompleteError

    assert found(cut_short(), delete(3)) == [(1, "d.t", 1), (3, "d.t", 1)]
    assert found([*delete(1), delete(2)[0][:30]]) == [Gap]


def test_incident_is_a_gap():
    assert found([*delete(1), FILE.event(EventType.INCIDENT, b"\1\0\4lost"), *delete(2)]) == [
        (1, "d.t", 1), Gap, (2, "d.t", 1),
    ]  # fmt: skip


def test_xa_rollback_is_noted_and_a_commit_of_unseen_changes_is_listed():
    def prepare(number, name):
        xid = FILE.event(EventType.XA_PREPARE, struct.pack("<BIIIB", 0, 1, 1, 0, number))
        return [FILE.gtid(number), table_map(name), rows(name, 1), xid]

    def end(number, verb, prepared):
        return [FILE.gtid(number), FILE.query(b"XA %s X'%02x',X'',1" % (verb, prepared))]

    events = [*prepare(1, b"t"), *prepare(2, b"t"), *prepare(3, b"u"), *end(4, b"COMMIT", 1), *end(5, b"ROLLBACK", 2)]
    events += [*end(6, b"COMMIT", 3), *end(7, b"COMMIT", 99)]
    assert found(events, tables=tables("d.t")) == [(1, "d.t", 1), (2, "d.t", 1), Note, (7, "*.*", None)]


@pytest.mark.parametrize(
    ("since", "until", "expected"),
    [(0, 99, [1, 2, Gap, 3]), (25, 99, [Gap, 3]), (0, 25, [1, 2, Gap]), (0, 20, [1]), (31, 99, [])],
)
def test_gap_is_reported_only_if_it_may_be_in_the_range(since, until, expected):
    parts = ([*delete(1, second=10), *delete(2, second=20)], Gap("lost"), delete(3, second=30))
    result = found(*parts, since=since * SECOND, until=until * SECOND)
    assert [each if each is Gap else each[0] for each in result] == expected


def test_reading_ends_soon_after_the_range_but_not_at_one_late_time():
    seconds = [10, 5000, 11, 50, 12, *range(100, 200)]
    unread = iter([b"".join(delete(number, second=second)) for number, second in enumerate(seconds, 1)])
    assert [number for number, _, _ in found(unread, until=20 * SECOND)] == [1, 3, 5]
    assert len(list(unread)) > 90
