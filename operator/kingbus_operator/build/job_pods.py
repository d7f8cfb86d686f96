"""The pods of the operator's Jobs, which run in the nodes' image and with their pod settings."""

from collections.abc import Mapping, Sequence

from kingbus_node.util.job_pod import inherited_settings, job_pod_spec
from kingbus_operator.api.types import AccountRef, Json
from kingbus_operator.build.accounts import username_annotations
from kingbus_operator.build.common import ADMIN_PORT, CONFIG_DIR, Inputs, labels, secret_volume
from kingbus_operator.build.statefulset import CONTAINER, container_security, image_of, merge_additions, pod_security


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
    mounts = [{"name": file["name"], "mountPath": f"{CONFIG_DIR}/{file['name']}", "readOnly": True} for file in files]
    main: Json = {
        "name": CONTAINER,
        "image": image_of(inputs),
        "volumeMounts": mounts,
        "securityContext": container_security(inputs),
        **({"imagePullPolicy": spec.image_pull_policy} if spec.image_pull_policy else {}),
    }
    optional: Json = {
        "imagePullSecrets": [{"name": secret.name} for secret in spec.image_pull_secrets],
        "nodeSelector": spec.node_selector,
        "tolerations": spec.tolerations,
    }
    nodes: Json = {
        "serviceAccountName": inputs.cluster.name,  # for its cloud role
        "enableServiceLinks": False,
        "securityContext": pod_security(inputs),
        **{key: value for key, value in optional.items() if value},
    }
    pod = job_pod_spec(nodes, main | container, volumes=files, tools=tools, resources=resources)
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
    return {**template, "spec": {**inherited_settings(pod), "containers": [{"name": CONTAINER, **container}]}}
