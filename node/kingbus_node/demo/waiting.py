"""Polls a condition outside this process until it holds or a timeout expires."""

from collections.abc import Callable

from kingbus_node.util.waiting import polling

_SHORTEST_PAUSE = 0.02
_LONGEST_PAUSE = 0.2


class Timeout(Exception):
    """A wait timed out. The message says what was awaited, for how long, and what was found instead."""


def wait_until[T](
    condition: Callable[[], T | None],
    timeout: float,
    what: str,
    *,
    interval: float | None = None,
    found: Callable[[], object] | None = None,
) -> T:
    """Call `condition` until it returns a true value, and return that. Raises Timeout after `timeout` seconds.

    `what` completes the message "waited n s for ...", and `found` describes the actual state for that message. Without
    an `interval`, the pause between two checks grows with the time waited, so that a long wait costs little.
    """
    for _ in polling(timeout, _growing_pause if interval is None else interval):
        if result := condition():
            return result
    raise Timeout(f"waited {timeout:g} s for {what}" + (f"; found {found()}" if found else ""))


def _growing_pause(waited: float) -> float:
    return min(max(_SHORTEST_PAUSE, waited / 15), _LONGEST_PAUSE)
