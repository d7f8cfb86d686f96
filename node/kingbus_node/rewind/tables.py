"""Read from the server what a rewind must know about a table, and refuse a table that cannot be rewound.

No query opens other tables.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, Self

from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.table_map import Column, ColumnType
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.rewind.cascades import Cascade, read_cascades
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
_MYSQL_GENERATES_KEYS: Final = (8, 0, 30)
_MARIADB_IGNORES_INDEXES: Final = (10, 6)


class Field(NamedTuple):
    """A column whose values are stored in the table and logged."""

    position: int  # in a row image
    name: str
    column: Column  # with its sign, and without the members of an ENUM or a SET
    charset: str
    padded_to: int  # the bytes of a BINARY, UUID or INET value, whose trailing zeros an image leaves out


@dataclass(frozen=True, slots=True)
class Table:
    """A table whose rows can be found and changed by a unique key, inside a transaction."""

    name: TableName
    fields: Sequence[Field]
    index: str  # the name of that key
    key: Sequence[Field]
    cascades: Sequence[Cascade]
    has_triggers: bool  # that the applier could run: MySQL's never does
    depends_on_time_zone: bool  # MariaDB computes a stored column from a TIMESTAMP, and does not log its old value

    @classmethod
    def read(cls, session: DbaSession, maps: Mapping[MappedTable, Transaction]) -> Self:
        """Describe one table, given each way in which events describe it, and the first transaction to do so.

        Raises CannotRewindError and ServerError.
        """
        mapped, transaction = next(iter(maps.items()))
        name = mapped.map.name
        database, table = name.database or "", name.table or ""
        where = f"TABLE_SCHEMA = {quote(database)} AND TABLE_NAME = {quote(table)}"
        _check_kind(session, where, name, transaction)
        columns, indexes = _read_columns(session, where), _read_unique_indexes(session, where)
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
        triggers = f"EVENT_OBJECT_SCHEMA = {quote(database)} AND EVENT_OBJECT_TABLE = {quote(table)}"
        return cls(
            name,
            list(fields.values()),
            index.name,
            [fields[column] for column in index.columns],
            read_cascades(session, database, table, [column.name.lower() for column in columns]),
            session.is_mariadb and bool(session.value(f"SELECT 1 FROM information_schema.TRIGGERS WHERE {triggers}")),
            _depends_on_time_zone(columns),
        )


def _check_kind(session: DbaSession, where: str, name: TableName, transaction: Transaction) -> None:
    found = session.connection.query(f"SELECT TABLE_TYPE, ENGINE FROM information_schema.TABLES WHERE {where}")
    kind, engine = found[0] if found else (None, None)
    if engine is None:
        raise transaction.cannot_undo(Obstacle.TABLE_CHANGED, f"changed {name}, which does not exist now")
    if kind != "BASE TABLE":
        raise transaction.cannot_undo(Obstacle.TABLE_TYPE, f"changed {name}, whose type is {kind}")
    if engine != "InnoDB":
        raise transaction.cannot_undo(Obstacle.NON_TRANSACTIONAL, f"changed {name}, which is {engine}, not InnoDB")


class _Column(NamedTuple):
    name: str
    type: str
    unsigned: bool
    is_virtual: bool
    formula: str  # of a generated column, on MariaDB only: its full images may lack the value
    charset: str


def _read_columns(session: DbaSession, where: str) -> list[_Column]:
    if not session.is_mariadb and session.version >= _MYSQL_GENERATES_KEYS:
        session.connection.run(["SET SESSION show_gipk_in_create_table_and_information_schema = ON"])
    rows = session.connection.query(
        "SELECT COLUMN_NAME, CAST(DATA_TYPE AS CHAR), COLUMN_TYPE LIKE '% unsigned%', "
        f"EXTRA LIKE '%VIRTUAL GENERATED%', {'GENERATION_EXPRESSION' if session.is_mariadb else 'NULL'}, "
        "CHARACTER_SET_NAME "
        f"FROM information_schema.COLUMNS WHERE {where} ORDER BY ORDINAL_POSITION"
    )
    return [
        _Column(str(name), str(kind), sign == "1", virtual == "1", formula or "", charset or "binary")
        for name, kind, sign, virtual, formula, charset in rows
    ]


def _depends_on_time_zone(columns: Sequence[_Column]) -> bool:
    """Return whether a stored column is computed from a TIMESTAMP, directly or through other generated columns."""
    local = [column for column in columns if column.type == "timestamp"]
    for source in local:  # the list grows
        name = quote_name(source.name).lower()
        local += [column for column in columns if name in column.formula.lower() and column not in local]
    return any(column.formula and not column.is_virtual for column in local)


def _check_columns(mapped: MappedTable, columns: Sequence[_Column], hidden: int, transaction: Transaction) -> None:
    """Check that the events have `columns`, followed by that many `hidden` ones."""
    name = mapped.map.name
    if len(mapped.map.columns) != len(columns) + hidden or not all(map(_is_same, mapped.map.columns, columns)):
        raise transaction.cannot_undo(Obstacle.TABLE_CHANGED, f"changed {name}, which has other columns now")
    if any(position in mapped.absent and not column.formula for position, column in enumerate(columns)):
        raise transaction.cannot_undo(Obstacle.ROW_IMAGE, f"changed {name} while binlog_row_image was not FULL")


def _is_same(logged: Column, column: _Column) -> bool:
    kind = column.type if column.type in _LOGGED_AS.values() else None
    return _LOGGED_AS.get(logged.type) == kind and logged.name in (None, column.name)


def _field(position: int, column: _Column, logged: Column) -> Field:
    padded_to = logged.width if column.charset == "binary" else 0
    return Field(
        position, column.name, replace(logged, unsigned=column.unsigned, members=()), column.charset, padded_to
    )


class _Index(NamedTuple):
    name: str
    columns: Sequence[str]  # in lower case; '' for an expression
    is_hash: bool  # MariaDB keeps the hash of long values in a hidden column
    finds_rows: bool


def _read_unique_indexes(session: DbaSession, where: str) -> list[_Index]:
    """Return the unique indexes, with the primary key first."""
    if session.is_mariadb:
        visible = "IGNORED = 'NO'" if session.version >= _MARIADB_IGNORES_INDEXES else "TRUE"
    else:
        visible = "IS_VISIBLE = 'YES'"
    rows = session.connection.query(
        f"SELECT INDEX_NAME, COLUMN_NAME, INDEX_TYPE = 'HASH', NULLABLE = '' AND {visible} "
        f"FROM information_schema.STATISTICS WHERE {where} AND NON_UNIQUE = 0 "
        "ORDER BY INDEX_NAME <> 'PRIMARY', INDEX_NAME, SEQ_IN_INDEX"
    )
    indexes: dict[str | None, _Index] = {}
    for name, column, is_hash, usable in rows:
        index = indexes.get(name) or _Index(str(name), (), is_hash == "1", is_hash == "0")
        columns = (*index.columns, (column or "").lower())
        indexes[name] = index._replace(columns=columns, finds_rows=index.finds_rows and usable == "1")
    return list(indexes.values())
