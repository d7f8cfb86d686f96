"""Exponential backoff with jitter, without a limit on attempts."""

import random


class Backoff:
    """Delays that double from `initial` to `maximum` seconds, each shortened at random by up to half.

    All nodes of a cluster lose their source at the same time; the jitter keeps them from reconnecting at the same time.
    """

    def __init__(self, initial: float, maximum: float) -> None:
        if not 0 < initial <= maximum:
            raise ValueError(f"expected 0 < initial <= maximum, found {initial} and {maximum}")
        self._initial = initial
        self._maximum = maximum
        self._next = initial

    def reset(self) -> None:
        self._next = self._initial

    def next(self) -> float:
        """Return the seconds to wait before the next attempt: between half and all of the current step."""
        step = self._next
        self._next = min(step * 2, self._maximum)
        return random.uniform(step / 2, step)
