"""The foreign keys of tables, and those that change other rows with a table's rows, by CASCADE or SET NULL.

InnoDB's own list of foreign keys is read, because MariaDB's other lists open every table. That list may not tell two
tables or two keys apart. A key then counts for both tables, and its columns or its own table are unknown.
"""

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.tables import read_table
from kingbus_node.dbserver.queries import Queries, Row

_ON_DELETE, _ON_UPDATE = 0x1 | 0x2, 0x4 | 0x8  # CASCADE or SET NULL, in the TYPE of InnoDB's foreign keys
_DELETE_SETS_NULL: Final = 0x2
_RESTRICTING: Final = ("RESTRICT", "NO ACTION")
_LISTED_LENGTH: Final = 193
"""The characters after which MariaDB's list cuts a name. In a file's name, a Chinese character takes five."""


@dataclass(frozen=True, slots=True)
class CascadingKey:
    child: TableName | None  # the table whose rows it changes; None if it is unknown
    referenced: tuple[str, ...]  # the columns that it refers to, in lower case; none if they are unknown
    on_delete: bool
    on_update: bool
    delete_sets_null: bool = field(default=False, kw_only=True)  # only `read_cascading_keys` tells


@dataclass(frozen=True, slots=True)
class ForeignKey(CascadingKey):
    """A key of which everything is known. It need not cascade."""

    child: TableName
    name: str
    columns: tuple[str, ...]  # of `child`, in lower case
    parent: TableName


def read_cascading_keys(server: Queries, parent: TableName) -> tuple[CascadingKey, ...] | None:
    """Return the keys, in any database, that may refer to `parent`.

    Return None if the table cannot be found in InnoDB's catalogue. That is always so on MySQL 5.7, which lists file
    names, and has no way to convert a name to one.
    """
    listing = _listing(server, parent)
    if listing is None:
        return None
    view, refers = listing
    rows = server.query(
        f"SELECT ID, FOR_NAME, N_COLS, TYPE FROM {view} WHERE {refers} AND TYPE & {_ON_DELETE | _ON_UPDATE}"
    )
    return tuple(
        CascadingKey(
            child=_table_name(server, str(child)),
            referenced=_referenced_columns(server, view, str(key), int(count or 0)),
            on_delete=bool(int(actions or 0) & _ON_DELETE),
            on_update=bool(int(actions or 0) & _ON_UPDATE),
            delete_sets_null=bool(int(actions or 0) & _DELETE_SETS_NULL),
        )
        for key, child, count, actions in rows
    )


class CascadingParents:
    """Rules most tables out with one query, where `read_cascading_keys` would scan a catalogue for each."""

    def __init__(self, server: Queries) -> None:
        view = "INNODB_FOREIGN" if server.dialect.has_data_dictionary else "INNODB_SYS_FOREIGN"
        rows = server.query(f"SELECT REF_NAME FROM information_schema.{view} WHERE TYPE & {_ON_DELETE | _ON_UPDATE}")
        self._listed = {str(name).replace("@@@", "").lower() for (name,) in rows}

    def may_include(self, table: TableName) -> bool:
        name = f"{table.database}/{table.table}".lower()
        is_plain = re.fullmatch(r"\w+/\w+", name, re.ASCII)  # the list may encode other characters
        return name in self._listed if is_plain else bool(self._listed)


def read_foreign_keys(server: Queries, tables: Collection[TableName], *, may_list: bool) -> list[ForeignKey]:
    """Return the keys of `tables`, and those that refer to them. There may be others among them.

    `may_list`: the account has PROCESS, for InnoDB's list. Without that list, a server that has no data dictionary
    opens every table.
    """
    owners = _possible_children(server, tables) if may_list else None
    if owners is None:
        names = ", ".join(f"LOWER({quote(table.table or '')})" for table in tables)
        conditions = [f"(LOWER(REFERENCED_TABLE_NAME) IN ({names}) OR LOWER(TABLE_NAME) IN ({names}))"]
    else:
        conditions = [
            f"TABLE_SCHEMA = {quote(database or '')} AND TABLE_NAME = {quote(table or '')}"
            for database, table in {*tables, *owners}
        ]
    return [key for condition in conditions for key in _read_keys(server, condition)]


