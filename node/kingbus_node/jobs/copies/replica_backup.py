"""Chooses the backup from which a replica is filled, and makes sure that it can be loaded. No server is changed."""

import contextlib
from typing import Final

from kingbus_node.archive.backups import Backup, BackupKind, part_names
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.cold import ColdSurvey
from kingbus_node.archive.format import ObjectError
from kingbus_node.archive.patient_bucket import has_met_cold, outlasting_outages
from kingbus_node.archive.usable_backups import BackupState, ListedBackup
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.backups import ColdBackupError, NoBackup, choose_backup, is_of_differing_server, unusable
from kingbus_node.jobs.copies.clone import StoredClone
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.fill import FillJournal, SqlDump, preferred_dump
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.inputs import open_backups
from kingbus_node.jobs.copies.load import find_client
from kingbus_node.jobs.copies.logins import ServerLogins
from kingbus_node.jobs.copies.readable import read_before_deleting, require_thawed_for_replica
from kingbus_node.jobs.copies.replica_plan import Purpose
from kingbus_node.jobs.copies.time_zone import check_replica_time_zone
from kingbus_node.store.state import LogState
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import shell_words, suggest

_FROM_THIS_LOG: Final = (BackupState.USABLE, BackupState.AHEAD, BackupState.NO_BINLOGS, BackupState.UNLOADABLE)
"""The states of a backup that a replica may start from. It needs the binlogs of the nodes, whatever the archive has."""


