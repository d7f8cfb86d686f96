"""Sets, reads and removes the `Mark` of a server whose data is wrong or unproven. Functions raise ServerError.

A mark is a database with a list of tables. It outlasts restarts, and it travels with any whole dump or copy of the
server's files, which is right, since that copy is no better.
"""

from collections.abc import Collection
from typing import Final

from kingbus_node.dbserver.dba.databases import has_table
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.drain import read_drained
from kingbus_node.dbserver.markers import Mark, has_placeholder, read_marks
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.copies import journal
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message

_NAME: Final = "VARCHAR(64) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"
_ROWS_PER_STATEMENT: Final = 500
_SHOWN: Final = 3


def set_mark(session: DbaSession, mark: Mark, tables: Collection[tuple[str, str]] = ()) -> None:
    """Mark the server, even if it is read-only, and add `tables`, as schema and name, to those of that mark."""
    rows = [f"({quote(schema)}, {quote(name)})" for schema, name in sorted(tables)]
    batches = (", ".join(rows[at : at + _ROWS_PER_STATEMENT]) for at in range(0, len(rows), _ROWS_PER_STATEMENT))
    run_while_read_only(
        session,
        f"CREATE DATABASE IF NOT EXISTS {mark}",
        f"CREATE TABLE IF NOT EXISTS {mark}.tables "
        f"(table_schema {_NAME}, table_name {_NAME}, PRIMARY KEY (table_schema, table_name)) ENGINE = InnoDB",
        "START TRANSACTION",
        *(f"REPLACE INTO {mark}.tables VALUES {batch}" for batch in batches),
        "COMMIT",
    )


def marked_tables(server: Queries, mark: Mark) -> list[tuple[str, str]]:
    """Return the schema and name of each table that a mark lists. A mark may list none, and then any may be wrong."""
    if not has_table(server, f"{mark}.tables"):
        return []
    rows = server.query(f"SELECT table_schema, table_name FROM {mark}.tables ORDER BY 1, 2")
    return [(str(schema), str(name)) for schema, name in rows]


def remove_marks(session: DbaSession, *marks: Mark) -> None:
    """Remove those of the `marks` that the server has, even if it is read-only. Without any, nothing is written."""
    statements = [f"DROP DATABASE IF EXISTS {mark}" for mark in read_marks(session) if mark in marks]
    if has_placeholder(session):
        statements.append(journal.DROP)
    if statements:
        run_while_read_only(session, *statements)


def describe_mark(server: Queries, mark: Mark) -> str:
    """Return a phrase with the mark's reason and its first tables, to follow the server's address."""
    names = [f"{schema}.{name}" for schema, name in marked_tables(server, mark)]
    return f"{mark.reason} ({list_some(names, _SHOWN)})" if names else mark.reason


def refuse_if_marked(server: Queries, address: Address) -> None:
    """Raise OperationError for a server that must not be copied, because it has a mark or is drained."""
    if read_drained(server):
        raise OperationError(
            f"{address} is drained, and may stop at any moment",
            Reason.IN_USE,
            advice="Use another server, or restart it first",
        )
    if marks := read_marks(server):
        removal = "; ".join(["SET sql_log_bin = 0", *(f"DROP DATABASE {mark}" for mark in marks), journal.DROP])
        summary = f"{address} {describe_mark(server, marks[0])}, so it must not be copied"
        advice = Message(
            "Use another server. ",
            marks[0].remedy(address),
            f". If it has become the source itself, run there: {removal};",
        )
        raise OperationError(summary, Reason.DIFFERS, advice=advice)