def _possible_children(server: Queries, parents: Collection[TableName]) -> set[TableName] | None:
    """Return the tables that InnoDB lists as children of `parents`; None if its list does not tell."""
    children: set[TableName] = set()
    for parent in parents:
        if (listing := _listing(server, parent)) is None:
            return None
        view, refers = listing
        for (listed,) in server.query(f"SELECT DISTINCT FOR_NAME FROM {view} WHERE {refers}"):
            if (child := _table_name(server, str(listed))) is None:
                return None
            children.add(child)
    return children


def _read_keys(server: Queries, condition: str) -> Iterator[ForeignKey]:
    rows = server.query(
        "SELECT TABLE_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, REFERENCED_TABLE_SCHEMA, REFERENCED_TABLE_NAME, "
        "COLUMN_NAME, REFERENCED_COLUMN_NAME FROM information_schema.KEY_COLUMN_USAGE "
        f"WHERE {condition} AND REFERENCED_TABLE_NAME IS NOT NULL ORDER BY ORDINAL_POSITION"
    )
    keys: dict[Row, list[list[str]]] = {}
    for row in rows:
        keys.setdefault(row[:5], []).append([str(column).lower() for column in row[5:]])
    for (database, table, name, *parent), pairs in keys.items():
        rules = server.query(
            "SELECT DELETE_RULE, UPDATE_RULE FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = "
            f"{quote(database or '')} AND TABLE_NAME = {quote(table or '')} AND CONSTRAINT_NAME = {quote(name or '')}"
        )
        # MariaDB hides the rules from an account that may only read the table.
        on_delete, on_update = (rule not in _RESTRICTING for rule in (rules[0] if rules else (None, None)))
        columns, referenced = zip(*pairs, strict=True)
        child = TableName(database, table)
        yield ForeignKey(child, referenced, on_delete, on_update, str(name), columns, TableName(*parent))


def _listing(server: Queries, parent: TableName) -> tuple[str, str] | None:
    """Return InnoDB's list of foreign keys, and the condition for those that refer to a table."""
    database = parent.database or ""
    table = parent.table or ""
    if server.dialect.has_data_dictionary:
        return "information_schema.INNODB_FOREIGN", f"REF_NAME = {quote(f'{database}/{table}')}"
    if server.dialect.is_mariadb and (names := _file_names(server, database, table)):
        cut = ", ".join(quote(name[:_LISTED_LENGTH]) for name in names)
        return "information_schema.INNODB_SYS_FOREIGN", f"LEFT(REF_NAME, {_LISTED_LENGTH}) IN ({cut})"
    return None


def _referenced_columns(server: Queries, view: str, key: str, count: int) -> tuple[str, ...]:
    """Return the `count` columns that a key refers to; none if they are mixed up with those of another key."""
    rows = server.query(f"SELECT REF_COL_NAME FROM {view}_COLS WHERE ID = {quote(key)}")
    return tuple(str(column).lower() for (column,) in rows) if len(rows) == count else ()


def _file_names(server: Queries, database: str, table: str) -> list[str]:
    """Return the names under which MariaDB's InnoDB knows a table: those of its directory and its file."""
    parts = (f"CAST(CONVERT({quote(part)} USING filename) AS BINARY)" for part in (database, table))
    encoded = f"CONVERT(CONCAT_WS('/', {', '.join(parts)}) USING utf8mb4)"
    # A partition's name follows a #. The server appends @@@ to the names of Windows' devices, such as aux.
    rows = server.query(
        "SELECT DISTINCT SUBSTRING_INDEX(NAME, '#', 1) FROM information_schema.INNODB_SYS_TABLES "
        f"WHERE REPLACE(SUBSTRING_INDEX(NAME, '#', 1), '@@@', '') = CONVERT(REPLACE({encoded}, '@@@', '') USING utf8)"
    )
    return [str(name) for (name,) in rows]


def _table_name(server: Queries, listed: str) -> TableName | None:
    """Return the table that has a name in InnoDB's list; None if the name is cut or ambiguous."""
    parts = listed.split("/")
    if not server.dialect.has_data_dictionary:
        if len(listed) >= _LISTED_LENGTH:
            return None
        decode = "SELECT CONVERT(CAST({} AS BINARY) USING filename)"
        parts = [server.value(decode.format(quote(part.removesuffix("@@@")))) or part for part in parts]
    if len(parts) != len(TableName._fields):
        return None
    name = TableName(*parts)
    return None if read_table(server, name) is None else name
