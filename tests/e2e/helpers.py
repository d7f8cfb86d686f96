"""Helpers for the end-to-end tests: kubectl, a release of the chart, and a cluster with a source and replicas."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

import yaml
from support import outputs
from support.kube.api import with_field
from support.manual.documents import blocks
from support.paths import ROOT
from support.servers.account import credentials
from support.testbeds.fixtures import Pool
from support.tools import helm
from support.workloads.repeating import repeating
from support.workloads.workload import Workload

from e2e.local.cluster import Cluster, cluster_directory
from kingbus_node.demo.servers.compare import differences, table_sums
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_operator.api.types import Json
from kingbus_operator.planning.observed import dig, number

CHART = ROOT / "deploy" / "helm" / "kingbus"
DOCUMENT = ROOT / "docs" / "tasks" / "kubernetes-set-up-a-cluster.md"
SYSTEM_NAMESPACE = "kingbus-system"
READER, PASSWORD = "reader", "reading"

TIMEOUT = 240.0
"""Generous, for busy machines. Tests measure promised durations separately."""

STRICT_LABELS = {"pod-security.kubernetes.io/enforce": "restricted", "platform": "strict"}
"""Namespace labels that enforce the restricted Pod Security Standard and the policies of platform.yaml."""


class KubectlError(Exception):
    """A kubectl failure, with its output as the message."""


def kubectl(*arguments: str, text: str | None = None, timeout: float = 180.0) -> str:
    """Run kubectl and return its output. Raises `KubectlError`."""
    result = subprocess.run(
        ["kubectl", *arguments], input=text, capture_output=True, text=True, timeout=timeout, check=False
    )
    if result.returncode:
        raise KubectlError(result.stderr.strip() or result.stdout.strip())
    return result.stdout


def pull_policy(image: str) -> str:
    """Return the policy for an image. One that was imported into the nodes has no registry to ask."""
    return "Never" if image.startswith("localhost/") else "IfNotPresent"


def create_namespace(name: str) -> None:
    """Create a namespace with the labels of `STRICT_LABELS`."""
    metadata = {"name": name, "labels": STRICT_LABELS}
    kubectl("apply", "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}))


@contextmanager
def drained(node: str, *options: str) -> Iterator[None]:
    """Drain the node, and uncordon it afterwards."""
    try:
        usual = "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=170s"
        kubectl("drain", node, *usual, *options, timeout=TIMEOUT)
        yield
    finally:
        kubectl("uncordon", node)


def delete_namespace(name: str) -> None:
    """Delete a namespace, without a grace period for its pods."""
    kubectl("delete", "pods", "--all", "-n", name, "--grace-period=0", "--force", "--wait=false")
    kubectl("delete", "namespace", name, "--ignore-not-found", "--wait=false")


def documented_manifest() -> Json:
    """Return the BinlogCluster manifest of `DOCUMENT`."""
    for block in re.findall(r"```yaml\n(.*?)```", DOCUMENT.read_text(), re.DOTALL):
        found = yaml.safe_load(block)
        if isinstance(found, dict) and found.get("kind") == "BinlogCluster":
            return found
    raise AssertionError(f"{DOCUMENT} has no manifest of a BinlogCluster any more")


@dataclass(frozen=True, slots=True)
class Release:
    """The operator, as the chart installs it."""

    name: str = "kingbus"
    deployment: str = "kingbus-operator"
    namespace: str = SYSTEM_NAMESPACE
    options: tuple[str, ...] = ()

    def install(self, image: str) -> None:
        create_namespace(self.namespace)
        repository, _, tag = image.rpartition(":")
        result = helm.run(
            "upgrade", "--install", self.name, CHART, "--namespace", self.namespace, "--wait", "--timeout", "115s",
            "--set", f"image.repository={repository}", "--set", f"image.tag={tag}",
            "--set", f"image.pullPolicy={pull_policy(image)}", *self.options,
        )  # fmt: skip
        assert result.returncode == 0, result.stderr + "\n" + self.diagnostics()

    def test(self) -> str:
        result = helm.run("test", self.name, "--namespace", self.namespace, "--timeout", "115s")
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def uninstall(self) -> None:
        result = helm.run("uninstall", self.name, "--namespace", self.namespace, "--wait", "--timeout", "115s")
        assert result.returncode == 0, result.stderr

    def pods(self) -> list[Json]:
        return items("pods", self.namespace, "app.kubernetes.io/component=operator")

    def leader(self) -> str:
        """Return the pod that holds the Lease."""
        lease = json.loads(kubectl("get", "lease", "kingbus-operator", "-n", self.namespace, "-o", "json"))
        return str(dig(lease, "spec", "holderIdentity")).partition("_")[0]

    def node_of(self, pod: str) -> str:
        return kubectl("get", "pod", pod, "-n", self.namespace, "-o", "jsonpath={.spec.nodeName}")

    def scale(self, replicas: int) -> None:
        """Scale the operator's Deployment and wait for the result."""
        kubectl("scale", "deployment", self.deployment, "-n", self.namespace, f"--replicas={replicas}")
        if replicas == 0:
            wait_until(lambda: not self.pods(), TIMEOUT, "the operator to be gone", interval=0.3)
        else:
            kubectl("rollout", "status", f"deployment/{self.deployment}", "-n", self.namespace, "--timeout=170s")

    def diagnostics(self) -> str:
        return try_kubectl(
            "logs", "-n", self.namespace, "-l", "app.kubernetes.io/name=kingbus", "--tail=60"
        ) + try_kubectl("describe", "pods", "-n", self.namespace)


