"""Polls a condition outside this process until it holds or a timeout expires."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

_SHORTEST_PAUSE = 0.02
_LONGEST_PAUSE = 0.2


class Timeout(Exception):
    """A wait timed out. The message says what was awaited, for how long, and what was found instead."""


def wait_until(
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
    started = time.monotonic()
    while True:
        result = condition()
        if result:
            return result
        waited = time.monotonic() - started
        if waited >= timeout:
            raise Timeout(f"waited {timeout:g} s for {what}" + (f"; found {found()}" if found else ""))
        time.sleep(min(max(_SHORTEST_PAUSE, waited / 15), _LONGEST_PAUSE) if interval is None else interval)
