"""Fake controllers, kubelets and Kingbus nodes for a control plane that has none. Tests step them explicitly."""

import copy
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime

from kingbus_operator.api.types import FromArchive, Json
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.kube.nodes import NodeError, Target
from kingbus_operator.planning.observed import NodeView, SourceView, dig, number
from support.kube.fake_raft import Disk, FakeRaft, FakeRafts, RefusedError


@dataclass(slots=True)
class FakeNodes:
    """The nodes of one cluster, simulated by `rafts`. Each has the disk of its pod's claim; `kubelet` starts them."""

    rafts: FakeRafts = field(init=False)
    running: dict[str, Disk] = field(default_factory=dict)
    """By pod."""
    incarnations: dict[str, Disk] = field(default_factory=dict)
    """By the uid of the claim."""
    capacity: int = 99
    """How many pods fit on the machines."""
    partitioned: bool = False
    """The nodes respond to the operator but cannot reach each other."""
    endpoints: tuple[str, ...] = ("mysql-0.mysql:3306",)
    settings: Json = field(
        default_factory=lambda: {
            "flavor": "auto",
            "server_id": 100,
            "semi_sync": True,
            "compression": ["uncompressed"],
            "tls": {"mode": "preferred"},
            "start": "earliest",
        }
    )
    refuse_switch: str | None = None
    required_pod: str | None = None
    """A pod that the leader refuses to remove, for a reason that its status does not show."""
    commands: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.rafts = FakeRafts(lambda: {} if self.partitioned else self.running)

    @property
    def raft(self) -> FakeRaft:
        """The only cluster that was ever bootstrapped."""
        (raft,) = self.rafts.clusters
        return raft

    def start(self, pod: str, claim: str) -> None:
        """Start a pod with the volume of a claim."""
        self.running[pod] = self.incarnations.setdefault(claim, Disk(len(self.incarnations) + 1))

    async def poll(self, target: Target) -> NodeView:
        pod = _pod_of(target)
        assert target.token
        assert "BEGIN CERTIFICATE" in target.ca
        if pod not in self.running:
            raise NodeError(f"{pod} does not respond")
        source = SourceView(
            self.endpoints[0],
            "connected",
            semi_sync=True,
            lag_seconds=0.0,
            configured=self.endpoints,
            settings=dict(self.settings),
        )
        view = self.rafts.view(pod, self.running[pod], source)
        return replace(view, replicas=2 if view.role == "leader" else 0)

    async def init(
        self,
        target: Target,
        cluster: str,
        incarnation: str,
        voters: int,
        archive: FromArchive | None = None,
        *,
        continue_archive: bool = False,
    ) -> list[str]:
        with self._command(
            f"begin {_pod_of(target)}, {voters} voters{', from the archive' if archive or continue_archive else ''}"
        ):
            self.rafts.bootstrap(_pod_of(target), cluster, incarnation, voters)
        return []

    async def add_member(self, target: Target, name: str, address: str) -> None:
        assert address.startswith(f"{name}.")
        with self._command(f"add {name}"):
            self.rafts.add(_pod_of(target), name)

    async def remove_member(self, target: Target, address: str) -> None:
        name = address.partition(".")[0]
        with self._command(f"remove {name}"):
            if name == self.required_pod:
                raise RefusedError(f"without {name} there would be too few")
            self.rafts.remove(_pod_of(target), name)

    async def transfer(self, target: Target, address: str) -> None:
        to = address.partition(".")[0]
        with self._command(f"transfer {to}"):
            self.rafts.transfer(_pod_of(target), to)

    async def set_source(self, target: Target, changes: Json) -> None:
        assert _pod_of(target) == self.raft.leader
        self.commands.append(f"set {sorted(changes)}")
        self.settings |= changes

    async def switch_source(self, target: Target, endpoints: tuple[str, ...]) -> None:
        assert _pod_of(target) == self.raft.leader
        self.commands.append("switch")
        if self.refuse_switch is not None:
            raise NodeError("the new source lacks transactions", refused=True, missing=self.refuse_switch)
        self.endpoints = endpoints

    @contextmanager
    def _command(self, command: str) -> Iterator[None]:
        self.commands.append(command)
        try:
            yield
        except RefusedError as error:
            raise NodeError(str(error), refused=True) from error


def _pod_of(target: Target) -> str:
    return target.host.partition(".")[0]


async def statefulset_controller(api: Api, namespace: str, name: str) -> None:
    """Create missing pods and claims, delete surplus pods, and update observedGeneration."""
    live = await api.get("StatefulSet", namespace, name)
    if live is None:
        return
    wanted = number(dig(live, "spec", "replicas"))
    for ordinal in range(wanted):
        await ensure_claim(api, live, namespace, f"data-{name}-{ordinal}")
        if await api.get("Pod", namespace, f"{name}-{ordinal}") is None:
            await api.create(_pod(live, namespace, name, ordinal))
    for body in await api.list("Pod", namespace, {"app.kubernetes.io/instance": name}):
        pod_name = str(dig(body, "metadata", "name"))
        if int(pod_name.rpartition("-")[2]) >= wanted:
            await delete_now(api, namespace, pod_name)
    generation = dig(live, "metadata", "generation")
    if dig(live, "status", "observedGeneration") != generation:
        status: Json = {"status": {"observedGeneration": generation, "replicas": wanted}}
        await api.merge_patch("StatefulSet", namespace, f"{name}/status", status)


