"""The thread that syncs the log for bulk writes and slow disks. The Raft loop does short syncs itself.

The loop requests a sync and continues. One fsync covers everything appended before it starts (group commit), so batches
grow on a slow disk.

The thread waits on an eventfd. Writing to that releases the GIL, so the sync starts at once. A thread woken by a Python
lock or queue would have to wait for the GIL until the requester is idle.
"""

import logging
import os
import select
import threading
import time
from collections import deque
from collections.abc import Callable

from kingbus_node.store.errors import LogFullError
from kingbus_node.store.log import Log

logger = logging.getLogger(__name__)

_FULL_SECONDS = 0.5  # between attempts while the disk is full


class Syncer:
    """The sync thread. All callbacks run in it.

    :param done: is called after each sync
    :param failed: receives an error from the disk or from ``done``. The thread then ends; the node must stop and reopen
        its log
    """

    def __init__(self, log: Log, done: Callable[[], None], failed: Callable[[Exception], None]) -> None:
        self._log = log
        self._done = done
        self._failed = failed
        self.seconds: deque[float] = deque()
        """The duration of each sync, until the owner takes it for the metrics."""
        self.last_seconds = 0.0
        self._event = os.eventfd(0, os.EFD_CLOEXEC)
        self._closing = False
        self._thread = threading.Thread(target=self._run, name="log-sync", daemon=True)
        self._thread.start()

    def request(self) -> None:
        """Start a sync of everything that was appended before this call."""
        os.eventfd_write(self._event, 1)

    def sync_inline(self) -> bool:
        """Sync in the calling thread, instead of `request`. Returns False if the disk is full; this class's thread then
        repeats the sync. Raises LogFailedError. The caller must call `Log.flush_mark` from time to time.
        """
        if self._try_sync(defer_mark=True):
            return True
        self.request()
        return False

    def close(self) -> None:
        """Stop the thread, after any running sync."""
        self._closing = True
        self.request()
        self._thread.join()
        os.close(self._event)

    def _run(self) -> None:
        try:
            while True:
                os.eventfd_read(self._event)
                while not self._closing and not self._try_sync():
                    self._pause()
                if self._closing:
                    return
                self._done()
        except Exception as error:
            logger.exception("cannot sync the log to disk: %s", error)
            self._failed(error)

    def _try_sync(self, *, defer_mark: bool = False) -> bool:
        """Sync the log. Returns False if the disk is full."""
        started = time.monotonic()
        try:
            self._log.sync(defer_mark=defer_mark)
        except LogFullError as error:
            # Nothing is lost: the sync is retried until there is space.
            logger.debug("cannot sync the log to disk yet: %s", error)
            return False
        self.last_seconds = time.monotonic() - started
        self.seconds.append(self.last_seconds)
        return True

    def _pause(self) -> None:
        """Pause while the disk is full, or until `close`."""
        waiting = select.poll()
        waiting.register(self._event, select.POLLIN)
        waiting.poll(1000 * _FULL_SECONDS)
