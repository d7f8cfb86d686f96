"""The supervisor's table of client connections, their dump progress, and disconnected replicas.

It does no I/O. The workers update it through `util.control`.
"""

import threading
import time
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.cluster.filtered_replicas import bounded
from kingbus_node.serve.connection_info import SourceSession
from kingbus_node.serve.latency import LatencyHistogram
from kingbus_node.serve.progress_table import ProgressTable
from kingbus_node.serve.settings import ServedRetention
from kingbus_node.serve.sql.view import DUMP_STATE, ConnectedReplica, Process, dump_command
from kingbus_node.util.eviction import choose_eviction
from kingbus_node.wire import limits


@dataclass(frozen=True, slots=True)
class ReplicaReport:
    """The state of a binlog dump, for status and metrics.

    started, last_seen: when the dump began and ended, in Unix seconds; last_seen is 0 while connected.
    server_id, uuid: of the replica; uuid is '' if it sent none.
    host, version: the client's address and library version.
    report_host, report_port: as registered by the replica, otherwise '' and 0.
    file, position, index, timestamp: of the last event sent; timestamp is in Unix seconds, 0 if unknown.
    gtid_sent: the GTIDs that the replica has; a long set is truncated.
    sent_bytes, sent_before: bytes sent on this connection, and on earlier ones with the same `identity`.
    tables: the user's table filter when the dump began, or '' without one; a long filter is truncated.
    saved_bytes, saved_before: bytes that the filter kept from being sent, counted like those that were sent.
    semi_sync, acks: whether the replica acknowledges events, and how often it has on this connection.
    acked_file, acked_position: the last acknowledged position.
    once: the dump ends at the current end of the log (non-blocking).
    by_gtid: the replica uses GTID auto-positioning.
    error, needs_purged: the error that ended the dump, or '', and whether it was for purged binlogs.
    old_password: the client has logged in with a password that is no longer its user's current one.
    stale_login: the `StaleLogin` for which the client would be refused if it reconnected, or ''.
    forgotten: an administrator removed the replica at last_seen. The record stays so that other nodes learn of it.
    """

    connection_id: int
    server_id: int
    uuid: str
    host: str
    port: int
    user: str
    version: str
    registered: bool
    report_host: str
    report_port: int
    file: str
    position: int
    index: int
    timestamp: int
    gtid_sent: str
    sent_bytes: int
    started: float
    sent_before: int = 0
    semi_sync: bool = False
    acks: int = 0
    acked_file: str = ""
    acked_position: int = 0
    once: bool = False
    by_gtid: bool = True
    last_seen: float = 0.0
    error: str = ""
    needs_purged: bool = False
    forgotten: bool = False
    current_index: int = 0
    """Like `index`, which is up to a second old, but read just now; 0 if unknown. For connected replicas only."""
    tables: str = ""
    saved_bytes: int = 0
    saved_before: int = 0
    old_password: bool = False
    stale_login: str = ""

    @property
    def identity(self) -> str:
        """The key that survives a reconnect: the replica's UUID, otherwise its server id, otherwise ''."""
        return self.uuid or (f"server-{self.server_id}" if self.server_id else "")

    @property
    def may_be_server(self) -> bool:
        """Whether the dump may be a server's: those have an identity, and wait for more events."""
        return 0 < len(self.identity) <= _UUID_LENGTH and not self.once

    @property
    def is_filtered_replica(self) -> bool:
        return bool(self.tables) and self.may_be_server


_MAX_DISCONNECTED: Final = 1000  # the most disconnected replicas to keep
_DISCONNECTED_TTL: Final = 30 * 86400.0  # seconds after which a disconnected replica is no longer listed
_UUID_LENGTH: Final = 36
_MAX_GTID_TEXT: Final = 2048  # characters kept of a GTID set


