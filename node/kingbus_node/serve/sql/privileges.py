"""User privileges, named as in GRANT, and the errors that real servers send when one is missing.

The names of both flavors are accepted. MariaDB's BINLOG MONITOR is MySQL's REPLICATION CLIENT. Unlike MySQL, MariaDB
has separate privileges for the list of replicas and for the replica status.
"""

import re
from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.wire.errors import ErrorCode, MySQLError, error


class Privilege(StrEnum):
    """The privileges that a node checks."""

    REPLICATION_SLAVE = "REPLICATION SLAVE"
    REPLICATION_CLIENT = "REPLICATION CLIENT"
    REPLICATION_MASTER_ADMIN = "REPLICATION MASTER ADMIN"
    SLAVE_MONITOR = "SLAVE MONITOR"
    PROCESS = "PROCESS"
    CONNECTION_ADMIN = "CONNECTION ADMIN"
    BINLOG_ADMIN = "BINLOG ADMIN"


Privileges = frozenset[Privilege]

ALL: Final[Privileges] = frozenset(Privilege)
READER: Final[Privileges] = frozenset((Privilege.REPLICATION_SLAVE, Privilege.REPLICATION_CLIENT))
"""Those of a user that names none."""
_BY_NAME: Final[dict[str, Privileges]] = {
    **{privilege.value: frozenset((privilege,)) for privilege in Privilege},
    "ALL": ALL,
    "ALL PRIVILEGES": ALL,
    "SUPER": ALL,
    "BINLOG MONITOR": frozenset((Privilege.REPLICATION_CLIENT,)),
    "REPLICA MONITOR": frozenset((Privilege.SLAVE_MONITOR,)),
    "REPLICATION REPLICA": frozenset((Privilege.REPLICATION_SLAVE,)),
}


def privileges_of(names: Iterable[str]) -> Privileges:
    """Parse privilege names in any case, with spaces or underscores. Raises ValueError with an unknown name."""
    found: set[Privilege] = set()
    for name in names:
        plain = " ".join(name.upper().replace("_", " ").split())
        if plain not in _BY_NAME:
            raise ValueError(name)
        found |= _BY_NAME[plain]
    return frozenset(found)


_MYSQL_NAMES: Final = ("PROCESS", "REPLICATION SLAVE", "REPLICATION CLIENT")
_MYSQL_DYNAMIC_NAMES: Final = ("BINLOG_ADMIN", "CONNECTION_ADMIN")
_MARIADB_NAMES: Final = (
    "PROCESS",
    "REPLICATION SLAVE",
    "BINLOG MONITOR",
    "CONNECTION ADMIN",
    "BINLOG ADMIN",
    "REPLICATION MASTER ADMIN",
    "SLAVE MONITOR",
)


def grants(user: str, granted: Privileges, *, require_tls: bool, mariadb: bool) -> list[str]:
    """Return the rows of SHOW GRANTS for a user, with the flavor's privilege names in the real server's order.

    MySQL prints dynamic privileges in a separate row and lacks the MariaDB-only ones. MariaDB also prints the password
    hash, which a node does not reveal.
    """
    account = _account(user)

    def line(names: Iterable[str], separator: str, none: str = "") -> str:
        return separator.join(name for name in names if privileges_of([name]) <= granted) or none

    if mariadb:
        suffix = " REQUIRE SSL" if require_tls else ""
        return [f"GRANT {line(_MARIADB_NAMES, ', ', 'USAGE')} ON *.* TO {account}{suffix}"]
    dynamic = line(_MYSQL_DYNAMIC_NAMES, ",")
    first = f"GRANT {line(_MYSQL_NAMES, ', ', 'USAGE')} ON *.* TO {account}"
    return [first, f"GRANT {dynamic} ON *.* TO {account}"] if dynamic else [first]


def filter_comment(tables: TableFilter | None) -> str:
    """Return the text that follows a user's first row for ``*.*`` in SHOW GRANTS: its table filter, if it has one.

    Clients parse these rows, so it is a comment.
    """
    if tables is None:
        return ""
    text = "".join(char if char.isprintable() else ascii(char)[1:-1] for char in str(tables))
    text = re.sub(r"(?<=\*)(?=/)|(?<=/)(?=\*)", r"\\", text)  # a pattern must not end the comment, or begin another
    return f" /* binlog tables: {text} */"


def _account(user: str) -> str:
    return f"`{user.replace('`', '``')}`@`%`"


def access_denied(mysql: str, in_mariadb: str, *, mariadb: bool) -> MySQLError:
    """Return ER_SPECIFIC_ACCESS_DENIED_ERROR with the flavor's privilege names."""
    names = in_mariadb if mariadb else mysql
    return error(
        ErrorCode.SPECIFIC_ACCESS_DENIED,
        f"Access denied; you need (at least one of) the {names} privilege(s) for this operation",
    )


_STATUS: Final = ("SUPER, REPLICATION CLIENT", "SUPER, BINLOG MONITOR")

# For each statement: the required privilege and its name in the error, first for MySQL, then for MariaDB.
_REQUIRED: Final[dict[str, tuple[Privilege, str, Privilege, str]]] = {
    "BINARY LOGS": (Privilege.REPLICATION_CLIENT, _STATUS[0], Privilege.REPLICATION_CLIENT, _STATUS[1]),
    "BINARY LOG STATUS": (Privilege.REPLICATION_CLIENT, _STATUS[0], Privilege.REPLICATION_CLIENT, _STATUS[1]),
    "BINLOG EVENTS": (Privilege.REPLICATION_SLAVE, "REPLICATION SLAVE", Privilege.REPLICATION_CLIENT, "BINLOG MONITOR"),
    "REPLICAS": (
        Privilege.REPLICATION_SLAVE,
        "REPLICATION SLAVE",
        Privilege.REPLICATION_MASTER_ADMIN,
        "REPLICATION MASTER ADMIN",
    ),
    "REPLICA STATUS": (Privilege.REPLICATION_CLIENT, _STATUS[0], Privilege.SLAVE_MONITOR, "SUPER, SLAVE MONITOR"),
    "PURGE": (Privilege.BINLOG_ADMIN, "SUPER or BINLOG_ADMIN", Privilege.BINLOG_ADMIN, "SUPER, BINLOG ADMIN"),
    "DUMP": (Privilege.REPLICATION_SLAVE, "REPLICATION SLAVE", Privilege.REPLICATION_SLAVE, "REPLICATION SLAVE"),
}


def check(granted: Privileges, statement: str, *, mariadb: bool) -> None:
    """Raise the access-denied error unless `granted` allows `statement`. Anything not in `_REQUIRED` is allowed."""
    required = _REQUIRED.get(statement)
    if required is not None and required[2 if mariadb else 0] not in granted:
        raise access_denied(required[1], required[3], mariadb=mariadb)
