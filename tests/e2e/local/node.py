"""One node: its namespaces, its cgroups, and the processes in them."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import yaml

from kingbus_node.demo.waiting import wait_until

CONTROL_PLANE = "10.99.0.1"
"""The first node's address; the API server and the cluster's DNS server are there."""

_ROOT = Path("/sys/fs/cgroup")

# The kubelet would set these on the host. Files with these values are mounted over them, so it changes nothing.
_SYSCTLS = {
    "vm/overcommit_memory": "1",
    "vm/panic_on_oom": "0",
    "kernel/panic": "10",
    "kernel/panic_on_oops": "1",
    "kernel/keys/root_maxkeys": "1000000",
    "kernel/keys/root_maxbytes": "25000000",
}

_ENTER = """
mount -t proc proc /proc
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/netns /run/lock
mount --bind "$FOLDER/var-log" /var/log
for file in $SYSCTLS; do mount --bind "$FOLDER/sysctl/$file" "/proc/sys/$file"; done
mount --make-rshared /
ip link set lo up
echo 1 > /proc/sys/net/ipv4/ip_forward
touch "$FOLDER/entered"
exec "$PYTHON" -I "$INIT"
"""


class NodeFailed(Exception):
    """A node's process exited or did not become ready. The message includes the end of its log."""


