"""Keeps the matching events of one transaction, whose rows are shown only after they have been counted."""

import struct
import tempfile
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.rows import read_rows
from kingbus_node.binlog.stream import CHUNK, Reader
from kingbus_node.binlog.table_map import TableMap
from kingbus_node.binlog.values import Value, decode_row, is_padding_unknown
from kingbus_node.jobs.recovery.search.columns import changes_columns

_IN_MEMORY: Final = 16 << 20  # bytes; the rest goes to a temporary file without a name
_MAX_VALUE: Final = 1 << 20  # the bytes of a value that are shown
_RECORD: Final = struct.Struct("<I?Q")  # bytes of the table's definition (0 for a statement), is MariaDB, of the event


class Spool:
    """A store of events without their checksums. Methods raise OSError."""

    def __init__(self) -> None:
        self._file = tempfile.SpooledTemporaryFile(_IN_MEMORY, prefix="kingbus-search-")  # noqa: SIM115
        self._end = 0
        self.has_guessed_padding = False  # `rows` has yielded a value that may be a CHAR or a BINARY

    def close(self) -> None:
        self._file.close()

    def clear(self) -> None:
        self._end = 0

    def add(self, definition: bytes, flavor: Flavor, size: int, event: Iterable[bytes]) -> int:
        """Store a row event with its table's `definition`, or a statement's event without one. Return its key."""
        key = self._file.seek(self._end)
        self._file.write(_RECORD.pack(len(definition), flavor is Flavor.MARIADB, size) + definition)
        for chunk in event:
            self._file.write(chunk)
        self._end = self._file.tell()
        return key

    def event(self, key: int) -> tuple[bytes, Flavor, Reader]:
        """Return what `add` stored. The reader is valid until the next call."""
        self._file.seek(key)
        length, mariadb, size = _RECORD.unpack(self._file.read(_RECORD.size))
        definition = self._file.read(length)
        chunks = (self._file.read(min(CHUNK, size - at)) for at in range(0, size, CHUNK))
        return definition, Flavor.MARIADB if mariadb else Flavor.MYSQL, Reader(chunks)

    def rows(
        self,
        keys: Iterable[int],
        columns: frozenset[int] | None = None,
        describe: Callable[[TableMap], TableMap] = lambda table: table,
    ) -> Iterator[dict[str, Value]]:
        """Yield the decoded rows of events. A statement becomes ``statement``, and a failure to decode ``error``.
        With `columns`, yield only the updates that have changed one of them. `describe` completes a table map.
        """
        for key in keys:
            definition, flavor, event = self.event(key)
            try:
                if definition:
                    yield from self._decode(describe(TableMap.parse(definition, flavor)), event, columns)
                else:
                    statement = Statement.read(event)
                    yield {"statement": f"{statement.text}…" if statement.truncated else statement.text}
            except BinlogError as error:
                yield {"error": str(error)}

    def _decode(self, table: TableMap, event: Reader, columns: frozenset[int] | None) -> Iterator[dict[str, Value]]:
        """Yield the rows of one event, or with `columns` the updates of those. Note whether any padding is a guess."""
        # Without a collation in the table map, a CHAR and a BINARY look alike, although they are padded differently.
        may_guess = any(column.width and column.collation is None for column in table.columns)
        for row in read_rows(table, event, _MAX_VALUE):
            if columns is not None and not changes_columns(row, columns):
                continue
            if may_guess and not self.has_guessed_padding:
                cells = (*(row.before or ()), *(row.after or ()))
                self.has_guessed_padding = any(is_padding_unknown(table.columns[cell.column], cell) for cell in cells)
            yield decode_row(table, row)
