"""The archive process. All object store traffic runs here, so that it never delays a semi-sync acknowledgement.

Started as ``python -m kingbus_node.archive.worker`` with `Task` as JSON on standard input. Its main thread serves the
core process, and exits with it. Core to process: ``parts`` (see `ArchiveCatalog`; ``writes`` is true on the leader) and
``ask`` (fetch, forget, oldest, files, start). Process to core: ``state`` and ``answer``.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import signal
import socket
import sys
import threading
import time
from dataclasses import asdict, astuple, dataclass
from itertools import islice
from pathlib import Path
from typing import Final, Literal

from kingbus_node.archive.backups import Backup, BackupStore
from kingbus_node.archive.bucket import Bucket, BucketError, ColdObjectError, NoObjectError
from kingbus_node.archive.cache import ArchiveCache
from kingbus_node.archive.catalog import ArchiveCatalog, Part
from kingbus_node.archive.existing import archive_names
from kingbus_node.archive.format import Keys, ObjectError
from kingbus_node.archive.timeline import file_start, oldest_file_object
from kingbus_node.archive.uploader import CHECK_INTERVALS, CommitTimes, ConflictError, GapError, Uploader
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.store.entry import Json
from kingbus_node.store.errors import CorruptLogError, RetryLaterError, StoreError
from kingbus_node.store.watermark import Watermark
from kingbus_node.util import logging_setup
from kingbus_node.util.backoff import Backoff
from kingbus_node.util.control import ControlClosedError, ControlSocket, Message, int_field, str_field

logger = logging.getLogger("kingbus_node.archive.worker")

CACHE_DIRECTORY: Final = "archived"  # the cache of downloaded objects, inside the log's directory
_IDLE_PAUSE: Final = 0.1
_REPORT_INTERVAL: Final = 1.0
_MAX_RETRY_PAUSE: Final = 10.0
"""Longest pause in seconds after an object store error, and so the longest that status lags behind a recovery."""
_BACKUP_INTERVALS: Final = 6  # how often the leader lists the backups, in ``archive.interval``
_MAX_FILES: Final = 100  # per response; each may cost a request to the store


@dataclass(frozen=True, slots=True)
class Task:
    """The archive process's startup parameters."""

    log: Path
    settings: ArchiveSettings
    min_free: int  # ``storage.min_free_bytes``; the cache leaves twice as much free
    control_fd: int
    log_level: Literal["debug", "info", "warning", "error"]
    log_format: Literal["text", "json"]

    def encode(self) -> bytes:
        """Serialize the task as JSON. It contains the paths of secret files, but no secrets."""
        fields = asdict(self) | {"settings": self.settings.model_dump(mode="json")}
        return json.dumps(fields, default=str).encode()

    @classmethod
    def decode(cls, data: bytes) -> Task:
        fields = json.loads(data)
        settings = ArchiveSettings.model_validate(fields.pop("settings"))
        return cls(**{**fields, "log": Path(fields["log"]), "settings": settings})


@dataclass(slots=True)
class _UploadState:
    """The upload state, discarded when the leadership or the parts change. `ArchiveState` describes the fields."""

    stored: int | None = None
    stored_at: float | None = None  # when the cluster committed the last archived entry
    error: str = ""
    corrupt: int | None = None
    conflict: str = ""
    skipped: int | None = None
    objects: int = 0
    bytes: int = 0
    earliest: int | None = None
    earliest_file: str = ""
    cold: bool = False
    last_backup: float | None = None
    last_backup_id: str = ""


