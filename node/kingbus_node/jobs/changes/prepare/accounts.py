"""The cluster's accounts on a server.

With failover, they are created on each server separately, outside its binlog. So a candidate gets no errant
transaction, a privilege that only one release knows stops no replica, and nothing waits for semi-sync. For a cluster
without failover, see `shared_account`.
"""

import secrets
import string
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import replace
from typing import Final

from pymysql.constants import ER

from kingbus_node.dbserver.dba.credentials import insists_on_text
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.privileges import comparison_privileges, privilege_refusal, rewind_privileges
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import Dialect, quote
from kingbus_node.dbserver.errors import Disconnected, QueryError, Refused
from kingbus_node.dbserver.facts.grants import Grants, read_grants
from kingbus_node.dbserver.queries import Queries
from kingbus_node.dbserver.standby_accounts import STANDBY_HOST, own_hosts
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.cluster_files.files import NodeAccount
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.text_files import password_hint
from kingbus_node.wire.auth import native_hash

_LENGTH: Final = 28
_CLASSES: Final = (string.ascii_lowercase, string.ascii_uppercase, string.digits, "-_.")
_POLICY_PREFIXES: Final = ("validate_password", "simple_password_check")
_FENCED: Final = (3032, ER.NEW_ABORTING_CONNECTION)
"""ER_SERVER_OFFLINE_MODE, and a failed init_connect. Both come after the password was accepted."""


def generate_password(servers: Iterable[Mapping[str, str]]) -> bytes:
    """Return a random password that the validation plugins of servers with these variables accept."""
    length = _LENGTH
    each = 2  # characters of each class
    for name, value in (item for variables in servers for item in variables.items()):
        if name.startswith(_POLICY_PREFIXES) and value.isdigit():
            if name.endswith("length"):
                length = max(length, int(value))
            elif not name.endswith("percentage"):  # the other numbers are minimum counts, of digits for example
                each = max(each, int(value))
    characters = [secrets.choice(kind) for kind in _CLASSES for _ in range(each)]
    characters += [secrets.choice(string.ascii_letters + string.digits) for _ in range(length - 1 - len(characters))]
    secrets.SystemRandom().shuffle(characters)
    return (secrets.choice(string.ascii_letters) + "".join(characters)).encode()  # a dash would look like an option


def plan_accounts(
    server: ServerPlan,
    accounts: Iterable[NodeAccount],
    *,
    failover: bool,
    resets_passwords: bool = False,
    host: str = "%",
) -> dict[str, list[str]]:
    """Return the statements that create the accounts or complete their privileges, by the user that needs any.

    With `resets_passwords`, an account that has another password gets the nodes' one. Without it, that raises
    OperationError, as does a DBA's account that could not run the statements.

    New accounts get the `host`. With `STANDBY_HOST`, any other account of the same name is the external source's, and
    is left alone.
    """
    session = server.session
    planned: dict[str, list[str]] = {}
    to_grant: list[str] = []
    for account in accounts:
        outdated: str | None = None
        found: str | None = None
        grants = Grants(granted=(), revoked=())
        if host == STANDBY_HOST and host not in account_hosts(session, account.user):
            refuse_anonymous_account(session, account)
        # Callers reset passwords on a copy, which may have old ones, and on a server whose data will be replaced.
        elif resets_passwords and (outdated := _outdated_host(session, account)):
            found = outdated  # nothing is assumed about its privileges, so all are granted
        else:
            found, grants = find_account(session, account)
        name = f"{quote(account.user)}@{quote(found or host)}"
        statements = []
        if found is None:
            statements.append(create_user(server, account, name))
        elif outdated:
            statements.append(f"ALTER USER {name} {_password_clauses(server, account)}")
        if missing := grants.missing(dict.fromkeys(node_privileges(server.dialect, account, failover=failover))):
            statements.append(f"GRANT {', '.join(missing)} ON *.* TO {name}")
            to_grant += missing
        if statements:
            planned[account.user] = statements
    if planned:
        check_may_grant(session, to_grant)
    return planned


def find_account(session: DbaSession, account: NodeAccount) -> tuple[str | None, Grants]:
    """Return the account's host part, which is None if it does not exist, and its privileges. Raises OperationError if
    the nodes could not log in with it.
    """
    refuse_anonymous_account(session, account)
    if (host := _existing_host(session, account)) is None:
        return None, Grants(granted=(), revoked=())
    return host, read_grants(session, f"{quote(account.user)}@{quote(host)}")


def node_privileges(dialect: Dialect, account: NodeAccount, *, failover: bool) -> Iterator[str]:
    """Yield the account's global privileges, as SHOW GRANTS names them."""
    if account.reads:
        yield "REPLICATION SLAVE"
        yield dialect.binlog_monitor_privilege
        if failover:  # the nodes must be able to read the binlog of a fenced source
            yield dialect.fence_privilege
    if account.manages:
        yield from dialect.admin_privileges
        yield from comparison_privileges(dialect)
    if account.rewinds:
        yield from rewind_privileges(dialect)  # which include the one to purge
    elif account.purges and dialect.purge_privilege not in dialect.admin_privileges:
        yield dialect.purge_privilege


