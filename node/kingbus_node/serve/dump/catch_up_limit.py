"""Limits how many dumps read at the same time while catching up.

The threads of a process share the GIL. Next to hundreds of dumps that read without pause, a login or an up-to-date
replica would wait for seconds at each step.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from collections.abc import Iterator
from typing import Final

_MAX_CONCURRENT: Final = 4
_SLOT_SECONDS: Final = 0.1
"""Seconds after which a slot expires: a dump that waits for the disk or the archive does not need the GIL."""


class CatchUpLimiter:
    """A limit on concurrent catch-up reads. Thread-safe."""

    def __init__(self, slot_seconds: float = _SLOT_SECONDS) -> None:
        self._slot_seconds = slot_seconds
        self._lock = threading.Lock()
        self._slots: deque[tuple[threading.Event, float]] = deque()  # for each slot: its done event and its expiry

    @contextlib.contextmanager
    def slot(self) -> Iterator[None]:
        """Wait for a slot, which is held until the ``with`` block ends or the slot expires."""
        done = threading.Event()
        with self._lock:
            if len(self._slots) == _MAX_CONCURRENT:
                oldest, expiry = self._slots.popleft()
                oldest.wait(expiry - time.monotonic())
            self._slots.append((done, time.monotonic() + self._slot_seconds))
        try:
            yield
        finally:
            done.set()
