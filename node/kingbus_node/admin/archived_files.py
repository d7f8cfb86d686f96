"""Reads the times and GTIDs of binlog files that are only in the archive, in the background."""

import logging
import threading
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from kingbus_node.admin.local_files import Boundary
from kingbus_node.store.errors import StoreError

if TYPE_CHECKING:
    from kingbus_node.archive.timeline import FileStart

logger = logging.getLogger(__name__)

_READ_PERIOD: Final = 60.0  # seconds after a request; limited, because each file costs a download


class FileStarts:
    """A thread-safe cache of the time and GTID state at which each archived binlog file starts. It is filled in the
    background, so that a slow object store delays no caller for long.
    """

    def __init__(self, read: Callable[[int], FileStart | None]) -> None:
        """`read` returns the start of the file that begins with an entry, or raises StoreError."""
        self._read = read
        self._changed = threading.Condition()
        self._starts: dict[int, Boundary] = {}
        self._pending: list[int] = []
        self._deadline = 0.0
        self._reading = False

    def get(self, indexes: Sequence[int], timeout: float) -> dict[int, Boundary]:
        """Return the starts of the files that begin at the log `indexes`, as far as they are read within `timeout`
        seconds. Files are read in the given order; any others are dropped from the cache.
        """
        with self._changed:
            self._starts = {index: self._starts[index] for index in indexes if index in self._starts}
            self._pending = [index for index in reversed(indexes) if index not in self._starts]
            self._deadline = time.monotonic() + _READ_PERIOD
            if self._pending and not self._reading:
                threading.Thread(target=self._run, name="archived-files", daemon=True).start()
                self._reading = True
            self._changed.wait_for(lambda: not self._reading, timeout)
            return dict(self._starts)

    def _run(self) -> None:
        while (index := self._next()) is not None:
            try:
                start = self._read(index)
            except StoreError as error:
                logger.info("cannot read the times and GTIDs of archived binlogs: %s", error)
                with self._changed:
                    self._pending.clear()
            else:
                if start is not None:
                    with self._changed:
                        self._starts[index] = Boundary(start.before.executed, start.before.timestamp, start.time)

    def _next(self) -> int | None:
        with self._changed:
            while self._pending and time.monotonic() < self._deadline:
                if (index := self._pending.pop()) not in self._starts:
                    return index
            self._reading = False
            self._changed.notify_all()
            return None
