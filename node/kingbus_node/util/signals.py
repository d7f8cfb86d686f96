"""Waits for a shutdown signal without the risk of a deadlock.

A signal handler runs between any two instructions of the main thread, so it must not take a lock that this thread may
hold. ``threading.Event.set`` does: called from a handler while the main thread is in ``wait`` on the same event, it
blocks forever. ``queue.SimpleQueue.get`` can too, whatever its timeout, if the signal arrives just before it blocks.
The handler therefore only sets a flag, which the wait polls.
"""

import contextlib
import os
import signal
import time
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Final

_POLL_INTERVAL: Final = 0.05


class ShutdownSignal:
    """A flag that a shutdown signal sets. Main thread only."""

    def __init__(self) -> None:
        self._received = False

    def wait(self, seconds: float) -> bool:
        """Wait up to `seconds` for a shutdown signal, and return whether one has arrived."""
        deadline = time.monotonic() + seconds
        while not self._received and (left := deadline - time.monotonic()) > 0:
            time.sleep(min(left, _POLL_INTERVAL))
        return self._received

    def receive(self, number: int, _frame: FrameType | None) -> None:
        """Handle a signal. A second one exits at once, with the shell's code of 128 + the signal number."""
        if self._received:
            os._exit(128 + number)
        self._received = True


@contextlib.contextmanager
def catch_shutdown_signals() -> Iterator[ShutdownSignal]:
    """Catch SIGTERM and SIGINT inside the context. Main thread only."""
    shutdown = ShutdownSignal()
    with _handled_by(shutdown.receive):
        yield shutdown


def interruptible() -> contextlib.AbstractContextManager[None]:
    """Raise KeyboardInterrupt for SIGTERM and SIGINT inside the context, for a call that cannot poll, such as a prompt.
    Main thread only.
    """
    return _handled_by(signal.default_int_handler)


@contextlib.contextmanager
def _handled_by(handler: Callable[[int, FrameType | None], object]) -> Iterator[None]:
    before = {number: signal.signal(number, handler) for number in (signal.SIGTERM, signal.SIGINT)}
    try:
        yield
    finally:
        for number, earlier in before.items():
            signal.signal(number, earlier)