class ReplicaBackups:
    """The archive's backups, judged for one server that is to become a replica of the cluster.

    Methods raise OperationError, ServerError and StoreError.
    """

    def __init__(
        self, context: JobContext, session: DbaSession, cluster: ClusterView, options: FillOptions, purpose: Purpose
    ) -> None:
        self._context = context
        self._session = session
        self._cluster = cluster
        self._options = options
        self._purpose = purpose

    def choose_readable(
        self, earlier: FillJournal | None, stack: contextlib.ExitStack
    ) -> tuple[SqlDump | StoredClone, Backup]:
        """Choose a backup, make sure that it can be loaded, and return its contents and its manifest.

        `earlier` is the journal of an interrupted run. Until `stack` is closed, reads wait out an outage of the store.
        """
        session = self._session
        cluster = self._cluster
        catalog = open_backups(self._context, cluster, self._options)
        cold = ColdSurvey(catalog, session.tick)
        try:
            copy, backup = self._choose(catalog)
        except ColdBackupError as error:
            require_thawed_for_replica(cold, error.backup_id, cluster.client)  # which names the objects to thaw
            raise
        reads_parts = self._reads_parts()
        # The search passes over cold objects without an error, and the load may need some of those.
        if has_met_cold(catalog.bucket) or (reads_parts and cold.has_cold(part_names(backup))):
            require_thawed_for_replica(cold, backup.id, cluster.client)
        stack.enter_context(outlasting_outages(catalog.bucket, session.tick))
        check_replica_time_zone(session, cluster, backup.at_least, FilePosition.match(backup.position))
        if isinstance(copy, SqlDump):
            find_client(session)  # refuses now if this machine lacks the client program
        if reads_parts:
            self._read_before_deleting(copy, earlier)
        return copy, backup

    def _reads_parts(self) -> bool:
        """Return whether this run checks the backup's parts too. A dry run normally leaves that out."""
        if not self._context.dry_run:
            return True
        # On Kubernetes, the check before `candidates add --replace` deletes the data is a dry run of its own.
        return self._purpose is Purpose.EARLY_CHECK and self._context.is_remote

    def _read_before_deleting(self, copy: SqlDump | StoredClone, earlier: FillJournal | None) -> None:
        """Read all of the backup if the server has data to lose. If the backup is damaged, suggest a donor instead."""
        session = self._session
        accepts = self._options.accept_differences
        try:
            read_before_deleting(session, self._context.observer, copy, earlier, accept_differences=accepts)
        except OperationError as error:
            if not isinstance(error.__cause__, ObjectError):
                raise
            advice = (
                f"Or copy a running server, as with --from {shell_words(self._cluster.source)}. "
                f"This run has deleted nothing on {session.address}"
            )
            raise OperationError(Message(error), error.reason, advice=advice) from error

    def _choose(self, catalog: ArchiveCatalog) -> tuple[SqlDump | StoredClone, Backup]:
        """Return the backup that the options name, or else the one that an earlier run was loading, or the newest."""
        session = self._session
        options = self._options
        state = self._cluster.state
        logins = ServerLogins(self._context, self._cluster, session.login, options)
        clone_login = None if options.method == "dump" else logins.for_copies

        def accept(item: ListedBackup, backup: Backup) -> Backup:
            # It is damaged or cold, belongs to another archive, or has transactions that the log lacks.
            if item.state not in _FROM_THIS_LOG:
                raise unusable(item)
            problem = self._history_problem(backup, state) or self._start_problem(backup) or self._kind_problem(backup)
            if problem:
                raise OperationError(f"backup {item.id} {problem}", Reason.BACKUP)
            return backup

        advice = Message(
            "Take a backup with ",
            suggest("backup create"),
            f", or copy a running server, as with --from {shell_words(self._cluster.source)}",
        )
        if_none = NoBackup("the archive has no backup from which the cluster can still serve a replica", advice)
        begun = preferred_dump(session, accept_differences=options.accept_differences)
        # An earlier run was loading this dump. Unless --backup names one, continuing is faster than a newer one.
        if begun and options.backup is None:
            with contextlib.suppress(OperationError):  # it no longer fits, so the load starts again with another
                return choose_backup(catalog, session, begun, accept, if_none, clone_login=clone_login)
        return choose_backup(catalog, session, options.backup, accept, if_none, clone_login=clone_login)

    # Each of these returns a phrase that follows "backup ID", or '' if it finds no problem.

    def _history_problem(self, backup: Backup, state: LogState) -> str:
        """Return why the backup may not have the data that the source once had."""
        archive = state.metadata.archive
        # The parts include the archives of earlier clusters that this one continues.
        archive_names = [part.name for part in archive.parts] if archive else []
        is_same_history = backup.archive in archive_names and backup.history == state.metadata.reset_file
        if not is_same_history or backup.at_most.flavor is not self._cluster.flavor:
            return "is from another cluster, or from before this one's log was reset"
        if beyond := compare(backup.at_most, state).errant():
            return f"has {beyond}, which the cluster lacks"
        # The user may still choose such a backup with --backup.
        if self._options.backup is None and is_of_differing_server(backup, state):
            return f"was taken of {backup.server}, which differs from the source"
        return ""

    def _start_problem(self, backup: Backup) -> str:
        """Return why the nodes cannot send a replica the transactions that follow the backup."""
        cluster = self._cluster
        anchor = backup.anchor  # only the backup of a source without GTIDs has one
        if (anchor is not None) != cluster.by_position:
            return f"is from before the source turned GTIDs {'off' if anchor is None else 'on'}"
        if anchor is not None and not cluster.has_anchor(anchor, self._session.tick):
            return f"is at {anchor.position}, which the cluster has purged, or does not have as it was then"
        at = None if anchor is None else anchor.position
        if not cluster.can_continue(backup.at_least, at):
            return "is older than the cluster's oldest binlog"
        return ""

    def _kind_problem(self, backup: Backup) -> str:
        """Return why this command cannot use a backup of this kind, dump or clone."""
        is_clone = backup.kind is BackupKind.CLONE
        if self._options.method == "clone" and not is_clone:
            return "is an SQL dump, not a clone"
        if is_clone and self._purpose is Purpose.REBUILD and not self._session.can_persist:
            return f"is a clone, and {self._session.address} would restart without the persisted settings that fence it"
        return ""
