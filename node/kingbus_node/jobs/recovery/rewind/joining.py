"""Makes a server whose data is right a replica that has caught up, and checks in advance that this can be done."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.dba.databases import is_empty
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.parallel_setup import set_up_parallel_apply
from kingbus_node.dbserver.dba.settings import change
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.gtids import ServerGtids, read_gtids
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.markers import JOURNAL_SCHEMA
from kingbus_node.failover.protection import source_identities
from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.attach import ReplicationAccount, attach, catch_up, check_account
from kingbus_node.jobs.copies.server_ids import unique_server_id
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.rewind.progress import RejoinPhase, RejoinProgress
from kingbus_node.jobs.recovery.rewind.returning_server import ReturningServer

_FORGET_WAIT: Final = 5.0


class Joiner:
    """The steps that follow an undo or a copy. `kept` is always the GTIDs that describe the server's data by then.

    Without `account`, the leader points the server at the cluster. Methods raise ServerError, OperationError, and what
    the leader raises.
    """

    def __init__(self, server: ReturningServer, account: ReplicationAccount | None) -> None:
        self._server = server
        self._account = account
        self._session = server.session
        self._leader = server.leader
        self._cluster = server.cluster
        self._observer = server.session.observer
        self._address = server.address
        self.lag = 0.0  # after `join`: 0 if the server has caught up, or else the seconds by which it stays behind
        if account is not None:
            check_account(self._session, self._cluster, account)

    # Checks

    def require_account(self) -> None:
        """Refuse unless the user or the leader has an account for a new replication channel."""
        if self._account is None and self._server.check.obstacle:
            raise OperationError(self._server.check.obstacle, Reason.REPLICATION)

    def check_catch_up(self, kept: ServerGtids, progress: RejoinProgress) -> None:
        """Raise CannotUndoError unless replication would give the server all that it lacks."""
        # A blank server has no GTIDs, and is no replica. In a later phase, an earlier run has left it like that.
        is_blank = not (kept.executed or kept.applied) and self._server.status.upstream is None
        if progress.phase is RejoinPhase.NOT_STARTED and is_blank and is_empty(self._session):
            raise CannotUndoError(
                f"{self._address} is empty, and the source may have data that is older than its GTIDs", Obstacle.EMPTY
            )
        # MariaDB replicates from its gtid_slave_pos, and MySQL from its gtid_executed.
        position = kept.applied if self._session.dialect.has_separate_position else kept.executed
        if not self._cluster.can_continue(position):
            raise CannotUndoError(f"{self._address} lacks transactions that the cluster has purged", Obstacle.PURGED)
        if str(self._address) in self._cluster.state.metadata.skipped:
            raise CannotUndoError(
                f"{self._address} has run with the source's server_id, and has skipped transactions", Obstacle.SKIPPED
            )
        if (filtered := self._cluster.find_filtered(self._session)) and filtered.is_recorded:
            raise CannotUndoError(
                f"{self._address} is a filtered replica of the user {filtered.user}, so it lacks rows",
                Obstacle.FILTERED,
            )
        # A crash has cost a former source some of its own transactions, which it must get back from the cluster.
        if self._needs_other_id(kept, progress):
            self._check_lost_writes(self._lost_writes(kept, progress), progress.phase)
            self.require_account()

    def _check_lost_writes(self, lost: ExecutedSet, phase: RejoinPhase) -> None:
        """Raise CannotUndoError unless the server's data is from just before the `lost` transactions.

        It has written those itself, as the source, and the cluster has them, but a crash has lost them on the server.
        """
        server = self._server
        session = self._session
        status = self._server.status
        is_untouched = phase is RejoinPhase.NOT_STARTED  # later on, an earlier run has checked it or replaced its data
        is_replica = status.upstream is not None  # and a replica skips the transactions with its own server_id
        if is_replica or (is_untouched and server.log.may_have_skipped(status.gtids, lost, self._leader.locate)):
            raise CannotUndoError(
                f"{self._address} lacks transactions with its own server_id, and may have replicated past them: "
                f"{lost.to_json()}",
                Obstacle.SKIPPED,
            )
        if (
            is_untouched
            # MariaDB's InnoDB does not record GTIDs, so a crash can keep changes whose GTIDs are lost.
            and not session.dialect.commits_gtids_with_rows
            and read_variable(session, "sync_binlog") != "1"
        ):
            raise CannotUndoError(
                f"{self._address} does not have sync_binlog = 1, so its tables may have changes that its binlog has "
                f"lost: {lost.to_json()}",
                Obstacle.NOT_IN_BINLOG,
            )

    def _needs_other_id(self, kept: ServerGtids, progress: RejoinProgress) -> bool:
        """Return whether the server would skip transactions that it lacks, because they have its server_id."""
        return bool(self._lost_writes(kept, progress)) and not progress.runs_with_other_id(self._server.status.identity)

    def _lost_writes(self, kept: ServerGtids, progress: RejoinProgress) -> ExecutedSet:
        """Return the transactions with the server's own server_id that it lacks."""
        own = progress.own_identity(self._server.status.identity)
        comparison = self._server.log.compare(kept)
        lost = comparison.lost_own_writes(own)
        # The source with that server_id may have had another server_uuid.
        known = source_identities(self._cluster.state).get(str(own.server_id), "")
        if known.startswith("uuid:"):  # only a MySQL source is known by its server_uuid
            return lost.union(comparison.lost_own_writes(replace(own, uuid=known.removeprefix("uuid:"))))
        return lost

    # Steps

    def join(self, kept: ServerGtids, progress: RejoinProgress, compare: Callable[[], None]) -> None:
        """Make the server a replica that has caught up, `compare` it, and hand it to the leader."""
        session = self._session
        # An undo or a copy has made the data right, but the server does not have the GTIDs of that data yet.
        if progress.phase is RejoinPhase.SETTING_GTIDS:
            progress = self._set_gtids(kept, progress)
        if self._needs_other_id(kept, progress):
            progress = self._change_server_id(progress)
        self._set_up_applier()
        self._attach()
        self.lag = catch_up(session, self._cluster)
        session.after_changes(self._set_up_applier)
        # The server runs with a temporary server_id, and has no SET PERSIST with which to keep it.
        if progress.record.other_id and not session.can_persist:
            self._restore_server_id(progress)
        compare()  # while the journal keeps the server from being promoted or copied
        # A run that was killed before its first record has left an empty journal.
        has_journal = session.value(f"SHOW DATABASES LIKE '{JOURNAL_SCHEMA}'")
        # A server that had nothing to undo and needed no other server_id has no journal.
        if progress.phase is RejoinPhase.JOINING or has_journal:
            self._server.write(journal.DROP)
        self._observer.step(f"Let the leader check and unfence {self._address}")
        session.perform(self._hand_over, self._server.managed.unfence)

    def _set_up_applier(self) -> None:
        if self._cluster.has_failover:  # the server becomes a candidate, which must keep pace with the source
            set_up_parallel_apply(self._session, self._cluster.source_log())

    def _set_gtids(self, kept: ServerGtids, progress: RejoinProgress) -> RejoinProgress:
        """Replace the server's GTIDs with those that describe its data, and record that in the same batch."""
        dialect = self._session.dialect
        progress = progress.with_gtids()
        self._observer.step(f"Set the GTIDs of {self._address}, which deletes its binlogs")
        self._server.end_dumps()
        self._server.write(
            "FLUSH LOCAL ENGINE LOGS",  # whatever innodb_flush_log_at_trx_commit is, a crash must not lose the record
            dialect.reset_binlogs,
            *dialect.set_gtids(kept.executed.to_json(), str(kept.applied)),
            progress.record.statement(),
        )
        return progress

    def _change_server_id(self, progress: RejoinProgress) -> RejoinProgress:
        """Give the server an unused server_id, so that it applies the transactions that it once wrote itself."""
        server = self._server
        session = self._session
        # In any later phase, an earlier step has already stopped its writes.
        if progress.phase is RejoinPhase.NOT_STARTED:
            server.isolate()
        other_id = unique_server_id(session, self._cluster)
        progress = progress.with_other_id(server.status.identity, other_id)
        self._observer.step(f"Give {self._address} the server_id {other_id}, or it would skip its own writes")
        server.write(*journal.create(session), progress.record.statement())
        change(session, {"server_id": other_id}, persist=True)
        return progress

    def _attach(self) -> None:
        """Start replication from the cluster, with the user's account, or else through the leader."""
        session = self._session
        managed = self._server.managed
        if self._account is None:
            self._observer.step(f"Let the leader point {self._address} at the cluster")
            # With `provisioning`, the leader leaves the server_id and the fence to this command.
            session.perform(lambda: self._leader.rejoin(provisioning=True), self._show_leader_statements)
            return
        # An existing channel is not reused: it may have a name, or read from the source by position.
        if managed.upstream() is not None:
            managed.reset_replication()
        if session.dialect.has_separate_position:  # MariaDB's gtid_slave_pos lacks the server's own writes
            position = quote(str(read_gtids(session).highest()))
            session.run(f"SET GLOBAL {session.dialect.position_variable} = {position}")
        attach(session, self._cluster, self._account)

    def _show_leader_statements(self) -> None:
        """Show in a dry run the statements with which the leader would point the server at the cluster."""
        self._server.managed.set_read_only()
        self._session.run(*self._server.check.statements)

    def _restore_server_id(self, progress: RejoinProgress) -> None:
        """Give a server that cannot persist settings its own server_id again, as its next restart would."""
        session = self._session
        managed = self._server.managed
        record = progress.record
        self._observer.step(f"Return to server_id {record.server_id}, whose transactions it now has")
        managed.stop_replication()
        change(session, {"server_id": record.server_id})
        managed.start_replication()
        self.lag = catch_up(session, self._cluster)
        # The cluster knows a MariaDB replica by its server_id, and would keep binlogs for the temporary one.
        if not session.dialect.has_server_uuid:
            session.wait_for_changes(lambda: self._leader.forget(f"server-{record.other_id}"), _FORGET_WAIT)

    def _hand_over(self) -> None:
        """Let the leader check once more that the server replicates and has no errant transaction, and unfence it."""
        self._session.value("SELECT RELEASE_ALL_LOCKS()")
        self._leader.rejoin(provisioning=False)
