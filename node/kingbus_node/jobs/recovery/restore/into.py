"""Carries out the plan of ``restore --into``: loads the backup, replays the binlogs, and checks the result.

`RestoreInto.run` leads to the steps of each kind of plan. Each step is first recorded in the server's journal, so that
the command can be killed at any point and run again.
"""

import contextlib
import secrets
import sqlite3
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, assert_never

from kingbus_node.archive.backups import BackupStore, is_backup_id
from kingbus_node.archive.bucket import ColdObjectError, NoObjectError
from kingbus_node.archive.patient_bucket import outlasting_outages
from kingbus_node.archive.positions import file_position
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.config.schema import ServeSettings
from kingbus_node.dbserver.comparison.compare import compare, has_reached
from kingbus_node.dbserver.dba import channel
from kingbus_node.dbserver.dba.databases import is_empty, prepared_xa
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.grant_tables import FLUSH_PRIVILEGES, activate_accounts
from kingbus_node.dbserver.dba.managed_copy import ManagedCopy
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.events import list_events
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.tables import read_table
from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.clone import StoredClone, bounds_problem, clone, put_back, stored_report
from kingbus_node.jobs.copies.fill import DumpOrigin, LoadOptions, Phase, change_back, change_settings, replace_data
from kingbus_node.jobs.copies.fill_target import FillTarget
from kingbus_node.jobs.copies.inventory import record_databases, record_objects
from kingbus_node.jobs.copies.load import end_earlier_load
from kingbus_node.jobs.copies.own_parts import OwnParts
from kingbus_node.jobs.copies.readable import read_before_deleting
from kingbus_node.jobs.copies.report import FillReport
from kingbus_node.jobs.copies.resume import resume_position, set_position
from kingbus_node.jobs.copies.same_behaviour import SameBehaviour
from kingbus_node.jobs.copies.skipped import record_skipped, skipped_earlier
from kingbus_node.jobs.copies.source_setup import source_runs_events
from kingbus_node.jobs.recovery.restore.caveats import refuse_binlog_filters, refuse_rounded_floats
from kingbus_node.jobs.recovery.restore.cloned import CloneNote
from kingbus_node.jobs.recovery.restore.kept_mistakes import KeptMistakes, find_kept_mistakes
from kingbus_node.jobs.recovery.restore.listener import Listener
from kingbus_node.jobs.recovery.restore.made_up_rows import refuse_made_up_rows
from kingbus_node.jobs.recovery.restore.notes import server_notes
from kingbus_node.jobs.recovery.restore.plan import (
    ChangingPlan,
    ClonePlan,
    LoadDumpPlan,
    NothingToDoPlan,
    ReplayOnlyPlan,
    RestorePlan,
    RestoreRequest,
    UnfinishedRestore,
    is_restored,
)
from kingbus_node.jobs.recovery.restore.planner import RestorePlanner
from kingbus_node.jobs.recovery.restore.record import RestoreJournal
from kingbus_node.jobs.recovery.restore.replay import Replay
from kingbus_node.jobs.recovery.restore.scheduled_events import disable_events, read_events, restore_events
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import check_binlogs, find_replay_start, has_gtid
from kingbus_node.jobs.recovery.restore.tables.server import RestoredTables, drop_added_tables
from kingbus_node.store.behaviour import ServerSetup
from kingbus_node.store.errors import StoreError
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text

_ONLY_OUR_WRITES: Final = {"super_read_only": "OFF", "read_only": "ON"}
_NOT_CLONED: Final = (Reason.LOAD, Reason.BACKUP, Reason.REPLICATION)
"""The failures after which a clone has certainly not finished."""


class _Serving(NamedTuple):
    """Says how this command serves the binlogs to the server."""

    settings: ServeSettings
    listen: Address | None  # None for a free port
    directory: Path  # for the listener's account and keys