def items(kind: str, namespace: str, selector: str = "") -> list[Json]:
    """Return the objects of a kind in a namespace."""
    found = json.loads(kubectl("get", kind, "-n", namespace, "-l", selector, "-o", "json"))["items"]
    return list(found)


def default_storage_class() -> str:
    """Return the name of the default StorageClass."""
    for found in json.loads(kubectl("get", "storageclass", "-o", "json"))["items"]:
        if dig(found, "metadata", "annotations", "storageclass.kubernetes.io/is-default-class") == "true":
            return str(dig(found, "metadata", "name"))
    raise AssertionError("these tests need a default StorageClass")


def try_kubectl(*arguments: str) -> str:
    """Return kubectl's output or error under a heading, for failure reports."""
    try:
        return f"--- kubectl {' '.join(arguments)}\n{kubectl(*arguments)}\n"
    except (KubectlError, subprocess.TimeoutExpired) as error:
        return f"--- kubectl {' '.join(arguments)}: {error}\n"


@dataclass(slots=True)
class Sandbox:
    """A namespace with one BinlogCluster, the source it reads from, and replicas that follow it by name."""

    namespace: str
    """The namespace."""
    pool: Pool
    name: str = "orders"
    source: Server = field(init=False)
    workload: Workload = field(init=False)
    replicas: list[Server] = field(default_factory=list)

    def open(self) -> None:
        self.set_quota(3)
        self.source = self.server(port=3306)
        self._publish_source()
        self.workload = Workload(self.source).create()
        self.secret("orders-source", **credentials(self.source))
        self.secret("orders-replicas", **{READER: PASSWORD})

    def close(self) -> None:
        delete_namespace(self.namespace)

    def set_quota(self, pods: int) -> None:
        """Set a quota for exactly this many node pods. It rejects pods without resource requests."""
        requests = {"requests.cpu": f"{pods * 100}m", "requests.memory": f"{pods * 256}Mi"}
        hard = {"pods": pods, "persistentvolumeclaims": pods, **requests}
        limit = {"type": "Container", "default": {"memory": "1Gi"}, "defaultRequest": {"memory": "1Gi"}}
        for kind, spec in (("ResourceQuota", {"hard": hard}), ("LimitRange", {"limits": [limit]})):
            metadata = {"name": "team", "namespace": self.namespace}
            self.apply({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec})

    def server(self, port: int | None = None) -> Server:
        """Start another server that pods can reach."""
        return self.pool.server("mysql-8.4", {"bind-address": "*", "replica-net-timeout": 6}, port)

    def _publish_source(self) -> None:
        """Publish the source as `mysql-0.mysql`, like a pod of a StatefulSet `mysql`."""
        ports = [{"name": "mysql", "port": self.source.port}]
        metadata = {"name": "mysql", "namespace": self.namespace}
        labels = {"kubernetes.io/service-name": "mysql"}
        service = {"apiVersion": "v1", "kind": "Service", "metadata": metadata}
        endpoints = {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {**metadata, "labels": labels},
            "addressType": "IPv4",
            "ports": ports,
            "endpoints": [{"addresses": [environment("E2E_ADDRESS")], "hostname": "mysql-0"}],
        }
        for body in ({**service, "spec": {"clusterIP": "None", "ports": ports}}, endpoints):
            kubectl("apply", "-f", "-", text=json.dumps(body))

    # Manifests

    def manifest(self, replicas: int | None = None) -> Json:
        """Return the documented manifest, in this namespace."""
        body = with_field(documented_manifest(), "metadata.namespace", self.namespace)
        return body if replicas is None else with_field(body, "spec.replicas", replicas)

    def apply(self, body: Json) -> None:
        """Run `kubectl apply`."""
        kubectl("apply", "-f", "-", text=json.dumps(body))

    def patch(self, **spec: object) -> None:
        """Change fields of the spec."""
        kubectl("patch", "blc", self.name, "-n", self.namespace, "--type=merge", "-p", json.dumps({"spec": spec}))

    def secret(self, name: str, **values: str) -> None:
        """Create or replace a Secret."""
        metadata = {"name": name, "namespace": self.namespace}
        body = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": values}
        kubectl("apply", "-f", "-", text=json.dumps(body))

    # Current state

    def get(self, kind: str, name: str) -> Json:
        found: Json = json.loads(kubectl("get", kind, name, "-n", self.namespace, "-o", "json"))
        return found

    def cluster(self) -> Json:
        return self.get("blc", self.name)

    def status(self) -> Json:
        found = self.cluster().get("status")
        return found if isinstance(found, dict) else {}

    def condition(self, kind: str) -> Json:
        found = self.status().get("conditions")
        matches = [item for item in found if dig(item, "type") == kind] if isinstance(found, list) else []
        return matches[0] if matches else {}

    def pods(self) -> list[Json]:
        return items("pods", self.namespace, f"app.kubernetes.io/instance={self.name},app.kubernetes.io/component=node")

    def pod_names(self) -> list[str]:
        return sorted(str(dig(pod, "metadata", "name")) for pod in self.pods())

    def images(self) -> set[str]:
        """Return the pods' images."""
        return {str(dig(pod, "spec", "containers", 0, "image")) for pod in self.pods()}

    def selected_pod(self) -> str | None:
        """Return the pod that the leader Service selects."""
        found = dig(self.get("service", self.name), "spec", "selector", "statefulset.kubernetes.io/pod-name")
        return None if found is None else str(found)

    def elected_at(self, term: int) -> datetime:
        """Return when the leader of a term logged its election."""
        return self._logged_at(
            lambda entry: str(entry["message"]).endswith(f" became leader in term {term}"),
            f"became leader in term {term}",
        )

    def selected_at(self, term: int) -> datetime:
        """Return when the leader of a term logged that the leader Service selects it."""
        message = "the leader Service now selects this pod"
        return self._logged_at(
            lambda entry: entry["message"] == message and entry.get("term") == term, f"{message}, {term}"
        )

    def _logged_at(self, matches: Callable[[Json], bool], what: str) -> datetime:
        """Wait for a matching log line, which may appear after the event's effects, and return its time."""

        def found() -> datetime | None:
            for pod in self.pod_names():
                for options in ([], ["--previous"]):
                    for line in try_kubectl("logs", pod, "-n", self.namespace, *options).splitlines():
                        entry: Json = json.loads(line) if line.startswith("{") else {"message": line}
                        if matches(entry):
                            return datetime.fromisoformat(str(entry["time"]).replace("Z", "+00:00"))
            return None

        return self.wait(found, f"a pod to say: {what}")

    def term(self) -> int:
        """Return the term in the leader Service's annotation."""
        return int(str(dig(self.get("service", self.name), "metadata", "annotations", "kingbus.io/term")))

    def kingbus(self, pod: str, *arguments: str) -> str:
        """Run `kingbus` in a pod and return its output."""
        return kubectl("exec", pod, "-n", self.namespace, "--", "kingbus", *arguments)

    def watch(self, page: str, heading: str) -> None:
        """Repeat a section's kubectl commands, which must change nothing, until they print what the page shows."""
        (block,) = blocks(page, heading)
        shown = outputs.after(page, heading, block)
        assert shown, f"{page} shows no output under {heading}"
        commands = "".join(f"{line} -n {self.namespace}\n" for line in block.splitlines())
        variables = {**os.environ, "PATH": f"{os.environ['PATH']}:{Path(sys.executable).parent}"}  # has the plugin
        seen = [""]

        def is_settled() -> bool:
            command = ["sh", "-ec", commands]
            done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=360, check=False)
            seen[0] = outputs.renamed(done.stdout, {self.namespace: "shop"}) if not done.returncode else done.stderr
            return not done.returncode and shown.accepts(seen[0])

        wait_until(is_settled, TIMEOUT, f"the output under {heading} in {page}", interval=1, found=lambda: seen[0])
        shown.check(seen[0])

    def members(self, pod: str) -> list[str]:
        """Return the member names that a pod reports."""
        return sorted(str(member["name"]) for member in json.loads(self.kingbus(pod, "members", "list", "-o", "json")))

    def log(self, pod: str, *options: str) -> str:
        return kubectl("logs", pod, "-n", self.namespace, *options)

    def events(self) -> list[Json]:
        return items("events", self.namespace)

    def node_of(self, pod: str) -> str:
        return str(dig(self.get("pod", pod), "spec", "nodeName"))

    def restarts(self) -> dict[str, int]:
        """Return the restart count of each pod, by UID."""
        return {
            str(dig(pod, "metadata", "uid")): number(dig(pod, "status", "containerStatuses", 0, "restartCount"))
            for pod in self.pods()
        }

    def dumps(self) -> dict[int, str]:
        """Return the user of each binlog dump on the source, by connection id."""
        rows = self.source.table("SHOW PROCESSLIST")
        return {int(str(row["Id"])): str(row["User"]) for row in rows if str(row["Command"]).startswith("Binlog Dump")}

    def kill_dumps(self) -> None:
        """Kill the binlog dumps on the source."""
        for connection in self.dumps():
            self.source.sql(f"KILL {connection}")

    def allowed_disruptions(self) -> int:
        """Return how many pods may be evicted. The disruption controller counts ready pods with a delay."""
        return number(dig(self.get("pdb", self.name), "status", "disruptionsAllowed"))

    def evict(self, pod: str) -> None:
        """Evict a pod as a drain does. Raises `KubectlError`."""
        metadata = {"name": pod, "namespace": self.namespace}
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata}
        url = f"/api/v1/namespaces/{self.namespace}/pods/{pod}/eviction"
        kubectl("create", "--raw", url, "-f", "-", text=json.dumps(body))

    def diagnostics(self) -> str:
        """Return the objects, events and logs for a failure report."""
        parts = [try_kubectl("get", "blc,pods,pvc,svc", "-n", self.namespace, "-o", "wide")]
        parts.append(try_kubectl("describe", "blc", "-n", self.namespace))
        parts.append(try_kubectl("get", "events", "-n", self.namespace, "--sort-by=.lastTimestamp"))
        parts += [try_kubectl("logs", pod, "-n", self.namespace, "--tail=40") for pod in self.pod_names()]
        parts.append(try_kubectl("logs", "-n", SYSTEM_NAMESPACE, "-l", "app.kubernetes.io/name=kingbus", "--tail=40"))
        return "\n".join(parts)

    # Waiting

    def leader(self, replicas: int) -> str | None:
        """Return the leader's pod if the operator reports the current spec as fully reconciled."""
        body = self.cluster()
        state, generation = body.get("status"), dig(body, "metadata", "generation")
        if not isinstance(state, dict) or state.get("observedGeneration") != generation:
            return None
        members = state.get("members")
        roles = sorted(str(dig(member, "role")) for member in members) if isinstance(members, list) else []
        if state.get("phase") != "Running" or roles != ["follower"] * (replicas - 1) + ["leader"]:
            return None
        leader = str(state["leader"])
        return leader if self.selected_pod() == leader else None

    def wait_settled(self, replicas: int) -> str:
        """Wait until the cluster is reconciled and the leader Service selects the leader. Return its pod."""
        return self.wait(lambda: self.leader(replicas), f"{replicas} pods to run as the spec says")

    def wait_ready(self, replicas: int) -> None:
        """Wait until this many pods are ready. Does not need the operator."""
        self.wait(lambda: self.ready() == replicas, f"{replicas} ready pods")

    def ready(self) -> int:
        """Return the number of ready pods."""
        return sum(_is_ready(pod) for pod in self.pods())

    def wait[T](self, condition: Callable[[], T | None], what: str) -> T:
        return wait_until(condition, TIMEOUT, what, interval=0.3, found=self.diagnostics)

    # Replicas

    def add_replica(self, service: str | None = None) -> Server:
        """Start a replica that connects to a Service by name, with TLS, as documented."""
        server = self.server()
        host = f"{service or self.name}.{self.namespace}"
        upstream = Upstream(3306, READER, PASSWORD)
        replicate(server, upstream, options=f", SOURCE_HOST = '{host}', SOURCE_SSL = 1")
        self.replicas.append(server)
        return server

    def catch_up(self) -> None:
        """Wait until every replica has the source's current transactions. Works under load."""
        self.workload.small()
        for replica in self.replicas:
            try:
                wait_caught_up(self.source, replica, TIMEOUT)
            except Exception as error:
                error.add_note(self.diagnostics())
                raise

    def assert_converges(self) -> None:
        """Assert that every replica gets the source's rows and GTIDs. The source must be idle."""
        self.catch_up()
        for replica in self.replicas:
            assert differences(self.source, replica) == []
            assert executed_gtids(replica) == executed_gtids(self.source), "each transaction once"
        assert sum(found.rows for found in table_sums(self.source).values()) > 0

    @contextmanager
    def count_pods(self) -> Iterator[PodCount]:
        """Track the lowest number of pods that are not terminating. A new pod counts once it has been ready."""
        count = PodCount()

        # Count pods that were ever ready, because a probe may time out on a busy machine.
        been_ready: set[str] = set()

        def poll() -> None:
            pods = {str(dig(pod, "metadata", "uid")): pod for pod in self.pods()}
            been_ready.update(uid for uid, pod in pods.items() if _is_ready(pod))
            staying = {uid for uid, pod in pods.items() if dig(pod, "metadata", "deletionTimestamp") is None}
            count.fewest = min(count.fewest, len(staying & been_ready))

        poll()
        with repeating(poll, 0.3):
            yield count

    @contextmanager
    def load(self) -> Iterator[ReplicaMonitor]:
        """Run transactions in the background. Assert that no replica stops with an error, and that all converge."""
        monitor = ReplicaMonitor(self.replicas)
        before = executed_gtids(self.source)
        with self.workload.in_background(pause=0.005), repeating(monitor.poll, 0.1):
            yield monitor
        assert executed_gtids(self.source) != before, "there was no load"
        assert monitor.errors == [], "a replica stopped"
        self.assert_converges()


