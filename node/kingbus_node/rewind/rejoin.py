"""The steps of ``kingbus source rejoin --rewind`` and ``--rebuild``.

A kill or a crash may come between any two statements, and the same command then continues:

1. The `Record` is committed together with the undo, so the undo has happened exactly if there is one. It holds the
   GTIDs that the server is to have, because the reset of its binlog deletes them all.
2. The server has no replication channel from before the undo until its GTIDs are right again.
3. The leader neither promotes nor rejoins a server that has the command's lock or its journal.
4. A replica skips events with its own server_id. While it lacks any, it runs with another. MySQL keeps that
   one. MariaDB cannot, so after a restart it may have skipped them, and only a rebuild helps.

A refusal leaves the server as it was. So the undo is rehearsed while replication is only paused, and the channel is
deleted after that.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Final, Literal

from kingbus_node.binlog.executed import ExecutedSet, executed_from_json, parse_single_gtid
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import HOW_TO_TURN_GTIDS_ON
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import change
from kingbus_node.dbserver.dialect import old_variable
from kingbus_node.dbserver.managed.mariadb import MariadbServer
from kingbus_node.dbserver.managed.status import JOURNAL_SCHEMA, ServerStatus
from kingbus_node.failover.protection import source_identities
from kingbus_node.provision import journal
from kingbus_node.provision.attach import ReplicationAccount, attach, catch_up, check_account
from kingbus_node.provision.cluster import ClusterView
from kingbus_node.provision.journal import Command, Journal, unfinished_command
from kingbus_node.provision.server_ids import unique_server_id
from kingbus_node.rewind.errant import Errant, not_last, read_errant
from kingbus_node.rewind.gtids import includes, is_same
from kingbus_node.rewind.obstacles import CannotRewindError, Obstacle
from kingbus_node.rewind.server import Leader, Server
from kingbus_node.rewind.undo import Undo

_MAX_LISTED: Final = 20
_FORGET_WAIT: Final = 5.0

Fill = Callable[[Callable[[], None]], ExecutedSet | None]
"""Checks that a copy can be loaded, calls its argument, and replaces the server's data. Returns the position of the
copy, which a dry run does not know.
"""


@dataclass(slots=True, kw_only=True)
class Record(Journal):
    """The journal of a server whose data is right, after an undo or a copy. The field names are stored."""

    command: Command = Command.REWIND
    before: str = ""  # the GTIDs with the errant ones
    executed: str | None = None  # the GTIDs that it is to have; None once it has them
    position: str = ""  # MariaDB's gtid_slave_pos for those
    server_id: str = ""  # its own, if it has been given `other_id`
    other_id: str = ""
    origin: str = ""  # the server or backup that a rebuild was told to copy
    result: dict[str, Any] = field(default_factory=dict)  # the fields of `Result`


@dataclass(slots=True)
class Result:
    """The command's findings and its action. The field names are those of its JSON output."""

    action: Literal["rejoined", "rewound", "rebuilt", "refused"] = "rejoined"
    errant_gtids: str = ""
    transactions: int = 0
    saved_to: str | None = None


