"""The responses about binlog files, the log on disk, and the archive."""

from collections.abc import Sequence
from dataclasses import dataclass

from kingbus_node.api.replicas import Replica
from kingbus_node.util.problems import Text


@dataclass(frozen=True, slots=True)
class Storage:
    """The log on this node's disk."""

    segments: int
    """The number of segment files."""
    bytes: int
    """The size of the log on disk."""
    oldest: int | None
    """The Unix time of the oldest event on this disk."""
    free_bytes: int
    """The free space on the file system."""
    capacity_bytes: int
    """The size of the file system."""
    damaged: int = 0
    """The number of corrupt segments that are not repaired yet."""
    scrubbed: int | None = None
    """The Unix time of the last scrub of the whole log."""
    low_on_space: bool = False
    """The disk is full or nearly full."""


@dataclass(frozen=True, slots=True)
class BackupVerification:
    """A result of ``kingbus backup verify``."""

    backup: str
    """The id of the backup that was loaded."""
    compared_with: str
    """The id of the backup to which it was replayed; `backup` if it was verified alone."""
    outcome: str
    """`verified`, `not_compared` (no fingerprints), `unloadable`, or `failed` (after the load)."""
    finished: float
    """The Unix time at which it ended."""
    problem: Text = ""
    """Why it failed; empty if it did not."""


@dataclass(frozen=True, slots=True)
class ArchiveStatus:
    """The state of the archive."""

    url: str | None = None
    """The archive's URL; null if there is no archive."""
    recoverable: float | None = None
    """The Unix time up to which all of the source's commits are archived; null if unknown."""
    trouble: Text = ""
    """The error that stops uploads; empty if there is none."""
    parcels: int = 0
    """The number of archive objects; 0 until they have been counted."""
    bytes: int = 0
    """The total size of the archive objects."""
    lag_seconds: float | None = None
    """How long an upload has been overdue; null if unknown."""
    hole: Text = ""
    """Describes a gap that arose in the archive within the last day; empty if there is none."""
    earliest: int | None = None
    """The Unix time at which `earliest_file` starts, by the source's clock; null if unknown."""
    earliest_file: str | None = None
    """The oldest binlog file that a restore can start from; null if unknown."""
    cold: bool = False
    """Older objects exist, but are in cold storage."""
    last_backup: float | None = None
    """The Unix time at which the newest backup began; null if there is none, or it is not known yet."""
    last_backup_id: str | None = None
    """The id of that backup, or null."""
    last_verified: BackupVerification | None = None
    """The newest success of `kingbus backup verify`; null if none is known."""
    last_verification: BackupVerification | None = None
    """The newest result of that command, whatever its outcome, or null."""
    foreign: Sequence[str] = ()
    """The names of other clusters' archives at the URL about which an administrator must decide."""
    awaits_source: bool = False
    """The cluster continues such an archive, and has no source until an administrator names one."""
    choices: Text = ""
    """Describes the ways forward; empty if `foreign` is."""
    confirmed: float | None = None
    """Like `recoverable`, but as far as the source's heartbeats have confirmed it; null if unknown."""
    confirmed_index: int = 0
    """The log entry up to which the archive must reach to hold all commits up to `confirmed`."""
    source_relays: bool = False
    """The source is a replica or a member of a group, so it may lack commits of those times."""


@dataclass(frozen=True, slots=True)
class Binlog:
    """A binlog file that the node serves."""

    name: str
    """The file's name, which is the same on all nodes."""
    size: int
    """The committed bytes, which is the size of a download."""
    closed: bool
    """The file is complete: its source has ended it, or a later file has begun."""
    source_name: str | None = None
    """The file's name on the current source; null if an earlier source wrote it."""
    left_out: int = 0
    """Bytes that the source skipped because earlier files have those transactions. Positions include them, so the file
    ends at `size` + `left_out`.
    """
    first_time: int | None = None
    """The Unix time of the first event, by the source's clock; null if unknown. The first file from a new source starts
    with its first transaction in the log.
    """
    last_time: int | None = None
    """The Unix time of the last event, by the source's clock; null if unknown."""
    gtids: str | None = None
    """The GTIDs in the file; null if unknown. MariaDB ranges such as `0-1-7..99` may include sequence numbers of other
    servers in the domain.
    """
    archived: bool = False
    """The start of the file has left this node's disk, and is served from the archive. Its times and GTIDs are null
    until the node has read them, which a listing triggers.
    """
    gap: str | None = None
    """Changes just before or during this file that are in no binlog, as text; null if there are none."""
    gap_time: int | None = None
    """The Unix time by which those changes had been made; null if unknown."""


@dataclass(frozen=True, slots=True)
class BinlogPosition:
    """The position of a transaction, and the connection settings for reading from there."""

    file: str
    """The binlog file that contains the transaction."""
    position: int
    """The position at which the transaction starts."""
    gtid: str | None
    """The transaction's GTID; null if it has none."""
    time: int
    """The Unix time of its commit by the application. On MariaDB and 5.7, when its last statement began."""
    mariadb: bool = False
    """The binlogs come from MariaDB."""
    port: int = 0
    """The port on which this node serves replicas."""
    user: str | None = None
    """An account in the users file that may read binlogs; null if there is none."""
    tls: bool = False
    """This node offers TLS to replicas."""
    microseconds: int = 0
    """The fraction of `time`; 0 on MariaDB and 5.7."""


@dataclass(frozen=True, slots=True)
class PurgeResult:
    """The result of a purge, or of its dry run."""

    files: int
    """The number of purged files; 0 with `keep_archived`."""
    oldest: str | None
    """The oldest remaining file; null if nothing is purged."""
    purged: str
    """The cluster's purged GTID set."""
    held: int = 0
    """The number of files that are kept because a connected replica needs them."""
    names: Sequence[str] = ()
    """The names of the purged files."""
    bytes: int = 0
    """The total size of the purged files."""
    cut_off: Sequence[Replica] = ()
    """Disconnected replicas that still need the purged files. They get error 1236 if they reconnect."""
    silent: Sequence[str] = ()
    """Nodes that did not respond. Replicas that only they know are missing from `cut_off`."""
    archive: str | None = None
    """The archive's URL, if there is one. Purged files stay there for restores, but are not served."""
    freed_bytes: int | None = None
    """With `keep_archived`, the disk space freed on the leader."""


@dataclass(frozen=True, slots=True)
class RepairResult:
    """The result of repairing a corrupt segment."""

    segment: str
    """The file name of the repaired segment."""
    source: str
    """The node that supplied the copy."""
