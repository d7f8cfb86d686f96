"""The operator survives a faulty API server, leaves unowned objects alone, leaks no secret, and recovers."""

import base64
import copy
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from support.kube.api import minimal_cluster, with_field

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from kingbus_operator.api.types import Json
from kingbus_operator.planning.observed import dig
from security.fake_api_server import ApiServer

FAULT_COUNT = 60
"""The number of faulty responses before the API server behaves again."""
MAX_MEMORY = 400 << 20
"""The limit on the operator's peak memory, in bytes."""


@pytest.fixture
def api() -> Iterator[ApiServer]:
    with ApiServer(seed=1) as server:
        yield server


@pytest.fixture
def operator(api: ApiServer, tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Start the operator process, which logs to `operator.log`."""
    kubeconfig = tmp_path / "kubeconfig"
    named = {
        "name": "x",
        "cluster": {"server": api.url},
        "user": {"token": "t"},
        "context": {"cluster": "x", "user": "x"},
    }
    sections = {"clusters": [named], "users": [named], "contexts": [named], "current-context": "x"}
    kubeconfig.write_text(yaml.safe_dump({"apiVersion": "v1", "kind": "Config", **sections}))
    port = ReservedPort()
    command = [sys.executable, "-m", "kingbus_operator.main", "run", "--image", "kingbus:1", "--namespace", "default"]
    command += ["--identity", "one", "--port", str(port.number), "--log-level", "debug"]
    with (tmp_path / "operator.log").open("wb") as log:
        environment = {**os.environ, "KUBECONFIG": str(kubeconfig)}
        process = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT, env=environment)
    try:
        yield process
    finally:
        process.terminate()
        process.wait(60)


def cluster(api: ApiServer, name: str) -> None:
    """Create a BinlogCluster and the Secrets that it references."""
    for secret, keys in ((f"{name}-source", ("username", "password")), (f"{name}-replicas", ("somebody",))):
        data = {key: base64.b64encode(f"canary-{secret}-{key}".encode()).decode() for key in keys}
        api.put({"apiVersion": "v1", "kind": "Secret", "metadata": metadata(secret), "data": data})
    body = with_field(minimal_cluster(name), "metadata", metadata(name))
    body = with_field(body, "spec.source.credentialsSecretRef.name", f"{name}-source")
    api.put(with_field(body, "spec.access.usersSecretRef.name", f"{name}-replicas"))


def metadata(name: str) -> Json:
    return {"name": name, "namespace": "default"}


def is_made(api: ApiServer, name: str) -> bool:
    return ("StatefulSet", "default", name) in api.objects


def has_enough_faults(api: ApiServer) -> bool:
    """Change a cluster to trigger another reconcile, and return whether enough faults have been injected."""
    body = api.objects["BinlogCluster", "default", "second"]
    api.put(with_field(body, "spec.podLabels", {"lies": str(api.faults)}))
    return api.faults > FAULT_COUNT


def secrets(api: ApiServer) -> Iterator[bytes]:
    """Yield every Secret value except certificates, both decoded and in base64."""
    for (kind, _, _), body in list(api.objects.items()):
        data = dig(body, "data")
        for key, value in data.items() if kind == "Secret" and isinstance(data, dict) else ():
            # An empty list of users is no secret, and the log quotes the fake server's malformed response `[]`.
            if not key.endswith(".crt") and base64.b64decode(value).strip() != b"[]":
                yield from (base64.b64decode(value), value.encode())


def test_operator_survives_faulty_api_responses(
    api: ApiServer, operator: subprocess.Popen[bytes], tmp_path: Path
) -> None:
    log = tmp_path / "operator.log"
    cluster(api, "first")
    wait_until(lambda: is_made(api, "first"), 90, "the first cluster", found=log.read_text)

    unowned = [with_field(copy.deepcopy(body), "metadata", metadata(name.replace("first", "taken")))
                 for (kind, _, name), body in list(api.objects.items())
                 if kind in ("Service", "ConfigMap", "StatefulSet")]  # fmt: skip
    for body in unowned:
        api.put(body)
    before = copy.deepcopy(unowned)
    cluster(api, "taken")

    api.fault_rate = 0.3
    cluster(api, "second")
    wait_until(
        lambda: has_enough_faults(api) or operator.poll() is not None,
        240,
        f"{FAULT_COUNT} lies",
        found=lambda: str(api.faults),
    )
    api.fault_rate = 0.0
    cluster(api, "third")
    for name in ("second", "third"):
        wait_until(lambda name=name: is_made(api, name), 240, f"the {name} cluster", found=log.read_text)  # type: ignore[misc]

    assert operator.poll() is None, log.read_text()[-4000:]
    status = Path(f"/proc/{operator.pid}/status").read_text()
    assert int(status.partition("VmHWM:")[2].split()[0]) * 1024 < MAX_MEMORY
    assert unowned == before
    assert api.deleted == []
    output = (
        log.read_bytes() + json.dumps([body for (kind, _, _), body in api.objects.items() if kind != "Secret"]).encode()
    )
    assert [secret for secret in secrets(api) if secret in output] == []
