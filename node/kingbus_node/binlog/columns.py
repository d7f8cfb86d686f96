"""Take many row images apart at once, column by column. `rows.read_image` does the same for one, ten times slower."""

from collections.abc import Iterable, Mapping, Sequence

import numpy as np
from numpy.typing import NDArray

from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.scan import Bools, Ints


class ImageColumns:
    """Valid images of one table. A column is named by its position in the table."""

    def __init__(self, table: MappedTable, images: Sequence[bytes]) -> None:
        self._table = table
        self._data = b"".join([*images, bytes(4)])  # a NULL at the very end has no length, but one is read
        self._bytes = np.frombuffer(self._data, np.uint8)
        sizes = np.fromiter(map(len, images), np.int64, len(images))
        self._starts = np.cumsum(sizes) - sizes
        self._unread = iter(enumerate(table.columns))
        self._at = self._starts + (len(table.columns) + 7) // 8
        self._spans: dict[int, tuple[Ints, Ints, Bools]] = {}

    def values(self, position: int) -> list[bytes | None]:
        """Return a column's values without their lengths."""
        starts, ends, nulls = self._span(position)
        values: list[bytes | None] = [*self._slices(starts + self._table.map.columns[position].prefix, ends)]
        for row in np.flatnonzero(nulls).tolist():
            values[row] = None
        return values

    def differs_from(self, other: ImageColumns, position: int) -> bool:
        """Return whether a column has another value in any row of `other`."""
        (starts, ends, nulls), (their_starts, their_ends, their_nulls) = self._span(position), other._span(position)
        if not np.array_equal(nulls, their_nulls) or not np.array_equal(ends - starts, their_ends - their_starts):
            return True
        starts, ends, their_starts, their_ends = (bounds[~nulls] for bounds in (starts, ends, their_starts, their_ends))
        if size := _common_size(starts, ends):
            return not np.array_equal(self._matrix(starts, size), other._matrix(their_starts, size))
        return self._slices(starts, ends) != other._slices(their_starts, their_ends)

    def images(self, positions: Iterable[int]) -> list[bytes]:
        """Return the images with only these columns, of which there must be one."""
        return self._join([self._span(position) for position in sorted(positions)])

    def blend(self, rows: Mapping[int, Ints]) -> list[bytes]:
        """Return new images, given for each column the image from which each of them takes its value."""
        spans = ((self._span(position), rows[position]) for position in sorted(rows))
        return self._join([(starts[at], ends[at], nulls[at]) for (starts, ends, nulls), at in spans])

    def _join(self, spans: Sequence[tuple[Ints, Ints, Bools]]) -> list[bytes]:
        bitmaps = np.packbits(np.stack([nulls for *_, nulls in spans], axis=1), axis=1, bitorder="little")
        sized = [(starts, _common_size(starts, ends)) for starts, ends, _ in spans]
        if all(size for _, size in sized):
            return _rows(np.hstack([bitmaps, *(self._matrix(starts, size) for starts, size in sized)]))
        parts = [_rows(bitmaps)]
        parts += (self._slices(starts, ends) for starts, ends, _ in spans)
        return list(map(b"".join, zip(*parts, strict=True)))

    def _slices(self, starts: Ints, ends: Ints) -> list[bytes]:
        if size := _common_size(starts, ends):
            return _rows(self._matrix(starts, size))
        data = self._data
        return [data[start:end] for start, end in zip(starts.tolist(), ends.tolist(), strict=True)]

    def _matrix(self, starts: Ints, size: int) -> NDArray[np.uint8]:
        """Return a row of `size` bytes for each start."""
        return np.ndarray((len(self._data) - size + 1, size), np.uint8, self._data, strides=(1, 1))[starts]

    def _span(self, wanted: int) -> tuple[Ints, Ints, Bools]:
        """Return where a column's values start and end, with their lengths, and which are NULL."""
        while wanted not in self._spans:
            number, (position, column) = next(self._unread)
            nulls = (self._bytes[self._starts + number // 8] & (1 << number % 8)).astype(np.bool_)
            sizes = np.full(len(nulls), column.size + column.prefix, np.int64)
            for byte in range(column.prefix):
                sizes += self._bytes[self._at + byte].astype(np.int64) << 8 * byte
            sizes[nulls] = 0
            starts, self._at = self._at, self._at + sizes
            self._spans[position] = starts, self._at, nulls
        return self._spans[wanted]


def _common_size(starts: Ints, ends: Ints) -> int:
    """Return the size that all spans have, or else 0."""
    sizes = ends - starts
    return max(0, int(sizes[0])) if len(sizes) and (sizes == sizes[0]).all() else 0


def _rows(matrix: NDArray[np.uint8]) -> list[bytes]:
    rows: list[bytes] = np.ascontiguousarray(matrix).view(f"V{matrix.shape[1]}").ravel().tolist()
    return rows
