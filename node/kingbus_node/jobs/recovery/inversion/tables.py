"""Match a table's definition with its row events, and refuse a table whose changes cannot be undone."""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, Self

from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.table_map import Column, ColumnType
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.facts.tables import JsonFormat, TableDefinition, read_json_format, read_table
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.recovery.inversion.forms import Field
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.inversion.transactions import Transaction

_T = ColumnType
_LOGGED_AS: Final = {
    _T.TINY: "tinyint",
    _T.SHORT: "smallint",
    _T.INT24: "mediumint",
    _T.LONG: "int",
    _T.LONGLONG: "bigint",
    _T.TIMESTAMP2: "timestamp",
    _T.DATETIME2: "datetime",
    _T.TIME2: "time",
    **{kind: kind.name.lower() for kind in (_T.FLOAT, _T.DOUBLE, _T.DECIMAL, _T.DATE, _T.YEAR, _T.BIT)},
    **{kind: kind.name.lower() for kind in (_T.ENUM, _T.SET, _T.JSON)},
}
"""The DATA_TYPE of the columns that are not strings of bytes."""


@dataclass(frozen=True, slots=True)
class MatchedTable:
    """A table that has the columns of its events, and whose rows can be changed inside a transaction."""

    name: TableName
    definition: TableDefinition
    fields: Sequence[Field]
    index: str  # the name of a unique key by which its rows can be found; '' if it has none
    key: Sequence[Field]
    depends_on_time_zone: bool  # MariaDB computes a stored column from a TIMESTAMP, and does not log its old value

    @classmethod
    def read(
        cls,
        server: Queries,
        maps: Mapping[MappedTable, Transaction],
        searched: Collection[str] = (),
        *,
        compares_json_sizes: bool = True,
        computes_columns: bool = False,
    ) -> Self:
        """Describe one table, given each way in which events describe it, and the first transaction to do so.
        `searched`: the columns, in lower case, by which rows are looked up, beside those of unique keys.
        `computes_columns`: the rows will be written with SQL, so that images may lack the generated columns.

        Raises CannotUndoError and ServerError.
        """
        mapped, transaction = next(iter(maps.items()))
        name = mapped.map.name
        definition = _checked_definition(server, name, transaction)
        columns = definition.columns
        # A generated column has a `formula`. Even with binlog_row_image = FULL, MariaDB may leave one out.
        optional = [column for column in columns if column.formula and (server.dialect.is_mariadb or computes_columns)]
        # For each unique key on long values, MariaDB logs a hidden column with their hash.
        hidden = sum(index.is_hash for index in definition.unique_indexes)
        for described, first_transaction in maps.items():
            _check_columns(described, columns, optional, hidden, first_transaction)
        # An undo turns `compares_json_sizes` off if it writes SQL or uses a spare server. SQL stores a document without
        # the free space that updates in place have left in it, so equal documents can differ in size.
        json = _json_format(server, columns, compares_sizes=compares_json_sizes)
        fields = _fields(definition, list(maps), searched, json)
        index, key = _find_key(definition, fields)
        uses_time_zone = any(column in optional and not column.is_virtual for column in local_times(columns))
        return cls(name, definition, list(fields.values()), index, key, uses_time_zone)


def _json_format(server: Queries, columns: Sequence[TableColumn], *, compares_sizes: bool) -> JsonFormat:
    """Return how to compare JSON values. The server is asked only if the table has such a column."""
    json = read_json_format(server) if any(column.type == "json" for column in columns) else JsonFormat()
    return json._replace(has_size=json.has_size and compares_sizes)


def _fields(
    table: TableDefinition, maps: Sequence[MappedTable], searched: Collection[str], json: JsonFormat
) -> dict[str, Field]:
    """Return the columns that are stored, and that the events with all these `maps` have, by name in lower case."""
    in_unique_keys = (column for index in table.unique_indexes if index.is_usable for column in index.columns)
    searched = {*searched, *in_unique_keys}
    fields = {}
    for position, column in enumerate(table.columns):
        if not column.is_virtual and not any(position in mapped.absent for mapped in maps):
            name = column.name.lower()
            fields[name] = _field(position, column, maps[0], json, is_searched=name in searched)
    return fields


