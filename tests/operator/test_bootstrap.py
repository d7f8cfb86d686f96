"""What release 0.1.0 made two clusters of, or none, on a real API server: volumes that are kept, lost, made again."""

from __future__ import annotations

import asyncio
import re

import pytest
from support.kube.api import Namespace, minimal_cluster
from support.kube.fake_controllers import delete_claim, garbage_collector, set_phase
from support.kube.harness import Harness, new_harness

from kingbus_operator.api.types import Json
from kingbus_operator.planning.observed import dig


async def scale(it: Harness, replicas: int) -> None:
    """As a person does."""
    await it.admin.apply(it.namespace.scoped(minimal_cluster(replicas=replicas)), manager="a-person")


async def make_again(it: Harness, replicas: int, lost: tuple[int, ...] = ()) -> None:
    """The BinlogCluster is deleted, its volumes are kept but for some, and it is made again."""
    where, body = it.namespace.name, await it.get("BinlogCluster", it.name)
    await it.admin.delete("BinlogCluster", where, it.name, str(dig(body, "metadata", "uid")))
    await garbage_collector(it.admin, where, it.name)
    for ordinal in lost:
        await delete_claim(it.admin, where, f"data-{it.name}-{ordinal}")
    it.nodes.commands.clear()
    await it.admin.create(it.namespace.scoped(minimal_cluster(replicas=replicas)))


async def check_whole(it: Harness, replicas: int) -> None:
    """The only cluster that there ever was has everything, as many members as are wanted, and its id on every claim."""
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
    """Why a person is needed."""
    found = await it.condition("Degraded")
    assert found["status"] == "True", found
    return str(found["reason"]), str(found["message"])


def test_a_cluster_begins_on_one_disk_and_the_others_join(namespace: Namespace) -> None:
    async def story() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            await check_whole(it, 3)
            assert it.nodes.commands == ["begin orders-0, 3 voters", "add orders-1", "add orders-2"]
            assert any(
                re.match(r"ClusterBegun: bootstrapped cluster \S+ on pod orders-0", one) for one in await it.events()
            )

    asyncio.run(story())


@pytest.mark.parametrize(
    ("old", "lost", "new"), [(3, (0,), 1), (3, (), 1), (1, (), 3), (5, (), 3), (5, (1, 4), 3), (3, (0,), 5)]
)
@pytest.mark.long(but="1-lost2-3")
def test_made_again_over_kept_volumes_it_is_the_same_cluster(
    namespace: Namespace, old: int, lost: tuple[int, ...], new: int
) -> None:
    async def story() -> None:
        async with new_harness(namespace, old) as it:
            await it.settle()
            acknowledged = it.nodes.raft.commit_index
            await make_again(it, new, lost)
            await it.settle(24)
            await check_whole(it, new)
            assert it.nodes.raft.commit_index > acknowledged
            assert not [order for order in it.nodes.commands if order.startswith("begin")]
            if new == 1:
                await scale(it, 3)
                await it.settle()
                await check_whole(it, 3)

    asyncio.run(story())


def test_one_old_disk_and_two_empty_ones_wait_for_a_person(namespace: Namespace) -> None:
    async def story() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            await make_again(it, 3, lost=(0, 1))
            await it.settle(6)
            reason, message = await degraded(it)
            assert reason == "MajorityLost"
            assert "`kubectl exec orders-2 -- kingbus init --force-new-cluster`" in message
            assert len(it.nodes.rafts.clusters) == 1

    asyncio.run(story())


def test_scaled_to_one_whose_volume_is_lost_no_other_cluster_begins(namespace: Namespace) -> None:
    """The volumes of the members that went are older, and are asked: with one of them people may go on."""

    async def story() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            await scale(it, 1)
            await it.settle()
            await check_whole(it, 1)
            await delete_claim(it.admin, namespace.name, "data-orders-0")
            await it.settle(4)
            reason, message = await degraded(it)
            assert reason == "MajorityLost"
            assert "`kubectl exec orders-1 -- kingbus init --force-new-cluster`" in message
            await scale(it, 3)
            await it.settle(4)
            assert len(it.nodes.rafts.clusters) == 1

    asyncio.run(story())


