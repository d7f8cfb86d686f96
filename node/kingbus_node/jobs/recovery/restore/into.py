"""Carries out the plan of ``restore --into``: loads the backup, replays the binlogs, and checks the result.

Each step is first recorded in the server's journal, so that the command can be killed at any point and run again.
"""

from __future__ import annotations

import contextlib
import secrets
import sqlite3
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from kingbus_node.archive.backups import is_backup_id
from kingbus_node.archive.patient_bucket import outlasting_outages
from kingbus_node.archive.positions import file_position
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import TableName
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
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.tables import read_table
from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.clone import StoredClone, bounds_problem, clone, put_back, stored_report
from kingbus_node.jobs.copies.fill import Phase, SqlDump, change_back, change_settings, replace_data
from kingbus_node.jobs.copies.inventory import record_databases, record_objects
from kingbus_node.jobs.copies.load import end_earlier_load
from kingbus_node.jobs.copies.own_parts import OwnParts
from kingbus_node.jobs.copies.readable import read_before_deleting
from kingbus_node.jobs.copies.report import FillReport
from kingbus_node.jobs.copies.resume import resume_position, set_position
from kingbus_node.jobs.copies.skipped import record_skipped, skipped_earlier
from kingbus_node.jobs.recovery.restore.caveats import binlog_filter_warnings, float_warnings, numbering_warnings
from kingbus_node.jobs.recovery.restore.cloned import CloneNote
from kingbus_node.jobs.recovery.restore.kept_mistakes import KeptMistakes, find_kept_mistakes
from kingbus_node.jobs.recovery.restore.listener import Listener
from kingbus_node.jobs.recovery.restore.plan import RestorePlan, RestoreRequest
from kingbus_node.jobs.recovery.restore.planner import RestorePlanner
from kingbus_node.jobs.recovery.restore.record import RestoreJournal
from kingbus_node.jobs.recovery.restore.replay import Replay
from kingbus_node.jobs.recovery.restore.scheduled_events import disable_events, read_events, restore_events
from kingbus_node.jobs.recovery.restore.schema_changes import SchemaChange, schema_changes
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import check_binlogs, find_replay_start, has_gtid
from kingbus_node.jobs.recovery.restore.tables.server import RestoredTables, drop_added_tables
from kingbus_node.store.errors import StoreError
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.util.addresses import Address

_ONLY_OUR_WRITES: Final = {"super_read_only": "OFF", "read_only": "ON"}
_NOT_CLONED: Final = (Reason.LOAD, Reason.BACKUP, Reason.REPLICATION)


