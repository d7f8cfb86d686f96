"""The StatefulSet. Pods start in parallel, because a quorum needs several. The operator decides when they restart.

Pods meet the ``restricted`` Pod Security Standard. Liveness checks only that the process responds, so a node is never
killed for following or catching up. Readiness checks that it serves committed data and has quorum contact.
"""

from dataclasses import replace
from typing import Final

from kingbus_operator.api.types import Failover, FailoverMode, Json
from kingbus_operator.build.accounts import (
    account_volume,
    node_accounts,
    public_key_projection,
    source_tls_volumes,
    standby_account,
    standby_volumes,
    username_annotations,
)
from kingbus_operator.build.common import (
    ADMIN_PORT,
    CLUSTER_LABEL,
    CLUSTER_VARIABLE,
    CONFIG_ANNOTATION,
    CONFIG_DIR,
    DATA_DIR,
    MYSQL_PORT,
    OWN,
    RAFT_PORT,
    RELEASE_ANNOTATION,
    RESTART_ANNOTATION,
    SECRET_MODE,
    SPEC_ANNOTATION,
    TEMPLATE_ANNOTATION,
    USER_ID,
    Inputs,
    digest,
    labels,
    manifest,
    secret_volume,
    selector,
)
from kingbus_operator.build.configmap import QUERY_AS_DIR, USERS, config_digest, uses_access_certificate

CONTAINER = "kingbus"

_GRACE_SECONDS = 60
_REQUESTS: Json = {"requests": {"cpu": "100m", "memory": "256Mi"}}
"""Default requests: enough for a lightly loaded node, with some headroom. See docs/reference/sizing.md."""
_ANNOTATIONS = {"cluster-autoscaler.kubernetes.io/safe-to-evict": "true"}
"""Without this, an emptyDir keeps the autoscaler from ever removing the host. The disruption budget still applies."""
_NO_RESTART_FIELDS: Final[dict[str, bool | set[str] | dict[str, bool | set[str]]]] = {
    "replicas": True,
    "services": True,
    "network_policy": True,
    "monitoring": True,
    "updates": True,
    "operator_class": True,
    "paused": True,
    "spread": True,
    "source": {
        **dict.fromkeys(("endpoints", "flavor", "server_id", "semi_sync", "compression", "start", "public_keys"), True),
        "failover": {"revision", "auto_fill", "keep_keys", "rolling_update"},
        "standby": {"copy_from"},
    },
    "access": {"users": True, "revision": True, "tls": {"dns_names"}},
    "storage": {"reclaim"},
    "archive": {"backups"},
    "bootstrap": {"continue_archive"},
}
_ONE_POD_PER_HOST: Final[Json] = {
    "topologyKey": "kubernetes.io/hostname",
    "whenUnsatisfiable": "DoNotSchedule",
    "maxSkew": 1,
    "minDomains": 7,  # the most pods of a cluster. With fewer hosts than this, maxSkew is the limit for each host
}
"""The constraint for ``spread: Required``. With an anti-affinity, running pods would go on repelling new ones after a
change to Preferred, and could not be restarted while the quorum needs them.
"""
_MERGE_KEYS = {"volumeMounts": "mountPath", "hostAliases": "ip", "topologySpreadConstraints": "topologyKey"}


def statefulset(inputs: Inputs) -> Json:
    spec = inputs.cluster.spec
    names = inputs.names
    claim: Json = {
        "accessModes": [str(spec.storage.access_mode)],
        "resources": {"requests": {"storage": inputs.claim_size or spec.storage.size}},
    }
    if spec.storage.storage_class_name is not None:
        claim["storageClassName"] = spec.storage.storage_class_name
    return manifest(
        inputs,
        "apps/v1",
        "StatefulSet",
        inputs.cluster.name,
        spec={
            "replicas": inputs.replicas,
            "serviceName": names.nodes,
            "podManagementPolicy": "Parallel",
            "updateStrategy": {"type": "OnDelete"},
            # `plan` deletes volumes, with the BinlogCluster or with removed members. They must survive when the
            # StatefulSet is recreated or scaled to zero.
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"},
            "selector": {"matchLabels": selector(inputs.cluster.name)},
            "template": pod_template(inputs),
            "volumeClaimTemplates": [
                {"metadata": {"name": "data", "labels": selector(inputs.cluster.name)}, "spec": claim}
            ],
        },
    )


