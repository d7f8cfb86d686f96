"""The inverse of row events. tests/integration/rewind has real servers apply it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.columns import ImageColumns
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.invert import MappedTable, RowChange, inverse_events, read_run
from kingbus_node.binlog.rows import STATEMENT_END, RowJoiner
from kingbus_node.binlog.table_map import DEFINITION_AT, TableMap

DEFINITION = b"\1d\0\1t\0" + b"\2\x03\x0f" + b"\2\x14\0" + b"\2"  # d.t (INT NOT NULL, VARCHAR(20))
TABLE = MappedTable(DEFINITION, TableMap.parse(DEFINITION, Flavor.MYSQL))

IMAGES = st.builds(
    lambda key, text: TABLE.image({0: key, 1: text}),
    st.binary(min_size=4, max_size=4),
    st.none() | st.binary(max_size=20),
)
PAIRS = st.tuples(IMAGES, IMAGES) | st.tuples(st.none(), IMAGES) | st.tuples(IMAGES, st.none())


def split(statement):
    size = int.from_bytes(statement[9:13], "little")
    return statement[:size], statement[size:]


@pytest.mark.parametrize("flavor", Flavor)
@given(st.lists(PAIRS, max_size=12), st.integers(1, 200))
def test_inverse_has_the_swapped_images_newest_first(flavor, pairs, size):
    changes = [RowChange(TABLE, *pair) for pair in pairs]
    found = []
    for statement in inverse_events(changes, flavor, checksum=True, size=size):
        table_map, rows = split(statement)
        assert table_map[DEFINITION_AT:-4] == DEFINITION
        assert has_valid_crc(rows)
        inverses = list(read_run(TABLE, rows[:-4], flavor).changes())
        assert len(inverses) == 1 or sum(change.size for change in inverses) <= size
        found += [(change.before, change.after, change.hides_cascades) for change in inverses]
    assert found == [(after, before, False) for before, after in reversed(pairs)]


@pytest.mark.parametrize("flavor", Flavor)
def test_joined_events_have_the_same_rows_and_a_bounded_size(flavor):
    images = [TABLE.image({0: key.to_bytes(4, "little"), 1: b"x" * (key % 21)}) for key in range(12_000)]
    pairs = [(image, other) for other in (None, images[0]) for image in images]
    changes = [RowChange(TABLE, *pair) for pair in [*((None, image) for image in images[:900]), *pairs]]
    events = [bytearray(split(both)[1]) for both in inverse_events(changes, flavor, checksum=False, size=8000)]
    for event in events[:-1]:
        event[DEFINITION_AT - 2] &= ~STATEMENT_END
    joiner = RowJoiner()
    joined = [whole for event in events for whole in joiner.add(bytes(event))]
    assert len(joined) <= 6 < len(events)
    assert max(map(len, joined)) <= 256 << 10
    found = [
        RowChange(TABLE, one.after, one.before) for event in joined for one in read_run(TABLE, event, flavor).changes()
    ]
    assert found == changes[::-1]


def test_inverse_lacks_the_columns_that_the_original_lacks():
    table = MappedTable(DEFINITION, TABLE.map, frozenset({1}))
    deleted = RowChange(table, table.image({0: b"\7\0\0\0"}), None)
    (statement,) = inverse_events([deleted], Flavor.MARIADB, checksum=False, size=100)
    (inserted,) = read_run(TABLE, split(statement)[1], Flavor.MARIADB).changes()
    assert inserted == RowChange(table, None, b"\0\7\0\0\0")


@given(st.lists(st.tuples(IMAGES, IMAGES), min_size=1, max_size=12))
def test_columns_of_many_images_are_those_of_each_one(pairs):
    images, others = zip(*pairs, strict=True)
    columns, rows = ImageColumns(TABLE, images), list(map(TABLE.values, images))
    for position in (0, 1):
        assert columns.values(position) == [row[position] for row in rows]
        assert columns.images([position]) == [TABLE.only([position]).image(row) for row in rows]
        differs = columns.values(position) != ImageColumns(TABLE, others).values(position)
        assert columns.differs_from(ImageColumns(TABLE, others), position) == differs
        assert not columns.differs_from(ImageColumns(TABLE, images), position)
