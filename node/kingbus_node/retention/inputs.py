"""The interfaces through which retention learns what it may delete."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

NO_ARCHIVE: Final = -1

SourceClock = Callable[[float], float | None]
"""Queries the source's time in Unix seconds. Returns None if it does not respond within that many seconds."""


class Archive(Protocol):
    """The archive, which need not be configured."""

    def archived_index(self) -> int | None:
        """Return the index up to which the archive is complete; None if unknown; or `NO_ARCHIVE`."""

    def is_archived(self, index: int, /) -> bool:
        """Ask the object store whether it still has an entry. May raise RetryLaterError."""

    def record_gap(self, message: str, /) -> None:
        """Report that a purge has left a gap in the archive."""