class RestoreInto:
    """Restores one server. Methods raise OperationError, ServerError, StoreError and OSError."""

    def __init__(self, restore: Restore, session: DbaSession) -> None:
        self._restore = restore
        self._session = session
        self._channel = channel.ReplicaChannel(session)
        self._setup: ServerSetup | None = None  # of the backup in the last plan

    def plan(self, request: RestoreRequest) -> RestorePlan:
        """Check the server and the archive. The only change is to stop what a killed restore has left running."""
        self._session.lock()
        self._session.perform(self._stop_earlier_run, lambda: None)
        plan = RestorePlanner(self._restore, self._session, request).plan()
        self._setup = self._read_setup(plan)
        if not isinstance(plan, NothingToDoPlan):
            self._behaviour(plan).check()
            if not (plan.replay.is_empty or request.accept_differences or request.spare):
                refuse_binlog_filters(stored_variables(self._restore.state.metadata), request.accepted_differences)
        return plan

    def _read_setup(self, plan: RestorePlan) -> ServerSetup | None:
        """Return the setup that the plan's backup has recorded, or the backup that an earlier run has loaded."""
        if plan.dump is not None:
            return plan.dump.setup()
        earlier = None if isinstance(plan, NothingToDoPlan) else plan.preparation.journal
        if earlier is not None and is_backup_id(earlier.backup):
            catalog = self._restore.catalog
            with contextlib.suppress(NoObjectError, ColdObjectError):  # the log still has most settings
                return BackupStore(catalog.bucket, catalog.keys).read_setup(earlier.backup)
        return None

    def _behaviour(self, plan: RestorePlan) -> SameBehaviour:
        metadata = self._restore.state.metadata
        accepted = plan.request.accepted_differences
        return SameBehaviour(self._session, metadata, self._setup, accepted, is_strict=_may_become_source(plan))

    def settle_event_scheduler(self, plan: RestorePlan, *, is_next_source: bool) -> list[Text]:
        """Start the scheduler of a restored server if the source ran it, and return the notes on that.

        Any other server than the next source keeps it off, because the events would change the restored rows.
        """
        session = self._session
        if not _may_become_source(plan) or not source_runs_events(self._restore.state.metadata, self._setup):
            return []
        state = session.variables()["event_scheduler"]
        if is_next_source and state == "OFF":
            session.observer.step(f"Start the event scheduler of {session.address}, as on the source")
            session.run("SET GLOBAL event_scheduler = ON")
        elif state != "ON" and list_events(session, "STATUS = 'ENABLED'"):
            how = "run SET GLOBAL event_scheduler = ON" if state == "OFF" else "restart it with event_scheduler = ON"
            return [f"The source ran its scheduled events. Once this server replaces it, {how}."]
        return []

    def _stop_earlier_run(self) -> None:
        end_earlier_load(self._session, self._session.tick)
        self._channel.stop()

    def run(
        self,
        plan: RestorePlan,
        serve: ServeSettings,
        listen: Address | None,
        directory: Path,
        at_target: Callable[[], None] | None = None,
    ) -> list[Text]:
        """Take the server to the target, and return notes for the user. `at_target` is called once it is there, while
        it still has the settings of the replay. ``backup verify`` and ``binlogs undo`` compare rows at that point.
        """
        serving = _Serving(serve, listen, directory)
        match plan:
            case LoadDumpPlan():
                notes = self._run_dump_plan(plan, serving, at_target)
            case ClonePlan():
                notes = self._run_clone_plan(plan, serving, at_target)
            case ReplayOnlyPlan():
                notes = self._run_replay_plan(plan, serving, at_target)
            case NothingToDoPlan():
                notes = list(server_notes(self._restore, self._session, plan))
            case unknown:
                assert_never(unknown)
        return notes

    def _run_dump_plan(self, plan: LoadDumpPlan, serving: _Serving, at_target: Callable[[], None] | None) -> list[Text]:
        """Replace the server's data with a dump, and replay the binlogs."""
        self._read_backup_before_deleting(plan)
        plan = self._settle_clone(plan)  # if an earlier run has left one
        self._behaviour(plan).before_load()
        listener = self._start_listener(plan, serving)
        record = _next_journal(plan)
        set_position(self._session, record, plan.start.at)
        with self._temporary_settings(plan, record):
            with outlasting_outages(self._restore.catalog.bucket, self._session.tick):
                self._load(plan, record, listener)
                self._replay(plan, record, listener)
            return self._finish(plan, record, at_target)

    def _run_clone_plan(self, plan: ClonePlan, serving: _Serving, at_target: Callable[[], None] | None) -> list[Text]:
        """Replace the server's files with a clone backup, and replay the binlogs."""
        self._read_backup_before_deleting(plan)
        plan = self._settle_clone(plan)  # if an earlier run has left one
        rest = self._clone(plan, serving.listen)
        return self._run_replay_plan(rest, serving, at_target)

    def _run_replay_plan(
        self, plan: ReplayOnlyPlan, serving: _Serving, at_target: Callable[[], None] | None
    ) -> list[Text]:
        """Replay the binlogs on the data that the server has."""
        plan = self._settle_clone(plan)  # if an earlier run has left one
        listener = self._start_listener(plan, serving)
        record = _next_journal(plan)
        with self._temporary_settings(plan, record):
            with outlasting_outages(self._restore.catalog.bucket, self._session.tick):
                self._replay(plan, record, listener)
            return self._finish(plan, record, at_target)

    def advance(
        self, plan: RestorePlan, later: Restore, serve: ServeSettings, listen: Address | None, directory: Path
    ) -> None:
        """Replay from the present target to a `later` one, as ``binlogs undo`` does on its scratch server.

        Call this only from `at_target`, for a request with `onward`.
        """
        session = self._session
        name = str(session.address)
        end = later.state.executed
        assert end is not None
        at = file_position(self._restore.state) if plan.start.is_by_position else None
        self._restore.stop_serving()  # the next listener may need its port
        self._restore = later
        start = find_replay_start(later, read_position(session), name, at=at)
        replay = replace(plan.replay, start=start, end=end, target=later.state.position or end)
        plan = replace(plan, replay=replay)
        is_there = replay.is_empty if at is None else at == file_position(later.state)
        if not is_there:
            check_binlogs(later, start, name, session.tick)
            listener = Listener(later, session, plan, serve, listen, directory)
            listener.point_channel(at)
            with outlasting_outages(later.catalog.bucket, session.tick):
                Replay(later, session, plan, listener).run()
        self._check_position(plan)

    def kept_mistakes(self, plan: RestorePlan) -> KeptMistakes:
        """Return where the transactions that were left out on the restored server have an effect all the same."""
        restore = self._restore
        session = self._session
        skipped = skipped_earlier(session)
        with restore.open_reader() as reader:  # find the log entries in which those transactions end and begin
            ends = (reader.first_entry_where(partial(has_gtid, gtid=gtid)) for gtid in skipped)
            # No end is found for a transaction outside the served log, which may be one from a much earlier restore.
            # `open_index` is the first entry of one that spans several.
            starts = [reader.state_after(end - 1).open_index or end for end in ends if end]
        events = restore.events_from(min(starts), session.tick) if starts else ()
        try:
            return find_kept_mistakes(events, skipped, partial(read_table, session), partial(is_restored, plan))
        except (BinlogError, sqlite3.Error) as error:
            # An event cannot be decoded, or the search cannot write its temporary database.
            raise OperationError(
                f"{session.address} is at the target, but the search for rows that keep a skipped change has failed",
                Reason.SKIP,
                cause=error,
            ) from error

    def _read_backup_before_deleting(self, plan: LoadDumpPlan | ClonePlan) -> None:
        """Check that the backup is readable before it replaces the data of an unfinished restore."""
        session = self._session
        earlier = plan.preparation.journal
        # A server without a journal is empty. Nobody needs the data of a spare.
        if earlier is None or earlier.spare:
            return
        with outlasting_outages(self._restore.catalog.bucket, session.tick):
            read_before_deleting(
                session, session.observer, plan.dump, earlier, accept_differences=plan.request.accept_differences
            )

    def _start_listener(self, plan: LoadDumpPlan | ReplayOnlyPlan, serving: _Serving) -> Listener | None:
        """Start serving the binlogs, unless the server needs no replication channel."""
        needs_channel = (
            not plan.replay.is_empty
            or plan.start.is_by_position  # without GTIDs, the channel has the position
            or plan.request.onward is not None  # `advance` needs the channel, without its filters
        )
        if not needs_channel:
            return None
        return Listener(self._restore, self._session, plan, serving.settings, serving.listen, serving.directory)

    @contextlib.contextmanager
    def _temporary_settings(self, plan: LoadDumpPlan | ReplayOnlyPlan, record: RestoreJournal) -> Iterator[None]:
        """Write the journal, and give the server the settings of the restore. The block must end with `_finish`, which
        changes them back. If it fails, leave the server so that the next run can continue.
        """
        session = self._session
        preparation = plan.preparation
        # An earlier run has chosen other tables. Clear the report on its load, which would pass for this run's.
        if preparation.journal is not None and preparation.journal.tables != record.tables:
            FillReport().save(session)
        has_inventory = False  # by which a later run tells the restore's objects from other clients'
        try:
            change_settings(session, record, preparation.settings)
            record_databases(session, preparation.foreign)
            has_inventory = True
            yield
        except BaseException:
            with contextlib.suppress(ServerError):  # the next run will do it
                self._channel.stop()
                # The replay has stopped, so its objects can be listed. A load keeps the inventory by itself.
                if has_inventory and record.phase is Phase.REPLAYING:
                    record_objects(session)
                self._change_back_unless_needed(record)
            raise

    def _change_back_unless_needed(self, record: RestoreJournal) -> None:
        """Undo the settings of a failed run, unless the next run needs its channel. A spare is never continued."""
        # Without GTIDs, the channel alone knows how far the server has come. It also holds the temporary tables of
        # replayed statements, which later statements may need.
        knows_position = resume_position(self._session, self._channel, record) is not None
        if record.spare or not (knows_position or self._channel.has_temporary_tables()):
            self._change_back(record, finished=False)

    def _clone(self, plan: ClonePlan, listen: Address | None) -> ReplayOnlyPlan:
        """Clone the backup, and return the plan for the restarted server."""
        session = self._session
        own_login = session.login
        record = replace(_next_journal(plan), position="", boot=0)
        own = self._prepare_for_clone(plan.dump, record)
        note = CloneNote.of(session, record)
        try:
            with outlasting_outages(self._restore.catalog.bucket, session.observer.check_interrupt):
                clone(plan.dump, session, record.command, listen, str(note))
        except (OperationError, StoreError, OSError) as error:
            # An interrupted clone may have finished all the same, and then needs its note.
            if not isinstance(error, OperationError) or error.reason in _NOT_CLONED:
                with contextlib.suppress(ServerError):  # the next run will do it
                    session.run(*journal.create(session), record.statement(), _remembering(own))
                    note.remove(session)
                    # The journal is deleted if this was the first run, and the server is still empty.
                    is_as_before = plan.preparation.journal is None and is_empty(session)
                    self._change_back(record, finished=is_as_before)
            raise
        rest = RestorePlanner(self._restore, session, plan.request, note).after_clone(plan)
        rest = self._settle_clone(rest, own)
        if record.spare:
            session.login = own_login  # a spare has got its own account back
        self._check_clone(plan.dump, rest.preparation.journal)
        return rest

    def _prepare_for_clone(self, stored: StoredClone, record: RestoreJournal) -> OwnParts:
        """Make the server ready to be overwritten, and return its own accounts and plugins, which the clone deletes."""
        session = self._session
        change_settings(session, record, _ONLY_OUR_WRITES)
        record_databases(session)
        self._channel.remove()
        return FillTarget(session, record.command, [stored.login.user], is_spare=record.spare).prepare_for_clone()

    def _settle_clone[Plan: (LoadDumpPlan, ClonePlan, ReplayOnlyPlan)](
        self, plan: Plan, own: OwnParts | None = None
    ) -> Plan:
        """Make a server that a clone has restarted fit for the next steps, and return the plan with its new journal.

        The journal replaces the clone's note, the donor's channels are deleted, and the server gets its `own` accounts
        and plugins back, if this run knows them. Nothing happens on a server that has no clone's note.
        """
        unfinished = plan.preparation.unfinished
        if unfinished is None or unfinished.clone_note is None:
            return plan
        session = self._session
        record = _next_journal(plan)
        change_settings(session, record, _ONLY_OUR_WRITES)
        channel.remove_channels(session)
        report = FillReport()
        if record.phase is Phase.LOADED:
            # The clone has finished: the server has just the backup's GTIDs.
            report = stored_report(record.backup)
            # The start includes the GTIDs that a forced source switch gave up, which must not be replayed.
            if abandoned := GtidSet.parse(record.start).beyond(read_position(session)):
                session.run(f"SET GLOBAL {session.dialect.position_variable} = '+{abandoned}'")
        # `own` is None if an earlier run has made the clone. Only that run knew the accounts and plugins.
        if own is not None:
            session.run(_remembering(own))
            put_back(session, own, report)
            activate_accounts(session)
        session.run(report.statement())
        unfinished.clone_note.remove(session)
        return replace(plan, preparation=replace(plan.preparation, unfinished=UnfinishedRestore(record)))

    def _check_clone(self, stored: StoredClone, record: RestoreJournal | None) -> None:
        """Raise OperationError unless the journal of the restarted server says that it has just the backup's data."""
        if record is not None and record.phase is Phase.LOADED:
            return
        problem = bounds_problem(stored.backup, self._session, self._restore.state)
        # If the GTIDs fit, then the clone was not recognized because its manifest can no longer be read.
        if problem is None:
            raise OperationError(f"backup {stored.name} is gone", Reason.POSITION, advice="Run this again")
        raise OperationError(problem.summary, Reason.POSITION, advice=Message(problem.advice, ". Then run this again"))

    def _load(self, plan: LoadDumpPlan, record: RestoreJournal, listener: Listener | None) -> None:
        """Empty the server, load the dump, and compare the two."""
        self._channel.remove()
        if listener is not None and not plan.replay.is_empty:
            # Test before the long load that the server can connect to this command.
            listener.try_connection()
        only = None if plan.tables is None else plan.tables.loads
        origin = DumpOrigin(plan.dump, lambda: plan.start.position, only=only, lacks_data=plan.lacks_data)
        options = LoadOptions(
            client=plan.client, connections=plan.request.connections, accept_differences=plan.request.accept_differences
        )
        replace_data(FillTarget(self._session, record.command, is_spare=record.spare), origin, record, options)
        record_databases(self._session)

    def _replay(self, plan: LoadDumpPlan | ReplayOnlyPlan, record: RestoreJournal, listener: Listener | None) -> None:
        """Replicate from the `listener` up to the target, with the scheduled events disabled."""
        session = self._session
        is_whole_server = plan.tables is None
        if record.events is None:  # a resumed run finds them disabled, and must keep the first run's list
            record.events = read_events(session)
            session.run(record.statement())
        disable_events(session)
        # MariaDB replicates from gtid_slave_pos. That may lack GTIDs which the server's data has, as on a copy of a
        # source's files.
        if session.dialect.has_separate_position and read_position(session) != plan.start.position:
            session.run(f"SET GLOBAL {session.dialect.position_variable} = '{plan.start.position}'")
        if is_whole_server:
            activate_accounts(session)  # the dump's: without them, a replayed GRANT would fail
        record.phase = Phase.REPLAYING
        session.run(record.statement())
        if listener is None:  # there is nothing to replay
            return
        listener.point_channel(plan.start.at)
        self._lift_filters(record)
        self._ignore_provider_tables(record)
        Replay(self._restore, session, plan, listener).run()
        if is_whole_server:
            activate_accounts(session)  # the replay may have dropped ours

    def _lift_filters(self, record: RestoreJournal) -> None:
        """Remove the server's replication filters, and record those that must be put back."""
        filters = self._channel.filters()
        if not filters:
            return
        record.fragile = True  # a restart during the replay would bring the filters back
        if self._session.dialect.has_channel_filters:  # only our channel's are lifted, and it is deleted at the end
            record.filters = {}
        else:
            # MySQL 5.7 has only global filters. Where an earlier run has recorded a value, that is the original.
            record.filters = filters | record.filters
        self._session.run(record.statement())
        self._channel.set_filters(dict.fromkeys(filters, ""))

    def _ignore_provider_tables(self, record: RestoreJournal) -> None:
        """Filter out the tables of a cloud provider, such as RDS, of which the backup has no exact rows."""
        managed = ManagedCopy.read(self._session)
        status = self._channel.status()
        if managed is None or not managed.ignored:
            # The backup is not of such a provider's server, or none of its tables needs the filter.
            return
        # MySQL 5.7 has only global filters.
        if not self._session.dialect.has_channel_filters:  # the filter outlasts the channel
            own = "" if status is None else ",".join(status.ignored_provider_tables)
            record.filters = {channel.IGNORED_PATTERNS: own} | record.filters
            self._session.run(record.statement())
        self._channel.ignore_provider_tables(managed.ignored)

    def _finish(
        self, plan: LoadDumpPlan | ReplayOnlyPlan, record: RestoreJournal, at_target: Callable[[], None] | None
    ) -> list[Text]:
        """Check that the server is at the target, give it its events and settings back, and return the notes."""
        restore = self._restore
        session = self._session
        self._check_position(plan)
        # On a spare, ``backup verify`` compares the rows, and ``binlogs undo`` has checked the tables that it reads.
        if not (plan.request.accept_differences or plan.request.spare):
            refuse_made_up_rows(restore, session, plan, record)
            if record.backup and not is_backup_id(record.backup):
                refuse_rounded_floats(session)
        notes: list[Text] = []
        notes += FillReport.read(session).lines()
        notes += restore_events(restore, session, record, session.tick)
        notes += self._finish_tables(plan)
        notes += server_notes(restore, session, plan)
        if at_target is not None:
            at_target()
        record_skipped(session, plan.replay.skipped)
        if record.spare:
            record_objects(session)
        if _may_become_source(plan):
            carried = self._behaviour(plan).after_load(record.settings)
            record.settings = {name: value for name, value in record.settings.items() if name not in carried}
        self._change_back(record, finished=not record.spare)  # a spare's journal allows the next run to empty it
        return notes

    def _check_position(self, plan: RestorePlan) -> None:
        """Raise OperationError unless the server has all the GTIDs of the target, and no others."""
        session = self._session
        state = self._restore.state
        position = read_position(session)
        # On MariaDB, a client's writes show only in the server's own binlog, and not in its position.
        beyond = compare(position, state).errant() or compare(read_gtids(session).executed, state).errant()
        if beyond or not has_reached(position, plan.replay.end):
            raise OperationError(
                f"{session.address} is not at the target",
                Reason.POSITION,
                cause=f"another client wrote {beyond or position} on it",
                advice="Keep all clients away, and restore into a new server",
            )

    def _finish_tables(self, plan: LoadDumpPlan | ReplayOnlyPlan) -> list[str]:
        """Leave only the chosen tables on a server that is at the target, and return the notes on that."""
        # A whole server has nothing to drop, and the next run empties a spare server anyway.
        if plan.tables is None or plan.request.spare:
            return []
        RestoredTables(plan.tables.patterns, str(plan.replay.target), plan.replay.skipped).save(self._session)
        if plan.tables.added and prepared_xa(self._session):
            return [
                "The tables that only the replay has needed are kept, because an XA transaction may have locked them."
            ]
        drop_added_tables(self._session, plan.tables)
        return []

    def _change_back(self, record: RestoreJournal, *, finished: bool) -> None:
        """Delete the channel and restore the settings. If `finished`, delete the journal too.

        Otherwise the journal stays for the next run. It then says that there is no channel and nothing to change back.
        """
        session = self._session
        self._channel.remove()
        self._channel.set_filters(record.filters)
        was_replaying = record.phase is Phase.REPLAYING
        if finished:
            update_journal = journal.DROP
        else:
            phase = Phase.LOADED if was_replaying else record.phase
            left = replace(record, phase=phase, server_id="", settings={}, filters={}, fragile=False)
            update_journal = left.statement()
        # The grant tables are reloaded only if a whole server was loaded and replayed. A restore of some tables keeps
        # the server's accounts, and after half a load, a flush could lock everybody out.
        flush = [FLUSH_PRIVILEGES] if was_replaying and record.is_whole_server else []
        change_back(session, record.settings, update_journal, *flush)


