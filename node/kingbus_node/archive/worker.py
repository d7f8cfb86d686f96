"""The archive process. All object store traffic runs here, so that it never delays a semi-sync acknowledgement."""

import contextlib
import logging
import select
import threading
import time
from collections.abc import Sequence
from dataclasses import astuple, replace
from itertools import islice
from pathlib import Path
from typing import Final

from kingbus_node.archive.backups import Backup, BackupStore
from kingbus_node.archive.bucket import Bucket, BucketError, ColdObjectError, NoObjectError
from kingbus_node.archive.cache import ArchiveCache
from kingbus_node.archive.calls import ArchiveCommands, ArchiveReports, ArchiveState, Task
from kingbus_node.archive.catalog import ArchiveCatalog, Part
from kingbus_node.archive.errant import fetch_errant, store_errant
from kingbus_node.archive.existing import archive_names
from kingbus_node.archive.format import Keys, ObjectError
from kingbus_node.archive.select_archive import with_binlogs
from kingbus_node.archive.timeline import FileStart, file_start, oldest_file_object
from kingbus_node.archive.uploader import CHECK_INTERVALS, CommitTimes, ConflictError, GapError, Uploader
from kingbus_node.archive.verification_records import VerificationRecord, last_verified
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.errors import CorruptLogError, RetryLaterError, StoreError
from kingbus_node.store.watermark import Watermark
from kingbus_node.util.backoff import Backoff
from kingbus_node.util.children import HEARTBEAT_SECONDS, Child, run_child
from kingbus_node.util.control import CallError, ControlClosedError, ControlSocket

logger = logging.getLogger("kingbus_node.archive.worker")

_IDLE_PAUSE: Final = 0.1
_REPORT_INTERVAL: Final = 1.0
_RECORD_TIMEOUT: Final = 15.0
_MAX_RETRY_PAUSE: Final = 10.0
"""Longest pause in seconds after an object store error, and so the longest that status lags behind a recovery."""
_BACKUP_INTERVALS: Final = 6  # how often the leader lists the backups, in ``archive.interval``
_MAX_FILES: Final = 100  # per response; each may cost a request to the store


