"""Finds out why no operator has written a BinlogCluster's status."""

from typing import Any, Final

from kingbus_node.jobs.cluster_files.kubectl import Kubectl, KubectlError

_OPERATORS: Final = "--selector=app.kubernetes.io/name=kingbus,app.kubernetes.io/component=operator"
_UNKNOWN: Final = (
    "It has no status yet: check that the operator is running, and with watchNamespaces, that it has its Role in this "
    "namespace."
)


def why_no_status(kubectl: Kubectl, namespace: str) -> str:
    """Return a sentence with the cause, as far as the user may see the operators, and what to do."""
    try:
        operators = kubectl.get("deployments", "--all-namespaces", _OPERATORS)["items"]
        bindings = kubectl.get("rolebindings")["items"]
    except KubectlError:
        return _UNKNOWN
    bound = {(one.get("namespace"), one["name"]) for binding in bindings for one in binding.get("subjects", ())}
    for operator in operators:
        home = operator["metadata"]["namespace"]
        account = operator["spec"]["template"]["spec"].get("serviceAccountName")
        if namespace in _watched_namespaces(operator) and (home, account) not in bound:
            release = operator["metadata"]["labels"].get("app.kubernetes.io/instance")
            return (
                f"The operator in {home} has no Role in the namespace {namespace}. Deleting a namespace deletes "
                f"that Role too. To create it again, upgrade the Helm release {release} with --reuse-values."
            )
    if operators and all(watched and namespace not in watched for watched in map(_watched_namespaces, operators)):
        return f"No operator watches the namespace {namespace}. Add it to watchNamespaces in the operator's chart."
    return _UNKNOWN


def _watched_namespaces(operator: dict[str, Any]) -> list[str]:
    """Return the namespaces to which an operator's Deployment is limited, if any."""
    for container in operator["spec"]["template"]["spec"]["containers"]:
        for variable in container.get("env", ()):
            if variable["name"] == "KINGBUS_OPERATOR_NAMESPACES":
                return str(variable.get("value", "")).replace(",", " ").split()
    return []
