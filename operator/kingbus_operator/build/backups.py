"""The CronJob that stores a backup in the archive, prunes the old ones, and on request compares the candidates.

Nodes of earlier releases run a dump tool, which their image lacks. With ``toolImage``, an init container copies the
client programs to a shared volume, with their dynamic loader and libraries, so that any C library will do.
"""

from __future__ import annotations

from typing import Final

from kingbus_node.util.client_programs import COPY_TOOLS
from kingbus_operator.api.types import Backups, Json
from kingbus_operator.build.accounts import (
    account_volume,
    public_key_projection,
    source_tls_volumes,
    username_annotations,
)
from kingbus_operator.build.common import ADMIN_PORT, CONFIG_DIR, MYSQL_PORT, Inputs, labels, manifest, secret_volume
from kingbus_operator.build.configmap import FILE, address, public_key_file, source_tls
from kingbus_operator.build.statefulset import (
    CONTAINER,
    archive_volumes,
    config_volume,
    container_security,
    image_of,
    merge_additions,
    pod_security,
)

OPTION_FILE: Final = "my.cnf"
PRUNE_FAILED: Final = 90
"""The exit code of a step after the stored backup. It fails the job at once: a retry would back up again."""
_PRINT_LOGIN: Final = rf"""option() {{
  sed -n '1{{s/\r$//; s/[\\"]/\\&/g; s/.*/'$1'="&"/p;}}' {CONFIG_DIR}/backup/$2; echo
}}
login() {{ echo '[client]'; option user username; option password password; printf '%s\n' "$@"; }}
"""
"""Defines ``login OPTION...``, which prints an option file. A pipe keeps the password off disks and out of ``ps``."""
_REQUESTS: Final[Json] = {"requests": {"cpu": "100m", "memory": "256Mi"}}
_TOOLS: Final[Json] = {"name": "tools", "mountPath": "/tools"}
_NODES_ONLY: Final = ("containers", "initContainers", "affinity", "topologySpreadConstraints", "readinessGates")
"""The fields of ``podTemplate.spec`` that a job does not take. A sidecar would keep it from ending."""


def backup_cron_job(inputs: Inputs) -> list[Json]:
    """Build the CronJob ``<name>-backup``, or nothing without ``archive.backups``."""
    backups = inputs.cluster.spec.backups
    if backups is None:
        return []
    after_prune: Json = {"containerName": CONTAINER, "operator": "In", "values": [PRUNE_FAILED]}
    job: Json = {  # without a deadline: see `planning.backup_jobs`
        "backoffLimit": 2,
        "podFailurePolicy": {"rules": [{"action": "FailJob", "onExitCodes": after_prune}]},
        "template": _pod_template(inputs, backups),
    }
    spec: Json = {
        "schedule": backups.schedule,
        "timeZone": "Etc/UTC",
        "concurrencyPolicy": "Forbid",
        "jobTemplate": {"metadata": {"labels": _labels(inputs)}, "spec": job},
    }
    return [manifest(inputs, "batch/v1", "CronJob", inputs.names.backup, spec=spec)]


def _labels(inputs: Inputs) -> dict[str, str]:
    """Return labels that the nodes' Services, disruption budget and network policy do not select."""
    return {**labels(inputs.cluster.name), "app.kubernetes.io/component": "backup"}


def _server(inputs: Inputs, backups: Backups) -> str:
    """Return the server to dump. With failover, only the source's Service knows the current source."""
    source = inputs.cluster.spec.source
    if backups.from_ is None and source.is_routed:
        return f"{inputs.names.source}:{MYSQL_PORT}"
    return address(backups.from_ or source.endpoints[0])


