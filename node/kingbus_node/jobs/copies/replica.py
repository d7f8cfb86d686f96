"""Carries out ``replicas add``: fills a server, points it at the cluster, and waits until it has caught up."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from kingbus_node.archive.backups import is_backup_id
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.cluster.filtered_replicas import replica_id
from kingbus_node.dbserver.comparison.compare import has_reached
from kingbus_node.dbserver.dba.channel import ReplicaChannel, remove_channels
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.grant_tables import FLUSH_PRIVILEGES, activate_accounts
from kingbus_node.dbserver.dba.parallel_setup import set_up_parallel_apply
from kingbus_node.dbserver.dba.position import anonymous_binlog, read_position
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import (
    change,
    exact_settings,
    loading_settings,
    missing_options,
    run_while_read_only,
)
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.events import list_events, set_status
from kingbus_node.dbserver.facts.access import Access
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.variables import read_persisted
from kingbus_node.dbserver.markers import Mark, read_marks
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.attach import (
    ReplicationAccount,
    attach,
    catch_up,
    check_account,
    make_read_only,
    replicates_from,
    stop_writes,
)
from kingbus_node.jobs.copies.clone import CloneFailedError, StoredClone, bounds_problem, clone, put_back, stored_report
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.donor import StreamedDump
from kingbus_node.jobs.copies.fill import FillJournal, Phase, SqlDump, change_back, change_settings, replace_data
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.inventory import record_databases
from kingbus_node.jobs.copies.journal import Command
from kingbus_node.jobs.copies.load import end_earlier_load, find_client
from kingbus_node.jobs.copies.logins import source_login
from kingbus_node.jobs.copies.marking import describe_mark, remove_marks
from kingbus_node.jobs.copies.own_parts import OwnParts
from kingbus_node.jobs.copies.plugins import semi_sync_plugin, settle_semi_sync
from kingbus_node.jobs.copies.proof import compare_with_donor
from kingbus_node.jobs.copies.replica_plan import ReplicaPlan, plan_replica
from kingbus_node.jobs.copies.report import CopyDiffersError, FillReport, Proof, summarize
from kingbus_node.jobs.copies.resume import resume_position, set_position
from kingbus_node.source.abandoned import abandoned_gtids, with_abandoned
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.util.suggestions import suggest

_SOURCE_SEMI_SYNC: Final = frozenset({"rpl_semi_sync_source_enabled", "rpl_semi_sync_master_enabled"})


class NewReplica:
    """One server on its way to being a replica. Methods raise OperationError, ServerError, StoreError and OSError."""

    def __init__(self, context: JobContext, session: DbaSession, cluster: ClusterView, options: FillOptions) -> None:
        self._context = context
        self._session = session
        self._cluster = cluster
        self._options = options
        self._observer = session.observer
        self._source_login = source_login(session, options)
        self._source_variables = stored_variables(cluster.state.metadata)
        self.lag = 0.0  # see `catch_up`

    def check(self, account: ReplicationAccount) -> None:
        """Refuse what would keep `add` from filling the server once that is empty, and has a free server_id."""
        check_account(self._session, self._cluster, account)
        with contextlib.ExitStack() as stack:
            plan_replica(self._context, self._session, self._cluster, self._options, Command.ADD, stack, is_early=True)

    def add(self, account: ReplicationAccount, finish: Callable[[], None] = lambda: None) -> FillReport | None:
        """Fill a server if it is empty, and let it catch up. Return None if it already was a replica. `finish` is the
        caller's last step, which the next run repeats if this one is interrupted.
        """
        session = self._session
        cluster = self._cluster
        session.lock()
        check_account(session, cluster, account)
        if journal.unfinished_command(session) is None and replicates_from(session, cluster):
            if filtered := cluster.find_filtered(session):
                remedy = "To make it a full replica, empty it first"
                raise OperationError(f"{session.address} {filtered.describe(remedy)}", Reason.FILTERED)
            self._set_up_applier()
            self.lag = catch_up(session, cluster)
            for mark in read_marks(session):
                self._observer.note(
                    f"{session.address} {describe_mark(session, mark)}. {mark.remedy(session.address)}."
                )
            return None
        plan = self._fill(Command.ADD, lambda: None)
        with self._final_accounts():
            start = self._start_position(plan)
            self._set_up_applier()
            attach(session, cluster, account, start)
            self.lag = catch_up(session, cluster)
            if plan.record.keeps_data:
                self._observer.step(f"Compare {session.address} with {cluster.source}")
                session.after_changes(self._compare_kept_data)
            else:
                self.compare_clone()
            finish()
            report = FillReport.read(session)
            self._observer.step("Delete the journal")
            run_while_read_only(session, *journal.delete(session))
            variables = session.variables()
        for name, value in exact_settings(variables, self._source_variables).items():
            if name == "slave_ddl_exec_mode":  # MariaDB's default harms only a restore that skips transactions
                continue
            self._observer.note(
                f"{session.address} has {name}={variables[name]!r} instead of {value!r}, so its data can come to "
                "differ from the source's."
            )
        return report

    def _set_up_applier(self) -> None:
        """Let a managed server keep pace. Any other keeps its settings, since `failover off` would not find it."""
        if self._cluster.manages(self._session.address):
            set_up_parallel_apply(self._session)

    def rebuild(self, before_changes: Callable[[], None]) -> ExecutedSet | None:
        """Replace a server's data, and return its GTIDs, unless this is a dry run. `before_changes` is called once all
        checks have passed. The caller starts replication, calls `compare_clone`, and deletes the journal.
        """
        session = self._session
        session.lock()
        self._fill(Command.REBUILD, before_changes)
        with self._final_accounts():
            make_read_only(session)
        return session.after_changes(lambda: read_position(session))

    def compare_clone(self) -> None:
        """Compare a server that has caught up with its donor, if it is a clone that has yet to pass that."""
        self._session.perform(
            self._compare_clone, lambda: self._observer.note("A clone is compared with its donor here.")
        )

    def _compare_clone(self) -> None:
        session = self._session
        accepts = self._options.accept_differences
        report = FillReport.read(session)
        if report.proof is Proof.DIFFERS and accepts:
            report.proof = Proof.ACCEPTED
            report.save(session)
        elif report.proof is Proof.DIFFERS:
            raise CopyDiffersError(session.address, report)
        elif report.proof is Proof.CLONED:
            self._observer.step(f"Compare {session.address} with {report.origin}")
            compare_with_donor(session, self._source_login, self._cluster.source, report, accept_differences=accepts)
            self.lag = catch_up(session, self._cluster)  # a failed comparison must not hide an error there

    def _compare_kept_data(self) -> None:
        """Compare a physical copy with the source. Each run does, since the user may have repaired a difference."""
        session = self._session
        source = self._cluster.source
        accepts = self._options.accept_differences
        report = FillReport(Proof.CLONED, str(source))
        try:
            compare_with_donor(session, self._source_login, source, report, accept_differences=accepts)
        except CopyDiffersError as error:
            raise OperationError(
                f"{session.address} differs from {source}: {summarize(error.differences)}. Restore it from another "
                "snapshot or backup, or repair it, and run this again. With --accept-differences, it stays a "
                "replica, but is never promoted or copied",
                Reason.DIFFERS,
            ) from error
        if report.proof is Proof.EQUAL:
            remove_marks(session, *Mark)
        self.lag = catch_up(session, self._cluster)

    def _fill(self, command: Command, before_changes: Callable[[], None]) -> ReplicaPlan:
        session = self._session
        end_earlier_load(session, session.tick)
        with contextlib.ExitStack() as stack:
            plan = plan_replica(self._context, session, self._cluster, self._options, command, stack)
            before_changes()
            if plan.record.phase is Phase.LOADING:
                self._prepare(plan)
            elif plan.record.keeps_data and plan.record.phase is Phase.LOADED:
                self._prepare(plan)
                self._keep_data(plan)
            else:
                self._observer.step(f"Continue with the copy that {session.address} already has")
            if plan.clones:
                plan = self._clone(plan, stack)
            if plan.record.phase is not Phase.REPLAYING:
                self._load(plan)
        return plan

    def _start_position(self, plan: ReplicaPlan) -> FilePosition | None:
        """Return the position from which the filled server is to replicate, or None if it goes by GTID."""
        session = self._session
        if not plan.record.position:
            return None
        if plan.dump is None:
            channel = ReplicaChannel(session, default=True)
            channel.stop()
            at = resume_position(session, channel, plan.record)
            problem = "has not stopped at one position"
        else:
            is_written = session.after_changes(lambda: anonymous_binlog(session))
            at = None if is_written else _copy_position(plan)
            problem = "was written to by a client"
        if at is None:
            raise OperationError(
                f"{session.address} {problem}. Run this again, to copy the data once more", Reason.POSITION
            )
        return at

    @contextlib.contextmanager
    def _final_accounts(self) -> Iterator[None]:
        """After the block, give up the privileges that `activate_accounts` has kept."""
        try:
            yield
        except BaseException:
            with contextlib.suppress(ServerError):
                self._session.run(FLUSH_PRIVILEGES)
            raise
        self._session.run(FLUSH_PRIVILEGES)

    def _prepare(self, plan: ReplicaPlan) -> None:
        """Stop all that writes to the server, and give it the settings that it keeps."""
        session = self._session
        variables = self._session.variables()
        record = plan.record
        self._observer.step(f"Prepare {session.address}")
        if variables["read_only"] == "OFF" and not session.can_persist:
            self._observer.note(f"To stay read-only after a restart, {session.address} needs read_only = 1 in my.cnf.")
        remove_channels(session)
        stop_writes(session)
        gtid_settings = self._cluster.gtid_settings(plan.position, plan.at)
        if (missing := missing_options(variables, gtid_settings)) and not session.can_persist:
            self._observer.note(f"To replicate after a restart, {session.address} needs {missing} in my.cnf.")
        change(session, gtid_settings, persist=True)
        if record.command is Command.ADD:
            change(session, {"server_id": record.server_id}, persist=True)
        else:  # `before_changes` may have changed it
            record.server_id = session.variables()["server_id"]
        change_settings(session, record, {})
        session.after_changes(lambda: record_databases(session))

    def _keep_data(self, plan: ReplicaPlan) -> None:
        """Give a physical copy its position, and deal with the settings that have come with its files."""
        session = self._session
        dialect = self._session.dialect
        self._observer.step(f"Keep the data of {session.address}, which is at {plan.position}")
        if dialect.has_separate_position:
            session.run(f"SET GLOBAL {dialect.position_variable} = '{plan.position}'")
        for name in sorted(_SOURCE_SEMI_SYNC & read_persisted(session).keys()):
            session.run(f"RESET PERSIST IF EXISTS {name}")  # after a restart, its applier would wait for a replica
        if Access.of(dialect, session.variables()).is_fenced:
            self._observer.note(
                f"{session.address} is fenced. Unless it is to be a candidate, {dialect.how_to_unfence}."
            )

    def _clone(self, plan: ReplicaPlan, stack: contextlib.ExitStack) -> ReplicaPlan:
        """Clone the donor or the backup. Return the plan for what is left, which has a dump if the clone has failed."""
        session = self._session
        donor = plan.clones
        record = plan.record
        assert donor is not None
        if isinstance(donor, StoredClone):
            self._observer.step(f"Clone backup {donor.name}. It replaces the accounts, and restarts {session.address}")
        else:
            self._observer.step(f"Clone {donor.address}, which is faster than a dump and keeps every bit")
        own = OwnParts.remember(session, record.command, [self._source_login.user])
        if own.accounts:
            self._observer.note(
                f"The clone deletes the server's own accounts {', '.join(map(str, own.accounts))}. Only this run can "
                "put them back, so if it ends before the server has restarted, create them again."
            )
        session.run(FillReport().statement())
        plan = replace(plan, own_persisted=journal.replaced_by_mark(session))
        try:
            clone(
                donor, session, record.command, self._options.listen, max_blocking_time=self._options.max_blocking_time
            )
        except CloneFailedError as error:
            if self._options.method == "clone" or self._options.backup:
                raise
            if isinstance(donor, StoredClone):
                return self._plan_dump_instead(plan, error, stack)
            donor.reconnect(donor.login)  # it may have been idle for too long
            dump = StreamedDump(donor, self._cluster, self._options)
            return replace(plan, dump=dump, why_not_clone=str(error))
        if isinstance(donor, StoredClone):
            if problem := session.after_changes(lambda: bounds_problem(donor.backup, session, self._cluster.state)):
                raise OperationError(problem, Reason.LOAD)
            change(session, self._cluster.gtid_settings(plan.position, None))  # if it could not persist them
        elif not session.after_changes(lambda: has_reached(read_position(session), plan.position), assumed=True):
            raise OperationError(
                f"{session.address} has restarted without the data of {donor.address}. See its error log, and check "
                "that the address means the same server on its host",
                Reason.LOAD,
            )
        record.phase = Phase.LOADED
        record.settings = {}
        return replace(plan, own_parts=own)

    def _plan_dump_instead(
        self, plan: ReplicaPlan, failure: CloneFailedError, stack: contextlib.ExitStack
    ) -> ReplicaPlan:
        """Return a plan with the newest dump in the archive, or raise the clone's `failure` if none fits."""
        options = replace(self._options, method="dump")
        try:
            other = plan_replica(self._context, self._session, self._cluster, options, plan.record.command, stack)
        except OperationError as error:
            if error.reason is Reason.INTERRUPTED:
                raise
            raise failure from error
        self._observer.note(f"A clone is not possible: {failure}.")
        return replace(other, own_persisted=plan.own_persisted)

    def _load(self, plan: ReplicaPlan) -> None:
        """Load the plan's dump, if it has one, and turn the copy into a replica's."""
        session = self._session
        record = plan.record
        dump = plan.dump
        stop_writes(session)
        try:
            wanted = {} if dump is None else loading_settings(session.variables(), self._source_variables)
            change_settings(session, record, wanted)
            if journal.restart_mark(session) or plan.clones:
                cloned = [self._settle_clone(plan).statement()] if dump is None else []
                session.run(*cloned, *journal.unmark_restart(plan.own_persisted))
                session.after_changes(lambda: record_databases(session))
            if isinstance(dump, SqlDump):
                self._observer.step(f"Load backup {dump.name}. It replaces the accounts")
                self._replace_data(plan, dump, lambda: plan.position)
            elif dump is not None:
                if plan.why_not_clone:
                    self._observer.note(f"A clone is not possible: {plan.why_not_clone.rstrip('.')}.")
                self._observer.step(f"Stream a dump of {dump.sql.name}. It replaces the accounts")
                report = self._replace_data(plan, dump.sql, lambda: dump.gtids)
                # The load may have been that of an earlier run.
                dump.at = session.after_changes(lambda: FilePosition.match(report.position), dump.at)
            if dump is None:
                self._skip_abandoned(plan)
            set_position(session, record, _copy_position(plan))
            self._settle(plan)
            self._forget_filtered()
            record.phase = Phase.REPLAYING
        except BaseException:
            with contextlib.suppress(ServerError):  # the next run will do it
                self._change_back(record)
            raise
        self._change_back(record)

    def _replace_data(self, plan: ReplicaPlan, dump: SqlDump, gtids: Callable[[], ExecutedSet | str]) -> FillReport:
        def position() -> ExecutedSet | str:
            own = gtids()
            return own if isinstance(own, str) else with_abandoned(own, self._cluster.state)

        return replace_data(
            self._session,
            find_client(self._session),
            dump,
            position,
            plan.record,
            connections=self._options.connections,
            accept_differences=self._options.accept_differences,
            position=lambda: _copy_position(plan),
            users=[self._source_login.user],
        )

    def _skip_abandoned(self, plan: ReplicaPlan) -> None:
        """Make a clone count the GTIDs that its source has gone on without as executed. A dump's position has them."""
        abandoned = abandoned_gtids(self._cluster.state)
        if abandoned and (lacking := abandoned.beyond(read_position(self._server_with_copy(plan)))):
            self._session.run(f"SET GLOBAL {self._session.dialect.position_variable} = '+{lacking}'")

    def _settle_clone(self, plan: ReplicaPlan) -> FillReport:
        """Give a clone back its own parts, unless an earlier run has cloned it, and return its report."""
        session = self._session
        if is_backup_id(plan.record.backup):  # a comparison would read all of the source
            report = stored_report(plan.record.backup)
            report.remarks.append(
                f"To compare them with the source's, run {suggest('replicas verify', session.address)}."
            )
        else:
            report = FillReport(Proof.CLONED, str(self._options.donor or self._cluster.source))
        put_back(session, plan.own_parts, report)
        return report

    def _server_with_copy(self, plan: ReplicaPlan) -> DbaSession:
        """Return the server on which to look at the copied data. A dry run has made no copy, and goes by the donor."""
        return self._session.after_changes(lambda: self._session, assumed=plan.donor or self._session)

    def _forget_filtered(self) -> None:
        """Tell the cluster if a server that lacked rows has got a full copy. Call it before that replicates again."""
        filtered = self._cluster.find_filtered(self._session)
        if filtered is not None and filtered.is_recorded:
            self._observer.step(f"Tell the cluster that {self._session.address} is no longer a filtered replica")
            self._session.after_changes(lambda: self._cluster.client.forget_filtered(filtered.replica))
        elif self._cluster.find_doubt(self._session):
            self._observer.step(f"Tell the cluster that {self._session.address} has a new copy of the data")
            replica = replica_id(read_identity(self._session).key)
            self._session.after_changes(lambda: self._cluster.client.forget_filtered(replica))

    def _change_back(self, record: FillJournal) -> None:
        originals, record.settings = record.settings, {}
        change_back(self._session, originals, record.statement())

    def _settle(self, plan: ReplicaPlan) -> None:
        """Remove from the copy what made it its donor, and put its accounts and its plugin into effect."""
        session = self._session
        self._observer.step("Activate the copied accounts, and disable the scheduled events as on any replica")
        remove_channels(session)
        activate_accounts(session)
        copy = self._server_with_copy(plan)
        cloned = semi_sync_plugin(copy) if plan.clones else None  # the restart loads the donor's plugins
        settle_semi_sync(session, cloned or semi_sync_plugin(session), copy, is_needed=self._cluster.has_failover)
        _disable_events(session)


def _disable_events(session: DbaSession) -> None:
    """Give the enabled events the status of replicated ones, which a promotion enables."""
    status = session.dialect.disable_on_replica

    def disable() -> None:
        for event in list_events(session, "STATUS = 'ENABLED'"):
            set_status(session, event, status)

    description = f"For each event that is enabled in the copy: ALTER DEFINER = … EVENT … {status}."
    session.perform(disable, lambda: session.observer.note(description))


def _copy_position(plan: ReplicaPlan) -> FilePosition | None:
    return plan.dump.at if isinstance(plan.dump, StreamedDump) else plan.at
