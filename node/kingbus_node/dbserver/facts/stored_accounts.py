"""Compares the accounts in the grant tables with those in effect.

A server reads its grant tables only at its start and at FLUSH PRIVILEGES. After a statement that writes to them
directly, as a dump of the database ``mysql`` does, the old accounts go on working until then.
"""

import functools
from collections import defaultdict
from typing import Final

from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.credentials import read_credentials
from kingbus_node.dbserver.password_hashes import StoredPassword
from kingbus_node.dbserver.queries import Queries
from kingbus_node.dbserver.standby_accounts import STANDBY_HOST

SOCKET_PLUGINS: Final = ("auth_socket", "unix_socket")

_COLUMNS: Final = {
    "REPLICATION SLAVE": "Repl_slave_priv",
    "REPLICATION CLIENT": "Repl_client_priv",
    **{name: f"{name}_priv" for name in ("RELOAD", "PROCESS", "EVENT", "SUPER")},
    **{name: f"{name}_priv" for name in ("SELECT", "INSERT", "UPDATE", "DELETE", "CREATE", "DROP")},
}
"""The static privileges that are compared, with their columns in mysql.user."""
_GRANTEE: Final = "CONCAT('''', User, '''@''', Host, '''')"  # as in USER_PRIVILEGES, which escapes nothing


def is_stored(server: Queries, user: str, password: bytes, host: str | None = None) -> bool:
    """Return whether an account that is in effect would keep its password and global privileges in a restart.

    Without a `host`, any account of that name will do, unless one with `STANDBY_HOST` is in effect. It needs SELECT on
    mysql.*, and raises ServerError.
    """
    in_effect, stored = _read_privileges(server, user)
    if host is None and f"'{user}'@'{STANDBY_HOST}'" in in_effect:
        host = STANDBY_HOST
    for account in read_credentials(server, user):
        name = f"'{user}'@'{account.host}'"
        has_privileges = name in in_effect and in_effect[name] <= stored[name]
        if host in (None, account.host) and has_privileges and any(_accepts(one, password) for one in account.methods):
            return True
    return False


def is_in_effect(server: Queries, user: str, host: str) -> bool:
    """Return whether an account works now, whatever the grant tables have. Raises ServerError."""
    grantee = quote(f"'{user}'@'{host}'")
    return bool(server.value(f"SELECT 1 FROM information_schema.USER_PRIVILEGES WHERE GRANTEE = {grantee} LIMIT 1"))


def is_own_account_stored(server: Queries) -> bool:
    """Return whether MySQL's grant tables have the session's account. It needs no privilege. Raises ServerError."""
    own = "information_schema.USER_ATTRIBUTES WHERE CONCAT(User, '@', Host) = CURRENT_USER()"
    return server.required_value(server.dialect.brief_select(f"COUNT(*) FROM {own}")) != "0"


def read_unstored_accounts(server: Queries) -> list[str]:
    """Return the accounts that are in effect, but not in the grant tables. Raises ServerError."""
    in_effect = server.query("SELECT DISTINCT GRANTEE FROM information_schema.USER_PRIVILEGES")
    return sorted(str(name) for (name,) in set(in_effect) - set(server.query(f"SELECT {_GRANTEE} FROM mysql.user")))


def _read_privileges(server: Queries, user: str) -> tuple[dict[str, set[str]], dict[str, set[str]]]:
    """Return the compared privileges of a user's accounts by grantee: those in effect, and those that are stored."""
    has_dynamic = server.dialect.has_dynamic_privileges
    where = f"WHERE User = {quote(user)}"
    prefix = quote(f"'{user}'@")
    queries = [
        f"{_GRANTEE}, {', '.join(_COLUMNS.values())} FROM mysql.user {where}",
        f"GRANTEE, PRIVILEGE_TYPE FROM information_schema.USER_PRIVILEGES WHERE INSTR(GRANTEE, {prefix}) = 1",
        *([f"{_GRANTEE}, PRIV FROM mysql.global_grants {where}"] if has_dynamic else []),
    ]
    static, effective, *dynamic = server.query_all(*(server.dialect.brief_select(query) for query in queries))
    stored: dict[str, set[str]] = defaultdict(set)
    for grantee, *flags in static:
        stored[str(grantee)] = {name for name, flag in zip(_COLUMNS, flags, strict=True) if flag == "Y"}
    for grantee, privilege in dynamic[0] if dynamic else ():
        stored[str(grantee)].add(str(privilege))
    in_effect: dict[str, set[str]] = {str(grantee): set() for grantee, _ in effective}
    for grantee, privilege in effective:
        is_dynamic = has_dynamic and "_" in str(privilege)  # no static privilege has an underscore in its name
        if privilege in _COLUMNS or is_dynamic:
            in_effect[str(grantee)].add(str(privilege))
    return in_effect, stored


@functools.lru_cache(maxsize=64)  # some hashes take thousands of rounds, and the leader asks every few seconds
def _accepts(method: StoredPassword, password: bytes) -> bool:
    """Return whether a login over TCP may succeed. A plugin such as PAM keeps the password elsewhere."""
    return method.matches(password) if method.is_password else method.plugin not in SOCKET_PLUGINS
