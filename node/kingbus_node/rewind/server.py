"""The server that is to rejoin: its state, the checks on its role, and the changes that rewind and rebuild share."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Final, Protocol

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet, parse_uuid
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import change
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import QueryError, ServerError
from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.managed.base import ClusterIdentity, ManagedServer
from kingbus_node.dbserver.managed.connect import managed_server
from kingbus_node.dbserver.managed.status import ServerStatus
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.failover.protection import is_this_cluster, source_identities
from kingbus_node.failover.rejoin import RejoinCheck
from kingbus_node.provision.cluster import ClusterView
from kingbus_node.provision.journal import Command, unfinished_command
from kingbus_node.rewind.gtids import ClusterGtids, has_only_own_gtids, is_same
from kingbus_node.source.metadata import source_identity

_POLL_INTERVAL: Final = 0.05
_READER_WAIT: Final = 5.0  # the dump of a killed command takes a moment to end
_LOG_WAIT: Final = 10.0
_COMMIT_WAIT: Final = 60.0
_STOP_TIMEOUT: Final = 3600.0  # the applier first finishes or rolls back its transaction
_PAUSED_SETTINGS: Final = (
    *("super_read_only", "read_only", "event_scheduler"),
    *("rpl_semi_sync_source_enabled", "rpl_semi_sync_master_enabled"),
)
"""The settings that `Server.paused` may change, in an order in which they can be restored."""


class Leader(Protocol):
    """The requests to the cluster about one server. A refusal is an exception of the implementation's choice."""

    def check(self, identity: str, server_id: str) -> RejoinCheck: ...

    def rejoin(self, *, provisioning: bool) -> None:
        """See `failover.rejoin.rejoin_server`."""

    def locate(self, gtid: str) -> tuple[int, int] | None:
        """See `Locate`."""

    def forget(self, replica: str) -> bool:
        """Stop keeping binlogs for a replica. Return False if it is not known to have disconnected."""


