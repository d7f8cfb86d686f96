"""The job ``kingbus candidates retire``.

The server is closed to writes while the files still list it, so a kill never leaves one that is open and unwatched.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass

from kingbus_node.api.client import AdminClient
from kingbus_node.api.failover import Candidate
from kingbus_node.cluster.filtered_replicas import replica_id
from kingbus_node.dbserver.client.connection import read_user
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.managed.base import admin_settings
from kingbus_node.jobs.changes.candidates import retired_server
from kingbus_node.jobs.changes.candidates.preferences import remove_preferences
from kingbus_node.jobs.changes.prepare.running_cluster import RunningCluster, read_running_cluster
from kingbus_node.jobs.cluster_files.location import Deployment
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.logins import refuse_external_source
from kingbus_node.jobs.copies.roles import resolve
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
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
    refuse_external_source(context, request.server)
    with context.cluster.change(context.client, context.observer) as deployment:
        return _Retirement(context, request.server, deployment).run()


class _Retirement:
    """Takes one server out of failover.

    A method's `session` is None if the login to the server has failed, or if it is the source under another name.
    """

    def __init__(self, context: JobContext, server: Address, deployment: Deployment) -> None:
        self._client = context.client
        self._observer = context.observer
        self._server = server
        self._deployment = deployment
        self._files = deployment.files
        self._settings = deployment.files.config.source  # as they are before this run
        self._login = context.login

    def run(self) -> RetireCandidateResult:
        """Close the server to writes, remove it from the settings, and release what the cluster keeps for it."""
        server = self._server
        settings = self._settings
        self._refuse_without_failover()
        successor = self._standby_successor()
        watched = _check_role(self._client, server)
        # After an interrupted run, the leader may still watch a server that the files no longer list. If neither has
        # it, the remaining steps only clean up.
        is_listed = server in settings.servers or watched is not None
        leader_reaches_it = watched is not None and watched.door is not None
        users = list(dict.fromkeys((read_user(settings), read_user(admin_settings(settings)))))
        with contextlib.ExitStack() as stack:
            session = _log_in(server, self._login, self._observer, leader_reaches_it=leader_reaches_it)
            cluster = read_running_cluster(self._client)
            is_alias = False
            if session is not None:
                stack.callback(session.close)
                is_alias = read_identity(session).name == cluster.view.source_identity.name
            if is_alias:
                if not is_listed:
                    raise _is_source(server)
                session = None  # the settings list another name of the source, which must not be touched
            elif is_listed:
                self._close_to_writes(session, cluster, users)
            # A node that only the user can restart still has the old settings.
            if not self._unlist(successor or cluster.view.source):
                return RetireCandidateResult(is_listed, work_left=["Then run this command again."])
            cluster = read_running_cluster(self._client)
            self._refuse_if_promoted(cluster)
            is_replica = self._release(session, cluster)
            # Say nothing of an alias of the source, or of an unlisted server that could not be reached.
            if session is not None or (is_listed and not is_alias):
                for note in retired_server.describe_leftovers(server, session, users, self._files.directory):
                    self._observer.note(note)
        return RetireCandidateResult(is_listed, is_replica, self._remaining_candidates(cluster.view.source))

    def _refuse_without_failover(self) -> None:
        """Refuse if failover is off, unless the server is still listed: ``failover off`` leaves one that is away."""
        failover = self._settings.failover
        if failover.mode == "off" and self._server not in failover.candidates:
            raise OperationError(
                "the cluster has no failover, and so no candidates to retire",
                Reason.CONFIGURATION,
                advice=Message(
                    "To remove an ordinary replica, disconnect it and run ", suggest("replicas forget", "ID")
                ),
            )

    def _standby_successor(self) -> Address | None:
        """Return the server that a standby's ``source.endpoints`` can name instead, or None in any other cluster.

        Refuse to retire a standby's last candidate.
        """
        if not self._client.status().is_standby:
            return None
        settings = self._settings
        for server in settings.servers:
            if server not in (self._server, *settings.failover.read_replicas):
                return server
        raise OperationError(
            f"{self._server} is the standby's only candidate. Nothing was changed",
            Reason.IN_USE,
            advice=Message("First run ", suggest("candidates add", "HOST:PORT")),
        )

    def _close_to_writes(self, session: DbaSession | None, cluster: RunningCluster, users: Sequence[str]) -> None:
        """Keep applications from writing to the server. If it is unreachable, warn if they could once it returns."""
        if session is None:
            _warn_if_open(self._server, cluster, self._observer)
            return
        session.lock_for_changes()  # from now on, it is not promoted
        _check_role(self._client, self._server)
        retired_server.close(session, cluster.view, users)

    def _unlist(self, source: Address) -> bool:
        """Remove the server from the nodes' settings. Return False if they watch it until the user restarts them.

        `source` takes its place if it was the only endpoint.
        """
        server = self._server
        if server in self._settings.servers:
            self._observer.step(f"Remove {server} from the cluster's settings")
            self._files.change_source(lambda section: retired_server.remove_server(section, server, source))
        used_hosts = self._used_hosts()
        self._files.change_configuration(lambda document: remove_preferences(document, server, used_hosts))
        restarts_left = self._deployment.apply()
        return not restarts_left or _check_role(self._client, server) is None

    def _used_hosts(self) -> set[str]:
        """Return the hosts of the nodes, and of the servers that are still listed."""
        nodes = (Address.parse(member.address) for member in self._client.members() if member.address)
        return {*self._files.hosts, *(address.host for address in (*nodes, *self._files.config.source.servers))}

    def _refuse_if_promoted(self, cluster: RunningCluster) -> None:
        """Refuse to go on if a promotion has chosen the server before the nodes had the new settings."""
        if cluster.view.source == self._server:
            raise OperationError(
                f"{self._server} has become the source meanwhile",
                Reason.CHANGED,
                advice=Message("To finish retiring it, promote another server with ", suggest("source promote")),
            )

    def _release(self, session: DbaSession | None, cluster: RunningCluster) -> bool:
        """Return whether the server remains a replica. If so, let it start unfenced; if not, keep no binlogs for it."""
        if session is not None and retired_server.is_replica(session, cluster.view):
            retired_server.release_replica(session)
            return True
        _release_binlogs(self._client, self._server, session, cluster, self._observer)
        return False

    def _remaining_candidates(self, source: Address) -> list[Address]:
        """Return the servers that can still replace the source, and warn if failover is on without any."""
        settings = self._files.config.source
        candidates = [one for one in settings.servers if one not in (source, *settings.failover.read_replicas)]
        if self._settings.failover.mode != "off" and not candidates:
            self._observer.note(
                Message(
                    f"Warning: no candidate is left, so {source} is not protected, and its commits still wait for "
                    "the cluster. Run ",
                    suggest("candidates add", "HOST:PORT"),
                    ", or ",
                    suggest("failover off"),
                    ".",
                )
            )
        return candidates


def _check_role(client: AdminClient, server: Address) -> Candidate | None:
    """Refuse a server that is, or is needed as, the source. Return the leader's view of it, if it has one."""
    primary = client.primary()
    source = primary.server
    if source == str(server):
        raise _is_source(server)
    if primary.promotion:
        raise OperationError(
            Message("a promotion is running (", primary.promotion, ")"), Reason.BUSY, advice="Wait for it"
        )
    is_source_unreachable = primary.open is None
    promotable = [one.server for one in primary.candidates if one.able]
    if is_source_unreachable and promotable == [str(server)]:
        raise OperationError(
            f"the source {source} is unreachable, and only {server} can replace it, so that candidate cannot be "
            "retired now",
            Reason.IN_USE,
            advice=Message("See ", suggest("status")),
        )
    return next((one for one in primary.candidates if one.server == str(server)), None)


