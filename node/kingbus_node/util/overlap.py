"""Compute the next item of a loop while the loop waits for a server."""

import sys
from collections.abc import Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager
from typing import Final

from kingbus_node.util.threads import in_thread

_SWITCH_INTERVAL: Final = 0.0002  # seconds; by default, the loop would wait 5 ms for the GIL after each system call


class Overlapped[T](Iterator[T]):
    """An iterator whose items cost CPU time. Two threads cannot compute at once, so the loop says when it waits."""

    def __init__(self, items: Iterator[T]) -> None:
        self._items = items
        self._following: Future[T] | None = None

    def __next__(self) -> T:
        following, self._following = self._following, None
        return next(self._items) if following is None else following.result()

    @contextmanager
    def computing_next(self) -> Iterator[None]:
        """Compute the next item in a thread that ends with the block. Its error is raised when the item is taken."""
        interval = sys.getswitchinterval()
        sys.setswitchinterval(_SWITCH_INTERVAL)
        try:
            self._following = self._following or in_thread("next-item", self._items.__next__)
            yield
        finally:
            sys.setswitchinterval(interval)
            if self._following is not None:
                wait([self._following])
