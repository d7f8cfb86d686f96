"""Wakes a thread that is polling its sockets."""

from __future__ import annotations

import contextlib
import os
import threading


class Wakeup:
    """A flag that one thread polls together with its sockets, and that any thread may set.

    The waiter must clear the flag, then check for work, then poll. A `set` after the check then ends the poll.
    """

    def __init__(self) -> None:
        self._fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._is_set = False
        self._lock = threading.Lock()

    def fileno(self) -> int:
        """Return the descriptor to poll for reading, or -1 once closed."""
        return self._fd

    def set(self) -> None:
        """End the current wait, or else the next one. Cheap if the flag is already set."""
        if self._is_set:
            return
        with self._lock:  # excludes `close`, after which the descriptor's number may be reused
            if self._fd >= 0:
                self._is_set = True
                os.eventfd_write(self._fd, 1)

    def clear(self) -> None:
        """Clear the flag, so that only a new `set` ends a wait."""
        with contextlib.suppress(BlockingIOError):
            os.eventfd_read(self._fd)
        # Reset after the read, so that any `set` which the flag suppresses precedes the waiter's check for work.
        self._is_set = False

    def close(self) -> None:
        with self._lock:
            fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)

    __del__ = close
