"""Ends a restore of some tables on its server, and keeps the record by which later restores know such a server.

The record is in the database of the server's mark, and so goes when that does. Functions raise ServerError.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Self

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.databases import has_table, list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote, quote_name, quote_table
from kingbus_node.dbserver.markers import Mark
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.recovery.restore.tables.selection import TableSelection
from kingbus_node.util.typed_json import decode, encode

_TABLE: Final = f"{Mark.DIFFERS}.restored_tables"
_DROP_TIMEOUT: Final = 3600.0


@dataclass(frozen=True, slots=True)
class RestoredTables:
    """A restore of some tables that has reached its target. The field names are stored."""

    patterns: Sequence[str]
    target: str
    skipped: Sequence[str]

    @classmethod
    def read(cls, session: DbaSession) -> Self | None:
        """Return the server's record, if it has one. Also raises OperationError."""
        # The table exists only once a restore with --table has reached its target on this server.
        text = session.value(f"SELECT json FROM {_TABLE}") if has_table(session, _TABLE) else ""
        try:
            record: Self | None = decode(cls, json.loads(text)) if text else None
        except (ValueError, TypeError) as error:
            raise OperationError(
                f"cannot read {_TABLE} on {session.address}", Reason.UNFINISHED, advice="Use a new server"
            ) from error
        return record

    def save(self, session: DbaSession) -> None:
        session.run(
            f"CREATE TABLE IF NOT EXISTS {_TABLE} (id INT PRIMARY KEY, json LONGTEXT NOT NULL) ENGINE = InnoDB",
            f"REPLACE INTO {_TABLE} VALUES (1, {quote(json.dumps(encode(self)))})",
        )

    def refusal(self, session: DbaSession) -> OperationError:
        """Return the error for any other restore into the server."""
        databases = list_databases(session)
        drops = "".join(f"; DROP DATABASE {quote_name(name)}" for name in databases)
        remedy = f"or empty this one: SET sql_log_bin = 0, foreign_key_checks = 0{drops}"
        return OperationError(
            f"{session.address} has only {', '.join(self.patterns)}, from an earlier restore up to {self.target}",
            Reason.NOT_EMPTY,
            advice=f"Use an empty server, {remedy if databases else 'and a backup'}",
        )


def list_tables(server: Queries) -> list[TableName]:
    """Return the tables, sequences and views in the server's `list_databases`."""
    return sorted(
        TableName(database, str(name))
        for database in list_databases(server)
        for name, _ in server.query(f"SHOW FULL TABLES FROM {quote_name(database)}")
    )


def drop_added_tables(session: DbaSession, selection: TableSelection) -> None:
    """Drop the tables and databases that only the replay has needed."""
    chosen = selection.chosen
    kept = set(selection.kept)
    tables = list_tables(session)
    added = {name for name in tables if not chosen.allows(name) and chosen.fold(name) not in kept}
    in_use = {name.database for name in tables if name not in added}
    unused = (name for name in list_databases(session) if name not in in_use and not chosen.allows_part_of(name))
    session.run(
        "SET SESSION foreign_key_checks = 0",
        *(f"DROP TABLE {quote_table(name)}" for name in sorted(added)),
        *(f"DROP DATABASE {quote_name(name)}" for name in unused),
        timeout=_DROP_TIMEOUT,
    )
