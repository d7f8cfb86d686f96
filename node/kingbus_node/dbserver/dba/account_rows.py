"""A server's accounts, roles and privileges, as the rows of its grant tables. Functions raise ServerError.

Rows, unlike SHOW CREATE USER and SHOW GRANTS, belong to a snapshot. And a newer server stores them even if it lacks an
account's plugin or privilege, so that the account exists for the statements that the binlog has for it later.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from pymysql.constants import ER

from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.queries import Queries, read_pages

_DENIED: Final = (
    *(ER.ACCESS_DENIED_ERROR, ER.DBACCESS_DENIED_ERROR, ER.TABLEACCESS_DENIED_ERROR),
    *(ER.COLUMNACCESS_DENIED_ERROR, ER.SPECIFIC_ACCESS_DENIED_ERROR),
)

Row = Mapping[str, str | None]
"""The values of a row, by the names of its columns in lower case."""


class Account(NamedTuple):
    user: str
    host: str

    def __str__(self) -> str:
        return f"{self.user}@{self.host}" if self.host else self.user  # a role of MariaDB has no host


class GrantTable(NamedTuple):
    name: str
    user: str = "user"  # the columns that name the account to which a row belongs
    host: str = "host"

    def account_of(self, row: Row) -> Account:
        return Account(str(row[self.user]), str(row[self.host]))


GRANT_TABLES: Final = (
    *map(GrantTable, ("global_priv", "user", "global_grants", "db", "tables_priv", "columns_priv", "procs_priv")),
    *map(GrantTable, ("proxies_priv", "roles_mapping", "default_roles", "password_history")),
    GrantTable("role_edges", "to_user", "to_host"),
)

AccountRows = Mapping[GrantTable, Sequence[Row]]
"""The rows of each grant table. The first table has one row for each account."""


def list_grant_tables(server: Queries) -> list[GrantTable]:
    """Return the server's grant tables. Since MariaDB 10.4, mysql.user is none, but a view."""
    tables = {name for name, kind in server.query("SHOW FULL TABLES FROM mysql") if kind != "VIEW"}
    return [table for table in GRANT_TABLES if table.name in tables]


def can_read_accounts(server: Queries) -> bool:
    """Return whether the session may read all grant tables. A provider may hide them in spite of SELECT on *.*."""
    try:
        tables = list_grant_tables(server)
        for name in {"user", *(table.name for table in tables)}:
            server.query(f"SELECT * FROM mysql.{name} LIMIT 0")
    except (QueryError, Refused) as error:
        if error.code not in _DENIED:
            raise
        return False
    return True


def read_account_rows(server: Queries) -> AccountRows:
    return {
        table: [
            {column.lower(): value for column, value in row.items()}
            for row in read_pages(server, f"SELECT * FROM mysql.{table.name}")
        ]
        for table in list_grant_tables(server)
    }


def read_visible_users(server: Queries) -> list[str]:
    """Return the users that show without the grant tables: those that are connected, and the definers of objects."""
    users = {str(user) for (user,) in server.query("SELECT DISTINCT USER FROM information_schema.PROCESSLIST")}
    for table, schema in (("VIEWS", "TABLE"), ("ROUTINES", "ROUTINE"), ("TRIGGERS", "TRIGGER"), ("EVENTS", "EVENT")):
        where = f"{schema}_SCHEMA NOT IN ('mysql', 'sys')"
        definers = server.query(f"SELECT DISTINCT DEFINER FROM information_schema.{table} WHERE {where}")
        users |= {str(definer).rpartition("@")[0] for (definer,) in definers}
    return sorted(users - {"", "event_scheduler", "system user", "unauthenticated user"})
