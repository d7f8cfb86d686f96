"""Waiting for something outside this process: a condition asked again and again until a deadline."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

__all__ = ["Timeout", "wait_until"]

T = TypeVar("T")

_SHORTEST_PAUSE = 0.02
_LONGEST_PAUSE = 0.2


class Timeout(Exception):
    """What was waited for did not come in time; the text says what, for how long, and what was there instead."""


def wait_until(
    condition: Callable[[], T | None],
    timeout: float,
    what: str,
    *,
    interval: float | None = None,
    found: Callable[[], str] | None = None,
) -> T:
    """Ask `condition` until it gives something true and return that; Timeout after `timeout` seconds.

    `what` completes the sentence "waited n s for ...", `found` says for the error what there is instead.
    Without an `interval`, the pause between two checks grows with the time waited, so that a long wait costs little.
    """
    begun = time.monotonic()
    while True:
        answer = condition()
        if answer:
            return answer
        waited = time.monotonic() - begun
        if waited >= timeout:
            raise Timeout(f"waited {timeout:g} s for {what}" + (f"; found {found()}" if found else ""))
        time.sleep(min(max(_SHORTEST_PAUSE, waited / 15), _LONGEST_PAUSE) if interval is None else interval)
