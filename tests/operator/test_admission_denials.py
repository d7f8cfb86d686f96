"""When a quota or policy denies one change, the operator reports it and carries out the others."""

import asyncio
import contextlib
from datetime import timedelta

import pytest
from support.kube.api import Namespace, eventually, minimal_cluster, with_field
from support.kube.fake_controllers import delete_now, kubelet, set_phase, statefulset_controller
from support.kube.harness import HEALTHY_PDB, Harness, new_harness

from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import ApiError
from kingbus_operator.kube.resources import RESOURCES, path
from kingbus_operator.planning.observed import dig

_POLICIES = "admissionregistration.k8s.io/v1"


async def refuse(it: Harness, operation: str, expression: str) -> None:
    """Install a validating policy for this namespace's claims, and wait until it is in effect."""
    RESOURCES["ValidatingAdmissionPolicy"] = f"{_POLICIES}/validatingadmissionpolicies"
    RESOURCES["ValidatingAdmissionPolicyBinding"] = f"{_POLICIES}/validatingadmissionpolicybindings"
    here, name = it.namespace.name, f"{operation.lower()}-{it.namespace.name}"
    rule: Json = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["persistentvolumeclaims"]}
    policy: Json = {
        "matchConstraints": {"resourceRules": [{**rule, "operations": [operation]}]},
        "matchConditions": [{"name": "here", "expression": f"request.namespace == '{here}'"}],
        "validations": [{"expression": expression, "message": "the platform team says no"}],
    }
    binding: Json = {"policyName": name, "validationActions": ["Deny"]}
    for kind, spec in (("ValidatingAdmissionPolicy", policy), ("ValidatingAdmissionPolicyBinding", binding)):
        await it.admin.apply(
            {"apiVersion": _POLICIES, "kind": kind, "metadata": {"name": name}, "spec": spec}, manager="platform"
        )

    async def refused() -> bool:
        claim = path("PersistentVolumeClaim", here, "data-orders-0")
        try:
            if operation == "DELETE":
                await it.admin._call("DELETE", claim, {"dryRun": "All"})
            else:
                more: Json = {"spec": {"resources": {"requests": {"storage": "99Gi"}}}}
                await it.admin._call("PATCH", claim, {"dryRun": "All"}, more, "application/merge-patch+json")
        except ApiError as error:
            return "says no" in error.message
        return False

    await eventually(refused)


async def run_rounds(it: Harness, rounds: int) -> None:
    budget: Json = {"status": {**HEALTHY_PDB, "observedGeneration": 9, "disruptionsAllowed": 1}}
    for _ in range(rounds):
        it.now += timedelta(seconds=30)
        with contextlib.suppress(ApiError):  # reported in the status, and retried
            await it.settle(1)
        await statefulset_controller(it.admin, it.namespace.name, "orders")
        await kubelet(it.admin, it.namespace.name, "orders", it.nodes)
        await it.admin.merge_patch("PodDisruptionBudget", it.namespace.name, "orders/status", budget)


@pytest.mark.long
def test_denied_volume_expansion_does_not_block_replacement(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            RESOURCES["StorageClass"] = "storage.k8s.io/v1/storageclasses"
            grows: Json = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "some"}}
            await it.admin.apply({**grows, "provisioner": "x/y", "allowVolumeExpansion": True}, manager="platform")
            same = "object.spec.resources.requests.storage == oldObject.spec.resources.requests.storage"
            await refuse(it, "UPDATE", same)
            await it.admin.apply(
                namespace.scoped(with_field(minimal_cluster(), "spec.storage.size", "60Gi")), manager="a-person"
            )

            before = await it.get("PersistentVolumeClaim", "data-orders-1")
            free: Json = {"metadata": {"finalizers": None}}  # no controller here removes it when the pod is gone
            await it.admin.merge_patch("PersistentVolumeClaim", namespace.name, "data-orders-1", free)
            await set_phase(it.admin, namespace.name, "data-orders-1", "Lost")
            await delete_now(it.admin, namespace.name, "orders-1")
            await run_rounds(it, 12)
            after = await it.get("PersistentVolumeClaim", "data-orders-1")
            assert dig(after, "metadata", "uid") != dig(before, "metadata", "uid")
            assert (await it.status())["ready"] == "3/3"
            assert "says no" in str((await it.condition("Degraded"))["message"])

    asyncio.run(scenario())


@pytest.mark.long
def test_denied_volume_deletion_does_not_block_other_changes(namespace: Namespace) -> None:
    async def scenario() -> None:
        body = with_field(minimal_cluster(replicas=5), "spec.storage.reclaim", "Delete")
        async with new_harness(namespace, body=body) as it:
            await it.settle(16)
            await refuse(it, "DELETE", "false")
            other = with_field(with_field(body, "spec.replicas", 3), "spec.image", "kingbus:fixed")
            await it.admin.apply(namespace.scoped(other), manager="a-person")
            await run_rounds(it, 25)
            images = [dig(pod, "spec", "containers", 0, "image") for pod in await it.admin.list("Pod", namespace.name)]
            assert images == ["kingbus:fixed"] * 3
            assert "says no" in str((await it.condition("Degraded"))["message"])

    asyncio.run(scenario())
