"""Checks against the cluster id that a node is assigned. On Kubernetes, the operator assigns it to each pod.

A volume may belong to another cluster: swapped, restored or left over. A node on it could elect itself, serve that
cluster's data, and send the source acknowledgements that its own cluster does not back. A volume may also be empty, and
an administrator may bootstrap on it while the real volumes are only unavailable. The node refuses both by itself, even
while the operator is down.

``ClusterOptions.own_cluster`` is the assigned id: empty until there is one, and None without an operator.
"""

from collections.abc import Iterable

from kingbus_node.raft.errors import ChangeRefusedError
from kingbus_node.raft.incarnation import descends_from

_SEE = "see the Degraded condition of its BinlogCluster for what to do"


def cluster_mismatch(cluster: str, assigned: str | None) -> str | None:
    """Return why a node with the data of `cluster` may neither lead nor serve, or None if it may."""
    if not assigned or not cluster or descends_from(cluster, assigned):
        return None
    return f"this data directory belongs to cluster {cluster}, but this node is assigned to cluster {assigned}"


def check_bootstrap(cluster: str | None, assigned: str | None) -> None:
    """Raise ChangeRefusedError if the operator does not let this node bootstrap `cluster`; None stands for any id."""
    if assigned is None or (cluster is not None and cluster_mismatch(cluster, assigned) is None):
        return
    reason = (
        f"is assigned to cluster {assigned}, and waits for its log"
        if assigned
        else "gets its cluster from the operator"
    )
    raise ChangeRefusedError(f"cannot bootstrap: this node {reason}; {_SEE}")


def is_copy(address: str, members: Iterable[str]) -> bool:
    """Return whether the volume of the pod at `address` was copied from another namespace or BinlogCluster.

    It was if none of its `members` is in this pod's Service. They may all be healthy; that does not concern this pod.
    """
    services = {_service(member) for member in members}
    return bool(services) and _service(address) not in services


def is_successor(cluster: str) -> bool:
    """Return whether `cluster` was bootstrapped from another cluster's log: see ``incarnation.successor_id``."""
    return "." in cluster


def _service(address: str) -> str:
    """Return the Kubernetes Service's part of a pod's address, such as ``orders-nodes.shop.svc``."""
    return address.rpartition(":")[0].partition(".")[2]


def waiting_message(assigned: str) -> str:
    """Return the status message of an operator-managed node with a new data directory."""
    adder = f"cluster {assigned}" if assigned else "the operator"
    return f"this data directory is new: waiting for {adder} to add this node"
