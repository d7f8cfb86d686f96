"""A single-member Raft cluster on a log, without the rest of a node, for tests and benchmarks."""

import threading

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.options import ClusterOptions
from kingbus_node.demo.waiting import Timeout
from kingbus_node.store.log import Log

__all__ = ["start_single_member"]

_TIMEOUT = 60.0


def start_single_member(log: Log) -> Cluster:
    """Return a one-member cluster once it is leader and accepts proposals. The caller closes it, then the log."""
    ready = threading.Event()

    def lead(leader_term: LeaderTerm | None) -> None:
        if leader_term is not None:
            ready.set()

    cluster = Cluster(log, "alone", ClusterOptions(min_free_bytes=0))
    cluster.add_term_listener(lead)
    if not ready.wait(_TIMEOUT):
        cluster.close()
        raise Timeout(f"the cluster's only member did not become leader within {_TIMEOUT:g} s")
    return cluster