def _is_source(server: Address) -> OperationError:
    advice = Message("Run ", suggest("source promote"), " first")
    return OperationError(f"{server} is the source", Reason.IN_USE, advice=advice)


def _log_in(server: Address, login: Login, observer: Observer, *, leader_reaches_it: bool) -> DbaSession | None:
    """Return a session, or None if the server is down or refuses the login, and the leader cannot poll it either."""
    try:
        with first_login():
            return DbaSession(login, server, observer, job=Job.PREPARE)
    except OperationError as error:
        # A server that the leader reaches is running, so it must be closed to writes.
        if leader_reaches_it or error.reason is not Reason.LOGIN:
            raise
        observer.note(Message(f"{server} is left as it is: ", error.__cause__, "."))
        return None


def _warn_if_open(server: Address, cluster: RunningCluster, observer: Observer) -> None:
    """Say whether an unreachable former source would take writes if it returned. Say nothing of other servers."""
    metadata = cluster.view.state.metadata
    if str(server) not in (known.address for known in metadata.known_sources.values()):
        return
    if str(server) in metadata.starts_fenced:  # the leader has seen that its settings fence it after a restart
        observer.note(f"{server} was the source. If it returns, it starts fenced, and nothing will open it.")
    else:
        observer.note(
            f"Warning: {server} was the source, and is not known to start fenced. If it returns, it may take writes "
            "that reach no other server. Make sure that it stays off."
        )


def _release_binlogs(
    client: AdminClient, server: Address, session: DbaSession | None, cluster: RunningCluster, observer: Observer
) -> None:
    """Make the cluster forget the server as a replica, so that it keeps no binlogs for it.

    That replica is found by the server's identity, or else by its address. Without a session, the identity is known
    only if the server was once the source.
    """
    known = cluster.view.state.metadata.known_sources.values()
    keys = [one.identity for one in known if one.address == str(server)]
    if session is not None:
        keys.append(read_identity(session).key)
    ids = {replica_id(key) for key in keys}
    addresses = resolve(server)
    for reader in cluster.readers:
        if reader.id not in ids and (Address.parse(reader.host).host, reader.report_port) not in addresses:
            continue
        if reader.connected:
            forget = suggest("replicas forget", reader.id)
            observer.note(Message("The nodes still count it as connected. Later, run ", forget, "."))
            continue
        observer.step(f"Keep no more binlogs for the replica {reader.id}")
        if not observer.dry_run:
            client.forget_replica(reader.id)
