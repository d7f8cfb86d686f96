"""Wakes a thread that is polling its sockets."""

import contextlib
import os
import sys
import threading
from typing import Final

_ONE: Final = (1).to_bytes(8, sys.byteorder)  # as an eventfd takes it


class Wakeup:
    """A flag that one thread polls together with its sockets, and that any thread may set.

    The waiter must clear the flag, then check for work, then poll. A `set` after the check then ends the poll.
    """

    def __init__(self) -> None:
        if hasattr(os, "eventfd"):  # which saves a descriptor for each replica, but only Linux has it
            self._fd = self._write_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        else:
            self._fd, self._write_fd = os.pipe()
            os.set_blocking(self._fd, False)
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
            if self._fd >= 0 and not self._is_set:
                self._is_set = True
                os.write(self._write_fd, _ONE)

    def clear(self) -> None:
        """Clear the flag, so that only a new `set` ends a wait."""
        with contextlib.suppress(BlockingIOError):
            os.read(self._fd, 256)
        # Reset after the read, so that any `set` which the flag suppresses precedes the waiter's check for work.
        self._is_set = False

    def close(self) -> None:
        with self._lock:
            fd, self._fd = self._fd, -1
        if fd >= 0:
            for end in {fd, self._write_fd}:
                os.close(end)

    __del__ = close
