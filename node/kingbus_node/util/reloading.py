"""A value that is loaded from files, and reloaded when they change."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Generic, TypeVar

from kingbus_node.util.files import stamp

_T = TypeVar("_T")


class Followed(Generic[_T]):
    """The result of `load`, reloaded when `files` change. Thread-safe.

    If a reload fails, the old value is kept, the error is logged, and the reload is retried even without another
    change: corrected permissions do not alter the stamp, and a shortage of file descriptors is temporary.

    :param failure: the exception that `load` raises for unusable files; only the constructor lets it propagate
    :param what: the value's name in log messages
    :param interval: minimum seconds between checks of the files
    """

    def __init__(
        self,
        files: Sequence[Path],
        load: Callable[[], _T],
        failure: type[Exception],
        what: str,
        log: logging.Logger,
        *,
        interval: float = 0.0,
    ) -> None:
        self._files = files
        self._load = load
        self._failure = failure
        self._what = what
        self._log = log
        self._interval = interval
        self._lock = threading.Lock()
        self._seen = stamp(files)
        self._checked = time.monotonic()
        self._trouble = ""
        self._made = load()

    def get(self) -> _T:
        """Return the value, reloading it first if the files have changed."""
        with self._lock:
            now = time.monotonic()
            if now - self._checked >= self._interval:
                self._checked = now
                self._look()
            return self._made

    def _look(self) -> None:
        found = stamp(self._files)
        if found == self._seen:
            return
        try:
            self._made = self._load()
        except self._failure as problem:
            if str(problem) != self._trouble:
                self._log.error("cannot reload %s, keeping the previous one: %s", self._what, problem)
            self._trouble = str(problem)
        else:
            self._log.info("reloaded %s from %s", self._what, self._files[0])
            self._seen, self._trouble = found, ""
