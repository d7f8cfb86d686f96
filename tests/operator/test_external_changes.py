"""Objects that differ from what was applied, because admission mutates them or another writer reverts them."""

import asyncio
from datetime import timedelta

import pytest
from support.kube.api import Namespace, eventually
from support.kube.harness import Harness, apply_secret, new_harness

from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import ApiError
from kingbus_operator.kube.nodes import NodeError
from kingbus_operator.kube.resources import RESOURCES, path
from kingbus_operator.planning.observed import dig
from kingbus_operator.shell.metrics import Metrics
from kingbus_operator.shell.reconcile import Reconciler, Settings

_GROUP = "admissionregistration.k8s.io/v1beta1"
_IMAGE = "object.spec.template.spec.containers[0].image"


def mirror(namespace: str) -> list[Json]:
    """Return a mutating admission policy that rewrites images to a registry mirror."""
    RESOURCES["MutatingAdmissionPolicy"] = f"{_GROUP}/mutatingadmissionpolicies"
    RESOURCES["MutatingAdmissionPolicyBinding"] = f"{_GROUP}/mutatingadmissionpolicybindings"
    rule: Json = {
        "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["statefulsets"], "operations": ["CREATE", "UPDATE"],
    }  # fmt: skip
    patch = f"[JSONPatch{{op: 'replace', path: '/spec/template/spec/containers/0/image', value: 'mirror/' + {_IMAGE}}}]"
    conditions = [
        {"name": "here", "expression": f"request.namespace == '{namespace}'"},
        {"name": "not-yet", "expression": f"!{_IMAGE}.startsWith('mirror/')"},
    ]
    spec: Json = {
        "matchConstraints": {"resourceRules": [rule]},
        "matchConditions": conditions,
        "failurePolicy": "Fail",
        "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": patch}}],
    }
    name = f"mirror-{namespace}"
    return [
        {"apiVersion": _GROUP, "kind": "MutatingAdmissionPolicy", "metadata": {"name": name}, "spec": spec},
        {
            "apiVersion": _GROUP,
            "kind": "MutatingAdmissionPolicyBinding",
            "metadata": {"name": name},
            "spec": {"policyName": name},
        },
    ]


async def image(it: Harness) -> str:
    """Return the StatefulSet's image."""
    return str(dig(await it.get("StatefulSet", "orders"), "spec", "template", "spec", "containers", 0, "image"))


async def until_mirrored(it: Harness, *, wanted: bool) -> None:
    """Wait until the policy is in effect, or no longer is."""
    container: Json = {"name": "c", "image": "plain"}
    template: Json = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [container]}}
    probe: Json = {
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"name": "probe", "namespace": it.namespace.name},
        "spec": {"serviceName": "probe", "selector": {"matchLabels": {"a": "b"}}, "template": template},
    }

    async def is_so() -> bool:
        made = await it.admin.apply(probe, manager="a-person")
        await it.admin.delete("StatefulSet", it.namespace.name, "probe", str(dig(made, "metadata", "uid")))
        return (dig(made, "spec", "template", "spec", "containers", 0, "image") != "plain") == wanted

    await eventually(is_so)


@pytest.mark.long
def test_image_rewritten_on_admission_does_not_block_scaling(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace, 1) as it:
            policy = [await it.admin.apply(manifest, manager="a-person") for manifest in mirror(namespace.name)]
            await until_mirrored(it, wanted=True)
            await it.settle()
            assert await image(it) == "mirror/kingbus:1"
            assert (await it.condition("Progressing"))["reason"] == "Converged"
            events = [event for event in await it.events() if event.startswith("ChangedOnAdmission")]
            assert len(events) == 1
            assert "containers[0].image" in events[0]
            before = await it.versions()
            for _ in range(3):
                it.now += timedelta(seconds=1000)
                await it.reconcile()
            assert await it.versions() == before
            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", {"spec": {"replicas": 3}})
            await it.settle()
            assert (await it.status())["ready"] == "3/3"
            assert (await it.condition("Degraded"))["status"] == "False"

            for body in reversed(policy):
                name, uid = (str(dig(body, "metadata", key)) for key in ("name", "uid"))
                await it.admin.delete(str(body["kind"]), None, name, uid)  # type: ignore[arg-type]
            await until_mirrored(it, wanted=False)
            it.now += timedelta(seconds=1000)
            await it.reconcile()
            assert await image(it) == "kingbus:1"

    asyncio.run(scenario())


def test_container_added_by_another_writer_is_reported(namespace: Namespace) -> None:
    """Server-side apply does not remove the container."""

    async def scenario() -> None:
        async with new_harness(namespace, 1) as it:
            await it.settle()
            containers = dig(await it.get("StatefulSet", "orders"), "spec", "template", "spec", "containers")
            assert isinstance(containers, list)
            more = [*containers, {"name": "stranger", "image": "other"}]
            patch: Json = {"spec": {"template": {"spec": {"containers": more}}}}
            await it.admin.merge_patch("StatefulSet", namespace.name, "orders", patch)
            for _ in range(6):
                it.now += timedelta(seconds=2)
                await it.reconcile()
            assert (await it.condition("Degraded"))["reason"] == "Contested"

    asyncio.run(scenario())


