"""The results of ``kingbus backup verify``, which `backups.BackupStore` keeps beside the manifests."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import StrEnum


class VerificationOutcome(StrEnum):
    """The values are stored, and are those of ``-o json``."""

    VERIFIED = "verified"
    NOT_COMPARED = "not_compared"  # it was loaded, but no fingerprints are at or after it
    UNLOADABLE = "unloadable"  # the load failed, or gave other data than the backup's own fingerprints
    FAILED = "failed"  # the replay failed, or gave other data than the next backup's fingerprints

    @property
    def is_failure(self) -> bool:
        return self in (VerificationOutcome.UNLOADABLE, VerificationOutcome.FAILED)


@dataclass(frozen=True, slots=True)
class VerificationRecord:
    """One run of ``backup verify``. The field names are stored, and are those of ``-o json``."""

    id: str  # like a backup's, so ids sort by time
    backup: str  # the one that was loaded
    compared_with: str  # the backup to whose position it was replayed; `backup` if it was verified alone
    outcome: VerificationOutcome
    finished: float  # Unix seconds
    server: str  # HOST:PORT of the spare server
    archive: str  # the name of the archive at that time
    problem: str = ""
    tables_read: int = 0  # to their end, on the spare server. Earlier releases did not count them


def last_verified(records: Sequence[VerificationRecord]) -> VerificationRecord | None:
    """Return the newest success in a list that is oldest first."""
    return next((record for record in reversed(records) if record.outcome is VerificationOutcome.VERIFIED), None)


def outdated_records(records: Sequence[VerificationRecord], backups: Collection[str]) -> list[VerificationRecord]:
    """Return the records that name none of the `backups`, except the two that status shows. They are oldest first."""
    shown = (*records[-1:], last_verified(records))
    return [
        record
        for record in records
        if record not in shown and record.backup not in backups and record.compared_with not in backups
    ]
