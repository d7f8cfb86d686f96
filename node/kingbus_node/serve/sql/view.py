"""The interfaces through which SQL statements read the state of the log and the node."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple, Protocol

from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.store.source_variables import SourceVariables


class LogFile(NamedTuple):
    """A row of SHOW BINARY LOGS. `size` is the end position, which clients use to measure lag and to stop reading.
    A copy of the file is shorter if the source skipped transactions that the log already had.
    """

    name: str
    size: int


class LogEvent(NamedTuple):
    """A row of SHOW BINLOG EVENTS."""

    file: str
    position: int
    type_name: str
    server_id: int
    end_position: int
    info: str


@dataclass(frozen=True, slots=True)
class ConnectedReplica:
    """A row of SHOW REPLICAS: a dump on any worker of this node."""

    connection_id: int
    server_id: int
    host: str
    port: int
    uuid: str


@dataclass(frozen=True, slots=True)
class Process:
    """A row of SHOW PROCESSLIST. `seconds`: the time in the current state."""

    connection_id: int
    user: str
    host: str
    database: str | None
    command: str
    seconds: int
    state: str
    info: str | None


def dump_command(*, by_gtid: bool, mariadb: bool) -> str:
    """Return the Command column of a dump."""
    return "Binlog Dump GTID" if by_gtid and not mariadb else "Binlog Dump"


DUMP_STATE: Final = {
    False: "Source has sent all binlog to replica; waiting for more updates",
    True: "Master has sent all binlog to slave; waiting for more updates",
}
"""The State column of a dump, by whether the flavor is MariaDB."""


@dataclass(frozen=True, slots=True)
class PurgeOutcome:
    """The result of PURGE BINARY LOGS."""

    oldest: str  # the first remaining file
    purged: int  # the number of files purged
    held: int  # the number of files kept only because they are being read
    readers: int = field(default=0, compare=False)  # the number of their readers, as far as known


class ServerView(Protocol):
    """The server that a node presents to its clients. All values are current. Thread-safe.

    version: the source's version, without prefixes.
    server_uuid: the cluster's own (MySQL only).
    server_id: the node's, from its configuration.
    checksum: @@binlog_checksum, CRC32 or NONE.
    row_metadata: the source's @@binlog_row_metadata, which decides whether events have column names.
    gtid_mode: the source's.
    source_variables: None until the log has them.
    compression_algorithms: @@protocol_compression_algorithms.
    clusters: the comma-separated ids of the Kingbus clusters that the data has passed through, this one first. A
    cluster that finds its own id there refuses to replicate from this node.
    """

    @property
    def mariadb(self) -> bool: ...
    @property
    def version(self) -> str: ...
    @property
    def server_uuid(self) -> str: ...
    @property
    def server_id(self) -> int: ...
    @property
    def port(self) -> int: ...
    @property
    def hostname(self) -> str: ...
    @property
    def checksum(self) -> str: ...
    @property
    def row_metadata(self) -> str: ...
    @property
    def gtid_mode(self) -> str: ...
    @property
    def source_variables(self) -> SourceVariables | None: ...
    @property
    def clusters(self) -> str: ...
    @property
    def tls_required(self) -> bool: ...
    @property
    def max_connections(self) -> int: ...
    @property
    def compression_algorithms(self) -> Sequence[str]: ...

    def uptime(self) -> int:
        """Return the seconds since the node began serving."""

    def executed(self) -> str:
        """Return the executed GTIDs: a GTID set for MySQL, a GTID position for MariaDB."""

    def binlog_state(self) -> str:
        """Return MariaDB's @@gtid_binlog_state."""

    def purged(self) -> str:
        """Return MySQL's @@gtid_purged."""

    def log_files(self) -> Iterable[LogFile]:
        """Return the retained binlog files, oldest first."""

    def current_file(self) -> LogFile | None:
        """Return the newest binlog file, up to its committed end."""

    def gtid_position_at(self, file: str, position: int) -> str | None:
        """Return MariaDB's BINLOG_GTID_POS for a file and position, or None (NULL) if there is no such position."""

    def events(self, file: str | None, position: int, tables: TableFilter | None = None) -> Iterable[LogEvent]:
        """Return the rows of SHOW BINLOG EVENTS from `position` of `file` (None for the oldest file)."""


class KillOutcome(StrEnum):
    """The result of a KILL."""

    ENDED = "ended"
    UNKNOWN = "unknown"  # there is no such connection
    DENIED = "denied"  # it belongs to another user, or has not logged in yet


class NodeServices(Protocol):
    """Access to the rest of the node: the connections of all workers, and the operations of the core process."""

    def replicas(self) -> Sequence[ConnectedReplica]: ...

    def processes(self) -> Sequence[Process]: ...

    def kill(self, connection_id: int, owner: str | None, *, query_only: bool) -> KillOutcome:
        """Kill a connection, or only its statement, if it belongs to `owner` (None for any user).
        Raises `MySQLError` on a timeout.
        """

    def purge(self, to_file: str | None, before: float | None) -> PurgeOutcome | None:
        """Purge binlogs up to a file or before a Unix time. Return None if there are none. Raises `MySQLError`."""

    def source_status(self) -> dict[str, str | int | None]:
        """Return the values for SHOW REPLICA STATUS, or {} for no row. Raises `MySQLError` if they are unavailable."""