class ArchiveWorker:
    """The archive process. It implements `Child` and `ArchiveCommands`."""

    def __init__(self, task: Task, core: ControlSocket) -> None:
        self._task = task
        self._core = core
        core.serve({Child: self, ArchiveCommands: self}, (StoreError, OSError))
        self._watermark = Watermark.open(task.log)
        self._times = CommitTimes(self._watermark)
        self._changed = threading.Condition()
        self._parts: Sequence[Part] = []
        self._writes = False
        self._cache: ArchiveCache | None = None
        self._upload_state = ArchiveState()  # replaced when the leadership or the parts change
        self._keys_error = ""

    def run(self) -> int:
        threading.Thread(target=self._times.sample_forever, name="commit-times", daemon=True).start()
        threading.Thread(target=self._upload_loop, name="upload", daemon=True).start()
        threading.Thread(target=self._report_loop, name="report", daemon=True).start()
        threading.Thread(target=self._check_loop, name="find-earliest", daemon=True).start()
        threading.Thread(target=self._backup_loop, name="find-backup", daemon=True).start()
        poll = select.poll()
        poll.register(self._core, select.POLLIN)
        with contextlib.suppress(ControlClosedError):
            while True:
                if poll.poll(1000 * HEARTBEAT_SECONDS):
                    self._core.receive()
                else:
                    self._core.heartbeat()
        return 0

    def stop(self) -> None:
        self._core.shutdown()

    def set_parts(self, parts: Sequence[Part], writes: bool) -> None:
        with self._changed:
            if parts != self._parts:
                self._parts = parts
                if self._cache is not None:
                    self._cache.close()
                self._cache = None
            self._writes = writes
            self._upload_state = ArchiveState()
            self._changed.notify_all()

    def _open_cache(self) -> ArchiveCache:
        """Return the cache, opening it on first use once the parts are known. Raises RetryLaterError, BucketError."""
        with self._changed:
            if self._cache is None:
                if not self._parts:
                    raise RetryLaterError("the archive is not recorded in the cluster metadata yet")
                settings = self._task.settings
                keys = Keys.read(settings.encryption.key_file)
                catalog = ArchiveCatalog(Bucket(settings), keys, self._parts)
                self._cache = ArchiveCache(self._task.cache_directory, catalog, settings.cache, 2 * self._task.min_free)
            return self._cache

    # Requests

    def fetch(self, index: int, seconds: float) -> None:
        self._open_cache().fetch(index, seconds)

    def evict(self, index: int) -> None:
        self._open_cache().evict(index)

    def names(self) -> list[str]:
        return archive_names(self._open_cache().catalog.bucket)

    def oldest(self, index: int) -> int | None:
        cache = self._open_cache()
        found = cache.catalog.oldest(index)
        if found == index == cache.missing:
            cache.missing = None
        return found

    def file_start(self, index: int) -> FileStart | None:
        return file_start(self._open_cache().catalog, index)

    def files_before(self, index: int, oldest: int) -> list[FileInfo]:
        """Return a batch of `ArchiveCatalog.files_before`, as far back as the objects are readable."""
        found: list[FileInfo] = []
        with contextlib.suppress(ObjectError, ColdObjectError):
            for file in islice(self._open_cache().catalog.files_before(index, oldest), _MAX_FILES):
                found.append(file)  # noqa: PERF402 - keeps the files found before an error
        return found

    def store_errant(self, file_id: str, path: Path) -> None:
        store_errant(self._objects(), file_id, path)

    def fetch_errant(self, file_id: str, path: Path) -> None:
        fetch_errant(self._objects(), file_id, path)

    def _objects(self) -> BackupStore:
        catalog = self._open_cache().catalog
        return BackupStore(catalog.bucket, catalog.keys)

    # Writing

    def _upload_loop(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._writes and self._parts)
                state = self._upload_state
                part = self._parts[-1].name
            self._upload(state, part)

    def _upload(self, state: ArchiveState, part: str) -> None:
        """Upload objects and record the progress in `state`, until the leadership or the archive's parts change."""
        backoff = Backoff(0.5, 30.0)
        uploader: Uploader | None = None
        while state is self._upload_state:
            try:
                catalog = self._open_cache().catalog
                if uploader is None:
                    catalog.bucket.probe()
                    self._report_foreign(catalog)
                    logger.info("archiving binlogs to %s, as archive %s", catalog.bucket.url, part)
                    interval = self._task.settings.interval
                    uploader = Uploader(self._task.log, self._watermark, catalog, self._times, interval)
                pause = 0.0 if uploader.step() else _IDLE_PAUSE
                state.stored, state.skipped = uploader.stored, uploader.skipped
                if uploader.stored is not None:
                    if state.error:
                        logger.info("archiving has resumed")
                    state.error = ""
                    state.corrupt = None
                    backoff.reset()
                if (newest := uploader.newest) is not None:
                    state.recoverable = max((at / 1000 for _, at in newest.times if at), default=None)
                    try:
                        state.objects, state.bytes = astuple(catalog.sizes(newest))
                    except StoreError as error:
                        logger.debug("cannot determine the size of the archive: %s", error)
                        pause = pause and self._task.settings.interval
            except (StoreError, OSError) as error:
                state.corrupt = error.segment if isinstance(error, CorruptLogError) else None
                state.conflict = part if isinstance(error, ConflictError) else ""
                if isinstance(error, GapError):
                    state.stored = None
                if str(error) != state.error:
                    logger.warning("cannot archive binlogs: %s", error)
                state.error, pause = str(error), backoff.next()
                if isinstance(error, BucketError):
                    pause = min(pause, _MAX_RETRY_PAUSE)
            except BaseException as error:  # a panic in the object store client is not an Exception
                logger.exception("unexpected error while archiving binlogs")
                state.error, pause, uploader = repr(error), backoff.next(), None
            with self._changed:
                self._changed.wait_for(lambda: state is not self._upload_state, pause)

    def _report_foreign(self, catalog: ArchiveCatalog) -> None:
        """Have the cluster record the unrelated archives at its URL. That must precede its first upload, because
        nothing tells afterwards which archive was there first. Raises StoreError.
        """
        names = archive_names(catalog.bucket)
        if any(part.name in names for part in catalog.parts) or not (foreign := with_binlogs(catalog, names)):
            return
        logger.warning(
            "starting a second archive, %s, beside %s in %s. To continue a lost cluster instead, see "
            "docs/tasks/recover-from-total-loss.md",
            *(catalog.parts[-1].name, ", ".join(foreign), catalog.bucket.url),
        )
        try:
            self._core.call(_RECORD_TIMEOUT, ArchiveReports.record_foreign, foreign)
        except CallError as error:
            raise RetryLaterError(str(error)) from error

    def _check_loop(self) -> None:
        """Retry failed reads, and on the leader find out how far back the archive reaches."""
        checked = self._upload_state
        due = 0.0
        index = None
        while True:
            time.sleep(_REPORT_INTERVAL)
            cache = self._cache
            state = self._upload_state
            if cache is None:
                continue
            try:
                cache.recheck()
                if state is not checked:
                    checked = state
                    due = 0.0
                    index = None
                if state.stored is not None and not state.error and time.monotonic() >= due:
                    interval = self._task.settings.interval
                    due = time.monotonic() + interval
                    index = _record_earliest(state, cache.catalog, index)
                    if state.earliest is not None:
                        due = time.monotonic() + CHECK_INTERVALS * interval
            except (StoreError, OSError) as error:
                logger.debug("cannot tell how far back the archive reaches: %s", error)
            except Exception:
                if cache is self._cache:  # else it was closed meanwhile
                    logger.exception("unexpected error while looking for the oldest archived binlog")

    def _backup_loop(self) -> None:
        """On the leader, find the backups and their verifications. That takes two listings, and each object once."""
        checked = self._upload_state
        due = 0.0
        manifests = dict[str, Backup]()
        records = dict[str, VerificationRecord]()
        while True:
            time.sleep(_REPORT_INTERVAL)
            cache = self._cache
            state = self._upload_state
            if cache is None or not self._writes or (state is checked and time.monotonic() < due):
                continue
            checked = state
            due = time.monotonic() + _BACKUP_INTERVALS * self._task.settings.interval
            try:
                backups = _backups(cache.catalog, manifests)
                newest = backups[-1] if backups else None
                results = _verifications(cache.catalog, records)
                state.last_verified, state.last_verification = last_verified(results), results[-1] if results else None
                state.last_backup, state.last_backup_id = (None, "") if newest is None else (newest.started, newest.id)
                state.backups = [(backup.started, backup.history) for backup in backups]
            except (StoreError, OSError) as error:
                logger.debug("cannot list the backups: %s", error)
            except Exception:
                logger.exception("unexpected error while looking for the newest backup")

    # Reports to the core process

    def _report_loop(self) -> None:
        while True:
            time.sleep(_REPORT_INTERVAL)
            self._reload_keys()
            if (cache := self._cache) is not None:
                with contextlib.suppress(OSError):
                    cache.evict_for_log()
            self._core.notify(ArchiveReports.report, self._state())

    def _reload_keys(self) -> None:
        """Reload the encryption key file. If it is missing or invalid, keep the current keys."""
        cache = self._cache
        if cache is not None:
            try:
                cache.catalog.keys, self._keys_error = Keys.read(self._task.settings.encryption.key_file), ""
            except (StoreError, OSError) as error:
                self._keys_error = f"{error}; still using the previous keys"

    def _state(self) -> ArchiveState:
        """Return the report. In the upload state, `recoverable` is only the commit time of the last archived entry."""
        cache = self._cache
        state = replace(self._upload_state)
        if state.stored is None:
            state.recoverable = None
        elif state.stored >= self._watermark.visible_index:
            state.recoverable = time.time()
        else:
            state.recoverable = self._times.oldest or state.recoverable
        if cache is not None:
            state.missing, state.unreadable = cache.missing, self._keys_error or cache.last_error()
        return state


