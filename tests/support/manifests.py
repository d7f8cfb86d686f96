"""Helpers that find objects in Kubernetes manifests and check the restricted Pod Security Standard."""

from collections.abc import Iterable, Iterator

Object = dict[str, object]


def mapping(value: object) -> Object:
    """Assert that the value is a mapping, and return it."""
    assert isinstance(value, dict), value
    return value


def mappings(value: object) -> list[Object]:
    """Return the value as a list of mappings. None is an empty list."""
    assert value is None or isinstance(value, list), value
    return [mapping(item) for item in value or []]


def strings(value: object) -> list[str]:
    """Return the value as a list of strings. None is an empty list."""
    assert value is None or isinstance(value, list), value
    return [str(item) for item in value or []]


def metadata(item: Object) -> Object:
    return mapping(item["metadata"])


def find(objects: Iterable[Object], kind: str, name: str) -> Object:
    """Return the only object of this kind and name."""
    found = [item for item in objects if item["kind"] == kind and metadata(item)["name"] == name]
    assert len(found) == 1, (kind, name, [(item["kind"], metadata(item)["name"]) for item in objects])
    return found[0]


def pod_spec(item: Object) -> Object:
    """Return the pod spec of a Pod, or of any object with a pod template."""
    spec = mapping(item["spec"])
    return spec if item["kind"] == "Pod" else mapping(mapping(spec["template"])["spec"])


def containers(spec: Object) -> list[Object]:
    return mappings(spec["containers"]) + mappings(spec.get("initContainers"))


def grants(rules: Iterable[Object]) -> set[tuple[str, str, str]]:
    """Return (group, resource, verb) for all rules that have no resourceNames."""
    return {
        (group, resource, verb)
        for rule in rules
        if "resourceNames" not in rule
        for group in strings(rule["apiGroups"])
        for resource in strings(rule["resources"])
        for verb in strings(rule["verbs"])
    }


def violations(spec: Object) -> Iterator[str]:
    """Yield a pod's violations of the restricted Pod Security Standard, and any writable root file system."""
    pod_context = mapping(spec.get("securityContext", {}))
    for field in ("hostNetwork", "hostPID", "hostIPC"):
        if spec.get(field):
            yield field
    allowed = {
        "configMap",
        "csi",
        "downwardAPI",
        "emptyDir",
        "ephemeral",
        "persistentVolumeClaim",
        "projected",
        "secret",
    }
    for volume in mappings(spec.get("volumes")):
        if not set(volume) - {"name"} <= allowed:
            yield f"volume {volume}"
    for container in containers(spec):
        name = container["name"]
        context = mapping(container.get("securityContext", {}))
        effective = pod_context | context
        if context.get("allowPrivilegeEscalation") is not False:
            yield f"{name}: allowPrivilegeEscalation"
        if strings(mapping(context.get("capabilities", {})).get("drop")) != ["ALL"]:
            yield f"{name}: capabilities"
        if effective.get("runAsNonRoot") is not True or effective.get("runAsUser") == 0:
            yield f"{name}: runAsNonRoot"
        if mapping(effective.get("seccompProfile", {})).get("type") not in ("RuntimeDefault", "Localhost"):
            yield f"{name}: seccompProfile"
        if context.get("privileged"):
            yield f"{name}: privileged"
        if context.get("readOnlyRootFilesystem") is not True:
            yield f"{name}: readOnlyRootFilesystem"
