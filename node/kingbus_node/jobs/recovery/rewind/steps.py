"""The steps of ``kingbus source rejoin --rewind`` and ``--rebuild``.

A kill or a crash may come between any two statements, and the same command then continues:

1. The `RejoinRecord` is committed together with the undo, so the undo has happened exactly if there is one. It holds
   the GTIDs that the server is to have, because the reset of its binlog deletes them all.
2. The server has no replication channel from before the undo until its GTIDs are right again.
3. The leader neither promotes nor rejoins a server that has the command's lock or its journal.
4. A replica skips events with its own server_id. While it lacks any, it runs with another. MySQL keeps that
   one. MariaDB cannot, so after a restart it may have skipped them, and only a rebuild helps.
5. The record names the tables that are to be compared with the source, and stays until that has been done.

A refusal leaves the server as it was. So the undo is rehearsed while replication is only paused, and the channel is
deleted after that. Only a difference from the source is found later than that.
"""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kingbus_node.binlog.executed import ExecutedSet, executed_from_json, parse_single_gtid
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.comparison.rewinding import is_same
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.databases import is_empty, prepared_xa
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.settings import change
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.failover.protection import rebuild_command
from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.attach import ReplicationAccount
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.journal import Command, unfinished_command
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.rewind.affected import AffectedTables
from kingbus_node.jobs.recovery.rewind.errant import Errant, read_errant
from kingbus_node.jobs.recovery.rewind.joining import Joiner
from kingbus_node.jobs.recovery.rewind.memory_tables import open_memory_tables
from kingbus_node.jobs.recovery.rewind.progress import (
    Action,
    RejoinPhase,
    RejoinProgress,
    RejoinRecord,
    RejoinResult,
    RewindStart,
)
from kingbus_node.jobs.recovery.rewind.returning_server import ReturningServer
from kingbus_node.jobs.recovery.rewind.source_comparison import SourceComparison
from kingbus_node.jobs.recovery.rewind.undo import Undo
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message

if TYPE_CHECKING:  # the leader's own rewind never fills a server, and need not load the code for it
    from kingbus_node.jobs.recovery.rewind.new_copy import NewCopy

_MAX_LISTED: Final = 20


def rebuild_advice(refusal: CannotUndoError, server: Address, cluster: ClusterView) -> Message:
    """Return the advice that follows the refusal of a rewind."""
    # The text of such a refusal already ends with advice, to which a rebuild is the alternative.
    verb = "Or run" if refusal.has_remedy else "Run"
    command = rebuild_command(server, cluster.state) if cluster.follows_cluster else cluster.rebuild_command(server)
    return Message(f"{verb} ", command, ", which replaces its data")


def _is_among(gtid: str, gtids: ExecutedSet) -> bool:
    """Return whether a set has a transaction. One without a GTID, given as '', is in no set."""
    if not gtid:
        return False
    _, is_in = parse_single_gtid(gtids.flavor, gtid)
    return is_in(gtids)


