"""Compares a rewound server with the source, and marks it unless they are equal.

The comparison finds                    the server                  the command
equal tables                            is a candidate              succeeds
a difference                            is marked as different      asks for a rebuild, unless the user accepts it
nothing, as the source is unavailable   is marked as not compared   says so; with a `Doubt`, it fails

After a failure the journal stays, so the next run compares again.
"""

import contextlib
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

from pymysql.constants import ER

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.databases import read_non_transactional_tables
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.fingerprints.model import Difference
from kingbus_node.dbserver.markers import Mark, read_marks
from kingbus_node.jobs.copies.logins import Endpoint
from kingbus_node.jobs.copies.marking import marked_tables, remove_marks, set_mark
from kingbus_node.jobs.copies.report import MAX_DIFFERENCES, FillReport, Proof
from kingbus_node.jobs.copies.verify.compare import compare_servers
from kingbus_node.jobs.copies.verify.scope import Scope
from kingbus_node.jobs.copies.verify.verdict import Finding, Verdict
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle, UnprovableError
from kingbus_node.jobs.recovery.rewind.affected import AffectedTables
from kingbus_node.jobs.recovery.rewind.memory_tables import open_memory_tables
from kingbus_node.jobs.recovery.rewind.returning_server import ReturningServer
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Problem

_SHOWN: Final = 5
_ROW_CONFLICTS: Final = (
    *(ER.KEY_NOT_FOUND, ER.DUP_KEY, ER.DUP_ENTRY, ER.DUP_UNIQUE),
    *(ER.NO_REFERENCED_ROW, ER.NO_REFERENCED_ROW_2, ER.ROW_IS_REFERENCED, ER.ROW_IS_REFERENCED_2),
)
"""The errors of an applier that finds other rows than the source did. Others, such as a lock timeout, can pass."""
_OTHER_LOGIN: Final = "If the source needs another login, give --source-defaults-file"


