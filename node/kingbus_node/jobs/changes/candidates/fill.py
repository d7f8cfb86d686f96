"""Fills a listed server that is empty, with nobody to ask. The operator runs this for ``failover.autoFill``.

Unlike ``candidates add``, it changes none of the cluster's settings, never deletes or attaches existing data, and sends
the administrator's password only to servers to which the nodes would send theirs.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.dba.databases import is_empty, list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.markers import replace_command
from kingbus_node.jobs.changes.node_accounts import set_up_node_accounts
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.add import AddReplicaResult, backup_or_source
from kingbus_node.jobs.copies.attach import ReplicationAccount
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.journal import Command, unfinished_command, unfinished_error
from kingbus_node.jobs.copies.physical_copy import is_being_attached
from kingbus_node.jobs.copies.replica import NewReplica
from kingbus_node.jobs.copies.roles import Use, refuse_if_in_use
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message


@dataclass(frozen=True, slots=True)
class FillRequest:
    server: Address
    settings: SourceSettings  # the nodes'
    login: Path  # a directory with the administrator's `username` and `password`
    account: ReplicationAccount
    service: Address | None = None  # where the replica connects, instead of one of the nodes


def fill_empty_server(context: JobContext, request: FillRequest) -> AddReplicaResult:
    """Fill an empty server, or continue an interrupted fill. Raises what `NewReplica` does, and AdminError."""
    server = request.server
    account = request.account
    login = _verifying_login(request)
    primary = context.client.primary()
    # The source is not open if it is fenced, read-only or unreachable.
    if not primary.open or primary.promotion is not None:
        raise OperationError(f"the source {primary.server} takes no writes, so it is not copied now", Reason.BUSY)
    cluster = read_cluster(context.client, [] if request.service is None else [request.service])
    with closing(DbaSession(login, server, context.observer, job=Job.FILL)) as session:
        session.lock()
        _refuse_data(session)

        def check(options: FillOptions) -> None:
            NewReplica(context, session, cluster, options).check(account)

        replica = NewReplica(context, session, cluster, backup_or_source(context, server, FillOptions(), check))
        report = replica.add(account, finish=lambda: set_up_node_accounts(session, request.settings))
        return AddReplicaResult(report, replica.lag)


def _verifying_login(request: FillRequest) -> Login:
    """Return the administrator's login, with the nodes' TLS settings. Refuse a server that is unlisted, or whose
    identity those settings cannot verify.
    """
    settings = request.settings.for_listed_servers()
    files = request.login
    if request.server not in settings.servers:
        raise OperationError(
            f"{request.server} is not listed in source.failover. Only the candidates and read replicas listed there "
            "are filled automatically",
            Reason.SETTINGS,
        )
    # A pinned key is not enough: a server can accept a login without proving that it has the key.
    # `for_listed_servers` has turned this setting on if TLS verifies the server's name.
    if not settings.get_public_key:
        raise OperationError(
            f"the identity of {request.server} cannot be verified. Give the servers certificates from a CA, and set "
            "source.tls.mode to VerifyIdentity",
            Reason.SETTINGS,
        )
    own = {"user_file": files / "username", "password_file": files / "password"}
    return Login.of_node(settings.model_copy(update=own))


def _refuse_data(session: DbaSession) -> None:
    """Raise OperationError unless the server is empty, or has only what an interrupted fill has put there."""
    name = session.address
    command = unfinished_command(session)
    # An interrupted fill is continued, unless it was attaching data that the server already had.
    if command is Command.ADD and not is_being_attached(session):
        return
    if command is not None:  # that attachment, or an interrupted restore, rewind or rebuild
        raise unfinished_error(command, name, advice="Run it again")
    if not is_empty(session):
        raise OperationError(
            f"{name} has data, in {list_some(list_databases(session), 3)}, so it was not changed",
            Reason.NOT_EMPTY,
            advice=Message("To replace that data, run ", replace_command(name)),
        )
    # Refuse a source, a replica or a member of a group. A fence is allowed, because a candidate may start with one.
    refuse_if_in_use(session, session.variables(), (), Use.FENCED)
