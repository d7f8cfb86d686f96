"""Invert row events: build the events that take a table from the state after some changes to the state before them.

1. An insert becomes a delete of the same image, a delete becomes an insert, and an update swaps its two images.
2. The changes are inverted newest first, also within an event. So a table passes through its former states in reverse,
   and no unique key is violated on the way.
3. The inverse has the columns that both images of the original have. It is exact only if the server derives all the
   others: MariaDB 11.8 leaves generated columns out of updates and deletes, even with binlog_row_image = FULL.
4. By default, the inverse turns foreign keys off, because they would act on rows that the original did not change.
5. An update's inverse may have fewer columns: a key by which the server finds the row, and the columns to set.

`rows` describes the layout. Events are taken without their checksums. The functions raise BinlogError.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from itertools import accumulate, groupby, pairwise, zip_longest
from operator import add, attrgetter
from typing import Final, NamedTuple

from kingbus_node.binlog.build import lenenc_int, make_event
from kingbus_node.binlog.constants import MAX_EVENT, EventType, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.rows import ROW_EVENTS, STATEMENT_END, Cell, RowCounter, read_image, read_rows
from kingbus_node.binlog.stream import Reader
from kingbus_node.binlog.table_map import DEFINITION_AT, TABLE_ID, Column, TableMap
from kingbus_node.binlog.table_names import ChangeKind, TableName

_E = EventType
_INVERSE_TYPES: Final = {  # of an insert, an update and a delete
    Flavor.MYSQL: (_E.DELETE_ROWS, _E.UPDATE_ROWS, _E.WRITE_ROWS),
    Flavor.MARIADB: (_E.DELETE_ROWS_V1, _E.UPDATE_ROWS_V1, _E.WRITE_ROWS_V1),
}
_TABLE_NUMBER: Final = (1).to_bytes(6, "little")  # each inverse maps its one table itself

# The flags of a row event
_NO_FOREIGN_KEY_CHECKS: Final = 0x02
_CASCADES_LOGGED: Final = 0x10  # MySQL since 9.6, unless it has innodb_native_foreign_keys
# The flags of a table map
_EXACT_BIT_LENGTHS: Final = 0x01
_HAS_TRIGGERS: Final = 0x4000  # MariaDB: triggers have run, so slave_run_triggers_for_rbr = YES does not run them


class PartialJsonError(BinlogError):
    """A row image has the modifications of a JSON document instead of the document."""


@dataclass(frozen=True, slots=True)
class MappedTable:
    """A table as its events describe it. `definition` is its TABLE_MAP event from `DEFINITION_AT` on."""

    definition: bytes
    map: TableMap = field(compare=False)
    absent: frozenset[int] = frozenset()  # the columns that the images lack

    @property
    def columns(self) -> list[tuple[int, Column]]:
        """The columns that the images have, with their positions in the table."""
        return [(index, column) for index, column in enumerate(self.map.columns) if index not in self.absent]

    def only(self, positions: Iterable[int]) -> MappedTable:
        """Return the description of images that have only these columns."""
        return replace(self, absent=frozenset(range(len(self.map.columns))).difference(positions))

    def renamed(self, name: TableName) -> MappedTable:
        """Return the description of the same images as rows of another table."""
        rest = self.definition
        names = b""
        for data in (str(part).encode() for part in name):  # each has its length before it, and a zero byte after it
            rest = rest[rest[0] + 2 :]
            names = names + b"%c%s\0" % (len(data), data)
        return replace(self, definition=names + rest, map=replace(self.map, name=name))

    def values(self, image: bytes) -> dict[int, bytes | None]:
        """Split an image into its values without their lengths, by column."""
        return {cell.column: cell.data for cell in read_image(self.columns, image)}

    def image(self, values: Mapping[int, bytes | None]) -> bytes:
        """Join values into an image."""
        columns = self.columns
        nulls = 0
        parts = []
        for number, (index, column) in enumerate(columns):
            value = values[index]
            if value is None:
                nulls |= 1 << number
            else:
                parts.append(len(value).to_bytes(column.prefix, "little") + value if column.prefix else value)
        return nulls.to_bytes((len(columns) + 7) // 8, "little") + b"".join(parts)


class RowChange(NamedTuple):
    """The change of one row. An insert has no `before`, and a delete no `after`."""

    table: MappedTable
    before: bytes | None
    after: bytes | None
    hides_cascades: bool = False  # foreign keys could act on it without their changes being logged
    after_table: MappedTable | None = None  # describes `after`, if that has other columns than `before`

    @property
    def kind(self) -> ChangeKind:
        return _kind(self.before, self.after)

    @property
    def size(self) -> int:
        return len(self.before or b"") + len(self.after or b"")


class RowRun(NamedTuple):
    """Changes of one kind to one table, as two lists of images. Each field means what it does in a `RowChange`."""

    table: MappedTable
    before: Sequence[bytes] | None
    after: Sequence[bytes] | None
    hides_cascades: bool = False
    after_table: MappedTable | None = None

    @property
    def kind(self) -> ChangeKind:
        return _kind(self.before, self.after)

    @property
    def rows(self) -> int:
        return len(self.before or self.after or ())

    def take(self, rows: slice) -> RowRun:
        return RowRun(self.table, self.before and self.before[rows], self.after and self.after[rows], *self[3:])

    def changes(self) -> Iterator[RowChange]:
        for before, after in zip_longest(self.before or (), self.after or ()):
            yield RowChange(self.table, before, after, *self[3:])


def _kind(before: object, after: object) -> ChangeKind:
    if before is None:
        return ChangeKind.INSERT
    return ChangeKind.DELETE if after is None else ChangeKind.UPDATE


def hides_cascades(event: bytes, flavor: Flavor) -> bool:
    """Return whether foreign keys may have changed rows with those of a row event, without an event of their own."""
    flags = int.from_bytes(event[TABLE_ID.stop : DEFINITION_AT], "little")
    return not flags & (_NO_FOREIGN_KEY_CHECKS | (_CASCADES_LOGGED if flavor is Flavor.MYSQL else 0))


def read_run(table: MappedTable, event: bytes, flavor: Flavor) -> RowRun:
    """Return the changes of a row event. Also raises PartialJsonError."""
    hides = hides_cascades(event, flavor)
    found = _counter(table.map).split(event)
    if found is None or found.bitmaps[0] != found.bitmaps[-1]:
        table, images = _common_images(table, event)
    else:
        table = _with_bitmap(table, table.map, found.bitmaps[0])
        images = [found.data[start:end] for start, end in pairwise([0, *found.ends])]
    match ROW_EVENTS[event[4]]:
        case ChangeKind.INSERT:
            return RowRun(table, None, images, hides)
        case ChangeKind.DELETE:
            return RowRun(table, images, None, hides)
        case _:
            return RowRun(table, images[::2], images[1::2], hides)


_counter: Final = lru_cache(maxsize=16)(RowCounter)


@lru_cache(maxsize=16)
def _with_bitmap(table: MappedTable, columns: TableMap, bitmap: bytes) -> MappedTable:
    bits = int.from_bytes(bitmap, "little")
    return table.only(index for index in range(len(columns.columns)) if bits >> index & 1)


def _common_images(table: MappedTable, event: bytes) -> tuple[MappedTable, list[bytes]]:
    """Return an event's images with only the columns that all of them have, and the table that describes them."""
    images: list[bytes] = []
    for row in read_rows(table.map, Reader([event]), MAX_EVENT):
        present = [cells for cells in row if cells is not None]
        if not images:  # all rows of an event have the same columns
            table = table.only(set.intersection(*({cell.column for cell in cells} for cells in present)))
        images += (_image(table, cells) for cells in present)
    return table, images


