"""Logs in to the source and the candidates, and refuses failover where a provider or a group has its own."""

import contextlib
import secrets
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.locks import get_lock
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.group import read_group
from kingbus_node.dbserver.facts.management import read_management
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text

_LOCK: Final = "kingbus_prepare"
_WITHOUT_FAILOVER: Final = "leave out --candidate and --failover, and source.failover in kingbus.yaml"


@contextlib.contextmanager
def naming(address: Address) -> Iterator[None]:
    """Turn a ServerError in the block into an OperationError that names the server."""
    try:
        yield
    except ServerError as error:
        raise OperationError(str(address), Reason.STATEMENT, cause=error) from error


@contextlib.contextmanager
def open_servers(
    addresses: Sequence[Address],
    login: Login,
    observer: Observer,
    *,
    failover: bool,
    logins: Mapping[Address, Login] | None = None,
) -> Iterator[list[ServerPlan]]:
    """Yield an empty plan for each server, which no other Kingbus command works on. `logins` replace `login` for
    some servers. Raises OperationError.
    """
    with contextlib.ExitStack() as stack:
        servers = []
        own_lock = f"{_LOCK}_{secrets.token_hex(8)}"
        for address in addresses:
            with naming(address):
                own_login = logins.get(address, login) if logins else login
                with first_login():
                    session = _log_in(own_login, address, observer, failover=failover)
                stack.callback(session.close)
                _lock(session, own_lock)
                server = ServerPlan(session)
            if failover and server.group is not None:
                raise OperationError(
                    f"{address} is a member of {server.group.kind}, which chooses its primary itself, so Kingbus must "
                    "not manage its failover. Nothing was changed. The cluster follows a group without failover",
                    Reason.IN_USE,
                    advice=_WITHOUT_FAILOVER,
                )
            servers.append(server)
        yield servers


def refuse_second_name(server: ServerPlan, listed: Sequence[Address], login: Login) -> None:
    """Refuse a new candidate that is one of the `listed` servers: under two names, it could be promoted under neither.

    A listed server that is down, or does not know `login`, is skipped. Raises OperationError.
    """
    for address in listed:
        is_same = False
        with contextlib.suppress(ServerError), contextlib.closing(login.connect(address)) as connection:
            is_same = has_same_server(server, connection)
        if is_same:
            raise OperationError(
                f"{server.address} is already listed as {address}. Nothing was changed",
                Reason.IN_USE,
                advice=f"Use the name {address}",
            )


def has_same_server(server: ServerPlan, connection: Queries) -> bool:
    """Return whether a connection leads to this server. Raises OperationError, and ServerError for the `connection`.

    A lock tells them apart, because a new server may still have another's server_id.
    """
    own_lock = f"{_LOCK}_{secrets.token_hex(8)}"
    with naming(server.address):
        get_lock(server.session, own_lock, 0)
    return bool(connection.value(f"SELECT IS_USED_LOCK('{own_lock}')"))


def open_replica(address: Address, login: Login, observer: Observer, stack: contextlib.ExitStack) -> ServerPlan:
    """Return an empty plan for a server whose settings are to change. `stack` closes it. Raises OperationError."""
    with naming(address):
        with first_login():
            session = stack.enter_context(contextlib.closing(DbaSession(login, address, observer, job=Job.PREPARE)))
        return ServerPlan(session)


def _log_in(login: Login, address: Address, observer: Observer, *, failover: bool) -> DbaSession:
    """Open a session. If the account could never manage the server, as at a provider, advise leaving failover out."""
    try:
        return DbaSession(login, address, observer, job=Job.PREPARE if failover else Job.ATTACH)
    except OperationError as error:
        if not failover or error.reason is not Reason.PRIVILEGES:
            raise
        with contextlib.closing(login.connect(address)) as connection:
            management = read_management(connection)
        # The account may change settings and replication, so it lacks only other grants, which the error names.
        if management.may_manage:
            raise
        problem = f"failover changes a server's settings and replication, which {login.user} may not do on {address}"
        if management.provider is None:  # the DBA's own server, or that of a provider which Kingbus does not recognize
            advice: Text = Message(
                f"On a provider's server no account may, so {_WITHOUT_FAILOVER}. On your own server: ", error
            )
        else:
            advice = f"{management.provider} allows that to no account, and fails over by itself: {_WITHOUT_FAILOVER}"
        raise OperationError(f"{problem}. Nothing was changed", Reason.PRIVILEGES, advice=advice) from error


def _lock(session: DbaSession, own_lock: str) -> None:
    """Keep other commands away from the server, and refuse one that this run has already opened.

    Only this run uses `own_lock`, so a server that is named twice already has it taken.
    """
    is_new = get_lock(session, own_lock, 0)
    forbids_locks = is_new is None  # as a member of a Galera cluster may
    if forbids_locks and read_group(session) is not None:
        return  # a group has no candidates, and no other Kingbus command changes its members
    if is_new is False:
        raise OperationError(
            f"{session.address} is a server that was already named, perhaps under another address",
            Reason.IN_USE,
            advice="Name each server only once",
        )
    session.lock(name=_LOCK)
