"""Limits how long commands wait for the source, so that they fail at once during a long outage."""

import math
import time
from collections.abc import Callable
from typing import Final

WAIT_SECONDS: Final = 30.0
"""Enough for a failover or a restart. Clients commonly give up after 60 seconds of silence."""


class Outage:
    """The time for which the sessions of one serve process have not reached the source. Threads may share it."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._first_failure = self._last_failure = -math.inf

    def record_failure(self) -> None:
        now = self._clock()
        if now - self._last_failure > WAIT_SECONDS:  # the source may have been back meanwhile
            self._first_failure = now
        self._last_failure = now

    def record_success(self) -> None:
        self._first_failure = self._last_failure = -math.inf

    @property
    def is_long(self) -> bool:
        """Whether attempts have kept failing for `WAIT_SECONDS`."""
        return self._last_failure >= self._first_failure + WAIT_SECONDS > -math.inf
