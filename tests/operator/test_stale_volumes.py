"""Claims that only look like the cluster's, such as copies and old volumes, are neither used nor deleted."""

import asyncio
from datetime import timedelta

import pytest
from support.kube.api import Namespace, minimal_cluster, with_field
from support.kube.fake_controllers import set_phase
from support.kube.harness import Harness, new_harness

from kingbus_operator.api.types import Json
from kingbus_operator.planning.observed import dig

DELETING = with_field(minimal_cluster(), "spec.storage.reclaim", "Delete")


async def claim(it: Harness, name: str, labels: object = None) -> None:
    """Create a claim that is bound to an existing volume, as a user would."""
    spec: Json = {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "50Gi"}},
        "storageClassName": "some",
        "volumeName": f"somebody-s-{name}",
    }
    metadata: Json = {"name": name, "namespace": it.namespace.name, "labels": labels}
    await it.admin.create({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})
    await set_phase(it.admin, it.namespace.name, name, "Bound")


@pytest.mark.parametrize("name", ["data-orders-3", "data-orders-01", "data-orders-20261224"])
@pytest.mark.parametrize("from_backup", [False, True])
@pytest.mark.long(but="True-data-orders-3")
def test_unused_claim_with_matching_name_is_not_adopted(namespace: Namespace, name: str, from_backup: bool) -> None:
    async def scenario() -> None:
        async with new_harness(namespace, body=DELETING) as it:
            await it.settle()
            labels = dig(await it.get("PersistentVolumeClaim", "data-orders-0"), "metadata", "labels")
            await claim(it, name, labels if from_backup else None)
            for _ in range(5):
                it.now += timedelta(minutes=2)
                await it.reconcile()
            found = await it.get("PersistentVolumeClaim", name)
            assert dig(found, "metadata", "ownerReferences") is None
            assert dig(found, "metadata", "deletionTimestamp") is None
            assert (await it.condition("Progressing"))["reason"] == "Converged"

    asyncio.run(scenario())


def test_claim_of_pod_that_never_ran_is_not_adopted(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace, body=DELETING) as it:
            await it.settle()
            await claim(it, "data-orders-3")
            it.nodes.capacity = 3
            for replicas in (5, 3):
                await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", {"spec": {"replicas": replicas}})
                await it.settle(8)
            assert "orders-3" not in it.nodes.running
            assert dig(await it.get("PersistentVolumeClaim", "data-orders-3"), "metadata", "ownerReferences") is None

    asyncio.run(scenario())


def test_reclaim_delete_covers_member_claims_without_labels(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            bare: Json = {"metadata": {"labels": None}}
            await it.admin.merge_patch("PersistentVolumeClaim", namespace.name, "data-orders-1", bare)
            await it.admin.apply(namespace.scoped(DELETING), manager="a-person")
            await it.settle(3)
            for found in await it.admin.list("PersistentVolumeClaim", namespace.name):
                assert dig(found, "metadata", "ownerReferences", 0, "kind") == "BinlogCluster"

    asyncio.run(scenario())


def test_claim_with_huge_ordinal_does_not_add_pods(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await claim(it, "data-orders-20261224")
            await it.settle()
            assert dig(await it.get("StatefulSet", "orders"), "spec", "replicas") == 3
            assert (await it.status())["ready"] == "3/3"

    asyncio.run(scenario())


def test_reclaim_retain_works_after_field_manager_change(namespace: Namespace) -> None:
    """Reapplying a claim with `kubectl apply --server-side --force-conflicts` shares ownership of its fields."""

    async def scenario() -> None:
        async with new_harness(namespace, body=DELETING) as it:
            await it.settle()
            for ordinal in range(3):
                found = await it.get("PersistentVolumeClaim", f"data-orders-{ordinal}")
                metadata = found["metadata"]
                assert isinstance(metadata, dict)
                assert metadata["ownerReferences"]
                del metadata["managedFields"]
                await it.admin.apply({**found, "apiVersion": "v1", "kind": "PersistentVolumeClaim"}, manager="kubectl")
            kept = with_field(DELETING, "spec.storage.reclaim", "Retain")
            await it.admin.apply(namespace.scoped(kept), manager="a-person")
            await it.settle(3)
            for found in await it.admin.list("PersistentVolumeClaim", namespace.name):
                assert not dig(found, "metadata", "ownerReferences")

    asyncio.run(scenario())
