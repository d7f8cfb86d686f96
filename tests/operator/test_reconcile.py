"""The reconciler against a real API server, with only the RBAC rights that it is installed with."""

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from support.kube.api import Namespace, eventually, minimal_cluster, wait_allowed, with_field
from support.kube.harness import HEALTHY_PDB, OWNED_OBJECTS, Harness, apply_secret, new_harness
from support.kube.operator_account import operator_account

from kingbus_operator.api.crd import definition
from kingbus_operator.api.types import Json
from kingbus_operator.build import statefulset
from kingbus_operator.build.common import MANAGER
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.kube.resources import RESOURCES, path
from kingbus_operator.planning.observed import dig
from kingbus_operator.shell.observe import secret_values
from kingbus_operator.shell.reconcile import LeaseLost

INVALID_RESOURCES: Json = {"requests": {"cpu": "2"}, "limits": {"cpu": "1"}}
"""Resources that pass the CRD's schema but fail the validation of the StatefulSet."""


def test_all_objects_are_created_and_converged_cluster_gets_no_writes(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            for kind, name in OWNED_OBJECTS:
                body = await it.get(kind, name)
                assert dig(body, "metadata", "ownerReferences", 0, "name") == "orders"
            before = await it.versions()
            events = await it.events()
            for _ in range(5):
                it.now += timedelta(seconds=1000)
                await it.reconcile()
            assert await it.versions() == before
            assert await it.events() == events

    asyncio.run(scenario())


def test_operator_upgrade_waits_for_approval_but_scaling_does_not(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(
            namespace, body=with_field(minimal_cluster(), "spec.updates", {"approval": "Manual"})
        ) as it:
            await it.settle()
            it.reconciler = it.operator("kingbus:2")
            await it.settle(3)
            waits = await it.condition("Progressing")
            assert (waits["status"], waits["reason"]) == ("False", "UpdateWaits")
            assert (await it.condition("Ready"))["status"] == "True"
            before = await it.versions()
            await it.settle(3)
            assert await it.versions() == before

            cluster = await it.get("BinlogCluster", "orders")
            metadata: Json = {"name": "orders", "namespace": namespace.name}
            grown: Json = {"apiVersion": cluster["apiVersion"], "kind": cluster["kind"], "metadata": metadata}
            await it.admin.apply({**grown, "spec": {"replicas": 5}}, manager="a-person")
            await it.settle()
            assert (await it.status())["ready"] == "5/5"
            pods = await it.admin.list("Pod", namespace.name)
            assert {dig(pod, "spec", "containers", 0, "image") for pod in pods} == {"kingbus:1"}

            command = str((await it.condition("Progressing"))["message"]).split("`")[1]
            key, _, value = command.split()[-1].partition("=")
            metadata["annotations"] = {key: value}
            await it.admin.apply({**grown, "spec": {"replicas": 5}}, manager="a-person")
            await it.settle(1)
            template = dig(await it.get("StatefulSet", "orders"), "spec", "template")
            assert dig(template, "spec", "containers", 0, "image") == "kingbus:2"
            assert "restarting pod" in str((await it.condition("Progressing"))["message"])

    asyncio.run(scenario())


@pytest.mark.parametrize("pinned", [None, "registry.example.com/kingbus:0.2.0"])
@pytest.mark.parametrize("deleted", [False, True])
@pytest.mark.long
def test_pods_are_not_restarted_while_update_awaits_approval(
    namespace: Namespace, monkeypatch: pytest.MonkeyPatch, deleted: bool, pinned: str | None
) -> None:
    """This holds even if the StatefulSet was edited before the upgrade, or is deleted after it."""
    restart: Json = {"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": "2026-12-01T00:00:00Z"}}}
    restart["spec"] = {"containers": [{"name": "kingbus", "env": [{"name": "TZ", "value": "UTC"}]}]}

    async def pods(it: Harness) -> set[object]:
        return {dig(pod, "metadata", "uid") for pod in await it.admin.list("Pod", namespace.name)}

    async def scenario() -> None:
        body = with_field(with_field(minimal_cluster(), "spec.updates", {"approval": "Manual"}), "spec.image", pinned)
        async with new_harness(namespace, body=body) as it:
            await it.settle()
            where, how = path("StatefulSet", namespace.name, "orders"), "application/strategic-merge-patch+json"
            await it.admin._call("PATCH", where, {"fieldManager": "kubectl"}, {"spec": {"template": restart}}, how)
            await it.settle(3)
            before = await pods(it)
            monkeypatch.setattr(statefulset, "_GRACE_SECONDS", 90)  # the next release changes the pod template
            it.reconciler = it.operator("kingbus:2")
            await it.settle(3)
            if deleted:
                found = await it.get("StatefulSet", "orders")
                await it.admin.delete("StatefulSet", namespace.name, "orders", str(dig(found, "metadata", "uid")))
            for _ in range(6):
                budget: Json = {"status": {**HEALTHY_PDB, "disruptionsAllowed": 1}}
                await it.admin.merge_patch("PodDisruptionBudget", namespace.name, "orders/status", budget)
                await it.settle(1)
            assert "your approval" in str((await it.condition("Progressing"))["message"])
            assert await pods(it) == before

    asyncio.run(scenario())


