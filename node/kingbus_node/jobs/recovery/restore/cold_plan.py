"""Names the cold objects of a restore whose target has been found: the parts of its backup, and its binlogs."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import chain

from kingbus_node.archive.backups import part_names
from kingbus_node.archive.cold import ColdSurvey, cold_cause
from kingbus_node.archive.patient_bucket import has_met_cold
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies.backups import ColdBackupError
from kingbus_node.jobs.copies.clone import StoredClone
from kingbus_node.jobs.copies.fill import SqlDump
from kingbus_node.jobs.copies.readable import is_beyond, require_thawed
from kingbus_node.jobs.recovery.restore.cold_target import ColdTarget
from kingbus_node.jobs.recovery.restore.plan import RestoreRequest
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import NoBinlogsError, ReplayStart
from kingbus_node.store.errors import StoreError


class ColdCheck:
    """Checks one plan for objects in cold storage. Methods raise ThawNeededError, any other StoreError, and OSError."""

    def __init__(self, restore: Restore, session: DbaSession, request: RestoreRequest) -> None:
        self.chosen: tuple[SqlDump | StoredClone | None, ReplayStart] | None = None
        """The backup and the start of the replay, once the planner knows them."""
        self._restore = restore
        self._session = session
        self._request = request
        self._survey = ColdSurvey(restore.catalog, session.tick)

    def require_readable(self, dump: SqlDump | StoredClone | None, start: ReplayStart) -> None:
        """Raise ThawNeededError if a load and its replay need objects in cold storage.

        That takes a request for each object, so a dry run checks only if one of its reads has met a cold one.
        """
        if self._session.observer.dry_run and not has_met_cold(self._restore.catalog.bucket):
            return
        parts: Iterable[str] = ()
        # There is no dump if nothing is loaded. A user's dump file has no `backup` in the archive.
        if dump is not None and dump.backup is not None:
            # For some tables of a dump, only the parts with their byte `ranges` are read. A clone is read whole.
            parts = part_names(dump.backup, dump.ranges if isinstance(dump, SqlDump) else None)
        binlogs = self._survey.binlogs(start.file.start_index, self._restore.last)
        self._survey.require_readable(chain(parts, binlogs, self._request.also_reads))

    @contextmanager
    def explaining_failures(self) -> Iterator[None]:
        """Turn a failure to plan that is due to one cold object into the list of them all."""
        try:
            yield
        except (OperationError, StoreError) as error:
            if has_met_cold(self._restore.catalog.bucket):
                self._explain(error)
            raise

    def _explain(self, error: Exception) -> None:
        """Raise ThawNeededError if cold objects have caused `error`. It names all that can be known at this point.

        `cause` is the read of a cold object that has led to the error, if any. A NoBinlogsError says that the readable
        binlogs do not reach back to a copy, which may be because older ones are cold. If nothing proves to be cold,
        this returns, and the caller raises `error` itself.
        """
        survey = self._survey
        last = self._restore.last
        cause = cold_cause(error)
        if isinstance(error, ColdBackupError):  # the backup that would be chosen, or its binlogs
            require_thawed(survey, error.backup_id, last)
        elif self.chosen is not None and (cause is not None or isinstance(error, NoBinlogsError)):
            # The backup and the start were chosen before the failure, so all of their objects can be named.
            self.require_readable(*self.chosen)
        elif isinstance(error, NoBinlogsError):  # no start is known yet, only the position of a copy
            is_later = partial(is_beyond, error.position, self._restore.state.metadata.reset_file)
            survey.require_readable(survey.binlogs(survey.file_start(is_later, 1, last), last))
        elif cause is not None and self._request.skip:
            # The transactions of --skip-gtid are looked up before a backup is chosen, so that has to be guessed.
            ColdTarget(survey, self._restore.target, self._request).require_thawed(error)
        if cause is not None:
            survey.require_readable([cause.name])
