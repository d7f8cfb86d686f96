"""A node whose volume is gone takes the log from the others, whichever it is."""

from __future__ import annotations

from e2e.helpers import Sandbox, kubectl
from kingbus_operator.planning.observed import dig


def lose_volume(stage: Sandbox, pod: str) -> None:
    """Deletes a pod of three and its volume under load, and waits until all is well again."""
    claim, pods = f"data-{pod}", set(stage.restarts())
    before, cluster = stage.get("pvc", claim), stage.status()["clusterId"]
    with stage.load():
        kubectl("delete", "pvc", claim, "-n", stage.namespace, "--wait=false")
        kubectl("delete", "pod", pod, "-n", stage.namespace)
        # Until the operator has looked, its status is still that of the pods that were there.
        stage.wait(lambda: len(set(stage.restarts()) - pods) == 1, "the pod to be made again")
        stage.wait_ready(3)
        stage.wait_settled(3)
    after = stage.get("pvc", claim)
    assert dig(after, "spec", "volumeName") != dig(before, "spec", "volumeName"), "it began with an empty volume"
    assert stage.status()["clusterId"] == cluster
    # A replica that begins from nothing at this very node gets everything.
    stage.replicas.clear()
    stage.add_replica(f"{pod}.{stage.name}-nodes")
    stage.assert_converges()


def test_a_lost_volume_is_filled_from_the_others(running: Sandbox) -> None:
    running.workload.everything()
    leader = running.wait_settled(3)
    (lost, *_) = [pod for pod in running.pod_names() if pod != leader]
    lose_volume(running, lost)


def test_the_volume_that_a_cluster_began_on_may_be_lost_when_it_has_grown(stage: Sandbox) -> None:
    """A node that begins with nothing where a cluster once began must not begin another one."""
    stage.apply(stage.manifest(replicas=1))
    stage.wait_settled(1)
    stage.add_replica()
    stage.workload.everything()
    stage.assert_converges()
    kubectl("scale", "blc", stage.name, "-n", stage.namespace, "--replicas=3")
    stage.wait_settled(3)

    lose_volume(stage, "orders-0")

    assert [stage.members(pod) for pod in stage.pod_names()] == [stage.pod_names()] * 3