class Rejoin:
    """One run of the command. Methods raise ServerError, OperationError, OSError, and what `leader` raises.

    Without `account`, the leader points the server at the cluster. `directory` gets the errant transactions.
    """

    def __init__(
        self,
        session: DbaSession,
        leader: Leader,
        cluster: ClusterView,
        account: ReplicationAccount | None,
        directory: Path,
    ) -> None:
        if cluster.state.metadata.by_position:
            raise OperationError(
                f"the source has no GTIDs, so nothing tells what {session.address} has in common with it. Empty the "
                f"server, and run `kingbus replicas add`. {HOW_TO_TURN_GTIDS_ON}",
                Reason.POSITION,
            )
        self._leader, self._cluster, self._account, self._directory = leader, cluster, account, directory
        self._server = Server(session, leader, cluster)
        self._session, self._observer, self._address = session, session.observer, session.address
        self.result = Result()
        if account is not None:
            check_account(session, cluster, account)

    def rewind(self) -> None:
        """Undo the server's errant transactions, if it has any, and rejoin. Also raises CannotRewindError."""
        server, record = self._server, Record.read(self._session, Command.REWIND)
        if record is None and not server.log.shares_history(server.status) and not self._session.is_empty():
            raise CannotRewindError(
                f"{self._address} has no transaction in common with the cluster", Obstacle.NO_COMMON_GTID
            )
        if server.status.commits_waiting or server.errant:
            self._check_account()
        server.settle()
        if record is not None and (record.executed is not None or not server.errant):
            self._resume(record)
            return
        self.result.errant_gtids = server.errant_text
        kept = server.log.without_errant(server.status)
        if not server.errant:
            self._check_catch_up(kept)
            self._join(kept, None)
            return
        if server.status.commits_waiting:
            self._observer.note("The real run goes on with what those commits turn out to have changed.")
            return
        with self._errant() as errant:
            if errant.problem is not None:
                raise errant.problem
            self._check_catch_up(kept, record)
            self._check_undo()
            undo = Undo.plan(self._session, errant.transactions)
            self._prepare_undo(undo, errant)
        server.delete_channel()
        self.result.action = "rewound"
        kept = server.log.without_errant(server.status)
        record = self._record(record, kept)
        self._undo(undo, record)
        self._set_gtids(record)
        self._join(kept, record)

    def rebuild(self, fill: Fill, origin: str, confirm: Callable[[], None]) -> None:
        """Replace the server's data, and rejoin. `origin` names what `fill` copies, if the user has chosen that.
        `confirm` comes before the changes, and raises an exception to refuse.
        """
        server, command = self._server, unfinished_command(self._session)
        record = Record.read(self._session, command) if command is Command.REWIND else None
        if record is not None and self._has_usable_copy(record, origin):
            with contextlib.suppress(CannotRewindError):  # nothing was changed, and a new copy helps
                self._resume(record)
                return
        self._check_account()

        def before_changes() -> None:
            if command is Command.REBUILD:  # its errant transactions are saved, and its GTIDs may not describe its data
                confirm()
                return
            server.settle()
            self.result.errant_gtids = server.errant_text
            is_readable = self.result.errant_gtids and not server.status.commits_waiting  # as in a dry run
            with self._errant() if is_readable else contextlib.nullcontext() as errant:
                if errant and errant.problem and errant.problem.obstacle is Obstacle.NOT_IN_BINLOG:
                    self._observer.note(f"Not all of them can be saved: {errant.problem}.")
                confirm()
                if errant and errant.transactions:
                    self._save(errant)
            server.isolate(fence=True)
            server.end_dumps()
            if record is not None and record.other_id and not self._session.can_persist:
                change(self._session, {"server_id": record.server_id})

        position = fill(before_changes)
        self.result.action = "rebuilt"
        if position is None:
            self._observer.note("If the copy lacks transactions that the server wrote, it now gets another server_id.")
        else:
            server.inspect()
        kept = server.log.with_copy(server.status, server.log.executed if position is None else position)
        record = self._record(Record(origin=origin), kept)
        if not self._session.is_mariadb:
            record.executed = None
        server.write(record.statement())
        self._set_gtids(record)
        self._join(kept, record)

    def _resume(self, record: Record) -> None:
        server, status = self._server, self._server.status
        self._observer.note(f"An earlier run has not finished on {self._address}. This one continues it.")
        if record.executed is None:
            kept = server.log.without_errant(status)
        else:
            executed = executed_from_json(status.flavor, record.executed)
            kept = replace(status, executed=executed, applied=MariadbState.parse(record.position))
            before = executed_from_json(status.flavor, record.before)
            is_unchanged = not status.executed or any(is_same(status.executed, gtids) for gtids in (before, executed))
            if not is_unchanged and not self._has_gained_no_data(before, executed):
                raise CannotRewindError(
                    f"the GTIDs of {self._address} have changed since an interrupted rewind", Obstacle.NOT_LAST
                )
        self._check_catch_up(kept, record)
        self.result = Result(**record.result)
        if record.executed is not None:
            self._check_account()
            server.isolate()
        self._set_gtids(record)
        self._join(kept, record)

    # Checks

    def _has_usable_copy(self, record: Record, origin: str) -> bool:
        """Return whether an unfinished rebuild has left the wanted copy, and replication has found no fault in it."""
        if Result(**record.result).action != "rebuilt" or origin not in ("", record.origin) or self._server.errant:
            return False
        status = ReplicaChannel(self._session, default=True).status()
        return status is None or not status.applier_error[0]

    def _has_gained_no_data(self, before: ExecutedSet, kept: ExecutedSet) -> bool:
        """Return whether all that the server has logged since it had the GTIDs `before` is errant, and changed no data.
        `kept` is the part of those that is not errant.
        """
        server, status = self._server, self._server.status
        if not includes(status.executed, before) or not is_same(server.log.without_errant(status).executed, kept):
            return False
        with read_errant(self._session, status, server.log, self._leader.locate) as errant:
            gtids = [transaction.gtid for transaction in errant.transactions if transaction.may_change_data]
            return errant.problem is None and all(
                gtid and parse_single_gtid(status.flavor, gtid)[1](before) for gtid in gtids
            )

    def _check_account(self) -> None:
        if self._account is None and self._server.check.obstacle:
            raise OperationError(self._server.check.obstacle, Reason.REPLICATION)

    def _check_undo(self) -> None:
        variables = self._session.variables()
        for name in ("log_replica_updates", "gtid_mode"):
            if variables.get(name, variables.get(old_variable(name), "ON")) != "ON":
                raise CannotRewindError(
                    f"{self._address} has {name} off, so its binlog may lack later changes", Obstacle.NOT_IN_BINLOG
                )
        if prepared := self._session.prepared_xa():
            raise CannotRewindError(f"{self._address} has the prepared XA transaction {prepared[0]}", Obstacle.XA)

    def _check_catch_up(self, kept: ServerStatus, record: Record | None = None) -> None:
        """Raise CannotRewindError unless replication would give the server all that it lacks."""
        server, status = self._server, self._server.status
        is_blank = not (kept.executed or kept.applied) and status.upstream is None
        if record is None and is_blank and self._session.is_empty():
            raise CannotRewindError(
                f"{self._address} is empty, and the source may have data that is older than its GTIDs", Obstacle.EMPTY
            )
        if not self._cluster.can_continue(kept.applied if self._session.is_mariadb else kept.executed):
            raise CannotRewindError(f"{self._address} lacks transactions that the cluster has purged", Obstacle.PURGED)
        if str(self._address) in self._cluster.state.metadata.skipped:
            raise CannotRewindError(
                f"{self._address} has run with the source's server_id, and has skipped transactions", Obstacle.SKIPPED
            )
        if (filtered := self._cluster.find_filtered(self._session)) and filtered.is_recorded:
            raise CannotRewindError(
                f"{self._address} is a filtered replica of the user {filtered.user}, so it lacks rows",
                Obstacle.FILTERED,
            )
        lost = self._lost(kept, record)
        if not lost or (record is not None and status.server_id == record.other_id):
            return
        if status.upstream is not None or (
            record is None and server.log.may_have_skipped(status, lost, self._leader.locate)
        ):
            raise CannotRewindError(
                f"{self._address} lacks transactions with its own server_id, and may have replicated past them: {lost}",
                Obstacle.SKIPPED,
            )
        # MySQL's InnoDB has the GTIDs of its commits, but MariaDB's are only in the binlog.
        if record is None and self._session.is_mariadb and self._session.value("SELECT @@GLOBAL.sync_binlog") != "1":
            raise CannotRewindError(
                f"{self._address} does not have sync_binlog = 1, so its tables may have changes that its binlog has "
                f"lost: {lost}",
                Obstacle.NOT_IN_BINLOG,
            )
        self._check_account()

    def _lost(self, kept: ServerStatus, record: Record | None) -> str:
        """Return the transactions with the server's own server_id that it lacks, as text."""
        own = replace(kept, server_id=(record and record.server_id) or kept.server_id)
        identities = {own.identity, source_identities(self._cluster.state).get(own.server_id, own.identity)}
        lost = {replace(own, identity=name).lost_own_writes(self._server.log.executed) for name in identities}
        return ",".join(sorted(filter(None, lost)))

    # Steps

    @contextlib.contextmanager
    def _errant(self) -> Iterator[Errant]:
        """Read the errant transactions, and list them."""
        server = self._server
        self._observer.note(f"{self._address} has errant transactions: {server.errant_text}")
        with read_errant(self._session, server.status, server.log, self._leader.locate) as errant:
            self.result.transactions = len(errant.transactions)
            for transaction in errant.transactions[:_MAX_LISTED]:
                self._observer.note(f"  {transaction.gtid}  {transaction.describe()}")
            if len(errant.transactions) > _MAX_LISTED:
                self._observer.note(f"  and {len(errant.transactions) - _MAX_LISTED:,} more")
            yield errant

    def _save(self, errant: Errant) -> None:
        if self._session.dry_run:
            self._observer.step(f"Save them to a file in {self._directory.absolute()}")
            return
        try:
            self.result.saved_to = str(errant.save(self._directory, self._address))
        except OSError as error:
            raise OperationError(
                f"cannot save the errant transactions in {self._directory}: {error}. Choose another with --save-dir"
            ) from error
        program = "mariadb-binlog" if self._session.is_mariadb else "mysqlbinlog"
        self._observer.note(f"Saved them to {self.result.saved_to}. `{program} --verbose` shows their rows.")

    def _record(self, earlier: Record | None, kept: ServerStatus) -> Record:
        return replace(
            earlier or Record(),
            before=self._server.status.executed.to_json(),
            executed=kept.executed.to_json(),
            position=str(kept.applied),
            result=asdict(self.result),
        )

    def _prepare_undo(self, undo: Undo, errant: Errant) -> None:
        """Stop all writes, run the checks that need that, and save the errant transactions."""
        server, executed = self._server, self._server.status.executed
        with server.paused():
            self._check_undo()  # a replica may have prepared an XA transaction meanwhile
            if undo.rows:
                if not is_same(server.status.executed, executed):
                    raise not_last(self._session)
                self._observer.step("Try the undo, and roll it back")
                self._session.run(*server.allow_own_writes(allow=True))
                undo.rehearse(self._session)
                self._session.run(*server.allow_own_writes(allow=False))
            server.refuse_if_changed()
            self._save(errant)

    def _undo(self, undo: Undo, record: Record) -> None:
        server = self._server
        if undo.rows:
            self._observer.step(f"Undo {undo.rows:,} row {'change' if undo.rows == 1 else 'changes'}")
        else:
            self._observer.step("Leave the rows as they are, because these transactions changed no data")
        had_journal = unfinished_command(self._session) is not None
        self._session.run(*server.allow_own_writes(allow=True), *journal.CREATE)
        try:
            undo.apply(self._session, [record.statement()])
        except CannotRewindError as error:  # a failure, and no refusal: the channel is gone
            server.write(*(() if had_journal else (journal.DROP,)))
            raise OperationError(
                f"{error}. It has changed since the trial, and no longer replicates. Run the same command again",
                Reason.IN_USE,
            ) from error
        server.refuse_if_changed()

    def _set_gtids(self, record: Record) -> None:
        if record.executed is None:
            return
        self._observer.step(f"Set the GTIDs of {self._address}, which deletes its binlogs")
        if self._session.is_mariadb:
            gtids = [f"gtid_binlog_state = '{record.executed}'", f"gtid_slave_pos = '{record.position}'"]
        else:
            gtids = [f"gtid_purged = '{record.executed}'"]
        record.executed = None
        self._server.end_dumps()
        self._server.write(
            "FLUSH LOCAL ENGINE LOGS",  # whatever innodb_flush_log_at_trx_commit is, a crash must not lose the record
            self._session.reset_statement,
            *(f"SET GLOBAL {assignment}" for assignment in gtids),
            record.statement(),
        )

    def _join(self, kept: ServerStatus, record: Record | None) -> None:
        """Make the server a replica that has caught up, and hand it to the leader."""
        server, session = self._server, self._session
        if self._lost(kept, record) and (record is None or record.other_id != server.status.server_id):
            record = self._change_server_id(record)
        self._attach()
        catch_up(session, self._cluster)
        if record is not None and record.other_id and not session.can_persist:
            self._restore_server_id(record)
        if record is not None or session.value(f"SHOW DATABASES LIKE '{JOURNAL_SCHEMA}'"):
            server.write(journal.DROP)
        self._hand_over()

    def _attach(self) -> None:
        server, session = self._server, self._session
        if self._account is not None:
            managed = server.managed
            if managed.upstream() is not None:  # it may have a name, or read from the source by position
                managed.reset_replication()
            if isinstance(managed, MariadbServer):
                session.run(managed.position_statement())
            attach(session, self._cluster, self._account)
            return
        self._observer.step(f"Let the leader point {self._address} at the cluster")
        if session.dry_run:
            server.managed.set_read_only()
            session.run(*server.check.statements)
        else:
            self._leader.rejoin(provisioning=True)

    def _hand_over(self) -> None:
        """Let the leader check once more that the server replicates and has no errant transaction, and unfence it."""
        session = self._session
        self._observer.step(f"Let the leader check and unfence {self._address}")
        if session.dry_run:
            self._server.managed.unfence()
            return
        session.value("SELECT RELEASE_ALL_LOCKS()")
        self._leader.rejoin(provisioning=False)

    def _change_server_id(self, record: Record | None) -> Record:
        server, session = self._server, self._session
        if record is None:
            server.isolate()
            record = Record(result=asdict(self.result))
        record.server_id = record.server_id or server.status.server_id
        record.other_id = unique_server_id(session, self._cluster)
        self._observer.step(f"Give {self._address} the server_id {record.other_id}, or it would skip its own writes")
        server.write(*journal.CREATE, record.statement())
        change(session, {"server_id": record.other_id}, persist=True)
        return record

    def _restore_server_id(self, record: Record) -> None:
        session, managed = self._session, self._server.managed
        self._observer.step(f"Return to server_id {record.server_id}, whose transactions it now has")
        managed.stop_replication()
        change(session, {"server_id": record.server_id})
        managed.start_replication()
        catch_up(session, self._cluster)
        # The cluster tells MariaDB's replicas apart by their server_id, and would keep binlogs for the other one.
        if session.is_mariadb and not session.dry_run:
            session.wait_until(lambda: self._leader.forget(f"server-{record.other_id}"), _FORGET_WAIT)
