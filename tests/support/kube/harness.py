"""A harness that runs the reconciler against a real API server, with fake nodes and a manual clock."""

import base64
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime

from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import Api
from kingbus_operator.planning.observed import dig
from kingbus_operator.shell.metrics import Metrics
from kingbus_operator.shell.reconcile import Reconciler, Settings
from support.kube.api import Namespace, minimal_cluster
from support.kube.fake_controllers import FakeNodes, kubelet, statefulset_controller
from support.kube.operator_account import operator_account

OWNED_OBJECTS = [
    ("ServiceAccount", "orders"),
    ("Role", "orders"),
    ("RoleBinding", "orders"),
    ("NetworkPolicy", "orders"),
    ("PodDisruptionBudget", "orders"),
    ("StatefulSet", "orders"),
    ("Service", "orders"),
    ("Service", "orders-nodes"),
    ("Service", "orders-replicas"),
    ("Secret", "orders-ca"),
    ("Secret", "orders-tls"),
    ("Secret", "orders-admin"),
    ("Secret", "orders-read-token"),
    ("ConfigMap", "orders-config"),
]
HEALTHY_PDB: Json = {"currentHealthy": 3, "desiredHealthy": 2, "expectedPods": 3, "observedGeneration": 1}


@dataclass(slots=True)
class Harness:
    """A BinlogCluster with its reconciler, fake nodes, and a clock that tests advance."""

    namespace: Namespace
    admin: Api
    operator: Callable[[str], Reconciler]
    """Creates a reconciler whose default node image is the argument."""
    reconciler: Reconciler
    nodes: FakeNodes
    name: str = "orders"
    now: datetime = field(default_factory=lambda: datetime.now(UTC))
    is_active: bool = True

    async def reconcile(self) -> None:
        """Reconcile once."""
        await self.reconciler.reconcile(self.namespace.name, self.name)

    async def settle(self, rounds: int = 12) -> None:
        """Let operator, controller and kubelet take turns, until two turns in a row have changed nothing."""
        seen = []
        for _ in range(rounds):
            seen.append(await self._state())
            if seen[-3:] == seen[-1:] * 3:
                break
            await self.reconcile()
            await statefulset_controller(self.admin, self.namespace.name, self.name)
            await kubelet(self.admin, self.namespace.name, self.name, self.nodes)
        await self.reconcile()

    async def _state(self):
        """Return a value that changes with every write to the API server, command to a node, or membership change."""
        listed = await self.admin._call("GET", f"/api/v1/namespaces/{self.namespace.name}/configmaps", {"limit": "1"})
        rafts = [
            (raft.leader, raft.term, raft.expected_voters, repr(raft.members)) for raft in self.nodes.rafts.clusters
        ]
        return listed["metadata"]["resourceVersion"], len(self.nodes.commands), rafts

    async def get(self, kind: str, name: str) -> Json:
        found = await self.admin.get(kind, self.namespace.name, name)
        assert found is not None, (kind, name)
        return found

    async def status(self) -> Json:
        status = (await self.get("BinlogCluster", self.name))["status"]
        assert isinstance(status, dict)
        return status

    async def condition(self, kind: str) -> Json:
        conditions = (await self.status())["conditions"]
        assert isinstance(conditions, list)
        found: Json = next(item for item in conditions if item["type"] == kind)
        return found

    async def versions(self) -> dict[tuple[str, str], object]:
        """Return the resourceVersion of each of the cluster's objects."""
        found = {}
        for kind in ("BinlogCluster", "Pod", *dict.fromkeys(kind for kind, _ in OWNED_OBJECTS)):
            for body in await self.admin.list(kind, self.namespace.name):
                found[kind, str(dig(body, "metadata", "name"))] = dig(body, "metadata", "resourceVersion")
        return found

    async def events(self) -> list[str]:
        found = await self.admin.list("Event", self.namespace.name)
        return [f"{dig(event, 'reason')}: {dig(event, 'message')}" for event in found]


@asynccontextmanager
async def new_harness(
    namespace: Namespace, replicas: int = 3, *, secrets: bool = True, body: Json | None = None
) -> AsyncIterator[Harness]:
    """Create a BinlogCluster that has not been reconciled yet."""
    async with Api(namespace.plane.admin) as admin, Api(await operator_account(namespace.plane)) as api:
        nodes = FakeNodes()
        harness: Harness

        def operator(image: str) -> Reconciler:
            settings = Settings(image, "operator-1")
            return Reconciler(api, nodes, settings, Metrics(), lambda: harness.is_active, lambda: harness.now)

        harness = Harness(namespace, admin, operator, operator("kingbus:1"), nodes)
        if secrets:
            await apply_secret(admin, namespace.name, "orders-source", username="repl", password="pw")
            await apply_secret(admin, namespace.name, "orders-replicas", replica="pw")
        await admin.create(namespace.scoped(body or minimal_cluster(replicas=replicas)))
        yield harness


async def apply_secret(admin: Api, namespace: str, name: str, **content: str) -> None:
    """Create or replace a Secret."""
    data = {key: base64.b64encode(value.encode()).decode() for key, value in content.items()}
    metadata: Json = {"name": name, "namespace": namespace}
    await admin.apply({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}, manager="a-person")
