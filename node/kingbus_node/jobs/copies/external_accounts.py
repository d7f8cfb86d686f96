"""Puts the accounts of a standby's external source beside a server's own, and names those that do not work there.

The server keeps its grant tables, which may be those of a newer version, and its own accounts never leave them. So no
interruption can lock Kingbus out. Functions raise ServerError.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.dba.account_rows import (
    Account,
    AccountRows,
    GrantTable,
    Row,
    list_grant_tables,
    read_account_rows,
)
from kingbus_node.dbserver.dba.databases import has_table
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.fingerprints.accounts import BUILT_IN_USERS
from kingbus_node.dbserver.provider_objects import is_provider_account
from kingbus_node.dbserver.standby_accounts import STANDBY_HOST
from kingbus_node.jobs.copies.own_accounts import OwnAccount, credentials, record_kept
from kingbus_node.jobs.copies.plugins import loaded_plugins
from kingbus_node.util.listing import list_some

_UNCOPIED: Final = "mysql.kingbus_uncopied_accounts"
"""Outlives the command, and is copied with the server, because only the fill has seen both sides."""
FORGET_UNCOPIED: Final = f"DROP TABLE IF EXISTS {_UNCOPIED}"

_ANY_CLIENT: Final = ("%", STANDBY_HOST)
_ROWS_AT_ONCE: Final = 200
_MOST_NAMED: Final = 50
_LONGEST_ENTRY: Final = 500


@dataclass(frozen=True, slots=True)
class ExternalAccounts:
    """The accounts at a dump's snapshot. If the login cannot read them, there are no `rows`, but `visible_users`."""

    rows: AccountRows
    visible_users: Sequence[str] = ()


def replace_accounts(session: DbaSession, source: ExternalAccounts, own: Sequence[OwnAccount]) -> set[Account]:
    """Replace all accounts in the grant tables but the server's `own`. Return those that are not as on the source.

    The accounts take effect with the next flush.
    """
    present = read_account_rows(session)
    own_logins = _logins(present)
    logins = _logins(source.rows)
    built_in = {Account(user, "localhost") for user in BUILT_IN_USERS}
    kept = {Account(one.user, one.host) for one in own} | _roles_of_login(session)
    kept |= {account for account in own_logins if account.host == STANDBY_HOST}
    # Those of another Kingbus cluster are in no binlog. An anonymous one would take precedence over all of ours.
    left_out = {one for one in logins if one.host == STANDBY_HOST or not (one.user or one.host == "%")} - kept
    stand_ins = _choose_stand_ins(logins.keys() - kept - left_out, kept)
    separate = kept | left_out | stand_ins.keys()

    names = ", ".join(f"({quote(user)}, {quote(host)})" for user, host in sorted(kept | built_in))
    for table in list_grant_tables(session):
        rows = [row for row in source.rows.get(table, ()) if table.account_of(row) not in separate | built_in]
        session.run(f"DELETE FROM mysql.{table.name} WHERE ({table.user}, {table.host}) NOT IN ({names})")
        _insert(session, table, rows)
        for account, original in stand_ins.items():
            originals = (row for row in present[table] if table.account_of(row) == original)
            _insert(session, table, [{**row, table.host: account.host} for row in originals])
    record_kept(session, separate)

    def is_lost(account: Account) -> bool:
        is_same = account in own_logins and credentials(own_logins[account]) == credentials(logins[account])
        return account.host != STANDBY_HOST and not is_same

    entries = [
        *(f"{one} (the server keeps its own)" for one in (kept | stand_ins.keys()) & logins.keys() if is_lost(one)),
        *(f"{one} (anonymous)" for one in left_out if not one.user),
    ]
    if not source.rows:
        users = list_some([user for user in source.visible_users if not is_provider_account(user)], 10)
        entries.append(f"all accounts (mysql.user cannot be read; in use are at least {users})")
    _record_uncopied(session, entries)
    return separate


def uncopied_accounts(session: DbaSession) -> list[str]:
    """Return the source's accounts that a server lacks, or that do not work as on the source, each with the reason."""
    stored = session.query(f"SELECT entry FROM {_UNCOPIED}") if has_table(session, _UNCOPIED) else ()
    entries = sorted(str(entry) for (entry,) in stored)
    named = {entry.rpartition(" (")[0] for entry in entries}
    for account, reason in _find_unusable(session):
        if str(account) not in named and not is_provider_account(account.user):
            named.add(str(account))
            entries.append(f"{account} ({reason})")
    more = [f"{len(entries) - _MOST_NAMED} more"] if len(entries) > _MOST_NAMED else []
    return [entry[:_LONGEST_ENTRY] for entry in entries[:_MOST_NAMED]] + more


