"""Invert row events: build the events that take a table from the state after some changes to the state before them.

1. An insert becomes a delete of the same image, a delete becomes an insert, and an update swaps its two images.
2. The changes are inverted newest first, also within an event. So a table passes through its former states in reverse,
   and no unique key is violated on the way.
3. The inverse has the columns that both images of the original have. It is exact only if the server derives all the
   others: MariaDB 11.8 leaves generated columns out of updates and deletes, even with binlog_row_image = FULL.
4. The inverse turns foreign keys off, because they would act on rows that the original did not change.

`rows` describes the layout. Events are taken without their checksums. The functions raise BinlogError.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Final, NamedTuple

from kingbus_node.binlog.build import lenenc_int, make_event
from kingbus_node.binlog.constants import MAX_EVENT, EventType, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.rows import STATEMENT_END, Cell, read_image, read_rows
from kingbus_node.binlog.stream import Reader
from kingbus_node.binlog.table_map import DEFINITION_AT, TABLE_ID, Column, TableMap
from kingbus_node.binlog.table_names import ChangeKind

_E = EventType
_TYPES: Final = {
    Flavor.MYSQL: (_E.WRITE_ROWS, _E.UPDATE_ROWS, _E.DELETE_ROWS),
    Flavor.MARIADB: (_E.WRITE_ROWS_V1, _E.UPDATE_ROWS_V1, _E.DELETE_ROWS_V1),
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

    def values(self, image: bytes) -> dict[int, bytes | None]:
        """Split an image into its values without their lengths, by column."""
        return {cell.column: cell.data for cell in read_image(self.columns, image)}

    def image(self, values: Mapping[int, bytes | None]) -> bytes:
        """Join values into an image."""
        columns, nulls, parts = self.columns, 0, []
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

    @property
    def kind(self) -> ChangeKind:
        if self.before is None:
            return ChangeKind.INSERT
        return ChangeKind.DELETE if self.after is None else ChangeKind.UPDATE

    @property
    def size(self) -> int:
        return len(self.before or b"") + len(self.after or b"")


def read_changes(table: MappedTable, event: bytes, flavor: Flavor) -> Iterator[RowChange]:
    """Yield the changes of a row event, in order. Also raises PartialJsonError."""
    flags = int.from_bytes(event[TABLE_ID.stop : DEFINITION_AT], "little")
    hides = not flags & (_NO_FOREIGN_KEY_CHECKS | (_CASCADES_LOGGED if flavor is Flavor.MYSQL else 0))
    for number, row in enumerate(read_rows(table.map, Reader([event]), MAX_EVENT)):
        if number == 0:  # all rows of an event have the same columns
            first, *others = ({cell.column for cell in cells} for cells in row if cells is not None)
            table = replace(table, absent=frozenset(range(len(table.map.columns))) - first.intersection(*others))
        yield RowChange(table, _image(table, row.before), _image(table, row.after), hides)


def _image(table: MappedTable, cells: Sequence[Cell] | None) -> bytes | None:
    if cells is None:
        return None
    if any(cell.partial for cell in cells):
        raise PartialJsonError("expected a JSON document, found its modifications")
    return table.image({cell.column: cell.data for cell in cells})


def inverse_events(changes: Sequence[RowChange], flavor: Flavor, *, checksum: bool, size: int) -> Iterator[bytes]:
    """Yield the events that undo `changes`, which are oldest first. Each item is a whole statement: a TABLE_MAP and
    one row event, which has at most `size` bytes of images, or else a single row.
    """
    inverses = (RowChange(change.table, change.after, change.before) for change in reversed(changes))
    for (table, kind), run in groupby(inverses, lambda change: (change.table, change.kind)):
        for images in _joined(run, size):
            yield _table_map(table, flavor, checksum) + _rows_event(table, kind, images, flavor, checksum)


def _joined(changes: Iterable[RowChange], size: int) -> Iterator[bytes]:
    images = bytearray()
    for change in changes:
        if images and len(images) + change.size > size:
            yield bytes(images)
            images.clear()
        images += (change.before or b"") + (change.after or b"")
    yield bytes(images)


def _table_map(table: MappedTable, flavor: Flavor, checksum: bool) -> bytes:
    flags = _EXACT_BIT_LENGTHS | (_HAS_TRIGGERS if flavor is Flavor.MARIADB else 0)
    body = _TABLE_NUMBER + flags.to_bytes(2, "little") + table.definition
    return make_event(_E.TABLE_MAP, body, server_id=1, checksum=checksum)


def _rows_event(table: MappedTable, kind: ChangeKind, images: bytes, flavor: Flavor, checksum: bool) -> bytes:
    flags = STATEMENT_END | _NO_FOREIGN_KEY_CHECKS
    extra = b"\x02\0" if flavor is Flavor.MYSQL else b""  # none: the original's names the partitions of the original
    width = len(table.map.columns)
    bitmap = sum(1 << index for index, _ in table.columns).to_bytes((width + 7) // 8, "little")
    bitmaps = bitmap * (2 if kind is ChangeKind.UPDATE else 1)
    body = _TABLE_NUMBER + flags.to_bytes(2, "little") + extra + lenenc_int(width) + bitmaps + images
    return make_event(_TYPES[flavor][list(ChangeKind).index(kind)], body, server_id=1, checksum=checksum)
