"""The pods of the operator's Jobs, which run in the nodes' image and with their pod settings."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from kingbus_node.util.client_programs import COPY_CLIENT, COPY_TOOLS
from kingbus_operator.api.types import AccountRef, Json
from kingbus_operator.build.accounts import username_annotations
from kingbus_operator.build.common import ADMIN_PORT, CONFIG_DIR, Inputs, labels, secret_volume
from kingbus_operator.build.statefulset import CONTAINER, container_security, image_of, merge_additions, pod_security

_REQUESTS: Final[Json] = {"requests": {"cpu": "100m", "memory": "256Mi"}}
_TOOLS: Final[Json] = {"name": "tools", "mountPath": "/tools"}
_NODES_ONLY: Final = ("containers", "initContainers", "affinity", "topologySpreadConstraints", "readinessGates")
"""The fields of ``podTemplate.spec`` that a job does not take. A sidecar would keep it from ending."""


def job_labels(inputs: Inputs, component: str) -> dict[str, str]:
    """Return labels that the nodes' Services, disruption budget and network policy do not select."""
    return {**labels(inputs.cluster.name), "app.kubernetes.io/component": component}


def admin_options(inputs: Inputs, pods: int) -> list[str]:
    """Return the options that reach the first `pods` nodes. They need the `admin_volumes`."""
    urls = ",".join(f"https://{inputs.names.host(inputs.names.pod(number))}:{ADMIN_PORT}" for number in range(pods))
    return [f"--admin={urls}", f"--ca-file={CONFIG_DIR}/tls/ca.crt", f"--token-file={CONFIG_DIR}/admin/token"]


def admin_volumes(inputs: Inputs) -> list[Json]:
    return [
        secret_volume("tls", inputs.names.tls_secret, only={"ca.crt": "ca.crt"}),
        secret_volume("admin", inputs.names.admin_secret, only={"token": "token"}),
    ]


def dump_tools_container(image: str) -> Json:
    """Build the init container that copies a server's dump tool and client to /tools/bin."""
    return {"name": "tools", "image": image, "command": ["sh", "-ec", COPY_TOOLS]}


def client_container(image: str) -> Json:
    """Build the init container that copies a server's client to /tools/bin."""
    command = ["sh", "-ec", COPY_CLIENT]
    return {"name": "tools", "image": image, "command": command, "terminationMessagePolicy": "FallbackToLogsOnError"}


def job_pod(
    inputs: Inputs,
    component: str,
    container: Json,
    *,
    files: Sequence[Json],
    accounts: Mapping[str, AccountRef],
    tools: Json | None,
    resources: Json | None,
) -> object:
    """Build a pod template. `container` has the command. Each volume in `files` is mounted under its name in the
    configuration directory, and `accounts` are those among them, by volume. `tools` is an init container.
    """
    spec = inputs.cluster.spec
    resources = _REQUESTS if resources is None else resources
    common: Json = {"securityContext": container_security(inputs), **({"resources": resources} if resources else {})}
    init_containers = [] if tools is None else [tools | common | {"volumeMounts": [_TOOLS]}]
    mounts = [{"name": file["name"], "mountPath": f"{CONFIG_DIR}/{file['name']}", "readOnly": True} for file in files]
    main: Json = {
        "name": CONTAINER,
        "image": image_of(inputs),
        "volumeMounts": [_TOOLS, {"name": "tmp", "mountPath": "/tmp"}, *mounts],
        **({"imagePullPolicy": spec.image_pull_policy} if spec.image_pull_policy else {}),
    }
    optional: Json = {
        "initContainers": init_containers,
        "imagePullSecrets": [{"name": secret.name} for secret in spec.image_pull_secrets],
        "nodeSelector": spec.node_selector,
        "tolerations": spec.tolerations,
    }
    pod: Json = {
        "restartPolicy": "Never",
        "serviceAccountName": inputs.cluster.name,  # for its cloud role
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "securityContext": pod_security(inputs),
        "containers": [main | container | common],
        "volumes": [{"name": "tools", "emptyDir": {}}, {"name": "tmp", "emptyDir": {}}, *files],
        **{key: value for key, value in optional.items() if value},
    }
    metadata: Json = {"labels": {**(spec.pod_labels or {}), **job_labels(inputs, component)}}
    if annotations := (spec.pod_annotations or {}) | username_annotations(accounts):
        metadata["annotations"] = annotations
    return merge_additions({"metadata": metadata, "spec": pod}, _additions(inputs))


def _additions(inputs: Inputs) -> Json:
    """Return the parts of ``podTemplate`` that access to the archive may depend on, such as a mount or a proxy."""
    given = inputs.cluster.spec.pod_template
    if given is None:
        return {}
    template = given.model_dump(by_alias=True, exclude_none=True)
    pod = template.get("spec", {})
    node: Json = next((item for item in pod.get("containers", []) if item.get("name") == CONTAINER), {})
    container: Json = {key: node[key] for key in ("env", "envFrom") if key in node}
    volumes = {volume.get("name") for volume in pod.get("volumes", [])}
    if isinstance(mounts := node.get("volumeMounts"), list):  # a job has none of the node's own volumes
        container["volumeMounts"] = [mount for mount in mounts if mount.get("name") in volumes]
    kept = {key: value for key, value in pod.items() if key not in _NODES_ONLY}
    return {**template, "spec": {**kept, "containers": [{"name": CONTAINER, **container}]}}
