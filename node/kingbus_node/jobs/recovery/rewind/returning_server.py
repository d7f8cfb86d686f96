"""The server that is to rejoin: its state, the checks on its role, and the changes that rewind and rebuild share."""

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from typing import Final, Protocol

from kingbus_node.api.failover import RejoinCheck
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import HOW_TO_TURN_GTIDS_ON
from kingbus_node.dbserver.comparison.rewinding import LogHistory, is_same
from kingbus_node.dbserver.dba.channel import remove_filter_probe
from kingbus_node.dbserver.dba.databases import is_empty
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import change
from kingbus_node.dbserver.errors import QueryError, ServerError
from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.facts.binlog_files import read_gtid_purged
from kingbus_node.dbserver.facts.channels import ChannelStatus, read_channels
from kingbus_node.dbserver.facts.gtids import ServerGtids, read_gtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.facts.semi_sync import read_semi_sync
from kingbus_node.dbserver.facts.sessions import read_binlog_readers
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity
from kingbus_node.dbserver.managed.connect import managed_server
from kingbus_node.dbserver.managed.privileged_clients import FencePassed
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.dbserver.markers import replace_command
from kingbus_node.failover.protection import is_this_cluster, source_identities
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.journal import Command, unfinished_command
from kingbus_node.source.metadata import source_identity
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling

_POLL_INTERVAL: Final = 0.05
_READER_WAIT: Final = 5.0  # the dump of a killed command takes a moment to end
_LOG_WAIT: Final = 10.0
_COMMIT_WAIT: Final = 60.0
_STOP_TIMEOUT: Final = 3600.0  # the applier first finishes or rolls back its transaction
_PAUSED_SETTINGS: Final = ("super_read_only", "read_only", "event_scheduler", "rpl_semi_sync_source_enabled")
"""The settings that `ReturningServer.paused` may change, in an order in which they can be restored."""


class LeaderRequests(Protocol):
    """The requests to the cluster about one server. A refusal is an exception of the implementation's choice."""

    def check(self, identity: ServerIdentity) -> RejoinCheck: ...

    def rejoin(self, *, provisioning: bool) -> None:
        """See `failover.switching.rejoin.rejoin_server`."""

    def locate(self, gtid: str) -> tuple[int, int] | None:
        """See `Locate`."""

    def forget(self, replica: str) -> bool:
        """Stop keeping binlogs for a replica. Return False if it is not known to have disconnected."""


