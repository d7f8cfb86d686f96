"""Tells other threads that the Raft loop is blocked, so that they do not wait for it forever.

The loop survives a sync of the log that hangs (see `stand_in`), but not its other writes, such as that of a new term.
"""

import threading
from collections.abc import Callable
from typing import Final

from kingbus_node.cluster.inbox import Inbox

BLOCKED: Final = "this node's Raft thread is blocked, probably by a hung disk"
_GRACE_SECONDS: Final = 0.3  # a loop is also overdue just after a pause of the whole process


class Watchdog:
    """Thread-safe. `is_overdue` returns whether the loop should have begun another round long ago."""

    def __init__(self, inbox: Inbox, is_overdue: Callable[[], bool]) -> None:
        self._inbox = inbox
        self._is_overdue = is_overdue
        self._unanswered: threading.Event | None = None

    def is_blocked(self) -> bool:
        """Return whether the loop is blocked. It waits briefly if that is still to be confirmed."""
        return self._is_overdue() and not self.await_round()

    def await_round(self) -> bool:
        """Wait until the loop takes a request. Return False if it is blocked instead."""
        if threading.current_thread() in self._inbox.owners:
            return True
        if self._unanswered is not None and not self._unanswered.is_set():
            return False
        answered = threading.Event()
        self._inbox.post(answered.set)
        while not answered.wait(_GRACE_SECONDS):
            if self._is_overdue():
                self._unanswered = answered
                return False
        return True