def test_grown_from_one_to_three_the_first_volume_may_be_lost(namespace: Namespace) -> None:
    async def story() -> None:
        async with new_harness(namespace, 1) as it:
            await it.settle()
            await scale(it, 3)
            await it.settle()
            await delete_claim(it.admin, namespace.name, "data-orders-0")
            await it.settle()
            await check_whole(it, 3)

    asyncio.run(story())


def test_three_are_wanted_and_one_has_room(namespace: Namespace) -> None:
    async def story() -> None:
        async with new_harness(namespace) as it:
            it.nodes.capacity = 1
            await it.settle()
            assert it.nodes.raft.expected_voters == 3, "nothing is read that would be on one disk only"
            assert (await it.condition("Progressing"))[
                "message"
            ] == "waiting for pod orders-1: it cannot be scheduled: no room"
            await scale(it, 1)
            await it.settle()
            await check_whole(it, 1)
            assert it.nodes.raft.expected_voters == 0

    asyncio.run(story())


def test_the_leader_lets_go_of_a_node_before_its_lost_volume_is_thrown_away(namespace: Namespace) -> None:
    async def story() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            it.nodes.commands.clear()
            lost = dig(await it.get("PersistentVolumeClaim", "data-orders-2"), "metadata", "uid")
            await set_phase(it.admin, namespace.name, "data-orders-2", "Lost")
            it.nodes.required_pod = "orders-2"  # a moment ago all were there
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
            await check_whole(it, 3)

    asyncio.run(story())


def test_claims_that_people_made_by_hand_are_asked_and_get_our_labels(namespace: Namespace) -> None:
    """Two volumes are left of a cluster, and were bound again; nobody had a reason to label their claims."""

    async def story() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            disks = {pod: it.nodes.running[pod] for pod in ("orders-1", "orders-2")}
            await make_again(it, 1, lost=(0, 1, 2))
            for pod, disk in disks.items():
                metadata: Json = {"name": f"data-{pod}", "namespace": namespace.name}
                spec: Json = {"accessModes": ["ReadWriteOnce"], "storageClassName": "", "volumeName": f"pv-{pod}"}
                spec["resources"] = {"requests": {"storage": "50Gi"}}
                body: Json = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}
                it.nodes.incarnations[str(dig(await it.admin.create(body), "metadata", "uid"))] = disk
                await set_phase(it.admin, namespace.name, f"data-{pod}", "Bound")
            await it.settle(24)
            await check_whole(it, 1)
            labels = dig(await it.get("PersistentVolumeClaim", "data-orders-1"), "metadata", "labels")
            assert isinstance(labels, dict)
            assert labels["app.kubernetes.io/instance"] == "orders", "`kubectl delete pvc -l` finds it"

    asyncio.run(story())


def test_volumes_that_go_with_their_cluster_are_not_built_on(namespace: Namespace) -> None:
    """``storage.reclaim: Delete``: the garbage collector comes to them when the next cluster is being made already."""

    async def story() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            former: dict[str, object] = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "orders"}
            former["uid"] = dig(await it.get("StatefulSet", "orders"), "metadata", "uid")
            for ordinal in range(3):
                owned: dict[str, object] = {"metadata": {"ownerReferences": [former]}}
                await it.admin.merge_patch("PersistentVolumeClaim", namespace.name, f"data-orders-{ordinal}", owned)
            await make_again(it, 3)
            await it.settle(2)
            message = (await it.condition("Progressing"))["message"]
            assert message == "waiting for the volumes of a previous BinlogCluster of this name to be deleted"
            for ordinal in range(3):
                await delete_claim(it.admin, namespace.name, f"data-orders-{ordinal}")
            await it.settle()
            assert (await it.status())["phase"] == "Running"

    asyncio.run(story())