def _image(table: MappedTable, cells: Sequence[Cell]) -> bytes:
    if any(cell.partial for cell in cells):
        raise PartialJsonError("expected a JSON document, found its modifications")
    return table.image({cell.column: cell.data for cell in cells})


def inverse_events(
    changes: Sequence[RowChange | RowRun],
    flavor: Flavor,
    *,
    checksum: bool,
    size: int,
    timestamp: int = 0,
    checks_foreign_keys: bool = False,
) -> Iterator[bytes]:
    """Yield the events that undo `changes`, which are oldest first. Each item is a whole statement: a TABLE_MAP and
    one row event, which has at most `size` bytes of images, or else a single row.

    A server that logs the inverse gives it the `timestamp`, and its own server_id.
    """
    event = partial(make_event, server_id=1, checksum=checksum, timestamp=timestamp)
    for (table, after_table, kind), alike in groupby(reversed(changes), attrgetter("table", "after_table", "kind")):
        described = [after_table or table, table] if kind is ChangeKind.UPDATE else [table]
        head = _rows_head(described, flavor, STATEMENT_END | (0 if checks_foreign_keys else _NO_FOREIGN_KEY_CHECKS))
        table_map = event(_E.TABLE_MAP, _table_map(table, flavor))
        for images in joined([row for change in alike for row in _inverse_rows(change)], size):
            yield table_map + event(_INVERSE_TYPES[flavor][list(ChangeKind).index(kind)], head + images)


def _inverse_rows(change: RowChange | RowRun) -> Sequence[bytes]:
    if isinstance(change, RowChange):
        return [(change.after or b"") + (change.before or b"")]
    if change.before is None or change.after is None:
        return (change.before or change.after or [])[::-1]
    return list(map(add, reversed(change.after), reversed(change.before), strict=True))


def joined(rows: Sequence[bytes], size: int) -> Iterator[bytes]:
    """Join consecutive items as long as they fit into `size` bytes. A larger one comes alone."""
    offsets = [0, *accumulate(map(len, rows))]
    first = 0
    while first < len(rows):
        end = max(first + 1, bisect_right(offsets, offsets[first] + size) - 1)
        yield b"".join(rows[first:end])
        first = end


def _table_map(table: MappedTable, flavor: Flavor) -> bytes:
    flags = _EXACT_BIT_LENGTHS | (_HAS_TRIGGERS if flavor is Flavor.MARIADB else 0)
    return _TABLE_NUMBER + flags.to_bytes(2, "little") + table.definition


def _rows_head(images: Sequence[MappedTable], flavor: Flavor, flags: int) -> bytes:
    """Return the body of a row event up to its rows, given the columns of each image of a row."""
    extra = b"\x02\0" if flavor is Flavor.MYSQL else b""  # none: the original's names the partitions of the original
    width = len(images[0].map.columns)
    bitmaps = (sum(1 << index for index, _ in table.columns).to_bytes((width + 7) // 8, "little") for table in images)
    return _TABLE_NUMBER + flags.to_bytes(2, "little") + extra + lenenc_int(width) + b"".join(bitmaps)
