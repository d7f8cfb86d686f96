"""The calls between the core and a serve process (`util.control`). A worker also calls the `ConnectionTable`."""

import socket
from typing import TYPE_CHECKING, Literal, Protocol

from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.serve.sql.view import KillOutcome, PurgeOutcome
from kingbus_node.util.audit import AuditEntry

if TYPE_CHECKING:  # slow to import
    from kingbus_node.serve.passthrough.route import Route

SourceQuery = Literal["level", "untold"]
"""By their names in the peer protocol: the log index at which the log has everything that the source has now, and the
one by which it lists all GTIDs that the source counts as executed but never logged."""


class WorkerCommands(Protocol):
    """A serve process. Its main thread runs these methods, so they must not block."""

    def accept(self, conn_id: int, host: str, port: int, sock: socket.socket | None) -> None:
        """Serve a new connection. `sock` is None if the process had no free descriptor."""

    def evict(self, uuid: str, server_id: int) -> None:
        """End the dumps of a replica that has reconnected to another worker."""

    def kill(self, conn_id: int, owner: str | None, *, query_only: bool) -> KillOutcome:
        """End a connection of this process, or its statement; see `view.NodeServices.kill`."""

    def leave_source(self, conn_id: int) -> None:
        """Make a pass-through session give up its connection to a fenced or former source."""


class Dispatcher(Protocol):
    """The supervisor, which sees all workers. Its methods must not block."""

    def kill(self, conn_id: int, owner: str | None, *, query_only: bool) -> KillOutcome:
        """End a connection of any worker, or its statement; see `view.NodeServices.kill`."""

    def dump_started(self, report: ReplicaReport, cell: int | None) -> None:
        """Record a dump, which has `cell` in its `ProgressTable`, and end the replica's dumps in other workers."""

    def admit_query(self, conn_id: int) -> Route:
        """Admit a connection to query pass-through, and return its route. Raises `UnavailableError`, or at the limit
        a `CallError` with the code ER_CON_COUNT_ERROR.
        """


class Backend(Protocol):
    """The cluster behind the served log. Its methods may block, and the client sees their errors."""

    def source_status(self) -> dict[str, str | int | None]:
        """Return the row of SHOW REPLICA STATUS, or {} for none; see `admin.status.replica_status`."""

    def purge(self, to_file: str | None, before: float | None, entry: AuditEntry | None, /) -> PurgeOutcome | None:
        """Run PURGE BINARY LOGS TO a file or BEFORE a Unix time. A `CallError`'s code is a MySQL error number."""

    def ask_source(self, query: SourceQuery, seconds: float, /) -> int | None:
        """Return the log index that answers `query`, or None if the source did not answer in time."""

    def query_route(self) -> Route:
        """Return how pass-through queries reach the source. Raises `UnavailableError`, and does not block."""


class Storage(Protocol):
    """The owner of the served log, which provides the entries that a worker cannot read."""

    def wait_repaired(self, entry: int, seconds: float, /) -> bool:
        """Wait for a corrupt log entry to be repaired, and return whether it was."""

    def fetch(self, index: int, seconds: float) -> None:
        """Download an entry's binlogs to `ServeOptions.archive_cache`. Raises `RetryLaterError`."""
