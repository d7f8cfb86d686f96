"""`make e2e`: finds or creates a Kubernetes cluster, and runs the tests on it.

    python -m e2e.run test [pytest's arguments]      use the cluster from `up`, or a temporary one
    python -m e2e.run up | down                      create or remove a cluster that later runs reuse
    python -m e2e.run kubectl [arguments]            run kubectl as that cluster's administrator

The cluster is the first of these:

1. With E2E_USE_KUBECONFIG=1, the one in KUBECONFIG. E2E_IMAGE and E2E_IMAGE_NEXT are two names under which its nodes
   can pull the image. E2E_IMAGE_MIRROR is an optional third, which an admission policy substitutes for the first.
   E2E_IMAGE_MYSQL names the official image of MySQL 8.4, if the nodes cannot pull mysql:8.4.
   E2E_IMAGE_MYSQL_NEXT and E2E_IMAGE_EXPORTER do the same for mysql:9.7 and prom/mysqld-exporter.
   This machine must be on the nodes' network: it must reach Service addresses, and pods must reach it at
   E2E_ADDRESS. Tests that stop processes must run on the machine that hosts the nodes.
2. If Docker responds and `kind` is installed, a kind cluster.
3. An `e2e.local` cluster (root only). Its programs are built on first use and cached.

The tests run in the first node's network namespace, where they reach Services by name and pods reach their servers.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

import yaml
from scripts.release.image import NAME, ROOT, Buildah, docker_available
from support.tools import ToolMissing
from support.tools.fetch import fetch_all

from e2e.earlier_releases import LAST
from e2e.local import exporter_image, mysql_image, programs
from e2e.local.cluster import Cluster, cluster_directory
from e2e.local.node import CONTROL_PLANE, NodeFailed

NEXT = f"{NAME}-next"
"""A second name of the same image, for rolling updates."""
MIRROR = f"{NAME}-mirror"
"""A third name, which an admission policy substitutes for the first."""

KIND = "kingbus-e2e"
_NETWORK = """
resolver=$(readlink -f /etc/resolv.conf)
mount --bind "$E2E_RESOLVER" "$resolver"
exec "$@"
"""


class NoClusterError(Exception):
    """No Kubernetes cluster is available. The message says what to do."""


def _local() -> Cluster:
    if os.geteuid() != 0:
        raise NoClusterError("expected root, or Docker and kind, or E2E_USE_KUBECONFIG=1 and KUBECONFIG")
    return Cluster(cluster_directory(), programs.ensure())


def _has_kind() -> bool:
    return shutil.which("kind") is not None and docker_available()


def up() -> None:
    """Create a cluster."""
    if _has_kind():
        _kind_up()
        return
    cluster = _local()
    builder = Buildah()
    builder.build()
    with tempfile.TemporaryDirectory() as scratch:
        images = [NAME, mysql_image.build(builder), mysql_image.build_next(builder), exporter_image.build(builder)]
        if sources := LAST.sources():
            images.append(builder.build(sources=sources, name=LAST.image))
        archives = [Path(scratch) / f"{number}.tar" for number in range(len(images))]
        for archive, image in zip(archives, images, strict=True):
            builder.archive(archive, image)
        cluster.up(archives, (NAME, NEXT, MIRROR))


def down() -> None:
    """Remove the cluster."""
    if _has_kind():
        subprocess.run(["kind", "delete", "cluster", "--name", KIND], check=True)
    else:
        _local().down()


def _kind_up() -> None:
    names = [name.removeprefix("localhost/") for name in (NAME, NEXT, MIRROR)]
    tags = [part for name in names for part in ("--tag", name)]
    subprocess.run(["docker", "build", *tags, str(ROOT)], check=True)
    if sources := LAST.sources():
        names.append(LAST.image.removeprefix("localhost/"))
        subprocess.run(["docker", "build", "--tag", names[-1], str(sources)], check=True)
    nodes = {"kind": "Cluster", "apiVersion": "kind.x-k8s.io/v1alpha4"}
    roles = [{"role": role} for role in ("control-plane", "worker", "worker")]
    subprocess.run(
        ["kind", "create", "cluster", "--name", KIND, "--config", "-", "--wait", "180s"],
        input=yaml.safe_dump({**nodes, "nodes": roles}), text=True, check=True,
    )  # fmt: skip
    subprocess.run(["kind", "load", "docker-image", "--name", KIND, *names], check=True)


def test(arguments: Sequence[str]) -> int:
    """Run the tests on the existing cluster, or on a temporary one."""
    fetch_all()  # the tests run in the cluster's network, from where nothing can be downloaded
    if os.environ.get("E2E_USE_KUBECONFIG") == "1":
        missing = [name for name in ("KUBECONFIG", "E2E_IMAGE", "E2E_IMAGE_NEXT") if not os.environ.get(name)]
        if missing:
            raise NoClusterError(f"E2E_USE_KUBECONFIG=1 needs {', '.join(missing)} too")
        return _pytest([], {"KINGBUS_E2E": "given"}, arguments)
    existed = _cluster_exists()
    if not existed:
        up()
    try:
        return _kind_test(arguments) if _has_kind() else _local_test(arguments)
    finally:
        if not existed:
            down()


def _cluster_exists() -> bool:
    if _has_kind():
        result = subprocess.run(["kind", "get", "clusters"], capture_output=True, text=True, check=True)
        return KIND in result.stdout.split()
    return _local().running


def _local_test(arguments: Sequence[str]) -> int:
    cluster = _local()
    environment = {
        "KINGBUS_E2E": "local",
        "KUBECONFIG": str(cluster.kubeconfig),
        "E2E_IMAGE": NAME,
        "E2E_IMAGE_NEXT": NEXT,
        "E2E_IMAGE_MIRROR": MIRROR,
        "E2E_IMAGE_MYSQL": mysql_image.IMAGE,
        "E2E_IMAGE_MYSQL_NEXT": mysql_image.NEXT_IMAGE,
        "E2E_IMAGE_EXPORTER": exporter_image.IMAGE,
        "E2E_ADDRESS": CONTROL_PLANE,
        "PATH": cluster.nodes[0].environment()["PATH"],
    }
    return _pytest([f"--net=/proc/{cluster.nodes[0].init_pid}/ns/net"], environment, arguments)


def _kind_test(arguments: Sequence[str]) -> int:
    def docker(template: str, name: str) -> str:
        command = ["docker", "inspect", "--format", template, name]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    server = f"{KIND}-control-plane"
    with tempfile.TemporaryDirectory() as scratch:
        config = Path(scratch) / "kubeconfig"
        command = ["kind", "get", "kubeconfig", "--name", KIND, "--internal"]
        config.write_text(subprocess.run(command, capture_output=True, text=True, check=True).stdout)
        address = docker("{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", server)
        config.write_text(config.read_text().replace(f"https://{server}:", f"https://{address}:"))
        environment = {
            "KINGBUS_E2E": "kind",
            "KUBECONFIG": str(config),
            "E2E_IMAGE": NAME.removeprefix("localhost/"),
            "E2E_IMAGE_NEXT": NEXT.removeprefix("localhost/"),
            "E2E_IMAGE_MIRROR": MIRROR.removeprefix("localhost/"),
            "E2E_ADDRESS": address,
        }
        return _pytest([f"--net=/proc/{docker('{{.State.Pid}}', server)}/ns/net"], environment, arguments)


def _pytest(network: Sequence[str], variables: dict[str, str], arguments: Sequence[str]) -> int:
    """Run pytest in a network namespace, with the cluster's DNS server as the resolver."""
    exporter = yaml.safe_load((ROOT / "deploy/helm/kingbus-mysql/values.yaml").read_text())["metrics"]["image"]
    environment = {"E2E_IMAGE_EXPORTER": f"{exporter['repository']}:{exporter['tag']}", **os.environ, **variables}
    tests = str(ROOT / "tests" / "e2e")
    paths = [] if any(argument.startswith("tests/e2e/") for argument in arguments) else [tests]
    command = [sys.executable, "-m", "pytest", "--timeout=900", *paths, *arguments]
    with tempfile.TemporaryDirectory() as scratch:
        if network:
            found = subprocess.run(
                ["nsenter", *network, "kubectl", "-n", "kube-system", "get", "service", "kube-dns", "-o", "json"],
                capture_output=True, text=True, check=True, env=environment,
            )  # fmt: skip
            server = json.loads(found.stdout)["spec"]["clusterIP"]
            resolver = Path(scratch) / "resolv.conf"
            search = "search svc.cluster.local cluster.local\noptions ndots:5 timeout:2\n"
            resolver.write_text(f"nameserver {server}\n{search}")
            environment["E2E_RESOLVER"] = str(resolver)
            command = ["nsenter", *network, "unshare", "--mount", "sh", "-ec", _NETWORK, "sh", *command]
        return subprocess.run(command, env=environment, cwd=ROOT, check=False).returncode


def kubectl(arguments: Sequence[str]) -> int:
    """Run kubectl on the local cluster, for debugging."""
    node = _local().nodes[0]
    config = _local().kubeconfig
    command = ["nsenter", f"--net=/proc/{node.init_pid}/ns/net", "kubectl", f"--kubeconfig={config}", *arguments]
    return subprocess.run(command, env=node.environment(), check=False).returncode


def main() -> int:
    """Run the command line."""
    verb, *arguments = sys.argv[1:] or ["test"]
    try:
        if verb == "up":
            up()
        elif verb == "down":
            down()
        elif verb == "test":
            return test(arguments)
        elif verb == "kubectl":
            return kubectl(arguments)
        else:
            print(__doc__, file=sys.stderr)
            return 2
    except (NoClusterError, NodeFailed, ToolMissing) as error:
        print(error, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