def create_user(
    server: ServerPlan, account: NodeAccount, name: str, *, is_logged: bool = False, requirement: str = ""
) -> str:
    """Return the statement that creates the account. If it `is_logged`, the binlog gets only a hash."""
    verb = "CREATE USER IF NOT EXISTS" if is_logged else "CREATE USER"
    return f"{verb} {name} {_password_clauses(server, account, is_logged=is_logged, requirement=requirement)}"


def _password_clauses(
    server: ServerPlan, account: NodeAccount, *, is_logged: bool = False, requirement: str = ""
) -> str:
    """Return the end of a CREATE USER or ALTER USER. `requirement` is a REQUIRE clause with a space before it."""
    if hint := password_hint(account.password):
        raise OperationError(
            f"the password in {account.file} {hint}",
            Reason.ACCOUNT,
            advice="Correct it, or delete the file to get a new one",
        )
    # MySQL logs a hash in place of the password. MariaDB logs the statement as it is, and often has no TLS, so it
    # gets a hash. Only one that validates passwords strictly gets the text, in a statement that is not logged.
    if server.dialect.takes_password_hash and (is_logged or not insists_on_text(server.variables)):
        digest = native_hash(account.password).hex().upper()
        password = f"PASSWORD {quote(server.session.secret(f'*{digest}', 'hash'))}"
    else:
        password = quote(server.session.secret(account.password.decode(errors="surrogateescape")))
    return f"IDENTIFIED BY {password}{requirement} PASSWORD EXPIRE NEVER"


def account_hosts(server: Queries, user: str) -> list[str]:
    """Return the hosts for which a server has an account of this name."""
    return [str(host) for (host,) in server.query(f"SELECT Host FROM mysql.user WHERE User = {quote(user)}")]


def cluster_host(server: Queries, user: str) -> str:
    """Return the host part for new accounts of a cluster that has this user on the server."""
    return STANDBY_HOST if STANDBY_HOST in account_hosts(server, user) else "%"


def _existing_host(session: DbaSession, account: NodeAccount) -> str | None:
    """Return the host part of the account, or None if it does not exist. Raises OperationError for another password."""
    if not (hosts := own_hosts(account_hosts(session, account.user))):
        return None
    problem: Text = f"{account.file} does not exist"
    # `is_new` means that the password was just generated, so an existing account cannot have it.
    if not account.is_new:
        try:
            login = replace(session.login, user=account.user, password=account.password, origin="")
            with closing(login.connect(session.address)) as connection:
                return str(connection.query("SELECT CURRENT_USER()")[0][0]).rpartition("@")[2]
        except (Refused, QueryError, Disconnected) as error:
            # A fenced server does not tell which account has matched, so that is known only if there is just one.
            if getattr(error, "code", None) in _FENCED and len(hosts) == 1:
                return hosts[0]
            if not isinstance(error, Refused):  # a lost connection or a failed query says nothing about the password
                raise
            hint = password_hint(account.password)
            oddity = f", which {hint}," if hint else ""
            problem = Message(f"the password in {account.file}{oddity} does not work (", error, ")")
    raise OperationError(
        Message(f"{session.address} already has an account {account.user}, and ", problem),
        Reason.ACCOUNT,
        advice="Put the account's password into that file, or choose another name with --user or --admin-user",
    )


def _outdated_host(session: DbaSession, account: NodeAccount) -> str | None:
    """Return the host part of the account, if it is the only one of its name, and has another password."""
    try:
        _existing_host(session, account)
    except OperationError as error:
        # The password does not work. With several accounts of that name, it is unknown which one to reset.
        if error.reason is Reason.ACCOUNT and len(hosts := own_hosts(account_hosts(session, account.user))) == 1:
            return hosts[0]
    return None


def refuse_anonymous_account(session: DbaSession, account: NodeAccount) -> None:
    """Refuse an account without a name for this machine, which the server would prefer to one for any host."""
    host = session.value("SELECT USER()").rpartition("@")[2]
    users = session.query(f"SELECT User FROM mysql.user WHERE Host = {quote(host)}")
    if ("",) in users and (account.user,) not in users:
        # With failover, accounts are changed on each server by itself. Otherwise they go through the binlog.
        drop = "SET sql_log_bin = 0; DROP USER" if session.job.changes_server else "DROP USER IF EXISTS"
        raise OperationError(
            f"{session.address} has an anonymous account, which would keep {account.user} from logging in from this "
            "machine",
            Reason.ACCOUNT,
            advice=f"Run there: {drop} ''@{quote(host)}",
        )


def missing_to_grant(session: DbaSession, privileges: Iterable[str]) -> list[str]:
    """Return what the DBA's account lacks to create accounts with these privileges."""
    missing = session.grants.missing(("CREATE USER", *privileges))
    return missing if session.grants.may_grant else [*missing, "GRANT OPTION"]


def check_may_grant(session: DbaSession, privileges: Iterable[str]) -> None:
    """Raise OperationError unless the DBA's account can create accounts with these privileges."""
    if missing := missing_to_grant(session, privileges):
        raise privilege_refusal(session.grants, session.login.user, session.address, session.job, missing)
