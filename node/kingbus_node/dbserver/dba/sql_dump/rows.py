"""Writes a table's rows as INSERT statements.

The server spells each row as one value, so most rows are only passed on. In place of a value that is too long for that,
or is JSON, it puts a gap, and sends the value's bytes in a further column.
"""

import copy
from collections.abc import Iterator, Sequence
from typing import Final, Self

from kingbus_node.dbserver.client.raw_result import RawResult
from kingbus_node.dbserver.columns import HIDDEN_PERIOD, TableColumn
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.sql_dump import json_values
from kingbus_node.dbserver.dba.sql_dump.literals import GAP, GEOMETRIES, finish, from_latin1, literal, quote_bytes
from kingbus_node.dbserver.dba.sql_dump.session import UTC, DumpSession, to_bytes
from kingbus_node.dbserver.dba.sql_dump.tables import Table
from kingbus_node.dbserver.dba.sql_dump.time_zones import candidate_zones, zone_name
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import mention

_STATEMENT: Final = 1 << 20  # bytes of rows in one statement, unless it has only one
_MIN_PACKET: Final = 4 << 20  # the smallest default of max_allowed_packet, that of MySQL 5.7
_LARGE_JSON: Final = 128 << 10  # bytes of a document that all connections may not rebuild at once
_GROWTH: Final = 4  # more than a value grows by as a literal
_UNKNOWN_TIME_ZONE: Final = 1298
_BETWEEN_ROWS: Final = b"),("
_MAX_LENGTHS: Final = {
    **dict.fromkeys(("text", "blob", "vector"), 1 << 16),
    **dict.fromkeys(("mediumtext", "mediumblob", "longtext", "longblob", "json", *GEOMETRIES), 1 << 32),
}
"""The types whose values do not count toward a row's limit of 64 KiB."""


