"""The manifests in deploy/ on a real API server: they are valid, and grant the operator only what it needs.

They come from deploy/kustomize, which is the chart rendered with default values. The operator runs as a process
with the arguments, environment and ServiceAccount of its Deployment.
"""

import os
import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest
from kubernetes.aio.client import Configuration
from support.kube.api import Namespace, minimal_cluster
from support.kube.deployed_operator import (
    KUSTOMIZE,
    SYSTEM_NAMESPACE,
    OperatorProcess,
    operator_container,
    run_operator,
)
from support.manifests import mapping, mappings

from kingbus_node.demo.waiting import wait_until
from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.planning.observed import dig

MONITORING = KUSTOMIZE.parent / "monitoring"


@pytest.fixture
def operator(account: Configuration, tmp_path: Path) -> Iterator[OperatorProcess]:
    """Run the operator for one test."""
    with run_operator(account, tmp_path / "operator") as running:
        yield running


def test_deployed_operator_creates_cluster_with_its_own_rights(operator: OperatorProcess, namespace: Namespace) -> None:
    container = operator_container()
    assert [dig(port, "containerPort") for port in mappings(container["ports"])] == [
        int(str(dig(find_env(container, "KINGBUS_OPERATOR_PORT"), "value")))
    ]
    probes = ("startupProbe", "livenessProbe", "readinessProbe")
    paths = [str(dig(container, probe, "httpGet", "path")) for probe in probes]
    what = f"{', '.join(paths)} to succeed"
    wait_until(lambda: all(operator.status(path) == 200 for path in paths), 90, what, found=operator.log.read_text)
    namespace.post(minimal_cluster())

    def made(kind: str, name: str) -> bool:
        assert operator.process.poll() is None, operator.log.read_text()
        return namespace.get(kind, name) is not None

    for kind, name in (
        ("StatefulSet", "orders"),
        ("Role", "orders"),
        ("RoleBinding", "orders"),
        ("Secret", "orders-ca"),
    ):
        wait_until(partial(made, kind, name), 90, f"the {kind}", interval=0.2, found=operator.log.read_text)
    what = "the operator's status of the cluster"
    wait_until(lambda: dig(namespace.get("BinlogCluster", "orders"), "status", "phase"), 90, what, interval=0.2)
    image = dig(namespace.get("StatefulSet", "orders"), "spec", "template", "spec", "containers", 0, "image")
    assert image == operator_container()["image"]
    log = operator.log.read_text()
    assert "forbidden" not in log.lower()
    assert '"level": "error"' not in log
    metrics = operator.text("/metrics")
    read = set(re.findall(r"kingbus_operator_\w+", (MONITORING / "operator-rules.yaml").read_text()))
    assert {name for name in read if f"\n# TYPE {name} " not in metrics} == set(), "metrics that alerts read"
    assert "\nkingbus_operator_is_leader 1.0" in metrics
    operator.process.terminate()
    assert operator.process.wait(60) == 0
    lease = Namespace(namespace.plane, SYSTEM_NAMESPACE).get("Lease", "kingbus-operator")
    assert dig(lease, "spec", "holderIdentity") == "", "the Lease is given back, so that the next one need not wait"


def test_unfinished_requests_do_not_inflate_operator_memory(operator: OperatorProcess) -> None:
    """The operator's pod has 256 MiB, and any pod can reach its port."""
    wait_until(lambda: operator.status("/healthz") == 200, 90, "the operator's port", found=operator.log.read_text)
    before = resident(operator.process.pid)
    head = b"GET /healthz HTTP/1.1\r\n" + b"".join(b"X-%d: %s\r\n" % (n, b"y" * 7000) for n in range(60))
    with ExitStack() as held:
        for _ in range(300):
            client = held.enter_context(socket.create_connection(("127.0.0.1", operator.port), 60))
            with suppress(ConnectionError):
                client.sendall(head)
        wait_until(lambda: operator.status("/healthz") == 200, 60, "a probe's answer", found=operator.log.read_text)
        assert resident(operator.process.pid) - before < 64


def resident(process: int) -> int:
    """Return the resident memory of a process, in MiB."""
    pages = int(Path(f"/proc/{process}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") >> 20


def find_env(container: Json, name: str) -> Json:
    return next(item for item in mappings(container["env"]) if item["name"] == name)


@pytest.mark.parametrize(
    ("method", "where"),
    [
        ("GET", "/api/v1/nodes"),
        ("GET", "/api/v1/namespaces"),
        ("GET", "/apis/apps/v1/deployments"),
        ("GET", "/apis/rbac.authorization.k8s.io/v1/clusterroles"),
        ("DELETE", "/apis/kingbus.io/v1alpha1/namespaces/default/binlogclusters/orders"),
        ("DELETE", "/apis/apps/v1/namespaces/default/statefulsets/orders"),
        ("DELETE", "/api/v1/namespaces/default/secrets/orders"),
        ("GET", "/apis/coordination.k8s.io/v1/namespaces/default/leases/kingbus-operator"),
    ],
)
def test_unneeded_api_requests_are_forbidden(
    installed: Namespace, account: Configuration, method: str, where: str
) -> None:
    async def ask(api: Api) -> Json:
        return await api._call(method, where)

    with pytest.raises(ApiError) as caught:
        installed.run(ask, account)
    assert caught.value.status == 403


def test_operator_cannot_escalate_through_roles(namespace: Namespace, account: Configuration) -> None:
    """The API server rejects a Role that grants rights which its creator does not hold."""
    rule: Json = {"apiGroups": [""], "resources": ["pods/exec"], "verbs": ["create"]}
    role: Json = {
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "Role",
        "metadata": {"name": "more", "namespace": namespace.name},
        "rules": [rule],
    }
    with pytest.raises(ApiError) as caught:
        namespace.run(lambda api: api.apply(role), account)
    assert caught.value.status == 403
    service: Json = {
        "apiGroups": [""],
        "resources": ["services"],
        "resourceNames": ["orders"],
        "verbs": ["get", "patch"],
    }
    made = namespace.run(lambda api: api.apply({**role, "rules": [service]}), account)
    assert mapping(made["metadata"])["name"] == "more"
