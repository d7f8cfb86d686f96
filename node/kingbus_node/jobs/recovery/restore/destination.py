"""Inspect the server that a restore writes to, and refuse it if it is in use or has data that must not be lost."""

from dataclasses import replace

from kingbus_node.archive.backups import Backup, BackupKind, BackupStore
from kingbus_node.archive.bucket import ColdObjectError, NoObjectError
from kingbus_node.archive.format import ObjectError
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.databases import is_empty
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import anonymous_binlog, read_position
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.gtids import ServerGtids, read_gtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.jobs.copies.clone import bounds_problem
from kingbus_node.jobs.copies.fill import Phase
from kingbus_node.jobs.copies.inventory import refuse_foreign
from kingbus_node.jobs.copies.journal import Command
from kingbus_node.jobs.copies.roles import Use, refuse_if_in_use
from kingbus_node.jobs.recovery.restore.cloned import CloneNote
from kingbus_node.jobs.recovery.restore.contents import NO_BACKUP
from kingbus_node.jobs.recovery.restore.foreign_data import find_foreign_data
from kingbus_node.jobs.recovery.restore.plan import RestoreRequest, UnfinishedRestore
from kingbus_node.jobs.recovery.restore.record import RestoreJournal
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.serve.dump.mysql_start import writer_uuids
from kingbus_node.source.abandoned import with_abandoned
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import mention