class RestoreInto:
    """The restore of one server. Methods raise OperationError, ServerError, StoreError and OSError."""

    def __init__(self, restore: Restore, session: DbaSession) -> None:
        self._restore = restore
        self._session = session
        self._channel = channel.ReplicaChannel(session)

    def plan(self, request: RestoreRequest) -> RestorePlan:
        """Check the server and the archive. The only change is to stop what a killed restore has left running."""
        self._session.lock()
        self._session.perform(self._stop_earlier_run, lambda: None)
        return RestorePlanner(self._restore, self._session, request).plan()

    def _stop_earlier_run(self) -> None:
        end_earlier_load(self._session, self._session.tick)
        self._channel.stop()

    def run(
        self,
        plan: RestorePlan,
        serve: ServeSettings,
        listen: Address | None,
        directory: Path,
        at_target: Callable[[], None] = lambda: None,
    ) -> list[str]:
        """Take the server to the target, and return notes for the user. `at_target` is called once it is there, while
        it still has the settings of the replay.
        """
        if plan.is_done:
            return [*self._notes(plan)]
        if plan.dump is not None and plan.journal is not None and not plan.journal.spare:
            accepts = plan.request.accept_differences
            with outlasting_outages(self._restore.catalog.bucket, self._session.tick):
                read_before_deleting(
                    self._session, self._session.observer, plan.dump, plan.journal, accept_differences=accepts
                )
        if isinstance(plan.dump, StoredClone):
            plan = self._clone(plan, plan.dump, listen)
        elif plan.note is not None:
            plan = self._settle_clone(plan, None)
        is_needed = not plan.has_replayed or plan.start.at is not None  # without GTIDs, the channel has the position
        is_needed |= plan.request.onward is not None  # `advance` needs the channel, without its filters
        listener = Listener(self._restore, self._session, plan, serve, listen, directory) if is_needed else None
        record = _next_journal(plan)
        if plan.dump is not None:
            set_position(self._session, record, plan.start.at)
        if plan.journal is not None and plan.journal.tables != record.tables:
            FillReport().save(self._session)  # the same backup's other tables must not pass for a finished load
        is_recorded = False
        try:
            change_settings(self._session, record, plan.settings)
            record_databases(self._session, plan.foreign)
            is_recorded = True
            with outlasting_outages(self._restore.catalog.bucket, self._session.tick):
                if plan.dump is not None:
                    self._load(plan, record, listener)
                self._replay(plan, record, listener)
            self._verify(plan)
            notes = [
                *FillReport.read(self._session).lines(),
                *restore_events(self._restore, self._session, record, self._session.tick),
                *self._caveats(plan, record),
                *self._finish_tables(plan),
                *self._notes(plan),
            ]
            at_target()
            record_skipped(self._session, plan.skipped)
            if record.spare:
                record_objects(self._session)
            self._change_back(record, finished=not record.spare)
        except BaseException:
            with contextlib.suppress(ServerError):  # the next run will do it
                self._channel.stop()
                if is_recorded and record.phase is Phase.REPLAYING:
                    record_objects(self._session)
                # Without GTIDs, the channel alone knows how far the server has come.
                knows_position = resume_position(self._session, self._channel, record) is not None
                if record.spare or not (knows_position or self._channel.has_temporary_tables()):
                    self._change_back(record, finished=False)
            raise
        return notes

    def advance(
        self, plan: RestorePlan, later: Restore, serve: ServeSettings, listen: Address | None, directory: Path
    ) -> None:
        """Replay on to a `later` target. Only for `at_target`, and for a request with `onward`."""
        session = self._session
        name = str(self._session.address)
        end = later.state.executed
        assert end is not None
        at = plan.start.at and file_position(self._restore.state)
        self._restore.stop_serving()  # the next listener may need its port
        self._restore = later
        start = find_replay_start(later, read_position(session), name, at=at)
        plan = replace(plan, start=start, end=end, target=later.state.position or end)
        if at != file_position(later.state) if at else not plan.has_replayed:
            check_binlogs(later, start, name, session.tick)
            listener = Listener(later, session, plan, serve, listen, directory)
            listener.point_channel(at)
            with outlasting_outages(later.catalog.bucket, session.tick):
                Replay(later, session, plan, listener).run()
        self._verify(plan)

    def _clone(self, plan: RestorePlan, stored: StoredClone, listen: Address | None) -> RestorePlan:
        """Clone the backup, and return the plan for the restarted server."""
        session = self._session
        login = self._session.login
        if plan.note is not None:
            plan = self._settle_clone(plan, None)
        record = replace(_next_journal(plan), position="", boot=0)
        change_settings(session, record, _ONLY_OUR_WRITES)
        record_databases(session)
        self._channel.remove()
        session.run(FillReport().statement())
        own = OwnParts.remember(session, record.command, [stored.login.user], keep_login=record.spare)
        if own.accounts and not record.spare:
            session.observer.note(
                f"The clone deletes the server's own accounts {', '.join(map(str, own.accounts))}. Only this run can "
                "put them back, so if it ends before the server has restarted, create them again."
            )
        note = CloneNote.of(session, record)
        try:
            with outlasting_outages(self._restore.catalog.bucket, session.observer.check_interrupt):
                clone(stored, session, record.command, listen, str(note))
        except (OperationError, StoreError, OSError) as error:
            # An interrupted clone may have finished all the same, and then needs its note.
            if not isinstance(error, OperationError) or error.reason in _NOT_CLONED:
                with contextlib.suppress(ServerError):  # the next run will do it
                    session.run(*journal.create(session), record.statement(), _attach(own))
                    note.remove(session)
                    self._change_back(record, finished=plan.journal is None and is_empty(session))
            raise
        plan = self._settle_clone(RestorePlanner(self._restore, session, plan.request, note).after_clone(plan), own)
        if record.spare:
            session.login = login  # its account is back
        if plan.journal is None or plan.journal.phase is not Phase.LOADED:
            problem = bounds_problem(stored.backup, session, self._restore.state) or f"backup {stored.name} is gone"
            raise OperationError(f"{problem}. Then run this again", Reason.POSITION)
        return plan

    def _settle_clone(self, plan: RestorePlan, own: OwnParts | None) -> RestorePlan:
        """Replace a clone's note with the journal, and its donor's channels with the server's `own` parts."""
        assert plan.note is not None
        session = self._session
        record = _next_journal(plan)
        change_settings(session, record, _ONLY_OUR_WRITES)
        channel.remove_channels(session)
        report = FillReport()
        if record.phase is Phase.LOADED:
            report = stored_report(record.backup)
            if abandoned := GtidSet.parse(record.start).beyond(read_position(session)):
                session.run(f"SET GLOBAL {session.dialect.position_variable} = '+{abandoned}'")
        if own is not None:
            session.run(_attach(own))
            put_back(session, own, report)
            activate_accounts(session)
        session.run(report.statement())
        plan.note.remove(session)
        return replace(plan, journal=record, note=None)

    def _load(self, plan: RestorePlan, record: RestoreJournal, listener: Listener | None) -> None:
        assert isinstance(plan.dump, SqlDump)
        assert plan.client is not None
        self._channel.remove()
        if listener is not None and not plan.has_replayed:
            listener.try_connection()
        replace_data(
            self._session,
            plan.client,
            plan.dump,
            lambda: plan.start.position,
            record,
            accept_differences=plan.request.accept_differences,
            keep_login=record.spare,
            only=None if plan.tables is None else plan.tables.loads,
            lacks_data=plan.lacks_data,
            connections=plan.request.connections,
        )
        record_databases(self._session)

    def _replay(self, plan: RestorePlan, record: RestoreJournal, listener: Listener | None) -> None:
        session = self._session
        if record.events is None:
            record.events = read_events(session)
            session.run(record.statement())
        disable_events(session)
        if session.dialect.has_separate_position and read_position(session) != plan.start.position:
            session.run(f"SET GLOBAL {session.dialect.position_variable} = '{plan.start.position}'")
        if plan.tables is None:
            activate_accounts(session)  # the dump's: without them, a replayed GRANT would fail
        record.phase = Phase.REPLAYING
        session.run(record.statement())
        if listener is None:
            return
        listener.point_channel(plan.start.at)
        if filters := self._channel.filters():
            record.fragile = True
            record.filters = {} if session.dialect.has_channel_filters else filters | record.filters
            session.run(record.statement())
            self._channel.set_filters(dict.fromkeys(filters, ""))
        self._ignore_provider_tables(record)
        Replay(self._restore, session, plan, listener).run()
        if plan.tables is None:
            activate_accounts(session)  # the replay may have dropped ours

    def _finish_tables(self, plan: RestorePlan) -> Iterator[str]:
        """Leave only the chosen tables on a server that is at the target, and yield the notes on that."""
        if plan.tables is None or plan.request.spare:
            return
        RestoredTables(plan.tables.patterns, str(plan.target), plan.skipped).save(self._session)
        if plan.tables.added and prepared_xa(self._session):
            yield "The tables that only the replay has needed are kept, because an XA transaction may have locked them."
        else:
            drop_added_tables(self._session, plan.tables)

    def _ignore_provider_tables(self, record: RestoreJournal) -> None:
        """Leave out the changes of those tables of a provider of which the backup has no exact rows."""
        managed = ManagedCopy.read(self._session)
        status = self._channel.status()
        if managed is None or not managed.ignored:
            return
        if not self._session.dialect.has_channel_filters:  # the filter outlasts the channel
            own = "" if status is None else ",".join(status.ignored_provider_tables)
            record.filters = {channel.IGNORED_PATTERNS: own} | record.filters
            self._session.run(record.statement())
        self._channel.ignore_provider_tables(managed.ignored)

    def _verify(self, plan: RestorePlan) -> None:
        session = self._session
        state = self._restore.state
        position = read_position(session)
        beyond = compare(position, state).errant() or compare(read_gtids(session).executed, state).errant()
        if beyond or not has_reached(position, plan.end):
            raise OperationError(
                f"{session.address} is not at the target: another client wrote {beyond or position} on it. Keep all "
                "clients away, and restore into a new server",
                Reason.POSITION,
            )

    def kept_mistakes(self, plan: RestorePlan) -> KeptMistakes:
        """Return where the transactions that were left out on the restored server have an effect all the same."""
        restore = self._restore
        session = self._session
        skipped = skipped_earlier(session)
        with restore.open_reader() as reader:
            ends = filter(None, (reader.first_entry_where(partial(has_gtid, gtid=gtid)) for gtid in skipped))
            starts = [reader.state_after(end - 1).open_index or end for end in ends]
        events = restore.events_from(min(starts), session.tick) if starts else ()
        try:
            return find_kept_mistakes(events, skipped, partial(read_table, session), partial(_is_restored, plan))
        except (BinlogError, sqlite3.Error) as error:
            raise OperationError(
                f"{session.address} is at the target, but the search for rows that keep a skipped change has failed: "
                f"{error}",
                Reason.SKIP,
            ) from error

    def _caveats(self, plan: RestorePlan, record: RestoreJournal) -> Iterator[str]:
        restore = self._restore
        session = self._session
        if record.backup and not is_backup_id(record.backup):
            yield from float_warnings(session)
        position = executed_from_json(plan.end.flavor, record.start)
        at = FilePosition.match(record.position)

        def is_replayed(change: SchemaChange) -> bool:
            if at is not None:
                return not at.reaches(change.end)
            return bool(change.gtid) and not has_gtid(position, change.gtid) and change.gtid not in plan.skipped

        try:
            first = find_replay_start(restore, position, "the backup", plan.skipped, at).file
        except OperationError:  # an earlier run began there, and the archive has lost those binlogs since
            first = plan.start.file
        with restore.open_reader() as reader:
            changes = filter(is_replayed, schema_changes(reader, first.start_index, session.tick))
            yield from numbering_warnings(changes, partial(_is_restored, plan))

    def _notes(self, plan: RestorePlan) -> Iterator[str]:
        yield from binlog_filter_warnings(stored_variables(self._restore.state.metadata))
        for xid in prepared_xa(self._session):
            yield f"The XA transaction {xid} was prepared at the target, and still is: run XA COMMIT or XA ROLLBACK."
        for gtid in sorted(skipped_earlier(self._session).union(plan.skipped)):
            yield f"The transaction {gtid} is left out."
        if plan.tables is not None and not plan.request.spare:
            yield from plan.tables.notes()
            yield "The server has only some tables, so it is marked: no candidate, no donor and no source of backups."

    def _change_back(self, record: RestoreJournal, *, finished: bool) -> None:
        """Delete the channel and restore the settings. If `finished`, delete the journal too."""
        session = self._session
        self._channel.remove()
        self._channel.set_filters(record.filters)
        phase = Phase.LOADED if record.phase is Phase.REPLAYING else record.phase
        left = replace(record, phase=phase, server_id="", settings={}, filters={}, fragile=False)
        # After half a load, a flush could lock everybody out.
        flush = [FLUSH_PRIVILEGES] if record.phase is Phase.REPLAYING and not record.tables else []
        change_back(session, record.settings, journal.delete(session) if finished else left.statement(), *flush)


def _attach(own: OwnParts) -> str:
    return journal.attach(journal.Attachment.OWN_PARTS, own)


def _is_restored(plan: RestorePlan, table: TableName) -> bool:
    """Return whether the replay changes a table, or may change one that the name stands for."""
    return plan.tables is None or None in table or plan.tables.allowed.allows(table)


def _next_journal(plan: RestorePlan) -> RestoreJournal:
    """Return the journal with which this run begins."""
    start = str(plan.start.position)
    variables = plan.variables
    record = plan.journal or RestoreJournal(Phase.LOADED, start=start)
    if plan.dump is not None:
        record = replace(
            record, phase=Phase.LOADING, start=start, backup=plan.dump.name, events=None, replayed_events=[]
        )
    return replace(
        record,
        skipped=plan.skipped,
        spare=plan.request.spare,
        tables="" if plan.tables is None else plan.tables.key,
        # A server ignores events with its own server_id, which a source or this command may have too.
        server_id=record.server_id or str(2**31 + secrets.randbelow(2**31 - 1)),
        settings={"server_id": variables["server_id"]} | record.settings,
        fragile=record.fragile or plan.fragile,
    )
