"""Checks that a filtered user's account on the source cannot read the binlog there, which has all tables.

A statement can reach the source in too many forms to recognize them all, so only the source's grants can prevent it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from kingbus_node.serve.passthrough.upstream import Upstream
from kingbus_node.serve.sql.lexer import Dialect

_ON_BOTH: Final = frozenset(("ALL PRIVILEGES", "SUPER", "REPLICATION SLAVE", "REPLICATION REPLICA", "FILE"))
_ON_MYSQL: Final = _ON_BOTH | {"ROLE_ADMIN", "SET_USER_ID", "SET_ANY_DEFINER"}
_ON_MARIADB: Final = _ON_BOTH | {"BINLOG MONITOR", "REPLICATION CLIENT", "SLAVE MONITOR", "REPLICA MONITOR", "SET USER"}
"""The privileges that read binlogs or relay logs, or that let a session act as another account."""
_NAME: Final = r"`(?:[^`]|``)*`|'(?:[^']|'')*'|\w+"
_GLOBAL_GRANT: Final = re.compile(rf"GRANT ([A-Z0-9_, ]+) ON \*\.\* TO ((?:{_NAME})(?:@(?:{_NAME}))?)")
_FIRST_WITH_ROLES: Final = 80000  # of MySQL


class ReadsBinlogError(Exception):
    """The account has, or may have, a privilege that reads the binlog. The text says what to do, for the client."""


def check_account(upstream: Upstream, dialect: Dialect) -> None:
    """Raise `ReadsBinlogError` unless the account of `upstream` is harmless, whichever of its roles it activates.

    It changes the session's role and settings. Raises `ServerError` or `MySQLError` if the grants cannot be read.
    """
    upstream.query("SET SESSION sql_mode = '', sql_select_limit = DEFAULT, sql_quote_show_create = 1")
    found = binlog_privileges(_grants(upstream, dialect), mariadb=dialect.mariadb)
    if found is None:
        raise ReadsBinlogError("SHOW GRANTS does not show whether its account on the source can read the binlog")
    if found:
        lists = "; ".join(f"{', '.join(names)} ON *.* from {grantee}" for grantee, names in found.items())
        roles = "" if dialect.mariadb else " or from its roles"
        raise ReadsBinlogError(
            f"its account on the source can read all tables in the binlog. Revoke {lists}{roles}, and reconnect"
        )


def binlog_privileges(grants: Iterable[str], *, mariadb: bool) -> dict[str, list[str]] | None:
    """Return the privileges to revoke by grantee, from rows of SHOW GRANTS. None if no row has global privileges.

    Every account has such a row, if only with USAGE.
    """
    rows = [match for grant in grants if (match := _GLOBAL_GRANT.match(grant))]
    if not rows:
        return None
    unsafe = _ON_MARIADB if mariadb else _ON_MYSQL
    found: dict[str, set[str]] = {}
    for row in rows:
        if names := unsafe.intersection(name.strip() for name in row[1].split(",")):
            found.setdefault(row[2], set()).update(names)
    return {grantee: sorted(names) for grantee, names in found.items()}


def _grants(upstream: Upstream, dialect: Dialect) -> Iterator[str]:
    """Yield the account's grants. SHOW GRANTS includes PUBLIC, the active roles, and the roles granted to those."""
    yield from _column(upstream, "SHOW GRANTS")
    for roles in _role_choices(upstream, dialect):
        upstream.query(f"SET ROLE {roles}")
        yield from _column(upstream, "SHOW GRANTS")


def _role_choices(upstream: Upstream, dialect: Dialect) -> list[str]:
    """Return the arguments of SET ROLE that together activate every role. MariaDB activates one at a time."""
    if not dialect.mariadb:
        return ["ALL"] if dialect.version >= _FIRST_WITH_ROLES else []
    own = "SELECT role_name FROM information_schema.applicable_roles WHERE is_default IS NOT NULL"  # not a role's roles
    return [f"`{name.replace('`', '``')}`" for name in _column(upstream, own)]


def _column(upstream: Upstream, statement: str) -> list[str]:
    return [(row[0] or b"").decode("utf-8", "replace") for row in upstream.query(statement)]
