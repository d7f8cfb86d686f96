"""Combines an account's grants at the source with the user's replication privileges on the node."""

import re
from collections.abc import Sequence
from typing import Final

from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.serve.sql.privileges import Privileges, filter_comment, privileges_of

_MYSQL_REPLICATION: Final = ("REPLICATION SLAVE", "REPLICATION CLIENT")
_MARIADB_REPLICATION: Final = ("REPLICATION SLAVE", "BINLOG MONITOR", "REPLICATION MASTER ADMIN", "SLAVE MONITOR")
_REPLACED: Final = frozenset(("USAGE", *_MYSQL_REPLICATION, *_MARIADB_REPLICATION))
# fmt: off
_ORDER: Final = (
    "SELECT", "INSERT", "UPDATE", "DELETE", "CREATE", "DROP", "RELOAD", "SHUTDOWN", "PROCESS", "FILE", "REFERENCES",
    "INDEX", "ALTER", "SHOW DATABASES", "SUPER", "CREATE TEMPORARY TABLES", "LOCK TABLES", "EXECUTE",
    "REPLICATION SLAVE", "REPLICATION CLIENT", "BINLOG MONITOR", "CREATE VIEW", "SHOW VIEW", "CREATE ROUTINE",
    "ALTER ROUTINE", "CREATE USER", "EVENT", "TRIGGER", "CREATE TABLESPACE", "DELETE HISTORY", "SET USER",
    "FEDERATED ADMIN", "CONNECTION ADMIN", "READ_ONLY ADMIN", "REPLICATION SLAVE ADMIN", "REPLICATION MASTER ADMIN",
    "BINLOG ADMIN", "BINLOG REPLAY", "SLAVE MONITOR",
)
# fmt: on
"""The order in which servers print global privileges. Any others come after these."""
_GLOBAL_GRANT: Final = re.compile(rb"GRANT ([A-Z0-9_, ]+) ON \*\.\* ")
_PASSWORD_HASH: Final = re.compile(rb" IDENTIFIED (?:BY PASSWORD '[^']*'|VIA .*?(?= REQUIRE | WITH |$))")


def merge_grants(
    at_source: Sequence[bytes], granted: Privileges, tables: TableFilter | None, *, mariadb: bool
) -> list[bytes]:
    """Return the source's rows with the node's replication privileges in place of its own, and no password hash.

    The first row for ``*.*`` gets them. Further ones have MySQL's dynamic privileges, or those of MariaDB's roles.
    """
    names = _MARIADB_REPLICATION if mariadb else _MYSQL_REPLICATION
    on_node = [name for name in names if privileges_of([name]) <= granted]
    comment = filter_comment(tables).encode("utf-8", "surrogateescape")
    rows = []
    is_merged = False
    for original in at_source:
        row = _PASSWORD_HASH.sub(b"", original)
        found = _GLOBAL_GRANT.match(row)
        if found is None:
            rows.append(row)
        elif is_merged:
            rows.append(_with_replication(found, []))
        else:
            rows.append(_with_replication(found, on_node) + comment)
            is_merged = True
    return rows


def _with_replication(grant: re.Match[bytes], replication: list[str]) -> bytes:
    """Return a row for ``*.*`` with these replication privileges, and no others."""
    if grant[1] == b"ALL PRIVILEGES":
        return grant.string
    kept = [name for name in grant[1].decode().split(", ") if name not in _REPLACED]
    names = ", ".join(sorted(kept + replication, key=_rank)) or "USAGE"
    return b"GRANT " + names.encode() + grant.string[grant.end(1) :]


def _rank(name: str) -> int:
    return _ORDER.index(name) if name in _ORDER else len(_ORDER)
