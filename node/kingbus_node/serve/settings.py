"""Settings that the node passes to the supervisor, and the supervisor to its workers."""

import math
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.wire.compression import ALL_ALGORITHMS

if TYPE_CHECKING:  # slow to import
    from kingbus_node.config.schema import Config


@dataclass(frozen=True, slots=True)
class ServedRetention:
    """The age and total size up to which readers can get binlogs. As in a server's variables, 0 is no limit."""

    seconds: int = 0
    max_bytes: int = 0

    @classmethod
    def of(cls, config: Config) -> ServedRetention:
        if config.archive.url is not None:  # files that have left the disks are served from the archive
            return cls()
        limits = config.storage.retention
        return cls(math.ceil(limits.max_age or 0), limits.max_bytes or 0)


@dataclass(frozen=True, slots=True)
class ServeOptions:
    """Settings for serving replicas, derived from the node's configuration.

    port: 0 for any free port.
    version: the server version in the handshake; "auto" for the source's.
    tls_*: the configured certificate; without one, MySQL replicas are offered a generated one from keys_dir.
    max_connections: the total for all worker processes.
    read_lease: seconds without quorum contact after which serving stops; None if contact is not tracked.
    archive_cache: the directory for binlogs fetched from the archive; None without an archive.
    retention: as of the start; `ConnectionTable.retention` has later changes. None if the log is never purged.
    finite: the log will never grow, as in a restore; see `DumpSettings`.
    system_zone: only for a restore; see `DumpSettings`.
    tables: only for a restore: the filter of every user.
    """

    log_dir: Path
    keys_dir: Path
    users_file: Path
    host: str
    port: int
    workers: int
    server_id: int
    version: str = "auto"
    tls_certificate: Path | None = None
    tls_key: Path | None = None
    tls_ca: Path | None = None
    tls_require: bool = False
    compression_algorithms: tuple[str, ...] = ALL_ALGORITHMS
    max_connections: int = 1000
    max_query_connections: int = 100
    read_lease: float | None = None
    archive_cache: Path | None = None
    retention: ServedRetention | None = None
    finite: bool = False
    system_zone: str | None = None
    tables: TableFilter | None = None


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    """The settings that a worker starts with."""

    options: ServeOptions
    wake_fd: int
    progress_fd: int
    port: int
    started: float
    is_first: bool = False  # it logs what every worker would
