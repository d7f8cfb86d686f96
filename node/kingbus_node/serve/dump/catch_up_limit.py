"""Lets the dumps that are catching up prepare their blocks in turns. They send them in parallel.

The threads of a process share the GIL. Next to hundreds of dumps that read without pause, a login or an up-to-date
replica would wait for seconds at each step. Even four would spend a quarter of their time passing the GIL around,
because numpy releases it in most calls.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator
from typing import Final

_SLOT_SECONDS: Final = 0.1
"""Seconds after which a slot expires: a dump that waits for the disk or the archive does not need the GIL."""


class CatchUpLimiter:
    """A queue for the one slot in which a dump reads and filters a block. Thread-safe."""

    def __init__(self, slot_seconds: float = _SLOT_SECONDS) -> None:
        self._slot_seconds = slot_seconds
        self._lock = threading.Lock()
        self._done = threading.Event()  # set when the latest holder has finished
        self._expiry = 0.0

    @contextlib.contextmanager
    def slot(self) -> Iterator[None]:
        """Wait for the slot, which is held until the ``with`` block ends or the slot expires."""
        done = threading.Event()
        with self._lock:
            self._done.wait(self._expiry - time.monotonic())
            self._done, self._expiry = done, time.monotonic() + self._slot_seconds
        try:
            yield
        finally:
            done.set()
