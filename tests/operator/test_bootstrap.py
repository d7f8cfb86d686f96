"""Bootstrap on a real API server, with retained, lost and recreated volumes."""

import asyncio
import re

import pytest
from support.kube.api import Namespace, minimal_cluster
from support.kube.fake_controllers import delete_claim, garbage_collector, set_phase
from support.kube.harness import Harness, new_harness

from kingbus_operator.api.types import Json
from kingbus_operator.planning.observed import dig


async def scale(it: Harness, replicas: int) -> None:
    """Change `spec.replicas`, as a user would."""
    await it.admin.apply(it.namespace.scoped(minimal_cluster(replicas=replicas)), manager="a-person")


async def recreate(it: Harness, replicas: int, lost: tuple[int, ...] = ()) -> None:
    """Delete and recreate the BinlogCluster, retaining all volumes except `lost`."""
    where, body = it.namespace.name, await it.get("BinlogCluster", it.name)
    await it.admin.delete("BinlogCluster", where, it.name, str(dig(body, "metadata", "uid")))
    await garbage_collector(it.admin, where, it.name)
    for ordinal in lost:
        await delete_claim(it.admin, where, f"data-{it.name}-{ordinal}")
    it.nodes.commands.clear()
    await it.admin.create(it.namespace.scoped(minimal_cluster(replicas=replicas)))


async def assert_healthy(it: Harness, replicas: int) -> None:
    """Assert that the original cluster is the only one, has the desired voters, and has its id on every claim."""
    pods = [f"{it.name}-{ordinal}" for ordinal in range(replicas)]
    status = await it.status()
    assert status["phase"] == "Running", status
    assert (status["ready"], status["clusterId"]) == (f"{replicas}/{replicas}", it.nodes.raft.id)
    assert sorted(it.nodes.raft.voters) == pods
    for pod in pods:
        annotations = dig(await it.get("PersistentVolumeClaim", f"data-{pod}"), "metadata", "annotations")
        assert isinstance(annotations, dict)
        assert (annotations["kingbus.io/cluster-id"], annotations.get("kingbus.io/disk")) == (it.nodes.raft.id, None)
    selector = dig(await it.get("Service", it.name), "spec", "selector")
    assert selector == {"statefulset.kubernetes.io/pod-name": it.nodes.raft.leader}


async def degraded(it: Harness) -> tuple[str, str]:
    """Assert that the cluster is degraded, and return the reason and message."""
    found = await it.condition("Degraded")
    assert found["status"] == "True", found
    return str(found["reason"]), str(found["message"])


def test_first_pod_bootstraps_and_others_join(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            await assert_healthy(it, 3)
            assert it.nodes.commands == ["begin orders-0, 3 voters", "add orders-1", "add orders-2"]
            assert any(
                re.match(r"ClusterBegun: bootstrapped cluster \S+ on pod orders-0", one) for one in await it.events()
            )

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("old", "lost", "new"), [(3, (0,), 1), (3, (), 1), (1, (), 3), (5, (), 3), (5, (1, 4), 3), (3, (0,), 5)]
)
@pytest.mark.long(but="1-lost2-3")
def test_recreating_over_retained_volumes_resumes_same_cluster(
    namespace: Namespace, old: int, lost: tuple[int, ...], new: int
) -> None:
    async def scenario() -> None:
        async with new_harness(namespace, old) as it:
            await it.settle()
            acknowledged = it.nodes.raft.commit_index
            await recreate(it, new, lost)
            await it.settle(24)
            await assert_healthy(it, new)
            assert it.nodes.raft.commit_index > acknowledged
            assert not [command for command in it.nodes.commands if command.startswith("begin")]
            if new == 1:
                await scale(it, 3)
                await it.settle()
                await assert_healthy(it, 3)

    asyncio.run(scenario())


