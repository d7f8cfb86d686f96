"""Keeps the accounts that belong to a server's machine, while a copy replaces all others. Functions raise ServerError.

Packages and container images create such accounts for probes and maintenance scripts, each with a password that only
that machine has. So an account is kept if it can log in only from the server's own host, and has a password or another
way to authenticate. It is kept with its privileges, but without its roles. The accounts of a standby cluster are kept
too: see `dbserver.standby_accounts`.
"""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.dbserver.dba.databases import has_table
from kingbus_node.dbserver.dba.grant_tables import may_reach_data
from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.executor import Executor
from kingbus_node.dbserver.queries import Queries
from kingbus_node.dbserver.standby_accounts import STANDBY_HOST

_KEPT: Final = "mysql.kingbus_kept_accounts"
"""Outlives the command, so that later comparisons allow for these accounts."""
FORGET_KEPT: Final = f"DROP TABLE IF EXISTS {_KEPT}"

LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
_PRIVILEGE_TABLES: Final = ("global_grants", "db", "tables_priv", "columns_priv", "procs_priv")
_PASSWORD_PLUGINS: Final = (
    "",
    "mysql_native_password",
    "mysql_old_password",
    "caching_sha2_password",
    "sha256_password",
)

_Row = Mapping[str, str | None]


@dataclass(frozen=True, slots=True)
class OwnAccount:
    """An account, and its rows in each grant table. They hold its password hash. The field names are stored."""

    user: str
    host: str
    rows: Mapping[str, Sequence[Mapping[str, str | None]]] = field(repr=False)

    def __str__(self) -> str:
        return f"{quote(self.user)}@{quote(self.host)}"


def read_own_accounts(server: Queries, administrators: Collection[str], *, has_copy: bool) -> list[OwnAccount]:
    """Return the accounts to keep.

    :param administrators: the users that the command logs in as. They are not kept, so that they become the source's
    :param has_copy: the server is being rebuilt, and has the source's accounts of an earlier time. Some of those may
        have been dropped since, so an account is kept only if it was kept before, or has no access to data
    """
    main = _account_table(server)
    if not has_table(server, f"mysql.{main}"):  # a load was interrupted
        return []
    tables = [main, *(name for name in _PRIVILEGE_TABLES if has_table(server, f"mysql.{name}"))]
    kept_before = kept_accounts(server)
    found = []
    hosts = ", ".join(map(quote, (*LOCAL_HOSTS, STANDBY_HOST)))
    for row in server.table(f"SELECT * FROM mysql.{main} WHERE Host IN ({hosts}) AND User <> ''"):
        user = str(row["User"])
        host = str(row["Host"])
        if host != STANDBY_HOST:
            if user in administrators or not _authenticates(row):
                continue
            if has_copy and (user, host) not in kept_before and may_reach_data(server, user, host):
                continue
        found.append(OwnAccount(user, host, {table: _read_rows(server, table, user, host) for table in tables}))
    return found


def read_login_account(server: Queries) -> OwnAccount:
    """Return the session's own account, whatever its host."""
    user, _, host = server.value("SELECT CURRENT_USER()").rpartition("@")
    tables = [name for name in (_account_table(server), *_PRIVILEGE_TABLES) if has_table(server, f"mysql.{name}")]
    return OwnAccount(user, host, {table: _read_rows(server, table, user, host) for table in tables})


def put_back_accounts(
    server: Executor, accounts: Sequence[OwnAccount], administrator: OwnAccount | None = None
) -> list[OwnAccount]:
    """Write those accounts into the grant tables that the copy lacks, or has with another password, and return them.
    They take effect with the copy's own. The `administrator` is also written if the copy's has other privileges.
    """
    kept = [account for account in accounts if not _has_same_login(server, account)]
    # It is given for the copy of a cloud provider's server, whose accounts may include no administrator.
    if administrator is not None and administrator not in kept and not _is_in_tables(server, administrator):
        kept.append(administrator)
    if kept:
        server.run(
            *_recording([(account.user, account.host) for account in kept]),
            *(statement for account in kept for statement in _writes(server, account)),
        )
    return kept