def _script(inputs: Inputs, backups: Backups) -> str:
    """Return the job's script. Its arguments are the server, and the number of backups to keep."""
    config = f"--config={CONFIG_DIR}/config/{FILE}"
    functions, kingbus, login = "", "kingbus", f"--defaults-file={CONFIG_DIR}/backup/{OPTION_FILE}"
    if backups.credentials_secret_ref.names_keys:
        options = [f"ssl-{name}={value}" for name, value in source_tls(inputs).items()]
        if key_file := public_key_file(inputs, "backup"):
            options.append(f"server-public-key-path={key_file}")
        functions, kingbus, login = _PRINT_LOGIN, f"login {' '.join(options)} | kingbus", "--defaults-file=/dev/stdin"
    create = f"{kingbus} backup create {config} {login}"
    rate = "" if backups.max_rate is None else f" --max-rate={backups.max_rate}"
    dump = create if backups.connections is None else f"{create} --connections={backups.connections}"
    first = f"{create} --method=clone{rate}" if backups.method == "Clone" else dump
    # All nodes must answer for --binlogs, so the first pod is as good as any.
    binlogs = f" --binlogs {_admin_options(inputs, 1)}" if backups.prune_binlogs else ""
    prune = f'kingbus backup prune {config} --keep="$2"{binlogs}'
    steps = [f'{first} --from="$1"']
    if backups.dump_every is not None:  # no step may starve the others by failing every night
        steps[0] += " || status=$?"
        steps.append(f'{dump} --from="$1" --if-older-than={backups.dump_every} || status={PRUNE_FAILED}')
    if backups.verify_candidates:
        verify = f"{kingbus} candidates verify {login} {_admin_options(inputs, inputs.cluster.spec.replicas)}"
        # A comparison must neither delay nor prevent the next attempt at a backup that has failed.
        steps.append(f"{prune} || status={PRUNE_FAILED}")
        steps.append(f"case $status in 0|{PRUNE_FAILED}) {verify} || status={PRUNE_FAILED};; esac")
    else:
        steps.append(f"{prune} || exit {PRUNE_FAILED}")
    if backups.dump_every is not None or backups.verify_candidates:
        steps = ["status=0", *steps, "exit $status"]
    return f"PATH=/tools/bin:$PATH\n{functions}" + "".join(f"{step}\n" for step in steps)


def _admin_options(inputs: Inputs, pods: int) -> str:
    """Return the options that reach the first `pods` nodes."""
    urls = ",".join(f"https://{inputs.names.host(inputs.names.pod(number))}:{ADMIN_PORT}" for number in range(pods))
    return f"--admin={urls} --ca-file={CONFIG_DIR}/tls/ca.crt --token-file={CONFIG_DIR}/admin/token"


def _pod_template(inputs: Inputs, backups: Backups) -> object:
    spec, account = inputs.cluster.spec, backups.credentials_secret_ref
    files = [config_volume(inputs), account_volume("backup", account, public_key_projection(inputs))]
    if account.names_keys:
        files += source_tls_volumes(inputs)
    files += archive_volumes(inputs)
    if backups.prune_binlogs or backups.verify_candidates:
        files.append(secret_volume("tls", inputs.names.tls_secret, only={"ca.crt": "ca.crt"}))
        files.append(secret_volume("admin", inputs.names.admin_secret, only={"token": "token"}))
    resources = _REQUESTS if backups.resources is None else backups.resources
    common: Json = {"securityContext": container_security(inputs), **({"resources": resources} if resources else {})}
    tools: Json = {"name": "tools", "image": backups.tool_image, "command": ["sh", "-ec", COPY_TOOLS]}
    init_containers = [] if backups.tool_image is None else [tools | common | {"volumeMounts": [_TOOLS]}]
    mounts = [{"name": file["name"], "mountPath": f"{CONFIG_DIR}/{file['name']}", "readOnly": True} for file in files]
    container: Json = {
        "name": CONTAINER,
        "image": image_of(inputs),
        "command": ["sh", "-ec", _script(inputs, backups), "backup"],
        "args": [_server(inputs, backups), str(backups.keep)],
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
        "containers": [container | common],
        "volumes": [{"name": "tools", "emptyDir": {}}, {"name": "tmp", "emptyDir": {}}, *files],
        **{key: value for key, value in optional.items() if value},
    }
    metadata: Json = {"labels": {**(spec.pod_labels or {}), **_labels(inputs)}}
    if annotations := (spec.pod_annotations or {}) | username_annotations({"backup": account}):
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
