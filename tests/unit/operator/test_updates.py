"""Rolling updates caused by an operator upgrade: maintenance windows, approval and the concurrency limit."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, cast

import pytest
from unit.operator.builders import inputs
from unit.operator.model import Model, desired, running

from kingbus_operator.api.types import Json, Spec
from kingbus_operator.build.common import SPEC_ANNOTATION
from kingbus_operator.build.statefulset import pod_template, template_version
from kingbus_operator.kube.client import Api
from kingbus_operator.kube.nodes import HttpNodes
from kingbus_operator.planning.actions import RestartPod
from kingbus_operator.planning.observed import Desired, dig
from kingbus_operator.planning.updates import in_window
from kingbus_operator.shell.metrics import Metrics
from kingbus_operator.shell.reconcile import Reconciler, Settings, _ClusterCache


@pytest.mark.parametrize(
    ("window", "now", "expected"),
    [
        ("02:00-05:00", "2026-12-24T02:00", True),
        ("02:00-05:00", "2026-12-24T05:00", False),
        ("Thu 02:00-05:00", "2026-12-24T03:00", True),
        ("Fri,Sat 02:00-05:00", "2026-12-24T03:00", False),
        ("Wed 22:00-04:00", "2026-12-23T23:00", True),
        ("Wed 22:00-04:00", "2026-12-24T03:59", True),
        ("Wed 22:00-04:00", "2026-12-23T03:00", False),
        ("Thu 00:00-00:00", "2026-12-24T12:00", True),
        ("Thu 00:00-00:00", "2026-12-25T00:00", False),
    ],
)
def test_update_window_boundaries(window: str, now: str, expected: bool) -> None:
    assert in_window([window], datetime.fromisoformat(now)) is expected


def upgraded(world: Model, **updates: object) -> Desired:
    """Return the desired state after an operator upgrade, which changes the default image."""
    spec = desired(updates=updates).cluster.spec
    return replace(world.wanted, image="kingbus:2", cluster=replace(world.wanted.cluster, spec=spec))


def template(world: Model) -> Json:
    found = dig(world.objects["StatefulSet", "orders"], "spec", "template")
    assert isinstance(found, dict)
    return found


def test_deferred_update_keeps_old_template_for_recreated_pods() -> None:
    world = running()
    before = template(world)
    world.wanted = replace(upgraded(world), update_limit_reached=True)

    result = world.reconcile()
    assert result.progress is None, "the cluster is as its spec says"
    assert "for other clusters to finish updating" in str(result.update_delay)
    world.stop(1)
    world.settle()
    assert template(world) == before
    assert not world.actions(RestartPod)

    world.wanted = replace(world.wanted, update_limit_reached=False)
    assert world.reconcile().updating
    world.settle()
    assert len(world.actions(RestartPod)) == 3
    assert dig(template(world), "spec", "containers", 0, "image") == "kingbus:2"


def test_volume_mounts_are_restored_while_update_is_deferred() -> None:
    """`kubectl patch --type merge` with a list of containers replaces the whole list."""
    world = running()
    world.wanted = replace(upgraded(world), update_limit_reached=True)
    world.settle()
    containers = dig(template(world), "spec", "containers")
    assert isinstance(containers, list)
    containers[0]["volumeMounts"] = []
    world.settle()
    mounts = dig(template(world), "spec", "containers", 0, "volumeMounts")
    assert isinstance(mounts, list)
    assert "data" in {mount["name"] for mount in mounts}
    assert not world.actions(RestartPod)


def test_started_update_finishes_while_next_one_awaits_approval() -> None:
    world = Model(desired(updates={"approval": "Manual"}))
    world.settle()
    approved = replace(world.wanted.cluster, approved_update="kingbus:2")
    world.wanted = replace(world.wanted, image="kingbus:2", cluster=approved)
    while "kingbus:2" not in {pod.release for pod in world.pods.values()}:
        world.step()
    world.wanted = replace(world.wanted, image="kingbus:3")
    world.settle()
    assert {pod.release for pod in world.pods.values()} == {"kingbus:2"}


def test_spec_change_ignores_update_limit() -> None:
    world = running()
    world.wanted = replace(desired(resources={"requests": {"cpu": "1"}}), update_limit_reached=True)
    world.settle()
    assert len(world.actions(RestartPod)) == 3


@pytest.mark.parametrize("change", [{"replicas": 5}, {"services": {"leader": {"port": 3307}}}])
def test_change_without_restart_does_not_apply_deferred_update(change: dict[str, Any]) -> None:
    world = running()
    before = template(world)
    spec = desired(updates={"approval": "Manual"}, **change).cluster.spec
    world.wanted = replace(world.wanted, image="kingbus:2", cluster=replace(world.wanted.cluster, spec=spec))
    world.settle()
    assert template(world) == before
    assert len(world.pods) == spec.replicas


def test_update_waits_for_window_and_approval() -> None:
    world = running()
    world.wanted = replace(upgraded(world, windows=["Sat 02:00-04:00"]), now=datetime(2026, 12, 24, 3))
    assert "waiting for Sat 02:00-04:00 (UTC)" in str(world.reconcile().update_delay)

    world.wanted = replace(upgraded(world, approval="Manual"))
    message = str(world.reconcile().update_delay)
    command = message.partition("`")[2].partition("`")[0].split()
    assert command[:7] == ["kubectl", "annotate", "--overwrite", "binlogclusters", "orders", "-n", "default"]
    assert command[7] == "kingbus.io/approved-update=kingbus:2"
    world.wanted = replace(world.wanted, cluster=replace(world.wanted.cluster, approved_update="kingbus:2"))
    assert world.reconcile().updating


def test_spec_change_keeps_old_image_while_update_is_deferred() -> None:
    world = running()
    spec = desired(updates={"approval": "Manual"}, resources={"requests": {"cpu": "1"}}).cluster.spec
    world.wanted = replace(world.wanted, image="kingbus:2", cluster=replace(world.wanted.cluster, spec=spec))
    world.settle()
    assert len(world.actions(RestartPod)) == 3
    container = dig(template(world), "spec", "containers", 0)
    assert (dig(container, "image"), dig(container, "resources", "requests", "cpu")) == ("kingbus:1", "1")
    assert "your approval" in str(world.reconcile().update_delay)


def test_operator_rollback_needs_no_approval() -> None:
    """The new image does not start. After a rollback of the operator, no more pods may be created with it."""
    world = running()
    former = world.wanted
    wanted = upgraded(world, approval="Manual")
    world.wanted = replace(wanted, cluster=replace(wanted.cluster, approved_update="kingbus:2"))
    world.unschedulable = {0, 1, 2}
    while not world.actions(RestartPod):
        world.step()
    world.wanted = replace(former, cluster=wanted.cluster)
    world.step()
    assert dig(template(world), "spec", "containers", 0, "image") == "kingbus:1"
    world.unschedulable = set()
    world.settle()
    assert {pod.release for pod in world.pods.values()} == {"kingbus:1"}


_UUID = "3E11FA47-71CA-11E1-9E33-C80AA9429562"
CHANGES: dict[str, list[Any]] = {
    "replicas": [5], "image": ["other:1"], "imagePullPolicy": ["Always"], "imagePullSecrets": [[{"name": "a"}]],
    "source": [
        {"endpoints": [{"host": "db", "port": 3307}]}, {"tls": {"mode": "Required"}}, {"flavor": "MySQL"},
        {"tls": {"mode": "VerifyIdentity", "secretRef": {"name": "ca"}}, "endpoints": [{"host": "db", "port": 3307}]},
        {"credentialsSecretRef": {"name": "other"}}, {"semiSync": False}, {"serverId": 7}, {"compression": ["zlib"]},
        {"start": {"from": "GtidSet", "gtidSet": f"{_UUID}:1"}},
    ],
    "access": [
        {"usersSecretRef": {"name": "u"}}, {"usersSecretRef": {"name": "u"}, "users": [{"name": "a"}]},
        {"tls": {"require": True}}, {"tls": {"secretRef": {"name": "mine"}}}, {"tls": {"issuerRef": {"name": "ca"}}},
        {"tls": {"dnsNames": ["a.b"]}}, {"serverId": 8},
    ],
    "storage": [
        {"size": "60Gi"}, {"accessMode": "ReadWriteOncePod"}, {"reclaim": "Delete"}, {"storageClassName": "fast"},
        {"retention": {"maxAge": "1d"}}, {"retention": {"maxBytes": "1Gi"}}, {"retention": {"keepForReplicas": False}},
        {"retention": {"keepForReplicasFor": "2d"}},
    ],
    "archive": [{"url": "s3://binlogs/orders"}], "bootstrap": [{"archive": {}}],
    "serviceAccountAnnotations": [{"a": "b"}],
    "services": [{"leader": {"port": 1}}], "monitoring": [{"podMonitor": False}], "resources": [{}],
    "networkPolicy": [{"mode": "Restricted"}],
    "nodeSelector": [{"a": "b"}], "affinity": [{"nodeAffinity": {}}], "tolerations": [[{"operator": "Exists"}]],
    "topologySpreadConstraints": [[]], "priorityClassName": ["high"], "podAnnotations": [{"a": "b"}],
    "podLabels": [{"a": "b"}], "podSecurityContext": [{}], "securityContext": [{}], "podTemplate": [{"spec": {"a": 1}}],
    "initialNodeSelector": [{"a": "b"}],
    "updates": [{"approval": "Manual"}], "operatorClass": ["mine"], "paused": [True], "spread": ["Required"],
}  # fmt: skip


def test_every_spec_change_that_restarts_pods_changes_spec_annotation() -> None:
    """Otherwise the change would be held back together with a deferred update."""
    assert set(CHANGES) == {field.alias for field in Spec.model_fields.values()}, "every field has to be here"
    before = pod_template(inputs())
    defaults = inputs().cluster.spec.model_dump(by_alias=True, exclude_none=True, mode="json")
    for field, values in CHANGES.items():
        for value in values:
            part = isinstance(value, dict) and field in ("source", "access", "storage")
            changed = {**defaults[field], **value} if part else value
            after = pod_template(inputs(**{field: changed}))
            restarts = template_version(after) != template_version(before)
            digests = [dig(one, "metadata", "annotations", SPEC_ANNOTATION) for one in (before, after)]
            assert not restarts or digests[0] != digests[1], (field, value)


def test_stalled_or_endless_update_does_not_block_other_clusters() -> None:
    now = datetime(2026, 12, 24, tzinfo=UTC)
    reconciler = Reconciler(cast("Api", None), HttpNodes(), Settings("kingbus:2", "operator"), Metrics(), lambda: True)
    mine, busy = ("shop", "mine"), ("shop", "busy")
    reconciler._caches = {mine: _ClusterCache(), busy: _ClusterCache(update_started=now, progress=("", now))}

    assert reconciler._update_limit_reached(mine, now + timedelta(minutes=1))
    assert not reconciler._update_limit_reached(busy, now + timedelta(minutes=1)), "its own turn"
    assert not reconciler._update_limit_reached(mine, now + timedelta(minutes=6)), "nothing moves"
    reconciler._caches[busy].progress = "", now + timedelta(minutes=30)
    assert not reconciler._update_limit_reached(mine, now + timedelta(minutes=31)), "for ever"


def test_new_operator_defers_updates_only_until_it_has_seen_the_other_clusters() -> None:
    """The previous operator may have started to update another cluster."""
    now = datetime(2026, 12, 24, tzinfo=UTC)
    settings = Settings("kingbus:2", "operator")
    reconciler = Reconciler(cast("Api", None), HttpNodes(), settings, Metrics(), lambda: True, lambda: now)
    reconciler.activate()
    mine, other = ("shop", "mine"), ("shop", "other")
    assert reconciler._update_limit_reached(mine, now), "the clusters are not listed yet"
    reconciler.expect([mine])
    assert not reconciler._update_limit_reached(mine, now), "a lone cluster"
    reconciler.expect([mine, other])
    assert reconciler._update_limit_reached(mine, now + timedelta(seconds=30))
    assert not reconciler._update_limit_reached(mine, now + timedelta(minutes=1)), "the other one keeps failing"
    reconciler._reconciled.add(other)
    assert not reconciler._update_limit_reached(mine, now)
