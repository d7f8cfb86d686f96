"""Checks whether two servers hold the same tables and rows, regardless of their versions.

CHECKSUM TABLE depends on the row format, and so on the version. Here each row is hashed from the text of its columns. A
table's checksum is its row count and the sum of its row hashes, which does not depend on row order.
"""

from dataclasses import dataclass

from kingbus_node.demo.servers.instance import Server, text

_SYSTEM = "('mysql', 'sys', 'information_schema', 'performance_schema')"
_SHOWN = 3


@dataclass(frozen=True, slots=True)
class TableSum:
    """A table's columns, row count and checksum, by which it is compared between two servers."""

    columns: tuple[str, ...]
    """The column names, in order."""
    rows: int
    checksum: int


def table_sums(server: Server) -> dict[str, TableSum]:
    """Return the summary of every non-system table, keyed by `schema.table`."""
    sums = {}
    for table, columns in _columns(server).items():
        number = f"CAST(CONV(LEFT({_row_hash(columns)}, 14), 16, 10) AS UNSIGNED)"  # SUM over text is inexact
        statement = f"SELECT COUNT(*), COALESCE(SUM({number}), 0) FROM {_quoted(table)}"
        ((rows, checksum),) = server.sql(statement)
        sums[table] = TableSum(tuple(columns), int(rows or 0), int(checksum or 0))
    return sums


def differences(left: Server, right: Server) -> list[str]:
    """Return one sentence per difference; an empty list if both servers hold the same data."""
    found = []
    a = table_sums(left)
    b = table_sums(right)
    for table in sorted(a.keys() | b.keys()):
        if table not in a or table not in b:
            found.append(f"{table} is only on {left if table in a else right!r}")
        elif a[table].columns != b[table].columns:
            found.append(f"{table} has the columns {a[table].columns} on {left!r}, {b[table].columns} on {right!r}")
        elif a[table] != b[table]:
            found.append(_row_differences(table, left, right))
    return found


def _columns(server: Server) -> dict[str, dict[str, str]]:
    """Return the data type of each column, in order, for every non-system table."""
    columns: dict[str, dict[str, str]] = {}
    for schema, table, column, data_type in server.sql(
        "SELECT table_schema, table_name, column_name, data_type"
        " FROM information_schema.columns JOIN information_schema.tables"
        f" USING (table_schema, table_name) WHERE table_type = 'BASE TABLE' AND table_schema NOT IN {_SYSTEM}"
        " ORDER BY table_schema, table_name, ordinal_position"
    ):
        columns.setdefault(f"{text(schema)}.{text(table)}", {})[text(column)] = text(data_type)
    return columns


def _row_differences(table: str, left: Server, right: Server) -> str:
    """Describe the first few rows that differ, by their first column (usually the key)."""
    columns = _columns(left)[table]
    statement = f"SELECT `{next(iter(columns))}`, {_row_hash(columns)} FROM {_quoted(table)}"
    a = left.sql(statement)
    b = right.sql(statement)
    unique = (left, set(a) - set(b)), (right, set(b) - set(a))
    shown = {repr(server): sorted(str(row[0])[:40] for row in rows)[:_SHOWN] for server, rows in unique}
    return f"{table} has {len(a)} rows on {left!r}, {len(b)} on {right!r}; rows found on one side only: {shown}"


def _row_hash(columns: dict[str, str]) -> str:
    """Return SQL for a row's SHA-256 (MySQL 9.6 has no SHA1). NULL differs from any value; JSON counts as text."""
    # The text of a FLOAT has only six digits. As a DOUBLE, it has all of them.
    values = (f"`{name}` + 0e0" if data_type == "float" else f"`{name}`" for name, data_type in columns.items())
    parts = ", ".join(f"IFNULL(SHA2(CONCAT({value}), 256), '-')" for value in values)
    return f"SHA2(CONCAT_WS(',', {parts}), 256)"


def _quoted(table: str) -> str:
    schema, _, name = table.partition(".")
    return f"`{schema}`.`{name}`"
