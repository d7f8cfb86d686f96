"""A table's definition: its kind, columns, unique indexes and triggers. No query opens another table."""

from __future__ import annotations

from dataclasses import dataclass

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.queries import Queries, Row


@dataclass(frozen=True, slots=True)
class TableColumn:
    name: str
    type: str  # DATA_TYPE, such as "int"
    unsigned: bool
    charset: str  # "binary" if it has none
    formula: str  # of a generated column
    is_virtual: bool
    is_always_logged: bool  # by binlog_row_image = FULL; MariaDB may leave out a generated column


@dataclass(frozen=True, slots=True)
class UniqueIndex:
    name: str
    columns: tuple[str, ...]  # in lower case; '' for an expression
    is_hash: bool  # MariaDB keeps the hash of long values in a hidden column
    finds_rows: bool  # queries can use it, and none of its columns can be NULL


@dataclass(frozen=True, slots=True)
class TableDefinition:
    kind: str  # TABLE_TYPE, such as "BASE TABLE" or "SEQUENCE"
    engine: str
    columns: tuple[TableColumn, ...]  # in the order of a row image
    unique_indexes: tuple[UniqueIndex, ...]  # the primary key comes first


def read_table(server: Queries, name: TableName) -> TableDefinition | None:
    """Return None for a table that does not exist, or is a view. From then on, the session sees generated keys."""
    where = f"TABLE_SCHEMA = {quote(name.database or '')} AND TABLE_NAME = {quote(name.table or '')}"
    found = server.query(f"SELECT TABLE_TYPE, ENGINE FROM information_schema.TABLES WHERE {where}")
    kind, engine = found[0] if found else (None, None)
    if engine is None:
        return None
    if server.dialect.generates_primary_keys:
        server.query("SET SESSION show_gipk_in_create_table_and_information_schema = ON")
    return TableDefinition(str(kind), engine, _read_columns(server, where), _read_unique_indexes(server, where))


def has_triggers(server: Queries, name: TableName) -> bool:
    where = f"EVENT_OBJECT_SCHEMA = {quote(name.database or '')} AND EVENT_OBJECT_TABLE = {quote(name.table or '')}"
    return bool(server.query(f"SELECT 1 FROM information_schema.TRIGGERS WHERE {where}"))


def _read_columns(server: Queries, where: str) -> tuple[TableColumn, ...]:
    rows = server.query(
        "SELECT COLUMN_NAME, CAST(DATA_TYPE AS CHAR), COLUMN_TYPE LIKE '% unsigned%', CHARACTER_SET_NAME, "
        "GENERATION_EXPRESSION, EXTRA LIKE '%VIRTUAL GENERATED%' "
        f"FROM information_schema.COLUMNS WHERE {where} ORDER BY ORDINAL_POSITION"
    )
    return tuple(
        TableColumn(
            name=str(name),
            type=str(kind),
            unsigned=unsigned == "1",
            charset=charset or "binary",
            formula=formula or "",
            is_virtual=virtual == "1",
            is_always_logged=not (formula and server.dialect.is_mariadb),
        )
        for name, kind, unsigned, charset, formula, virtual in rows
    )


def _read_unique_indexes(server: Queries, where: str) -> tuple[UniqueIndex, ...]:
    rows = server.query(
        "SELECT INDEX_NAME, COLUMN_NAME, INDEX_TYPE = 'HASH', "
        f"INDEX_TYPE <> 'HASH' AND NULLABLE = '' AND {server.dialect.usable_index_condition} "
        f"FROM information_schema.STATISTICS WHERE {where} AND NON_UNIQUE = 0 "
        "ORDER BY INDEX_NAME <> 'PRIMARY', INDEX_NAME, SEQ_IN_INDEX"
    )
    indexes: dict[str, list[Row]] = {}
    for row in rows:
        indexes.setdefault(str(row[0]), []).append(row[1:])
    return tuple(
        UniqueIndex(
            name=name,
            columns=tuple((column or "").lower() for column, _, _ in parts),
            is_hash=any(is_hash == "1" for _, is_hash, _ in parts),
            finds_rows=all(is_usable == "1" for _, _, is_usable in parts),
        )
        for name, parts in indexes.items()
    )