def pod_template(inputs: Inputs) -> Json:
    """Build the pod template, annotated with its own digest. A pod with another digest needs a restart or a reload.

    The digest excludes the release, the cluster id and the cluster label. The operator adds the label to existing pods.
    A pod that lacks the id is restarted if its volume belongs to another cluster, which the pod might otherwise lead.
    The digest also excludes ``spread``, which does not concern a pod that has a host.
    """
    given, annotations, _, extra = parts = _template_parts(inputs)
    digests = {
        TEMPLATE_ANNOTATION: digest(parts),
        RESTART_ANNOTATION: digest(_template_parts(_without_reloaded(inputs))),
    }
    metadata: Json = {
        "labels": {**given, CLUSTER_LABEL: OWN},
        "annotations": {**annotations, **digests, RELEASE_ANNOTATION: inputs.image},
    }
    result = merge_additions({"metadata": metadata, "spec": _pod(inputs)}, extra)
    assert isinstance(result, dict)
    return result


def _template_parts(inputs: Inputs) -> tuple[dict[str, str], dict[str, str], Json, Json]:
    """Return the labels, the annotations, the pod and the user's additions that a template's digest covers."""
    spec = inputs.cluster.spec
    annotations = {
        **_ANNOTATIONS,
        **(spec.pod_annotations or {}),
        **username_annotations(node_accounts(inputs) | standby_account(inputs)),
        CONFIG_ANNOTATION: config_digest(inputs),
        SPEC_ANNOTATION: _spec_digest(inputs),
    }
    given = {**(spec.pod_labels or {}), **labels(inputs.cluster.name)}
    added = spec.pod_template
    extra = {} if added is None else added.model_dump(by_alias=True, exclude_none=True)
    return given, annotations, _pod(replace(inputs, cluster_id="", one_pod_per_host=False)), extra


def _without_reloaded(inputs: Inputs) -> Inputs:
    """Blank the settings that nodes reload. Turning failover on, and its Secret, change the pod itself."""
    spec = inputs.cluster.spec
    mode = FailoverMode.MANUAL if spec.source.is_routed else FailoverMode.OFF
    failover = Failover(mode=mode, admin_secret_ref=spec.source.failover.admin_secret_ref)
    servers: dict[str, object] = {"endpoints": [], "public_keys": []}
    standby = spec.source.standby
    if standby is not None:
        standby = standby.model_copy(update=servers | {"get_public_key": False, "take_over": False})
    source = spec.source.model_copy(update=servers | {"failover": failover, "standby": standby})
    cluster = replace(inputs.cluster, spec=spec.model_copy(update={"source": source}))
    return replace(inputs, cluster=cluster)


def _spec_digest(inputs: Inputs) -> str:
    """Return a digest of the spec fields that restart pods. Defaults are excluded: a release may change them."""
    spec = inputs.cluster.spec
    fields = spec.model_dump(mode="json", exclude_defaults=True, exclude=_NO_RESTART_FIELDS)
    if spec.bootstrap is not None and spec.bootstrap.continue_archive is not None and spec.bootstrap.archive is None:
        del fields["bootstrap"]  # the section has only an excluded field
    trusted = spec.source.endpoints if spec.source.trusts_by_address else []  # see `config_digest`
    hosts = [(endpoint.host, endpoint.port) for endpoint in trusted]
    users = bool(spec.access.users)
    if spec.source.public_keys:
        fields["public_keys"] = True
    return digest([fields, hosts, users, inputs.source_key, inputs.source_certificate, *_query_passwords(inputs)])


def merge_additions(base: object, additions: object, key: str = "") -> object:
    """Merge the user's additions into part of a manifest, keeping all of the operator's values.

    List items are matched by their Kubernetes merge key. Only containers are merged; our other items stay as they are.
    """
    if isinstance(base, dict) and isinstance(additions, dict):
        return {
            **additions,
            **{name: merge_additions(value, additions.get(name), name) for name, value in base.items()},
        }
    if not isinstance(base, list) or not isinstance(additions, list):
        return base
    if not all(isinstance(item, dict) for item in base):  # such as the container's args
        return base
    field = _MERGE_KEYS.get(key, "name")
    added = {str(item.get(field)) if isinstance(item, dict) else str(item): item for item in additions}
    extra = [added.pop(str(item.get(field)), None) for item in base]
    joined = (
        [merge_additions(item, other) for item, other in zip(base, extra, strict=True)] if key == "containers" else base
    )
    return [*joined, *added.values()]


def template_version(template: Json) -> str:
    metadata = template["metadata"]
    assert isinstance(metadata, dict)
    return str(metadata["annotations"][TEMPLATE_ANNOTATION])


def needs_own_host(pod_spec: object) -> bool:
    """Return whether the spec of a pod, or of a pod template, has the constraint for ``spread: Required``."""
    constraints = pod_spec.get("topologySpreadConstraints") if isinstance(pod_spec, dict) else None
    return any(constraint.items() >= _ONE_POD_PER_HOST.items() for constraint in constraints or ())


def image_of(inputs: Inputs) -> str:
    return inputs.cluster.spec.image or inputs.image


