"""Builds a command's Job from the cluster's StatefulSet, so that the pod has the nodes' image, settings and rights."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from kingbus_node.cli.kubectl.arguments import CONFIG_DIR, LOGIN_DIR
from kingbus_node.util.job_pod import client_container, job_pod_spec

Json = dict[str, Any]

CONTAINER: Final = "kingbus"
_PATH: Final = "/tools/bin:/opt/kingbus/bin:/usr/local/bin:/usr/bin:/bin"
_NODES_VOLUMES: Final = ("tmp", "source-tls", "access-tls")
_ACCOUNT_VOLUMES: Final = ("source", "source-admin")
_INHERITED_VARIABLES: Final = ("KINGBUS_ARCHIVE__", "KINGBUS_ADMIN_CA_FILE", "KINGBUS_ADMIN_TOKEN_FILE")


def build_job(
    name: str,
    statefulset: Json,
    command: Sequence[str],
    arguments: Sequence[str],
    *,
    pods: Sequence[str],
    secret: str | None,
    tool_image: str | None,
    pull_secrets: Sequence[Json] = (),
    resources: Json | None = None,
    with_accounts: bool = False,
) -> Json:
    """Return a Job that runs a command once. `pods` answer its admin requests, and `secret` has its login.

    `with_accounts`: it also gets the accounts with which the nodes log in to the source.
    """
    template = statefulset["spec"]["template"]
    namespace = statefulset["metadata"]["namespace"]
    spec = template["spec"]
    node = next(one for one in spec["containers"] if one["name"] == CONTAINER)
    volumes, mounts = _inherit_volumes(spec, node, arguments, with_accounts=with_accounts)
    if secret is not None:
        volumes.append({"name": "login", "secret": {"secretName": secret, "defaultMode": 0o440}})
        mounts.append({"name": "login", "mountPath": LOGIN_DIR, "readOnly": True})
    urls = ",".join(f"https://{pod}.{statefulset['spec']['serviceName']}.{namespace}.svc:8080" for pod in pods)
    variables = [one for one in node.get("env", ()) if _is_inherited(one["name"])]
    container = _only(node, "name", "image", "imagePullPolicy", "envFrom", "securityContext")
    container |= {
        "command": [*map(_literal, command)],
        "args": [*map(_literal, arguments)],
        "workingDir": "/tmp",
        "env": [*variables, {"name": "KINGBUS_ADMIN", "value": urls}, {"name": "PATH", "value": _PATH}],
        "volumeMounts": mounts,
    }
    tools = None if tool_image is None else client_container(tool_image)
    pod = job_pod_spec(spec, container, volumes=volumes, tools=tools, resources=resources)
    if pull_secrets:
        pod["imagePullSecrets"] = [
            *{one["name"]: one for one in (*spec.get("imagePullSecrets", ()), *pull_secrets)}.values()
        ]
    labels = _users_own(template["metadata"]["labels"]) | {"app.kubernetes.io/component": "job"}
    labels["app.kubernetes.io/managed-by"] = "kubectl-kingbus"
    nodes_annotations = template["metadata"].get("annotations", {})
    annotations = _users_own(nodes_annotations)
    if with_accounts:  # their volumes take the users' names from there, if the spec gives them
        annotations |= {key: value for key, value in nodes_annotations.items() if key.endswith("-username")}
    annotations |= _only(nodes_annotations, "kingbus.io/standby-username")  # likewise, for a standby's source
    annotations["cluster-autoscaler.kubernetes.io/safe-to-evict"] = "false"
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name, "namespace": namespace, "labels": labels},
        "spec": {
            "backoffLimit": 0,
            "template": {"metadata": {"labels": dict(labels), "annotations": annotations}, "spec": pod},
        },
    }


def _inherit_volumes(
    spec: Json, node: Json, arguments: Sequence[str], *, with_accounts: bool
) -> tuple[list[Json], list[Json]]:
    """Return the volumes and mounts, without the nodes' data and private keys."""
    needs_users = any(f"={CONFIG_DIR}/users/" in word for word in arguments)
    left_out = {*_NODES_VOLUMES, *(() if needs_users else ("users",)), *(() if with_accounts else _ACCOUNT_VOLUMES)}
    volumes = {one["name"]: one for one in spec["volumes"] if one["name"] not in left_out}
    volumes["tls"] = {
        "name": "tls",
        "secret": volumes["tls"]["secret"] | {"items": [{"key": "ca.crt", "path": "ca.crt"}]},
    }
    mounts = [one for one in node["volumeMounts"] if one["name"] in volumes]
    return [volumes[name] for name in dict.fromkeys(one["name"] for one in mounts)], mounts


def _is_inherited(variable: str) -> bool:
    return not variable.startswith("KINGBUS_") or variable.startswith(_INHERITED_VARIABLES)


def _literal(word: str) -> str:
    return word.replace("$", "$$")  # Kubernetes expands $(NAME)


def _only(fields: Json, *names: str) -> Json:
    return {name: fields[name] for name in names if name in fields}


def _users_own(fields: Mapping[str, str]) -> dict[str, str]:
    """Leave out the labels or annotations by which the operator knows its pods."""
    return {key: value for key, value in fields.items() if not key.startswith("kingbus.io/")}