def test_rejected_statefulset_change_leaves_config_unchanged(namespace: Namespace) -> None:
    """Otherwise pods recreated after a drain would not start: their configuration would name unmounted files."""

    async def scenario() -> None:
        body = with_field(minimal_cluster(), "spec.access.users", [{"name": "replica"}])
        async with new_harness(namespace, body=body) as it:
            await it.settle()
            before = await it.get("ConfigMap", "orders-config")
            await apply_secret(it.admin, namespace.name, "mine", **{"tls.crt": "x", "tls.key": "x"})
            new: Json = {
                "access": {"users": None, "tls": {"secretRef": {"name": "mine"}}},
                "resources": INVALID_RESOURCES,
            }
            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", {"spec": new})
            with pytest.raises(ApiError, match="must be less than or equal to cpu limit"):
                await it.reconcile()
            assert await it.get("ConfigMap", "orders-config") == before
            assert "users.yaml" in secret_values(await it.get("Secret", "orders-admin")), "their volume wants it"
            assert "cpu limit" in str((await it.condition("Degraded"))["message"])

    asyncio.run(scenario())


@pytest.mark.long
def test_configmap_is_recreated_while_statefulset_is_rejected(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            await it.admin.merge_patch(
                "BinlogCluster", namespace.name, "orders", {"spec": {"resources": INVALID_RESOURCES}}
            )
            found = await it.get("ConfigMap", "orders-config")
            await it.admin.delete("ConfigMap", namespace.name, "orders-config", str(dig(found, "metadata", "uid")))
            with pytest.raises(ApiError, match="cpu limit"):
                await it.reconcile()
            assert await it.get("ConfigMap", "orders-config") != found

    asyncio.run(scenario())


def test_repeated_api_timeouts_are_reported_as_degraded(namespace: Namespace, monkeypatch: pytest.MonkeyPatch) -> None:
    async def slow(*_: object, **__: object) -> None:
        raise ApiError(0, "Unreachable", "no answer within 15 s")

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            monkeypatch.setattr(it.reconciler._api, "list", slow)
            for _ in range(4):
                it.now += timedelta(minutes=2)
                with pytest.raises(ApiError):
                    await it.reconcile()
            assert "no answer within 15 s" in str((await it.condition("Degraded"))["message"])

    asyncio.run(scenario())


@pytest.mark.long
def test_rejected_statefulset_does_not_block_certificates_or_users(namespace: Namespace) -> None:
    async def scenario() -> None:
        users = [{"name": "dba", "privileges": ["BINLOG ADMIN"]}]
        body = with_field(minimal_cluster(), "spec.access.users", users)
        async with new_harness(namespace, body=body) as it:
            await it.settle()
            shown = secret_values(await it.get("Secret", "orders-tls"))["tls.crt"]
            less: Json = {"users": [{"name": "dba", "privileges": ["PROCESS"]}]}
            new: Json = {"spec": {"resources": INVALID_RESOURCES, "access": less}}
            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", new)
            it.now += timedelta(days=360)
            with pytest.raises(ApiError, match="cpu limit"):
                await it.reconcile()
            assert secret_values(await it.get("Secret", "orders-tls"))["tls.crt"] != shown
            assert "BINLOG ADMIN" not in secret_values(await it.get("Secret", "orders-admin"))["users.yaml"]

    asyncio.run(scenario())


def test_recreated_cluster_does_not_reuse_orphaned_secrets(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle(3)
            names = ("orders-admin", "orders-ca", "orders-tls", "orders-read-token")
            known = {name: secret_values(await it.get("Secret", name)) for name in names}
            previous = await it.get("BinlogCluster", "orders")
            await it.admin.delete("BinlogCluster", namespace.name, "orders", str(dig(previous, "metadata", "uid")))
            for kind, name in OWNED_OBJECTS:  # as --cascade=orphan leaves them
                await it.admin.merge_patch(kind, namespace.name, name, {"metadata": {"ownerReferences": None}})
            await it.admin.create(namespace.scoped(minimal_cluster()))
            await it.reconcile()
            now = {name: secret_values(await it.get("Secret", name)) for name in names}
            for name in names:
                assert not (set(known[name].values()) & set(now[name].values())) - {"[]\n"}

    asyncio.run(scenario())


def test_claims_are_owned_by_cluster_and_not_by_statefulset(namespace: Namespace) -> None:
    """A user who deletes the StatefulSet expects it to be recreated, with its data."""

    async def owners(it: Harness) -> set[object]:
        claims = await it.admin.list("PersistentVolumeClaim", namespace.name)
        return {dig(claim, "metadata", "ownerReferences", 0, "kind") for claim in claims}

    async def scenario() -> None:
        body = with_field(minimal_cluster(), "spec.storage.reclaim", "Delete")
        async with new_harness(namespace, body=body) as it:
            await it.settle()
            policy = dig(await it.get("StatefulSet", "orders"), "spec", "persistentVolumeClaimRetentionPolicy")
            assert policy == {"whenDeleted": "Retain", "whenScaled": "Retain"}
            assert await owners(it) == {"BinlogCluster"}
            assert (await it.status())["phase"] == "Running"
            await it.admin.apply(
                namespace.scoped(with_field(body, "spec.storage.reclaim", "Retain")), manager="a-person"
            )
            await it.settle(3)
            assert await owners(it) == {None}

    asyncio.run(scenario())


def test_service_type_and_node_port_change_together(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            leader: Json = {"type": "NodePort", "nodePort": 30333, "port": 3307}
            for given, kind, port in ((leader, "NodePort", 30333), ({}, "ClusterIP", None)):
                body = with_field(minimal_cluster(), "spec.services", {"leader": given})
                await it.admin.apply(namespace.scoped(body), manager="a-person")
                await it.settle(2)
                spec = (await it.get("Service", "orders"))["spec"]
                assert (dig(spec, "type"), dig(spec, "ports", 0, "nodePort")) == (kind, port)

    asyncio.run(scenario())


def test_replace_annotation_replaces_volume(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            old = await it.get("PersistentVolumeClaim", "data-orders-0")  # the leader's
            asked: Json = {"metadata": {"annotations": {"kingbus.io/replace": "true"}, "finalizers": None}}
            await it.admin.merge_patch("PersistentVolumeClaim", namespace.name, "data-orders-0", asked)
            await it.settle(20)
            new = await it.get("PersistentVolumeClaim", "data-orders-0")
            assert dig(new, "metadata", "uid") != dig(old, "metadata", "uid")
            status = await it.status()
            assert (status["ready"], status["phase"]) == ("3/3", "Running")
            assert status["leader"] != "orders-0"

    asyncio.run(scenario())


def test_internal_error_is_shown_in_status_until_reconcile_succeeds(
    namespace: Namespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            with monkeypatch.context() as broken:
                broken.setattr("kingbus_operator.shell.reconcile.plan", lambda *_: 1 // 0)
                for _ in range(2):
                    with pytest.raises(ZeroDivisionError):
                        await it.reconcile()
                degraded = await it.condition("Degraded")
                assert (degraded["status"], degraded["reason"]) == ("True", "OperatorFailed")
                assert "hit an internal error (ZeroDivisionError)" in str(degraded["message"])
                assert (await it.condition("Progressing"))["status"] == "Unknown"
                assert (await it.status())["clusterId"] == it.nodes.raft.id
            await it.settle(1)
            assert (await it.status())["phase"] == "Running"

    asyncio.run(scenario())


def test_lack_of_progress_is_reported_as_standstill(namespace: Namespace) -> None:
    """No StatefulSet controller runs here, so no pods appear, as when a quota forbids them."""

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            for _ in range(3):
                await it.reconcile()
            assert (await it.condition("Degraded"))["status"] == "False"
            it.now += timedelta(minutes=6)
            await it.reconcile()
            degraded = await it.condition("Degraded")
            assert (degraded["status"], degraded["reason"]) == ("True", "Standstill")
            assert "`kubectl describe statefulset,pod -l app.kubernetes.io/instance=orders`" in str(degraded["message"])
            await it.settle()
            assert (await it.status())["phase"] == "Running"

    asyncio.run(scenario())


def test_status_of_new_and_running_cluster(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.reconcile()
            assert (await it.condition("Ready"))["status"] == "False"
            assert (await it.condition("Progressing"))["status"] == "True"
            await it.settle()
            status = await it.status()
            assert status["ready"] == "3/3"
            assert status["leader"] == "orders-0"
            assert status["source"] == {
                "endpoint": "mysql-0.mysql:3306",
                "state": "Connected",
                "semiSync": True,
                "lagSeconds": 0.0,
            }
            assert status["connectedReplicas"] == 2
            assert status["observedGeneration"] == 1
            assert status["phase"] == "Running"
            assert [dig(member, "role") for member in status["members"]] == ["leader", "follower", "follower"]  # type: ignore[attr-defined]
            for kind in ("Ready", "QuorumHealthy", "SourceConnected"):
                assert (await it.condition(kind))["status"] == "True", kind
            for kind in ("Progressing", "Degraded"):
                assert (await it.condition(kind))["status"] == "False", kind
            scale = await it.admin.get("BinlogCluster", namespace.name, "orders/scale")
            assert dig(scale, "status", "replicas") == 3
            assert "app.kubernetes.io/instance=orders" in str(dig(scale, "status", "selector"))

    asyncio.run(scenario())


def test_condition_transition_sets_time_and_emits_one_event(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            since = (await it.condition("Ready"))["lastTransitionTime"]
            it.now += timedelta(minutes=5)
            it.nodes.partitioned = True
            it.nodes.rafts.step()
            for _ in range(3):
                await it.reconcile()
            quorum = await it.condition("QuorumHealthy")
            assert quorum["status"] == "False"
            assert quorum["lastTransitionTime"] == it.now.strftime("%Y-%m-%dT%H:%M:%SZ")
            assert len([event for event in await it.events() if event.startswith("QuorumHealthyFalse")]) == 1
            assert (await it.condition("Ready"))["lastTransitionTime"] != since
            it.nodes.partitioned = False
            it.nodes.rafts.step()
            await it.reconcile()
            assert (await it.condition("Ready"))["status"] == "True"

    asyncio.run(scenario())


def test_scaling_from_1_to_3_to_5_to_3(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace, 1) as it:
            await it.settle()
            it.nodes.commands.clear()
            for size in (3, 5, 3):
                body = with_field(minimal_cluster(), "spec.replicas", size)
                await it.admin.apply(namespace.scoped(body), manager="a-person")
                await it.settle()
                assert sorted(it.nodes.raft.voters) == [f"orders-{ordinal}" for ordinal in range(size)]
                assert dig(await it.get("StatefulSet", "orders"), "spec", "replicas") == size
            assert it.nodes.commands == [
                *(f"add orders-{ordinal}" for ordinal in range(1, 5)),
                "remove orders-4",
                "remove orders-3",
            ]
            assert any("MemberAdded" in event for event in await it.events())

    asyncio.run(scenario())


def test_rolling_update_evicts_leader_last(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            it.nodes.commands.clear()
            before = await it.admin.list("Pod", namespace.name)
            budget: Json = {"status": {"disruptionsAllowed": 1, **HEALTHY_PDB}}
            body = with_field(minimal_cluster(), "spec.image", "kingbus:2")
            await it.admin.apply(namespace.scoped(body), manager="a-person")
            for _ in range(8):
                await it.admin.merge_patch("PodDisruptionBudget", namespace.name, "orders/status", budget)
                await it.settle(1)
            pods = await it.admin.list("Pod", namespace.name)
            assert {dig(pod, "spec", "containers", 0, "image") for pod in pods} == {"kingbus:2"}
            assert {dig(p, "metadata", "uid") for p in before}.isdisjoint(dig(p, "metadata", "uid") for p in pods)
            assert it.nodes.commands == ["transfer orders-1"]
            assert (await it.status())["currentImage"] == "kingbus:2"

    asyncio.run(scenario())


def test_disruption_budget_blocks_eviction(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            before = await it.admin.list("Pod", namespace.name)
            body = with_field(minimal_cluster(), "spec.image", "kingbus:2")
            await it.admin.apply(namespace.scoped(body), manager="a-person")
            await it.settle(4)  # nothing updates the budget's status here, so it allows no eviction
            after = await it.admin.list("Pod", namespace.name)
            assert {dig(p, "metadata", "uid") for p in before} == {dig(p, "metadata", "uid") for p in after}
            assert (await it.condition("Progressing"))["status"] == "True"

    asyncio.run(scenario())


def test_unready_pods_are_updated_despite_disruption_budget(namespace: Namespace) -> None:
    """The API server evicts no running pod while too few are healthy, but the new template may be the fix."""

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            it.nodes.commands.clear()
            unready: Json = {"status": {"conditions": [{"type": "Ready", "status": "False"}]}}
            for ordinal in range(3):
                await it.admin.merge_patch("Pod", namespace.name, f"orders-{ordinal}/status", unready)
            budget: Json = {"status": {**HEALTHY_PDB, "currentHealthy": 0, "disruptionsAllowed": 0}}
            await it.admin.merge_patch("PodDisruptionBudget", namespace.name, "orders/status", budget)
            await it.admin.apply(
                namespace.scoped(with_field(minimal_cluster(), "spec.image", "kingbus:2")), manager="a-person"
            )
            await it.settle(8)
            pods = await it.admin.list("Pod", namespace.name)
            assert {dig(pod, "spec", "containers", 0, "image") for pod in pods} == {"kingbus:2"}
            assert it.nodes.commands == ["transfer orders-1"], "one at a time, the leader last"

    asyncio.run(scenario())


def test_delayed_requests_of_paused_operator_conflict(namespace: Namespace, monkeypatch: pytest.MonkeyPatch) -> None:
    """An operator may pause for minutes between checking its Lease and sending a request, while another takes over."""

    async def scenario() -> None:
        async with new_harness(namespace, 1) as it:
            api, sent = it.reconciler._api, list[tuple[Json, partial[Coroutine[Any, Any, Json]]]]()
            apply = api.apply

            async def record(
                manifest: Json, *, manager: str = MANAGER, subresource: str | None = None, dry_run: bool = False
            ) -> Json:
                command = partial(apply, manifest, manager=manager, subresource=subresource, dry_run=dry_run)
                sent.append((manifest, command))
                return await command()

            monkeypatch.setattr(api, "apply", record)
            await it.settle()
            await it.admin.apply(namespace.scoped(minimal_cluster(replicas=3)), manager="a-person")
            await it.settle()
            before = await it.versions()
            assert {(str(manifest["kind"]), str(dig(manifest, "metadata", "name"))) for manifest, _ in sent} >= {
                *OWNED_OBJECTS
            }
            for manifest, command in sent:
                with pytest.raises(ApiError) as refused:
                    await command()
                assert refused.value.conflict, manifest["kind"]
            assert await it.versions() == before

    asyncio.run(scenario())


def test_outdated_crd_is_reported(namespace: Namespace) -> None:
    """Helm never upgrades an installed CRD, so an upgraded operator may run with the old one."""

    async def knows_the_id(api: Api) -> bool:
        probe = namespace.scoped(minimal_cluster("probe"))
        await api.apply(probe, manager="a-person")
        try:
            await api.apply({**probe, "status": {"clusterId": "x"}}, manager="probe", subresource="status")
        except ApiError:
            return False
        return True

    async def scenario() -> None:
        old = definition()
        fields = dig(old, "spec", "versions", 0, "schema", "openAPIV3Schema", "properties", "status", "properties")
        assert isinstance(fields, dict)
        del fields["clusterId"]
        async with new_harness(namespace) as it:

            async def forgotten() -> bool:
                return not await knows_the_id(it.admin)

            await it.admin.apply(old)
            try:
                await eventually(forgotten)
                for _ in range(2):
                    with pytest.raises(ApiError, match="clusterId"):
                        await it.settle()
                (message,) = [event for event in await it.events() if event.startswith("OldDefinition")]
                assert "apply the CRDs of this release first" in message
            finally:
                await it.admin.apply(definition())
                await eventually(lambda: knows_the_id(it.admin))
            await it.settle()
            assert (await it.status())["phase"] == "Running"

    asyncio.run(scenario())


def test_foreign_service_is_left_alone_and_reported(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            ports = [{"name": "mysql", "port": 3306, "protocol": "TCP", "targetPort": 3306}]
            theirs: Json = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "orders"}}
            theirs["spec"] = {"selector": {"app": "shop"}, "ports": ports}
            before = await it.admin.create(namespace.scoped(theirs))
            await it.settle(2)
            assert await it.get("Service", "orders") == before
            assert await it.admin.get("StatefulSet", namespace.name, "orders") is None
            degraded = await it.condition("Degraded")
            assert (degraded["status"], degraded["reason"]) == ("True", "NameTaken")
            assert "Service orders already exists and belongs to another application" in str(degraded["message"])

    asyncio.run(scenario())


def test_pod_monitor_is_created_without_prometheus_rule_crd(namespace: Namespace) -> None:
    """Collectors other than Prometheus often install the PodMonitor CRD alone."""

    async def scenario() -> None:
        async with new_harness(
            namespace, body=with_field(minimal_cluster(), "spec.monitoring.labels", {"release": "stack"})
        ) as it:
            await it.admin.apply(MONITORS)
            try:
                await eventually(lambda: served(it.admin, namespace.name))
                await it.settle()
                assert (await it.condition("Ready"))["status"] == "True"
                assert (await it.condition("Progressing"))["reason"] == "Converged"
                assert dig(await it.get("PodMonitor", "orders"), "metadata", "ownerReferences", 0, "name") == "orders"
                assert len(await it.admin.list("PodMonitor", namespace.name, {"release": "stack"})) == 1
            finally:
                name = str(dig(MONITORS, "metadata", "name"))
                found = await it.admin.get("CustomResourceDefinition", None, name)
                uid: Json = {"preconditions": {"uid": dig(found, "metadata", "uid")}}
                await it.admin._call("DELETE", path("CustomResourceDefinition", None, name), {}, uid)

    asyncio.run(scenario())


MONITORS: Json = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {
        "name": "podmonitors.monitoring.coreos.com",
        "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"},
    },
    "spec": {
        "group": "monitoring.coreos.com",
        "names": {
            "kind": "PodMonitor",
            "listKind": "PodMonitorList",
            "plural": "podmonitors",
            "singular": "podmonitor",
        },
        "scope": "Namespaced",
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
            }
        ],
    },
}


async def served(api: Api, namespace: str) -> bool:
    try:
        await api.list("PodMonitor", namespace)
    except ApiError:
        return False
    return True


@pytest.mark.parametrize(
    ("wrong_resources", "told"),
    [
        ({"limits": {"memory": "much"}}, "quantities must match"),
        ({"limits": {"memory": "1Gi"}, "requests": {"memory": "2Gi"}}, "must be less than or equal to memory limit"),
    ],
)
@pytest.mark.long(but="wrong_resources0*")
def test_rejected_statefulset_is_reported_and_routing_continues(
    wrong_resources: Json, told: str, namespace: Namespace
) -> None:
    """The CRD passes some fields through unchecked, and only the StatefulSet's validation rejects them."""

    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            wrong = with_field(minimal_cluster(), "spec.resources", wrong_resources)
            wrong = with_field(wrong, "spec.source.endpoints", [{"host": "other"}])
            await it.admin.apply(namespace.scoped(wrong), manager="a-person")
            it.nodes.rafts.transfer("orders-0", "orders-1")
            with pytest.raises(ApiError):  # the queue counts the error, and retries with backoff
                await it.reconcile()

            degraded = await it.condition("Degraded")
            assert (degraded["status"], degraded["reason"]) == ("True", "ApiServerRefused")
            assert "StatefulSet orders" in str(degraded["message"])
            assert told in str(degraded["message"])
            assert it.nodes.endpoints == ("other:3306",), "a lost source does not wait for somebody to mend that"
            status = await it.status()
            assert (status["leader"], status["observedGeneration"]) == ("orders-1", 2)
            service = await it.get("Service", "orders")
            assert dig(service, "spec", "selector") == {"statefulset.kubernetes.io/pod-name": "orders-1"}
            pod = await it.get("Pod", "orders-1")
            assert dig(pod, "metadata", "labels", "kingbus.io/role") == "leader"
            assert any("ApiServerRefused" in event for event in await it.events())

            await it.admin.apply(namespace.scoped(minimal_cluster()), manager="a-person")
            await it.settle(2)
            assert (await it.condition("Degraded"))["status"] == "False"

    asyncio.run(scenario())


@pytest.mark.long
def test_rejected_service_does_not_block_pods(namespace: Namespace) -> None:
    """An invalid annotation stands in for causes such as a load balancer quota."""
    wrong = with_field(minimal_cluster(), "spec.services", {"replicas": {"annotations": {"not a name": "x"}}})

    async def scenario() -> None:
        async with new_harness(namespace, body=with_field(wrong, "spec.replicas", 1)) as it:
            await it.settle()
            assert (await it.status())["ready"] == "1/1"
            degraded = await it.condition("Degraded")
            assert (degraded["status"], degraded["reason"]) == ("True", "ApiServerRefused")
            assert "Service orders-replicas" in str(degraded["message"])

    asyncio.run(scenario())


def test_operator_restores_own_fields_and_keeps_those_of_others(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            theirs: Json = {"metadata": {"annotations": {"team": "data"}}, "spec": {"sessionAffinity": "ClientIP"}}
            await it.admin.merge_patch("Service", namespace.name, "orders", theirs)
            wrong: Json = {"spec": {"selector": {"app": "other"}}}
            await it.admin.merge_patch("Service", namespace.name, "orders-replicas", wrong)
            await it.settle(1)
            service = await it.get("Service", "orders")
            assert dig(service, "metadata", "annotations", "team") == "data"
            assert dig(service, "spec", "sessionAffinity") == "ClientIP"
            selector = dig(await it.get("Service", "orders-replicas"), "spec", "selector")
            assert isinstance(selector, dict)
            assert selector["app.kubernetes.io/instance"] == "orders"
            fields = dig(service, "metadata", "managedFields")
            assert isinstance(fields, list)
            owned = {(dig(entry, "manager"), dig(entry, "operation")): str(dig(entry, "fieldsV1")) for entry in fields}
            assert "f:selector" in owned["kingbus-leader", "Update"]
            assert "f:selector" not in owned["kingbus-operator", "Apply"]
            assert "f:ports" in owned["kingbus-operator", "Apply"]

    asyncio.run(scenario())


@pytest.mark.parametrize("kind", ["ClusterIP", "NodePort"])
def test_foreign_ips_and_ports_are_removed_from_leader_service(namespace: Namespace, kind: str) -> None:
    """Anyone who may patch the Service could use them to intercept other applications' traffic."""

    async def scenario() -> None:
        async with new_harness(namespace, 1) as it:
            leader: Json = {"spec": {"services": {"leader": {"type": kind}}}}
            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", leader)
            await it.settle()
            wanted = dict(await it.get("Service", "orders"))["spec"]
            https: Json = {"name": "https", "port": 443, "targetPort": 8443}
            for ports in ([{"name": "mysql", "port": 3306}, https], [{**https, "name": "mysql"}]):
                taken: Json = {"externalIPs": ["10.20.30.40"], "loadBalancerIP": "10.20.30.41", "ports": ports}
                await it.admin.merge_patch("Service", namespace.name, "orders", {"spec": taken})
                await it.reconcile()
                found = dict(await it.get("Service", "orders"))["spec"]
                assert {**found, "ports": None} == {**wanted, "ports": None}  # type: ignore[dict-item]
                assert [dig(port, "port") for port in dig(found, "ports")] == [3306]  # type: ignore[attr-defined]
            before = await it.versions()
            await it.reconcile()
            assert (await it.versions())["Service", "orders"] == before["Service", "orders"]

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("content", "reason", "words"),
    [
        (None, "SourceCredentialsSecretMissing", "Secret orders-source does not exist"),
        ({"username": "repl"}, "SourceCredentialsKeyMissing", "Secret orders-source has no key password"),
        ({"username": "", "password": "x"}, "SourceCredentialsKeyMissing", "Secret orders-source has no key username"),
    ],
)
@pytest.mark.long(but="None-*")
def test_degraded_condition_names_missing_secret_or_key(
    namespace: Namespace, content: dict[str, str] | None, reason: str, words: str
) -> None:
    async def scenario() -> None:
        async with new_harness(namespace, secrets=False) as it:
            await apply_secret(it.admin, namespace.name, "orders-replicas", replica="pw")
            if content is not None:
                await apply_secret(it.admin, namespace.name, "orders-source", **content)
            await it.reconcile()
            degraded = await it.condition("Degraded")
            assert (degraded["status"], degraded["reason"]) == ("True", reason)
            assert words in str(degraded["message"])
            await apply_secret(it.admin, namespace.name, "orders-source", username="repl", password="pw")
            await it.settle()
            assert (await it.condition("Degraded"))["status"] == "False"

    asyncio.run(scenario())


def test_switch_to_source_missing_transactions_is_reported_and_retried(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            it.nodes.commands.clear()
            it.nodes.refuse_switch = "0-1-4"
            body = with_field(minimal_cluster(), "spec.source.endpoints", [{"host": "other"}])
            await it.admin.apply(namespace.scoped(body), manager="a-person")
            for _ in range(3):
                await it.reconcile()
            degraded = await it.condition("Degraded")
            assert degraded["reason"] == "SourceSwitchRefused"
            assert "0-1-4" in str(degraded["message"])
            assert it.nodes.commands == ["switch"], "not asked again at once"
            it.nodes.refuse_switch = None
            it.now += timedelta(minutes=2)
            await it.settle(2)
            assert it.nodes.endpoints == ("other:3306",)
            assert (await it.condition("Degraded"))["status"] == "False"

    asyncio.run(scenario())


def test_paused_cluster_gets_only_status_updates(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            body = with_field(with_field(minimal_cluster(), "spec.paused", value=True), "spec.image", "kingbus:2")
            await it.admin.apply(namespace.scoped(body), manager="a-person")
            before = await it.versions()
            await it.settle(2)
            after = await it.versions()
            written = {key for key in after if after[key] != before[key]}
            assert written == {("BinlogCluster", "orders")}
            assert (await it.status())["phase"] == "Paused"

    asyncio.run(scenario())


def test_operator_without_lease_writes_nothing(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            it.is_active = False
            with pytest.raises(LeaseLost):
                await it.reconcile()
            assert await it.admin.list("StatefulSet", namespace.name) == []

    asyncio.run(scenario())


def test_cluster_deletion_needs_no_finalizer(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle()
            body = await it.get("BinlogCluster", "orders")
            assert "finalizers" not in str(body["metadata"])
            await it.admin.delete("BinlogCluster", namespace.name, "orders", str(dig(body, "metadata", "uid")))
            assert await it.admin.get("BinlogCluster", namespace.name, "orders") is None
            assert await it.reconciler.reconcile(namespace.name, "orders") is None

    asyncio.run(scenario())


def test_pods_meet_restricted_pod_security_standard(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            label: Json = {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}
            where = path("Namespace", None, namespace.name)
            await it.admin._call("PATCH", where, {}, label, "application/merge-patch+json")
            await it.settle(2)  # pods that violate the standard would be rejected
            assert len(await it.admin.list("Pod", namespace.name)) == 3

    asyncio.run(scenario())


@contextmanager
def forbidden() -> Iterator[None]:
    with pytest.raises(ApiError) as raised:
        yield
    assert raised.value.status == 403


def test_pod_account_can_access_only_its_leader_service(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle(2)
            request: Json = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
            where = path("ServiceAccount", namespace.name, "orders", "token")
            token = str(dig(await it.admin._call("POST", where, {}, request), "status", "token"))
            touch: Json = {"metadata": {"annotations": {"x": "y"}}}
            async with Api(namespace.plane.as_token(token)) as pod:
                await wait_allowed(pod, ("Service", namespace.name, "orders"))
                assert await pod.get("Service", namespace.name, "orders") is not None
                for kind in RESOURCES:
                    if kind not in ("Node", "StorageClass", "PodMonitor", "PrometheusRule", "Certificate"):
                        with forbidden():
                            await pod.list(kind, namespace.name)
                for kind, name in [part for part in OWNED_OBJECTS if part != ("Service", "orders")]:
                    with forbidden():
                        await pod.get(kind, namespace.name, name)
                    with forbidden():
                        await pod.merge_patch(kind, namespace.name, name, touch)
                uid = str(dig(await it.get("Service", "orders"), "metadata", "uid"))
                with forbidden():
                    await pod.delete("Service", namespace.name, "orders", uid)
                with forbidden():
                    await pod.merge_patch("BinlogCluster", namespace.name, "orders", {"spec": {"replicas": 5}})

    asyncio.run(scenario())


def test_operator_account_has_no_excess_rights(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle(1)
            async with Api(await operator_account(namespace.plane)) as api:
                with forbidden():
                    await api.merge_patch("BinlogCluster", namespace.name, "orders", {"spec": {"replicas": 5}})
                with forbidden():
                    await api.list("Secret", namespace.name)
                secrets: Json = {"apiGroups": [""], "resources": ["nodes"], "verbs": ["*"]}
                role: Json = {
                    "apiVersion": "rbac.authorization.k8s.io/v1",
                    "kind": "Role",
                    "metadata": {"name": "more", "namespace": namespace.name},
                    "rules": [secrets],
                }
                with pytest.raises(ApiError, match="attempting to grant RBAC permissions not currently held"):
                    await api.apply(role)

    asyncio.run(scenario())


def test_pods_mount_tls_secret_but_not_ca_key(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with new_harness(namespace) as it:
            await it.settle(1)
            tls = secret_values(await it.get("Secret", "orders-tls"))
            assert set(tls) == {"ca.crt", "tls.crt", "tls.key"}
            mounted = str(dig(await it.get("StatefulSet", "orders"), "spec", "template"))
            assert "orders-tls" in mounted
            assert "orders-ca'" not in mounted, "the CA's key is for the operator alone"

    asyncio.run(scenario())
