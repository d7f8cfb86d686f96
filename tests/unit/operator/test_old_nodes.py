"""The operator leaves a cluster with nodes before 0.6.0 alone, and its advice upgrades that cluster."""

from dataclasses import replace

import pytest
from unit.operator.model import Model, desired, spec
from unit.operator.specs import source
from unit.operator.statuses import condition, status_of

from kingbus_node import __version__
from kingbus_operator.api.types import Cluster
from kingbus_operator.planning.updates import APPROVED_ANNOTATION


def upgraded_operator(*versions, **fields):
    """Return a cluster whose first pods report `versions`, under a new operator and with a changed spec."""
    world = Model(desired())
    world.wanted = replace(world.wanted, cluster=replace(world.wanted.cluster, spec=spec(**fields)))
    world.settle()
    world.history.clear()
    for pod, version in zip(world.pods.values(), versions, strict=False):
        pod.version = version
    world.wanted = replace(world.wanted, image="kingbus:2")
    world.change(source=spec(source=source()).source)
    return world


def store_status(world):
    body = {"metadata": {"namespace": "default", "name": "orders"}, "status": status_of(world)}
    stored = Cluster.parse(body | {"spec": world.wanted.cluster.spec.model_dump(by_alias=True)})
    world.wanted = replace(world.wanted, cluster=replace(world.wanted.cluster, stalled_reason=stored.stalled_reason))


@pytest.mark.parametrize("version", ["0.5.0", "0.1.0", None])
def test_one_old_node_stops_all_changes(version):
    world = upgraded_operator("0.6.0", version)
    assert world.reconcile().actions == ()
    stalled = condition(status_of(world), "Stalled")
    assert (stalled["status"], stalled["reason"]) == ("True", "NodesTooOld")
    assert "older than 0.6.0 in orders-1." in stalled["message"]


@pytest.mark.parametrize("version", ["0.6.0", "0.10.0", "1.0.0rc1"])
def test_supported_nodes_are_updated(version):
    world = upgraded_operator(version, version, version)
    world.settle()
    assert {pod.release for pod in world.pods.values()} == {"kingbus:2"}


def test_refusal_lasts_while_the_old_nodes_do_not_respond():
    world = upgraded_operator("0.5.0")
    store_status(world)
    world.crash(0)
    assert [problem.code for problem in world.reconcile().problems] == ["NodesTooOld"]


def test_advice_upgrades_a_pinned_cluster_whose_updates_wait_for_approval():
    world = upgraded_operator(*["0.5.0"] * 3, image="kingbus:0.5.0", updates={"approval": "Manual"})
    cluster_id = world.cluster_id
    claims = {claim.uid for claim in world.claims.values()}
    store_status(world)
    assert (
        f"Remove spec.image. Then run `kubectl annotate --overwrite binlogclusters orders -n default "
        f"{APPROVED_ANNOTATION}=kingbus:2 && kubectl scale statefulset orders -n default --replicas=0`"
    ) in condition(status_of(world), "Degraded")["message"]

    world.change(image=None)
    world.wanted = replace(world.wanted, cluster=replace(world.wanted.cluster, approved_update="kingbus:2"))
    world.objects["StatefulSet", "orders"]["spec"]["replicas"] = 0
    world.controller()
    store_status(world)
    world.settle()
    assert [(pod.release, pod.version, pod.ready) for pod in world.pods.values()] == [
        ("kingbus:2", __version__, True)
    ] * 3
    assert (world.cluster_id, {claim.uid for claim in world.claims.values()}) == (cluster_id, claims)
