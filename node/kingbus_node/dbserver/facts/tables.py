"""A table's definition: its kind, columns, unique indexes and triggers. No query opens another table."""

from dataclasses import dataclass
from typing import NamedTuple

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.queries import Queries, Row


@dataclass(frozen=True, slots=True)
class UniqueIndex:
    name: str
    columns: tuple[str, ...]  # in lower case; '' for an expression
    is_hash: bool  # MariaDB keeps the hash of long values in a hidden column
    finds_rows: bool  # queries can use it, and none of its columns can be NULL
    is_usable: bool = True  # queries can use it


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
    return bool(server.query(f"SELECT 1 FROM {_triggers_of(name)}"))


def read_trigger_bodies(server: Queries, name: TableName) -> list[str]:
    """Return the statement of each trigger of a table. The server hides them from an account without TRIGGER."""
    return [body or "" for (body,) in server.query(f"SELECT ACTION_STATEMENT FROM {_triggers_of(name)}")]


def _triggers_of(name: TableName) -> str:
    where = f"EVENT_OBJECT_SCHEMA = {quote(name.database or '')} AND EVENT_OBJECT_TABLE = {quote(name.table or '')}"
    return f"information_schema.TRIGGERS WHERE {where}"


def read_unenforced_checks(server: Queries, name: TableName) -> list[str]:
    """Return the conditions of a table's CHECK constraints, if the server does not test them on row events."""
    if not server.dialect.ignores_checks_in_row_events:
        return []
    where = f"CONSTRAINT_SCHEMA = {quote(name.database or '')} AND TABLE_NAME = {quote(name.table or '')}"
    rows = server.table(f"SELECT CHECK_CLAUSE FROM information_schema.CHECK_CONSTRAINTS WHERE {where}")
    return [row["CHECK_CLAUSE"] or "" for row in rows]


def pads_with_spaces(server: Queries, column: TableColumn) -> bool:
    """Return whether the collation of a text column ignores trailing spaces."""
    text = f"CONVERT('{{}}' USING {column.charset}) COLLATE {column.collation}"
    return server.value(f"SELECT {text.format('a')} = {text.format('a ')}") == "1"


class JsonFormat(NamedTuple):
    """The ways in which a server shows values of the binary JSON type."""

    has_size: bool = True  # JSON_STORAGE_SIZE exists
    marks_doubles: bool = True  # it prints 1.0, and not 1


def read_json_format(server: Queries) -> JsonFormat:
    if server.dialect.marks_json_doubles:
        return JsonFormat()
    return JsonFormat(has_size=False, marks_doubles=server.value("SELECT CAST(CAST(1e0 AS JSON) AS CHAR)") == "1.0")


def _read_columns(server: Queries, where: str) -> tuple[TableColumn, ...]:
    rows = server.query(
        "SELECT COLUMN_NAME, CAST(DATA_TYPE AS CHAR), CAST(COLUMN_TYPE AS CHAR), COLLATION_NAME, "
        "GENERATION_EXPRESSION, IS_NULLABLE, UPPER(EXTRA) "
        f"FROM information_schema.COLUMNS WHERE {where} ORDER BY ORDINAL_POSITION"
    )
    return tuple(
        TableColumn(
            name=str(name),
            type=str(kind),
            declaration=str(declaration),
            collation=collation or "",
            formula=formula or "",
            is_nullable=nullable == "YES",
            is_virtual="VIRTUAL GENERATED" in str(extra),
            is_invisible="INVISIBLE" in str(extra),
            is_stamped="ON UPDATE" in str(extra),
        )
        for name, kind, declaration, collation, formula, nullable, extra in rows
    )


def _read_unique_indexes(server: Queries, where: str) -> tuple[UniqueIndex, ...]:
    rows = server.query(
        "SELECT INDEX_NAME, COLUMN_NAME, INDEX_TYPE = 'HASH', NULLABLE = '', "
        f"INDEX_TYPE <> 'HASH' AND {server.dialect.usable_index_condition} "
        f"FROM information_schema.STATISTICS WHERE {where} AND NON_UNIQUE = 0 "
        "ORDER BY INDEX_NAME <> 'PRIMARY', INDEX_NAME, SEQ_IN_INDEX"
    )
    indexes: dict[str, list[Row]] = {}
    for row in rows:
        indexes.setdefault(str(row[0]), []).append(row[1:])
    return tuple(
        UniqueIndex(
            name=name,
            columns=tuple((column or "").lower() for column, *_ in parts),
            is_hash=any(is_hash == "1" for _, is_hash, *_ in parts),
            finds_rows=all(is_never_null == is_usable == "1" for *_, is_never_null, is_usable in parts),
            is_usable=all(is_usable == "1" for *_, is_usable in parts),
        )
        for name, parts in indexes.items()
    )
