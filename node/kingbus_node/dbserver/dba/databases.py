"""Lists and drops a server's databases, and looks for tables in them. Functions raise ServerError."""

from collections.abc import Collection, Mapping
from typing import Final

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.executor import Executor
from kingbus_node.dbserver.markers import JOURNAL_SCHEMA, Mark
from kingbus_node.dbserver.queries import Queries

SYSTEM_SCHEMAS: Final = ("mysql", "sys", "information_schema", "performance_schema", JOURNAL_SCHEMA, *map(str, Mark))
SYSTEM_SCHEMAS_SQL: Final = ", ".join(map(quote, SYSTEM_SCHEMAS))
DROP_TIMEOUT: Final = 3600.0


def list_databases(server: Queries) -> list[str]:
    """Return the databases other than the server's own. A directory such as lost+found is none."""
    names = (str(name) for (name,) in server.query("SHOW DATABASES"))
    return [name for name in names if name not in SYSTEM_SCHEMAS and not name.startswith("#mysql50#")]


def has_table(server: Queries, table: str) -> bool:
    """Return whether a table exists. Its name is ``schema.table``, without quotes."""
    schema, name = map(quote, table.split("."))
    where = f"TABLE_SCHEMA = {schema} AND TABLE_NAME = {name}"
    return bool(server.value(f"SELECT 1 FROM information_schema.TABLES WHERE {where}"))


def is_empty(server: Queries) -> bool:
    """Return whether `list_databases` have no table, view, routine or event."""
    names = ", ".join(map(quote, list_databases(server)))
    return not names or not any(
        server.value(f"SELECT 1 FROM information_schema.{kind}S WHERE {kind}_SCHEMA IN ({names}) LIMIT 1")
        for kind in ("TABLE", "ROUTINE", "EVENT")
    )


def drop_databases(server: Executor, but: Collection[str] = ()) -> None:
    """Drop `list_databases`, `but` some, after rolling back the prepared XA transactions that would block that."""
    server.run(
        *(f"XA ROLLBACK {xid}" for xid in prepared_xa(server)),
        "SET SESSION foreign_key_checks = 0",
        *(f"DROP DATABASE {quote_name(name)}" for name in list_databases(server) if name not in but),
        timeout=DROP_TIMEOUT,
    )


def has_prepared_xa(server: Queries) -> bool:
    """Return whether an XA transaction is prepared. Unlike `prepared_xa`, this works on every version."""
    return bool(server.query("XA RECOVER /*!50705 CONVERT XID */"))  # MySQL would send binary ids as text


def prepared_xa(server: Queries) -> list[str]:
    """Return the ids of the prepared XA transactions, as XA COMMIT takes them."""
    if server.dialect.is_mariadb:
        return [str(row["data"]) for row in server.table("XA RECOVER FORMAT = 'SQL'")]
    return [_xid(row) for row in server.table("XA RECOVER CONVERT XID")]


def _xid(row: Mapping[str, str | None]) -> str:
    data = bytes.fromhex(str(row["data"]).removeprefix("0x"))
    length = int(row["gtrid_length"] or 0)
    parts = (
        quote(part.decode()) if part.isascii() and part.decode().isprintable() else f"X'{part.hex()}'"
        for part in (data[:length], data[length:])
    )
    return f"{','.join(parts)},{row['formatID']}"


def read_non_transactional_tables(server: Queries) -> frozenset[TableName]:
    """Return the tables without transactions that keep rows on disk. A MEMORY table is empty after each restart."""
    rows = server.query(
        "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES "
        f"WHERE TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS_SQL}) AND ENGINE IN ('MyISAM', 'Aria', 'ARCHIVE', 'CSV')"
    )
    return frozenset(TableName(*row) for row in rows)
