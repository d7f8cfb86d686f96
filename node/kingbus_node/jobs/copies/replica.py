"""Carries out ``replicas add``: fills a server, points it at the cluster, and waits until it has caught up.

A rebuild uses the same steps to fill its server. Each kind of plan in `replica_plan` needs some of them:

1. Prepare: stop all writes, set the GTID mode and the server_id, and write the journal.
2. Clone the donor or the backup, which restarts the server. If that fails, a dump may be loaded instead.
3. Load the dump, and compare the server with that dump's fingerprints.
4. Make the copy a replica's: delete the donor's channels, activate the copied accounts, and disable scheduled events.
   Give it the source's settings.
5. Start replication and catch up. A clone of a running server, or a physical copy, is compared only now.
"""

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from kingbus_node.archive.backups import is_backup_id
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.cluster.filtered_replicas import replica_id
from kingbus_node.cluster.proofs import has_proof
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
from kingbus_node.dbserver.facts.variables import Variables, read_persisted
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
from kingbus_node.jobs.copies.clauses import as_clause
from kingbus_node.jobs.copies.clone import CloneFailedError, bounds_problem, clone, put_back, stored_report
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.donor import StreamedDump
from kingbus_node.jobs.copies.fill import (
    DumpOrigin,
    FillJournal,
    LoadOptions,
    Phase,
    SqlDump,
    change_back,
    change_settings,
    replace_data,
)
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.fill_proof import record_fill
from kingbus_node.jobs.copies.fill_target import FillTarget
from kingbus_node.jobs.copies.inventory import record_databases
from kingbus_node.jobs.copies.journal import Command
from kingbus_node.jobs.copies.load import end_earlier_load, find_client
from kingbus_node.jobs.copies.logins import ServerLogins
from kingbus_node.jobs.copies.marking import describe_mark, remove_marks
from kingbus_node.jobs.copies.own_parts import OwnParts
from kingbus_node.jobs.copies.plugins import semi_sync_plugin, settle_semi_sync
from kingbus_node.jobs.copies.proof import compare_with_donor
from kingbus_node.jobs.copies.replica_plan import (
    CloneBackup,
    ClonePlan,
    CloneServer,
    ContinueWithCopy,
    DumpAfterFailedClone,
    DumpPlan,
    FinalPlan,
    FinishClone,
    KeepPhysicalCopy,
    LoadBackup,
    Plan,
    Purpose,
    StreamDump,
    binlog_position,
)
from kingbus_node.jobs.copies.replica_planner import plan_replica
from kingbus_node.jobs.copies.report import CopyDiffersError, FillReport, Proof, summarize
from kingbus_node.jobs.copies.resume import resume_position, set_position
from kingbus_node.jobs.copies.same_behaviour import SameBehaviour
from kingbus_node.jobs.copies.source_setup import read_setup
from kingbus_node.jobs.copies.sql_dump import PendingGtids
from kingbus_node.source.abandoned import abandoned_gtids, with_abandoned
from kingbus_node.store.behaviour import ServerSetup
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

_SOURCE_SEMI_SYNC: Final = frozenset({"rpl_semi_sync_source_enabled", "rpl_semi_sync_master_enabled"})


