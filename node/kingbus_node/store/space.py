"""Tracks free disk space, and decides when there is too little to keep writing.

Below the minimum, retention gets a grace period to purge what it kept for replicas, and then reading from the source
stops. It stops at once below half the minimum, or when a write fails for lack of space. It resumes at 125% of the
minimum, to avoid flapping. The remaining space is for commands: a purge needs a leader and a short log entry. Those
stop only below a few MiB (`_COMMAND_RESERVE`) or after a failed write. A failed write counts as a full disk for a
second, because that is the only way in which a quota shows.
"""

import os
from pathlib import Path
from typing import Final

_GRACE: Final = 3.0  # seconds for retention to free space, while between half and all of the minimum is free
_WRITE_FAILURE_HOLD: Final = 1.0
_CHECK_INTERVAL: Final = 0.05
_COMMAND_RESERVE: Final = 8 << 20  # free bytes that commands need; fewer if the minimum is small


class DiskSpace:
    """The free space on one directory's disk. One thread calls `check`; any may read the result."""

    def __init__(self, directory: Path, min_free_bytes: int) -> None:
        self.directory = directory
        self.min_free_bytes = min_free_bytes
        self.low = False
        """Whether reading from the source should stop."""
        self.exhausted = False
        """Whether there is no space even for the log entries of admin commands, such as a purge."""
        self._checked_at = float("-inf")
        self._low_since: float | None = None

    def free_bytes(self) -> int:
        """Return the bytes available to an unprivileged user."""
        disk = os.statvfs(self.directory)
        return disk.f_bavail * disk.f_frsize

    def check(self, now: float, disk_full_at: float) -> None:
        """Update `low` and `exhausted`, at most 20 times a second. A write last failed at `disk_full_at`."""
        if now - disk_full_at < _WRITE_FAILURE_HOLD:
            self._checked_at = now
            self.low = True
            self.exhausted = True
        elif now - self._checked_at >= _CHECK_INTERVAL:
            self._checked_at, free = now, self.free_bytes()
            self.low = self._is_low(now, free, self.low)
            self.exhausted = free < min(self.min_free_bytes // 8, _COMMAND_RESERVE)

    def _is_low(self, now: float, free: int, was_low: bool) -> bool:
        minimum = self.min_free_bytes
        if free >= minimum:
            self._low_since = None
            return was_low and free < minimum * 5 // 4
        since = self._low_since
        if since is None:
            since = self._low_since = now
        return was_low or free < minimum // 2 or now - since >= _GRACE

    def describe(self) -> str:
        return (
            f"the disk of {self.directory} is full: {_in_mib(self.free_bytes())} free; writes resume at "
            f"{_in_mib(self.min_free_bytes * 5 // 4)} free (1.25 x storage.min_free_bytes)"
        )


def _in_mib(size: int) -> str:
    return f"{size >> 20} MiB" if size >= 1 << 20 else f"{size} bytes"
