"""Puts the accounts of a standby's external source beside a server's own, and names those that do not work there.

The server keeps its grant tables, which may be those of a newer version, and its own accounts never leave them. So no
interruption can lock Kingbus out. Functions raise ServerError.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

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
from kingbus_node.dbserver.queries import Queries
from kingbus_node.dbserver.standby_accounts import STANDBY_HOST
from kingbus_node.jobs.copies.own_accounts import OwnAccount, credentials, record_kept
from kingbus_node.jobs.copies.plugins import loaded_plugins
from kingbus_node.util.listing import list_some

_UNCOPIED: Final = "mysql.kingbus_uncopied_accounts"
"""Outlives the command, and is copied with the server, because only the fill has seen both sides."""
FORGET_UNCOPIED: Final = f"DROP TABLE IF EXISTS {_UNCOPIED}"

_ANY_CLIENT: Final = ("%", STANDBY_HOST)
_NATIVE: Final = "mysql_native_password"
_PORTABLE: Final = "caching_sha2_password"
_NO_PASSWORD_FITS: Final = "$A$005$" + "*" * 63  # it has the form of a hash, but no digest has that character
_ROWS_AT_ONCE: Final = 200
_MOST_NAMED: Final = 50
_LONGEST_ENTRY: Final = 500


@dataclass(frozen=True, slots=True)
class ExternalAccounts:
    """The accounts at a dump's snapshot. If the login cannot read them, there are no `rows`, but `visible_users`."""

    rows: AccountRows
    visible_users: Sequence[str] = ()


class _Entry(NamedTuple):
    """A row of the record of the accounts that were not copied as they are."""

    account: str
    reason: str
    awaits_password: bool = False  # it counts only until the account gets a password, or is dropped


def replace_accounts(session: DbaSession, source: ExternalAccounts, own: Sequence[OwnAccount]) -> set[Account]:
    """Replace all accounts in the grant tables but the server's `own`. Return those that it has kept.

    The accounts take effect with the next flush. Comparisons allow for all that are not as on the source.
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
    not_copied = kept | left_out | stand_ins.keys() | built_in
    portable = {one: row for one, row in _with_loaded_plugins(session, logins).items() if one not in not_copied}
    separate = kept | left_out | stand_ins.keys() | portable.keys()

    names = ", ".join(f"({quote(user)}, {quote(host)})" for user, host in sorted(kept | built_in))
    for table in list_grant_tables(session):
        rows = [row for row in source.rows.get(table, ()) if table.account_of(row) not in not_copied]
        if table.name == "user":
            rows = [portable.get(table.account_of(row), row) for row in rows]
        session.run(f"DELETE FROM mysql.{table.name} WHERE ({table.user}, {table.host}) NOT IN ({names})")
        _insert(session, table, rows)
        for account, original in stand_ins.items():
            originals = (row for row in present[table] if table.account_of(row) == original)
            _insert(session, table, [{**row, table.host: account.host} for row in originals])
    record_kept(session, separate)

    def is_lost(account: Account) -> bool:
        is_same = account in own_logins and credentials(own_logins[account]) == credentials(logins[account])
        return account.host != STANDBY_HOST and not is_same

    replaced = filter(is_lost, (kept | stand_ins.keys()) & logins.keys())
    entries = [
        *(_Entry(str(one), "the server keeps its own") for one in replaced),
        *(_Entry(str(one), "anonymous") for one in left_out if not one.user),
        *(
            _Entry(str(one), _lacks_plugin(str(logins[one]["plugin"])), awaits_password=True)
            for one, row in portable.items()
            if row["account_locked"] != "Y" and not is_provider_account(one.user)
        ),
    ]
    if not source.rows:
        users = list_some([user for user in source.visible_users if not is_provider_account(user)], 10)
        entries.append(_Entry("all accounts", f"mysql.user cannot be read; in use are at least {users}"))
    _record_uncopied(session, entries)
    return kept


def has_external_accounts(server: Queries) -> bool:
    """Return whether the server, or the one that it was copied from, has got its accounts from `replace_accounts`."""
    return has_table(server, _UNCOPIED)


def uncopied_accounts(session: DbaSession) -> list[str]:
    """Return the source's accounts that a server lacks, or that do not work as on the source, each with the reason."""
    rows = read_account_rows(session)
    waiting = {str(one) for one, row in _logins(rows).items() if credentials(row)[1] == _NO_PASSWORD_FITS}
    query = f"SELECT account, reason, awaits_password FROM {_UNCOPIED}"
    stored = session.query(query) if has_external_accounts(session) else ()
    reasons = {str(account): str(reason) for account, reason, awaits in stored if awaits == "0" or account in waiting}
    for account, reason in _find_unusable(session, rows):
        if not is_provider_account(account.user):
            reasons.setdefault(str(account), reason)
    entries = [f"{account} ({reason})" for account, reason in sorted(reasons.items())]
    more = [f"{len(entries) - _MOST_NAMED} more"] if len(entries) > _MOST_NAMED else []
    return [entry[:_LONGEST_ENTRY] for entry in entries[:_MOST_NAMED]] + more


def _find_unusable(session: DbaSession, rows: AccountRows) -> Iterator[tuple[Account, str]]:
    """Yield the accounts that the server has, but that cannot log in or lack a privilege; the gravest reason first."""
    logins = _logins(rows)
    loaded = {name.lower() for name in loaded_plugins(session)}
    for account, row in logins.items():
        if account.host == "%" and Account(account.user, STANDBY_HOST) in logins:
            yield account, "the cluster's own account of this name takes precedence"
        plugin = str(credentials(row)[0])
        # Roles and other locked accounts never log in.
        if plugin and plugin.lower() not in loaded and row.get("account_locked") != "Y":
            yield account, _lacks_plugin(plugin)
    grants = GrantTable("global_grants")
    for row in rows.get(grants, ()):
        account = grants.account_of(row)
        is_own = account.host == STANDBY_HOST or account.user in BUILT_IN_USERS
        if row["priv"] == "SET_USER_ID" and session.dialect.series >= (8, 2) and not is_own:
            yield account, "logs in, but needs SET_ANY_DEFINER in place of SET_USER_ID"


def _lacks_plugin(plugin: str) -> str:
    return f"uses {plugin}, which the server has not loaded"


def _with_loaded_plugins(session: DbaSession, logins: Mapping[Account, Row]) -> dict[Account, Row]:
    """Return new rows for the accounts whose plugin a MySQL server lacks. It would refuse even a GRANT for those, and
    so stop its applier. They cannot log in until the source gives them a password with another plugin.
    """
    if session.dialect.is_mariadb:
        return {}
    loaded = {name.lower() for name in loaded_plugins(session)}
    found: dict[Account, Row] = {}
    for account, row in logins.items():
        if str(row["plugin"]).lower() not in loaded:
            needs_no_password = row["plugin"] == _NATIVE and not row["authentication_string"]  # such as a role
            secret = "" if needs_no_password else _NO_PASSWORD_FITS
            found[account] = {**row, "plugin": _PORTABLE, "authentication_string": secret}
    return found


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


def _record_uncopied(session: DbaSession, entries: Sequence[_Entry]) -> None:
    session.run(
        f"CREATE TABLE IF NOT EXISTS {_UNCOPIED} (account VARCHAR(400) PRIMARY KEY, reason TEXT, awaits_password BOOL) "
        "ENGINE = InnoDB CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"
    )
    if entries:
        values = ", ".join(f"({quote(one.account)}, {quote(one.reason)}, {one.awaits_password})" for one in entries)
        session.run(f"REPLACE INTO {_UNCOPIED} VALUES {values}")
