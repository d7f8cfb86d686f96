"""Builds the pod of a Kubernetes Job, for the operator and for ``kubectl kingbus``.

The operator takes the nodes' settings from the BinlogCluster. The plugin takes them from the running StatefulSet, so
that it works with the operator of any release.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from kingbus_node.util.client_programs import COPY_CLIENT

Json = dict[str, Any]

_REQUESTS: Final = {"requests": {"cpu": "100m", "memory": "256Mi"}}
_TOOLS: Final = {"name": "tools", "mountPath": "/tools"}
_SCRATCH: Final = (_TOOLS, {"name": "tmp", "mountPath": "/tmp"})
_NODES_ONLY: Final = ("containers", "initContainers", "affinity", "topologySpreadConstraints", "readinessGates")


def inherited_settings(nodes: Mapping[str, object]) -> Json:
    """Return the fields of the nodes' pod spec that also apply to a Job. A sidecar would keep it from ending."""
    return {key: value for key, value in nodes.items() if key not in _NODES_ONLY}


def client_container(image: str) -> Json:
    """Build the init container that copies a server's client to /tools/bin."""
    command = ["sh", "-ec", COPY_CLIENT]
    return {"name": "tools", "image": image, "command": command, "terminationMessagePolicy": "FallbackToLogsOnError"}


def job_pod_spec(
    nodes: Mapping[str, object], container: Json, *, volumes: Sequence[Json], tools: Json | None, resources: Json | None
) -> Json:
    """Return the spec of a pod that runs `container` once, with an empty /tmp and /tools besides its `volumes`.

    `nodes` is the nodes' pod spec. The init container `tools` gets the same resources and security context.
    """
    resources = _REQUESTS if resources is None else resources
    shared: Json = {"resources": resources} if resources else {}
    if "securityContext" in container:
        shared["securityContext"] = container["securityContext"]
    pod = inherited_settings(nodes) | {
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "containers": [container | shared | {"volumeMounts": [*_SCRATCH, *container["volumeMounts"]]}],
        "volumes": [*({"name": mount["name"], "emptyDir": {}} for mount in _SCRATCH), *volumes],
    }
    if tools is not None:
        pod["initContainers"] = [tools | shared | {"volumeMounts": [_TOOLS]}]
    return pod
