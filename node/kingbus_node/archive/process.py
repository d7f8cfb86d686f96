"""The process that speaks with the object store, so that nothing of that is in the way of an acknowledgement.

Started as ``python -m kingbus_node.archive.process`` with `Task` as JSON on standard input. Its main thread listens to
the core, and ends with it. Core to process: ``parts`` (see `Parcels`; ``writes``: this node leads), ``ask`` (fetch,
forget, oldest, files). Process to core: ``state``, ``answer``.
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
from dataclasses import asdict, dataclass
from itertools import islice
from pathlib import Path
from typing import Final, Literal

from kingbus_node import logs
from kingbus_node.archive.bucket import Bucket, BucketError
from kingbus_node.archive.parcel import Keys
from kingbus_node.archive.parcels import Parcels, Part, Sizes
from kingbus_node.archive.shelf import Shelf
from kingbus_node.archive.writing import ForeignError, Moments, Writer
from kingbus_node.config import ArchiveSettings
from kingbus_node.store.errors import CorruptLogError, LaterError, StoreError
from kingbus_node.store.watermark import Watermark
from kingbus_node.util.backoff import Backoff
from kingbus_node.util.control import ControlClosedError, ControlSocket, Message, number_of, text_of

logger = logging.getLogger("kingbus_node.archive.process")

FOLDER: Final = "archived"
"""In that of the log: what was fetched."""
_LOOK: Final = 0.1
_TOLD: Final = 1.0
_FILES: Final = 100
"""In one answer: each may take a request."""


@dataclass(frozen=True, slots=True)
class Task:
    """What the process has to know."""

    log: Path
    settings: ArchiveSettings
    least: int
    """Bytes that have to stay free on the disk, or the node stops writing. Twice as many do."""
    control_fd: int
    log_level: Literal["debug", "info", "warning", "error"]
    log_format: Literal["text", "json"]

    def encode(self) -> bytes:
        """As JSON. There are names of secret files in it, no secrets."""
        told = asdict(self) | {"settings": self.settings.model_dump(mode="json")}
        return json.dumps(told, default=str).encode()

    @classmethod
    def decode(cls, data: bytes) -> Task:
        """What `encode` made."""
        told = json.loads(data)
        settings = ArchiveSettings.model_validate(told.pop("settings"))
        return cls(**{**told, "log": Path(told["log"]), "settings": settings})


class Archivist:
    """The process: `run` is its main loop."""

    def __init__(self, task: Task) -> None:
        self._task = task
        self._control = ControlSocket(socket.socket(fileno=task.control_fd))
        self._sending = threading.Lock()
        self._watermark = Watermark.open(task.log)
        self._moments = Moments(self._watermark)
        self._changed = threading.Condition()
        self._parts: list[Part] = []
        self._writes = False
        self._shelf: Shelf | None = None
        self._trouble = ""
        self._damaged: int | None = None
        self._foreign = False
        self._stored: int | None = None
        self._stored_at: float | None = None  # when the cluster had that entry
        self._sizes = Sizes(0, 0)

    def run(self) -> int:
        """Until the core goes away."""
        for number in (signal.SIGINT, signal.SIGTERM):  # the core gets them, too, and closes the line to this process
            signal.signal(number, signal.SIG_IGN)
        threading.Thread(target=self._write_always, name="write", daemon=True).start()
        threading.Thread(target=self._tell_always, name="tell", daemon=True).start()
        try:
            while True:
                received = self._control.receive()
                if received is not None:
                    self._take(received[0])
        except ControlClosedError:
            return 0

    def _take(self, message: Message) -> None:
        match text_of(message, "op"):
            case "parts":
                parts = Part.all_of(message.get("parts"))
                with self._changed:
                    if parts != self._parts:
                        self._parts, self._stored = parts, None
                        if self._shelf is not None:
                            self._shelf.close()
                        self._shelf = None
                    self._writes = message.get("writes") is True
                    self._changed.notify_all()
            case "ask":
                threading.Thread(target=self._answer, args=(message,), name="answer", daemon=True).start()
            case other:
                raise AssertionError(f"the core says {other!r}, which the archive's process does not know")

    def _opened(self) -> Shelf:
        """What is in the archive, as soon as it is known which one. LaterError, BucketError."""
        with self._changed:
            if self._shelf is None:
                if not self._parts:
                    raise LaterError("the log does not name its archive yet")
                settings = self._task.settings
                try:
                    keys = Keys.read(settings.encryption.key_file)
                except OSError as error:
                    raise BucketError(f"archive.encryption.key_file cannot be read: {error}") from error
                parcels = Parcels(Bucket(settings), keys, self._parts)
                self._shelf = Shelf(self._task.log / FOLDER, parcels, settings.cache, 2 * self._task.least)
            return self._shelf

    # Questions

    def _answer(self, message: Message) -> None:
        index, within = number_of(message, "index"), message.get("within")
        answer: Message = {}
        try:
            match text_of(message, "what"):
                case "fetch":
                    self._opened().fetch(index, within if isinstance(within, int | float) else 0.0)
                case "forget":
                    self._opened().forget(index)
                case "oldest":
                    shelf = self._opened()
                    answer["oldest"] = shelf.parcels.oldest(index)
                    if answer["oldest"] == index == shelf.missing:
                        shelf.missing = None
                case "files":
                    found = self._opened().parcels.files_before(index, number_of(message, "oldest"))
                    answer["files"] = [[*asdict(file).values()] for file in islice(found, _FILES)]
        except (StoreError, OSError) as error:
            answer = {"later": str(error)}
        except Exception as error:
            logger.exception("the archive could not be read in a way that should not be possible")
            answer = {"later": repr(error)}
        self._tell({"op": "answer", "n": number_of(message, "n"), **answer})

    # Writing

    def _write_always(self) -> None:
        backoff, probed = Backoff(0.5, 30.0), False
        writer: Writer | None = None
        parts: list[Part] = []
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._writes and self._parts)
                if self._parts != parts:
                    writer, parts = None, self._parts
            try:
                parcels = self._opened().parcels
                if writer is None:
                    if not probed:
                        parcels.bucket.probe()
                        probed = True
                    interval = self._task.settings.interval
                    writer = Writer(self._task.log, self._watermark, parcels, self._moments, interval)
                busy = writer.step()
                self._stored = writer.stored
                if writer.stored is not None:
                    self._trouble, self._damaged = "", None
                    backoff.reset()
                if (newest := writer.newest) is not None:
                    self._stored_at = max((at / 1000 for _, at in newest.times if at), default=None)
                    with contextlib.suppress(StoreError):  # it is only told
                        self._sizes = parcels.sizes(newest)
                if not busy:
                    time.sleep(_LOOK)
            except (StoreError, OSError) as error:
                self._damaged = error.segment if isinstance(error, CorruptLogError) else None
                self._foreign = isinstance(error, ForeignError)
                self._fail(str(error))
                time.sleep(backoff.next())
            except Exception as error:
                logger.exception("storing binlogs failed in a way that should not be possible")
                self._fail(repr(error))
                writer = None
                time.sleep(backoff.next())

    def _fail(self, text: str) -> None:
        if text != self._trouble:
            logger.warning("binlogs are not stored in the archive: %s", text)
        self._trouble = text

    # The core

    def _tell_always(self) -> None:
        while True:
            time.sleep(_TOLD)
            self._follow_keys()
            if (shelf := self._shelf) is not None:
                with contextlib.suppress(OSError):
                    shelf.give_way()
            self._tell(self._state())

    def _follow_keys(self) -> None:
        """A changed file counts from now on; one that is gone, or wrong, changes nothing."""
        shelf = self._shelf
        if shelf is not None:
            with contextlib.suppress(StoreError, OSError):
                shelf.parcels.keys = Keys.read(self._task.settings.encryption.key_file)

    def _state(self) -> Message:
        shelf, stored, visible = self._shelf, self._stored, self._watermark.visible_index
        recoverable: float | None = None
        if stored is not None:
            since = self._moments.oldest or self._stored_at
            recoverable = time.time() if stored >= visible else since
        return {
            "op": "state",
            "stored": stored,
            "recoverable": recoverable,
            "trouble": self._trouble,
            "damaged": self._damaged,
            "foreign": self._foreign,
            "parcels": self._sizes.parcels,
            "bytes": self._sizes.bytes,
            "missing": None if shelf is None else shelf.missing,
        }

    def _tell(self, message: Message) -> None:
        try:
            with self._sending:
                self._control.send(message)
        except ControlClosedError:
            logger.debug("the core process is gone: %s not told", message.get("op"))


def main() -> None:
    """The entry point."""
    task = Task.decode(sys.stdin.buffer.read())
    logs.configure(task.log_level, task.log_format)
    code = Archivist(task).run()
    logging.shutdown()
    os._exit(code)  # a request that is under way must not hold the process up


if __name__ == "__main__":
    main()
