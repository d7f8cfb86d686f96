"""Dumps that catch up read a few at a time.

The threads of a process share one interpreter, and who wants it waits for all others who do. Beside hundreds that could
read without a pause, a login, or a replica at the log's end, would wait for seconds at each step.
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
"""Seconds after which a turn is over anyway: who waits for a disk or the archive does not need the interpreter."""


class Turns:
    """For any thread."""

    def __init__(self, longest: float = _LONGEST) -> None:
        self._longest = longest
        self._line = threading.Lock()
        self._latest: deque[tuple[threading.Event, float]] = deque()  # when each is done, and when it is over anyway

    @contextlib.contextmanager
    def take(self) -> Iterator[None]:
        """Waits for a turn, which lasts for the block."""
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