class SourceComparison:
    """The comparison in one run. `source` returns the source with its login, or raises OperationError if there is none.
    `against` is the address of that server if it stands in for another cluster's nodes. `report` has the outcome.
    Methods raise ServerError and OperationError.
    """

    def __init__(
        self,
        server: ReturningServer,
        source: Callable[[], Endpoint],
        *,
        accept_differences: bool,
        against: Address | None = None,
    ) -> None:
        self._session = server.session
        self._address = server.address
        self._accept_differences = accept_differences
        self._source = source
        self._source_address = against or server.cluster.source
        self._source_name = None if against else server.cluster.source_identity.name
        self._lacks_server = server.cluster.follows_cluster and against is None
        self.report = FillReport(origin=str(self._source_address))
        self.why_not_compared = ""

    def check_possible(self, affected: AffectedTables) -> None:
        """Raise CannotUndoError if an undo would depend on a comparison that cannot be made."""
        if affected.doubt is not None and (problem := self._find_access_problem()):
            raise UnprovableError(
                f"{affected.doubt.text}, so it must be compared with the source, but {problem.summary}",
                affected.doubt.obstacle,
                advice=problem.advice,
            )

    @contextlib.contextmanager
    def watching_replication(self, affected: AffectedTables) -> Iterator[None]:
        """Raise CannotUndoError if the block fails because the source's transactions do not fit the rewound rows."""
        try:
            yield
        except CannotUndoError, ServerError:
            # The comparison's own refusal and the errors of this session say nothing about the applier.
            raise
        except Exception as error:  # also the leader's refusal, whose type is its own choice
            channel = ReplicaChannel(self._session, default=True)
            # If no table is affected, the undo cannot be the cause of the applier's error.
            status = None if affected.is_empty else channel.status()
            # There is no status either if the failure came before the channel was created.
            if status is None or status.applier_error.code not in _ROW_CONFLICTS:
                raise
            code, text = status.applier_error
            # With parallel apply, the channel's own error only says that a worker has failed.
            cause = f"{(channel.worker_error() or text).rstrip('. ')} (error {code})"
            set_mark(self._session, Mark.DIFFERS)
            self.report.proof = Proof.DIFFERS
            self.report.differences = [cause]
            raise CannotUndoError(
                f"after the undo, the source's transactions do not fit its rows: {cause}", Obstacle.DIFFERS
            ) from error

    def compare(self, affected: AffectedTables) -> None:
        """Compare the `affected` tables, those that an earlier run could not, and the MEMORY tables, which a restart
        empties. Also raises CannotUndoError.
        """
        affected |= self._left_over()
        affected |= self._session.after_changes(self._memory_tables, assumed=AffectedTables())
        if not affected.is_empty:
            self._session.observer.step(f"Compare {affected.describe()} with the source {self._source_address}")
            self._session.after_changes(lambda: self._compare(affected))

    def _memory_tables(self) -> AffectedTables:
        """Open the MEMORY tables on both servers, and return them; none if the source is unavailable."""
        names = open_memory_tables(self._session)
        if not names:
            return AffectedTables()
        # Set no mark: it would keep the server from replacing a failed source, which has lost those rows too.
        if problem := self._why_unavailable():
            listed = list_some(sorted(map(str, names)), _SHOWN)
            self._session.observer.note(f"Not compared, though a restart empties MEMORY tables: {listed}: {problem}.")
            return AffectedTables()
        with contextlib.closing(self._source().login.connect(self._source_address)) as source:
            open_memory_tables(source)  # a comparison leaves out those that either side has closed
        return AffectedTables(names)

    def _left_over(self) -> AffectedTables:
        """Return the tables that an earlier run has marked as not compared. A mark that lists none stands for all."""
        if Mark.NOT_COMPARED not in read_marks(self._session):
            return AffectedTables()
        names = marked_tables(self._session, Mark.NOT_COMPARED)
        return AffectedTables(frozenset(TableName(*name) for name in names) or None)

    def _find_access_problem(self) -> Problem | None:
        """Return the problem that keeps this machine from reading the source, if there is one."""
        if self._lacks_server:
            summary = f"{self._source_address} is another Kingbus cluster, whose source --against must name"
            return Problem(Reason.REQUEST, summary)
        if summary := self._why_unavailable():
            return Problem(Reason.LOGIN, summary, advice=_OTHER_LOGIN)
        return None

    def _why_unavailable(self) -> str:
        """Return why this machine cannot read the source, or '' if it can."""
        address = self._source_address
        try:
            with contextlib.closing(self._source().log_in(Job.VERIFY)) as source:
                is_source = self._source_name in (None, read_identity(source).name)
        except (ServerError, OperationError) as error:
            return f"the login to {address} has failed: {str(error).rstrip('.;')}"
        return "" if is_source else f"on this machine, {address} leads to another server than the source"

    def _compare(self, affected: AffectedTables) -> None:
        """Run the comparison, and set or remove the server's marks as the table at the top of this file says."""
        if problem := self._find_access_problem():
            self._leave_uncompared(affected, str(problem))
            return
        verdict = self._verdict(affected.names)
        # Fewer tables were compared than named, so the source's later transactions have dropped or renamed one.
        if affected.names is not None and verdict.tables < len(affected.names) and not verdict.differences:
            self._session.observer.note("One of them is gone. It may have another name now, so all are compared.")
            affected |= AffectedTables(None)
            verdict = self._verdict(None)
        self.report.tables = verdict.tables
        if differences := verdict.differences or self._compare_non_transactional(affected):
            self._mark_different(differences)
        elif verdict.uncompared:
            self._leave_uncompared(affected, _summary(verdict.uncompared))
        else:
            remove_marks(self._session, Mark.NOT_COMPARED)
            self.report.proof = Proof.EQUAL
            tables = f"{self.report.tables:,} {'table' if self.report.tables == 1 else 'tables'}"
            self._session.observer.note(f"Compared {tables}, and found no difference.")

    def _compare_non_transactional(self, affected: AffectedTables) -> list[Difference]:
        """Compare the other tables of engines without transactions, such as MyISAM, and return their differences.

        A statement or a trigger changes such a table before that is logged, and a crash does not take it back.
        """
        if affected.names is None:  # all tables have been compared
            return []
        names = read_non_transactional_tables(self._session) - affected.names
        if not names:
            return []
        verdict = self._verdict(names)
        self.report.tables += verdict.tables
        # This sets no mark. Such tables have no snapshot, so a busy one would keep the server from being a candidate.
        if verdict.uncompared:
            self._session.observer.note(f"Not compared: {_summary(verdict.uncompared)}.")
        return verdict.differences

    def _verdict(self, names: Collection[TableName] | None) -> Verdict:
        """Compare some tables with the source's; for None, all tables."""
        session = self._session
        server = Endpoint(session.login, self._address)
        verdict = compare_servers(
            server, self._source(), session.observer, scope=Scope.of_tables(names), on_wait=session.keep_alive
        )
        for note in verdict.notes:
            session.observer.note(note)
        return verdict

    def _mark_different(self, differences: list[Difference]) -> None:
        """Mark the server as different, and raise CannotUndoError unless the user accepts differences."""
        set_mark(self._session, Mark.DIFFERS, [(one.name.database, one.name.name) for one in differences])
        self.report.differences = list(map(str, differences[:MAX_DIFFERENCES]))
        self.report.proof = Proof.ACCEPTED if self._accept_differences else Proof.DIFFERS
        if not self._accept_differences:
            tables = [replace(one, ranges=()) for one in differences]  # status shows this text, so it names no row
            raise CannotUndoError(f"after the undo, it differs from the source: {_summary(tables)}", Obstacle.DIFFERS)
        self._session.observer.note(f"Accepted these differences: {_summary(differences)}.")

    def _leave_uncompared(self, affected: AffectedTables, problem: str) -> None:
        """Mark the server as not compared. Fail instead if its rows may well be wrong, so that it stays closed to
        clients.
        """
        session = self._session
        if not self._accept_differences and (affected.doubt is not None or Mark.DIFFERS in read_marks(session)):
            raise OperationError(
                f"{self._address} cannot be compared with the source, so it is no candidate: {problem}",
                Reason.UNFINISHED,
                advice="Run the same command again, or use --rebuild",
            )
        if affected.is_everything:  # a mark stands for all tables only if it lists none
            remove_marks(session, Mark.NOT_COMPARED)
        set_mark(session, Mark.NOT_COMPARED, [(str(schema), str(name)) for schema, name in affected.names or ()])
        self.why_not_compared = problem
        session.observer.note(f"Not compared: {problem}.")


def _summary(findings: Sequence[Finding]) -> str:
    return list_some(list(map(str, findings)), _SHOWN, "; ")
