"""Reads the accounts that a dump has brought, and puts them into effect."""

from typing import Final

from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.facts.grants import Grants
from kingbus_node.dbserver.queries import Queries

FLUSH_PRIVILEGES: Final = "FLUSH LOCAL PRIVILEGES"

_COLUMNS: Final = {
    "SHOW DATABASES": "show_db_priv",
    "CREATE TEMPORARY TABLES": "create_tmp_table_priv",
    "REPLICATION SLAVE": "repl_slave_priv",
    "REPLICATION CLIENT": "repl_client_priv",
}
"""The columns of mysql.user that are not spelled like their privileges."""
_WITHOUT_DATA: Final = frozenset(
    ("USAGE", "PROCESS", "RELOAD", "LOCK TABLES", "REPLICATION CLIENT", "BINLOG MONITOR", "SLAVE MONITOR")
)
"""The privileges that give no access to any table."""


def accounts_by_plugin(server: Queries) -> dict[str, tuple[str, int]]:
    """Return for each authentication plugin its first account, and how many it has. Raises ServerError."""
    if server.dialect.is_mariadb:  # its view mysql.user may not work before an upgrade
        return {}
    rows = server.query(
        "SELECT plugin, MIN(CONCAT(user, '@', host)), COUNT(*) FROM mysql.user WHERE plugin <> '' GROUP BY plugin"
    )
    return {str(plugin): (str(first), int(count or 0)) for plugin, first, count in rows}


def may_reach_data(server: Queries, user: str, host: str) -> bool:
    """Return whether an account has any privilege or role that may give access to a table. Raises ServerError."""
    try:
        lines = [str(line) for (line,) in server.query(f"SHOW GRANTS FOR {quote(user)}@{quote(host)}")]
    except QueryError:  # it is in the grant tables, but not in effect
        return True
    granted = Grants.parse(lines).granted  # without roles, proxies, columns and routines
    return len(granted) < len(lines) or any(grant.privileges - _WITHOUT_DATA for grant in granted)


def activate_accounts(session: DbaSession) -> None:
    """Put the accounts in the grant tables into effect. The session keeps its privileges until the next
    `FLUSH_PRIVILEGES`, even if its account is gone. Raises ServerError.
    """
    # MySQL looks up a session's dynamic privileges by its account at each use. So they go into the tables just for
    # the flush, which leaves them only in the server's memory.
    user, _, host = session.value("SELECT CURRENT_USER()").rpartition("@")
    own = f"mysql.global_grants WHERE USER = {quote(user)} AND HOST = {quote(host)}"
    missing: set[str] = set()
    if session.dialect.has_dynamic_privileges:
        if session.value("SELECT CURRENT_ROLE()") != "NONE":
            _detach_from_roles(session, user, host)
        dynamic = {name for name in session.grants.global_privileges if "_" in name}
        missing = dynamic - {name for (name,) in session.query(f"SELECT PRIV FROM {own}")}
    if not missing:
        session.run(FLUSH_PRIVILEGES)
        return
    rows = ", ".join(f"({quote(user)}, {quote(host)}, {quote(name)}, 'N')" for name in missing)
    session.run(
        f"INSERT INTO mysql.global_grants VALUES {rows}",
        FLUSH_PRIVILEGES,
        f"DELETE FROM {own} AND PRIV IN ({', '.join(map(quote, missing))})",
    )


def _detach_from_roles(session: DbaSession, user: str, host: str) -> None:
    """Make the static privileges that a MySQL session has from roles its own. It would lose those with any flush that
    does not find the roles, while it keeps the ones that its account had at SET ROLE NONE.
    """
    account = f"User = {quote(user)} AND Host = {quote(host)}"
    held = {_COLUMNS.get(name, f"{name.replace(' ', '_').lower()}_priv") for name in session.grants.global_privileges}
    columns = [str(name) for name, *_ in session.query("SHOW COLUMNS FROM mysql.user") if str(name).lower() in held]
    if rows := session.table(f"SELECT {', '.join(columns)} FROM mysql.user WHERE {account}"):
        before = ", ".join(f"{name} = {quote(str(value))}" for name, value in rows[0].items())
        create = []
        undo = f"UPDATE mysql.user SET {before} WHERE {account}"
    else:
        values = f"User = {quote(user)}, Host = {quote(host)}, account_locked = 'Y'"
        create = [f"INSERT INTO mysql.user SET {values}"]
        undo = f"DELETE FROM mysql.user WHERE {account}"
    granted = ", ".join(f"{name} = 'Y'" for name in columns)
    session.run(*create, f"UPDATE mysql.user SET {granted} WHERE {account}", FLUSH_PRIVILEGES, "SET ROLE NONE", undo)
