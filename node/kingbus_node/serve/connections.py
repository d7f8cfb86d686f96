"""The supervisor's table of client connections, their dump progress, and disconnected replicas.

It does no I/O and is updated from the workers' messages. Not thread-safe: the supervisor holds a lock.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus_node.serve.progress_table import ProgressTable
from kingbus_node.serve.sql.view import ConnectedReplica, Process
from kingbus_node.util.control import Json, Message, int_field, str_field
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
    semi_sync, acks: whether the replica acknowledges events, and how often it has on this connection.
    acked_file, acked_position: the last acknowledged position.
    once: the dump ends at the current end of the log (non-blocking).
    by_gtid: the replica uses GTID auto-positioning.
    error: the error that ended the dump, or ''.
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
    forgotten: bool = False
    current_index: int = 0
    """Like `index`, which is up to a second old, but read just now; 0 if unknown. For connected replicas only."""

    @property
    def identity(self) -> str:
        """The key that survives a reconnect: the replica's UUID, otherwise its server id, otherwise ''."""
        return identity_of(self.uuid, self.server_id)


def identity_of(uuid: str, server_id: int) -> str:
    """Return the key that identifies a replica across reconnects: its UUID, otherwise its server id, otherwise ''."""
    return uuid or (f"server-{server_id}" if server_id else "")


_MAX_DISCONNECTED: Final = 1000  # the most disconnected replicas to keep
_DISCONNECTED_TTL: Final = 30 * 86400.0  # seconds after which a disconnected replica is no longer listed
_MAX_GTID_TEXT: Final = 2048  # characters kept of a GTID set


@dataclass(slots=True)
class _Connection:
    id: int
    worker: int
    host: str
    port: int
    since: float
    user: str = ""
    database: str | None = None
    dump: Message | None = None
    progress: Message = field(default_factory=dict)


class ConnectionTable:
    """All client connections of a node. Workers are identified by their slot in the supervisor."""

    def __init__(self, first_id: int = 1) -> None:
        self._connections: dict[int, _Connection] = {}
        self._unauthenticated: dict[int, str] = {}  # host by unauthenticated connection, oldest first
        self._evicted: dict[int, str] = {}  # the same, for evicted connections that have not closed yet
        self._last_id = first_id - 1
        self.query_routes: dict[int, object] = {}
        """The `Route.destination` of each connection that has a pass-through connection to the source."""
        self.dump_errors: Counter[int] = Counter()
        """Errors that ended dumps, by number."""
        self.sent_bytes_ended = 0
        """Bytes sent by dumps that have ended."""
        self._disconnected: dict[str, ReplicaReport] = {}  # disconnected replicas by identity, most recent last

    def __len__(self) -> int:
        return len(self._connections)

    def open(self, worker: int, host: str, port: int) -> int:
        """Add a connection that is assigned to `worker`, and return its new 32-bit id."""
        while True:
            self._last_id = self._last_id % 0xFFFFFFFF + 1
            if self._last_id not in self._connections:
                break
        self._connections[self._last_id] = _Connection(self._last_id, worker, host, port, time.time())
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

    def worker_of(self, connection_id: int) -> int | None:
        """Return the worker that has the connection, or None if the id is unknown."""
        connection = self._connections.get(connection_id)
        return None if connection is None else connection.worker

    def user_of(self, connection_id: int) -> str:
        """Return the connection's user, or '' if it is unauthenticated or unknown."""
        connection = self._connections.get(connection_id)
        return "" if connection is None else connection.user

    def remove_worker(self, worker: int) -> None:
        for connection in [conn for conn in self._connections.values() if conn.worker == worker]:
            self._close(connection.id)

    def apply_message(self, worker: int, message: Message) -> None:
        """Apply a worker's message about one of its connections."""
        conn_id = int_field(message, "id")
        connection = self._connections.get(conn_id)
        if connection is None or connection.worker != worker:
            return
        match str_field(message, "op"):
            case "login":
                self._unauthenticated.pop(conn_id, None)
                connection.user = str_field(message, "user")
                connection.database = str_field(message, "database") or None
            case "dump":
                connection.dump = message
                connection.progress = {}
            case "progress":
                connection.progress |= message
            case "dump_ended":
                code = int_field(message, "code")
                if code:
                    self.dump_errors[code] += 1
                if connection.dump is None:
                    self.sent_bytes_ended += int_field(message, "sent")
                else:
                    self._end_dump(connection, connection.dump, int_field(message, "sent"), str_field(message, "error"))
                connection.dump = None
            case "query_closed":
                self.query_routes.pop(conn_id, None)
            case "closed":
                self._close(conn_id)

    def _close(self, conn_id: int) -> None:
        connection = self._connections.pop(conn_id)
        self._unauthenticated.pop(conn_id, None)
        self._evicted.pop(conn_id, None)
        self.query_routes.pop(conn_id, None)
        if connection.dump is not None:
            self._end_dump(connection, connection.dump, int_field(connection.progress, "sent"))

    def _end_dump(self, connection: _Connection, dump: Message, sent: int, error: str = "") -> None:
        self.sent_bytes_ended += sent
        report = _build_report(connection, dump, self._disconnected)
        self.record_disconnected(
            replace(report, sent_bytes=sent, last_seen=time.time(), error=error[: limits.ERROR_TEXT])
        )

    def record_disconnected(self, report: ReplicaReport) -> None:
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

    def merge_disconnected(self, replicas: Iterable[ReplicaReport]) -> None:
        """Merge records from a file or another node, except for replicas that are connected or were seen later."""
        connected = {report.identity for report in self.reports()}
        for report in replicas:
            known = self._disconnected.get(report.identity)
            if report.identity not in connected and (known is None or known.last_seen < report.last_seen):
                self.record_disconnected(report)

    def disconnected_replicas(self, *, forgotten: bool = False) -> list[ReplicaReport]:
        """Return the disconnected replicas, most recent last. With `forgotten`, include those hidden by `forget`."""
        connected, since = {report.identity for report in self.reports()}, time.time() - _DISCONNECTED_TTL
        recent = (
            report
            for report in self._disconnected.values()
            if report.identity not in connected and report.last_seen > since
        )
        return [report for report in recent if forgotten or not report.forgotten]

    def forget(self, identity: str) -> bool:
        """Hide a disconnected replica from the status, at an administrator's request. Return False if it is unknown."""
        known = next((report for report in self.disconnected_replicas() if report.identity == identity), None)
        if known is not None:
            self._disconnected[identity] = replace(known, forgotten=True, last_seen=time.time())
        return known is not None

    def sent_bytes(self) -> int:
        """Return the bytes sent by all dumps, including those that have ended."""
        streaming = (conn.progress for conn in self._connections.values() if conn.dump is not None)
        return self.sent_bytes_ended + sum(int_field(progress, "sent") for progress in streaming)

    def workers_with_replica(self, uuid: str, server_id: int, except_id: int) -> set[int]:
        """Return the workers that have a dump for this replica on a connection other than `except_id`."""
        workers: set[int] = set()
        for connection in self._connections.values():
            dump = connection.dump
            if dump is None or connection.id == except_id:
                continue
            other = str_field(dump, "uuid")
            if (uuid and other == uuid) or (
                not uuid and server_id and not other and int_field(dump, "server_id") == server_id
            ):
                workers.add(connection.worker)
        return workers

    def reports(self, progress: Sequence[ProgressTable] = ()) -> list[ReplicaReport]:
        """Return a report for each dump, oldest connection first. The `progress` tables give `current_index`."""
        return [
            _build_report(
                connection, connection.dump, self._disconnected, progress[connection.worker] if progress else None
            )
            for connection in self._connections.values()
            if connection.dump is not None
        ]

    def processes(self) -> list[Process]:
        """Return approximate SHOW PROCESSLIST rows for all connections. Only a connection's worker has the details."""
        now = time.time()
        return [
            Process(
                connection.id,
                connection.user or "unauthenticated user",
                f"{connection.host}:{connection.port}",
                connection.database,
                "Binlog Dump" if connection.dump is not None else "Sleep" if connection.user else "Connect",
                int(now - connection.since),
                "",
                None,
            )
            for connection in self._connections.values()
        ]