def _pod(inputs: Inputs) -> Json:
    spec = inputs.cluster.spec
    pod: Json = {
        "serviceAccountName": inputs.cluster.name,
        "automountServiceAccountToken": True,  # the leader points the leader Service at itself
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": _GRACE_SECONDS,
        "securityContext": pod_security(inputs),
        "affinity": spec.affinity or _spread_over_nodes(inputs),
        "containers": [_container(inputs)],
        "volumes": _volumes(inputs),
    }
    optional: Json = {
        "imagePullSecrets": [{"name": secret.name} for secret in spec.image_pull_secrets],
        "nodeSelector": spec.node_selector,
        "tolerations": spec.tolerations,
        "topologySpreadConstraints": _topology_spread(inputs),
        "priorityClassName": spec.priority_class_name,
    }
    return pod | {key: value for key, value in optional.items() if value}


def _container(inputs: Inputs) -> Json:
    spec = inputs.cluster.spec
    container: Json = {
        "name": CONTAINER,
        "image": image_of(inputs),
        "command": ["kingbus"],
        "args": ["node", "--config", f"{CONFIG_DIR}/config/kingbus.yaml"],
        "env": _environment(inputs),
        "ports": [
            {"name": "mysql", "containerPort": MYSQL_PORT, "protocol": "TCP"},
            {"name": "raft", "containerPort": RAFT_PORT, "protocol": "TCP"},
            {"name": "admin", "containerPort": ADMIN_PORT, "protocol": "TCP"},
        ],
        "securityContext": container_security(inputs),
        # Allow ten minutes to recover a large log after a crash: the probe passes once the log is open.
        "startupProbe": _probe("/livez", period=2, failures=300, timeout=5),
        "livenessProbe": _probe("/livez", period=10, failures=6, timeout=5),
        "readinessProbe": _probe("/readyz", period=2, failures=2, timeout=2),
        "lifecycle": {"preStop": {"exec": {"command": ["python", "-m", "kingbus_node.kube.prestop"]}}},
        "volumeMounts": _mounts(inputs),
    }
    if spec.image_pull_policy is not None:
        container["imagePullPolicy"] = spec.image_pull_policy
    resources = _REQUESTS if spec.resources is None else spec.resources
    return container | ({"resources": resources} if resources else {})


def pod_security(inputs: Inputs) -> Json:
    default: Json = {
        "runAsNonRoot": True,
        "runAsUser": USER_ID,
        "runAsGroup": USER_ID,
        "fsGroup": USER_ID,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    }
    given = inputs.cluster.spec.pod_security_context
    return default if given is None else given


def container_security(inputs: Inputs) -> Json:
    default: Json = {
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
        "privileged": False,
        "readOnlyRootFilesystem": True,
        "runAsNonRoot": True,
    }
    given = inputs.cluster.spec.security_context
    return default if given is None else given


def _probe(path: str, *, period: int, failures: int, timeout: int) -> Json:
    return {
        "httpGet": {"path": path, "port": "admin", "scheme": "HTTPS"},
        "periodSeconds": period,
        "failureThreshold": failures,
        "timeoutSeconds": timeout,
    }


def _environment(inputs: Inputs) -> list[Json]:
    names = inputs.names

    def field(path: str) -> Json:
        return {"valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": path}}}

    is_routed = inputs.cluster.spec.source.is_routed
    source_env: list[Json] = [{"name": "KINGBUS_SOURCE_SERVICE", "value": names.source}] if is_routed else []
    cluster_env: list[Json] = [{"name": CLUSTER_VARIABLE, "value": inputs.cluster_id}] if inputs.cluster_id else []
    return [
        {"name": "POD_NAME", **field("metadata.name")},
        {"name": "POD_NAMESPACE", **field("metadata.namespace")},
        {"name": "KINGBUS_NODE__NAME", "value": "$(POD_NAME)"},
        {"name": "KINGBUS_RAFT__ADVERTISE", "value": names.address("$(POD_NAME)")},
        {"name": "KINGBUS_LEADER_SERVICE", "value": inputs.cluster.name},
        # For `kubectl exec ... kingbus status`.
        {"name": "KINGBUS_ADMIN", "value": f"https://localhost:{ADMIN_PORT}"},
        {"name": "KINGBUS_ADMIN_CA_FILE", "value": f"{CONFIG_DIR}/tls/ca.crt"},
        {"name": "KINGBUS_ADMIN_TOKEN_FILE", "value": f"{CONFIG_DIR}/admin/token"},
        *source_env,
        *cluster_env,
    ]