class NewReplica:
    """Turns the session's server into a replica of the cluster.

    Methods raise OperationError, ServerError, StoreError and OSError.

    :ivar lag: after `add`, 0 if the server has caught up, or else the seconds by which it stays behind the source
    """

    def __init__(self, context: JobContext, session: DbaSession, cluster: ClusterView, options: FillOptions) -> None:
        self._context = context
        self._session = session
        self._cluster = cluster
        self._options = options
        self._observer = session.observer
        self._logins = ServerLogins(context, cluster, session.login, options)
        self._source_variables = stored_variables(cluster.state.metadata)
        self._copied_at: float | None = None  # see `record_fill`
        self.lag = 0.0

    def check(self, account: ReplicationAccount) -> None:
        """Run the checks of `add`, as if the server were already empty and had a free server_id. Change nothing."""
        check_account(self._session, self._cluster, account)
        with contextlib.ExitStack() as stack:
            plan = plan_replica(self._context, self._session, self._cluster, self._options, Purpose.EARLY_CHECK, stack)
            self._plan_behaviour(plan, Purpose.EARLY_CHECK)

    def add(self, account: ReplicationAccount, finish: Callable[[], None] | None = None) -> FillReport | None:
        """Fill the server if it is empty, and let it catch up. Return None if it already was a replica.

        `finish` is the caller's last step, such as creating the nodes' accounts on a candidate. It runs before the
        journal is deleted, so after an interruption, the next run repeats it.
        """
        session = self._session
        cluster = self._cluster
        session.lock()
        check_account(session, cluster, account)
        # A server that replicates but still has its journal is from an interrupted run, which is continued below.
        if journal.unfinished_command(session) is None and replicates_from(session, cluster):
            self._confirm_existing_replica()
            return None
        plan = self._fill(Purpose.ADD)
        with self._final_accounts():
            start = self._start_position(plan)
            self._set_up_applier()
            attach(session, cluster, account, start)
            self.lag = catch_up(session, cluster)
            session.after_changes(self._set_up_applier)
            # The data is a physical copy that the user has put there, such as a volume snapshot.
            if plan.record.keeps_data:
                self._observer.step(f"Compare {session.address} with {cluster.source}")
                session.after_changes(self._compare_physical_copy)
            else:
                self.compare_clone()
            if finish is not None:
                finish()
            report = FillReport.read(session)
            self.record(report)
            self._observer.step("Delete the journal")
            run_while_read_only(session, journal.DROP)
            variables = session.variables()
        self._warn_about_settings(variables)
        return report

    def rebuild(self, before_changes: Callable[[], None]) -> ExecutedSet | None:
        """Replace the server's data, and return its GTIDs; None in a dry run.

        `before_changes` is called once all checks have passed. Afterwards, the caller starts replication, calls
        `compare_clone`, and deletes the journal.
        """
        session = self._session
        session.lock()
        self._fill(Purpose.REBUILD, before_changes)
        with self._final_accounts():
            make_read_only(session)
        return session.after_changes(lambda: read_position(session))

    def compare_clone(self) -> None:
        """Compare a server that has caught up with its donor, if it is a clone that has yet to pass that."""
        self._session.perform(
            self._compare_clone, lambda: self._observer.note("A clone is compared with its donor here.")
        )

    def record(self, report: FillReport) -> None:
        """Tell the cluster the result of the fill. Call this before the journal is deleted."""
        self._session.after_changes(lambda: record_fill(self._session, self._cluster, report, self._copied_at))

    def _confirm_existing_replica(self) -> None:
        """Wait for a server that already replicates from the cluster, and report its marks. Refuse a filtered one."""
        session = self._session
        if filtered := self._cluster.find_filtered(session):
            advice = filtered.advice("To make it a full replica, empty it first")
            raise OperationError(f"{session.address} {filtered.reason}", Reason.FILTERED, advice=advice)
        self._set_up_applier()
        self.lag = catch_up(session, self._cluster)
        session.after_changes(self._set_up_applier)
        for mark in read_marks(session):
            reason = describe_mark(session, mark)
            self._observer.note(Message(f"{session.address} {reason}. ", mark.remedy(session.address), "."))

    def _fill(self, purpose: Purpose, before_changes: Callable[[], None] | None = None) -> FinalPlan:
        """Make a plan, and carry out steps 1 to 4. Return the plan that has given the server its data."""
        session = self._session
        if journal.unfinished_command(session) is None:
            self._copied_at = time.monotonic()
        end_earlier_load(session, session.tick)
        with contextlib.ExitStack() as stack:
            plan = plan_replica(self._context, session, self._cluster, self._options, purpose, stack)
            behaviour = self._plan_behaviour(plan, purpose)
            if before_changes is not None:
                before_changes()
            if isinstance(plan, ContinueWithCopy):
                self._observer.step(f"Continue with the copy that {session.address} already has")
            else:
                self._prepare(plan)
            if isinstance(plan, KeepPhysicalCopy):
                self._keep_physical_copy(plan)

            final_plan: FinalPlan
            if isinstance(plan, ClonePlan):
                own_parts = self._prepare_clone(plan)
                own_settings = journal.replaced_by_mark(session)
                final_plan = self._clone(plan, own_parts, purpose, stack)
            else:
                own_settings = {}
                final_plan = plan
            if final_plan.record.phase is not Phase.REPLAYING:  # otherwise an earlier run has done the rest
                if isinstance(final_plan, DumpPlan):
                    behaviour.before_load()
                self._complete_copy(final_plan, own_settings)
            behaviour.after_load(replicates=True)
        return final_plan

    def _plan_behaviour(self, plan: Plan, purpose: Purpose) -> SameBehaviour:
        """Return the steps that give the server the source's behaviour. Refuse a candidate for which they cannot."""
        cluster = self._cluster
        address = self._session.address
        metadata = cluster.state.metadata
        setup: ServerSetup | None
        match plan:
            case StreamDump(donor=donor) | CloneServer(donor=donor):
                is_source = read_identity(donor).key == cluster.source_identity.key
                setup = read_setup(donor, metadata, is_source=is_source, with_passwords=True)
            case LoadBackup(dump=backup) | CloneBackup(clone=backup):
                setup = backup.setup()
            case _:
                setup = None
        # A former source is rebuilt in any case. Status then says what keeps it from being promoted.
        is_candidate = cluster.manages(address) and str(address) not in cluster.read_replicas
        is_strict = is_candidate and purpose is not Purpose.REBUILD
        accepted = [*cluster.accepted_differences, *self._options.accepted_differences]
        behaviour = SameBehaviour(self._session, metadata, setup, accepted, is_strict=is_strict)
        behaviour.check()
        return behaviour

    # Step 1: prepare

    def _prepare(self, plan: Plan) -> None:
        """Stop all writes to the server, give it the settings that it keeps, and write its journal."""
        session = self._session
        variables = session.variables()
        record = plan.record
        self._observer.step(f"Prepare {session.address}")
        # `can_persist` is False on MariaDB, on MySQL 5.7, and with persisted_globals_load = OFF.
        if variables["read_only"] == "OFF" and not session.can_persist:
            self._observer.note(f"To stay read-only after a restart, {session.address} needs read_only = 1 in my.cnf.")
        remove_channels(session)
        stop_writes(session)
        gtid_settings = self._cluster.gtid_settings(plan.gtids, binlog_position(plan))
        missing = missing_options(variables, gtid_settings)
        if missing and not session.can_persist:
            self._observer.note(f"To replicate after a restart, {session.address} needs {missing} in my.cnf.")
        change(session, gtid_settings, persist=True)
        if record.command is Command.ADD:
            change(session, {"server_id": record.server_id}, persist=True)
        else:  # a rebuild's `before_changes` may have changed the server_id since the plan was made
            record.server_id = session.variables()["server_id"]
        change_settings(session, record, {})
        session.after_changes(lambda: record_databases(session))

    def _keep_physical_copy(self, plan: KeepPhysicalCopy) -> None:
        """Give a physical copy its GTID position, and deal with the settings that have come with its files."""
        session = self._session
        dialect = session.dialect
        self._observer.step(f"Keep the data of {session.address}, which is at {plan.gtids}")
        # MariaDB replicates from gtid_slave_pos, which must be set. MySQL goes by the copy's own gtid_executed.
        if dialect.has_separate_position:
            session.run(f"SET GLOBAL {dialect.position_variable} = '{plan.gtids}'")
        for name in sorted(_SOURCE_SEMI_SYNC & read_persisted(session).keys()):
            session.run(f"RESET PERSIST IF EXISTS {name}")  # after a restart, its applier would wait for a replica
        # The server keeps applications out, with offline_mode or init_connect, as Kingbus makes a candidate do.
        if Access.of(dialect, session.variables()).is_fenced:
            self._observer.note(
                f"{session.address} is fenced. Unless it is to be a candidate, {dialect.how_to_unfence}."
            )

    # Step 2: clone

    def _prepare_clone(self, plan: ClonePlan) -> OwnParts:
        """Announce the clone, and return the server's own accounts and plugins, which the clone is going to delete."""
        session = self._session
        if isinstance(plan, CloneBackup):
            self._observer.step(
                f"Clone backup {plan.clone.name}. It replaces the accounts, and restarts {session.address}"
            )
        else:
            self._observer.step(f"Clone {plan.donor.address}, which is faster than a dump and keeps every bit")
        return self._target(plan.record).prepare_for_clone()

    def _target(self, record: FillJournal) -> FillTarget:
        users = [self._logins.for_copies.user]
        shares_accounts = self._cluster.source_kind.shares_accounts
        return FillTarget(self._session, record.command, users, shares_accounts=shares_accounts)

    def _clone(self, plan: ClonePlan, own_parts: OwnParts, purpose: Purpose, stack: contextlib.ExitStack) -> FinalPlan:
        """Clone the donor or the backup, and return the plan for the rest. If the clone fails, that plan has a dump."""
        options = self._options
        record = plan.record
        original = plan.clone if isinstance(plan, CloneBackup) else plan.donor
        try:
            clone(original, self._session, record.command, options.listen, max_blocking_time=options.max_blocking_time)
        except CloneFailedError as error:
            if options.method == "clone" or options.backup:  # the user has asked for this very clone
                raise
            if isinstance(plan, CloneBackup):
                return self._plan_stored_dump_instead(error, purpose, stack)
            return self._plan_streamed_dump_instead(plan, error)
        if isinstance(plan, CloneBackup):
            self._check_cloned_backup(plan)
            change(self._session, self._cluster.gtid_settings(plan.gtids, None))  # if it could not persist them
            donor = None
        else:
            self._check_cloned_server(plan)
            donor = plan.donor
        record.phase = Phase.LOADED
        record.settings = {}  # the restart has ended all temporary settings
        return FinishClone(record, plan.gtids, donor, own_parts)

    def _check_cloned_backup(self, plan: CloneBackup) -> None:
        """Raise OperationError unless the restarted server has the backup's transactions, and no others."""
        session = self._session
        problem = session.after_changes(lambda: bounds_problem(plan.clone.backup, session, self._cluster.state))
        if problem is not None:
            raise OperationError(problem.summary, Reason.LOAD, advice=problem.advice)

    def _check_cloned_server(self, plan: CloneServer) -> None:
        """Raise OperationError unless the restarted server has the transactions that the donor had before the clone."""
        session = self._session
        if not session.after_changes(lambda: has_reached(read_position(session), plan.gtids), assumed=True):
            raise OperationError(
                f"{session.address} has restarted without the data of {plan.donor.address}",
                Reason.LOAD,
                advice="See its error log, and check that the address means the same server on its host",
            )

    def _plan_stored_dump_instead(
        self, failure: CloneFailedError, purpose: Purpose, stack: contextlib.ExitStack
    ) -> FinalPlan:
        """Return a plan with the newest dump in the archive, or raise the clone's `failure` if none fits."""
        options = replace(self._options, method="dump")
        try:
            plan = plan_replica(self._context, self._session, self._cluster, options, purpose, stack)
        except OperationError as error:
            if error.reason is Reason.INTERRUPTED:
                raise
            raise failure from error
        assert not isinstance(plan, ClonePlan)  # the method rules that out
        self._observer.note(Message("A clone is not possible: ", failure, "."))
        return plan

    def _plan_streamed_dump_instead(self, plan: CloneServer, failure: CloneFailedError) -> DumpAfterFailedClone:
        donor = plan.donor
        donor.reconnect(donor.login)  # it may have been idle for too long
        dump = StreamedDump(donor, self._cluster, self._options)
        return DumpAfterFailedClone(plan.record, plan.gtids, donor, dump, why_not_clone=Message(failure))

    # Steps 3 and 4: load, and make the copy a replica's

    def _complete_copy(self, plan: FinalPlan, own_settings: Mapping[str, str]) -> None:
        """Load the plan's dump, if it has one, and get the copy ready to replicate. Both run under temporary settings.

        `own_settings` are the server's persisted settings that this run has replaced for a clone's restart.
        """
        session = self._session
        record = plan.record
        stop_writes(session)
        try:
            temporary = {}
            if isinstance(plan, DumpPlan):
                temporary = loading_settings(session.variables(), self._source_variables)
            change_settings(session, record, temporary)
            # An earlier run's clone shows only by its mark. This run's sets none if the server cannot persist settings.
            if journal.restart_mark(session) or _follows_clone(plan):
                self._remove_restart_mark(plan, own_settings)
            match plan:
                case LoadBackup():
                    self._load_backup(plan)
                case StreamDump():
                    self._stream_dump(plan)
                case ContinueWithCopy() | KeepPhysicalCopy() | FinishClone():
                    self._skip_abandoned(plan)
            set_position(session, record, binlog_position(plan))
            self._adapt_copy(plan)
            self._forget_filtered()
            record.phase = Phase.REPLAYING
        except BaseException:
            with contextlib.suppress(ServerError):  # the next run will do it
                self._change_back(record)
            raise
        self._change_back(record)

    def _remove_restart_mark(self, plan: FinalPlan, own_settings: Mapping[str, str]) -> None:
        """Undo the persisted settings that stood in for the journal during a clone, of this run or an earlier one."""
        session = self._session
        statements = []
        if not isinstance(plan, DumpPlan):  # so the clone has succeeded, and its data stays
            report = self._report_on_clone(plan.record)
            own_parts = plan.own_parts if isinstance(plan, FinishClone) else None  # an earlier run has lost them
            put_back(session, own_parts, report)
            statements.append(report.statement())
        session.run(*statements, *journal.unmark_restart(own_settings))
        session.after_changes(lambda: record_databases(session))

    def _report_on_clone(self, record: FillJournal) -> FillReport:
        """Return the report on a new clone. Only the clone of a running server is going to be compared."""
        # The journal has a donor's address instead, or nothing if an interrupted run has cloned that donor.
        if not is_backup_id(record.backup):
            return FillReport(Proof.CLONED, str(self._options.donor or self._cluster.source))
        report = stored_report(record.backup)  # a comparison would read all of the source
        verify = suggest("replicas verify", self._session.address)
        report.remarks.append(Message("To compare them with the source's, run ", verify, "."))
        return report

    def _load_backup(self, plan: LoadBackup) -> None:
        self._observer.step(f"Load backup {plan.dump.name}. It replaces the accounts")
        self._replace_data(plan, plan.dump, lambda: plan.gtids)

    def _stream_dump(self, plan: StreamDump) -> None:
        dump = plan.dump
        # This is empty with --method dump, and on MariaDB, where nobody expects a clone.
        if plan.why_not_clone:
            self._observer.note(Message("A clone is not possible: ", as_clause(plan.why_not_clone), "."))
        accounts = "adds its accounts to the server's own" if dump.sql.external_accounts else "replaces the accounts"
        self._observer.step(f"Stream a dump of {dump.sql.name}. It {accounts}")
        report = self._replace_data(plan, dump.sql, lambda: dump.gtids)
        # The load may have been that of an earlier run, whose position only the report knows.
        dump.at = self._session.after_changes(lambda: FilePosition.match(report.position), dump.at)

    def _replace_data(
        self, plan: DumpPlan, dump: SqlDump, dump_gtids: Callable[[], ExecutedSet | PendingGtids]
    ) -> FillReport:
        """Load and compare a dump. `dump_gtids` is called after the load, since a streamed dump has none before."""

        def server_gtids() -> ExecutedSet | PendingGtids:
            gtids = dump_gtids()
            if isinstance(gtids, PendingGtids):
                return gtids
            return with_abandoned(gtids, self._cluster.state)

        origin = DumpOrigin(dump, server_gtids, lambda: binlog_position(plan))
        options = LoadOptions(
            client=find_client(self._session),
            connections=self._options.connections,
            accept_differences=self._options.accept_differences,
        )
        return replace_data(self._target(plan.record), origin, plan.record, options)

    def _skip_abandoned(self, plan: FinalPlan) -> None:
        """Make the server count as executed the GTIDs that a forced switch of a MySQL source has abandoned.

        The log has them and the source does not, so the nodes would otherwise send them to a copy of that source.
        A dump needs no such step, because `_replace_data` adds them to its GTIDs.
        """
        abandoned = abandoned_gtids(self._cluster.state)
        if not abandoned:
            return
        lacking = abandoned.beyond(read_position(self._server_with_copy(plan)))
        if lacking:
            self._session.run(f"SET GLOBAL {self._session.dialect.position_variable} = '+{lacking}'")

    def _adapt_copy(self, plan: FinalPlan) -> None:
        """Delete the channels that the copy has brought, disable its events, and activate its accounts and plugin."""
        session = self._session
        self._observer.step("Activate the copied accounts, and disable the scheduled events as on any replica")
        remove_channels(session)
        if self._cluster.source_kind.shares_accounts:
            activate_accounts(session)
        else:  # the session's account is kept, and still needs its roles to create the nodes'
            session.run(FLUSH_PRIVILEGES)
        copy = self._server_with_copy(plan)
        plugin = semi_sync_plugin(copy) if _follows_clone(plan) else None  # the restart loads the donor's plugins
        settle_semi_sync(session, plugin or semi_sync_plugin(session), copy, is_needed=self._cluster.has_failover)
        _disable_events(session)

    def _server_with_copy(self, plan: FinalPlan) -> DbaSession:
        """Return the server on which to look at the copied data. A dry run has made no copy, and goes by the donor."""
        donor = plan.donor if isinstance(plan, StreamDump | FinishClone) else None
        return self._session.after_changes(lambda: self._session, assumed=donor or self._session)

    def _forget_filtered(self) -> None:
        """Tell the cluster that a server which it knows has got a full copy. Call it before that replicates again."""
        filtered = self._cluster.find_filtered(self._session)
        if filtered is not None and filtered.is_recorded:
            self._observer.step(f"Tell the cluster that {self._session.address} is no longer a filtered replica")
            self._session.after_changes(lambda: self._cluster.client.forget_filtered(filtered.replica))
            return
        replica = replica_id(read_identity(self._session).key)
        if self._cluster.find_doubt(self._session) or has_proof(self._cluster.state.metadata, replica):
            # The same request also removes what the cluster has recorded about the server's old data.
            self._observer.step(f"Tell the cluster that {self._session.address} has a new copy of the data")
            self._session.after_changes(lambda: self._cluster.client.forget_filtered(replica))

    def _change_back(self, record: FillJournal) -> None:
        """End the temporary settings, and save the journal without them."""
        originals = record.settings
        record.settings = {}
        change_back(self._session, originals, record.statement())

    # Step 5: replicate and compare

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

    def _start_position(self, plan: FinalPlan) -> FilePosition | None:
        """Return the position from which the filled server is to replicate, or None if it goes by GTID.

        Raises OperationError if the server's data may no longer be that of one position.
        """
        session = self._session
        # The journal has a binlog position only if the source has no GTIDs.
        if not plan.record.position:
            return None
        if isinstance(plan, DumpPlan):
            # The load writes no binlog, so a transaction there is a client's.
            is_written = session.after_changes(lambda: anonymous_binlog(session))
            at = None if is_written else binlog_position(plan)
            problem = "was written to by a client"
        else:  # an earlier run has loaded it, and it has replicated since
            channel = ReplicaChannel(session, default=True)
            channel.stop()
            at = resume_position(session, channel, plan.record)
            problem = "has not stopped at one position"
        if at is None:
            raise OperationError(
                f"{session.address} {problem}", Reason.POSITION, advice="Run this again, to copy the data once more"
            )
        return at

    def _set_up_applier(self) -> None:
        """Turn on parallel apply on a server that failover manages.

        Any other server keeps its settings, because ``failover off`` would not find it to change them back.
        """
        if self._cluster.manages(self._session.address):
            set_up_parallel_apply(self._session, self._cluster.source_log())

    def _compare_clone(self) -> None:
        session = self._session
        accepts = self._options.accept_differences
        report = FillReport.read(session)
        if report.proof is Proof.DIFFERS:  # as an earlier run has found
            if not accepts:
                raise CopyDiffersError(session.address, report)
            report.proof = Proof.ACCEPTED
            report.save(session)
        # Only the clone of a running server is in this state. Any other copy is past its comparison, or gets none.
        elif report.proof is Proof.CLONED:
            self._observer.step(f"Compare {session.address} with {report.origin}")
            compare_with_donor(session, self._logins, self._cluster.source, report, accept_differences=accepts)
            self.lag = catch_up(session, self._cluster)  # a failed comparison must not hide an error there

    def _compare_physical_copy(self) -> None:
        """Compare a physical copy with the source. Each run does, since the user may have repaired a difference."""
        session = self._session
        source = self._cluster.source
        accepts = self._options.accept_differences
        report = FillReport(Proof.CLONED, str(source))
        try:
            compare_with_donor(session, self._logins, source, report, accept_differences=accepts)
        except CopyDiffersError as error:
            raise OperationError(
                f"{session.address} differs from {source}",
                Reason.DIFFERS,
                cause=summarize(error.differences),
                advice="Restore it from another snapshot or backup, or repair it, and run this again. With "
                "--accept-differences, it stays a replica, but is never promoted or copied",
            ) from error
        if report.proof is Proof.EQUAL:  # an earlier run may have marked it, before the user's repair
            remove_marks(session, *Mark)
        self.lag = catch_up(session, self._cluster)

    def _warn_about_settings(self, variables: Variables) -> None:
        """Name each setting with which the replica could apply a transaction differently than the source did."""
        for name, value in exact_settings(variables, self._source_variables).items():
            if name == "slave_ddl_exec_mode":  # MariaDB's default harms only a restore that skips transactions
                continue
            self._observer.note(
                f"{self._session.address} has {name}={variables[name]!r} instead of {value!r}, so its data can come to "
                "differ from the source's."
            )


def _disable_events(session: DbaSession) -> None:
    """Disable the enabled events in the way that replication does, so that a promotion enables them again."""
    status = session.dialect.disable_on_replica

    def disable() -> None:
        for event in list_events(session, "STATUS = 'ENABLED'"):
            set_status(session, event, status)

    description = f"For each event that is enabled in the copy: ALTER DEFINER = … EVENT … {status}."
    session.perform(disable, lambda: session.observer.note(description))


def _follows_clone(plan: FinalPlan) -> bool:
    """Return whether this run has cloned the server, or has tried to clone the donor whose dump it loads."""
    return isinstance(plan, FinishClone | DumpAfterFailedClone)
