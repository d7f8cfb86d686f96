"""The search joins MariaDB's fragmented row events, and skips no event that it cannot read without saying so."""

import struct
import tracemalloc
from contextlib import closing
from itertools import chain

import pytest
from unit.search.built_events import FILE, MIB, PLAIN, delete, found, large_event, payload, rows, table_map, tables

from kingbus_node.binlog import stream
from kingbus_node.binlog.build import make_event
from kingbus_node.binlog.constants import EventFlag, EventType
from kingbus_node.jobs.recovery.search import scanner
from kingbus_node.jobs.recovery.search.model import Criteria, Gap, Note, Run
from kingbus_node.jobs.recovery.search.search import Search
from kingbus_node.jobs.recovery.search.spool import Spool


@pytest.fixture(params=[0, 48], ids=["numpy", "loop"], autouse=True)
def few_events(request, monkeypatch):
    monkeypatch.setattr(scanner, "_FEW_EVENTS", request.param)


def fragment(number, total, piece, maker=FILE):
    size = struct.pack("<BQ", 1, 4711) if number == 1 else b"\0"
    return maker.event(EventType.PARTIAL_ROW_DATA, struct.pack("<II", total, number) + size + piece)


def fragments(event, size=100):
    pieces = [event[at : at + size] for at in range(0, len(event), size)]
    return [fragment(number, len(pieces), piece) for number, piece in enumerate(pieces, 1)]


def between_deletes(*events):
    """Return one chunk, in which transaction 3 has these events after the maps of d.t and d.u."""
    inner = [FILE.gtid(3), table_map(b"t"), table_map(b"u"), *events, FILE.xid()]
    return [b"".join([*delete(1, b"v"), *delete(2, b"v"), *inner, *delete(4)])]


def test_fragments_are_joined_counted_and_shown():
    events = between_deletes(*fragments(rows(b"u", 30, PLAIN)), *fragments(rows(b"t", 50, PLAIN)), rows(b"t", 1))
    assert found(events, tables=tables("d.t")) == [(3, "d.t", 51), (4, "d.t", 1)]
    with closing(Spool()) as spool:
        results = Search(Criteria(tables("d.u")), spool).run([Run("f", 4, iter(events))])
        assert list(spool.rows(next(results).changes[0].kept)) == [{"values": {"@1": "x"}}] * 30


def test_streamed_fragments_are_joined(monkeypatch):
    monkeypatch.setattr(stream, "MAX_BUFFERED", 200)
    (data,) = between_deletes(*fragments(rows(b"t", 200, PLAIN), 500))
    chunks = [data[at : at + 37] for at in range(0, len(data), 37)]
    assert found(chunks, tables=tables("d.t")) == [(3, "d.t", 200), (4, "d.t", 1)]


def test_memory_does_not_grow_with_a_fragmented_event():
    total = sum(1 for _ in large_event(40 * MIB))
    events = (fragment(number, total, piece, PLAIN) for number, piece in enumerate(large_event(40 * MIB), 1))
    tracemalloc.start()
    try:
        assert found(chain([PLAIN.gtid(1), table_map(b"t", PLAIN)], events)) == [(1, "d.t", 2)]
        assert tracemalloc.get_traced_memory()[1] < 20 * MIB
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("missing", range(3))
def test_missing_fragment_is_a_gap(missing):
    events = fragments(rows(b"t", 40, PLAIN))
    del events[missing]
    assert found(between_deletes(*events), tables=tables("d.t")) == [Gap, (4, "d.t", 1)]


def test_fragments_of_anything_but_a_row_event_are_a_gap():
    assert found(between_deletes(*fragments(bytes(250))), tables=tables("d.t")) == [Gap, (4, "d.t", 1)]


@pytest.mark.parametrize("code", [EventType.PRE_GA_DELETE_ROWS, EventType.NEW_LOAD, 99])
def test_unknown_event_is_a_gap_whatever_the_table(code):
    event = make_event(code, b"?", server_id=1, checksum=True)
    assert found(between_deletes(event, event), tables=tables("d.t")) == [Gap, (4, "d.t", 1)]
    assert found([event + b"".join(delete(1))]) == [Gap, (1, "d.t", 1)]


def test_unknown_event_that_is_marked_as_ignorable_is_noted_once():
    event = make_event(99, b"?", server_id=1, checksum=True, flags=EventFlag.IGNORABLE)
    assert found(between_deletes(event, event), tables=tables("d.t")) == [Note, (4, "d.t", 1)]


def test_nested_payload_is_a_gap():
    inner = PLAIN.event(EventType.TRANSACTION_PAYLOAD, b"\0")
    assert found([FILE.gtid(1), payload(stream.zstd.compress(inner), len(inner))]) == [Gap]