def _mounts(inputs: Inputs) -> list[Json]:
    mounts: list[Json] = [{"name": "data", "mountPath": DATA_DIR}, {"name": "tmp", "mountPath": "/tmp"}]
    names = [str(volume["name"]) for volume in _volumes(inputs)]
    mounts += [{"name": name, "mountPath": f"{CONFIG_DIR}/{name}", "readOnly": True} for name in names if name != "tmp"]
    return mounts


def _volumes(inputs: Inputs) -> list[Json]:
    """Return the pod's volumes. Each is mounted as a directory, because single-file mounts are never updated."""
    spec = inputs.cluster.spec
    names = inputs.names
    accounts = node_accounts(inputs)
    volumes: list[Json] = [
        {"name": "tmp", "emptyDir": {"sizeLimit": "64Mi"}},
        config_volume(inputs),
        secret_volume("tls", names.tls_secret),
        secret_volume("admin", names.admin_secret),
        account_volume("source", accounts.pop("source"), public_key_projection(inputs)),
        *source_tls_volumes(inputs),
        *(account_volume(volume, account) for volume, account in accounts.items()),
        *standby_volumes(inputs),
        *archive_volumes(inputs),
    ]
    if spec.access.users_secret_ref is not None and spec.access.users:
        # A users file in the passwords Secret overrides ours, because it comes later. Unlisted users get all
        # tables, so ours is not optional: pods then keep it if its Secret is deleted.
        list_: Json = {"name": names.admin_secret, "items": [{"key": USERS, "path": USERS}]}
        passwords: Json = {"name": spec.access.users_secret_ref.name, "optional": True}
        sources = [{"secret": secret} for secret in (list_, passwords, *_query_passwords(inputs))]
        volumes.append({"name": "users", "projected": {"sources": sources, "defaultMode": SECRET_MODE}})
    elif spec.access.users_secret_ref is not None:
        # Optional: without it no client can log in, but the node can start, and loads it once it exists.
        volumes.append(secret_volume("users", spec.access.users_secret_ref.name, optional=True))
    else:
        volumes.append({"name": "users", "emptyDir": {"sizeLimit": "1Mi"}})
    if uses_access_certificate(inputs):
        given = spec.access.tls.secret_ref
        volumes.append(secret_volume("access-tls", given.name if given is not None else names.access_tls_secret))
    return volumes


def config_volume(inputs: Inputs) -> Json:
    return {"name": "config", "configMap": {"name": inputs.names.config, "defaultMode": SECRET_MODE}}


def archive_volumes(inputs: Inputs) -> list[Json]:
    """Return the archive's Secrets. They are optional: without them, replicas are served and nothing is purged."""
    archive = inputs.cluster.spec.archive
    if archive is None:
        return []
    volumes = []
    if archive.credentials_secret_ref is not None:
        volumes.append(secret_volume("archive", archive.credentials_secret_ref.name, optional=True))
    if archive.tls is not None:
        # This may be the store's own Secret, with its private key in it.
        volumes.append(
            secret_volume("archive-tls", archive.tls.secret_ref.name, optional=True, only={"ca.crt": "ca.crt"})
        )
    if archive.encryption is not None:
        volumes.append(secret_volume("archive-keys", archive.encryption.key_secret_ref.name, optional=True))
    return volumes


def _query_passwords(inputs: Inputs) -> list[Json]:
    """Return the ``queryAs`` Secret projections. They share the users volume, which the kubelet updates atomically."""
    return [
        {
            "name": account.password_secret_ref.name,
            "items": [{"key": account.password_key, "path": f"{QUERY_AS_DIR}/{name}"}],
            "optional": True,
        }
        for name, account in inputs.cluster.spec.access.mounted_query_accounts.items()
    ]


def _spread_over_nodes(inputs: Inputs) -> Json:
    term: Json = {
        "labelSelector": {"matchLabels": selector(inputs.cluster.name)},
        "topologyKey": "kubernetes.io/hostname",
    }
    weighted: Json = {"weight": 100, "podAffinityTerm": term}
    return {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [weighted]}}


def _topology_spread(inputs: Inputs) -> list[Json] | None:
    """Return the pods' topology spread constraints: the spec's, or else one over zones, with a default selector."""
    pods: Json = {"labelSelector": {"matchLabels": selector(inputs.cluster.name)}}
    given = inputs.cluster.spec.topology_spread_constraints
    if given is None:
        zone: Json = {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway"}
        constraints = [zone | pods]
    else:
        constraints = [pods | constraint for constraint in given]
    if not inputs.one_pod_per_host:
        return constraints
    # The API server refuses two constraints with the same values of these fields.
    keys = "topologyKey", "whenUnsatisfiable"
    others = [one for one in constraints if any(one.get(key) != _ONE_POD_PER_HOST[key] for key in keys)]
    return [*others, _ONE_POD_PER_HOST | pods]