class RejoinRun:
    """One run of the command. Methods raise ServerError, OperationError, OSError, and what the leader raises.

    Without `account`, the leader points the server at the cluster. `directory` gets the errant transactions. `keep` may
    move that file to a safer place before anything is undone, and returns the name of that.
    """

    def __init__(
        self,
        server: ReturningServer,
        account: ReplicationAccount | None,
        directory: Path,
        keep: Callable[[Path, RejoinResult], str],
    ) -> None:
        self._server = server
        self._joiner = Joiner(server, account)
        self._directory = directory
        self._keep = keep
        self._session = server.session
        self._observer = server.session.observer
        self._address = server.address
        self.result = RejoinResult()

    @property
    def lag(self) -> float:
        """Once the server has joined: 0 if it has caught up, or else the seconds by which it stays behind."""
        return self._joiner.lag

    # Rewind

    def rewind(self, comparison: SourceComparison) -> None:
        """Undo the server's errant transactions, if it has any, rejoin, and compare. Also raises CannotUndoError."""
        server = self._server
        joiner = self._joiner
        progress = RejoinProgress.of(RejoinRecord.read(self._session, Command.REWIND))
        # An empty server is refused later, with its own reason. An interrupted run may have deleted the GTIDs.
        if progress.phase is RejoinPhase.NOT_STARTED and not server.shares_history and not is_empty(self._session):
            raise CannotUndoError(
                f"{self._address} has no transaction in common with the cluster", Obstacle.NO_COMMON_GTID
            )
        # An undo deletes the replication channel, so check before any change that a new one can be made. Commits that
        # wait for a semi-sync acknowledgement may turn out to be errant once `settle` has ended them.
        if server.status.commits_waiting or server.errant:
            joiner.require_account()
        server.settle()
        self._open_memory_tables()
        match progress.rewind_start(has_errant=bool(server.errant)):
            case RewindStart.RESUME:
                kept = self._resume(progress)
                self._join_and_compare(kept, progress, comparison)
            case RewindStart.UNDO:
                self._rewind_errant(progress, comparison)
            case RewindStart.JOIN:
                joiner.check_catch_up(server.without_errant, progress)
                self._join_and_compare(server.without_errant, progress, comparison)

    def _open_memory_tables(self) -> None:
        """Make a restarted server log now that its MEMORY tables are empty, which adds errant transactions."""
        # The result is empty if the server has no such tables. A dry run does not open them.
        if self._session.after_changes(lambda: open_memory_tables(self._session)):
            self._server.inspect()
            if self._server.errant:
                self._joiner.require_account()

    def _rewind_errant(self, progress: RejoinProgress, comparison: SourceComparison) -> None:
        """Check, save and undo the errant transactions, and then rejoin and compare."""
        server = self._server
        self.result.errant_gtids = server.errant_text
        if server.status.commits_waiting:  # only in a dry run, in which `settle` has not ended them
            self._observer.note("The real run goes on with what those commits turn out to have changed.")
            return
        with self._list_errant() as errant:
            if errant.problem is not None:
                raise errant.problem
            self._joiner.check_catch_up(server.without_errant, progress)
            self._check_undo()
            undo = Undo.plan(self._session, errant.transactions)
            affected = self._prepare_undo(undo, errant, comparison)
        server.delete_channel()
        self.result.action = Action.REWOUND
        kept = server.without_errant
        progress = progress.with_affected(affected).with_data(server.status.gtids.executed, kept, self.result)
        self._undo(undo, progress.record)
        self._join_and_compare(kept, progress, comparison)

    def _join_and_compare(self, kept: ServerGtids, progress: RejoinProgress, comparison: SourceComparison) -> None:
        with comparison.watching_replication(progress.affected):
            self._joiner.join(kept, progress, lambda: comparison.compare(progress.affected))

    def _check_undo(self) -> None:
        """Raise CannotUndoError if the server's binlog may lack changes, or it has a prepared XA transaction."""
        names = ["log_replica_updates"]
        if self._session.dialect.has_gtid_mode:  # only MySQL has this setting
            names.append("gtid_mode")
        variables = read_variables(self._session, names)
        for name in names:
            if variables[name] != "ON":
                raise CannotUndoError(
                    f"{self._address} has {name} off, so its binlog may lack later changes", Obstacle.NOT_IN_BINLOG
                )
        if prepared := prepared_xa(self._session):
            raise CannotUndoError(f"{self._address} has the prepared XA transaction {prepared[0]}", Obstacle.XA)

    def _prepare_undo(self, undo: Undo, errant: Errant, comparison: SourceComparison) -> AffectedTables:
        """Stop all writes, run the checks that need that, and save the errant transactions. Return the tables that are
        to be compared.
        """
        server = self._server
        executed = self._server.status.gtids.executed
        affected = undo.affected
        with server.paused():
            self._check_undo()  # a replica may have prepared an XA transaction meanwhile
            # Other transactions follow the errant ones in the binlog, or the applier has run some since that was read.
            if undo.rows and not (errant.are_last and is_same(server.status.gtids.executed, executed)):
                # Through a statement or a cascade, the errant rows may have had an effect on any table.
                affected |= AffectedTables.everything(
                    Obstacle.NOT_LAST, f"{self._address} has applied other transactions after its errant ones"
                )
            comparison.check_possible(affected)
            if undo.rows:  # transactions that changed no data leave nothing to try
                self._observer.step("Try the undo, and roll it back")
                self._session.run(*server.allow_own_writes(allow=True))
                undo.rehearse(self._session)
                self._session.run(*server.allow_own_writes(allow=False))
            server.refuse_if_changed()
            self._save(errant)
        return affected

    def _undo(self, undo: Undo, record: RejoinRecord) -> None:
        """Undo the rows, and save the `record` in the same transaction."""
        server = self._server
        if undo.rows:
            self._observer.step(f"Undo {undo.rows:,} row {'change' if undo.rows == 1 else 'changes'}")
        else:
            self._observer.step("Leave the rows as they are, because these transactions changed no data")
        # If the undo fails, the journal of an earlier run must stay.
        had_journal = unfinished_command(self._session) is not None
        self._session.run(*server.allow_own_writes(allow=True), *journal.create(self._session))
        try:
            undo.apply(self._session, [record.statement()])
        except CannotUndoError as error:
            # The rows have changed since the rehearsal. A refusal would mean that the server is as it was, but its
            # channel is gone, so this is reported as a failure.
            cleanup = () if had_journal else (journal.DROP,)
            server.write(*cleanup)  # which also turns super_read_only on again
            advice = "It has changed since the trial, and no longer replicates. Run the same command again"
            raise OperationError(Message(error), Reason.IN_USE, advice=advice) from error
        server.refuse_if_changed()

    # Rebuild

    def rebuild(self, copy: NewCopy) -> None:
        """Replace the server's data, and rejoin. If an interrupted run has loaded a good copy, go on with that."""
        command = unfinished_command(self._session)
        # Once a rebuild has loaded its copy, it keeps its record under the name of a rewind.
        record = RejoinRecord.read(self._session, command) if command is Command.REWIND else None
        earlier = RejoinProgress.of(record, command)
        if self._can_keep_copy(earlier, copy):
            # If that copy can no longer catch up, as after a purge, nothing was changed, and a new copy is loaded.
            with contextlib.suppress(CannotUndoError):
                kept = self._resume(earlier)
                self._joiner.join(kept, earlier, copy.compare)
                return
        self._rebuild_from_new_copy(earlier, copy)

    def _can_keep_copy(self, earlier: RejoinProgress, copy: NewCopy) -> bool:
        """Return whether an earlier run has loaded the wanted copy, and nothing has shown since that it is wrong."""
        if not earlier.has_copy(copy.origin):
            return False
        return not (self._server.errant or self._has_applier_error() or copy.is_rejected())

    def _rebuild_from_new_copy(self, earlier: RejoinProgress, copy: NewCopy) -> None:
        server = self._server

        def before_changes() -> None:
            if earlier.phase is RejoinPhase.COPYING:  # an earlier run has already taken the server out of use
                copy.confirm(has_own_data=False)
            else:
                self._take_out_of_use(earlier, copy)

        self._joiner.require_account()
        position = copy.fill(before_changes)
        self.result.action = Action.REBUILT
        if position is None:  # a dry run, which goes on as if the copy had all of the cluster's transactions
            self._observer.note("If the copy lacks transactions that the server wrote, it now gets another server_id.")
            position = server.cluster.executed
        else:
            server.inspect()
        kept = server.log.with_copy(position)
        progress = RejoinProgress.of(RejoinRecord(origin=copy.origin))
        progress = progress.with_data(server.status.gtids.executed, kept, self.result)
        # `fill` has given a MySQL all its GTIDs. A MariaDB has only got gtid_slave_pos, and `join` sets the rest.
        if not self._session.dialect.has_separate_position:
            progress = progress.with_gtids()
        server.write(progress.record.statement())
        self._joiner.join(kept, progress, copy.compare)

    def _has_applier_error(self) -> bool:
        status = ReplicaChannel(self._session, default=True).status()
        return status is not None and bool(status.applier_error.code)

    def _take_out_of_use(self, earlier: RejoinProgress, copy: NewCopy) -> None:
        """Ask the user, save the errant transactions, and then fence the server and delete its channel."""
        server = self._server
        server.settle()
        self.result.errant_gtids = server.errant_text
        has_own_data = not earlier.is_rebuilt  # otherwise it only has the copy that an earlier run has loaded
        # Commits can still be waiting in a dry run, and then their transactions cannot be read.
        if self.result.errant_gtids and not server.status.commits_waiting:
            with self._list_errant() as errant:
                # Unlike a rewind, a rebuild goes on if the binlog is unreadable or lacks some errant transactions.
                if errant.problem is not None and errant.problem.obstacle is Obstacle.NOT_IN_BINLOG:
                    self._observer.note(Message("Not all of them can be saved: ", errant.problem, "."))
                copy.confirm(errant.transactions, has_own_data=has_own_data)
                if errant.transactions:
                    self._save(errant)
        else:
            copy.confirm(has_own_data=has_own_data)
        server.isolate(fence=True)
        server.end_dumps()
        # An earlier run has given the server a temporary server_id. Take that back, because the new record will not
        # know its own. A server with SET PERSIST keeps the other one.
        if earlier.record.other_id and not self._session.can_persist:
            change(self._session, {"server_id": earlier.record.server_id})

    # Both

    def _resume(self, progress: RejoinProgress) -> ServerGtids:
        """Get the server ready to join after an interruption, and return the GTIDs of its data."""
        self._observer.note(f"An earlier run has not finished on {self._address}. This one continues it.")
        is_setting_gtids = progress.phase is RejoinPhase.SETTING_GTIDS
        # Until the GTIDs have been set, only the record knows which of them describe the data.
        kept = self._recorded_gtids(progress.record) if is_setting_gtids else self._server.without_errant
        self._joiner.check_catch_up(kept, progress)
        self.result = progress.result
        if is_setting_gtids:  # nothing may write or replicate while the GTIDs are replaced
            self._joiner.require_account()
            self._server.isolate()
        return kept

    def _recorded_gtids(self, record: RejoinRecord) -> ServerGtids:
        """Return the GTIDs that the server is to get. Raises CannotUndoError if its data may have changed since."""
        gtids = self._server.status.gtids
        flavor = self._session.dialect.flavor
        before = executed_from_json(flavor, record.before)
        kept = executed_from_json(flavor, record.executed or "")
        # The interrupted run may have stopped after the reset of the GTIDs, before it, or after it set the new ones.
        is_unchanged = not gtids.executed or is_same(gtids.executed, before) or is_same(gtids.executed, kept)
        if not is_unchanged and not self._has_gained_no_data(before, kept):
            raise CannotUndoError(
                f"the GTIDs of {self._address} have changed since an interrupted rewind", Obstacle.NOT_LAST
            )
        return replace(gtids, executed=kept, applied=MariadbState.parse(record.position))

    def _has_gained_no_data(self, before: ExecutedSet, kept: ExecutedSet) -> bool:
        """Return whether all that the server has logged since it had the GTIDs `before` is errant, and changed no data.
        `kept` is the part of those that is not errant.

        A FLUSH changes no data, and neither does the TRUNCATE that a restarted server logs for a MEMORY table.
        """
        server = self._server
        if not server.status.gtids.executed.covers(before) or not is_same(server.without_errant.executed, kept):
            return False
        with read_errant(self._session, server.status, server.log, server.leader.locate) as errant:
            if errant.problem is not None:  # a transaction that cannot be read may have changed data
                return False
            with_changes = (transaction for transaction in errant.transactions if transaction.may_change_data)
            return all(_is_among(transaction.gtid, before) for transaction in with_changes)

    @contextlib.contextmanager
    def _list_errant(self) -> Iterator[Errant]:
        """Read the errant transactions, and list them."""
        server = self._server
        self._observer.note(f"{self._address} has errant transactions: {server.errant_text}")
        with read_errant(self._session, server.status, server.log, server.leader.locate) as errant:
            self.result.transactions = len(errant.transactions)
            for transaction in errant.transactions[:_MAX_LISTED]:
                self._observer.note(f"  {transaction.gtid}  {transaction.describe()}")
            if len(errant.transactions) > _MAX_LISTED:
                self._observer.note(f"  and {len(errant.transactions) - _MAX_LISTED:,} more")
            yield errant

    def _save(self, errant: Errant) -> None:
        """Write the errant transactions to a file. A dry run only announces that."""
        self._session.perform(
            lambda: self._write_file(errant),
            lambda: self._observer.step(f"Save them to a file in {self._directory.absolute()}"),
        )

    def _write_file(self, errant: Errant) -> None:
        try:
            path = errant.save(self._directory, self._address)
        except OSError as error:
            raise OperationError(
                f"cannot save the errant transactions in {self._directory}",
                Reason.FILE,
                cause=error,
                advice="Choose another with --save-dir",
            ) from error
        self.result.saved_to = self._keep(path, self.result)
        program = self._session.dialect.binlog_program
        self._observer.note(f"Saved them to {self.result.saved_to}. `{program} --verbose` shows their rows.")
