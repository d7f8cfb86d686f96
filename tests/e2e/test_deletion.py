"""`kubectl delete blc` deletes all of the cluster's objects, but its volumes only with `reclaim: Delete`."""

from collections.abc import Sequence

import pytest
from support.kube.api import with_field

from e2e.helpers import Release, Sandbox, items, kubectl


def _gone(stage: Sandbox) -> bool:
    kinds = "pods,services,statefulsets,configmaps,poddisruptionbudgets,networkpolicies,rolebindings"
    mine = f"app.kubernetes.io/instance={stage.name}"
    return not items(kinds, stage.namespace, mine)


@pytest.mark.parametrize(("lost", "sizes"), [("data-orders-0", (1, 3)), (None, (3,)), (None, (5,))])
def test_recreating_over_retained_volumes_resumes_same_cluster(
    running: Sandbox, lost: str | None, sizes: Sequence[int]
) -> None:
    """This holds for any new size, and without the first volume, as long as a majority of the volumes remains."""
    running.workload.everything()
    running.source.sql("FLUSH BINARY LOGS")
    running.assert_converges()
    cluster = running.status()["clusterId"]

    kubectl("delete", "blc", running.name, "-n", running.namespace)

    running.wait(lambda: _gone(running), "everything to be gone")
    assert len(items("pvc", running.namespace)) == 3
    if lost is not None:
        kubectl("delete", "pvc", lost, "-n", running.namespace)
    # From here on, only this cluster has the older binlogs, so a new cluster could not serve an empty replica.
    running.source.sql(f"PURGE BINARY LOGS TO '{running.source.binary_logs()[-1]}'")
    running.set_quota(max(3, *sizes))
    first, *others = sizes
    running.apply(running.manifest(replicas=first))
    running.wait_settled(first)
    for size in others:
        kubectl("scale", "blc", running.name, "-n", running.namespace, f"--replicas={size}")
        running.wait_settled(size)
    running.add_replica()
    running.assert_converges()
    assert running.status()["clusterId"] == cluster
    assert running.members("orders-0") == running.pod_names()


@pytest.mark.parametrize("operator", ["with", "without"])
def test_reclaim_delete_removes_volumes(stage: Sandbox, release: Release, operator: str) -> None:
    stage.apply(with_field(stage.manifest(), "spec.storage.reclaim", "Delete"))
    stage.wait_settled(3)
    assert len(items("pvc", stage.namespace)) == 3
    if operator == "without":
        release.scale(0)
    try:
        kubectl("delete", "blc", stage.name, "-n", stage.namespace)

        stage.wait(lambda: _gone(stage), "everything to be gone")
        stage.wait(lambda: not items("pvc", stage.namespace), "the volumes to be gone")
    finally:
        release.scale(2)
