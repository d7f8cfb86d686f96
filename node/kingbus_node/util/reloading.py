"""Detects changes to files, and reloads a value from them."""

import logging
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

Stamp = tuple[tuple[int, int, int] | int, ...]
"""For each file: its inode, size in bytes and mtime in ns, or the errno if ``stat`` failed."""


def stamp(files: Iterable[Path]) -> Stamp:
    """Return a value that changes whenever one of `files` is written, replaced, removed or created.

    Kubernetes updates a mounted Secret by switching a symbolic link to new files, which changes their inodes.
    """
    return tuple(_stamp(file) for file in files)


def _stamp(file: Path) -> tuple[int, int, int] | int:
    try:
        found = file.stat()
    except OSError as error:
        return error.errno or 0
    return found.st_ino, found.st_size, found.st_mtime_ns


class ReloadingFile[T]:
    """The result of `load`, reloaded when `files` change. Thread-safe.

    If a reload fails, the old value is kept, the error is logged, and the reload is retried even without another
    change: corrected permissions do not alter the stamp, a shortage of file descriptors is temporary, and the fix may
    be a file that is not watched yet.

    :param files: `load` may change this list, if it learns of the files by reading them
    :param failure: the exception that `load` raises for unusable files; only the constructor lets it propagate
    :param what: the value's name in log messages
    :param describe: says in the log what a reload has read, instead of `what`
    :param interval: minimum seconds between checks of the files
    """

    def __init__(
        self,
        files: Sequence[Path],
        load: Callable[[], T],
        failure: type[Exception],
        what: str,
        log: logging.Logger,
        *,
        describe: Callable[[T], str] | None = None,
        interval: float = 0.0,
    ) -> None:
        self._files = files
        self._load = load
        self._failure = failure
        self._what = what
        self._describe = describe or (lambda _: f"reloaded {what}")
        self._log = log
        self._interval = interval
        self._lock = threading.Lock()
        self._checked = time.monotonic()
        self._last_error = ""
        self._value, self._stamp = self._read()

    def get(self) -> T:
        """Return the value, reloading it first if the files have changed."""
        with self._lock:
            now = time.monotonic()
            if now - self._checked >= self._interval:
                self._checked = now
                self._reload_if_changed()
            return self._value

    def problem(self) -> str:
        """Return why the current files could not be loaded, or "" if they were loaded."""
        self.get()
        return self._last_error

    def _read(self) -> tuple[T, Stamp]:
        """Return the value, and a stamp of its files taken before reading, so that no concurrent change is missed."""
        while True:
            files = [*self._files]
            found = stamp(files)
            value = self._load()
            if files == [*self._files]:
                return value, found

    def _reload_if_changed(self) -> None:
        if stamp(self._files) == self._stamp:
            self._last_error = ""
            return
        try:
            self._value, self._stamp = self._read()
        except self._failure as error:
            if str(error) != self._last_error:
                self._log.error("cannot reload %s, keeping the previous one: %s", self._what, error)
            self._last_error = str(error)
        else:
            self._log.info("%s from %s", self._describe(self._value), self._files[0])
            self._last_error = ""