class ArchiveWorker:
    def __init__(self, task: Task) -> None:
        self._task = task
        self._control = ControlSocket(socket.socket(fileno=task.control_fd))
        self._send_lock = threading.Lock()
        self._watermark = Watermark.open(task.log)
        self._times = CommitTimes(self._watermark)
        self._changed = threading.Condition()
        self._parts: list[Part] = []
        self._writes = False
        self._cache: ArchiveCache | None = None
        self._upload_state = _UploadState()
        self._keys_error = ""

    def run(self) -> int:
        for number in (signal.SIGINT, signal.SIGTERM):  # the core gets them too, and then closes the control socket
            signal.signal(number, signal.SIG_IGN)
        threading.Thread(target=self._times.sample_forever, name="commit-times", daemon=True).start()
        threading.Thread(target=self._upload_loop, name="upload", daemon=True).start()
        threading.Thread(target=self._report_loop, name="report", daemon=True).start()
        threading.Thread(target=self._check_loop, name="find-earliest", daemon=True).start()
        threading.Thread(target=self._backup_loop, name="find-backup", daemon=True).start()
        try:
            while True:
                received = self._control.receive()
                if received is not None:
                    self._handle(received[0])
        except ControlClosedError:
            return 0

    def _handle(self, message: Message) -> None:
        match str_field(message, "op"):
            case "parts":
                parts = Part.parse_list(message.get("parts"))
                with self._changed:
                    if parts != self._parts:
                        self._parts = parts
                        if self._cache is not None:
                            self._cache.close()
                        self._cache = None
                    self._writes = message.get("writes") is True
                    self._upload_state = _UploadState()
                    self._changed.notify_all()
            case "ask":
                threading.Thread(target=self._respond, args=(message,), name="request", daemon=True).start()
            case other:
                raise AssertionError(f"the archive process received the unknown operation {other!r}")

    def _open_cache(self) -> ArchiveCache:
        """Return the cache, opening it on first use once the parts are known. Raises RetryLaterError, BucketError."""
        with self._changed:
            if self._cache is None:
                if not self._parts:
                    raise RetryLaterError("the archive is not recorded in the cluster metadata yet")
                settings = self._task.settings
                keys = Keys.read(settings.encryption.key_file)
                catalog = ArchiveCatalog(Bucket(settings), keys, self._parts)
                self._cache = ArchiveCache(
                    self._task.log / CACHE_DIRECTORY, catalog, settings.cache, 2 * self._task.min_free
                )
            return self._cache

    # Requests

    def _respond(self, message: Message) -> None:
        index, within = int_field(message, "index"), message.get("within")
        response: Message = {}
        try:
            match str_field(message, "what"):
                case "fetch":
                    self._open_cache().fetch(index, within if isinstance(within, int | float) else 0.0)
                case "forget":
                    self._open_cache().evict(index)
                case "oldest":
                    cache = self._open_cache()
                    response["oldest"] = cache.catalog.oldest(index)
                    if response["oldest"] == index == cache.missing:
                        cache.missing = None
                case "files":
                    response["files"] = self._files(index, int_field(message, "oldest"))
                case "start":
                    if (start := file_start(self._open_cache().catalog, index)) is not None:
                        response["start"] = [start.name, start.time, start.before.to_json()]
        except (StoreError, OSError) as error:
            response = {"later": str(error)}
        except Exception as error:
            logger.exception("unexpected error while reading the archive")
            response = {"later": repr(error)}
        self._send({"op": "answer", "n": int_field(message, "n"), **response})

    def _files(self, index: int, oldest: int) -> list[Json]:
        """Return a batch of `ArchiveCatalog.files_before`, as far back as the objects are readable."""
        found: list[Json] = []
        with contextlib.suppress(ObjectError, ColdObjectError):
            for file in islice(self._open_cache().catalog.files_before(index, oldest), _MAX_FILES):
                found.append([*file.to_row()])  # noqa: PERF401 - keeps the files found before an error
        return found

    # Writing

    def _upload_loop(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._writes and self._parts)
                state, part = self._upload_state, self._parts[-1].name
            self._upload(state, part)

    def _upload(self, state: _UploadState, part: str) -> None:
        """Upload objects and record the progress in `state`, until the leadership or the archive's parts change."""
        backoff = Backoff(0.5, 30.0)
        uploader: Uploader | None = None
        while state is self._upload_state:
            try:
                catalog = self._open_cache().catalog
                if uploader is None:
                    catalog.bucket.probe()
                    _warn_of_second_archive(catalog)
                    logger.info("archiving binlogs to %s, as archive %s", catalog.bucket.url, part)
                    interval = self._task.settings.interval
                    uploader = Uploader(self._task.log, self._watermark, catalog, self._times, interval)
                pause = 0.0 if uploader.step() else _IDLE_PAUSE
                state.stored, state.skipped = uploader.stored, uploader.skipped
                if uploader.stored is not None:
                    if state.error:
                        logger.info("archiving has resumed")
                    state.error, state.corrupt = "", None
                    backoff.reset()
                if (newest := uploader.newest) is not None:
                    state.stored_at = max((at / 1000 for _, at in newest.times if at), default=None)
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

    def _check_loop(self) -> None:
        """Retry failed reads, and on the leader find out how far back the archive reaches."""
        checked, due, index = self._upload_state, 0.0, None
        while True:
            time.sleep(_REPORT_INTERVAL)
            cache, state = self._cache, self._upload_state
            if cache is None:
                continue
            try:
                cache.recheck()
                if state is not checked:
                    checked, due, index = state, 0.0, None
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
        """On the leader, find the newest backup of this archive. That takes one listing, and each manifest once."""
        checked, due, manifests = self._upload_state, 0.0, dict[str, Backup]()
        while True:
            time.sleep(_REPORT_INTERVAL)
            cache, state = self._cache, self._upload_state
            if cache is None or not self._writes or (state is checked and time.monotonic() < due):
                continue
            checked, due = state, time.monotonic() + _BACKUP_INTERVALS * self._task.settings.interval
            try:
                newest = _newest_backup(cache.catalog, manifests)
                state.last_backup, state.last_backup_id = (None, "") if newest is None else (newest.started, newest.id)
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
            self._send(self._state())

    def _reload_keys(self) -> None:
        """Reload the encryption key file. If it is missing or invalid, keep the current keys."""
        cache = self._cache
        if cache is not None:
            try:
                cache.catalog.keys, self._keys_error = Keys.read(self._task.settings.encryption.key_file), ""
            except (StoreError, OSError) as error:
                self._keys_error = f"{error}; still using the previous keys"

    def _state(self) -> Message:
        cache, fields = self._cache, asdict(self._upload_state)
        stored, since = fields["stored"], self._times.oldest or fields["stored_at"]
        if stored is not None and stored >= self._watermark.visible_index:
            since = time.time()
        return fields | {
            "op": "state",
            "recoverable": None if stored is None else since,
            "missing": None if cache is None else cache.missing,
            "unreadable": "" if cache is None else self._keys_error or cache.last_error(),
        }

    def _send(self, message: Message) -> None:
        try:
            with self._send_lock:
                self._control.send(message)
        except ControlClosedError:
            logger.debug("cannot send %s: the core process has exited", message.get("op"))


