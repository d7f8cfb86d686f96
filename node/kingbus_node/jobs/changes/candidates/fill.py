"""Fills a listed server that is empty, with nobody to ask. The operator runs this for ``failover.autoFill``.

Unlike ``candidates add``, it changes none of the cluster's settings, never deletes or attaches existing data, and sends
the administrator's password only to servers to which the nodes would send theirs.
"""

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
from kingbus_node.jobs.copies.logins import external_source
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
    donor: Address | None = None  # in a standby: the server to copy in place of the source
    donor_login: Path | None = None  # a directory like `login`, if the login for the source does not work there


def fill_empty_server(context: JobContext, request: FillRequest) -> AddReplicaResult:
    """Fill an empty server, or continue an interrupted fill. Raises what `NewReplica` does, and AdminError."""
    server = request.server
    account = request.account
    login = _verifying_login(request)
    primary = context.client.primary()
    # The source is not open if it is fenced, read-only or unreachable. That of a standby never is.
    if not (primary.open or external_source(context.client)) or primary.promotion is not None:
        raise OperationError(f"the source {primary.server} takes no writes, so it is not copied now", Reason.BUSY)
    cluster = read_cluster(context.client, [] if request.service is None else [request.service])
    with closing(DbaSession(login, server, context.observer, job=Job.FILL)) as session:
        session.lock()
        _refuse_data(session)

        def check(options: FillOptions) -> None:
            NewReplica(context, session, cluster, options).check(account)

        def finish() -> None:
            set_up_node_accounts(session, request.settings, cluster.source_kind.account_host)

        last_resort = _copy_of_donor(request) if cluster.has_external_source else None
        options = backup_or_source(context, server, FillOptions(), check, last_resort)
        replica = NewReplica(context, session, cluster, options)
        report = replica.add(account, finish)
        return AddReplicaResult(report, replica.lag)


def _copy_of_donor(request: FillRequest) -> FillOptions | None:
    """Return the options that copy the request's donor, with the TLS settings for the external source."""
    if request.donor is None:
        return None
    if request.donor_login is None:
        return FillOptions(donor=request.donor)
    login = _login_from(request.donor_login, request.settings.for_external_source())
    return FillOptions(donor=request.donor, donor_login=login)


def _verifying_login(request: FillRequest) -> Login:
    """Return the administrator's login, with the nodes' TLS settings. Refuse a server that is unlisted, or whose
    identity those settings cannot verify.
    """
    settings = request.settings.for_listed_servers()
    if request.server not in settings.servers:
        raise OperationError(
            f"{request.server} is not listed in source.failover",
            Reason.SETTINGS,
            advice="Only the candidates and read replicas listed there are filled automatically",
        )
    # A pinned key is not enough: a server can accept a login without proving that it has the key.
    # `for_listed_servers` has turned this setting on if TLS verifies the server's name.
    if not settings.get_public_key:
        raise OperationError(
            f"the identity of {request.server} cannot be verified",
            Reason.SETTINGS,
            advice="Give the servers certificates from a CA, and set source.tls.mode to VerifyIdentity",
        )
    return _login_from(request.login, settings)


def _login_from(directory: Path, settings: SourceSettings) -> Login:
    own = {"user_file": directory / "username", "password_file": directory / "password"}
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
