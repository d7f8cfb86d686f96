"""`make test-image`: run the Dockerfile's image as Kubernetes does, as non-root on a read-only file system."""

import json
import os
import signal
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from scripts.release import build
from scripts.release.image import ROOT, VERSION, Buildah

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until

pytestmark = pytest.mark.on_request


@pytest.fixture(scope="module")
def buildah() -> Iterator[Buildah]:
    made = Buildah()
    made.build()
    yield made
    made.remove_containers()


def run(buildah: Buildah, *command: str) -> str:
    with buildah.start(command) as process:
        output = process.communicate(timeout=120)[0]
        assert process.returncode == 0, output
        return output.strip()


def test_image_has_both_programs_and_no_build_tools(buildah: Buildah) -> None:
    assert VERSION in run(buildah, "kingbus", "--version")
    assert "--namespaces" in run(buildah, "kingbus-operator", "run", "--help")
    assert run(buildah, "sh", "-c", "command -v gcc cc c++ pip make || echo none") == "none"


def test_image_runs_as_non_root_and_writes_only_to_tmp_and_data(buildah: Buildah) -> None:
    assert run(buildah, "id", "-u") == "10001"
    tries = "for f in / /opt/kingbus /etc /tmp /var/lib/kingbus; do touch $f/x 2>/dev/null && echo $f; done; true"
    assert run(buildah, "sh", "-c", tries).split() == ["/tmp", "/var/lib/kingbus"]


def test_image_includes_operator_data_files(buildah: Buildah) -> None:
    """Non-Python files are easily left out of a wheel."""
    code = (
        "from importlib.resources import files; print(files('kingbus_operator.build').joinpath('rules.yaml').is_file())"
    )
    assert run(buildah, "python", "-c", code) == "True"
    assert "binlogclusters.kingbus.io" in run(buildah, "kingbus-operator", "crd")


CLIENT_SCRIPT = """
import asyncio, kopf
from kubernetes.aio.client import Configuration
from kingbus_operator.kube.client import Api, ApiError

async def ask():
    async with Api(Configuration(host="http://127.0.0.1:1")) as api:
        try:
            await api.get("Pod", "default", "any")
        except ApiError as error:
            print(error.reason)

asyncio.run(ask())
"""


def test_operator_works_with_trimmed_kubernetes_client(buildah: Buildah) -> None:
    assert run(buildah, "python", "-c", CLIENT_SCRIPT) == "Unreachable"


def test_node_starts_in_image_and_stops_on_sigterm(buildah: Buildah, tmp_path: Path) -> None:
    serve, admin, nothing = ReservedPort(), ReservedPort(), ReservedPort()
    settings = {
        "serve": {"listen": f"127.0.0.1:{serve.number}"},
        "source": {"endpoints": [f"127.0.0.1:{nothing.number}"], "user": "repl"},
        "storage": {"min_free_bytes": 0},
        "admin": {"listen": f"127.0.0.1:{admin.number}"},
    }
    tmp_path.chmod(0o755)
    (tmp_path / "kingbus.yaml").write_text(yaml.safe_dump(settings))
    (tmp_path / "users.yaml").write_text("[]\n")
    command = ["kingbus", "node", "--config", "/etc/kingbus/kingbus.yaml"]
    with buildah.start(command, config=tmp_path) as process:

        def alive() -> bool:
            assert process.poll() is None, process.communicate()[0]
            try:
                with urllib.request.urlopen(f"http://127.0.0.1:{admin.number}/livez", timeout=5) as answer:
                    return bool(answer.status == 200)
            except OSError:
                return False

        try:
            wait_until(alive, 120, "the node to answer")
        finally:
            _signal_child(process.pid, signal.SIGTERM)
        output = process.communicate(timeout=60)[0]
    assert "stopped" in output
    assert process.returncode == 0


def test_image_is_reproducible_and_sbom_lists_its_packages(buildah: Buildah, tmp_path: Path) -> None:
    """The second build uses no cache, and one file has a different mode, as it may in another clone."""
    digests = []
    file = ROOT / "LICENSE"
    mode = file.stat().st_mode
    try:
        for name in ("once", "again"):
            buildah.layout(tmp_path / name, "kingbus:any")
            digests.append((tmp_path / name / "index.json").read_text())  # its digest covers the whole image
            if name == "once":
                file.chmod(0o600)
                buildah.build(None, "--no-cache")
    finally:
        file.chmod(mode)
    assert digests[0] == digests[1]

    components = json.loads(build.image_sbom(tmp_path / "once", "kingbus"))["components"]
    python = {one["name"]: one for one in components if str(one.get("purl")).startswith("pkg:pypi/")}
    assert {"kingbus", "aiohttp", "kopf"} <= set(python)
    assert [name for name, one in python.items() if not one.get("licenses")] == []
    assert [name for name, one in python.items() if not one.get("externalReferences")] == ["kingbus"]
    assert {"libc6", "python", "openssl"} <= {one["name"] for one in components}


def test_image_config_has_user_entrypoint_and_labels(buildah: Buildah) -> None:
    config = buildah.inspect()["config"]
    assert isinstance(config, dict)
    assert config["User"] == "10001:10001"
    assert config["Entrypoint"] == ["kingbus"]
    assert config["Labels"]["org.opencontainers.image.version"] == VERSION
    assert config["Labels"]["org.opencontainers.image.licenses"] == "Apache-2.0"


def _signal_child(unshare: int, number: signal.Signals) -> None:
    """Signal the child of `unshare`, which is PID 1 in its own namespace."""
    for status in Path("/proc").glob("[0-9]*/status"):
        try:
            lines = status.read_text().splitlines()
        except OSError:  # the process has exited
            continue
        if f"PPid:\t{unshare}" in lines:
            os.kill(int(status.parent.name), number)
