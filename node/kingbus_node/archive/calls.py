"""The calls between the core and the archive process (`util.control`), and their arguments."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from kingbus_node.archive.catalog import Part
from kingbus_node.archive.timeline import FileStart
from kingbus_node.archive.verification_records import VerificationRecord
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.store.catalogue import FileInfo


@dataclass(frozen=True, slots=True)
class Task:
    """The settings that the archive process starts with."""

    log: Path
    settings: ArchiveSettings
    min_free: int  # ``storage.min_free_bytes``; the cache leaves twice as much free

    @property
    def cache_directory(self) -> Path:
        return self.log / "archived"


@dataclass(slots=True)
class ArchiveState:
    """The archive process's report. Only the leader's process uploads."""

    stored: int | None = None  # the index up to which the archive is complete; None if not known yet
    recoverable: float | None = None  # all that the cluster had committed by this time is archived; Unix seconds
    error: str = ""  # why archiving has stopped
    corrupt: int | None = None  # the first entry of a corrupt local segment that cannot be archived
    conflict: str = ""  # the part that holds a conflicting history
    skipped: int | None = None  # see `Uploader.skipped`
    unreadable: str = ""  # why this node cannot read the archive
    objects: int = 0  # the number of archive objects
    bytes: int = 0  # their total size
    missing: int | None = None  # an entry that a reader requested and no object holds
    earliest: int | None = None  # for this field and the next four, see `api.binlogs.ArchiveStatus`
    earliest_file: str = ""
    cold: bool = False
    last_backup: float | None = None
    last_backup_id: str = ""
    last_verified: VerificationRecord | None = None  # the newest success of ``backup verify``
    last_verification: VerificationRecord | None = None  # its newest result of any kind
    backups: Sequence[tuple[float, int]] = ()  # `Backup.started` and `Backup.history` of each

    def first_backup(self, gap_time: float, history: int) -> float | None:
        """Return when the oldest backup began that no expiry, gap or log reset cuts off from the newest binlogs.

        This downloads no binlog, so unlike `usable_backups.list_backups` it misses a damaged or diverged backup.
        """
        if self.earliest is None:
            return None
        since = max(self.earliest, gap_time)
        return min((started for started, own in self.backups if started >= since and own == history), default=None)


class ArchiveReports(Protocol):
    """The core process."""

    def report(self, state: ArchiveState) -> None: ...
    def record_foreign(self, names: Sequence[str]) -> None: ...


class ArchiveCommands(Protocol):
    """The archive process. `ArchiveClient` describes the methods."""

    def set_parts(self, parts: Sequence[Part], writes: bool) -> None: ...
    def fetch(self, index: int, seconds: float) -> None: ...
    def evict(self, index: int) -> None: ...
    def names(self) -> list[str]: ...
    def oldest(self, index: int) -> int | None: ...
    def files_before(self, index: int, oldest: int) -> list[FileInfo]: ...
    def file_start(self, index: int) -> FileStart | None: ...
    def store_errant(self, file_id: str, path: Path) -> None: ...
    def fetch_errant(self, file_id: str, path: Path) -> None: ...
