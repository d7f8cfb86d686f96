"""Settings that the node passes to the supervisor, and the supervisor to its workers."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

from kingbus_node.wire.compression import ALL_ALGORITHMS


@dataclass(frozen=True, slots=True)
class ServeOptions:
    """Settings for serving replicas, derived from the node's configuration.

    port: 0 for any free port.
    version: the server version in the handshake; "auto" for the source's.
    tls_*: the configured certificate; without one, MySQL replicas are offered a generated one from keys_dir.
    max_connections: the total for all worker processes.
    read_lease: seconds without quorum contact after which serving stops; None if contact is not tracked.
    archive_cache: the directory for binlogs fetched from the archive; None without an archive.
    finite: the log will never grow, as in a restore; see `DumpSettings`.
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
    connect_timeout: float = 10.0
    idle_timeout: float = 28800.0
    write_timeout: float = 60.0
    read_lease: float | None = None
    archive_cache: Path | None = None
    finite: bool = False
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    log_format: Literal["text", "json"] = "text"


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    """The startup settings that the supervisor writes to a worker's standard input."""

    options: ServeOptions
    control_fd: int
    wake_fd: int
    port: int
    started: float
    progress_fd: int | None = None

    def encode(self) -> bytes:
        """Encode as JSON, which contains paths of secret files but no secrets."""
        return json.dumps(asdict(self), default=str).encode()

    @classmethod
    def decode(cls, data: bytes) -> WorkerSettings:
        value = json.loads(data)
        options = value["options"]
        for name in ("log_dir", "keys_dir", "users_file", "tls_certificate", "tls_key", "tls_ca", "archive_cache"):
            if options[name] is not None:
                options[name] = Path(options[name])
        options["compression_algorithms"] = tuple(options["compression_algorithms"])
        return cls(**{**value, "options": ServeOptions(**options)})