class Server:
    """A managed server other than the source. `status` is as of the last `inspect`, and `check` and `log` are no
    older. Methods raise ServerError and OperationError.
    """

    def __init__(self, session: DbaSession, leader: Leader, cluster: ClusterView) -> None:
        """Lock the server, unless it must not be changed."""
        self.session, self._leader, self._cluster = session, leader, cluster
        self.address = session.address
        self._accounts: frozenset[str] = frozenset()
        self.inspect()  # before the lock, which would block the promotion of a server that is refused
        if not session.dry_run:
            session.lock()
        self.inspect()  # any promotion that this misses sees the lock
        self._check_role()

    @property
    def managed(self) -> ManagedServer:
        uuid = self._cluster.state.metadata.cluster_uuid
        identity = ClusterIdentity(self.session.id, self._accounts, uuid, self._cluster.reader_id)
        return managed_server(self.session.executor, identity)

    def inspect(self) -> None:
        self.status = self.managed.poll()
        self._read_log(self.status)

    def _read_log(self, status: ServerStatus) -> None:
        """Update `check` and `log`. Call it after the poll, so that the log has all that the server has got from it."""
        deadline = time.monotonic() + _LOG_WAIT
        while True:
            self.check = self._leader.check(status.identity, status.server_id)
            self._cluster.refresh()  # a node that has forwarded the check has caught up with the leader
            self._accounts, self.log = frozenset(self.check.accounts), ClusterGtids.of(self._cluster.state)
            if self._cluster.flavor is not self.session.flavor:
                raise OperationError(f"{self.address} is not of the source's flavor, MySQL or MariaDB", Reason.IN_USE)
            if not self._is_ahead(status) or time.monotonic() > deadline:
                return
            self.session.tick(_POLL_INTERVAL)

    @property
    def errant(self) -> ExecutedSet:
        return self.log.errant(self.status.executed)

    @property
    def errant_text(self) -> str:
        return replace(self.status, committing=GtidSet()).errant_gtids(self.log.executed, self.log.unlogged)

    def _is_ahead(self, status: ServerStatus) -> bool:
        """Return whether the server has got transactions of the source that may still be on their way to the log."""
        errant = self.log.errant(status.executed)
        if isinstance(errant, GtidSet):
            return bool(errant.only(parse_uuid(self._cluster.source_fact("server_uuid"))))
        return any(str(gtid.server) == self._cluster.source_fact("server_id") for gtid in errant)

    def _check_role(self) -> None:
        if role := self._role():
            raise OperationError(f"{self.address} {role}", Reason.IN_USE)

    def _role(self) -> str:
        status, upstream = self.status, self.status.upstream
        if status.other_readers and not self.session.wait_until(
            lambda: not self.managed.poll().other_readers, _READER_WAIT
        ):
            return status.other_readers[0]
        if upstream is not None and (upstream.channels > 1 or not self._may_be_ours(upstream)):
            source = upstream.address if upstream.channels == 1 else f"{upstream.channels} sources"
            return f"replicates from {source}, and not from this cluster. If that is obsolete, run RESET REPLICA ALL"
        if unfinished_command(self.session) in (Command.REWIND, Command.REBUILD) or self.session.is_empty():
            return ""
        if upstream is not None and not status.executed and not status.applied:
            return (
                "has no GTIDs yet, so nothing shows how far it has replicated. Let the source log a transaction, such "
                "as FLUSH ENGINE LOGS, and run the same command again once that has arrived"
            )
        # A source can fail before the cluster has its first transaction.
        if not self.log.shares_history(status) and not (self.check.was_source and has_only_own_gtids(status)):
            return (
                "has data, but none of this cluster's transactions, so it may belong to another. To use it here, "
                "empty it and run `kingbus replicas add`"
            )
        if status.access_mode is AccessMode.READ_WRITE and upstream is None and not self.check.was_source:
            return "is writable and replicates from nobody, so it may be in use. If not, run SET GLOBAL read_only = ON"
        return ""

    def _may_be_ours(self, upstream: Upstream) -> bool:
        """Return whether a replica's source is the cluster or one of its sources, or is not known yet."""
        state = self._cluster.state
        identity = f"server_id:{upstream.server_id}" if self.session.is_mariadb else f"uuid:{upstream.uuid}"
        sources = (source_identity(state), *source_identities(state).values())
        return is_this_cluster(upstream, state, self._cluster.server_id) or identity in sources

    # Changes

    def settle(self) -> None:
        """Fence a former source, as the leader would. Then let its waiting commits end, which no client sees."""
        status, managed = self.status, self.managed
        is_closed = status.access_mode is AccessMode.FENCED and status.read_only
        if not status.commits_waiting and (is_closed or status.upstream is not None or not self.check.was_source):
            return
        self.session.observer.step(f"Fence {self.address}, and end its commits")
        managed.fence()
        if not self.session.dry_run and not self.session.wait_until(
            lambda: not managed.has_active_clients(), _COMMIT_WAIT
        ):
            raise OperationError(
                f"{self.address} still has clients, which must not see their commits succeed. KILL them, or restart it",
                Reason.IN_USE,
            )
        if status.semi_sync:
            managed.disable_semi_sync()
        managed.set_read_only()  # waits for the commits
        if self.session.dry_run:
            self.status = replace(status, access_mode=AccessMode.FENCED, semi_sync=False)
        else:
            self.inspect()

    def isolate(self, *, fence: bool = False) -> None:
        """Stop all writes to the server permanently. Refuses as `paused` does."""
        with self.paused(fence=fence):
            pass
        self.delete_channel()

    @contextlib.contextmanager
    def paused(self, *, fence: bool = False) -> Iterator[None]:
        """Stop all that writes to the server, and update `status`. If the block fails, start it again. Also do so, and
        raise OperationError, if the server has gained errant transactions.
        """
        session, status, managed = self.session, self.status, self.managed
        session.observer.step(f"Stop all writes on {self.address}")
        variables, applier = session.variables(), self._running_applier()
        must_fence = fence and status.access_mode is not AccessMode.FENCED
        try:
            if must_fence:
                managed.fence()
            if status.semi_sync:  # or its applier would wait for an acknowledgement
                managed.disable_semi_sync()
            if applier:
                session.run(f"STOP {applier}", timeout=_STOP_TIMEOUT)
            managed.stop_writes()
            if not session.dry_run:
                self.inspect()  # a replica has applied more of the log meanwhile
                if not is_same(self.errant, self.log.errant(status.executed)):
                    raise self._written_meanwhile()
            yield
        except Exception:  # also the leader's refusal, whose type is its own choice
            try:
                change(session, {name: variables[name] for name in _PAUSED_SETTINGS if name in variables})
                if applier and not self._running_applier():
                    session.run(f"START {applier}")
                if must_fence:
                    managed.unfence()
            except ServerError as error:
                session.observer.note(f"Replication on {self.address} may still be stopped: {error}.")
            raise

    def _running_applier(self) -> str:
        """Return what follows STOP and START for the applier of the server's only channel; '' if none runs."""
        is_mariadb = self.session.is_mariadb
        for channel in read_channels(self.session.connection):
            if channel.applying:
                return f"SLAVE {quote(channel.name)} SQL_THREAD" if is_mariadb else "REPLICA SQL_THREAD"
        return ""

    def delete_channel(self) -> None:
        """Keep a restart from replicating from wherever the GTIDs are then. No refusal may follow: the channel's
        password cannot be read, so it cannot be put back.
        """
        if self.status.upstream is not None:
            self.managed.reset_replication()

    def refuse_if_changed(self) -> None:
        if not self.session.dry_run and self.managed.poll().executed != self.status.executed:
            raise self._written_meanwhile()

    def _written_meanwhile(self) -> OperationError:
        return OperationError(f"{self.address} was written to meanwhile. Run the same command again", Reason.IN_USE)

    def allow_own_writes(self, *, allow: bool) -> list[str]:
        """Return the statements that let only administrators write, or nobody."""
        return [] if self.session.is_mariadb else [f"SET GLOBAL super_read_only = {'OFF' if allow else 'ON'}"]

    def write(self, *statements: str) -> None:
        """Run statements that super_read_only would refuse."""
        self.session.run(*self.allow_own_writes(allow=True), *statements, *self.allow_own_writes(allow=False))

    def end_dumps(self) -> None:
        """End the dumps that were left when the server was cut off. MariaDB 11 resets no binlog that is being read."""
        for reader in self.managed.binlog_readers():
            with contextlib.suppress(QueryError):  # it has just ended
                self.session.run(f"KILL {reader.id}")
        if not self.session.dry_run:
            self.session.wait_until(lambda: not self.managed.binlog_readers(), _READER_WAIT)
