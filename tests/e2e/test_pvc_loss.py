"""Any node that loses its volume copies the log from the others."""

from e2e.helpers import Sandbox, kubectl
from kingbus_operator.planning.observed import dig


def lose_volume(stage: Sandbox, pod: str) -> None:
    """Delete one of three pods and its volume under load, and wait for the cluster to recover."""
    claim, pods = f"data-{pod}", set(stage.restarts())
    before, cluster = stage.get("pvc", claim), stage.status()["clusterId"]
    with stage.load():
        kubectl("delete", "pvc", claim, "-n", stage.namespace, "--wait=false")
        kubectl("delete", "pod", pod, "-n", stage.namespace)
        # Until the next reconcile, the status still describes the old pods.
        stage.wait(lambda: len(set(stage.restarts()) - pods) == 1, "the pod to be made again")
        stage.wait_ready(3)
        stage.wait_settled(3)
    after = stage.get("pvc", claim)
    assert dig(after, "spec", "volumeName") != dig(before, "spec", "volumeName"), "it began with an empty volume"
    assert stage.status()["clusterId"] == cluster
    # A new, empty replica gets all data from this particular node.
    stage.replicas.clear()
    stage.add_replica(f"{pod}.{stage.name}-nodes")
    stage.assert_converges()


def test_lost_volume_is_rebuilt_from_other_nodes(running: Sandbox) -> None:
    running.workload.everything()
    leader = running.wait_settled(3)
    (lost, *_) = [pod for pod in running.pod_names() if pod != leader]
    lose_volume(running, lost)


def test_bootstrap_volume_can_be_lost_after_scale_up(stage: Sandbox) -> None:
    """The pod that bootstrapped the cluster must not bootstrap another when it comes back with an empty volume."""
    stage.apply(stage.manifest(replicas=1))
    stage.wait_settled(1)
    stage.add_replica()
    stage.workload.everything()
    stage.assert_converges()
    kubectl("scale", "blc", stage.name, "-n", stage.namespace, "--replicas=3")
    stage.wait_settled(3)

    lose_volume(stage, "orders-0")

    assert [stage.members(pod) for pod in stage.pod_names()] == [stage.pod_names()] * 3
