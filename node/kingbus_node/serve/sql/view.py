"""The rows that SQL statements report about the log and the node, and their access to the rest of the node."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple, Protocol

from kingbus_node.serve.connection_info import SourceSession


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
    source_session: SourceSession | None = None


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


class KillOutcome(StrEnum):
    """The result of a KILL."""

    ENDED = "ended"
    UNKNOWN = "unknown"  # there is no such connection
    DENIED = "denied"  # it belongs to another user, or has not logged in yet


class SourceServices(Protocol):
    """Access to the source, for the statements of a pass-through session that the node answers."""

    def kill_target(self, named_id: int) -> int:
        """Return the node's id for the connection that a KILL names by either of its ids. Raises `MySQLError`."""

    def current_session(self, connection_id: int) -> SourceSession | None:
        """Return the session that a connection of the node has at the current source. Raises `MySQLError`."""

    def interrupt(self, session: SourceSession) -> None:
        """Interrupt a session's statement at the source, if this session's account may. Raises `MySQLError`."""

    def files_ahead(self) -> Sequence[LogFile]:
        """Return the files of which the log still lacks a part or all, with their full sizes. Raises `MySQLError`."""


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