def _may_become_source(plan: RestorePlan) -> bool:
    return plan.tables is None and not plan.request.spare


def _remembering(own: OwnParts) -> str:
    """Return the statement that stores the server's own accounts and plugins with its journal."""
    return journal.attach(journal.Attachment.OWN_PARTS, own)


def _next_journal(plan: ChangingPlan) -> RestoreJournal:
    """Return the journal with which this run begins. It keeps the original settings that an earlier run recorded."""
    start = str(plan.start.position)
    preparation = plan.preparation
    # A first run has no journal yet. Unless it loads a backup, it begins with the data that the server has.
    record = preparation.journal or RestoreJournal(Phase.LOADED, start=start)
    if plan.dump is not None:  # the data is replaced, so an earlier run's progress no longer counts
        record = replace(
            record, phase=Phase.LOADING, start=start, backup=plan.dump.name, events=None, replayed_events=[]
        )
    return replace(
        record,
        skipped=plan.replay.skipped,
        spare=plan.request.spare,
        tables="" if plan.tables is None else plan.tables.key,
        # A server ignores events with its own server_id, which a source or this command may have too.
        server_id=record.server_id or str(2**31 + secrets.randbelow(2**31 - 1)),
        settings={"server_id": preparation.variables["server_id"]} | record.settings,
        fragile=record.fragile or bool(preparation.exact_settings),
    )