def _find_unusable(session: DbaSession) -> Iterator[tuple[Account, str]]:
    """Yield the accounts that the server has, but that cannot log in or lack a privilege; the gravest reason first."""
    rows = read_account_rows(session)
    logins = dict(sorted(_logins(rows).items()))
    loaded = {name.lower() for name in loaded_plugins(session)}
    for account, row in logins.items():
        if account.host == "%" and Account(account.user, STANDBY_HOST) in logins:
            yield account, "the cluster's own account of this name takes precedence"
        plugin = str(credentials(row)[0])
        # Roles and other locked accounts never log in.
        if plugin and plugin.lower() not in loaded and row.get("account_locked") != "Y":
            yield account, f"uses {plugin}, which the server has not loaded"
    grants = GrantTable("global_grants")
    for row in rows.get(grants, ()):
        account = grants.account_of(row)
        is_own = account.host == STANDBY_HOST or account.user in BUILT_IN_USERS
        if row["priv"] == "SET_USER_ID" and session.dialect.series >= (8, 2) and not is_own:
            yield account, "has SET_USER_ID, which SET_ANY_DEFINER has replaced"


def _logins(rows: AccountRows) -> dict[Account, Row]:
    """Return each account's row in the table that has its password."""
    return {table.account_of(row): row for table in list(rows)[:1] for row in rows[table]}


def _roles_of_login(session: DbaSession) -> set[Account]:
    """Return the roles from which the session's account may have its privileges."""
    if session.dialect.is_mariadb:
        query = "SELECT ROLE_NAME, '' FROM information_schema.ENABLED_ROLES WHERE ROLE_NAME IS NOT NULL"
    else:
        query = "SELECT ROLE_NAME, ROLE_HOST FROM information_schema.APPLICABLE_ROLES"
    return {Account(str(name), str(host)) for name, host in session.query(query)}


def _choose_stand_ins(copied: Collection[Account], kept: Collection[Account]) -> dict[Account, Account]:
    """Return the copied accounts that would take precedence over an own one, each with that own account.

    With the source's password, root@'10.%' would lock out the clients of our root@'_%'. Without the account, a later
    ALTER USER would stop the applier. So it is created, but with the password and the privileges of ours.
    """
    own = {one.user: one for host in _ANY_CLIENT for one in kept if one.host == host}
    return {one: own[one.user] for one in copied if one.user in own and one.host not in ("%", "")}


def _insert(session: DbaSession, table: GrantTable, rows: Sequence[Row]) -> None:
    """Insert rows, whose times are in UTC. The columns that a later version has added get their defaults."""
    if not rows:
        return
    known = {str(name).lower() for name, *_ in session.query(f"SHOW COLUMNS FROM mysql.{table.name}")}
    columns = [name for name in rows[0] if name in known]
    for start in range(0, len(rows), _ROWS_AT_ONCE):
        values = (", ".join(_literal(row[name]) for name in columns) for row in rows[start : start + _ROWS_AT_ONCE])
        session.run(
            "SET SESSION time_zone = '+00:00'",
            f"REPLACE INTO mysql.{table.name} ({', '.join(map(quote_name, columns))}) VALUES ({'), ('.join(values)})",
            "SET SESSION time_zone = 'SYSTEM'",
        )


def _literal(value: str | None) -> str:
    if value is None:
        return "NULL"
    try:
        value.encode()
    except UnicodeEncodeError:  # a BLOB, such as a certificate's subject, need not be UTF-8
        return f"X'{value.encode(errors='surrogateescape').hex()}'"
    return quote(value)


def _record_uncopied(session: DbaSession, entries: Sequence[str]) -> None:
    if entries:
        values = ", ".join(f"({quote(entry[:_LONGEST_ENTRY])})" for entry in entries)
        session.run(
            f"CREATE TABLE IF NOT EXISTS {_UNCOPIED} (entry VARCHAR({_LONGEST_ENTRY}) PRIMARY KEY) ENGINE = InnoDB "
            "CHARACTER SET utf8mb4 COLLATE utf8mb4_bin",
            f"REPLACE INTO {_UNCOPIED} VALUES {values}",
        )
