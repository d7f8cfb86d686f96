"""The responses about binlog files, the log on disk, and the archive."""

from collections.abc import Sequence
from dataclasses import dataclass

from kingbus_node.api.replicas import Replica
from kingbus_node.util.problems import Text


@dataclass(frozen=True, slots=True)
class Storage:
    """The log on this node's disk."""

    segments: int
    bytes: int
    oldest: int | None
    free_bytes: int
    capacity_bytes: int
    damaged: int = 0
    scrubbed: int | None = None
    low_on_space: bool = False


@dataclass(frozen=True, slots=True)
class BackupVerification:
    """A result of ``kingbus backup verify``."""

    backup: str
    compared_with: str
    outcome: str
    finished: float
    problem: Text = ""


@dataclass(frozen=True, slots=True)
class ArchiveStatus:
    """The state of the archive."""

    url: str | None = None
    recoverable: float | None = None
    trouble: Text = ""
    parcels: int = 0
    bytes: int = 0
    lag_seconds: float | None = None
    hole: Text = ""
    earliest: int | None = None
    earliest_file: str | None = None
    cold: bool = False
    last_backup: float | None = None
    last_backup_id: str | None = None
    last_verified: BackupVerification | None = None
    last_verification: BackupVerification | None = None
    foreign: Sequence[str] = ()
    awaits_source: bool = False
    choices: Text = ""
    confirmed: float | None = None
    confirmed_index: int = 0
    source_relays: bool = False


@dataclass(frozen=True, slots=True)
class Binlog:
    """A binlog file that the node serves."""

    name: str
    size: int
    closed: bool
    source_name: str | None = None
    left_out: int = 0
    first_time: int | None = None
    last_time: int | None = None
    gtids: str | None = None
    archived: bool = False
    gap: str | None = None
    gap_time: int | None = None


@dataclass(frozen=True, slots=True)
class BinlogPosition:
    """The position of a transaction, and the connection settings for reading from there."""

    file: str
    position: int
    gtid: str | None
    time: int
    mariadb: bool = False
    port: int = 0
    user: str | None = None
    tls: bool = False
    microseconds: int = 0


@dataclass(frozen=True, slots=True)
class PurgeResult:
    """The result of a purge, or of its dry run."""

    files: int
    oldest: str | None
    purged: str
    held: int = 0
    names: Sequence[str] = ()
    bytes: int = 0
    cut_off: Sequence[Replica] = ()
    silent: Sequence[str] = ()
    archive: str | None = None
    freed_bytes: int | None = None


@dataclass(frozen=True, slots=True)
class RepairResult:
    """The result of repairing a corrupt segment."""

    segment: str
    source: str