def _build_report(
    connection: _Connection,
    dump: Message,
    disconnected: Mapping[str, ReplicaReport],
    table: ProgressTable | None = None,
) -> ReplicaReport:
    progress = connection.progress
    previous = disconnected.get(identity_of(str_field(dump, "uuid"), int_field(dump, "server_id")))
    started, slot = dump.get("started"), dump.get("slot")
    return ReplicaReport(
        connection_id=connection.id,
        server_id=int_field(dump, "server_id"),
        uuid=str_field(dump, "uuid"),
        host=connection.host,
        port=connection.port,
        user=connection.user,
        version=str_field(dump, "version"),
        registered=bool(dump.get("registered")),
        report_host=str_field(dump, "report_host"),
        report_port=int_field(dump, "report_port"),
        file=str_field(progress, "file"),
        position=int_field(progress, "position"),
        index=int_field(progress, "index"),
        timestamp=int_field(progress, "timestamp"),
        gtid_sent=str_field(progress, "gtid_sent"),
        sent_bytes=int_field(progress, "sent"),
        semi_sync=bool(progress.get("semi_sync")),
        acks=int_field(progress, "acks"),
        acked_file=str_field(progress, "acked_file"),
        acked_position=int_field(progress, "acked_position"),
        once=bool(dump.get("once")),
        by_gtid=bool(dump.get("by_gtid", True)),
        started=float(started) if isinstance(started, int | float) else connection.since,
        sent_before=0 if previous is None else previous.sent_before + previous.sent_bytes,
        current_index=table[slot] if table is not None and isinstance(slot, int) else 0,
    )


def replica_to_json(replica: ConnectedReplica) -> Json:
    return [replica.connection_id, replica.server_id, replica.host, replica.port, replica.uuid]


def replica_from_json(value: Json) -> ConnectedReplica | None:
    """Decode the result of `replica_to_json`; None if it is malformed."""
    match value:
        case [int(conn_id), int(server_id), str(host), int(port), str(uuid)]:
            return ConnectedReplica(conn_id, server_id, host, port, uuid)
    return None


def process_to_json(process: Process) -> Json:
    return [
        process.connection_id,
        process.user,
        process.host,
        process.database,
        process.command,
        process.seconds,
        process.state,
        process.info,
    ]


def process_from_json(value: Json) -> Process | None:
    """Decode the result of `process_to_json`; None if it is malformed."""
    match value:
        case [int(conn_id), str(user), str(host), str() | None as database, str(command), int(seconds), str(state), _]:
            return Process(conn_id, user, host, database, command, seconds, state, None)
    return None
