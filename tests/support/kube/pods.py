"""A kubelet and a StatefulSet controller that run each pod as a real node process (root only).

Each process has its own loopback address and mount namespace, in which /etc/kingbus, the ServiceAccount token, the data
directory and /etc/hosts are the pod's. Nothing outside the namespace changes. There is no scheduler, image, network
policy or cgroup: this tests how the operator and the nodes interact, not Kubernetes.
"""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import urlsplit

from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.kube.nodes import HttpNodes, NodeError, Target
from kingbus_operator.planning.observed import dig, number
from support.kube.api import Namespace
from support.kube.fake_controllers import delete_now, ensure_claim
from support.kube.volumes import volume_files, write_files
from support.manifests import containers, mapping, mappings

NAME = "orders"
MAX_PODS = 7
_POLL_INTERVAL = 0.2

_ENTER = """
lay() { mount -t overlay overlay -o "lowerdir=$SKELETON/$1:/$1" "/$1"; }
lay etc; lay var/lib; lay run
mount --bind "$MOUNTS" /etc/kingbus
mount --bind "$DATA" /var/lib/kingbus
mount --bind "$ACCOUNT" /run/secrets/kubernetes.io/serviceaccount
exec "$@"
"""


@dataclass(slots=True)
class _PodProcess:
    uid: str
    process: subprocess.Popen[bytes]
    terminating_since: float | None = None
    """When its graceful termination began."""


