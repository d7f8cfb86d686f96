"""The signals by which a process is told to end, and a wait for them that they cannot spoil.

A handler runs between any two instructions of the main thread, so it must not take a lock that this thread may hold.
``threading.Event.set`` does: called in a handler while the main thread is within ``wait`` of the same event, it waits
for ever. So may ``queue.SimpleQueue.get``, whatever its timeout, if the signal comes just before it blocks. So the
handler only sets a flag, and the wait looks at that.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterator
from types import FrameType
from typing import Final

_LOOK: Final = 0.05


class Ending:
    """Whether the process was told to end. Main thread only."""

    def __init__(self) -> None:
        self._told = False

    def wait(self, seconds: float) -> bool:
        """Waits that long at most. Whether the process has been told to end."""
        ends = time.monotonic() + seconds
        while not self._told and (left := ends - time.monotonic()) > 0:
            time.sleep(min(left, _LOOK))
        return self._told

    def receive(self, number: int, _frame: FrameType | None) -> None:
        """A handler: the second signal ends the process at once, as the shell would tell it (128 + its number)."""
        if self._told:
            os._exit(128 + number)
        self._told = True


@contextlib.contextmanager
def told_to_end() -> Iterator[Ending]:
    """While open, SIGTERM and SIGINT are received. Main thread only."""
    ending = Ending()
    before = {number: signal.signal(number, ending.receive) for number in (signal.SIGTERM, signal.SIGINT)}
    try:
        yield ending
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