def _record_earliest(state: _UploadState, catalog: ArchiveCatalog, known: int | None) -> int | None:
    """Record the oldest restorable binlog file in `state`. Return its object's first index, the next `known`."""
    index, state.cold = oldest_file_object(catalog)
    if index != known:
        start = None if index is None else file_start(catalog, index)
        state.earliest, state.earliest_file = (None, "") if start is None else (start.time, start.name)
    return index


def _newest_backup(catalog: ArchiveCatalog, manifests: dict[str, Backup]) -> Backup | None:
    """Return the newest readable backup of the archive. `manifests` is a cache by id, which this keeps up to date."""
    store = BackupStore(catalog.bucket, catalog.keys)
    ids = store.ids()
    for gone in manifests.keys() - ids:
        del manifests[gone]
    for backup_id in reversed(ids):
        with contextlib.suppress(ObjectError, NoObjectError, ColdObjectError):
            backup = manifests[backup_id] = manifests.get(backup_id) or store.get(backup_id)
            if any(part.name == backup.archive for part in catalog.parts):
                return backup
    return None


def _warn_of_second_archive(catalog: ArchiveCatalog) -> None:
    """Log a warning if this cluster is about to store its first object beside an unrelated archive."""
    try:
        names = archive_names(catalog.bucket)
    except BucketError:
        return  # the writer reports it, if it is affected too
    if names and not any(part.name in names for part in catalog.parts):
        logger.warning(
            "starting a second archive, %s, beside %s in %s. To continue a lost cluster instead, see "
            "docs/archive.md#when-all-nodes-are-lost",
            *(catalog.parts[-1].name, ", ".join(names), catalog.bucket.url),
        )


def main() -> None:
    task = Task.decode(sys.stdin.buffer.read())
    logging_setup.configure(task.log_level, task.log_format)
    code = ArchiveWorker(task).run()
    logging.shutdown()
    os._exit(code)  # do not wait for requests in flight


if __name__ == "__main__":
    main()
