"""Retries reads that hit corruption: the reader reports it, waits for the repair, and reads again."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Concatenate, ParamSpec, Protocol, TypeAlias, TypeVar

from kingbus_node.store.errors import CorruptLogError

CorruptionHandler: TypeAlias = Callable[[CorruptLogError], bool]
"""A callback that reports corruption and returns whether it has been repaired, so that a retry is worthwhile."""


class _HasHandler(Protocol):
    @property
    def on_corruption(self) -> CorruptionHandler: ...


_Reader = TypeVar("_Reader", bound=_HasHandler)
_P = ParamSpec("_P")
_T = TypeVar("_T")


def no_repair(_corruption: CorruptLogError) -> bool:
    """Return False: the `CorruptionHandler` for use where no repair is possible."""
    return False


def retry_after_repair(method: Callable[Concatenate[_Reader, _P], _T]) -> Callable[Concatenate[_Reader, _P], _T]:
    """Decorate a read method so that it is retried once if the corruption that it hit has been repaired."""

    @functools.wraps(method)
    def read(self: _Reader, /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        try:
            return method(self, *args, **kwargs)
        except CorruptLogError as corruption:
            if not self.on_corruption(corruption):
                raise
        return method(self, *args, **kwargs)

    return read
