"""The facts that ``source prepare`` needs about a cluster that is already running."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from kingbus_node.jobs.copies.cluster import ClusterView


@dataclass(frozen=True, slots=True)
class ClusterReader:
    """A reader of the cluster's binlog: a replica, or a tool such as Debezium."""

    id: str  # as in `kingbus replicas list`
    uuid: str  # every MySQL server sends its server_uuid; '' for none
    user: str
    host: str  # the IP address from which it has connected
    port: int | None  # on which it says that it listens
    is_connected: bool


@dataclass(frozen=True, slots=True)
class RunningCluster:
    view: ClusterView
    readers: Sequence[ClusterReader]  # also those that have disconnected
    silent: Sequence[str]  # the nodes that did not respond, whose readers are missing
    knows_rejoin: bool  # every node accepts source.failover.rejoin


class ClusterLookup(Protocol):
    """The way to the admin API."""

    @property
    def is_named(self) -> bool:
        """Whether the user has given its address."""

    def read(self) -> RunningCluster:
        """Raises OperationError."""
