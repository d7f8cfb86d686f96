"""The Services: for the leader, all ready pods, the source and reads, and the headless one for the pods' DNS names."""

from kingbus_operator.api.types import Json, ServiceTemplate, ServiceType
from kingbus_operator.build.common import (
    ADMIN_PORT,
    CLUSTER_LABEL,
    MANAGER,
    MYSQL_PORT,
    OWN,
    RAFT_PORT,
    Inputs,
    labels,
    manifest,
    selector,
    with_metadata,
)

_MYSQL: Json = {"name": "mysql", "port": MYSQL_PORT, "targetPort": "mysql", "protocol": "TCP"}
_COPIED_FIELDS = ("externalTrafficPolicy", "loadBalancerClass", "loadBalancerSourceRanges", "ipFamilyPolicy")


def leader_service(inputs: Inputs) -> Json:
    """Build the Service ``<name>``, without its selector and term annotation, which the elected node sets.

    It has no endpoints until the first election. The pods may patch it, and can run any image, so the external
    addresses are set to empty values here. That removes any that were added.
    """
    template = inputs.cluster.spec.services.leader
    return _service(inputs, inputs.cluster.name, template, {"externalIPs": [], "loadBalancerIP": ""})


def replicas_service(inputs: Inputs) -> Json:
    """Build the Service ``<name>-replicas``, which selects every ready pod of this cluster."""
    template = inputs.cluster.spec.services.replicas
    own = {**selector(inputs.cluster.name), CLUSTER_LABEL: OWN}
    return _service(inputs, inputs.names.replicas, template, {"selector": own})


def routed_services(inputs: Inputs) -> list[Json]:
    """Build the Services and EndpointSlices ``<name>-source`` and ``<name>-read``. The leader fills in addresses."""
    services = inputs.cluster.spec.services
    templates = {inputs.names.source: services.source, inputs.names.read: services.read}
    return [
        built
        for name in inputs.routed_services
        for built in _routed_service(inputs, name, templates[name] or ServiceTemplate())
    ]


def _routed_service(inputs: Inputs, name: str, template: ServiceTemplate) -> list[Json]:
    # Without a selector, Kubernetes ignores targetPort. It takes the port of the same name from the EndpointSlice.
    service = _service(inputs, name, template, {}, port={"name": "mysql", "protocol": "TCP"})
    family = "IPv6" if inputs.listen_host.startswith("[") else "IPv4"
    endpoint_slice = manifest(inputs, "discovery.k8s.io/v1", "EndpointSlice", name, addressType=family)
    slice_labels = {"kubernetes.io/service-name": name, "endpointslice.kubernetes.io/managed-by": MANAGER}
    return [service, with_metadata(endpoint_slice, labels=labels(inputs.cluster.name) | slice_labels)]


def nodes_service(inputs: Inputs) -> Json:
    """Build the headless Service ``<name>-nodes``. It includes unready pods, which need their peers to become ready."""
    ports: list[Json] = [
        {"name": "raft", "port": RAFT_PORT, "targetPort": "raft", "protocol": "TCP"},
        _MYSQL,
        {"name": "admin", "port": ADMIN_PORT, "targetPort": "admin", "protocol": "TCP"},
    ]
    spec: Json = {
        "type": "ClusterIP",
        "clusterIP": "None",
        "publishNotReadyAddresses": True,
        "selector": selector(inputs.cluster.name),
        "ports": ports,
    }
    return manifest(inputs, "v1", "Service", inputs.names.nodes, spec=spec)


def _service(inputs: Inputs, name: str, template: ServiceTemplate, extra: Json, port: Json = _MYSQL) -> Json:
    given = template.model_dump(by_alias=True, exclude_none=True)
    port = {**port, "port": template.port, **{key: given[key] for key in ("nodePort",) if key in given}}
    spec: Json = {"type": template.type.value, "ports": [port], **extra}
    if template.type is not ServiceType.CLUSTER_IP:
        spec["externalTrafficPolicy"] = "Cluster"
    spec |= {key: given[key] for key in _COPIED_FIELDS if key in given}
    service = manifest(inputs, "v1", "Service", name, annotations=template.annotations, spec=spec)
    return with_metadata(service, labels={**(template.labels or {}), **labels(inputs.cluster.name)})