def _find_key(table: TableDefinition, fields: Mapping[str, Field]) -> tuple[str, list[Field]]:
    """Return the name and the columns of the first unique key that can find a logged row; '' and none without one.

    Queries must be able to use the key, none of its columns may be NULL, and the row images must have them all.
    """
    for index in table.unique_indexes:
        if index.finds_rows and fields.keys() >= set(index.columns):
            return index.name, [fields[column] for column in index.columns]
    return "", []


def _checked_definition(server: Queries, name: TableName, transaction: Transaction) -> TableDefinition:
    """Return the definition of a table that a transaction has changed. Refuse unless it is an InnoDB base table."""
    table = read_table(server, name)
    if table is None:
        raise transaction.cannot_undo(Obstacle.TABLE_CHANGED, f"changed {name}, which does not exist now")
    if table.kind != "BASE TABLE":  # it is a system-versioned table or a sequence of MariaDB
        raise transaction.cannot_undo(Obstacle.TABLE_TYPE, f"changed {name}, whose type is {table.kind}")
    if table.engine != "InnoDB":
        raise transaction.cannot_undo(
            Obstacle.NON_TRANSACTIONAL, f"changed {name}, which is {table.engine}, not InnoDB"
        )
    return table


def local_times(columns: Sequence[TableColumn]) -> list[TableColumn]:
    """Return the TIMESTAMP columns, and those that are computed from one, directly or not."""
    local = [column for column in columns if column.type == "timestamp"]
    for source in local:  # the list grows
        name = source.quoted_name.lower()
        local += [column for column in columns if name in column.formula.lower() and column not in local]
    return local


def _check_columns(
    mapped: MappedTable,
    columns: Sequence[TableColumn],
    optional: Sequence[TableColumn],
    hidden: int,
    transaction: Transaction,
) -> None:
    """Check that the events have `columns`, followed by that many `hidden` ones. Images may lack the `optional`."""
    name = mapped.map.name
    are_same = map(_is_same, mapped.map.columns, columns, strict=False)
    if len(mapped.map.columns) != len(columns) + hidden or not all(are_same):
        raise transaction.cannot_undo(Obstacle.TABLE_CHANGED, f"changed {name}, which has other columns now")
    if any(position in mapped.absent and column not in optional for position, column in enumerate(columns)):
        raise transaction.cannot_undo(Obstacle.ROW_IMAGE, f"changed {name} while binlog_row_image was not FULL")


def _is_same(logged: Column, column: TableColumn) -> bool:
    """Return whether a logged column has the type of a present one, and its name if that was logged.

    All string types count as one type, because a table map does not tell them all apart.
    """
    kind = column.type if column.type in _LOGGED_AS.values() else None
    return _LOGGED_AS.get(logged.type) == kind and logged.name in (None, column.name)


def _field(position: int, column: TableColumn, mapped: MappedTable, json: JsonFormat, *, is_searched: bool) -> Field:
    """Combine what the table map and the table's definition know about a column."""
    logged = replace(mapped.map.columns[position], unsigned=column.unsigned, members=())
    # Only a BINARY is padded with zeros, which a row image leaves out.
    padded_to = logged.width if column.charset == "binary" else 0
    return Field(position, column.name, logged, column.charset, padded_to, is_searched, json, _largest_float(column))


def _largest_float(column: TableColumn) -> float | None:
    """Return the largest value that a FLOAT(M,D) or a DOUBLE(M,D) is declared to hold; None for any other column."""
    declared = re.match(r"(?:float|double)\((\d+),(\d+)\)", column.declaration)
    if declared is None:
        return None
    digits, decimals = map(int, declared.groups())
    return 10.0 ** (digits - decimals) - 10.0**-decimals
