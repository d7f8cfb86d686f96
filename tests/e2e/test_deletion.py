"""`kubectl delete blc`: everything goes with it, volumes only when that was asked for."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from support.kube.api import changed

from e2e.world import Release, Stage, items, kubectl


def _gone(stage: Stage) -> bool:
    kinds = "pods,services,statefulsets,configmaps,poddisruptionbudgets,networkpolicies,rolebindings"
    mine = f"app.kubernetes.io/instance={stage.name}"
    return not items(kinds, stage.where, mine)


@pytest.mark.parametrize(("lost", "sizes"), [("data-orders-0", (1, 3)), (None, (3,)), (None, (5,))])
def test_made_again_over_kept_volumes_it_is_the_same_cluster(
    running: Stage, lost: str | None, sizes: Sequence[int]
) -> None:
    """In whatever size, and without the first volume too, as long as more than half are there."""
    running.workload.everything()
    running.source.sql("FLUSH BINARY LOGS")
    running.converges()
    cluster = running.status()["clusterId"]

    kubectl("delete", "blc", running.name, "-n", running.where)

    running.wait(lambda: _gone(running), "everything to be gone")
    assert len(items("pvc", running.where)) == 3
    if lost is not None:
        kubectl("delete", "pvc", lost, "-n", running.where)
    # Only the cluster has the past from now on: another one could not give it to a replica that begins with nothing.
    running.source.sql(f"PURGE BINARY LOGS TO '{running.source.binary_logs()[-1]}'")
    running.allow(max(3, *sizes))
    first, *others = sizes
    running.apply(running.manifest(replicas=first))
    running.wait_settled(first)
    for size in others:
        kubectl("scale", "blc", running.name, "-n", running.where, f"--replicas={size}")
        running.wait_settled(size)
    running.replica()
    running.converges()
    assert running.status()["clusterId"] == cluster
    assert running.members("orders-0") == running.pod_names()


@pytest.mark.parametrize("operator", ["with", "without"])
def test_volumes_are_removed_as_asked(stage: Stage, release: Release, operator: str) -> None:
    stage.apply(changed(stage.manifest(), "spec.storage.reclaim", "Delete"))
    stage.wait_settled(3)
    assert len(items("pvc", stage.where)) == 3
    if operator == "without":
        release.scale(0)
    try:
        kubectl("delete", "blc", stage.name, "-n", stage.where)

        stage.wait(lambda: _gone(stage), "everything to be gone")
        stage.wait(lambda: not items("pvc", stage.where), "the volumes to be gone")
    finally:
        release.scale(2)
