"""A new image or configuration replaces the pods one at a time under load, and replicas lose nothing."""

from e2e.helpers import Sandbox, kubectl
from kingbus_operator.api.types import Json
from kingbus_operator.planning.observed import dig


def _ids(pods: list[Json]) -> set[str]:
    return {str(dig(pod, "metadata", "uid")) for pod in pods}


def test_image_change_restarts_one_pod_at_a_time(running: Sandbox, next_image: str) -> None:
    running.add_replica("orders-replicas")
    before = _ids(running.pods())

    with running.load(), running.count_pods() as pods:
        running.patch(image=next_image)
        running.wait(lambda: running.images() == {next_image}, "every pod to run the other image")
        running.wait_settled(3)

    assert not before & _ids(running.pods()), "every pod is new"
    assert pods.fewest >= 2, "one pod at a time"
    assert running.status()["currentImage"] == next_image


def test_config_change_and_rollout_restart_replace_one_pod_at_a_time(running: Sandbox) -> None:
    before = _ids(running.pods())

    with running.load(), running.count_pods() as pods:
        running.patch(storage={"retention": {"maxAge": "3d", "maxBytes": "20Gi"}})
        running.wait(lambda: len(_ids(running.pods()) - before) == 3, "every pod to be new")
        running.wait_settled(3)

        before = _ids(running.pods())
        kubectl("rollout", "restart", "statefulset", running.name, "-n", running.namespace)
        running.wait(lambda: len(_ids(running.pods()) - before) == 3, "every pod to be new again")
        running.wait_settled(3)

    assert pods.fewest >= 2, "one pod at a time"
    text = str(dig(running.get("configmap", "orders-config"), "data", "kingbus.yaml"))
    assert "3d" in text
