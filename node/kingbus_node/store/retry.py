"""Retries reads that hit corruption: the reader reports it, waits for the repair, and reads again."""

import functools
from collections.abc import Callable
from typing import Concatenate, Protocol

from kingbus_node.store.errors import CorruptLogError

type CorruptionHandler = Callable[[CorruptLogError], bool]
"""A callback that reports corruption and returns whether it has been repaired, so that a retry is worthwhile."""


class _HasHandler(Protocol):
    @property
    def on_corruption(self) -> CorruptionHandler: ...


def no_repair(_corruption: CorruptLogError) -> bool:
    """Return False: the `CorruptionHandler` for use where no repair is possible."""
    return False


def retry_after_repair[Reader: _HasHandler, **P, T](
    method: Callable[Concatenate[Reader, P], T],
) -> Callable[Concatenate[Reader, P], T]:
    """Decorate a read method so that it is retried once if the corruption that it hit has been repaired."""

    @functools.wraps(method)
    def read(self: Reader, /, *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return method(self, *args, **kwargs)
        except CorruptLogError as corruption:
            if not self.on_corruption(corruption):
                raise
        return method(self, *args, **kwargs)

    return read