@dataclass(slots=True)
class Connection:
    id: int
    worker: int
    host: str
    port: int
    since: float
    user: str = ""  # '' until it has logged in
    database: str | None = None
    source_session: SourceSession | None = None
    dump: ReplicaReport | None = None
    cell: int | None = None  # the dump's slot in its worker's `ProgressTable`

    def command(self, mariadb: bool) -> str:
        if self.dump is not None:
            return dump_command(by_gtid=self.dump.by_gtid, mariadb=mariadb)
        return "Sleep" if self.user else "Connect"


class ConnectionTable:
    """All client connections of a node. Workers are identified by their slot in the supervisor. Thread-safe."""

    def __init__(self, first_id: int = 1) -> None:
        self.lock = threading.RLock()
        self.progress: list[ProgressTable] = []  # by worker
        self.query_routes: dict[int, object] = {}
        """The `Route.destination` of each connection that has a pass-through connection to the source."""
        self.dump_errors: Counter[int] = Counter()
        """Errors that ended dumps, by number. It is replaced, never changed, so readers need no lock."""
        self.send_latency = LatencyHistogram()
        """The times from a commit until it was sent to all caught-up replicas; a second old, and replaced likewise."""
        self._connections: dict[int, Connection] = {}
        self._unauthenticated: dict[int, str] = {}  # host by unauthenticated connection, oldest first
        self._evicted: dict[int, str] = {}  # the same, for evicted connections that have not closed yet
        self._last_id = first_id - 1
        self._retention: ServedRetention | None = None
        self._sent_bytes_ended = 0  # by dumps that have ended
        self._saved_bytes_ended = 0
        self._disconnected: dict[str, ReplicaReport] = {}  # disconnected replicas by identity, most recent last
        self._filtered: dict[str, str] = {}  # the user of each filtered replica since `take_filtered`, by identity

    def __len__(self) -> int:
        return len(self._connections)

    def get(self, conn_id: int) -> Connection | None:
        return self._connections.get(conn_id)

    # -- for the supervisor, which holds `lock`

    def open(self, worker: int, host: str, port: int) -> int:
        """Add a connection that is assigned to `worker`, and return its new 32-bit id."""
        while True:
            self._last_id = self._last_id % 0xFFFFFFFF + 1
            if self._last_id not in self._connections:
                break
        self._connections[self._last_id] = Connection(self._last_id, worker, host, port, time.time())
        self._unauthenticated[self._last_id] = host
        return self._last_id

    def choose_eviction(self, host: str, limit: int) -> int | None:
        """Choose the connection to evict for a new one from `host` at the limit `limit`; None to reject the new one.

        Evict the oldest unauthenticated connection of the address that has the most, so that a flood displaces itself.
        Evicted connections take time to close, so up to `limit` extra ones are admitted. The last quarter of those is
        kept for other addresses: no address may have more unauthenticated connections than twice the free slots.
        """
        free = 2 * limit - len(self._connections)
        floods = (
            free < limit // 4 and [*self._unauthenticated.values(), *self._evicted.values()].count(host) >= 2 * free
        )
        if not self._unauthenticated or free <= 0 or floods:
            return None
        conn_id = choose_eviction(self._unauthenticated)
        self._evicted[conn_id] = self._unauthenticated.pop(conn_id)
        return conn_id

    def least_loaded_worker(self, workers: Iterable[int]) -> int:
        """Return the worker with the fewest dumps, and among those the fewest connections."""
        dumps: Counter[int] = Counter()
        connections: Counter[int] = Counter()
        for connection in self._connections.values():
            connections[connection.worker] += 1
            dumps[connection.worker] += connection.dump is not None
        return min(workers, key=lambda worker: (dumps[worker], connections[worker], worker))

    def remove_worker(self, worker: int) -> None:
        for connection in [conn for conn in self._connections.values() if conn.worker == worker]:
            self.close(connection.id)

    def start_dump(self, report: ReplicaReport, cell: int | None) -> set[int]:
        """Record a dump. Return the other workers that have a dump of the same replica."""
        connection = self._connections[report.connection_id]
        connection.dump = report
        connection.cell = cell
        if report.is_filtered_replica:
            self._filtered = bounded(self._filtered | {report.identity: report.user})
        return {
            other.worker
            for other in self._connections.values()
            if other.dump is not None and other.dump.identity == report.identity != ""
        } - {connection.worker}

    # -- for a worker, about its open connections

    def log_in(
        self, conn_id: int, user: str, database: str | None, source_session: SourceSession | None = None
    ) -> None:
        with self.lock:
            self._unauthenticated.pop(conn_id, None)
            connection = self._connections[conn_id]
            connection.user, connection.database = user, database or None
            connection.source_session = source_session

    def update_dump(self, report: ReplicaReport) -> None:
        """Record a dump's progress, unless it has ended meanwhile. Without a GTID set, the last one is kept."""
        with self.lock:
            connection = self._connections.get(report.connection_id)
            if connection is not None and (old := connection.dump) is not None and old.started == report.started:
                saved = max(report.saved_bytes, old.saved_bytes)  # a periodic report may arrive after the final one
                connection.dump = replace(report, gtid_sent=report.gtid_sent or old.gtid_sent, saved_bytes=saved)

    def end_dump(self, conn_id: int, sent: int, code: int = 0, error: str = "", needs_purged: bool = False) -> None:
        """Record the end of a dump, or the refusal to start one. `error` is a message that concerns the replica."""
        with self.lock:
            connection = self._connections[conn_id]
            self._sent_bytes_ended += sent
            if code:
                self.dump_errors = self.dump_errors + Counter([code])
            if connection.dump is not None:
                report = self._complete(connection, connection.dump)
                connection.dump = None
                self._saved_bytes_ended += report.saved_bytes
                report = replace(report, error=error[: limits.ERROR_TEXT], needs_purged=needs_purged)
                self._record(replace(report, sent_bytes=sent, current_index=0, last_seen=time.time()))

    def end_query(self, conn_id: int) -> None:
        """Free a connection's place in `query_routes`."""
        with self.lock:
            self.query_routes.pop(conn_id, None)

    def add_latency(self, samples: LatencyHistogram) -> None:
        with self.lock:
            self.send_latency += samples

    def close(self, conn_id: int) -> None:
        with self.lock:
            if (connection := self.get(conn_id)) is not None and connection.dump is not None:
                self.end_dump(conn_id, connection.dump.sent_bytes)
            for table in (self._connections, self._unauthenticated, self._evicted, self.query_routes):
                table.pop(conn_id, None)

    def registered_replicas(self) -> list[ConnectedReplica]:
        """Return the rows of SHOW REPLICAS."""
        return [
            ConnectedReplica(one.connection_id, one.server_id, one.report_host, one.report_port, one.uuid)
            for one in self.replicas()
            if one.registered
        ]

    def processes(self, mariadb: bool) -> list[Process]:
        """Return approximate SHOW PROCESSLIST rows for all connections. Only a connection's worker has the details."""
        now = time.time()
        return [
            Process(
                connection.id,
                connection.user or "unauthenticated user",
                f"{connection.host}:{connection.port}",
                connection.database,
                connection.command(mariadb),
                int(now - connection.since),
                "" if connection.dump is None else DUMP_STATE[mariadb],
                None,
                connection.source_session,
            )
            for connection in self._connections.copy().values()
        ]

    def retention(self) -> ServedRetention | None:
        """Return the retention that SQL variables report, or None if it is still `ServeOptions.retention`."""
        return self._retention

    # -- for the rest of the node

    def set_retention(self, retention: ServedRetention) -> None:
        self._retention = retention

    def replicas(self) -> list[ReplicaReport]:
        """Return a report for each dump, oldest connection first. All but `current_index` is up to a second old."""
        with self.lock:
            return [self._complete(one, one.dump) for one in self._connections.values() if one.dump is not None]

    def sent_bytes(self) -> int:
        """Return the bytes sent by all dumps, including those that have ended."""
        with self.lock:
            return self._sent_bytes_ended + sum(report.sent_bytes for report in self._dumps())

    def saved_bytes(self) -> int:
        """Return the bytes that table filters kept from all dumps, including those that have ended."""
        with self.lock:
            return self._saved_bytes_ended + sum(report.saved_bytes for report in self._dumps())

    def disconnected_replicas(self, *, forgotten: bool = False) -> list[ReplicaReport]:
        """Return the disconnected replicas, most recent last. With `forgotten`, include those hidden by `forget`."""
        with self.lock:
            connected = {report.identity for report in self._dumps()}
            since = time.time() - _DISCONNECTED_TTL
            return [
                report
                for report in self._disconnected.values()
                if report.identity not in connected and report.last_seen > since and (forgotten or not report.forgotten)
            ]

    def merge_disconnected(self, replicas: Iterable[ReplicaReport]) -> None:
        """Merge records from a file or another node, except for replicas that are connected or were seen later."""
        with self.lock:
            connected = {report.identity for report in self._dumps()}
            for report in replicas:
                known = self._disconnected.get(report.identity)
                if report.identity not in connected and (known is None or known.last_seen < report.last_seen):
                    self._record(report)

    def take_filtered(self, connected: bool) -> dict[str, str]:
        """Return the user of each filtered replica that has connected since the last call, by identity. With
        `connected`, include those that still are.
        """
        with self.lock:
            started, self._filtered = self._filtered, {}
            dumps = self._dumps() if connected else ()
            return {report.identity: report.user for report in dumps if report.is_filtered_replica} | started

    def stale_logins(self) -> dict[str, str]:
        """Return the `stale_login` of each connected replica that has one, by identity."""
        with self.lock:
            return {one.identity: one.stale_login for one in self._dumps() if one.stale_login and one.may_be_server}

    def forget(self, identity: str) -> bool:
        """Hide a disconnected replica from the status, at an administrator's request. Return False if it is unknown."""
        with self.lock:
            known = next((report for report in self.disconnected_replicas() if report.identity == identity), None)
            if known is not None:
                self._disconnected[identity] = replace(known, forgotten=True, last_seen=time.time())
            return known is not None

    def _dumps(self) -> list[ReplicaReport]:
        return [connection.dump for connection in self._connections.values() if connection.dump is not None]

    def _complete(self, connection: Connection, report: ReplicaReport) -> ReplicaReport:
        """Add to a worker's report what only the core process knows."""
        previous = self._disconnected.get(report.identity)
        return replace(
            report,
            sent_before=0 if previous is None else previous.sent_before + previous.sent_bytes,
            saved_before=0 if previous is None else previous.saved_before + previous.saved_bytes,
            current_index=0 if connection.cell is None else self.progress[connection.worker][connection.cell],
        )

    def _record(self, report: ReplicaReport) -> None:
        """Record a replica that disconnected or was rejected. Ignore anonymous and non-blocking readers.

        If the table is full, drop the oldest record of the address that has the most, so that a client that keeps
        changing its identity displaces only its own records.
        """
        if not report.identity or report.once:
            return
        previous = self._disconnected.pop(report.identity, None)
        if not report.file and previous is not None and not report.error:  # nothing was sent this time
            report = replace(
                report,
                file=previous.file,
                position=previous.position,
                index=previous.index,
                timestamp=previous.timestamp,
                gtid_sent=previous.gtid_sent,
            )
        self._disconnected[report.identity] = replace(report, gtid_sent=report.gtid_sent[:_MAX_GTID_TEXT])
        if len(self._disconnected) > _MAX_DISCONNECTED:
            del self._disconnected[
                choose_eviction({identity: old.host for identity, old in self._disconnected.items()})
            ]
