"""The state of the log as SQL statements and the handshake report it."""

import socket
import time
from collections.abc import Callable, Iterator

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.binlog.filtering.transactions import Options, Rewriter, rewriter_for
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.serve.settings import ServedRetention, ServeOptions
from kingbus_node.serve.sql.logevents import position_at, read_events
from kingbus_node.serve.sql.view import LogEvent, LogFile
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.cluster_role import ClusterRole
from kingbus_node.store.errors import NoEventError, PositionPastEndError, StoreError
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.reader import LogReader
from kingbus_node.store.source_variables import SourceVariables, ignores_case, stored_variables
from kingbus_node.wire.errors import ErrorCode, MySQLError, error

CLUSTERS = "kingbus_clusters"
"""The system variable that reports `cluster_chain`, and the user variable in which a client echoes that value."""
_UNKNOWN_VERSION = {False: "8.0.0-kingbus", True: "10.11.0-MariaDB-kingbus"}


def cluster_chain(metadata: Metadata) -> str:
    """Return the comma-separated ids of the Kingbus clusters that the data has passed through, this one first."""
    return ",".join(filter(None, (metadata.cluster_uuid, metadata.source.clusters)))


class LogView:
    """The server that a node presents to its clients. All values are current. Thread-safe."""

    def __init__(
        self,
        reader: LogReader,
        options: ServeOptions,
        *,
        port: int,
        started: float,
        retention: Callable[[], ServedRetention] = ServedRetention,
    ) -> None:
        """`port` is the one that was bound. `started` is the ``time.monotonic()`` value from which uptime counts."""
        self._reader = reader
        self._version = options.version
        self.server_id = options.server_id
        self.port = port
        self.hostname = socket.gethostname()
        self.tls_required = options.tls_require
        self.compression_algorithms = options.compression_algorithms
        self.max_connections = options.max_connections
        self.retention = retention
        self._started = started

    def unready_reason(self) -> str | None:
        """Return why replicas cannot be served yet, or None if they can."""
        state = self._reader.state()
        if state.flavor is None or not state.metadata.source.version:
            return "no source has been reached yet"
        if state.flavor is Flavor.MYSQL and not self.server_uuid:
            return "the cluster has no server_uuid yet"
        return None

    @property
    def mariadb(self) -> bool:
        return self._reader.state().flavor is Flavor.MARIADB

    @property
    def version(self) -> str:
        """The configured version or, for "auto", the source's, without prefixes."""
        if self._version != "auto":
            return self._version
        return self._reader.metadata().source.version or _UNKNOWN_VERSION[self.mariadb]

    @property
    def server_uuid(self) -> str:
        """The cluster's own (MySQL only)."""
        return self._reader.metadata().cluster_uuid

    @property
    def checksum(self) -> str:
        """@@binlog_checksum: CRC32 or NONE."""
        return self._reader.metadata().source.checksum.upper() or "CRC32"

    @property
    def row_metadata(self) -> str:
        """The source's @@binlog_row_metadata, which decides whether events have column names."""
        return self._reader.metadata().source.row_metadata or ("NO_LOG" if self.mariadb else "MINIMAL")

    @property
    def gtid_mode(self) -> str:
        return self._reader.metadata().gtid_mode

    @property
    def source_variables(self) -> SourceVariables | None:
        """None until the log has them."""
        return stored_variables(self._reader.metadata())

    @property
    def clusters(self) -> str:
        """The `cluster_chain`. A cluster that finds its own id there refuses to replicate from this node."""
        return cluster_chain(self._reader.metadata())

    @property
    def role(self) -> str:
        """The `ClusterRole`, from which a standby learns that this cluster has handed over."""
        contact = self._reader.quorum_contact  # first, so that the metadata is at least as new
        age = time.monotonic() - contact / 1e9 if contact else None
        return ClusterRole.of(self._reader.metadata(), age).to_text()

    def uptime(self) -> int:
        return int(time.monotonic() - self._started)

    def executed(self) -> str:
        """Return the executed GTIDs: a GTID set for MySQL, a GTID position for MariaDB."""
        return _as_variable(self._reader.state().executed)

    def binlog_state(self) -> str:
        """Return MariaDB's @@gtid_binlog_state."""
        executed = self._reader.state().executed
        return "" if executed is None else executed.to_json()

    def purged(self) -> str:
        """Return MySQL's @@gtid_purged."""
        return _as_variable(self._reader.purged())

    def log_files(self) -> Iterator[LogFile]:
        """Return the retained binlog files, oldest first."""
        return (LogFile(file.name, file.end_pos) for file in self._reader.files())

    def has_file(self, name: str) -> bool:
        return self._reader.file_by_name(name) is not None

    def current_file(self) -> LogFile | None:
        """Return the newest binlog file, up to its committed end."""
        file = self._reader.current_file()
        return None if file is None else LogFile(file.name, file.end_pos)

    def gtid_position_at(self, file: str, position: int) -> str | None:
        """Return MariaDB's BINLOG_GTID_POS for a file and position, or None (NULL) if there is no such position."""
        info = self._reader.file_by_name(file)
        if info is None:
            return None
        try:
            return str(position_at(self._reader, info, position))
        except PositionPastEndError, NoEventError:
            return None

    def events(self, file: str | None, position: int, tables: TableFilter | None = None) -> Iterator[LogEvent]:
        """Return the rows of SHOW BINLOG EVENTS from `position` of `file` (None for the oldest file)."""
        position = max(position, 4)
        info = self._reader.oldest_file() if file is None else self._reader.file_by_name(file)
        if info is None:
            if file is None:
                return iter(())
            raise _events_error("Could not find target log")
        if tables is None:
            return self._events(info, position, None)
        ignore_case = ignores_case(self._reader.metadata())
        if ignore_case is None:
            raise _events_error("the cluster has not read the source's lower_case_table_names yet")
        flavor = Flavor.MARIADB if self.mariadb else Flavor.MYSQL
        return self._events(info, position, rewriter_for(Options(flavor, tables, ignore_case)))

    def _events(self, info: FileInfo, position: int, rewriter: Rewriter | None) -> Iterator[LogEvent]:
        """Yield the events. MySQL accepts any position and finds the next event; MariaDB needs an event's start."""
        try:
            yield from read_events(self._reader, info, position, lenient=not self.mariadb, rewriter=rewriter)
        except PositionPastEndError:
            if self.mariadb:
                raise _events_error(
                    f"Invalid pos specified. Requested from pos:{position} is greater than actual file "
                    f"size:{info.end_pos}"
                ) from None
        except NoEventError:
            raise _events_error("Wrong offset or I/O error") from None
        except StoreError as exc:
            raise _events_error(str(exc)) from exc


def _events_error(reason: str) -> MySQLError:
    """Return ER_ERROR_WHEN_EXECUTING_COMMAND in MySQL's wording."""
    return error(ErrorCode.ERROR_WHEN_EXECUTING_COMMAND, f"Error when executing command SHOW BINLOG EVENTS: {reason}")


def _as_variable(gtids: ExecutedSet | None) -> str:
    """Format GTIDs as a server's variables show them: MySQL breaks the line after each UUID."""
    return gtids.format(",\n") if isinstance(gtids, GtidSet) else str(gtids or "")
