"""The interfaces through which retention learns what it may delete."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, Protocol

from kingbus_node.retention.disconnected_replicas import DisconnectedReader

NO_ARCHIVE: Final = -1


class SourceClock(Protocol):
    """The source's clock, which confirms the age of a binlog."""

    def source_clock(self, seconds: float, /) -> float | None:
        """Query the source's time in Unix seconds. Return None if it does not respond within `seconds`."""


class Readers(Protocol):
    """The replicas and CDC tools of all nodes."""

    def required_indexes(self) -> Iterable[int]:
        """Return the oldest entry that each connected reader still needs: the last one sent to it."""

    def resumable_readers(self) -> Sequence[DisconnectedReader]:
        """Return the disconnected readers that this node knows of."""

    def fetch_disconnected(self) -> None:
        """Fetch the other nodes' lists of disconnected readers."""


class Disks(Protocol):
    """The disks of all nodes."""

    def capacity(self) -> int | None:
        """Return how many bytes of log fit on a majority of the disks; None if too few nodes respond."""

    def leader_start(self) -> int:
        """Return the leader's first entry if this follower should keep nothing older; otherwise 0."""


class Archive(Protocol):
    """The archive, which need not be configured."""

    def archived_index(self) -> int | None:
        """Return the index up to which the archive is complete; None if unknown; or `NO_ARCHIVE`."""

    def is_archived(self, index: int, /) -> bool:
        """Ask the object store whether it still has an entry. May raise RetryLaterError."""

    def record_gap(self, message: str, /) -> None:
        """Report that a purge has left a gap in the archive."""