class RowWriter:
    """Reads one table in the session's snapshot. Methods raise OperationError and ServerError.

    `count`: the rows written so far. `unmatched`: those whose generated columns no time zone gives their values.
    """

    def __init__(self, session: DumpSession, table: Table) -> None:
        self._session = session
        self._table = table
        self.count = self.unmatched = 0
        columns = [column for column in table.columns if not column.formula]
        self._has_history = table.definition.is_versioned and session.dialect.can_load_history
        if self._has_history:
            columns += _period(table)
        is_plain = tuple(columns) == table.columns and not any(column.is_invisible for column in columns)
        names = "" if is_plain else f" ({', '.join(column.quoted_name for column in columns)})"
        self._insert = to_bytes(f"INSERT INTO {quote_name(table.name)}{names} VALUES (")
        # Without an index, the rows come in their stored order, and so in the same order each time.
        self._from = f"FROM {table.full_name}{' FOR SYSTEM_TIME ALL' if self._has_history else ''} USE INDEX ()"
        large = [column for column in columns if column.type in _MAX_LENGTHS]
        self._max_inline = min(session.max_packet, _MIN_PACKET) // (_GROWTH * max(1, len(large)))
        self._apart = [column for column in large if _MAX_LENGTHS[column.type] > self._max_inline]
        self._is_latin1 = {column.charset for column in columns} - {"binary"} == {"latin1"}
        literals = ", ',', ".join(map(self._literal_or_gap, columns))
        # The first argument makes the result binary, so that no column is converted to another's character set.
        self._row = f"CONCAT(CAST('' AS BINARY), {literals})" if columns else "''"
        self._further_values = [value for column in self._apart for value in self._values_apart(column)]
        self._batch: list[bytes] = []
        self._batch_bytes = 0

    @property
    def row_length(self) -> str:
        """The SQL for about the bytes that a row takes in the dump."""
        values = [self._row, *(column.quoted_name for column in self._apart)]
        return f"GREATEST(0, {', '.join(f'IFNULL(LENGTH({value}), 0)' for value in values)})"

    def part(self, session: DumpSession, key_condition: str) -> Self:
        """Return a writer for a range of the primary key, or with '' for all rows, in any session of the snapshot."""
        part = copy.copy(self)
        part._move_to(session, key_condition)  # noqa: SLF001
        return part

    def _move_to(self, session: DumpSession, key_condition: str) -> None:
        self._session = session
        self._batch = []
        if key_condition:
            self._from = f"FROM {self._table.full_name} FORCE INDEX (PRIMARY) WHERE {key_condition}"

    def statements(self, zone_condition: str) -> Iterator[bytes | None]:
        """Yield the SQL as a `readers.Read` does. For `zone_condition`, see `time_zones`."""
        if self._has_history:
            yield b"SET system_versioning_insert_history = 1;\n"
        yield from self._rows_by_zone(zone_condition) if zone_condition else self._all_rows()
        if self._has_history:
            yield b"SET system_versioning_insert_history = 0;\n"

    def _all_rows(self) -> Iterator[bytes | None]:
        result = self._select()
        while True:
            if rows := result.read_short_rows():
                yield from self._add(self._finish(_BETWEEN_ROWS.join(rows)), len(rows))
            if not result.next_row():
                break
            yield from self._read_row(result)
        yield from self._flush()

    def _rows_by_zone(self, condition: str) -> Iterator[bytes | None]:
        session = self._session
        own_zone = zone_name(session.server_offset)
        yield self._enter_zone(own_zone)
        if not session.query(f"SELECT 1 {self._from} WHERE NOT ({condition}) LIMIT 1"):
            yield from self._all_rows()
        else:
            is_written = bytearray(int(session.value(f"SELECT COUNT(*) {self._from}")))
            for zone in candidate_zones(session.server_offset, len(is_written)):
                if self.count == len(is_written):
                    break
                yield from self._rows_of_zone(zone, condition, is_written)
            self.unmatched = len(is_written) - self.count
            if self.unmatched:
                yield from self._rows_of_zone(own_zone, "TRUE", is_written)
        yield self._enter_zone(UTC)

    def _enter_zone(self, zone: str) -> bytes:
        self._session.set_time_zone(zone)
        return f"SET time_zone = '{zone}';\n".encode()

    def _rows_of_zone(self, zone: str, condition: str, is_written: bytearray) -> Iterator[bytes | None]:
        """Write the rows that meet the condition and are not marked yet, by their place in the table, and mark them."""
        try:
            setting = self._enter_zone(zone)
        except QueryError as error:
            if error.code != _UNKNOWN_TIME_ZONE:
                raise
            return
        result = self._select(condition)
        place = 0
        before = self.count
        while result.next_row():
            if place < len(is_written) and not is_written[place] and result.read_value() == b"1":
                if self.count == before:
                    yield setting
                is_written[place] = True
                yield from self._read_row(result)
            place += 1
        yield from self._flush()

    def _select(self, condition: str = "") -> RawResult:
        values = [f"({condition})", f"IF({condition}, {self._row}, NULL)"] if condition else [self._row]
        return self._session.start(f"SELECT {', '.join([*values, *self._further_values])} {self._from}")

    def _values_apart(self, column: TableColumn) -> list[str]:
        if column.type == "json":
            return [
                json_values.types_query(self._session, self._table.full_name, column.quoted_name),
                column.quoted_name,
            ]
        return [f"IF(LENGTH({column.quoted_name}) > {self._max_inline}, {column.quoted_name}, NULL)"]

    def _literal_or_gap(self, column: TableColumn) -> str:
        if column.type == "json":
            return f"IF({column.quoted_name} IS NULL, 'NULL', '{GAP}')"
        spelled = literal(column, self._session.dialect, keep_latin1=self._is_latin1)
        if column in self._apart:
            return f"IF(LENGTH({column.quoted_name}) > {self._max_inline}, '{GAP}', {spelled})"
        return spelled

    def _read_row(self, result: RawResult) -> Iterator[bytes | None]:
        """Read a row, and fill its gaps. Long values go into user variables first, so that no statement is long."""
        row = result.read_value()
        if row is None:
            raise OperationError(
                f"a row of {self._table} is too long for the server's max_allowed_packet of "
                f"{self._session.max_packet} bytes",
                Reason.COPY,
                advice=f"Raise that to {_MIN_PACKET}, and try again",
            )
        fillings: list[bytes] = []
        variables: list[bytes] = []
        for column in self._apart:
            is_json = column.type == "json"
            types = result.read_value() if is_json else None
            if (length := result.read_length()) is None:
                continue
            pieces = result.read_pieces(length)
            if is_json and length <= json_values.MAX_REBUILT:
                if length > _LARGE_JSON:
                    yield None
                text = result.read(length)
                spelled = json_values.rebuild(text, types)
                if spelled is not None or length <= self._max_inline:
                    fillings.append(spelled or quote_bytes(text))
                    continue
                pieces = (text[start : start + _STATEMENT] for start in range(0, length, _STATEMENT))
            first = len(variables)
            yield from _set_variables(pieces, length, variables)
            joined = b"CONCAT(%b)" % b",".join(variables[first:])
            fillings.append(b"CONVERT(%b USING utf8mb4)" % joined if is_json else joined)
        row = self._finish(row)
        if fillings:
            parts = zip(row.split(GAP.encode()), [*fillings, b""], strict=True)
            row = b"".join(part + filling for part, filling in parts)
        yield from self._add(row, 1)
        if variables:
            yield from self._flush()
            yield b"SET %b;\n" % b", ".join(b"%b = NULL" % name for name in variables)

    def _finish(self, rows: bytes) -> bytes:
        return finish(from_latin1(rows) if self._is_latin1 else rows)

    def _add(self, rows: bytes, count: int) -> Iterator[bytes]:
        size = len(rows) + len(_BETWEEN_ROWS)
        if self._batch_bytes + size > _STATEMENT:
            yield from self._flush()
        self._batch.append(rows)
        self._batch_bytes += size
        self.count += count

    def _flush(self) -> Iterator[bytes]:
        if self._batch:
            values = _BETWEEN_ROWS.join(self._batch)
            self._batch = []
            self._batch_bytes = 0
            yield from (self._insert, values, b");\n")


def _period(table: Table) -> Sequence[TableColumn]:
    """Return the two columns that say when a row of a system-versioned table was current."""
    named = [column for column in table.columns if column.is_period]
    if any(column.type != "timestamp" for column in named):
        raise OperationError(
            f"{table} is versioned by transaction id, and SQL cannot load such a history",
            Reason.UNSUPPORTED,
            advice=Message("Use a physical tool, as with ", mention("backup create --command")),
        )
    return named or HIDDEN_PERIOD


def _set_variables(pieces: Iterator[bytes], length: int, variables: list[bytes]) -> Iterator[bytes]:
    """Yield statements that put each piece of a value into a user variable, and append the names to `variables`."""
    # Beyond that limit, CONCAT would give NULL with a mere warning. An invalid sql_mode is an error.
    advice = b"raise max_allowed_packet to %d" % length
    yield b"SET sql_mode = IF(@@max_allowed_packet >= %d, @@sql_mode, '%b');\n" % (length, advice)
    for piece in pieces:
        variables.append(b"@piece%d" % len(variables))
        yield b"SET %b = X'%b';\n" % (variables[-1], piece.hex().encode())
