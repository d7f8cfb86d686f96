"""The local cluster: two connected nodes, a control plane on the first, DNS, volumes and images."""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import yaml
from support.kube.binaries import APISERVER_OPTIONS

from e2e.local.images import write_archive
from e2e.local.node import CONTROL_PLANE, Node, NodeFailed
from e2e.local.pki import Authority
from kingbus_node.demo.waiting import wait_until

SERVER = f"https://{CONTROL_PLANE}:6443"
STORAGE_CLASS = "directories"
VOLUMES = 300
"""The number of directories that become volumes. Each is used once; a full run needs fewer than half."""

_DNS = "10.96.0.10"
_COREFILE = """\
cluster.local:53 {
    bind %(address)s
    errors
    ready %(address)s:8181
    cache 5
    loadbalance
    kubernetes cluster.local {
        kubeconfig %(kubeconfig)s
        ttl 5
    }
}
"""


@dataclass(frozen=True, slots=True)
class Cluster:
    """A cluster in one directory, whose name is also the name of its cgroup."""

    directory: Path
    bin: Path

    @property
    def nodes(self) -> tuple[Node, Node]:
        return Node(1, self.directory, self.bin), Node(2, self.directory, self.bin)

    @property
    def kubeconfig(self) -> Path:
        return self.directory / "pki" / "admin.kubeconfig"

    @property
    def running(self) -> bool:
        return all(node.running for node in self.nodes)

    def up(self, archives: Sequence[Path], names: Sequence[str]) -> None:
        """Remove any previous cluster, start a new one, import the images, and tag the first name with the others."""
        self.down()
        start = time.monotonic()
        self.directory.mkdir(parents=True)
        self._certificates()
        for node in self.nodes:
            node.make_cgroups()
            node.enter()
        self._link()
        self._start_control_plane()
        _log(f"an API server answers after {time.monotonic() - start:.0f} s")
        pause = self.directory / "pause.tar"
        write_archive(pause, "localhost/pause:1", self.bin / "pause")
        for node in self.nodes:
            node.start_containerd()
            node.ctr("images", "import", pause)
            for archive in archives:
                node.ctr("images", "import", archive)
            for name in names[1:]:
                node.ctr("images", "tag", names[0], name)
            node.start_kubelet()
        self._wait_ready()
        self._start_dns()
        self._make_volumes()
        _log(f"two nodes are ready after {time.monotonic() - start:.0f} s")

    def down(self) -> None:
        """Stop the cluster and clean up, using the state in its directory. Works from any process."""
        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            node.remove_cgroups()
        shutil.rmtree(self.directory, ignore_errors=True)

    def power_off(self, node: Node) -> None:
        """Stop the second node without a last packet. Its kernel would close the connections of killed processes."""
        node.run("ip", "link", "delete", "eth0")
        node.kill()

    def restart_node(self, node: Node) -> None:
        """Power-cycle a node. Its disks are kept."""
        node.kill()
        node.enter()
        if node.number == 1:
            raise NodeFailed("the first node has the control plane, which does not survive it here")
        self._link()
        node.start_containerd()
        node.start_kubelet()

    def _certificates(self) -> None:
        pki = self.directory / "pki"
        pki.mkdir()
        authority = Authority.create(pki)
        names = ("kubernetes", "kubernetes.default", "kubernetes.default.svc", "localhost")
        authority.issue("apiserver", "kube-apiserver", hosts=(*names, "127.0.0.1", CONTROL_PLANE, "10.96.0.1"))
        authority.issue("apiserver-kubelet", "kube-apiserver-kubelet-client", "system:masters")
        authority.kubeconfig("admin", SERVER, "admin", "system:masters")
        for name in ("kube-controller-manager", "kube-scheduler", "kube-proxy"):
            authority.kubeconfig(name, SERVER, f"system:{name}")
        for node in self.nodes:
            hosts = (node.name, node.address)
            authority.kubeconfig(node.name, SERVER, f"system:node:{node.name}", "system:nodes", hosts)

    def _link(self) -> None:
        """Connect the second node to a bridge on the first, and route each node to the other's pods.

        The first node's address is on the bridge, so that it survives a power-off of the second.
        """
        first, second = self.nodes
        if "eth0" not in first.run("ip", "-brief", "link"):
            first.run("ip", "link", "add", "eth0", "type", "bridge")
            self._address(first, second)
        # The previous veth pair disappears shortly after its node.
        wait_until(lambda: "cable" not in first.run("ip", "-brief", "link"), 30, "an earlier cable to be gone")
        # Enter only the network namespace: the second node's PID is valid on the host, not in the first node.
        inside = ["nsenter", f"--target={first.init_pid}", "--net", "ip", "link", "add", "cable", "type", "veth"]
        _run(*inside, "peer", "name", "eth0", "netns", str(second.init_pid))
        first.run("ip", "link", "set", "cable", "master", "eth0", "up")
        self._address(second, first)

    def _address(self, node: Node, other: Node) -> None:
        node.run("ip", "address", "add", f"{node.address}/24", "dev", "eth0")
        node.run("ip", "link", "set", "eth0", "up")
        # Programs find the host's own address through the default route.
        node.run("ip", "route", "add", "default", "dev", "eth0")
        node.run("ip", "route", "add", other.pod_cidr, "via", other.address)

    # The control plane

    def _start_control_plane(self) -> None:
        first = self.nodes[0]
        first.start(
            "etcd",
            self.bin / "etcd",
            f"--data-dir={first.directory / 'etcd'}",
            "--listen-client-urls=http://127.0.0.1:2379",
            "--advertise-client-urls=http://127.0.0.1:2379",
            "--listen-peer-urls=http://127.0.0.1:2380",
            "--unsafe-no-fsync",
        )
        self.start_apiserver()
        pki = self.directory / "pki"
        for name in ("kube-controller-manager", "kube-scheduler"):
            config = pki / f"{name}.kubeconfig"
            options = [f"--{use}={config}" for use in ("kubeconfig", "authentication-kubeconfig")]
            options += [f"--authorization-kubeconfig={config}", "--leader-elect=false", "--bind-address=127.0.0.1"]
            if name == "kube-controller-manager":
                options += [
                    f"--service-account-private-key-file={pki / 'sa.key'}",
                    f"--root-ca-file={pki / 'ca.crt'}",
                    "--use-service-account-credentials",
                    "--service-cluster-ip-range=10.96.0.0/16",
                    # Detect a lost node in seconds instead of minutes.
                    "--node-monitor-grace-period=12s",
                ]
            first.start(name, self.bin / name, *options)

    def start_apiserver(self) -> None:
        """Start the API server and wait until it is ready."""
        pki, first = self.directory / "pki", self.nodes[0]
        first.start(
            "kube-apiserver",
            self.bin / "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={CONTROL_PLANE}",
            "--secure-port=6443",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--authorization-mode=Node,RBAC",
            "--enable-admission-plugins=NodeRestriction",
            f"--client-ca-file={pki / 'ca.crt'}",
            f"--tls-cert-file={pki / 'apiserver.crt'}",
            f"--tls-private-key-file={pki / 'apiserver.key'}",
            f"--kubelet-client-certificate={pki / 'apiserver-kubelet.crt'}",
            f"--kubelet-client-key={pki / 'apiserver-kubelet.key'}",
            f"--kubelet-certificate-authority={pki / 'ca.crt'}",
            "--kubelet-preferred-address-types=InternalIP",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={pki / 'sa.pub'}",
            f"--service-account-signing-key-file={pki / 'sa.key'}",
            "--endpoint-reconciler-type=lease",
            *APISERVER_OPTIONS,
        )

        def ready() -> bool:
            first.pid("kube-apiserver")
            try:
                return self.kubectl("get", "--raw", "/readyz") == "ok"
            except NodeFailed:
                return False

        wait_until(ready, 180, "the API server", interval=0.2, found=lambda: first.log("kube-apiserver"))

    def stop_apiserver(self) -> None:
        """Kill the API server with SIGKILL."""
        self.nodes[0].kill_program("kube-apiserver")

    def kubectl(self, *arguments: str, text: str | None = None) -> str:
        return self.nodes[0].run(self.bin / "kubectl", f"--kubeconfig={self.kubeconfig}", *arguments, text=text)

    def _wait_ready(self) -> None:
        ready = '{.items[*].status.conditions[?(@.type=="Ready")].status}'

        def all_ready() -> bool:
            for node in self.nodes:
                node.pid("kubelet")
                node.pid("kube-proxy")
            return self.kubectl("get", "nodes", "-o", f"jsonpath={ready}") == "True True"

        logs = "\n".join
        wait_until(
            all_ready, 120, "two ready nodes", interval=0.3,
            found=lambda: logs(node.log("kubelet") for node in self.nodes),
        )  # fmt: skip

    def _start_dns(self) -> None:
        """Start CoreDNS as a process on the first node, behind the Service `kube-dns`."""
        first = self.nodes[0]
        corefile = first.directory / "Corefile"
        corefile.write_text(_COREFILE % {"address": CONTROL_PLANE, "kubeconfig": self.kubeconfig})
        first.start("coredns", self.bin / "coredns", "-conf", corefile)
        ports = [{"name": name, "port": 53, "protocol": protocol} for name, protocol in _DNS_PORTS]
        metadata = {"name": "kube-dns", "namespace": "kube-system"}
        service = {"apiVersion": "v1", "kind": "Service", "metadata": metadata}
        named = {"kubernetes.io/service-name": "kube-dns"}
        endpoints: dict[str, object] = {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {**metadata, "labels": named},
            "addressType": "IPv4",
            "ports": ports,
            "endpoints": [{"addresses": [CONTROL_PLANE]}],
        }
        self._apply([{**service, "spec": {"clusterIP": _DNS, "ports": ports}}, endpoints])

    @contextmanager
    def lost_dns_server(self, node: Node) -> Iterator[None]:
        """Send half of the DNS queries to a node without power, as if it had run a second DNS server."""

        def route_to(*addresses: str) -> None:
            patch = json.dumps({"endpoints": [{"addresses": [address]} for address in addresses]})
            self.kubectl("patch", "endpointslice", "kube-dns", "-n", "kube-system", "--type=merge", "-p", patch)

        route_to(CONTROL_PLANE, node.address)
        try:
            yield
        finally:
            route_to(CONTROL_PLANE)

    def _make_volumes(self) -> None:
        """Create the default storage class, and local volumes that every node can reach, like network disks."""
        default = {"storageclass.kubernetes.io/is-default-class": "true"}
        objects: list[dict[str, object]] = [
            {
                "apiVersion": "storage.k8s.io/v1",
                "kind": "StorageClass",
                "metadata": {"name": STORAGE_CLASS, "annotations": default},
                "provisioner": "kubernetes.io/no-provisioner",
                "volumeBindingMode": "WaitForFirstConsumer",
            }
        ]
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        for number in range(1, VOLUMES + 1):
            path = self.directory / "volumes" / f"{number:03}"
            path.mkdir(parents=True)
            spec = {
                "capacity": {"storage": "100Gi"},
                "accessModes": ["ReadWriteOnce"],
                "persistentVolumeReclaimPolicy": "Retain",
                "storageClassName": STORAGE_CLASS,
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            }
            name = f"directory-{number:03}"
            objects.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})
        self._apply(objects)

    def _apply(self, objects: Sequence[dict[str, object]]) -> None:
        self.kubectl("apply", "--server-side", "-f", "-", text=yaml.safe_dump_all(objects))


_DNS_PORTS = (("dns", "UDP"), ("dns-tcp", "TCP"))


def cluster_directory() -> Path:
    """Return the cluster's directory, `KINGBUS_E2E_FOLDER`. Each directory is a separate cluster."""
    return Path(os.environ.get("KINGBUS_E2E_FOLDER") or "/var/tmp/kingbus-e2e").resolve()


def _run(*command: str) -> None:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise NodeFailed(f"{' '.join(command)}: {result.stderr.strip()}")


def _log(text: str) -> None:
    print(text, flush=True)
