"""Lets the dumps that are catching up prepare their blocks in turns. They send them in parallel.

The threads of a process share the GIL. Next to hundreds of dumps that read without pause, a login or an up-to-date
replica would wait for seconds at each step. Even four would spend a quarter of their time passing the GIL around,
because numpy releases it in most calls.
"""

import contextlib
import math
import threading
import time
from collections.abc import Iterator
from typing import Final

_SLOT_SECONDS: Final = 0.1
"""Seconds after which a slot expires: a dump that waits for the disk or the archive does not need the GIL."""
_WATCHING: Final = 32
"""How many waiting dumps wake up regularly to see whether the slot has expired. The others wait for a place there."""


class _Turn:
    """One dump's use of the slot, which only the next dump waits for. So a change of turns wakes only one thread."""

    def __init__(self) -> None:
        self.expiry = math.inf  # by time.monotonic; set when the turn begins
        self._unfinished = threading.Lock()
        self._unfinished.acquire()

    def finish(self) -> None:
        self._unfinished.release()

    def wait(self, interval: float) -> None:
        """Wait until the turn has finished or expired, and look at `expiry` every `interval` seconds."""
        while (remaining := self.expiry - time.monotonic()) > 0:
            if self._unfinished.acquire(timeout=min(remaining, interval)):
                return


class CatchUpLimiter:
    """A queue for the one slot in which a dump reads and filters a block. Thread-safe."""

    def __init__(self, slot_seconds: float = _SLOT_SECONDS) -> None:
        self._slot_seconds = slot_seconds
        self._watching = threading.Semaphore(_WATCHING)
        self._lock = threading.Lock()
        self._last: _Turn | None = None

    @contextlib.contextmanager
    def slot(self) -> Iterator[None]:
        """Wait for the slot, which is held until the ``with`` block ends or the slot expires."""
        turn = _Turn()
        try:
            with self._watching:
                with self._lock:
                    previous, self._last = self._last, turn
                if previous is not None:
                    previous.wait(self._slot_seconds)
            turn.expiry = time.monotonic() + self._slot_seconds
            yield
        finally:
            turn.finish()
