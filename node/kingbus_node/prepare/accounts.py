"""The cluster's accounts on a server.

They are created on each server separately, outside its binlog. So a candidate gets no errant transaction, a privilege
that only one release knows stops no replica, no binlog holds a password, and nothing waits for semi-sync.
"""

from __future__ import annotations

import secrets
import string
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from pymysql.constants import ER

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import Disconnected, QueryError, Refused
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.managed.requirements import OPTIONAL_GRANT
from kingbus_node.util.text_files import password_hint
from kingbus_node.wire.auth import native_hash

_LENGTH: Final = 28
_CLASSES: Final = (string.ascii_lowercase, string.ascii_uppercase, string.digits, "-_.")
_POLICY_PREFIXES: Final = ("validate_password", "simple_password_check")
_MARIADB_VALIDATORS: Final = ("simple_password_check", "cracklib_password_check", "password_reuse_check")
_FENCED: Final = (3032, ER.NEW_ABORTING_CONNECTION)
"""ER_SERVER_OFFLINE_MODE, and a failed init_connect. Both come after the password was accepted."""


@dataclass(frozen=True, slots=True)
class Account:
    """An account that the nodes use. `is_new`: its password was just generated, and is not in `file` yet."""

    user: str
    password: bytes = field(repr=False)
    file: Path
    is_new: bool
    reads: bool = False  # it reads the binlog
    manages: bool = False  # it fences and promotes servers


def generate_password(servers: Iterable[Mapping[str, str]]) -> bytes:
    """Return a random password that the validation plugins of servers with these variables accept."""
    length, each = _LENGTH, 2
    for name, value in (item for variables in servers for item in variables.items()):
        if name.startswith(_POLICY_PREFIXES) and value.isdigit():
            if name.endswith("length"):
                length = max(length, int(value))
            elif not name.endswith("percentage"):
                each = max(each, int(value))
    characters = [secrets.choice(kind) for kind in _CLASSES for _ in range(each)]
    characters += [secrets.choice(string.ascii_letters + string.digits) for _ in range(length - 1 - len(characters))]
    secrets.SystemRandom().shuffle(characters)
    return (secrets.choice(string.ascii_letters) + "".join(characters)).encode()  # a dash would look like an option


def account_statements(
    session: DbaSession, variables: Mapping[str, str], account: Account, *, failover: bool
) -> list[str]:
    """Return the statements that create the account or complete its privileges. Raises OperationError if it exists
    with another password, or if the DBA's account could not run them.
    """
    _refuse_anonymous_account(session, account)
    host = _existing_host(session, account)
    name = f"{quote(account.user)}@{quote(host or '%')}"
    granted = frozenset() if host is None else read_grants(session.connection, name).global_privileges
    missing = [one for one in dict.fromkeys(_privileges(session, account, failover=failover)) if one not in granted]
    if "ALL PRIVILEGES" in granted:
        return []
    statements = []
    if host is None:
        if hint := password_hint(account.password):
            raise OperationError(
                f"the password in {account.file} {hint}. Correct it, or delete the file to get a new one",
                Reason.ACCOUNT,
            )
        identified = _identified_by(session, variables, account.password)
        statements.append(f"CREATE USER {name} {identified} PASSWORD EXPIRE NEVER")
    if missing:
        statements.append(f"GRANT {', '.join(missing)} ON *.* TO {name}")
    if account.manages and not session.is_mariadb and "SELECT" not in granted:
        rows = () if host is None else session.connection.query(f"SHOW GRANTS FOR {name}")
        if not any(str(grant).replace("`", "").startswith(f"GRANT {OPTIONAL_GRANT} ") for (grant,) in rows):
            statements.append(f"GRANT {OPTIONAL_GRANT} TO {name}")
    if statements:
        _check_may_grant(session, missing)
    return statements


def _privileges(session: DbaSession, account: Account, *, failover: bool) -> Iterator[str]:
    """Yield the account's global privileges, as SHOW GRANTS names them."""
    if account.reads:
        yield "REPLICATION SLAVE"
        yield "BINLOG MONITOR" if session.is_mariadb and session.version >= (10, 5, 2) else "REPLICATION CLIENT"
        if failover:
            yield session.dialect.fence_privilege
    if account.manages:
        yield from session.dialect.admin_privileges


def _existing_host(session: DbaSession, account: Account) -> str | None:
    """Return the host part of the account, or None if it does not exist. Raises OperationError for another password."""
    hosts = session.connection.query(f"SELECT Host FROM mysql.user WHERE User = {quote(account.user)}")
    if not hosts:
        return None
    problem = f"{account.file} does not exist"
    if not account.is_new:
        try:
            login = replace(session.login, user=account.user, password=account.password, origin="")
            with closing(login.connect(session.address)) as connection:
                return str(connection.query("SELECT CURRENT_USER()")[0][0]).rpartition("@")[2]
        except (Refused, QueryError, Disconnected) as error:
            if getattr(error, "code", None) in _FENCED and len(hosts) == 1:
                return str(hosts[0][0])
            if not isinstance(error, Refused):
                raise
            hint = password_hint(account.password)
            problem = f"the password in {account.file}{f', which {hint},' if hint else ''} does not work ({error})"
    raise OperationError(
        f"{session.address} already has an account {account.user}, and {problem}. Put the account's password into that "
        "file, or choose another name with --user or --admin-user",
        Reason.ACCOUNT,
    )


def _refuse_anonymous_account(session: DbaSession, account: Account) -> None:
    """Refuse an account without a name for this machine, which the server would prefer to one for any host."""
    host = session.value("SELECT USER()").rpartition("@")[2]
    users = session.connection.query(f"SELECT User FROM mysql.user WHERE Host = {quote(host)}")
    if ("",) in users and (account.user,) not in users:
        raise OperationError(
            f"{session.address} has an anonymous account, which would keep {account.user} from logging in from this "
            f"machine. Run there: SET sql_log_bin = 0; DROP USER ''@{quote(host)}",
            Reason.ACCOUNT,
        )


def _identified_by(session: DbaSession, variables: Mapping[str, str], password: bytes) -> str:
    """Return the clause that sets a password. MariaDB often has no TLS, so it gets a hash unless it insists."""
    validates = any(name.startswith(_MARIADB_VALIDATORS) for name in variables)
    if session.is_mariadb and not (validates and variables.get("strict_password_validation") == "ON"):
        digest = native_hash(password).hex().upper()
        return f"IDENTIFIED BY PASSWORD {quote(session.secret(f'*{digest}', 'hash'))}"
    return f"IDENTIFIED BY {quote(session.secret(password.decode(errors='surrogateescape')))}"


def _check_may_grant(session: DbaSession, privileges: Iterable[str]) -> None:
    held = read_grants(session.connection).global_privileges
    lacking = [] if "ALL PRIVILEGES" in held else [name for name in ("CREATE USER", *privileges) if name not in held]
    grants = (str(grant) for (grant,) in session.connection.query("SHOW GRANTS"))
    if not any(" ON *.* TO " in grant and " WITH GRANT OPTION" in grant for grant in grants):
        lacking.append("GRANT OPTION")
    if lacking:
        raise OperationError(
            f"{session.login.user} lacks {', '.join(lacking)} on {session.address}, and so cannot create the accounts. "
            "Use an account with all privileges",
            Reason.PRIVILEGES,
        )
