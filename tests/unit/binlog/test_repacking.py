"""A compressed transaction gets other table ids, and keeps its size."""

import tracemalloc
from compression import zstd

import pytest
from unit.serve.filtered_logs import INNER, payload_of, query, rows, table_map

from kingbus_node.binlog import repacking
from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.stream import Reader, unpack_payload

OFFSET = 1 << 40


def transaction(number):
    changes = [table_map("shop.orders", INNER, number), rows("shop.orders", INNER, end=True, size=300, number=number)]
    return b"".join([query("BEGIN", INNER), *changes, INNER.xid()])


def with_room(data, size):
    """Return a payload whose zstd data has `size` bytes. A skippable frame makes up the difference."""
    frame = zstd.compress(data)
    padding = size - len(frame) - 8
    return payload_of(frame + b"\x50\x2a\x4d\x18" + padding.to_bytes(4, "little") + bytes(padding), len(data))


def repacked(stored):
    chunks = repacking.with_raised_ids(lambda: stored, OFFSET, True)
    return None if chunks is None else b"".join(chunks)


@pytest.mark.parametrize("spare", range(10))
def test_frame_is_padded_to_any_size(spare):
    data = transaction(7)
    frame = b"".join(repacking._compressed([data], len(data), 3))
    padded = b"".join(repacking._padded([frame], repacking._padding(spare, len(data))))
    assert (len(padded), zstd.decompress(padded)) == (len(frame) + spare, data)


def test_only_the_ids_change():
    stored = with_room(transaction(7), 250)
    sent = repacked(stored)
    assert (len(sent), sent[:19], has_valid_crc(sent)) == (len(stored), stored[:19], True)
    assert b"".join(unpack_payload(Reader([sent[:-4]]))) == transaction(7 + OFFSET)


def test_transaction_that_expands_greatly_takes_bounded_memory():
    data = b"".join([transaction(7), *[rows("shop.orders", INNER, size=100_000, number=7)] * 640])
    stored = with_room(data, 50_000)
    tracemalloc.start()
    try:
        sent = repacked(stored)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert len(sent) == len(stored)
    assert peak < len(data) / 4


@pytest.mark.parametrize("data", [transaction(7)[:-1], transaction(7) + bytes(19)])
def test_malformed_events_are_refused(data):
    with pytest.raises(BinlogError):
        repacked(with_room(data, 250))
