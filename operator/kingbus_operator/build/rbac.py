"""The pods' API permissions: get and patch their leader Service and EndpointSlices, and get their namespace."""

from kingbus_operator.api.types import Json
from kingbus_operator.build.common import Inputs, manifest

_GROUP = "rbac.authorization.k8s.io"


def service_account(inputs: Inputs) -> Json:
    given = inputs.cluster.spec.service_account_annotations
    name = inputs.cluster.name
    return manifest(inputs, "v1", "ServiceAccount", name, annotations=given, automountServiceAccountToken=False)


def role(inputs: Inputs) -> Json:
    rule: Json = {
        "apiGroups": [""],
        "resources": ["services"],
        "resourceNames": [inputs.cluster.name],
        "verbs": ["get", "patch"],
    }
    rules = [rule]
    if names := inputs.routed_services:
        slice_rule: Json = {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "resourceNames": names}
        rules.append(slice_rule | {"verbs": ["get", "patch"]})
        # OpenShift's RestrictedEndpointsAdmission asks for this before it lets a pod's address into a slice. It asks
        # for `create` on updates too, and with the slice's name.
        rules.append(slice_rule | {"resources": ["endpointslices/restricted"], "verbs": ["create"]})
        # A stopping pod asks whether its namespace is being deleted. A Role gives access to no other namespace.
        rules.append({"apiGroups": [""], "resources": ["namespaces"], "verbs": ["get"]})
    return manifest(inputs, f"{_GROUP}/v1", "Role", inputs.cluster.name, rules=rules)


def role_binding(inputs: Inputs) -> Json:
    name = inputs.cluster.name
    namespace = inputs.cluster.namespace
    return manifest(
        inputs,
        f"{_GROUP}/v1",
        "RoleBinding",
        name,
        roleRef={"apiGroup": _GROUP, "kind": "Role", "name": name},
        subjects=[{"kind": "ServiceAccount", "name": name, "namespace": namespace}],
    )