def record_kept(server: Executor, accounts: Collection[tuple[str, str]]) -> None:
    """Record the user and host of some accounts that are not as in the copy's original."""
    server.run(*_recording(accounts))


def _recording(accounts: Collection[tuple[str, str]]) -> Iterator[str]:
    yield (
        f"CREATE TABLE IF NOT EXISTS {_KEPT} (user VARCHAR(128), host VARCHAR(255), PRIMARY KEY (user, host)) "
        "ENGINE = InnoDB CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"
    )
    yield f"REPLACE INTO {_KEPT} VALUES {', '.join(f'({quote(user)}, {quote(host)})' for user, host in accounts)}"


def kept_accounts(server: Queries) -> set[tuple[str, str]]:
    """Return the user and host of each account that this server, or the one that it was copied from, has kept."""
    rows = server.query(f"SELECT user, host FROM {_KEPT}") if has_table(server, _KEPT) else ()
    return {(str(user), str(host)) for user, host in rows}


def _account_table(server: Queries) -> str:
    """Return the table in the database mysql that has the accounts: global_priv since MariaDB 10.4, or else user."""
    return "global_priv" if has_table(server, "mysql.global_priv") else "user"


def _read_rows(server: Queries, table: str, user: str, host: str) -> Sequence[_Row]:
    return server.table(f"SELECT * FROM mysql.{table} WHERE User = {quote(user)} AND Host = {quote(host)}")


def _attributes(row: _Row) -> Mapping[str, object]:
    """Return the attributes of an account's row. mysql.global_priv has them as JSON."""
    column = next((name for name in row if name.lower() == "priv"), None)
    return row if column is None else dict(json.loads(row[column] or "{}"))


def credentials(row: _Row) -> tuple[object, ...]:
    """Return an account's authentication plugin, its password hash, and MariaDB's further ways to log in."""
    attributes = _attributes(row)
    # Before 10.4, MariaDB may have the hash in the column Password.
    secret = attributes.get("authentication_string") or attributes.get("Password")
    return attributes.get("plugin") or "", secret, attributes.get("auth_or")


def _authenticates(row: _Row) -> bool:
    """Return whether an account can log in, and not without any proof. The server's built-in ones are locked."""
    plugin, secret, _ = credentials(row)
    is_locked = _attributes(row).get("account_locked") in ("Y", True)
    return not is_locked and (bool(secret) or plugin not in _PASSWORD_PLUGINS)


def _has_same_login(server: Queries, account: OwnAccount) -> bool:
    """Return whether the server has the account with the same plugin and password."""
    table = _account_table(server)
    copied = _read_rows(server, table, account.user, account.host)
    return list(map(credentials, copied)) == list(map(credentials, account.rows.get(table, ())))


def _is_in_tables(server: Queries, account: OwnAccount) -> bool:
    """Return whether the server's grant tables have exactly the account's rows, and so also its privileges."""
    return all(
        has_table(server, f"mysql.{table}")
        and list(_read_rows(server, table, account.user, account.host)) == list(rows)
        for table, rows in account.rows.items()
    )


def _writes(server: Queries, account: OwnAccount) -> Iterator[str]:
    """Yield the statements that write the account's rows into the server's grant tables."""
    for table, rows in account.rows.items():
        if not rows:
            continue
        # The copy's tables may be those of an older series.
        columns = {str(name).lower() for name, *_ in server.query(f"SHOW COLUMNS FROM mysql.{table}")}
        for row in rows:
            values = ", ".join(
                f"{quote_name(name)} = {'NULL' if value is None else quote(value)}"
                for name, value in row.items()
                if name.lower() in columns
            )
            yield f"REPLACE INTO mysql.{table} SET {values}"
