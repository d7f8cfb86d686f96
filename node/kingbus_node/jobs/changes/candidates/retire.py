"""The job ``kingbus candidates retire``.

The server is closed to writes while the files still list it, so a kill never leaves one that is open and unwatched.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass

from kingbus_node.api.client import AdminClient
from kingbus_node.api.failover import Candidate
from kingbus_node.dbserver.client.connection import read_user
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.managed.base import admin_settings
from kingbus_node.jobs.changes.candidates import retired_server
from kingbus_node.jobs.changes.prepare.running_cluster import RunningCluster, read_running_cluster
from kingbus_node.jobs.cluster_files.location import Deployment
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.roles import resolve
from kingbus_node.util.addresses import Address
from kingbus_node.util.suggestions import suggest


@dataclass(frozen=True, slots=True)
class RetireCandidateRequest:
    server: Address


@dataclass(frozen=True, slots=True)
class RetireCandidateResult:
    was_listed: bool
    is_replica: bool = False
    candidates: Sequence[Address] = ()  # those that remain
    work_left: Sequence[str] = ()  # if there is any, the nodes still watch the server, and the rest is unknown


def retire_candidate(context: JobContext, request: RetireCandidateRequest) -> RetireCandidateResult:
    """Remove a server from failover. Raises OperationError, ServerError, AdminError, ConfigError and OSError."""
    with context.cluster.change(context.client, context.observer) as deployment:
        return _retire(context, request.server, deployment)


def _retire(context: JobContext, server: Address, deployment: Deployment) -> RetireCandidateResult:
    client = context.client
    observer = context.observer
    files = deployment.files
    settings = files.config.source
    login = context.login
    is_on = settings.failover.mode != "off"
    if not is_on and server not in settings.failover.candidates:  # `failover off` leaves a server that is away listed
        raise OperationError(
            "the cluster has no failover, and so no candidates to retire. To remove an ordinary replica, disconnect "
            "it and run `kingbus replicas forget ID`"
        )
    polled = _check_role(client, server)
    is_listed = server in settings.servers or polled is not None
    users = list(dict.fromkeys((read_user(settings), read_user(admin_settings(settings)))))
    with contextlib.ExitStack() as stack:
        session = _log_in(server, login, observer, must_answer=polled is not None and polled.door is not None)
        cluster = read_running_cluster(client)
        is_alias = False
        if session is not None:
            stack.callback(session.close)
            if read_identity(session).name == cluster.view.source_identity.name:
                if not is_listed:
                    raise _is_source(server)
                session, is_alias = None, True  # only another name of the source, which must not be touched
            elif is_listed:
                session.lock_for_changes()  # from now on, it is not promoted
                _check_role(client, server)
                retired_server.close(session, cluster.view, users)
        elif is_listed:
            _warn_if_open(server, cluster, observer)
        if server in settings.servers:
            observer.step(f"Remove {server} from the cluster's settings")
            files.change_source(lambda section: retired_server.remove_server(section, server, cluster.view.source))
        # It has named the nodes that the user must restart.
        if deployment.apply() and _check_role(client, server) is not None:
            return RetireCandidateResult(is_listed, work_left=["Then run this command again."])
        if (cluster := read_running_cluster(client)).view.source == server:
            raise OperationError(
                f"{server} has become the source meanwhile. To finish retiring it, promote another server with "
                "`kingbus source promote`"
            )
        is_replica = session is not None and retired_server.is_replica(session, cluster.view)
        if session is not None and is_replica:
            retired_server.release_replica(session)
        else:
            _release_binlogs(client, server, session, cluster, observer)
        if session is not None or (is_listed and not is_alias):
            for note in retired_server.describe_leftovers(server, session, users, files.directory):
                observer.note(note)
    left = files.config.source
    others = [one for one in left.servers if one not in (cluster.view.source, *left.failover.read_replicas)]
    if is_on and not others:
        observer.note(
            f"Warning: no candidate is left, so {cluster.view.source} is not protected, and its commits still wait for "
            "the cluster. Run `kingbus candidates add`, or `kingbus failover off`."
        )
    return RetireCandidateResult(is_listed, is_replica, others)


def _check_role(client: AdminClient, server: Address) -> Candidate | None:
    """Refuse a server that is, or is needed as, the source. Return the leader's view of it, or None."""
    primary = client.primary()
    source = primary.server
    if source == str(server):
        raise _is_source(server)
    if primary.promotion:
        raise OperationError(f"a promotion is running ({primary.promotion}). Wait for it", Reason.BUSY)
    if primary.open is None and [one.server for one in primary.candidates if one.able] == [str(server)]:
        raise OperationError(
            f"the source {source} is unreachable, and only {server} can replace it, so that candidate cannot be "
            "retired now. See `kingbus status`",
            Reason.IN_USE,
        )
    return next((one for one in primary.candidates if one.server == str(server)), None)


def _is_source(server: Address) -> OperationError:
    return OperationError(f"{server} is the source. Run `kingbus source promote` first", Reason.IN_USE)


def _log_in(server: Address, login: Login, observer: Observer, *, must_answer: bool) -> DbaSession | None:
    """Return a session, or None for a server that the leader cannot poll either."""
    try:
        with first_login():
            return DbaSession(login, server, observer, job=Job.PREPARE)
    except OperationError as error:
        if must_answer or error.reason is not Reason.LOGIN:
            raise
        observer.note(f"{server} is left as it is: {error.__cause__}.")
        return None


def _warn_if_open(server: Address, cluster: RunningCluster, observer: Observer) -> None:
    metadata = cluster.view.state.metadata
    if str(server) not in (known.address for known in metadata.known_sources.values()):
        return
    if str(server) in metadata.starts_fenced:
        observer.note(f"{server} was the source. If it returns, it starts fenced, and nothing will open it.")
    else:
        observer.note(
            f"Warning: {server} was the source, and is not known to start fenced. If it returns, it may take writes "
            "that reach no other server. Make sure that it stays off."
        )


def _release_binlogs(
    client: AdminClient, server: Address, session: DbaSession | None, cluster: RunningCluster, observer: Observer
) -> None:
    """Forget the replica that the server once was. Without a session, it is known as a source or by its address."""
    known = cluster.view.state.metadata.known_sources.values()
    keys = [one.identity for one in known if one.address == str(server)]
    keys += [] if session is None else [read_identity(session).key]
    ids = {key.removeprefix("uuid:").replace("server_id:", "server-") for key in keys}
    addresses = resolve(server)
    for reader in cluster.readers:
        if reader.id not in ids and (Address.parse(reader.host).host, reader.report_port) not in addresses:
            continue
        if reader.connected:
            observer.note(f"The nodes still count it as connected. Later, run {suggest('replicas forget', reader.id)}.")
            continue
        observer.step(f"Keep no more binlogs for the replica {reader.id}")
        if not observer.dry_run:
            client.forget_replica(reader.id)
