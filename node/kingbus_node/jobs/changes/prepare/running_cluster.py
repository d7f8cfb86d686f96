"""The facts that ``source prepare`` and ``candidates retire`` need about a cluster that is already running."""

from collections.abc import Sequence
from dataclasses import dataclass

from kingbus_node.api.client import AdminClient
from kingbus_node.api.replicas import Replica
from kingbus_node.jobs.copies.cluster import ClusterView, read_cluster


@dataclass(frozen=True, slots=True)
class RunningCluster:
    view: ClusterView
    readers: Sequence[Replica]  # also those that have disconnected
    silent: Sequence[str]  # the nodes that did not respond, whose readers are missing


def read_running_cluster(client: AdminClient) -> RunningCluster:
    """Raise OperationError or AdminError if the cluster cannot be asked."""
    view = read_cluster(client)
    status = client.status(disconnected=True)
    return RunningCluster(view, status.replicas, status.silent)
