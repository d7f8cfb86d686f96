"""Row events: how many rows they have, and the bytes of each value. `values` decodes those bytes.

After the header: table id (6 bytes), flags (u16), in version 2 extra data whose u16 length counts itself, the number of
columns, and for each image of a row a bitmap of the columns that it has. An update has two images, before and after.
The rows follow without a count or a separator, and MariaDB may compress them. An image is a bitmap of NULLs, with one
bit for each column that it has, and then the other values. Only the table map tells how long a value is.

In PARTIAL_UPDATE_ROWS, the second image starts with options. If bit 0 is set, a bitmap follows with one bit for each
JSON column of the table, which marks the values that are lists of modifications and not documents.

The functions take an event from its header up to, but without, its checksum, and raise BinlogError.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from kingbus_node.binlog.constants import HEADER_LENGTH, EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.stream import MAX_BUFFERED, Reader, unpack_zlib
from kingbus_node.binlog.table_map import DEFINITION_AT, Column, ColumnType, TableMap
from kingbus_node.binlog.table_names import ChangeKind

_E = EventType
STATEMENT_END: Final = 0x01  # STMT_END_F, in the flags of a row event
ROW_EVENTS: Final[Mapping[int, ChangeKind]] = {
    **dict.fromkeys(
        (_E.WRITE_ROWS_V1, _E.WRITE_ROWS, _E.WRITE_ROWS_COMPRESSED_V1, _E.WRITE_ROWS_COMPRESSED), ChangeKind.INSERT
    ),
    **dict.fromkeys(
        (_E.UPDATE_ROWS_V1, _E.UPDATE_ROWS, _E.UPDATE_ROWS_COMPRESSED_V1, _E.UPDATE_ROWS_COMPRESSED), ChangeKind.UPDATE
    ),
    **dict.fromkeys(
        (_E.DELETE_ROWS_V1, _E.DELETE_ROWS, _E.DELETE_ROWS_COMPRESSED_V1, _E.DELETE_ROWS_COMPRESSED), ChangeKind.DELETE
    ),
    _E.PARTIAL_UPDATE_ROWS: ChangeKind.UPDATE,
}
"""The types of row events, with what they do."""

_VERSION_2: Final = frozenset(
    (_E.WRITE_ROWS, _E.UPDATE_ROWS, _E.DELETE_ROWS, _E.PARTIAL_UPDATE_ROWS, *range(_E.WRITE_ROWS_COMPRESSED, 172))
)
_COMPRESSED: Final = range(_E.WRITE_ROWS_COMPRESSED_V1, _E.DELETE_ROWS_COMPRESSED + 1)
_PARTIAL: Final = int(_E.PARTIAL_UPDATE_ROWS)
_JOINED_BYTES: Final = 256 << 10
_JOINABLE_SIZES: Final = range(1 << 10, _JOINED_BYTES // 2)
_MAX_CACHED: Final = 128  # layouts of one image; rows with NULLs at random would each add one


class Cell(NamedTuple):
    """One value of a row, as the event has it."""

    column: int  # the index in the table map
    data: bytes | None  # without its length; None for NULL; only the start if `size` is over the limit
    size: int
    partial: bool = False  # modifications of a JSON document


class Row(NamedTuple):
    """A changed row. An insert has no `before`, and a delete no `after`."""

    before: Sequence[Cell] | None
    after: Sequence[Cell] | None


def read_rows(table: TableMap, event: Reader, limit: int) -> Iterator[Row]:
    """Yield the rows of an event of any size, with at most `limit` bytes of each string or blob."""
    code, bitmaps = _read_start(table, event)
    kind = ROW_EVENTS[code]
    images = [_columns_in(table, bitmap) for bitmap in bitmaps]
    data = Reader(unpack_zlib(event)) if code in _COMPRESSED else event
    while True:  # an event has at least one row, even if that takes no bytes
        first = _read_image(data, images[0], limit, frozenset())
        if kind is ChangeKind.UPDATE:
            partial = _read_partial(data, table) if code == _PARTIAL else frozenset()
            yield Row(first, _read_image(data, images[1], limit, partial))
        else:
            yield Row(None, first) if kind is ChangeKind.INSERT else Row(first, None)
        if data.at_end():
            return
        if not any(images):
            raise BinlogError("expected no data in a row event without columns")


def read_image(columns: Sequence[tuple[int, Column]], image: bytes) -> list[Cell]:
    """Return the whole values of one image, which has these columns. Each comes with its index in the table map."""
    return _read_image(Reader([image]), columns, len(image), frozenset())


class RowJoiner:
    """Joins the row events into which a server has cut a statement. At 8 KiB each, they cost more than their rows."""

    def __init__(self) -> None:
        self._held = bytearray()
        self._head = b""  # of the held events, between the header and the rows

    def add(self, event: bytes) -> Iterator[bytes]:
        """Take any event, and yield those that are complete, in order. A joined one has the header of its first."""
        if held := self._held:
            fits = len(held) + len(event) <= _JOINED_BYTES
            if fits and event[4] == held[4] and event.startswith(self._head, HEADER_LENGTH):
                held += event[HEADER_LENGTH + len(self._head) :]
                return
            self._held = bytearray()
            yield bytes(held)
        if start := _joinable_rows_at(event):
            self._held, self._head = bytearray(event), event[HEADER_LENGTH:start]
        else:
            yield event


def _joinable_rows_at(event: bytes) -> int:
    """Return where an event's rows start, if further rows of its statement can be appended to them, or else 0."""
    code = event[4]
    if code not in ROW_EVENTS or code in _COMPRESSED or len(event) not in _JOINABLE_SIZES:
        return 0
    reader = Reader([event])
    if reader.read(DEFINITION_AT)[-2] & STATEMENT_END:
        return 0
    if code in _VERSION_2:
        reader.read(reader.integer(2) - 2)
    reader.read((reader.lenenc_int() + 7) // 8 * (2 if ROW_EVENTS[code] is ChangeKind.UPDATE else 1))
    rows = len(reader.read_up_to(len(event)))
    return len(event) - rows if rows else 0  # rows without columns have no bytes by which to count them


def _read_start(table: TableMap, event: Reader) -> tuple[int, tuple[bytes, ...]]:
    """Read up to the rows. Return the event's type, and the bitmap of columns for each image."""
    code = event.read(DEFINITION_AT)[4]
    if code in _VERSION_2:
        event.read(event.integer(2) - 2)
    width = event.lenenc_int()
    if width != len(table.columns):
        raise BinlogError(f"expected rows with the {len(table.columns)} columns of {table.name}, found {width}")
    first = event.read((width + 7) // 8)
    return code, (first, event.read(len(first))) if ROW_EVENTS[code] is ChangeKind.UPDATE else (first,)


def _columns_in(table: TableMap, bitmap: bytes) -> list[tuple[int, Column]]:
    bits = int.from_bytes(bitmap, "little")
    return [(index, column) for index, column in enumerate(table.columns) if bits >> index & 1]


def _read_partial(data: Reader, table: TableMap) -> frozenset[int]:
    if not data.lenenc_int() & 1:
        return frozenset()
    documents = [index for index, column in enumerate(table.columns) if column.type is ColumnType.JSON]
    bits = data.integer((len(documents) + 7) // 8)
    return frozenset(index for number, index in enumerate(documents) if bits >> number & 1)


def _read_image(data: Reader, columns: Sequence[tuple[int, Column]], limit: int, partial: frozenset[int]) -> list[Cell]:
    nulls = data.integer((len(columns) + 7) // 8)
    cells = []
    for number, (index, column) in enumerate(columns):
        if nulls >> number & 1:
            cells.append(Cell(index, None, 0))
        elif column.prefix:
            size = data.integer(column.prefix)
            cells.append(Cell(index, data.read(min(size, limit)), size, index in partial))
            if size > limit:
                data.skip(size - limit)
        else:
            cells.append(Cell(index, data.read(column.size), column.size))
    return cells


type _Layout = tuple[tuple[tuple[int, int], ...], int]
"""For each value with a length, the fixed bytes before it and the bytes of its length. Then the fixed bytes left."""


class _Layouts(dict[bytes, _Layout]):
    """The layouts of an image, by its bitmap of NULLs."""

    def __init__(self, columns: Sequence[tuple[int, Column]]) -> None:
        self._columns = [column for _, column in columns]
        self.bitmap_size = (len(columns) + 7) // 8

    def __missing__(self, bitmap: bytes) -> _Layout:
        nulls = int.from_bytes(bitmap, "little")
        steps = []
        fixed = self.bitmap_size
        for column in self._columns:
            if not nulls & 1:
                fixed += column.size
                if column.prefix:
                    steps.append((fixed, column.prefix))
                    fixed = 0
            nulls >>= 1
        layout = tuple(steps), fixed
        if len(self) * (1 + len(steps) // 16) < _MAX_CACHED:
            self[bitmap] = layout
        return layout


class RowBounds(NamedTuple):
    """The images of an event, which follow one another in `data`."""

    bitmaps: tuple[bytes, ...]  # the columns of each image of a row
    data: bytes
    ends: list[int]


class RowCounter:
    """Finds the rows of one table's events, about ten times as fast as `read_rows` yields them."""

    def __init__(self, table: TableMap) -> None:
        self.table = table
        self._images: dict[bytes, _Layouts] = {}

    def count(self, event: bytes) -> int:
        found = self.split(event)
        return self.count_stream(Reader([event])) if found is None else len(found.ends) // len(found.bitmaps)

    def split(self, event: bytes) -> RowBounds | None:
        """Find the images of an event. Return None for an unusual one, which only `read_rows` can read."""
        reader = Reader([event])
        code, bitmaps = _read_start(self.table, reader)
        if code in _COMPRESSED:
            reader = Reader(unpack_zlib(reader))
        data = reader.read_up_to(MAX_BUFFERED)
        images = [self._layouts(bitmap) for bitmap in bitmaps]
        if code == _PARTIAL or not reader.at_end() or not any(image.bitmap_size for image in images):
            return None
        ends: list[int] = []
        at = 0
        end = len(data)
        try:
            while at < end:
                for image in images:
                    steps, tail = image[data[at : at + image.bitmap_size]]
                    for fixed, prefix in steps:
                        at += fixed
                        if prefix == 1:
                            at += 1 + data[at]
                        elif prefix == 2:
                            at += 2 + data[at] + 256 * data[at + 1]
                        else:
                            at += prefix + int.from_bytes(data[at : at + prefix], "little")
                    at += tail
                    ends.append(at)
        except IndexError:
            at = -1
        if at != end or not ends:
            raise BinlogError(f"expected whole rows of {self.table.name}, found the end of the event within one")
        return RowBounds(bitmaps, data, ends)

    def count_stream(self, event: Reader) -> int:
        """Count the rows of an event that is too large to hold."""
        return sum(1 for _ in read_rows(self.table, event, 0))

    def _layouts(self, bitmap: bytes) -> _Layouts:
        found = self._images.get(bitmap)
        if found is None:
            if len(self._images) >= 4:  # with minimal images, each statement may have other columns
                self._images.clear()
            found = self._images[bitmap] = _Layouts(_columns_in(self.table, bitmap))
        return found
