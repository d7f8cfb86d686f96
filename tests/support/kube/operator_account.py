"""The operator's ServiceAccount, with exactly the permissions of the published manifests."""

import functools

import yaml
from kubernetes.aio.client import Configuration

from kingbus_operator.api import KIND
from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.kube.resources import RESOURCES, path
from kingbus_operator.planning.observed import dig
from support.kube.api import wait_allowed
from support.kube.control_plane import ControlPlane
from support.paths import ROOT

MANIFESTS = ROOT / "deploy" / "kustomize"
NAMESPACE = "kingbus-system"
_KINDS = {
    "Namespace": "v1/namespaces",
    "ValidatingAdmissionPolicy": "admissionregistration.k8s.io/v1/validatingadmissionpolicies",
    "ValidatingAdmissionPolicyBinding": "admissionregistration.k8s.io/v1/validatingadmissionpolicybindings",
    "ServiceAccount": "v1/serviceaccounts",
    "ClusterRole": "rbac.authorization.k8s.io/v1/clusterroles",
    "ClusterRoleBinding": "rbac.authorization.k8s.io/v1/clusterrolebindings",
    "Role": "rbac.authorization.k8s.io/v1/roles",
    "RoleBinding": "rbac.authorization.k8s.io/v1/rolebindings",
}


async def operator_account(plane: ControlPlane) -> Configuration:
    """Apply the account and its RBAC objects, and return its credentials."""
    RESOURCES.update(_KINDS)
    async with Api(plane.admin) as api:
        account = ""
        for kind in _KINDS:
            for body in _documents():
                if body["kind"] == kind:
                    await api.apply(body, manager="a-person")
                    account = str(dig(body, "metadata", "name")) if kind == "ServiceAccount" else account
        request: Json = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
        url = path("ServiceAccount", NAMESPACE, account, "token")
        response = await api._call("POST", url, {}, request)
    credentials = plane.as_token(str(dig(response, "status", "token")))
    await wait_for_rbac(credentials)
    return credentials


async def wait_for_rbac(account: Configuration) -> None:
    """Wait until the account has its permissions, testing one request for each of its roles."""
    async with Api(account) as api:
        await wait_allowed(
            api,
            (KIND, "default", "any"),
            ("StorageClass", None, "any"),
            ("Lease", NAMESPACE, "kingbus-operator"),
        )


@functools.cache
def _documents() -> list[Json]:
    found: list[Json] = []
    for file in ("namespace.yaml", "operator.yaml"):
        found += [body for body in yaml.safe_load_all((MANIFESTS / file).read_text()) if body]
    return found


__all__ = ["NAMESPACE", "ApiError", "operator_account", "wait_for_rbac"]
