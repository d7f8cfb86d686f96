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

_AT_ONCE: Final = 4
_LONGEST: Final = 0.1
"""Seconds after which a slot expires: a dump that waits for the disk or the archive does not need the GIL."""


class Turns:
    """A limit on concurrent catch-up reads. Thread-safe."""

    def __init__(self, longest: float = _LONGEST) -> None:
        self._longest = longest
        self._line = threading.Lock()
        self._latest: deque[tuple[threading.Event, float]] = deque()  # for each slot: its done event and its expiry

    @contextlib.contextmanager
    def take(self) -> Iterator[None]:
        """Wait for a slot, which is held until the ``with`` block ends or the slot expires."""
        done = threading.Event()
        with self._line:
            if len(self._latest) == _AT_ONCE:
                other, over = self._latest.popleft()
                other.wait(over - time.monotonic())
            self._latest.append((done, time.monotonic() + self._longest))
        try:
            yield
        finally:
            done.set()
