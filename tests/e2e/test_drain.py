"""`kubectl drain`: the PodDisruptionBudget keeps a quorum while the pods move to other nodes."""

import pytest

from e2e.helpers import KubectlError, Release, Sandbox, drained, kubectl
from kingbus_operator.planning.observed import dig


def test_drain_evicts_one_pod_at_a_time(running: Sandbox, release: Release) -> None:
    leader = running.wait_settled(3)
    node = running.node_of(leader)

    with running.load(), running.count_pods() as pods:
        with drained(node):
            assert all(dig(pod, "spec", "nodeName") != node for pod in running.pods())
            running.wait_settled(3)
            running.catch_up()
        running.wait_settled(3)

    assert pods.fewest >= 2, "one pod at a time"
    running.wait(lambda: running.allowed_disruptions() == 1, "the budget to be whole again")
    release.scale(2)


def test_an_eviction_that_would_cost_the_quorum_is_refused(running: Sandbox) -> None:
    """While one pod cannot be scheduled, no other may be evicted."""
    leader = running.wait_settled(3)
    away, other = [pod for pod in running.pod_names() if pod != leader]
    nodes = [str(name) for name in kubectl("get", "nodes", "-o", "jsonpath={.items[*].metadata.name}").split()]
    kubectl("cordon", *nodes)
    try:
        kubectl("delete", "pod", away, "-n", running.namespace)
        running.wait(lambda: running.allowed_disruptions() == 0, "the budget to be spent")

        for name in (other, leader):
            with pytest.raises(KubectlError, match="disruption budget"):
                running.evict(name)

        running.assert_converges()
    finally:
        kubectl("uncordon", *nodes)
    running.wait_settled(3)
    running.wait(lambda: running.allowed_disruptions() == 1, "the budget to be whole again")
    running.evict(other)
    running.wait_settled(3)
    running.assert_converges()