async def kubelet(api: Api, namespace: str, name: str, nodes: FakeNodes) -> None:
    """Make all schedulable pods of a cluster ready, remove terminating pods, and then step the nodes."""
    nodes.running.clear()
    for body in await api.list("Pod", namespace, {"app.kubernetes.io/instance": name}):
        pod_name = str(dig(body, "metadata", "name"))
        claim = await api.get("PersistentVolumeClaim", namespace, f"data-{pod_name}")
        if dig(body, "metadata", "deletionTimestamp") is not None:
            await delete_now(api, namespace, pod_name)
        elif int(pod_name.rpartition("-")[2]) >= nodes.capacity or dig(claim, "status", "phase") != "Bound":
            unschedulable: Json = {
                "type": "PodScheduled",
                "status": "False",
                "reason": "Unschedulable",
                "message": "no room",
            }
            await api.merge_patch("Pod", namespace, f"{pod_name}/status", {"status": {"conditions": [unschedulable]}})
        else:
            nodes.start(pod_name, str(dig(claim, "metadata", "uid")))
            if dig(body, "status", "phase") != "Running":
                await _report_running(api, namespace, pod_name)
    nodes.rafts.step()


async def _report_running(api: Api, namespace: str, pod: str) -> None:
    now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    ready: Json = {"type": "Ready", "status": "True", "lastTransitionTime": now}
    address = f"10.0.0.{int(pod.rpartition('-')[2]) + 1}"
    status: Json = {
        "phase": "Running",
        "podIP": address,
        "podIPs": [{"ip": address}],
        "conditions": [ready],
    }
    await api.merge_patch("Pod", namespace, f"{pod}/status", {"status": status})


async def garbage_collector(api: Api, namespace: str, name: str) -> None:
    """Delete the objects of a deleted BinlogCluster, except its volumes."""
    network = ("Service", "NetworkPolicy", "PodDisruptionBudget")
    for kind in ("StatefulSet", "Pod", *network, "ConfigMap", "Secret", "RoleBinding", "Role", "ServiceAccount"):
        for body in await api.list(kind, namespace, {"app.kubernetes.io/instance": name}):
            pod_name = str(dig(body, "metadata", "name"))
            if kind == "Pod":
                await delete_now(api, namespace, pod_name)
            else:
                await api.delete(kind, namespace, pod_name, str(dig(body, "metadata", "uid")))


async def set_phase(api: Api, namespace: str, claim: str, phase: str) -> None:
    """Set a claim's phase: Bound if it has a volume, Lost if the volume is gone."""
    await api.merge_patch("PersistentVolumeClaim", namespace, f"{claim}/status", {"status": {"phase": phase}})


async def delete_claim(api: Api, namespace: str, claim: str) -> None:
    """Delete a claim that no pod uses, like `kubectl delete pvc`."""
    found = await api.get("PersistentVolumeClaim", namespace, claim)
    await api.merge_patch("PersistentVolumeClaim", namespace, claim, {"metadata": {"finalizers": None}})
    await api.delete("PersistentVolumeClaim", namespace, claim, str(dig(found, "metadata", "uid")))


async def delete_now(api: Api, namespace: str, pod: str) -> None:
    """Remove a pod at once, as the kubelet does after it has terminated."""
    options: Json = {"kind": "DeleteOptions", "apiVersion": "v1", "gracePeriodSeconds": 0}
    try:
        await api._call("DELETE", f"/api/v1/namespaces/{namespace}/pods/{pod}", {}, options)
    except ApiError as error:
        if error.status != 404:
            raise


async def ensure_claim(api: Api, live: Json, namespace: str, name: str) -> None:
    """Create a pod's claim from the StatefulSet's template if it is missing, and bind it at once."""
    if await api.get("PersistentVolumeClaim", namespace, name) is not None:
        return
    labels, spec = (dig(live, "spec", "volumeClaimTemplates", 0, *path) for path in (("metadata", "labels"), ("spec",)))
    assert isinstance(spec, dict)
    body: Json = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": {**spec, "storageClassName": "some"}}
    claim = await api.create({**body, "metadata": {"name": name, "namespace": namespace, "labels": labels}})
    volume: Json = {"spec": {"volumeName": f"pvc-{dig(claim, 'metadata', 'uid')}"}}
    await api.merge_patch("PersistentVolumeClaim", namespace, name, volume)
    await set_phase(api, namespace, name, "Bound")


def _pod(live: Json, namespace: str, name: str, ordinal: int) -> Json:
    template = dig(live, "spec", "template")
    assert isinstance(template, dict)
    pod: Json = copy.deepcopy(template)
    metadata, spec = pod["metadata"], pod["spec"]
    assert isinstance(metadata, dict)
    assert isinstance(spec, dict)
    pod_name = f"{name}-{ordinal}"
    metadata |= {"name": pod_name, "namespace": namespace}
    metadata["labels"]["statefulset.kubernetes.io/pod-name"] = pod_name
    spec["volumes"] = [
        *spec["volumes"],
        {"name": "data", "persistentVolumeClaim": {"claimName": f"data-{pod_name}"}},
    ]
    spec["nodeName"] = "node-1"  # the scheduler's work
    return {"apiVersion": "v1", "kind": "Pod", **pod}
