"""A second thread that runs the Raft loop while the first is held up in a sync.

The loop does a short sync in its own thread, because waking the sync thread and being woken again would add to every
commit. But a disk can hang, and heartbeats must go on then. The stand-in thread checks a few times per heartbeat
interval, which costs a commit nothing, and runs the loop's rounds until the sync returns.
"""

import threading
import time
from collections.abc import Callable
from typing import Final

from kingbus_node.cluster.inbox import Inbox
from kingbus_node.util.threads import Background

SHORT_SYNC_SECONDS: Final = 0.01
"""A sync that takes longer is slow: the stand-in thread may take over, and the next sync goes to the sync thread."""


class StandIn(Background):
    """The thread that runs the Raft loop's rounds while the loop's own is in a slow sync. Only one runs at a time.

    :param run_round: runs one round without syncing, and returns False if the loop is ending
    :param inbox: the loop's inbox, to end the wait in the current round or the loop
    :param interval: seconds between two checks
    """

    def __init__(self, run_round: Callable[[], bool], inbox: Inbox, interval: float) -> None:
        self._run_round = run_round
        self._inbox = inbox
        self._interval = interval
        self._turn = threading.Lock()  # held by the loop's own thread, except during `cover`
        self._turn.acquire()
        self._sync_start: float | None = None
        super().__init__("raft-stand-in")
        self.thread = self._thread

    def cover(self, sync: Callable[[], bool]) -> bool:
        """Call `sync` and return its result. If it is slow, the stand-in thread runs the rounds meanwhile."""
        self._sync_start = time.monotonic()
        self._turn.release()
        try:
            return sync()
        finally:
            self._sync_start = None
            if not self._turn.acquire(blocking=False):
                self._inbox.wake()
                self._turn.acquire()

    def _run(self) -> None:
        try:
            while not self._stopping.wait(self._interval):
                started = self._sync_start
                if started is not None and time.monotonic() - started > SHORT_SYNC_SECONDS:
                    self._take_over(started)
        except Exception as error:  # noqa: BLE001 - the loop's own thread raises it
            self._inbox.fail(error)

    def _take_over(self, started: float) -> None:
        """Run rounds until the sync that began at `started` has returned."""
        # Waiting for the turn could take forever: once the sync has returned, the other thread keeps it.
        while self._turn.acquire(blocking=False):
            try:
                if self._sync_start != started or not self._run_round():
                    return
            finally:
                self._turn.release()
