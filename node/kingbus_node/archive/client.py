"""The core process's side of the archive process: supervises it, sends it requests, and tracks its progress."""

from __future__ import annotations

import contextlib
import logging
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Literal

from kingbus_node.archive.catalog import Part
from kingbus_node.archive.timeline import FileStart
from kingbus_node.archive.worker import CACHE_DIRECTORY, Task
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.errors import RetryLaterError
from kingbus_node.store.state import LogState
from kingbus_node.util.backoff import Backoff
from kingbus_node.util.control import ControlClosedError, ControlSocket, Message, PendingRequests, str_field

logger = logging.getLogger(__name__)

_TIMEOUT: Final = 25.0
_EXIT_TIMEOUT: Final = 5.0


@dataclass(frozen=True, slots=True)
class ArchiveState:
    """The archive process's latest report. Only the leader's process uploads."""

    stored: int | None = None  # the index up to which the archive is complete; None if not known yet
    recoverable: float | None = None  # all that the cluster had committed by this time is archived; Unix seconds
    error: str = ""  # why archiving has stopped
    corrupt: int | None = None  # the first entry of a corrupt local segment that cannot be archived
    conflict: str = ""  # the part that holds a conflicting history
    skipped: int | None = None  # see `Uploader.skipped`
    unreadable: str = ""  # why this node cannot read the archive
    objects: int = 0  # the number of archive objects
    bytes: int = 0  # their total size
    missing: int | None = None  # an entry that a reader requested and no object holds
    earliest: int | None = None  # for this field and the next four, see `admin.views.ArchiveStatus`
    earliest_file: str = ""
    cold: bool = False
    last_backup: float | None = None
    last_backup_id: str = ""


class ArchiveClient:
    """The client of the archive process, which implements `RemoteSegments`. Thread-safe. Call `start` and `stop`
    once.
    """

    def __init__(
        self,
        log: Path,
        settings: ArchiveSettings,
        min_free: int,
        log_level: Literal["debug", "info", "warning", "error"] = "info",
        log_format: Literal["text", "json"] = "text",
    ) -> None:
        self.directory = log / CACHE_DIRECTORY
        self.url = settings.url
        self.state = ArchiveState()
        self._task = Task(log, settings, min_free, -1, log_level, log_format)
        self._lock = threading.Lock()
        self._control: ControlSocket | None = None
        self._parts_message: Message = {}
        self._requests = PendingRequests(self._send)
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="archive", daemon=True)

    def start(self) -> None:
        """Start the archive process, and restart it whenever it exits."""
        self.directory.mkdir(exist_ok=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        with self._lock:
            if self._control is not None:
                self._control.shutdown()
        if self._thread.is_alive():
            self._thread.join(2 * _EXIT_TIMEOUT)

    def set_parts(self, parts: Sequence[Part], *, writes: bool) -> None:
        """Send the archive's current parts to the archive process. `writes` is true on the node that should upload."""
        message: Message = {"op": "parts", "parts": [list(part) for part in parts], "writes": writes}
        if message != self._parts_message:
            self._parts_message = message
            self._send(message)

    def fetch(self, index: int, seconds: float = _TIMEOUT) -> None:
        """Download the object with this entry into the cache. Raises RetryLaterError."""
        self._request("fetch", seconds, index)

    def evict(self, index: int) -> None:
        """Drop the corrupt cached object that holds this entry. Raises RetryLaterError."""
        self._request("forget", _TIMEOUT, index)

    def oldest(self, index: int) -> int | None:
        """Return the lowest archived index from `index` on (`ArchiveCatalog.oldest`). Raises RetryLaterError."""
        found = self._request("oldest", _TIMEOUT, index).get("oldest")
        return found if isinstance(found, int) else None

    def files_before(self, index: int, oldest: int) -> Iterator[FileInfo]:
        """Yield the archived binlog files before entry `index`, down to the id `oldest`. Raises RetryLaterError."""
        while (
            isinstance(rows := self._request("files", 10 * _TIMEOUT, index, oldest=oldest).get("files"), list) and rows
        ):
            for row in rows:
                file = FileInfo(*row)  # type: ignore[misc]
                index = file.start_index
                yield file

    def file_start(self, index: int) -> FileStart | None:
        """Return the name, time and initial state of the binlog file that begins at entry `index`; None if its object
        is unreadable. Raises RetryLaterError.
        """
        match self._request("start", _TIMEOUT, index).get("start"):
            case [str(name), int(started), dict(before)]:
                return FileStart(name, started, LogState.from_json(before))
            case _:
                return None

    def _request(self, what: str, seconds: float, index: int, **more: int) -> Message:
        response = self._requests.request(what, seconds, index=index, within=seconds, **more)
        if response is None:
            raise RetryLaterError(f"the archive did not respond within {seconds:g} s")
        if text := str_field(response, "later"):
            raise RetryLaterError(text)
        return response

    def _send(self, message: Message) -> None:
        with self._lock, contextlib.suppress(ControlClosedError):  # a restarted process is sent the parts again
            if self._control is not None:
                self._control.send(message)

    def _run(self) -> None:
        backoff = Backoff(0.1, 10.0)
        while not self._stopping.is_set():
            started = time.monotonic()
            try:
                self._run_process()
            except OSError as error:
                logger.error("cannot start the archive process: %s", error)
            self.state = ArchiveState()
            if time.monotonic() - started > _EXIT_TIMEOUT:
                backoff.reset()
            self._stopping.wait(backoff.next())

    def _run_process(self) -> None:
        """Run one archive process until it exits."""
        parent, child = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        control = ControlSocket(parent)
        try:
            with child:
                task = replace(self._task, control_fd=child.fileno())
                process = subprocess.Popen(
                    [sys.executable, "-m", "kingbus_node.archive.worker"],
                    stdin=subprocess.PIPE,
                    pass_fds=(child.fileno(),),
                )
            if process.stdin is not None:
                with contextlib.suppress(BrokenPipeError):
                    process.stdin.write(task.encode())
                    process.stdin.close()
            with self._lock:
                self._control = control
            if self._parts_message:
                self._send(self._parts_message)
            with contextlib.suppress(ControlClosedError):
                while not self._stopping.is_set():
                    received = control.receive()
                    if received is not None:
                        self._handle(received[0])
        finally:
            with self._lock:
                self._control = None
            control.close()
        try:
            code = process.wait(_EXIT_TIMEOUT)
        except subprocess.TimeoutExpired:
            process.kill()
            code = process.wait()
        if not self._stopping.is_set():
            logger.error("the archive process exited with code %d; restarting it", code)

    def _handle(self, message: Message) -> None:
        match str_field(message, "op"):
            case "state":
                fields = {name: message[name] for name in ArchiveState.__dataclass_fields__}
                self.state = ArchiveState(**fields)  # type: ignore[arg-type]
            case "answer":
                self._requests.deliver(message)