@dataclass(slots=True)
class Pods:
    """The pods of one cluster. Inside the context, the controllers run in a thread."""

    namespace: Namespace
    directory: Path
    network: str
    """The first three bytes of the pods' addresses, such as `127.7.1`."""
    _running: dict[str, _PodProcess] = field(default_factory=dict)
    _stop: threading.Event = field(default_factory=threading.Event)
    _thread: threading.Thread | None = None
    failure: BaseException | None = None
    fewest_ready: int = MAX_PODS
    """The lowest number of ready pods since the test last set this."""

    def ip(self, pod: str) -> str:
        return f"{self.network}.{int(pod.rpartition('-')[2]) + 1}"

    def pid(self, pod: str) -> int:
        """Return the node's PID. It is that of the started process, which enters its mount namespace by exec."""
        return self._running[pod].process.pid

    def kill(self, pod: str) -> None:
        """Send SIGKILL to the node and its workers."""
        os.killpg(self.pid(pod), signal.SIGKILL)

    def logs(self) -> str:
        return "\n".join(path.read_text()[-2500:] for path in sorted(self.directory.glob("*.log")))

    def __enter__(self) -> Pods:
        skeleton = self.directory / "skeleton"
        for path in ("etc/kingbus", "var/lib/kingbus", "run/secrets/kubernetes.io/serviceaccount"):
            (skeleton / path).mkdir(parents=True)
        pods = [f"{NAME}-{ordinal}" for ordinal in range(MAX_PODS)]
        names = [f"{self.ip(pod)} {pod}.{NAME}-nodes.{self.namespace.name}.svc" for pod in pods]
        hosts = ["127.0.0.1 localhost", *names]
        (skeleton / "etc/hosts").write_text("\n".join(hosts) + "\n")
        self._thread = threading.Thread(target=self._run, name="kubelet")
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        assert self._thread is not None
        self._thread.join()
        for running in self._running.values():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(running.process.pid, signal.SIGKILL)
            running.process.wait()

    def _run(self) -> None:
        try:
            asyncio.run(self._loop())
        except BaseException as error:  # noqa: BLE001 - passed to the test, which runs in another thread
            self.failure = error

    async def _loop(self) -> None:
        async with Api(self.namespace.plane.admin) as api, HttpNodes() as nodes:
            while not self._stop.is_set():
                try:
                    await self._controllers(api)
                    await self._kubelet(api, nodes)
                except ApiError as error:
                    if not (error.conflict or error.status == 404):
                        raise
                await asyncio.sleep(_POLL_INTERVAL)

    async def _controllers(self, api: Api) -> None:
        """Run one round of the StatefulSet and disruption controllers."""
        namespace = self.namespace.name
        live = await api.get("StatefulSet", namespace, NAME)
        if live is None:
            return
        wanted = number(dig(live, "spec", "replicas"))
        pods = {str(dig(body, "metadata", "name")): body for body in await api.list("Pod", namespace)}
        for ordinal in range(wanted):
            await ensure_claim(api, live, namespace, f"data-{NAME}-{ordinal}")
            if f"{NAME}-{ordinal}" not in pods:
                await api.create(_pod(live, namespace, ordinal))
        for name, body in pods.items():
            if int(name.rpartition("-")[2]) >= wanted and dig(body, "metadata", "deletionTimestamp") is None:
                await api.delete("Pod", namespace, name, str(dig(body, "metadata", "uid")))
        generation = dig(live, "metadata", "generation")
        if dig(live, "status", "observedGeneration") != generation:
            status: Json = {"status": {"observedGeneration": generation, "replicas": wanted}}
            await api.merge_patch("StatefulSet", namespace, f"{NAME}/status", status)
        ready = sum(_is_ready(body) for body in pods.values())
        self.fewest_ready = min(self.fewest_ready, ready)
        budget = await api.get("PodDisruptionBudget", namespace, NAME)
        if budget is not None:
            needed = wanted - number(dig(budget, "spec", "maxUnavailable"))
            counted: Json = {
                "observedGeneration": dig(budget, "metadata", "generation"),
                "currentHealthy": ready,
                "desiredHealthy": needed,
                "expectedPods": wanted,
                "disruptionsAllowed": max(0, ready - needed),
            }
            if any(dig(budget, "status", key) != value for key, value in counted.items()):
                counted["disruptedPods"] = None
                await api.merge_patch("PodDisruptionBudget", namespace, f"{NAME}/status", {"status": counted})

    async def _kubelet(self, api: Api, nodes: HttpNodes) -> None:
        bodies = {str(dig(body, "metadata", "name")): body for body in await api.list("Pod", self.namespace.name)}
        for name in set(self._running) - set(bodies):
            self._kill(name)  # it was deleted without grace
        for name, body in bodies.items():
            uid = str(dig(body, "metadata", "uid"))
            running = self._running.get(name)
            if running is not None and running.uid != uid:
                self._kill(name)
                continue
            if dig(body, "metadata", "deletionTimestamp") is not None:
                if running is None or self._terminate(name):
                    self._running.pop(name, None)
                    await delete_now(api, self.namespace.name, name)
                continue
            await self._mount(api, name, body)
            if running is None or running.process.poll() is not None:
                claim = await api.get("PersistentVolumeClaim", self.namespace.name, f"data-{name}")
                if claim is not None:
                    volume = self.directory / "volumes" / str(dig(claim, "metadata", "uid"))
                    self._running[name] = _PodProcess(uid, self._start(name, body, volume))
            await self._update_status(api, nodes, name, body)

    def _terminate(self, name: str) -> bool:
        """Terminate a pod with preStop, SIGTERM and, after a minute, SIGKILL. Return whether it has exited."""
        running = self._running[name]
        if running.process.poll() is not None:
            return True
        if running.terminating_since is None:
            running.terminating_since = time.monotonic()
            threading.Thread(target=self._stop_gracefully, args=(running.process.pid,)).start()
        elif time.monotonic() - running.terminating_since > 60:
            self._kill(name)
            return True
        return False

    def _stop_gracefully(self, pid: int) -> None:
        try:
            entries = Path(f"/proc/{pid}/environ").read_text().split("\0")
        except FileNotFoundError, ProcessLookupError:
            return  # it has already exited
        environment = dict(entry.split("=", 1) for entry in entries if "=" in entry)
        hook = [sys.executable, "-m", "kingbus_node.kube.prestop"]
        with (self.directory / "prestop.log").open("ab") as log:
            command = ["nsenter", "--mount", f"--target={pid}", f"--wd={Path.cwd()}", *hook]
            subprocess.run(command, env=environment, stdout=log, stderr=log, timeout=60, check=False)
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)

    def _kill(self, name: str) -> None:
        process = self._running.pop(name).process
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    async def _update_status(self, api: Api, nodes: HttpNodes, name: str, body: Json) -> None:
        """Probe readiness, and update the pod's status if it changed."""
        tls = self.directory / name / "mounts" / "tls" / "ca.crt"
        token = self.directory / name / "mounts" / "admin" / "token"
        host = f"{name}.{NAME}-nodes.{self.namespace.name}.svc"
        try:
            ready = (await nodes.poll(Target(self.ip(name), host, tls.read_text(), token.read_text()))).ready
        except NodeError:
            ready = False
        if dig(body, "status", "podIP") == self.ip(name) and _is_ready(body) == ready:
            return
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        status: Json = {
            "phase": "Running",
            "podIP": self.ip(name),
            "podIPs": [{"ip": self.ip(name)}],
            "conditions": [{"type": "Ready", "status": str(ready), "lastTransitionTime": now}],
        }
        await api.merge_patch("Pod", self.namespace.name, f"{name}/status", {"status": status})

    async def _mount(self, api: Api, name: str, body: Json) -> None:
        """Write the pod's Secret and ConfigMap volumes, or update them."""
        mounts = self.directory / name / "mounts"
        write_files(mounts, await volume_files(api, self.namespace.name, body))
        account = self.directory / name / "account"
        if not account.is_dir():
            request: Json = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
            url = f"/api/v1/namespaces/{self.namespace.name}/serviceaccounts/{NAME}/token"
            response = await api._call("POST", url, body=request)
            account.mkdir(parents=True)
            (account / "token").write_text(str(dig(response, "status", "token")))
            (account / "ca.crt").write_bytes(Path(self.namespace.plane.admin.ssl_ca_cert or "").read_bytes())

    def _start(self, name: str, body: Json, volume: Path) -> subprocess.Popen[bytes]:
        (container,) = containers(mapping(body["spec"]))
        server = urlsplit(self.namespace.plane.admin.host)
        ip, pod_dir = self.ip(name), self.directory / name
        fields = {"metadata.name": name, "metadata.namespace": self.namespace.name}
        environment = {key: value for key, value in os.environ.items() if not key.startswith(("KINGBUS_", "KUBE"))}
        for item in mappings(container["env"]):
            source = dig(item, "valueFrom", "fieldRef", "fieldPath")
            value = fields[str(source)] if source else str(item["value"]).replace("$(POD_NAME)", name)
            environment[str(item["name"])] = value
        volume.mkdir(parents=True, exist_ok=True)
        environment |= {
            "KUBERNETES_SERVICE_HOST": str(server.hostname),
            "KUBERNETES_SERVICE_PORT": str(server.port),
            "SKELETON": str(self.directory / "skeleton"),
            "MOUNTS": str(pod_dir / "mounts"),
            "DATA": str(volume),
            "ACCOUNT": str(pod_dir / "account"),
            # All pods share one network namespace, so each listens only on its own address.
            "KINGBUS_RAFT__LISTEN": f"{ip}:7401",
            "KINGBUS_SERVE__LISTEN": f"{ip}:3306",
            "KINGBUS_ADMIN__LISTEN": f"{ip}:8080",
            "KINGBUS_ADMIN": f"https://{name}.{NAME}-nodes.{self.namespace.name}.svc:8080",
        }
        command = ["unshare", "--mount", "sh", "-ec", _ENTER, "sh", sys.executable, "-m", "kingbus_node.cli"]
        command += [str(argument) for argument in list(_list(container["args"]))]
        with (self.directory / f"{name}.log").open("ab") as log:
            return subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )


def _list(value: object) -> list[object]:
    assert isinstance(value, list)
    return value


def _is_ready(body: Json) -> bool:
    conditions = dig(body, "status", "conditions")
    items = conditions if isinstance(conditions, list) else []
    return any(dig(item, "type") == "Ready" and dig(item, "status") == "True" for item in items)


def _pod(live: Json, namespace: str, ordinal: int) -> Json:
    """Build a pod as the StatefulSet controller does, but already scheduled."""
    template = mapping(dig(live, "spec", "template"))
    name = f"{NAME}-{ordinal}"
    metadata, spec = dict(mapping(template["metadata"])), dict(mapping(template["spec"]))
    labels = mapping(metadata["labels"]) | {"statefulset.kubernetes.io/pod-name": name}
    claim: Json = {"name": "data", "persistentVolumeClaim": {"claimName": f"data-{name}"}}
    spec["volumes"] = [*mappings(spec["volumes"]), claim]
    spec["nodeName"] = "this-machine"
    metadata |= {"name": name, "namespace": namespace, "labels": labels}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