def _record_earliest(state: ArchiveState, catalog: ArchiveCatalog, known: int | None) -> int | None:
    """Record the oldest restorable binlog file in `state`. Return its object's first index, the next `known`."""
    index, state.cold = oldest_file_object(catalog)
    if index != known:
        start = None if index is None else file_start(catalog, index)
        state.earliest, state.earliest_file = (None, "") if start is None else (start.time, start.name)
    return index


def _backups(catalog: ArchiveCatalog, manifests: dict[str, Backup]) -> list[Backup]:
    """Return the archive's readable backups, oldest first. This keeps the cache `manifests` up to date."""
    store = BackupStore(catalog.bucket, catalog.keys)
    ids = store.ids()
    for gone in manifests.keys() - ids:
        del manifests[gone]
    for backup_id in ids:
        with contextlib.suppress(ObjectError, NoObjectError, ColdObjectError):
            manifests[backup_id] = manifests.get(backup_id) or store.get(backup_id)
    names = {part.name for part in catalog.parts}
    return [backup for backup in map(manifests.get, ids) if backup is not None and backup.archive in names]


def _verifications(catalog: ArchiveCatalog, known: dict[str, VerificationRecord]) -> list[VerificationRecord]:
    """Return the archive's records of ``backup verify``, oldest first. This keeps the cache `known` up to date."""
    store = BackupStore(catalog.bucket, catalog.keys)
    records = [*filter(None, (known.get(key) or store.verification(key) for key in store.verification_ids()))]
    known.clear()
    known.update((record.id, record) for record in records)
    return [record for record in records if any(part.name == record.archive for part in catalog.parts)]


if __name__ == "__main__":
    run_child(ArchiveWorker)
