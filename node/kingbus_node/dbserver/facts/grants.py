"""An account's privileges, with those of its active roles, and its partial revokes."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, Self

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.sql_syntax import NAME, STRING, quoted_pattern, unquote

ALL: Final = "ALL PRIVILEGES"
GLOBAL: Final = "*.*"

_QUOTED: Final = "|".join((NAME, STRING, quoted_pattern('"', escapes=False)))
_NAME: Final = rf"(?:{_QUOTED}|[^\s`'\"@.]+)"
_ROW: Final = re.compile(
    rf"(?P<verb>GRANT|REVOKE) (?P<privileges>[A-Z0-9_, ]+?) ON (?P<scope>{_NAME}\.{_NAME}) (?:TO|FROM) "
    # MySQL 5.7 puts an account between single quotes, and escapes nothing.
    rf"(?:'(?P<user>.*?)'@'(?P<host>[^']*)'|(?P<grantee>{_NAME}(?:@(?:{_QUOTED}|\S+))?))(?P<rest>.*)",
    re.DOTALL,
)


@dataclass(frozen=True, slots=True)
class Grant:
    """A row of SHOW GRANTS on all databases, a database or a table. It keeps no password hash."""

    privileges: frozenset[str]
    scope: str  # such as *.* or shop.*, without quotes
    grantee: str  # as SQL; on MariaDB it may be a role, or PUBLIC
    with_grant_option: bool
    on: TableName  # the names in `scope`, with None for *


@dataclass(frozen=True, slots=True)
class Grants:
    """The privileges of an account. Those on single columns and routines are left out."""

    granted: tuple[Grant, ...]
    revoked: tuple[Grant, ...]  # MySQL's partial revokes: global privileges that do not apply to a database

    @classmethod
    def parse(cls, lines: Iterable[str]) -> Self:
        """Parse the rows of SHOW GRANTS, under any sql_mode and sql_quote_show_create."""
        rows = [row for line in lines if (row := _ROW.fullmatch(line))]
        return cls(
            tuple(_grant(row) for row in rows if row["verb"] == "GRANT"),
            tuple(_grant(row) for row in rows if row["verb"] == "REVOKE"),
        )

    def on(self, scope: str) -> Iterator[Grant]:
        return (grant for grant in self.granted if grant.scope == scope)

    @property
    def global_privileges(self) -> frozenset[str]:
        """The privileges on ``*.*``, including those that are revoked for some databases."""
        return frozenset(name for grant in self.on(GLOBAL) for name in grant.privileges)

    @property
    def account(self) -> str:
        """The account as SQL. Every account has a row on ``*.*``, if only with USAGE."""
        return next((grant.grantee for grant in self.on(GLOBAL) if "@" in grant.grantee), "CURRENT_USER")

    @property
    def may_grant(self) -> bool:
        return any(grant.with_grant_option for grant in self.on(GLOBAL))

    def has(self, privilege: str, scope: str = GLOBAL) -> bool:
        """Return whether the privilege applies to all of `scope`: `GLOBAL`, or a database such as ``shop.*``."""
        names = {privilege, ALL}
        if any(grant.privileges & names for grant in self.on(scope) if scope != GLOBAL):
            return True
        is_revoked = any(grant.privileges & names and scope in (GLOBAL, grant.scope) for grant in self.revoked)
        return bool(self.global_privileges & names) and not is_revoked

    def missing(self, privileges: Iterable[str]) -> list[str]:
        """Return those of the global privileges that the account lacks on some or all databases."""
        return [name for name in dict.fromkeys(privileges) if not self.has(name)]

    def statement(self, privileges: Iterable[str]) -> str:
        """Return the statement that gives the account these privileges. It also lifts their partial revokes."""
        return f"GRANT {', '.join(privileges)} ON {GLOBAL} TO {self.account}"


def read_grants(server: Queries, account: str = "") -> Grants:
    """Return the privileges of the session, with its active roles; or those granted directly to `account`, as SQL."""
    rows = server.query(f"SHOW GRANTS FOR {account}" if account else "SHOW GRANTS")
    return Grants.parse(row[0] or "" for row in rows)


def _grant(row: re.Match[str]) -> Grant:
    names = re.findall(_NAME, row["scope"])
    return Grant(
        privileges=frozenset(name.strip() for name in row["privileges"].split(",")),
        scope=".".join(map(_unquote, names)),
        grantee=row["grantee"] or f"{quote(row['user'])}@{quote(row['host'])}",
        with_grant_option=" WITH GRANT OPTION" in re.sub(_QUOTED, "", row["rest"]),
        on=TableName(*(None if name == "*" else unquote(name) for name in names)),
    )


def _unquote(text: str) -> str:
    return text if unquote(text) == "*" else unquote(text)  # a database or table with that name is no wildcard
