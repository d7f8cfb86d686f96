"""The `Node` protocol, which supplies the responses of the admin API, and the counters behind the metrics."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from kingbus_node.admin.bodies import BootstrapRequest
from kingbus_node.api.binlogs import (
    Binlog,
    BinlogPosition,
    RepairResult,
)
from kingbus_node.api.cluster import (
    BootstrapResult,
    ConfigStatus,
    Health,
    Status,
)
from kingbus_node.api.replicas import Replica
from kingbus_node.serve.latency import LatencyHistogram
from kingbus_node.store.entry import Json


@dataclass(frozen=True, slots=True)
class Counters:
    """Totals since the node started, which appear only in metrics."""

    leader_changes: int = 0
    source_events: int = 0
    source_bytes: int = 0
    source_transactions: int = 0
    source_reconnects: int = 0
    semisync_acks: int = 0
    clock_ahead: float | None = None
    """Seconds by which this machine's clock is ahead of the source's; None if unknown."""
    sent_bytes: int = 0
    saved_bytes: int = 0
    replica_errors: Mapping[int, int] = field(default_factory=dict)
    """Errors sent to replicas, by MySQL error number."""
    send_latency: LatencyHistogram = field(default_factory=LatencyHistogram)
    """Time from the source's commit until it was sent to the replicas that had caught up."""


class Node(Protocol):
    """The admin API's interface to a node. Every method may be called from any thread."""

    def status(self) -> Status:
        """Return this node's view of the cluster, with only its own replicas."""

    def unready_reasons(self) -> Iterable[str]:
        """Yield why this node cannot serve replicas; nothing if it is ready."""

    def counters(self) -> Counters: ...

    def binlogs(self) -> Sequence[Binlog]: ...

    def binlog(self, name: str, position: int) -> Iterator[bytes]:
        """Return a file's header, then its committed events from `position` on, in chunks. Raises ``CommandRejected``
        before
        the first chunk: 404 for an unknown file, 400 if no event starts at `position`.
        """

    def errant_file(self, file_id: str) -> Iterator[bytes]:
        """Return a file of `Status.saved_errant` in chunks. Raises ``CommandRejected`` before the first chunk."""

    def find(self, timestamp: float | None, gtid: str | None) -> BinlogPosition:
        """Return the first transaction at or after Unix time `timestamp`, or else with this GTID. Raises
        ``CommandRejected``.
        """

    @property
    def log_directory(self) -> Path:
        """The directory of the log, for other processes to read."""

    def stale_reason(self) -> str | None:
        """Return why this node's data may be out of date, or None if it is caught up with a quorum. Does not block."""

    def find_primary(self, servers: Sequence[str]) -> tuple[str | None, int] | None:
        """Return which of `servers` to write to, if any, and as of which log entry. None if this node cannot know."""

    def is_primary(self, server: str) -> bool:
        """Return whether applications should write to this server. Return False if this node cannot know."""

    def leader_health(self) -> Health | None:
        """Fetch the leader's health over the Raft connection. Return None if it does not respond within seconds."""

    def disconnected_replicas(self) -> Sequence[Replica]:
        """Return the replicas that were connected to this node and are now disconnected."""

    def kill_replica(self, replica_id: str) -> bool:
        """Close a replica's connections. Return False if no connected replica has this ID."""

    def forget_replica(self, replica_id: str) -> bool:
        """Forget a disconnected replica. Return False if none has this ID."""

    def report_corruption(self, corruptions: Sequence[Mapping[str, Json]]) -> None:
        """Report the corruption that a verification found, as `store.verify.Corruption` in JSON form."""

    def bootstrap_from_archive(self, request: BootstrapRequest, wait: float | None = None) -> BootstrapResult:
        """Bootstrap an empty node from the archive, or return the progress after `wait` s. Raises
        ``CommandRejected``.
        """

    def reload(self) -> ConfigStatus:
        """Put this node's configuration and users files into effect now. Raises ``CommandRejected``."""

    def repair(self, segment: str) -> RepairResult:
        """Repair the segment file of this name with a copy from another member. Raises ``CommandRejected``."""
