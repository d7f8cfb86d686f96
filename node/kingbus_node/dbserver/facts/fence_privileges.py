"""The accounts and roles whose privileges let them log in to a fenced server, or write in spite of read_only."""

import re
from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.facts.grants import ALL, GLOBAL, read_grants
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.sql_syntax import NAME, STRING, unquote

_ONLY_CONNECTS: Final = ("CONNECTION ADMIN",)  # unlike MySQL's CONNECTION_ADMIN, MariaDB's does not pass read_only
_PART: Final = rf"{NAME}|{STRING}|[^\s@,]+"
_ROLE: Final = re.compile(rf"({_PART})(?:@({_PART}))?")


class Grantee(NamedTuple):
    """An account or a role. MariaDB's roles have no host. ``str`` gives it as SQL."""

    user: str
    host: str

    def __str__(self) -> str:
        if self.host:
            return f"{quote(self.user)}@{quote(self.host)}"
        return self.user if self == PUBLIC else quote_name(self.user)


PUBLIC: Final = Grantee("PUBLIC", "")


@dataclass(frozen=True, slots=True)
class Holder:
    """An account or role that was granted such `privileges` directly, and the unlocked `accounts` that can use them."""

    grantee: Grantee
    privileges: tuple[str, ...]
    accounts: tuple[Grantee, ...]


def read_holders(server: Queries) -> list[Holder]:
    """Return the holders on a server that can be managed. It needs SELECT on mysql.*, and raises ServerError."""
    if server.dialect.is_mariadb:
        grantees = (
            "SELECT User, Host, Host <> '' AND JSON_CONTAINS(Priv, 'true', '$.account_locked') IS NOT TRUE "
            "FROM mysql.global_priv"
        )
        edges = "SELECT Role, '', User, Host FROM mysql.roles_mapping"
    else:
        grantees = "SELECT User, Host, account_locked = 'N' FROM mysql.user"
        edges = "SELECT FROM_USER, FROM_HOST, TO_USER, TO_HOST FROM mysql.role_edges"
    can_log_in = {Grantee(str(user), str(host)): flag == "1" for user, host, flag in server.query(grantees)}
    accounts = {grantee for grantee, flag in can_log_in.items() if flag}
    members: dict[Grantee, set[Grantee]] = defaultdict(set)
    for role, role_host, user, host in server.query(edges):
        members[Grantee(str(role), str(role_host))].add(Grantee(str(user), str(host)))
    for common in _read_common_roles(server):
        members[common] |= accounts
    return [
        Holder(grantee, tuple(sorted(privileges)), tuple(sorted(_with_members(grantee, members) & accounts)))
        for grantee, privileges in sorted(_read_privileges(server, can_log_in).items())
        if privileges
    ]


def read_privileged_writers(server: Queries) -> set[str]:
    """Return the users that can write in spite of read_only. It needs and raises what `read_holders` does."""
    holders = (holder for holder in read_holders(server) if holder.privileges != _ONLY_CONNECTS)
    return {account.user for holder in holders for account in holder.accounts}


def _read_common_roles(server: Queries) -> list[Grantee]:
    """Return the roles that every account has."""
    if server.dialect.is_mariadb:
        return [PUBLIC]
    roles = _ROLE.findall(server.value("SELECT @@GLOBAL.mandatory_roles"))
    return [Grantee(unquote(user), unquote(host or "%")) for user, host in roles]


def _read_privileges(server: Queries, grantees: Collection[Grantee]) -> dict[Grantee, set[str]]:
    dialect = server.dialect
    names = {dialect.fence_privilege}
    if dialect.super_implies_others:
        names.add("SUPER")
    if dialect.is_mariadb:
        names.add("READ_ONLY ADMIN")
    rows = server.query(
        "SELECT GRANTEE, PRIVILEGE_TYPE FROM information_schema.USER_PRIVILEGES "
        f"WHERE PRIVILEGE_TYPE IN ({', '.join(map(quote, sorted(names)))})"
    )
    shown: dict[str, set[str]] = defaultdict(set)
    for name, privilege in rows:
        shown[str(name)].add(str(privilege))
    found = {one: shown[f"'{one.user}'@'{one.host}'"] for one in grantees}  # that table escapes nothing
    for role in grantees:
        if dialect.is_mariadb and not role.host:  # and it leaves out MariaDB's roles
            for grant in read_grants(server, str(role)).on(GLOBAL):
                if unquote(grant.grantee) == role.user:
                    found[role] |= names if ALL in grant.privileges else names & grant.privileges
    return found


def _with_members(grantee: Grantee, members: Mapping[Grantee, set[Grantee]]) -> set[Grantee]:
    """Return the grantee and all that have it as a role, also through other roles."""
    found = {grantee}
    pending = [grantee]
    while pending:
        new = members.get(pending.pop(), set()) - found
        found |= new
        pending += new
    return found