@pytest.mark.long
def test_added_env_variable_is_reported_and_scaling_continues(namespace: Namespace) -> None:
    """`kubectl set env` adds variables, and so do tools that restart pods when a Secret changes."""

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            live = await it.get("StatefulSet", "orders")
            variables = dig(live, "spec", "template", "spec", "containers", 0, "env")
            assert isinstance(variables, list)
            variables.append({"name": "TZ", "value": "UTC"})
            where = path("StatefulSet", namespace.name, "orders")
            await it.admin._call("PUT", where, {"fieldManager": "kubectl-set"}, live)
            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", {"spec": {"replicas": 5}})
            await it.settle(20)
            assert len(it.nodes.raft.voters) == 5
            assert "added by kubectl-set" in str((await it.condition("Degraded"))["message"])

    asyncio.run(scenario())


@pytest.mark.long
def test_conflicting_operators_back_off_and_are_reported(namespace: Namespace) -> None:
    """Two Helm releases with different images both watch all namespaces."""

    async def scenario() -> None:
        async with new_harness(namespace, 1) as it:
            await it.settle()
            settings = Settings("kingbus:2", "operator-2")
            other = Reconciler(it.admin, it.nodes, settings, Metrics(), lambda: True, lambda: it.now)
            written = set[object]()
            for _ in range(30):
                it.now += timedelta(seconds=2)
                await it.reconcile()
                await other.reconcile(namespace.name, "orders")
                written.add(dig(await it.get("StatefulSet", "orders"), "metadata", "generation"))
            assert len(written) < 12, "they don't go on for ever"
            degraded = await it.condition("Degraded")
            assert degraded["reason"] == "Contested"
            assert "another Kingbus operator" in str(degraded["message"])

    asyncio.run(scenario())


@pytest.mark.long
def test_mutated_objects_are_not_reapplied_while_paused(namespace: Namespace) -> None:
    """A paused cluster may have been scaled to zero on purpose."""

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            for manifest in mirror(namespace.name):
                await it.admin.apply(manifest, manager="a-person")
            await until_mirrored(it, wanted=True)
            await it.settle()
            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", {"spec": {"paused": True}})
            await it.reconcile()
            await it.admin.merge_patch("StatefulSet", namespace.name, "orders", {"spec": {"replicas": 0}})
            for _ in range(3):
                it.now += timedelta(seconds=1000)
                await it.reconcile()
            assert dig(await it.get("StatefulSet", "orders"), "spec", "replicas") == 0

    asyncio.run(scenario())


@pytest.mark.long
def test_repeatedly_removed_annotation_is_reported(namespace: Namespace) -> None:
    """Some tools strip annotations that they do not know."""

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            bare: Json = {"metadata": {"annotations": {"kingbus.io/cluster-id": None}}}
            for _ in range(15):
                it.now += timedelta(seconds=30)
                await it.admin.merge_patch("PersistentVolumeClaim", namespace.name, "data-orders-1", bare)
                await it.reconcile()
            assert "PersistentVolumeClaim data-orders-1 keep being reverted" in str(await it.condition("Degraded"))

    asyncio.run(scenario())


def test_api_server_outage_is_not_reported_as_contested(namespace: Namespace, monkeypatch: pytest.MonkeyPatch) -> None:
    async def unavailable(*_: object) -> None:
        raise ApiError(503, "ServiceUnavailable", "etcdserver: no leader")

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            bare: Json = {"metadata": {"labels": {"kingbus.io/role": None}}}
            await it.admin.merge_patch("Pod", namespace.name, "orders-1", bare)
            with monkeypatch.context() as outage:
                outage.setattr(it.reconciler._api, "merge_patch", unavailable)
                for _ in range(8):
                    it.now += timedelta(seconds=50)
                    with pytest.raises(ApiError, match="no leader"):
                        await it.reconcile()
            await it.reconcile()
            assert (await it.condition("Degraded"))["status"] == "False"

    asyncio.run(scenario())


def test_source_switch_connection_error_is_reported(namespace: Namespace, monkeypatch: pytest.MonkeyPatch) -> None:
    async def unreachable(*_: object) -> None:
        raise NodeError("the server cannot be asked: db2:3306: Connection refused")

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            monkeypatch.setattr(type(it.nodes), "switch_source", unreachable)
            other: Json = {"spec": {"source": {"endpoints": [{"host": "db2"}]}}}
            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", other)
            for _ in range(8):
                it.now += timedelta(minutes=1)
                await it.reconcile()
            assert "Connection refused" in str((await it.condition("Degraded"))["message"])

    asyncio.run(scenario())


def test_config_change_waits_for_contested_statefulset(namespace: Namespace) -> None:
    """Pods recreated in the meantime would lack the files that the new configuration names."""

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            theirs: Json = {"spec": {"template": {"spec": {"terminationGracePeriodSeconds": 30}}}}
            for _ in range(6):
                await it.admin.merge_patch("StatefulSet", namespace.name, "orders", theirs)
                it.now += timedelta(seconds=20)
                await it.reconcile()
            assert (await it.condition("Degraded"))["reason"] == "Contested"
            await it.admin.merge_patch("StatefulSet", namespace.name, "orders", theirs)
            before = await it.get("ConfigMap", "orders-config")
            await apply_secret(it.admin, namespace.name, "mine", **{"tls.crt": "x", "tls.key": "x"})
            new: Json = {"spec": {"access": {"tls": {"secretRef": {"name": "mine"}}}}}
            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", new)
            it.now += timedelta(seconds=5)
            await it.reconcile()
            assert await it.get("ConfigMap", "orders-config") == before

    asyncio.run(scenario())
