"""The operator as deploy/kustomize installs it, run as a local process."""

import os
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import yaml
from kubernetes.aio.client import Configuration

from kingbus_node.demo.ports import ReservedPort
from kingbus_operator.api.types import Json
from support.kube.control_plane import kubeconfig
from support.manifests import containers, find, mappings, pod_spec
from support.paths import ROOT

KUSTOMIZE = ROOT / "deploy" / "kustomize"
SYSTEM_NAMESPACE = "kingbus-system"
PATHS = {
    "Namespace": "/api/v1/namespaces",
    "ServiceAccount": "/api/v1/namespaces/{}/serviceaccounts",
    "Service": "/api/v1/namespaces/{}/services",
    "Deployment": "/apis/apps/v1/namespaces/{}/deployments",
    "PodDisruptionBudget": "/apis/policy/v1/namespaces/{}/poddisruptionbudgets",
    "Role": "/apis/rbac.authorization.k8s.io/v1/namespaces/{}/roles",
    "RoleBinding": "/apis/rbac.authorization.k8s.io/v1/namespaces/{}/rolebindings",
    "ClusterRole": "/apis/rbac.authorization.k8s.io/v1/clusterroles",
    "ClusterRoleBinding": "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
    "ValidatingAdmissionPolicy": "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies",
    "ValidatingAdmissionPolicyBinding": "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings",
}


def operator_manifests() -> list[Json]:
    files = [KUSTOMIZE / "namespace.yaml", KUSTOMIZE / "operator.yaml"]
    return [item for file in files for item in yaml.safe_load_all(file.read_text()) if item]


def operator_container() -> Json:
    (container,) = containers(pod_spec(find(operator_manifests(), "Deployment", "kingbus-operator")))
    return container


@dataclass(frozen=True, slots=True)
class OperatorProcess:
    """The operator's process."""

    process: subprocess.Popen[bytes]
    port: int
    log: Path

    def text(self, path: str) -> str:
        """Return the response body of a GET request."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}{path}", timeout=5) as response:
            return str(response.read().decode())

    def status(self, path: str) -> int:
        """Return the HTTP status of a GET request, or 0 if there is no response."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.port}{path}", timeout=5) as response:
                return int(response.status)
        except urllib.error.HTTPError as error:
            return error.code
        except OSError:
            assert self.process.poll() is None, self.log.read_text()
            return 0


@contextmanager
def run_operator(account: Configuration, directory: Path) -> Iterator[OperatorProcess]:
    """Start the operator as the Deployment does, except for its port and its access to the API server."""
    port, log = ReservedPort(), directory / "operator.log"
    directory.mkdir(exist_ok=True)
    (directory / "kubeconfig").write_text(kubeconfig(account))
    container = operator_container()
    variables = {str(item["name"]): str(item["value"]) for item in mappings(container["env"]) if "value" in item}
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("KINGBUS_", "KUBE"))}
    environment |= variables | {
        "POD_NAME": "operator-0",
        "POD_NAMESPACE": SYSTEM_NAMESPACE,
        "KUBECONFIG": str(directory / "kubeconfig"),
    }
    environment["KINGBUS_OPERATOR_PORT"] = str(port.number)
    arguments = container["args"]
    assert isinstance(arguments, list)
    assert container["command"] == ["kingbus-operator"]
    command = [sys.executable, "-m", "kingbus_operator.main", *arguments]
    with log.open("wb") as output:
        process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        yield OperatorProcess(process, port.number, log)
    finally:
        process.kill()
        process.wait()
