"""Polls for a condition outside this process. Within a process, wait on a condition variable instead."""

from collections.abc import Callable, Iterator

from kingbus_node.util import runtime

Pause = Callable[[float], object]
"""Lets that many seconds pass. It may raise to end the wait, as `Observer.check_interrupt` does."""


def polling(seconds: float, interval: float | Callable[[float], float], pause: Pause | None = None) -> Iterator[float]:
    """Yield the time waited: at once, and then after each pause, until a turn ends after `seconds`.

    `interval` may be a function of the time waited. The code after the loop handles the timeout.
    """
    started = runtime.monotonic()
    yield 0.0
    while (waited := runtime.monotonic() - started) < seconds:
        (pause or runtime.sleep)(interval(waited) if callable(interval) else interval)
        yield runtime.monotonic() - started


def wait_until[T](condition: Callable[[], T], seconds: float, interval: float, pause: Pause | None = None) -> T | None:
    """Return the first true value of `condition`, or None if there is none within `seconds`."""
    for _ in polling(seconds, interval, pause):
        if result := condition():
            return result
    return None