def test_lost_majority_waits_for_force_new_cluster(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            await recreate(it, 3, lost=(0, 1))
            await it.settle(6)
            reason, message = await degraded(it)
            assert reason == "MajorityLost"
            assert "`kubectl exec orders-2 -- kingbus init --force-new-cluster`" in message
            assert len(it.nodes.rafts.clusters) == 1

    asyncio.run(scenario())


def test_volume_loss_after_scale_to_one_does_not_rebootstrap(namespace: Namespace) -> None:
    """The removed members' stale volumes are polled, so an administrator can force a new cluster from one."""

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            await scale(it, 1)
            await it.settle()
            await assert_healthy(it, 1)
            await delete_claim(it.admin, namespace.name, "data-orders-0")
            await it.settle(4)
            reason, message = await degraded(it)
            assert reason == "MajorityLost"
            assert "`kubectl exec orders-1 -- kingbus init --force-new-cluster`" in message
            await scale(it, 3)
            await it.settle(4)
            assert len(it.nodes.rafts.clusters) == 1

    asyncio.run(scenario())


def test_first_volume_can_be_lost_after_scale_up(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace, 1) as it:
            await it.settle()
            await scale(it, 3)
            await it.settle()
            await delete_claim(it.admin, namespace.name, "data-orders-0")
            await it.settle()
            await assert_healthy(it, 3)

    asyncio.run(scenario())


def test_replication_waits_for_expected_voters_until_scaled_down(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            it.nodes.capacity = 1
            await it.settle()
            assert it.nodes.raft.expected_voters == 3, "nothing is read that would be on one disk only"
            assert (await it.condition("Progressing"))[
                "message"
            ] == "waiting for pod orders-1: it cannot be scheduled: no room"
            await scale(it, 1)
            await it.settle()
            await assert_healthy(it, 1)
            assert it.nodes.raft.expected_voters == 0

    asyncio.run(scenario())


def test_member_is_removed_before_its_lost_volume_is_deleted(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            it.nodes.commands.clear()
            lost = dig(await it.get("PersistentVolumeClaim", "data-orders-2"), "metadata", "uid")
            await set_phase(it.admin, namespace.name, "data-orders-2", "Lost")
            it.nodes.required_pod = "orders-2"  # the leader rejects the removal for now
            await it.reconcile()
            await it.reconcile()
            assert it.nodes.commands == ["remove orders-2"] * 2
            assert (await degraded(it))[1].endswith("without orders-2 there would be too few")
            assert dig(await it.get("PersistentVolumeClaim", "data-orders-2"), "metadata", "deletionTimestamp") is None

            it.nodes.required_pod = None
            await it.settle(1)
            claim = await it.get("PersistentVolumeClaim", "data-orders-2")
            assert dig(claim, "metadata", "deletionTimestamp") is not None
            await delete_claim(it.admin, namespace.name, "data-orders-2")
            await it.settle()
            assert dig(await it.get("PersistentVolumeClaim", "data-orders-2"), "metadata", "uid") != lost
            await assert_healthy(it, 3)

    asyncio.run(scenario())


def test_manually_created_claims_are_polled_and_labelled(namespace: Namespace) -> None:
    """Two surviving volumes of a cluster were bound again, to claims without labels."""

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            disks = {pod: it.nodes.running[pod] for pod in ("orders-1", "orders-2")}
            await recreate(it, 1, lost=(0, 1, 2))
            for pod, disk in disks.items():
                metadata: Json = {"name": f"data-{pod}", "namespace": namespace.name}
                spec: Json = {"accessModes": ["ReadWriteOnce"], "storageClassName": "", "volumeName": f"pv-{pod}"}
                spec["resources"] = {"requests": {"storage": "50Gi"}}
                body: Json = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}
                it.nodes.incarnations[str(dig(await it.admin.create(body), "metadata", "uid"))] = disk
                await set_phase(it.admin, namespace.name, f"data-{pod}", "Bound")
            await it.settle(24)
            await assert_healthy(it, 1)
            labels = dig(await it.get("PersistentVolumeClaim", "data-orders-1"), "metadata", "labels")
            assert isinstance(labels, dict)
            assert labels["app.kubernetes.io/instance"] == "orders", "`kubectl delete pvc -l` finds it"

    asyncio.run(scenario())


def test_volumes_awaiting_garbage_collection_are_not_reused(namespace: Namespace) -> None:
    """A cluster with ``storage.reclaim: Delete`` is recreated before the garbage collector deletes its claims."""

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            former: dict[str, object] = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "orders"}
            former["uid"] = dig(await it.get("StatefulSet", "orders"), "metadata", "uid")
            for ordinal in range(3):
                owned: dict[str, object] = {"metadata": {"ownerReferences": [former]}}
                await it.admin.merge_patch("PersistentVolumeClaim", namespace.name, f"data-orders-{ordinal}", owned)
            await recreate(it, 3)
            await it.settle(2)
            message = (await it.condition("Progressing"))["message"]
            assert message == "waiting for the volumes of a previous BinlogCluster of this name to be deleted"
            for ordinal in range(3):
                await delete_claim(it.admin, namespace.name, f"data-orders-{ordinal}")
            await it.settle()
            assert (await it.status())["phase"] == "Running"

    asyncio.run(scenario())