@dataclass(frozen=True, slots=True)
class Node:
    """Node 1 or 2. The first runs the control plane."""

    number: int
    cluster: Path
    """The cluster's directory."""
    bin: Path
    """The directory with the programs."""

    @property
    def name(self) -> str:
        return f"node-{self.number}"

    @property
    def directory(self) -> Path:
        return self.cluster / self.name

    @property
    def address(self) -> str:
        return f"10.99.0.{self.number}"

    @property
    def pod_cidr(self) -> str:
        """The network of its pods."""
        return f"10.244.{self.number}.0/24"

    @property
    def cgroup(self) -> str:
        return f"{self.cluster.name}/{self.name}"

    # Namespaces

    def enter(self) -> None:
        """Create the namespaces and their init process."""
        self.directory.mkdir(parents=True, exist_ok=True)
        (self.directory / "var-log").mkdir(exist_ok=True)
        (self.directory / "entered").unlink(missing_ok=True)
        for name, value in _SYSCTLS.items():
            file = self.directory / "sysctl" / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(f"{value}\n")
        environment = {
            **os.environ,
            "FOLDER": str(self.directory),
            "SYSCTLS": " ".join(_SYSCTLS),
            "PYTHON": sys.executable,
            "INIT": str(Path(__file__).with_name("init.py")),
        }
        command = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--propagation", "private"]
        holder = _spawn([*command, "sh", "-ec", _ENTER], self.directory / "init.log", environment)

        def entered() -> bool:
            if _has_exited(holder):
                raise NodeFailed(f"{self.name}: {self.log('init')}")
            return (self.directory / "entered").exists()

        wait_until(entered, 30, f"the namespaces of {self.name}")
        init_pid = _children(holder)[0]
        network = Path(f"/proc/{init_pid}/ns/net").stat().st_ino
        state = {"holder": holder, "since": _start_time(holder), "first": init_pid, "network": network}
        (self.directory / "state.json").write_text(json.dumps(state))

    @property
    def init_pid(self) -> int:
        """The host PID of the init process. Raises NodeFailed if the node is not running."""
        state = self._state()
        if state is None or _start_time(state["holder"]) != state["since"]:
            raise NodeFailed(f"{self.name} of {self.cluster} is not running")
        return state["first"]

    def _state(self) -> dict[str, int] | None:
        try:
            found: dict[str, int] = json.loads((self.directory / "state.json").read_text())
        except FileNotFoundError:
            return None
        return found

    @property
    def running(self) -> bool:
        try:
            return self.init_pid > 0
        except NodeFailed:
            return False

    def kill(self) -> None:
        """Kill all of the node's processes, as in a power failure. Its files are kept."""
        state = self._state()
        if state is None:
            return
        if _start_time(state["holder"]) == state["since"]:
            os.kill(state["holder"], signal.SIGKILL)
        # Also kill other processes in its network namespace: servers left by a killed test run.
        for pid in _pids_in_network(state["network"]):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not list(_pids_in_network(state["network"])), 60, f"the processes of {self.name} to end")
        (self.directory / "state.json").unlink()

    # Cgroups

    def make_cgroups(self) -> None:
        for root in _hierarchies():
            path = root
            for part in Path(self.cgroup).parts:
                _delegate(path)
                path = path / part
                path.mkdir(exist_ok=True)
                # On a busy machine, weigh it like the dozens of processes that it holds.
                for file, value in (("cpu.shares", "10240"), ("cpu.weight", "1000")):
                    if (path / file).exists():
                        (path / file).write_text(value)
                for file in ("cpuset.cpus", "cpuset.mems"):  # empty by default in cgroup v1
                    if (path / file).exists() and not (path / file).read_text().strip():
                        (path / file).write_text((path.parent / file).read_text())

    def remove_cgroups(self) -> None:
        def gone() -> bool:
            for root in _hierarchies():
                for directory, _, _ in os.walk(root / self.cgroup, topdown=False):
                    with contextlib.suppress(OSError):  # retried while an exiting process is still in it
                        Path(directory).rmdir()
            return not any((root / self.cgroup).exists() for root in _hierarchies())

        wait_until(gone, 60, f"the cgroups of {self.name} to be empty", interval=0.2)
        for root in _hierarchies():
            with contextlib.suppress(OSError):  # it still holds the other node's cgroup
                (root / self.cluster.name).rmdir()

    # Processes

    def command(self, *command: str | Path) -> list[str]:
        """Return the command line that runs a program in the node."""
        return ["nsenter", f"--target={self.init_pid}", "--mount", "--net", "--pid", "--", *map(str, command)]

    def environment(self) -> dict[str, str]:
        return {**os.environ, "PATH": f"{self.bin}:{os.environ['PATH']}:/usr/sbin:/sbin"}

    def run(self, *command: str | Path, text: str | None = None) -> str:
        """Run a program in the node and return its output. Raises NodeFailed."""
        result = subprocess.run(
            self.command(*command), input=text, capture_output=True, text=True, env=self.environment(), check=False
        )
        if result.returncode:
            raise NodeFailed(f"{self.name}: {' '.join(map(str, command))}: {result.stderr.strip()}")
        return result.stdout

    def start(self, name: str, *command: str | Path) -> None:
        """Start a program, which runs until the node is killed or `kill_program` is called."""
        pid_file = self.directory / f"{name}.pid"
        entered = _spawn(self.command(*command), self.directory / f"{name}.log", self.environment())

        def forked() -> int:
            if _has_exited(entered):
                raise NodeFailed(f"{self.name}: {name} ended: {self.log(name)}")
            return next(iter(_children(entered)), 0)

        pid = wait_until(forked, 30, f"{name} to start")
        pid_file.write_text(json.dumps({"pid": pid, "since": _start_time(pid)}))

    def pid(self, name: str) -> int:
        """Return a program's host PID. Raises NodeFailed if it is not running."""
        state = json.loads((self.directory / f"{name}.pid").read_text())
        if _start_time(state["pid"]) != state["since"]:
            raise NodeFailed(f"{self.name}: {name} ended: {self.log(name)}")
        return int(state["pid"])

    def kill_program(self, name: str) -> None:
        """Kill one program with SIGKILL."""
        pid = self.pid(name)
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: _start_time(pid) is None, 30, f"{name} to end")

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text(errors="replace")[-4000:]

    # The node's own programs

    def start_containerd(self) -> None:
        _write_yaml(self.directory / "cni" / "10-bridge.conflist", self._bridge())
        (self.directory / "containerd.toml").write_text(self._containerd())
        self.start("containerd", self.bin / "containerd", "--config", self.directory / "containerd.toml")
        wait_until(self._containerd_responds, 60, f"containerd of {self.name}", found=lambda: self.log("containerd"))

    def _containerd_responds(self) -> bool:
        self.pid("containerd")
        try:
            self.ctr("version")
        except NodeFailed:
            return False
        return True

    def ctr(self, *arguments: str | Path) -> str:
        return self.run(self.bin / "ctr", "--address", "/run/containerd/containerd.sock", "-n", "k8s.io", *arguments)

    def start_kubelet(self) -> None:
        (self.directory / "resolv.conf").write_text(f"nameserver {CONTROL_PLANE}\n")
        _write_yaml(self.directory / "kubelet.yaml", self._kubelet())
        self.start(
            "kubelet",
            self.bin / "kubelet",
            f"--config={self.directory / 'kubelet.yaml'}",
            f"--kubeconfig={self.cluster / 'pki' / self.name}.kubeconfig",
            f"--root-dir={self.directory / 'kubelet'}",
            f"--hostname-override={self.name}",
            f"--node-ip={self.address}",
            f"--node-labels=topology.kubernetes.io/zone={self.name}",
        )
        self.start(
            "kube-proxy",
            self.bin / "kube-proxy",
            f"--kubeconfig={self.cluster / 'pki' / 'kube-proxy.kubeconfig'}",
            f"--hostname-override={self.name}",
            "--cluster-cidr=10.244.0.0/16",
            "--proxy-mode=nftables",
            # These settings belong to the host, not to the namespace.
            "--conntrack-max-per-core=0",
            "--conntrack-tcp-timeout-established=0",
            "--conntrack-tcp-timeout-close-wait=0",
        )

    def _bridge(self) -> Mapping[str, object]:
        ranges = [[{"subnet": self.pod_cidr}]]
        ipam = {"type": "host-local", "dataDir": "/run/cni", "ranges": ranges, "routes": [{"dst": "0.0.0.0/0"}]}
        # No traffic leaves the nodes, so nothing is masqueraded: servers see the pods' own addresses.
        bridge = {"type": "bridge", "bridge": "pods", "isGateway": True, "hairpinMode": True, "ipam": ipam}
        return {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}

    def _containerd(self) -> str:
        return f"""
version = 3
root = "{self.directory / "containerd"}"
state = "/run/containerd"
disabled_plugins = ["io.containerd.nri.v1.nri"]
[grpc]
  address = "/run/containerd/containerd.sock"
[plugins."io.containerd.cri.v1.images".pinned_images]
  sandbox = "localhost/pause:1"
[plugins."io.containerd.cri.v1.runtime"]
  restrict_oom_score_adj = true
  [plugins."io.containerd.cri.v1.runtime".cni]
    bin_dirs = ["{self.bin / "cni"}"]
    conf_dir = "{self.directory / "cni"}"
  [plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    [plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc.options]
      SystemdCgroup = false
      BinaryName = "{self.bin / "runc"}"
"""

    def _kubelet(self) -> Mapping[str, object]:
        pki = self.cluster / "pki"
        return {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {
                "anonymous": {"enabled": False},
                "webhook": {"enabled": True},
                "x509": {"clientCAFile": str(pki / "ca.crt")},
            },
            "authorization": {"mode": "Webhook"},
            "tlsCertFile": str(pki / f"{self.name}.crt"),
            "tlsPrivateKeyFile": str(pki / f"{self.name}.key"),
            "cgroupDriver": "cgroupfs",
            "cgroupRoot": self.cgroup,
            "failSwapOn": False,
            "failCgroupV1": False,
            "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
            "protectKernelDefaults": False,
            "makeIPTablesUtilChains": False,
            "oomScoreAdj": 0,
            "maxOpenFiles": 20000,
            "clusterDomain": "cluster.local",
            "clusterDNS": ["10.96.0.10"],
            "resolvConf": str(self.directory / "resolv.conf"),
            "volumePluginDir": str(self.directory / "volume-plugins"),
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {
                "memory.available": "100Mi",
                "nodefs.available": "1Gi",
                "imagefs.available": "1Gi",
            },
            # Changed Secrets and ConfigMaps reach the pods in seconds instead of minutes.
            "syncFrequency": "10s",
            "configMapAndSecretChangeDetectionStrategy": "Watch",
        }

    def remove(self) -> None:
        """Delete the node's directory."""
        shutil.rmtree(self.directory, ignore_errors=True)