class ReturningServer:
    """A server that the cluster manages, other than the source. Methods raise ServerError and OperationError.

    :ivar status: the server's state, as the last `inspect` has polled it
    :ivar check: the leader's answer about the server, which is no older than `status`
    :ivar log: the GTIDs of the cluster's log, likewise
    """

    def __init__(self, session: DbaSession, leader: LeaderRequests, cluster: ClusterView) -> None:
        """Lock the server, unless it must not be changed."""
        if cluster.by_position:
            raise OperationError(
                f"the source has no GTIDs, so nothing tells what {session.address} has in common with it",
                Reason.POSITION,
                advice=Message(
                    "Empty the server, and run ",
                    suggest("replicas add", session.address, "--from", cluster.source),
                    ". ",
                    HOW_TO_TURN_GTIDS_ON,
                ),
            )
        self.session = session
        self.leader = leader
        self.cluster = cluster
        self.address = session.address
        self._accounts: frozenset[str] = frozenset()
        self.inspect()  # before the lock, which would block the promotion of a server that is refused
        session.lock_for_changes()
        if session.job.changes_server:  # a session that only checks the server must not write to it
            remove_filter_probe(session)
        self.inspect()  # any promotion that this misses sees the lock
        self._refuse_other_use()

    @property
    def managed(self) -> ManagedServer:
        """The operations that failover has for a server, such as fencing, on this command's session."""
        uuid = self.cluster.state.metadata.cluster_uuid
        identity = ClusterIdentity(self.session.id, self._accounts, uuid, self.cluster.reader_id)
        return managed_server(self.session, identity)

    def inspect(self) -> None:
        """Poll the server, and then read the log, so that the log has all that the server has got from it."""
        self.status = self.managed.poll()
        for _ in polling(_LOG_WAIT, _POLL_INTERVAL, self.session.tick):
            self.check = self.leader.check(self.status.identity)
            self.cluster.refresh()  # a node that has forwarded the check has caught up with the leader
            self._accounts = frozenset(self.check.accounts)
            self.log = LogHistory.of(self.cluster.state)
            if self.cluster.flavor is not self.session.dialect.flavor:
                raise OperationError(f"{self.address} is not of the source's flavor, MySQL or MariaDB", Reason.IN_USE)
            # While the server is ahead, ask again. After `_LOG_WAIT`, such transactions count as errant.
            if not self._is_ahead():
                return

    @property
    def errant(self) -> ExecutedSet:
        """Its errant transactions, without those that it has yet to commit."""
        return self.log.errant(self.status.gtids.executed)

    @property
    def errant_text(self) -> str:
        return self.log.compare(self.status.gtids.executed).describe_errant()

    @property
    def without_errant(self) -> ServerGtids:
        """The GTIDs that it would have without its errant transactions."""
        return self.log.compare(self.status.gtids).without_errant()

    @property
    def shares_history(self) -> bool:
        """Whether it has any transaction in common with the cluster."""
        return self.log.compare(self.status.gtids).shares_history()

    def _is_ahead(self) -> bool:
        """Return whether the server has got transactions of the source that may still be on their way to the log."""
        source = self.cluster.state.metadata.source
        name = source.server_uuid if self.session.dialect.has_server_uuid else str(source.server_id)
        return bool(self.errant.written_by(name))

    def _refuse_other_use(self) -> None:
        """Refuse a server that may be in other use, or belong to another cluster."""
        status = self.status
        upstream = status.upstream
        if status.other_readers and not self._await_no_readers():
            raise self._in_use(status.other_readers[0])
        if upstream is not None and (upstream.channels > 1 or not self._may_be_ours(upstream)):
            source = upstream.address if upstream.channels == 1 else f"{upstream.channels} sources"
            raise self._in_use(
                f"replicates from {source}, and not from this cluster",
                advice="If that is obsolete, run RESET REPLICA ALL",
            )
        if unfinished_command(self.session) in (Command.REWIND, Command.REBUILD) or is_empty(self.session):
            return  # an earlier run has checked its data, or it has none
        self._refuse_other_data()
        # A former source may be writable, as after its restart, and `settle` fences it.
        if status.access.mode is AccessMode.READ_WRITE and upstream is None and not self.check.was_source:
            raise self._in_use(
                "is writable and replicates from nobody, so it may be in use",
                advice="If not, run SET GLOBAL read_only = ON",
            )

    def _in_use(self, predicate: Text, *, advice: Text = "") -> OperationError:
        return OperationError(Message(f"{self.address} ", predicate), Reason.IN_USE, advice=advice)

    def _await_no_readers(self) -> bool:
        """Wait a moment until nobody but the cluster reads the server's binlog, and return whether that is so."""
        return self.session.wait_until(lambda: not self.managed.poll().other_readers, _READER_WAIT)

    def _refuse_other_data(self) -> None:
        """Refuse a server whose GTIDs do not show that its data is this cluster's."""
        status = self.status
        gtids = status.gtids
        # `applied` is MariaDB's gtid_slave_pos. This replica has data, but has not received a transaction yet.
        if status.upstream is not None and not gtids.executed and not gtids.applied:
            raise self._in_use(
                "has no GTIDs yet, so nothing shows how far it has replicated",
                advice="Let the source log a transaction, such as FLUSH ENGINE LOGS, and run the same command again "
                "once that has arrived",
            )
        # MySQL's gtid_purged may come from a loaded dump, so it does not tell who has written to the server. A rebuild
        # protects such data: see `discarding`.
        imported = read_gtid_purged(self.session)
        logged = gtids.executed.beyond(imported) if imported else gtids.executed
        writers = logged.writers() | gtids.applied.writers()
        has_only_own_gtids = writers <= {status.identity.name}
        # A source can fail before the cluster has its first transaction.
        if self.shares_history or (self.check.was_source and has_only_own_gtids):
            return
        raise self._in_use(
            "has data, but none of this cluster's transactions, so it may belong to another",
            advice=Message("To use it here, run ", replace_command(self.address), ", which deletes that data"),
        )

    def _may_be_ours(self, upstream: Upstream) -> bool:
        """Return whether a replica's source is the cluster or one of its sources, or is not known yet."""
        state = self.cluster.state
        identity = ServerIdentity(upstream.server_id, upstream.uuid).key
        sources = (source_identity(state), *source_identities(state).values())
        return is_this_cluster(upstream, state, self.cluster.server_id) or identity in sources

    # Changes

    def settle(self) -> None:
        """Fence a former source, as the leader would. Then let its waiting commits end, which no client sees.
        Raises FencePassed, and leaves semi-sync on, if applications keep using the server.
        """
        managed = self.managed
        if not self._needs_fence():
            return
        self.session.observer.step(f"Fence {self.address}, and end its commits")
        managed.fence()
        # These clients have an administrator's privileges, which let them pass the fence.
        if applications := managed.watch_for_applications():
            raise FencePassed(self.address, applications)
        if not self.session.wait_for_changes(lambda: not managed.has_active_clients(), _COMMIT_WAIT):
            raise OperationError(
                f"{self.address} still has clients, which must not see their commits succeed",
                Reason.IN_USE,
                advice="KILL them, or restart it",
            )
        # Turning semi-sync off completes the waiting commits. Their clients are gone, so none sees a success.
        if read_semi_sync(self.session).is_enabled:
            managed.disable_semi_sync()
        managed.set_read_only()  # waits for the commits
        self.session.after_changes(managed.await_killed)
        self.session.perform(self.inspect, self._assume_settled)

    def _needs_fence(self) -> bool:
        """Return whether commits are waiting on the server, or it is a former source that clients could write to."""
        status = self.status
        if status.commits_waiting:
            return True
        # A server that is still fenced and has semi-sync on is treated as a source, even if it has a channel.
        is_half_demoted = status.access.is_fenced and status.semi_sync.is_enabled
        is_replica = status.upstream is not None and not is_half_demoted
        # Applications have no reason to write to a replica, or to a server that has never been the source.
        if is_replica or not self.check.was_source:
            return False
        is_closed = status.access.is_fenced and status.access.is_read_only
        return not is_closed or self._attracts_applications()

    def _attracts_applications(self) -> bool:
        """Return whether applications would write to this fenced server during a rewind.

        Applications with an administrator's privileges pass the fence, and a rewind turns super_read_only off. To find
        them, turn it off now, while semi-sync holds every commit. If there are any, both settings stay that way.
        """
        semi_sync = self.status.semi_sync
        managed = self.managed
        # Without the plugin, nothing could hold the commits. Without errant transactions and with semi-sync off, the
        # rewind has nothing to undo and no setting to turn off.
        if not semi_sync.is_installed or not (self.errant or semi_sync.is_enabled):
            return False
        if not semi_sync.is_enabled:
            managed.enable_semi_sync()
        self.session.run(*self.allow_own_writes(allow=True))
        if managed.watch_for_applications() or read_semi_sync(self.session).waiting:
            return True
        self.session.run(*self.allow_own_writes(allow=False))
        managed.disable_semi_sync()
        self.status = replace(self.status, semi_sync=replace(semi_sync, is_enabled=False))
        return False

    def _assume_settled(self) -> None:
        """Make a dry run go on as if `settle` had fenced the server and turned semi-sync off."""
        status = self.status
        self.status = replace(
            status, access=replace(status.access, is_fenced=True), semi_sync=replace(status.semi_sync, is_enabled=False)
        )

    def isolate(self, *, fence: bool = False) -> None:
        """Stop all writes to the server permanently. Refuses as `paused` does."""
        with self.paused(fence=fence):
            pass
        self.delete_channel()

    @contextlib.contextmanager
    def paused(self, *, fence: bool = False) -> Iterator[None]:
        """Stop the applier and all other writes to the server, and update `status`.

        Raises OperationError if the server has gained errant transactions meanwhile. After that or any other failure,
        also of the block, the server gets its settings and its applier back. After a success, it stays stopped.
        """
        session = self.session
        status = self.status
        managed = self.managed
        session.observer.step(f"Stop all writes on {self.address}")
        variables = session.variables()
        channel = self._applying_channel()
        must_fence = fence and not status.access.is_fenced
        try:
            if must_fence:
                managed.fence()
                session.after_changes(managed.await_killed)
            if status.semi_sync.is_enabled:  # or its applier would wait for an acknowledgement
                managed.disable_semi_sync()
            if channel is not None:
                session.run(session.dialect.stop_replica(channel.name, "SQL_THREAD"), timeout=_STOP_TIMEOUT)
            managed.stop_writes()
            session.after_changes(self.inspect)  # a replica has applied more of the log meanwhile
            if not is_same(self.errant, self.log.errant(status.gtids.executed)):
                raise self._written_meanwhile()
            yield
        except Exception:  # also the leader's refusal, whose type is its own choice
            try:
                # A server may lack some of these: MariaDB has no super_read_only, and semi-sync may not be installed.
                change(session, {name: variables[name] for name in _PAUSED_SETTINGS if name in variables})
                # The applier still runs if the failure came before it was stopped.
                if channel is not None and self._applying_channel() is None:
                    session.run(session.dialect.start_replica(channel.name, "SQL_THREAD"))
                if must_fence:
                    managed.unfence()
            except ServerError as error:
                session.observer.note(Message(f"Replication on {self.address} may still be stopped: ", error, "."))
            raise

    def _applying_channel(self) -> ChannelStatus | None:
        """Return the server's only channel, if its applier runs."""
        return next((channel for channel in read_channels(self.session) if channel.applying), None)

    def delete_channel(self) -> None:
        """Delete the server's replication channel, if it has one, so that a restart cannot replicate from wrong GTIDs.

        No refusal may follow: the channel's password cannot be read, so the channel cannot be put back.
        """
        if self.status.upstream is not None:
            self.managed.reset_replication()

    def refuse_if_changed(self) -> None:
        """Raise OperationError if the server has committed a transaction since the last `inspect`."""
        executed = self.status.gtids.executed
        if self.session.after_changes(lambda: read_gtids(self.session).executed, executed) != executed:
            raise self._written_meanwhile()

    def _written_meanwhile(self) -> OperationError:
        return OperationError(
            f"{self.address} was written to meanwhile", Reason.IN_USE, advice="Run the same command again"
        )

    def allow_own_writes(self, *, allow: bool) -> list[str]:
        """Return the statements that let only administrators write, or nobody."""
        # MariaDB has no super_read_only, so its administrators can write anyway.
        if not self.session.dialect.has_super_read_only:
            return []
        return [f"SET GLOBAL super_read_only = {'OFF' if allow else 'ON'}"]

    def write(self, *statements: str) -> None:
        """Run statements that super_read_only would refuse."""
        self.session.run(*self.allow_own_writes(allow=True), *statements, *self.allow_own_writes(allow=False))

    def end_dumps(self) -> None:
        """Kill the binlog dump threads that were left when the server was cut off from its readers. MariaDB 11 resets
        no binlog that is being read.
        """
        for reader in read_binlog_readers(self.session):
            with contextlib.suppress(QueryError):  # it has just ended
                self.session.run(f"KILL {reader.id}")
        self.session.wait_for_changes(lambda: not read_binlog_readers(self.session), _READER_WAIT)
