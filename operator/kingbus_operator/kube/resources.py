"""The API paths of the kinds that the operator uses."""

from urllib.parse import quote

from kingbus_operator.api import API_VERSION, PLURAL

RESOURCES = {
    "BinlogCluster": f"{API_VERSION}/{PLURAL}",
    "Certificate": "cert-manager.io/v1/certificates",
    "ConfigMap": "v1/configmaps",
    "CronJob": "batch/v1/cronjobs",
    "EndpointSlice": "discovery.k8s.io/v1/endpointslices",
    "Event": "v1/events",
    "Job": "batch/v1/jobs",
    "Lease": "coordination.k8s.io/v1/leases",
    "NetworkPolicy": "networking.k8s.io/v1/networkpolicies",
    "Node": "v1/nodes",
    "PersistentVolumeClaim": "v1/persistentvolumeclaims",
    "Pod": "v1/pods",
    "PodDisruptionBudget": "policy/v1/poddisruptionbudgets",
    "PodMonitor": "monitoring.coreos.com/v1/podmonitors",
    "PrometheusRule": "monitoring.coreos.com/v1/prometheusrules",
    "Role": "rbac.authorization.k8s.io/v1/roles",
    "RoleBinding": "rbac.authorization.k8s.io/v1/rolebindings",
    "Secret": "v1/secrets",
    "Service": "v1/services",
    "ServiceAccount": "v1/serviceaccounts",
    "StatefulSet": "apps/v1/statefulsets",
    "StorageClass": "storage.k8s.io/v1/storageclasses",
}
"""The API version and resource name of each kind."""
OPTIONAL = ("Certificate", "PodMonitor", "PrometheusRule")  # kinds whose CRDs may not be installed


def path(kind: str, namespace: object, name: object = None, subresource: str | None = None) -> str:
    """Return the URL path of a kind, object or subresource. No namespace means all, or a cluster-scoped kind."""
    version, _, plural = RESOURCES[kind].rpartition("/")
    parts = ["/apis" if "/" in version else "/api", version]
    if namespace is not None:
        parts += ["namespaces", quote(str(namespace), safe="")]
    parts.append(plural)
    if name is not None:
        parts.append(quote(str(name), safe=""))
    return "/".join([*parts, subresource] if subresource is not None else parts)
