"""Errors of the log, classified by what the caller can do about them."""

from pathlib import Path

from kingbus_node.util.problems import ProblemError


class StoreError(ProblemError):
    """The base class of this package's errors."""


class InvalidEntryError(StoreError):
    """An entry is malformed or cannot follow the log's last entry. Nothing was written."""


class CorruptLogError(StoreError):
    """Durable data at byte `offset` of `path` is corrupt or missing. The log raises this rather than drop the data."""

    def __init__(self, path: Path, offset: int, problem: str) -> None:
        self.path = path
        self.offset = offset
        # Only a segment may be copied back: another node's or an older term, vote or identity would break Raft.
        restore = "" if self.segment is None else "restore the file from another node or a backup, or "
        super().__init__(
            f"{path} is corrupt at byte {offset}: {problem}. If the node cannot repair it, {restore}"
            "remove the whole log directory to fetch the log again"
        )

    @property
    def segment(self) -> int | None:
        """The first index of the corrupt segment; None if the file is not a segment."""
        return int(self.path.stem) if self.path.suffix == ".log" and self.path.stem.isdigit() else None


class FormatVersionError(StoreError):
    """A file is intact, but this release does not support its format version."""


class LogLockedError(StoreError):
    """Another process has this log open for writing."""


class LogFailedError(StoreError):
    """A write or an fsync failed, and the log must be reopened before further use. `__cause__` is the OSError.

    A failed fsync is never retried: the kernel may have dropped the dirty pages, and the next fsync would succeed
    without them (fsync(2), "EIO"). Reopening the log finds out what the disk really holds.
    """


class LogFullError(StoreError):
    """The disk is full. Nothing was written; the log is unchanged and still usable."""


class LogClosedError(StoreError):
    """The log or the reader was closed."""


class PurgedError(StoreError):
    """The requested entry or file is older than the oldest retained one."""


class RetryLaterError(StoreError):
    """The requested data exists but is temporarily unavailable. The caller should retry."""


class BeingReplacedError(RetryLaterError):
    """A reader timed out while the log was being replaced. The replacement will finish, or the node will exit."""


class UnknownFileError(StoreError):
    """No source file has the given id."""


class PositionPastEndError(StoreError):
    """A position is past the committed end of its file."""

    def __init__(self, name: str, position: int, end: int) -> None:
        super().__init__(f"position {position} is past the end of {name}, which holds {end} bytes")


class NoEventError(StoreError):
    """No event starts at the given position of a file."""


class PositionInsideEventError(NoEventError):
    """A position is inside an event. `event_start` is where that event starts."""

    def __init__(self, name: str, position: int, event_start: int) -> None:
        self.event_start = event_start
        super().__init__(f"position {position} of {name} is inside the event that starts at {event_start}")


class PositionSkippedError(NoEventError):
    """A position is in a range that the source did not send, because the log already had those transactions.

    `before` is where the preceding event ends.
    """

    def __init__(self, name: str, position: int, before: int) -> None:
        self.before = before
        super().__init__(
            f"position {position} of {name} is in a range that the source skipped; the preceding event ends at {before}"
        )


class UnknownFileNameError(StoreError):
    """No retained source file has the given name."""


class RestoreError(StoreError):
    """A restore to the requested target is not possible."""