class Destination:
    """Reads the state of the server to restore into, and refuses it where a restore would do harm.

    Methods raise OperationError, ServerError and StoreError. Their `end` is the source's GTIDs at the target.

    :ivar journal: the record of an unfinished restore, if there is one
    :ivar clone_note: is there if a clone has restarted the server, and no run has written the journal again since
    """

    def __init__(
        self, restore: Restore, session: DbaSession, request: RestoreRequest, clone_note: CloneNote | None = None
    ) -> None:
        """`clone_note` is given if this run has just cloned the server."""
        self._restore = restore
        self._session = session
        self._request = request
        self._name = str(session.address)
        self.variables = session.variables()
        self.identity = ServerIdentity.of(self.variables)
        self.journal = RestoreJournal.read(session, Command.RESTORE)
        if self.journal is not None and self.journal.server_id not in ("", self.variables["server_id"]):
            # An earlier run gave the server a temporary server_id, and it has another now. So it has restarted, and has
            # its own settings again. The journal has '' if that run has changed the settings back itself.
            self.journal = replace(self.journal, server_id="", settings={}, filters={})
        self.clone_note = clone_note or CloneNote.read(session)
        if self.clone_note is not None:
            self.journal = self._journal_of_clone(self.clone_note)

    @property
    def unfinished(self) -> UnfinishedRestore | None:
        """The records that an earlier run has left on the server, if there was one."""
        return None if self.journal is None else UnfinishedRestore(self.journal, self.clone_note)

    def _journal_of_clone(self, note: CloneNote) -> RestoreJournal:
        """Return the journal that a clone has deleted. The GTIDs were reset before it began, so any are the copy's."""
        journal = note.as_journal()
        # A journal can be there too, as when an earlier run has written it, but has not removed the note.
        if self.journal is not None:
            journal.server_id = self.journal.server_id
            journal.settings = self.journal.settings | journal.settings
        # The phase stays LOADING if the clone has not finished, or if a client has written since.
        if self.is_clone_of(note.backup):
            journal.phase = Phase.LOADED
            journal.start = str(self.position())
        return journal

    def find_clone(self, backup_id: str) -> Backup | None:
        """Return the backup with this id if it is a clone and its manifest is readable; else None."""
        catalog = self._restore.catalog
        try:
            backup = BackupStore(catalog.bucket, catalog.keys).get(backup_id)
        except NoObjectError, ColdObjectError, ObjectError:
            # The id is that of no backup, as for a dump file, or the manifest is in cold storage or damaged.
            return None
        return backup if backup.kind is BackupKind.CLONE else None

    def is_clone_of(self, backup_id: str) -> bool:
        """Return whether a backup is a clone, and the server has its GTIDs and no others."""
        backup = self.find_clone(backup_id)
        return backup is not None and bounds_problem(backup, self._session, self._restore.state) is None

    def position(self) -> ExecutedSet:
        """Return the GTIDs that describe the server's data.

        MariaDB has two lists: gtid_slave_pos, and the state of its own binlog. The second counts only if the first is
        empty. If both have GTIDs and the binlog is ahead, the server is refused.
        """
        if self.clone_note is not None:
            # A new clone does not yet count the GTIDs that a forced source switch gave up, which must not be replayed.
            return with_abandoned(read_position(self._session), self._restore.state)
        if not self._session.dialect.has_separate_position:
            # MySQL has only gtid_executed.
            return read_position(self._session)
        gtids = read_gtids(self._session)
        position = gtids.applied
        if not _unapplied(gtids):
            return position
        logged = MariadbState.parse(str(gtids.executed))  # the newest of each domain
        if position:
            raise OperationError(
                f"the gtid_slave_pos of {self._name}, {position}, is behind its own binlog, {logged}",
                Reason.POSITION,
                advice="On a copy of a source's files, run SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos; after "
                "loading a dump, RESET MASTER",
            )
        return logged  # a copy of a source's files

    def foreign_data(self, next_backup: str) -> list[TableName]:
        """Return the objects that somebody else has created since an earlier run loaded a backup.

        `next_backup` is the name of the backup that this run would load, or ''.
        """
        # There was no earlier run, or it has replayed on the user's own data, or its clone is still read-only.
        if self.journal is None or not self.journal.backup or self.clone_note is not None:
            return []
        return find_foreign_data(self._restore, self._session, self.journal, next_backup)

    def refuse_if_in_use(self, allowed: Use) -> None:
        """Refuse a server that is in use. A cluster that awaits its source does not use the servers that it lists."""
        if self._request.is_awaited(self._session.address):
            allowed |= Use.LISTED | Use.FENCED
        refuse_if_in_use(self._session, self.variables, self._request.managed, allowed)

    def refuse_source(self, end: ExecutedSet) -> None:
        """Refuse a server that has the identity of one of the archive's sources, even if no replica reads from it.

        A MariaDB server counts as a source if the target has GTIDs with its server_id, and its own binlog has such
        GTIDs that it has not replicated. A server with the journal of an earlier run has passed that check before.
        """
        session = self._session
        own = self.identity.name
        # MySQL's GTIDs name their server by server_uuid, and MariaDB's by server_id.
        if session.dialect.has_server_uuid:
            if own in writer_uuids(self._restore.state):
                raise OperationError(
                    f"{self._name} is a source, or has its server_uuid {own}",
                    Reason.IN_USE,
                    advice="Use a new server, or if this one is a copy, delete its auto.cnf and restart it",
                )
        elif self.journal is None and own in end.writers() and _unapplied(read_gtids(session)).written_by(own):
            raise OperationError(
                f"{self._name} is a source, or has written under its server_id {own}",
                Reason.IN_USE,
                advice="Use a new server, or if this one is a copy, give it another server_id",
            )

    def refuse_own_writes(self, end: ExecutedSet) -> None:
        """Refuse a server with transactions that no source had, and say how to reset its GTIDs."""
        session = self._session
        dialect = self._session.dialect
        position = read_position(session)
        own: ExecutedSet
        # On MariaDB, a client's writes show only in the server's own binlog, and not in gtid_slave_pos.
        if dialect.has_separate_position:
            # What it has replayed beyond the target is not its own, and shows in its position.
            replayed = position.writers() | end.writers()
            logged = MariadbState.expect(read_gtids(session).executed)
            own = MariadbState(gtid for gtid in logged if str(gtid.server) not in replayed)
        else:
            own = position.written_by(self.identity.name)
        found = str(own)
        # With gtid_mode=OFF, a client's writes get no GTID, so only the server's binlog shows them.
        if not own and position and (binlog := anonymous_binlog(session)):
            found = f"they are in {binlog}, without GTIDs"  # as after a restore that has put gtid_mode back to OFF
        if not found:
            return
        reset = dialect.reset_binlogs
        if not dialect.has_separate_position:  # the reset deletes the position too
            reset += f"; SET GLOBAL {dialect.position_variable} = '{position.beyond(own)}'"
        raise OperationError(
            f"{self._name} has transactions that the source did not have at the target: {found}",
            Reason.POSITION,
            advice=f"Use an empty server, or if they only set the server up or loaded the backup, run: {reset}",
        )

    def refuse_writes_since_load(self, end: ExecutedSet) -> None:
        """Refuse a server that a client has written to since an earlier run loaded it. Only GTIDs can show that."""
        assert self.journal is not None
        # During a load, the GTIDs mean nothing yet.
        if not self.journal.is_by_position and self.journal.phase is not Phase.LOADING:
            try:
                self.refuse_own_writes(end)
            except OperationError:
                refuse_foreign(self._session, self.foreign_data(""))  # first, because no reset of GTIDs would help
                raise

    def check_spare(self, end: ExecutedSet) -> None:
        """Refuse to empty a server, unless it has only what a test of a backup or an undo has loaded."""
        journal = self.journal
        if journal is None:
            if not is_empty(self._session):
                raise OperationError(
                    f"{self._name} has data that Kingbus did not load, and this command would delete it",
                    Reason.NOT_EMPTY,
                    advice="Use an empty server",
                )
        elif not journal.spare:
            # The journal is that of a real restore, whose data somebody may need.
            raise OperationError(
                Message(mention("restore --into"), f" has not finished on {self._name}"),
                Reason.UNFINISHED,
                advice="Use another server",
            )
        elif self._request.backup == NO_BACKUP:
            # ``restore --into --backup none`` would replay on a scratch server's data, which is never reused.
            raise OperationError(
                Message(f"{self._name} has only what ", mention("backup verify"), " has left"),
                Reason.BACKUP,
                advice="Load a backup",
            )
        else:
            self.refuse_writes_since_load(end)

    def check_journal_for_tables(self, end: ExecutedSet) -> None:
        """Refuse ``--table`` on a server with another kind of unfinished restore, or with writes since its load."""
        if self.journal is None:
            return
        # The server's accounts may be half replaced.
        if self.journal.is_whole_server:
            command = mention("backup verify") if self.journal.spare else "an unfinished restore of the whole server"
            raise OperationError(
                Message(f"{self._name} has what ", command, " has left"),
                Reason.UNFINISHED,
                advice="For --table, use another server",
            )
        self.refuse_writes_since_load(end)

    def refuse_partial_backup(self) -> None:
        """Refuse ``--backup none`` on a server into which an earlier run has loaded only a part of a backup."""
        assert self.journal is not None
        if self._request.backup == NO_BACKUP:
            raise OperationError(
                f"{self._name} has only a part of backup {self.journal.backup}", Reason.BACKUP, advice="Load a backup"
            )


def _unapplied(gtids: ServerGtids) -> MariadbState:
    """Return the last GTIDs of a MariaDB server's binlog that it has not applied as a replica."""
    return MariadbState(gtid for gtid in MariadbState.expect(gtids.executed) if not gtids.applied.reaches(gtid))