def connect_times(replica: Server) -> list[datetime]:
    """Return the times at which a replica logged a connection to its source."""
    lines = [line for line in replica.log.read_text().splitlines() if "connected to source" in line]
    return [datetime.fromisoformat(line.split(" ", 1)[0].replace("Z", "+00:00")) for line in lines]


@dataclass(slots=True)
class PodCount:
    """The smallest number of pods that was seen."""

    fewest: int = 99


@dataclass(slots=True)
class ReplicaMonitor:
    """A collector of replication errors."""

    replicas: list[Server]
    errors: list[str] = field(default_factory=list)

    def poll(self) -> None:
        for replica in self.replicas:
            state = status(replica)
            if state is None or state.broken:
                self.errors.append(f"{replica!r}: {state.broken if state else 'is no replica'}")


def _is_ready(pod: Json) -> bool:
    found = dig(pod, "status", "conditions")
    matches = found if isinstance(found, list) else []
    return any(dig(item, "type") == "Ready" and dig(item, "status") == "True" for item in matches)


@dataclass(frozen=True, slots=True)
class Machine:
    """The processes of pods, seen from the host that runs the Kubernetes nodes."""

    def processes(self, pod: Json) -> list[int]:
        """Return the PIDs in a pod's containers, oldest first, without the pause container."""
        found = self._processes(pod)
        assert found, f"no process of pod {dig(pod, 'metadata', 'uid')} is on this machine"
        return found

    def _processes(self, pod: Json) -> list[int]:
        uid = str(dig(pod, "metadata", "uid"))
        forms = (uid, uid.replace("-", "_"))  # systemd's cgroups have no hyphens in names
        found: list[tuple[int, int]] = []
        for entry in Path("/proc").iterdir():
            if not entry.name.isdecimal():
                continue
            try:
                groups, program = (entry / "cgroup").read_text(), (entry / "comm").read_text().strip()
                if any(form in groups for form in forms) and program != "pause":
                    start = (entry / "stat").read_text().rpartition(")")[2].split()[19]
                    found.append((int(start), int(entry.name)))
            except FileNotFoundError, ProcessLookupError:
                continue
        return [pid for _, pid in sorted(found)]

    @contextmanager
    def without_api_server(self) -> Iterator[None]:
        """Kill the API server of a local cluster, or pause any other, for the duration of the context."""
        if environment("KINGBUS_E2E") == "local":
            cluster = local_cluster()
            cluster.stop_apiserver()
            try:
                yield
            finally:
                cluster.start_apiserver()
            return
        servers = [
            int(entry.name)
            for entry in Path("/proc").iterdir()
            if entry.name.isdecimal() and (entry / "comm").read_text().strip() == "kube-apiserver"
        ]
        assert servers, "the API server does not run on this machine"
        for pid in servers:
            os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            for pid in servers:
                os.kill(pid, signal.SIGCONT)

    def is_running(self, pod: Json) -> bool:
        """Return whether a container of the pod has a process."""
        return bool(self._processes(pod))

    def signal(self, pod: Json, number: int) -> None:
        """Send a signal to all processes of a pod. Some may exit with the first."""
        for pid in self.processes(pod):
            with suppress(ProcessLookupError):
                os.kill(pid, number)


def local_cluster() -> Cluster:
    """Return the `e2e.local` cluster on which the tests run."""
    program = shutil.which("kube-apiserver")
    assert program is not None, "the programs are on the PATH that `e2e.run` sets"
    return Cluster(cluster_directory(), Path(program).parent)


def environment(name: str, variables: Mapping[str, str] = os.environ) -> str:
    """Return a variable that `e2e.run` sets."""
    assert name in variables, f"{name} is not set: run these tests by `make e2e`"
    return variables[name]


def timed(call: Callable[[], object]) -> float:
    """Return how long a call takes."""
    start = time.monotonic()
    call()
    return time.monotonic() - start