def _write_yaml(file: Path, content: Mapping[str, object]) -> None:
    file.parent.mkdir(exist_ok=True)
    # JSON is YAML, and CNI reads only the former.
    text = json.dumps(content) if file.suffix == ".conflist" else yaml.safe_dump(content)
    file.write_text(text)


def _hierarchies() -> Sequence[Path]:
    """Return the host's cgroup roots: one for each controller in v1, or the only one in v2."""
    if (_ROOT / "cgroup.controllers").exists():
        return [_ROOT]
    return [path for path in _ROOT.iterdir() if path.is_dir() and not path.is_symlink() and path.name != "unified"]


def _delegate(cgroup: Path) -> None:
    """Enable all controllers for the children of a v2 cgroup."""
    control = cgroup / "cgroup.subtree_control"
    if control.exists():
        control.write_text(" ".join(f"+{name}" for name in (cgroup / "cgroup.controllers").read_text().split()))


def _spawn(command: list[str], log: Path, environment: Mapping[str, str]) -> int:
    """Start a program that outlives this process, and return its PID."""
    if shutil.which(command[0]) is None:
        raise NodeFailed(f"expected {command[0]} on PATH (Debian: util-linux)")
    with log.open("ab") as output:
        actions = [
            (os.POSIX_SPAWN_OPEN, 0, "/dev/null", os.O_RDONLY, 0),
            (os.POSIX_SPAWN_DUP2, output.fileno(), 1),
            (os.POSIX_SPAWN_DUP2, output.fileno(), 2),
        ]
        # Some builds of Python, such as conda-forge's, refuse `setsid=True`. The program keeps the PID.
        return os.posix_spawnp("setsid", ["setsid", *command], environment, file_actions=actions)


def _has_exited(child: int) -> bool:
    return os.waitpid(child, os.WNOHANG)[0] != 0


def _children(pid: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def _start_time(pid: int) -> int | None:
    """Return a process's start time, which detects PID reuse, or None if it is gone or a zombie."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return None
    return None if fields[0] in "ZX" else int(fields[19])


def _pids_in_network(inode: int) -> Iterator[int]:
    """Yield the PIDs in a network namespace."""
    for entry in Path("/proc").iterdir():
        if entry.name.isdecimal():
            with contextlib.suppress(OSError):
                if (entry / "ns" / "net").stat().st_ino == inode:
                    yield int(entry.name)
