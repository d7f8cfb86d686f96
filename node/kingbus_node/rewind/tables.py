"""Match a table's definition with its row events, and refuse a table that cannot be rewound."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, Self

from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.table_map import Column, ColumnType
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.facts.foreign_keys import read_cascading_keys
from kingbus_node.dbserver.facts.tables import TableColumn, TableDefinition, read_table
from kingbus_node.dbserver.queries import Queries
from kingbus_node.rewind.cascades import Cascade, cascades_of
from kingbus_node.rewind.obstacles import Obstacle
from kingbus_node.rewind.transactions import Transaction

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


class Field(NamedTuple):
    """A column whose values are stored in the table and logged."""

    position: int  # in a row image
    name: str
    column: Column  # with its sign, and without the members of an ENUM or a SET
    charset: str
    padded_to: int  # the bytes of a BINARY, UUID or INET value, whose trailing zeros an image leaves out


@dataclass(frozen=True, slots=True)
class RewindableTable:
    """A table whose rows can be found and changed by a unique key, inside a transaction."""

    name: TableName
    fields: Sequence[Field]
    index: str  # the name of that key
    key: Sequence[Field]
    cascades: Sequence[Cascade]
    depends_on_time_zone: bool  # MariaDB computes a stored column from a TIMESTAMP, and does not log its old value

    @classmethod
    def read(cls, server: Queries, maps: Mapping[MappedTable, Transaction]) -> Self:
        """Describe one table, given each way in which events describe it, and the first transaction to do so.

        Raises CannotRewindError and ServerError.
        """
        mapped, transaction = next(iter(maps.items()))
        name = mapped.map.name
        definition = _checked_definition(server, name, transaction)
        columns, indexes = definition.columns, definition.unique_indexes
        for described, user in maps.items():
            _check_columns(described, columns, sum(index.is_hash for index in indexes), user)
        fields = {
            column.name.lower(): _field(position, column, mapped.map.columns[position])
            for position, column in enumerate(columns)
            if not column.is_virtual and not any(position in described.absent for described in maps)
        }
        index = next((index for index in indexes if index.finds_rows and fields.keys() >= set(index.columns)), None)
        if index is None:
            raise transaction.cannot_undo(
                Obstacle.NO_KEY, f"changed {name}, which has no primary key and no unique key of NOT NULL columns"
            )
        return cls(
            name,
            list(fields.values()),
            index.name,
            [fields[column] for column in index.columns],
            cascades_of(read_cascading_keys(server, name), [column.name.lower() for column in columns]),
            _depends_on_time_zone(columns),
        )


def _checked_definition(server: Queries, name: TableName, transaction: Transaction) -> TableDefinition:
    table = read_table(server, name)
    if table is None:
        raise transaction.cannot_undo(Obstacle.TABLE_CHANGED, f"changed {name}, which does not exist now")
    if table.kind != "BASE TABLE":
        raise transaction.cannot_undo(Obstacle.TABLE_TYPE, f"changed {name}, whose type is {table.kind}")
    if table.engine != "InnoDB":
        raise transaction.cannot_undo(
            Obstacle.NON_TRANSACTIONAL, f"changed {name}, which is {table.engine}, not InnoDB"
        )
    return table


def _depends_on_time_zone(columns: Sequence[TableColumn]) -> bool:
    """Return whether a stored column that images may lack is computed from a TIMESTAMP, directly or not."""
    local = [column for column in columns if column.type == "timestamp"]
    for source in local:  # the list grows
        name = quote_name(source.name).lower()
        local += [column for column in columns if name in column.formula.lower() and column not in local]
    return any(not column.is_always_logged and not column.is_virtual for column in local)


def _check_columns(mapped: MappedTable, columns: Sequence[TableColumn], hidden: int, transaction: Transaction) -> None:
    """Check that the events have `columns`, followed by that many `hidden` ones."""
    name = mapped.map.name
    if len(mapped.map.columns) != len(columns) + hidden or not all(map(_is_same, mapped.map.columns, columns)):
        raise transaction.cannot_undo(Obstacle.TABLE_CHANGED, f"changed {name}, which has other columns now")
    if any(position in mapped.absent and column.is_always_logged for position, column in enumerate(columns)):
        raise transaction.cannot_undo(Obstacle.ROW_IMAGE, f"changed {name} while binlog_row_image was not FULL")


def _is_same(logged: Column, column: TableColumn) -> bool:
    kind = column.type if column.type in _LOGGED_AS.values() else None
    return _LOGGED_AS.get(logged.type) == kind and logged.name in (None, column.name)


def _field(position: int, column: TableColumn, logged: Column) -> Field:
    padded_to = logged.width if column.charset == "binary" else 0
    return Field(
        position, column.name, replace(logged, unsigned=column.unsigned, members=()), column.charset, padded_to
    )
