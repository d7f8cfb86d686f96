"""Observes a cluster: its objects, pods, volumes, the Secrets that it names, and its nodes' statuses."""

import asyncio
import base64
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime

from kingbus_node.util.problems import Problem
from kingbus_node.util.read_token import READ_TOKEN
from kingbus_operator.api import KIND
from kingbus_operator.api.quantity import quantity
from kingbus_operator.api.types import AccountRef, Cluster, Json, SecretRef, SourceTls, TlsMode
from kingbus_operator.build.accounts import PUBLIC_KEY
from kingbus_operator.build.backups import OPTION_FILE
from kingbus_operator.build.common import (
    CLUSTER_ANNOTATION,
    CLUSTER_LABEL,
    CLUSTER_VARIABLE,
    INCARNATION_ANNOTATION,
    RELEASE_ANNOTATION,
    REMOVED_ANNOTATION,
    REPLACE_ANNOTATION,
    RESTART_ANNOTATION,
    RESTARTED_ANNOTATION,
    ROLE_LABEL,
    SPEC_ANNOTATION,
    TEMPLATE_ANNOTATION,
    Certificates,
    Names,
    selector,
)
from kingbus_operator.build.configmap import QUERY_AS_DIR, USERS
from kingbus_operator.build.statefulset import needs_own_host
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.kube.nodes import HttpNodes, NodeError, Target
from kingbus_operator.kube.resources import OPTIONAL
from kingbus_operator.planning.actions import DeleteBackupJob
from kingbus_operator.planning.filtered_users import dotted_users, filter_problems, lost_filters
from kingbus_operator.planning.observed import (
    ZONE_LABEL,
    ClaimView,
    ObjectKey,
    Observed,
    PodView,
    container_field,
    dig,
    dig_list,
    host_of,
    ordinal_in,
)
from kingbus_operator.shell import pod_status
from kingbus_operator.shell.isolation import is_isolated
from kingbus_operator.shell.jobs import read_job, stalled_backup_jobs
from kingbus_operator.shell.refused_pods import refused_pods
from kingbus_operator.shell.server_set import read_server_set
from kingbus_operator.shell.source_services import list_selected_pods, server_pods, source_services

_OVERDUE_SECONDS = 60.0
"""Seconds past a pod's grace period after which its kubelet is presumed to be down."""

_WantedSecret = tuple[str, SecretRef | None, tuple[str, ...]]  # the start of a problem's code, and the required keys


@dataclass(frozen=True, slots=True)
class Observation:
    """An observation, together with the contents of the operator's own Secrets."""

    observed: Observed
    certificates: Certificates | None
    token: str | None = field(repr=False)
    targets: Mapping[str, Target]  # Admin APIs by pod
    read_token: str | None = field(repr=False)


async def observe(
    api: Api, nodes: HttpNodes, cluster: Cluster, kinds: frozenset[str], now: datetime, domain: str = "cluster.local"
) -> Observation:
    """Read a cluster's objects and poll its nodes. Claims match by name, as for a StatefulSet. Raises ApiError."""
    names = Names(cluster.name, cluster.namespace)
    labels = selector(cluster.name)
    unavailable: dict[str, Problem] = {}
    pod_bodies, claim_bodies, named_secrets, services, parts = await asyncio.gather(
        api.list("Pod", cluster.namespace, labels),
        api.list("PersistentVolumeClaim", cluster.namespace, prefix=f"data-{cluster.name}-"),
        _named_secrets(api, cluster),
        source_services(api, cluster, domain),
        asyncio.gather(*(_get(api, cluster, kind, name, unavailable) for kind, name in _keys(cluster, kinds))),
    )
    objects = {key: body for key, body in parts if body is not None}
    ca = _own_secret(cluster, objects, names.ca_secret)
    tls = _own_secret(cluster, objects, names.tls_secret)
    admin = _own_secret(cluster, objects, names.admin_secret)
    statefulset = objects.get(("StatefulSet", names.cluster))
    statefulset_uid = _own_statefulset(cluster, statefulset)

    targets = _targets(names, pod_bodies, statefulset_uid, tls.get("ca.crt"), admin.get("token"))
    pods = await _pods(nodes, cluster, pod_bodies, targets, now)

    access = cluster.spec.access
    passwords = _passwords(cluster, named_secrets)
    query_problems = _query_as_problems(cluster, named_secrets)
    mounted = all(USERS in _projected_paths(body) for body in pod_bodies)
    lost = lost_filters(cluster, passwords)
    source = cluster.spec.source
    # After the takeover, the Secrets of the old source may be deleted.
    has_own_source = any(pod.node is not None and pod.node.takeover and not pod.node.is_standby for pod in pods)

    stalled_jobs = await _stalled_backups(api, cluster, objects.get(("CronJob", names.backup)), now)
    own_claims = [body for body in claim_bodies if not _is_foreign(body, labels)]
    foreign_claims = [body for body in claim_bodies if _is_foreign(body, labels)]
    selected_pods = await list_selected_pods(api, cluster.namespace, services)
    observed = Observed(
        objects=objects,
        pods=pods,
        claims=await _claims(api, cluster, own_claims, statefulset_uid),
        foreign_claims=await _claims(api, cluster, foreign_claims, statefulset_uid),
        problems=[
            *lost.values(),
            *_secret_problems(cluster, named_secrets, kinds),
            *(() if has_own_source else _missing(cluster, _standby_secrets(cluster), named_secrets)),
            *filter_problems(access, passwords, mounted=mounted),
            *query_problems.values(),
            *unavailable.values(),
            *await refused_pods(api, statefulset, pod_bodies),
        ],
        optional_kinds=kinds - unavailable.keys(),
        source_certificate=_has_client_certificate(source.tls, named_secrets),
        standby_certificate=source.standby is not None and _has_client_certificate(source.standby.tls, named_secrets),
        source_key=_secret_has_keys(named_secrets, cluster.spec.source.credentials_secret_ref, PUBLIC_KEY),
        query_as_disabled=frozenset(query_problems) | _query_as_unmounted(cluster, pod_bodies),
        dotted_users=dotted_users(access, passwords),
        lost_filters=frozenset(lost),
        is_isolated=await is_isolated(api, cluster, pod_bodies),
        stalled_backup_jobs=stalled_jobs,
        fill_job=await read_job(api, cluster.namespace, names.fill) if cluster.spec.source.auto_fill else None,
        cluster_id=cluster.cluster_id,
        source_services=services,
        server_pods=server_pods(selected_pods),
        server_set=await read_server_set(api, cluster, selected_pods, now),
    )
    certificates = Certificates(ca, tls) if ca or tls else None
    return Observation(observed, certificates, admin.get("token"), targets, admin.get(READ_TOKEN))


def _own_secret(cluster: Cluster, objects: Mapping[ObjectKey, Json], name: str) -> dict[str, str]:
    """Return the values of a Secret that the operator has generated for this cluster.

    One that an earlier cluster of this name left behind counts as empty, and so is generated again: the owner of that
    cluster may know its contents.
    """
    secret = objects.get(("Secret", name))
    return secret_values(secret) if secret is not None and _is_owned(secret, cluster.uid) else {}


def _targets(
    names: Names, pod_bodies: list[Json], statefulset_uid: object, ca: str | None, token: str | None
) -> dict[str, Target]:
    """Return the admin API of each pod that has an address, except for pods of an earlier BinlogCluster."""
    if ca is None or not token:
        return {}
    targets = {}
    for body in pod_bodies:
        pod = str(dig(body, "metadata", "name"))
        ip = dig(body, "status", "podIP")
        if ip and not _has_old_statefulset(body, statefulset_uid):
            targets[pod] = Target(str(ip), names.host(pod), ca, token)
    return targets


async def _pods(
    nodes: HttpNodes, cluster: Cluster, bodies: list[Json], targets: Mapping[str, Target], now: datetime
) -> list[PodView]:
    """Poll all nodes at the same time, and return the cluster's pods by ordinal."""
    pods = await asyncio.gather(*(_pod(nodes, cluster, body, targets, now) for body in bodies))
    return sorted((pod for pod in pods if pod is not None), key=lambda pod: pod.ordinal)


async def _stalled_backups(
    api: Api, cluster: Cluster, cron_job: Json | None, now: datetime
) -> Sequence[DeleteBackupJob]:
    if cron_job is None or not _is_owned(cron_job, cluster.uid):
        return []
    return await stalled_backup_jobs(api, cluster.namespace, cron_job, now)


def _keys(cluster: Cluster, kinds: frozenset[str]) -> Iterable[ObjectKey]:
    names = Names(cluster.name, cluster.namespace)
    for kind in ("ServiceAccount", "Role", "RoleBinding", "NetworkPolicy", "PodDisruptionBudget", "StatefulSet"):
        yield kind, names.cluster
    for name in (names.cluster, names.nodes, names.replicas):
        yield "Service", name
    for name in (names.ca_secret, names.tls_secret, names.admin_secret, names.read_token_secret):
        yield "Secret", name
    yield "ConfigMap", names.config
    yield "CronJob", names.backup
    if cluster.spec.source.is_routed:
        yield from ((kind, name) for name in (names.source, names.read) for kind in ("Service", "EndpointSlice"))
    optional = {"PodMonitor": names.cluster, "PrometheusRule": names.cluster, "Certificate": f"{names.cluster}-access"}
    yield from ((kind, name) for kind, name in optional.items() if kind in kinds)


async def _get(
    api: Api, cluster: Cluster, kind: str, name: str, unavailable: dict[str, Problem]
) -> tuple[ObjectKey, Json | None]:
    """Read an object. An optional kind that fails, as when its conversion webhook is down, is recorded in
    `unavailable`.
    """
    try:
        return (kind, name), await api.get(kind, cluster.namespace, name)
    except ApiError as error:
        if kind not in OPTIONAL or error.status != 500:
            raise
        summary = f"the API server cannot read {kind}s, so this cluster's {kind} is left unchanged"
        unavailable[kind] = Problem("ApiServerFails", summary, cause=error.message)
        return (kind, name), None


def secret_values(secret: Json | None) -> dict[str, str]:
    data = secret.get("data") if secret is not None else None
    if not isinstance(data, dict):
        return {}
    return {key: base64.b64decode(value).decode("utf-8", "replace") for key, value in data.items()}


async def _pod(
    nodes: HttpNodes, cluster: Cluster, body: Json, targets: Mapping[str, Target], now: datetime
) -> PodView | None:
    name = str(dig(body, "metadata", "name"))
    ordinal = ordinal_in(name, f"{cluster.name}-")
    if ordinal is None:
        return None
    pod = pod_view(body, ordinal, now)
    target = targets.get(name)
    if target is None:
        return pod
    try:
        return replace(pod, node=await nodes.poll(target))
    except NodeError:
        return pod


def pod_view(body: Json, ordinal: int, now: datetime) -> PodView:
    end = dig(body, "metadata", "deletionTimestamp")
    is_ready = pod_status.is_ready(body)
    return PodView(
        name=str(dig(body, "metadata", "name")),
        ordinal=ordinal,
        uid=str(dig(body, "metadata", "uid")),
        ready=is_ready,
        terminating=end is not None,
        overdue=end is not None and (now - datetime.fromisoformat(str(end))).total_seconds() >= _OVERDUE_SECONDS,
        template=_text(dig(body, "metadata", "annotations", TEMPLATE_ANNOTATION)),
        restart_digest=_text(dig(body, "metadata", "annotations", RESTART_ANNOTATION)),
        restarted_at=_text(dig(body, "metadata", "annotations", RESTARTED_ANNOTATION)),
        release=_text(dig(body, "metadata", "annotations", RELEASE_ANNOTATION)),
        spec_digest=_text(dig(body, "metadata", "annotations", SPEC_ANNOTATION)),
        image=_text(container_field(dig(body, "spec", "containers"), "image")),
        role_label=_text(dig(body, "metadata", "labels", ROLE_LABEL)),
        cluster_label=_text(dig(body, "metadata", "labels", CLUSTER_LABEL)),
        env_cluster=_env_cluster(container_field(dig(body, "spec", "containers"), "env")),
        stuck=pod_status.stuck_reason(body, container_field(dig(body, "status", "containerStatuses"), "state")),
        has_run=_has_run(body),
        host=host_of(body),
        zone_label=_text(dig(body, "metadata", "labels", ZONE_LABEL)) or "",
        waits_for_own_host=pod_status.is_unschedulable(body) and needs_own_host(dig(body, "spec")),
        started=container_field(dig(body, "status", "containerStatuses"), "started") is True,
        unready_seconds=0.0 if is_ready else pod_status.seconds_since_readiness_changed(body, now),
    )


def _has_run(body: Json) -> bool:
    found = dig(body, "status", "containerStatuses")
    states = [container_field(found, key) for key in ("state", "lastState")]
    return any(dig(state, key) is not None for state in states for key in ("running", "terminated"))


def _env_cluster(variables: object) -> str:
    return next((str(dig(item, "value")) for item in dig_list(variables) if dig(item, "name") == CLUSTER_VARIABLE), "")


def _text(value: object) -> str | None:
    return None if value is None else str(value)


def _is_foreign(claim: Json, expected: Mapping[str, str]) -> bool:
    """Return whether a claim has labels but not ours, or an owner that cannot be part of a cluster."""
    labels = dig(claim, "metadata", "labels")
    owners = dig_list(claim, "metadata", "ownerReferences")
    others = {ref.get("kind") for ref in owners} - {KIND, "StatefulSet", "Pod"}
    return bool(others) or (isinstance(labels, dict) and not labels.items() >= expected.items())


def _is_new(claim: Json) -> bool:
    """Return whether a claim is unbound, or has an empty volume that was provisioned for it.

    Provisioners name a volume after its claim's uid. Any other volume, and any clone, may already hold data.
    """
    volume = dig(claim, "spec", "volumeName")
    copied = dig(claim, "spec", "dataSource") or dig(claim, "spec", "dataSourceRef")
    return not copied and (not volume or str(dig(claim, "metadata", "uid")) in str(volume))


async def _claims(api: Api, cluster: Cluster, bodies: list[Json], own: object) -> list[ClaimView]:
    """Parse PersistentVolumeClaims, skipping those not named after a pod. `own` is the current StatefulSet's uid."""
    claims = []
    for body in bodies:
        name = str(dig(body, "metadata", "name"))
        ordinal = ordinal_in(name, f"data-{cluster.name}-")
        if ordinal is None:
            continue
        requested = str(dig(body, "spec", "resources", "requests", "storage") or "0")
        expandable = None
        if quantity(requested) < quantity(cluster.spec.storage.size):
            expandable = await _is_expandable(api, dig(body, "spec", "storageClassName"))
        claims.append(
            ClaimView(
                name=name,
                ordinal=ordinal,
                uid=str(dig(body, "metadata", "uid")),
                requested=requested,
                version=str(dig(body, "metadata", "resourceVersion")),
                bound=dig(body, "status", "phase") != "Pending" or bool(dig(body, "spec", "volumeName")),
                lost=dig(body, "status", "phase") == "Lost",
                terminating=dig(body, "metadata", "deletionTimestamp") is not None,
                owned=_is_owned(body, cluster.uid),
                replace_requested=dig(body, "metadata", "annotations", REPLACE_ANNOTATION) == "true",
                volume=_text(dig(body, "spec", "volumeName")),
                labelled=bool(dig(body, "metadata", "labels")),
                removed=dig(body, "metadata", "annotations", REMOVED_ANNOTATION) == dig(body, "metadata", "uid"),
                owner_deleted=_has_old_statefulset(body, own) or _is_owned(body, cluster.uid, former=True),
                fresh=str(dig(body, "metadata", "creationTimestamp")) >= cluster.created and _is_new(body),
                cluster=_text(dig(body, "metadata", "annotations", CLUSTER_ANNOTATION)) or "",
                bootstrap_on=_text(dig(body, "metadata", "annotations", INCARNATION_ANNOTATION)) or "",
                expandable=expandable,
            )
        )
    return claims


def _own_statefulset(cluster: Cluster, statefulset: Json | None) -> object:
    """Return the StatefulSet's uid, or None if an earlier BinlogCluster of this name owns it."""
    owners = dig_list(statefulset, "metadata", "ownerReferences")
    former = any(ref.get("uid") != cluster.uid for ref in owners if ref.get("controller"))
    return None if former else dig(statefulset, "metadata", "uid")


def _has_old_statefulset(body: Json, own: object) -> bool:
    """Return whether a pod or claim belongs to a StatefulSet other than the current one."""
    sets = [ref for ref in dig_list(body, "metadata", "ownerReferences") if ref.get("kind") == "StatefulSet"]
    return any(ref.get("uid") != own for ref in sets)


def _is_owned(body: Json, uid: str, *, former: bool = False) -> bool:
    """Return whether this BinlogCluster owns an object, or, with `former`, whether another one does."""
    clusters = [ref for ref in dig_list(body, "metadata", "ownerReferences") if ref.get("kind") == KIND]
    return any((ref.get("uid") != uid) is former for ref in clusters)


async def _is_expandable(api: Api, storage_class: object) -> bool | None:
    if not storage_class:
        return False
    found = await api.get("StorageClass", None, str(storage_class))
    return None if found is None else dig(found, "allowVolumeExpansion") is True


async def _named_secrets(api: Api, cluster: Cluster) -> dict[str, dict[str, str]]:
    """Return the contents of the Secrets that the spec names, leaving out missing ones."""
    source = cluster.spec.source
    access = cluster.spec.access
    refs = (
        *(source.credentials_secret_ref, source.tls.secret_ref, source.failover.admin_secret_ref),
        *(access.users_secret_ref, access.tls.secret_ref),
        *(account.password_secret_ref for account in access.query_accounts.values()),
        *_archive_secrets(cluster),
        _fill_login(cluster),
        *(ref for _, ref, _ in _standby_secrets(cluster)),
    )
    names = sorted({ref.name for ref in refs if ref is not None})
    bodies = await asyncio.gather(*(api.get("Secret", cluster.namespace, name) for name in names))
    return {name: secret_values(body) for name, body in zip(names, bodies, strict=True) if body is not None}


def _fill_login(cluster: Cluster) -> AccountRef | None:
    fill = cluster.spec.source.auto_fill
    return None if fill is None else fill.credentials_secret_ref


def _passwords(cluster: Cluster, named: Mapping[str, Mapping[str, str]]) -> Mapping[str, str]:
    """Return the contents of the users Secret."""
    ref = cluster.spec.access.users_secret_ref
    return {} if ref is None else named.get(ref.name, {})


def _archive_secrets(cluster: Cluster) -> tuple[SecretRef | None, ...]:
    """Return the Secrets of the archive's credentials, encryption keys and CA, and of the backup account."""
    archive = cluster.spec.archive
    if archive is None:
        return None, None, None, None
    keys = archive.encryption.key_secret_ref if archive.encryption is not None else None
    ca = archive.tls.secret_ref if archive.tls is not None else None
    backup = archive.backups.credentials_secret_ref if archive.backups is not None else None
    return archive.credentials_secret_ref, keys, ca, backup


def _secret_problems(cluster: Cluster, named: Mapping[str, Mapping[str, str]], kinds: frozenset[str]) -> list[Problem]:
    """Report each missing Secret and key. Values are checked only for being empty."""
    source = cluster.spec.source
    access = cluster.spec.access
    account, keys, ca, backup = _archive_secrets(cluster)
    backup_keys = _account_keys(backup) if isinstance(backup, AccountRef) and backup.names_keys else (OPTION_FILE,)
    dotted = dotted_users(access, _passwords(cluster, named))
    user_keys = tuple(f".{user.name}" if user.name in dotted else user.name for user in access.users)
    if source.auto_fill is not None and source.auto_fill.user not in user_keys:
        user_keys += (source.auto_fill.user,)
    wanted = (
        ("SourceCredentials", source.credentials_secret_ref, _account_keys(source.credentials_secret_ref)),
        ("SourceTls", source.tls.secret_ref, _ca_keys(source.tls)),
        ("SourceAdmin", source.failover.admin_secret_ref, _account_keys(source.failover.admin_secret_ref)),
        ("Users", access.users_secret_ref, user_keys),
        ("AccessTls", access.tls.secret_ref, ("tls.crt", "tls.key")),
        ("ArchiveCredentials", account, ("credentials",)),
        ("ArchiveEncryption", keys, ("keys",)),
        ("ArchiveTls", ca, ("ca.crt",)),
        ("BackupCredentials", backup, backup_keys),
        ("FillCredentials", _fill_login(cluster), _account_keys(_fill_login(cluster))),
    )
    problems = _missing(cluster, wanted, named)
    if access.users and _secret_has_keys(named, access.users_secret_ref, USERS):
        summary = f"access.users is ignored, because the users Secret has its own {USERS}"
        problems.append(Problem("UsersListedTwice", summary, advice="remove one of the two"))
    if access.tls.issuer_ref is not None and "Certificate" not in kinds:
        summary = "access.tls.issuerRef is set, but cert-manager is not installed"
        problems.append(Problem("CertManagerMissing", summary, advice="install it, or remove issuerRef"))
    return problems


def _standby_secrets(cluster: Cluster) -> list[_WantedSecret]:
    standby = cluster.spec.source.standby
    if standby is None:
        return []
    donor = None if standby.copy_from is None else standby.copy_from.credentials_secret_ref
    return [
        ("StandbyCredentials", standby.credentials_secret_ref, _account_keys(standby.credentials_secret_ref)),
        ("StandbyTls", standby.tls.secret_ref, _ca_keys(standby.tls)),
        ("CopyFromCredentials", donor, _account_keys(donor)),
    ]


def _missing(
    cluster: Cluster, wanted: Iterable[_WantedSecret], named: Mapping[str, Mapping[str, str]]
) -> list[Problem]:
    return [
        problem
        for what, ref, keys in wanted
        if ref is not None and (problem := _problem(cluster, what, ref.name, keys, named.get(ref.name))) is not None
    ]


def _ca_keys(tls: SourceTls) -> tuple[str, ...]:
    verifies = tls.mode in (TlsMode.VERIFY_CA, TlsMode.VERIFY_IDENTITY)
    return ((tls.secret_ref and tls.secret_ref.ca_key) or "ca.crt",) if verifies else ()


def _account_keys(account: AccountRef | None) -> tuple[str, ...]:
    return () if account is None else tuple(account.keys.values())


def _username(account: AccountRef, named: Mapping[str, Mapping[str, str]]) -> str:
    """Return an account's name, or '' if its Secret lacks it."""
    return account.username or named.get(account.name, {}).get(account.keys["username"], "").strip()


def _has_client_certificate(tls: SourceTls, named: Mapping[str, Mapping[str, str]]) -> bool | None:
    """Return whether the pods get a client certificate for the source, or None if its Secret does not exist."""
    ref = tls.secret_ref
    return (ref is None or ref.ca_key is None) and _secret_has_keys(named, ref, "tls.crt", "tls.key")


def _query_as_problems(cluster: Cluster, named: Mapping[str, Mapping[str, str]]) -> dict[str, Problem]:
    source = cluster.spec.source
    secrets = {"failover admin": source.failover.admin_secret_ref, "replication": source.credentials_secret_ref}
    reserved = {_username(ref, named): role for role, ref in secrets.items() if ref}
    problems = {}
    for name, account in cluster.spec.access.query_accounts.items():
        secret = account.password_secret_ref.name
        if account.user in reserved:
            summary = f"queryAs of user {name} is ignored, because it names the {reserved[account.user]} account"
            advice = "create a separate account on the source"
            problems[name] = Problem("QueryAsAccountReserved", summary, advice=advice)
        elif problem := _problem(cluster, "QueryAs", secret, (account.password_key,), named.get(secret)):
            problems[name] = problem
    return problems


def _query_as_unmounted(cluster: Cluster, pods: list[Json]) -> set[str]:
    """Return the users whose ``queryAs`` password some pod does not mount yet. That pod would refuse their logins."""
    mounted = [_projected_paths(pod) for pod in pods if dig(pod, "metadata", "deletionTimestamp") is None]
    users = cluster.spec.access.mounted_query_accounts
    return {name for name in users if any(f"{QUERY_AS_DIR}/{name}" not in paths for paths in mounted)}


def _projected_paths(pod: Json) -> set[object]:
    """Return the files that a pod's projected volumes take from single keys of Secrets."""
    return {
        dig(source, "secret", "items", 0, "path")
        for volume in dig_list(pod, "spec", "volumes")
        for source in dig_list(volume, "projected", "sources")
    }


def _secret_has_keys(named: Mapping[str, Mapping[str, str]], ref: SecretRef | None, *keys: str) -> bool | None:
    """Return whether a Secret has values for all of these optional keys, or None if it does not exist."""
    if ref is None:
        return False
    found = named.get(ref.name)
    return None if found is None else all(found.get(key) for key in keys)


def _problem(
    cluster: Cluster, what: str, name: str, keys: tuple[str, ...], found: Mapping[str, str] | None
) -> Problem | None:
    if found is None:
        needs = f" with the keys {' and '.join(keys)}" if keys else ""
        summary = f"Secret {name} does not exist in namespace {cluster.namespace}"
        return Problem(f"{what}SecretMissing", summary, advice=f"create it{needs}")
    missing = [key for key in keys if not found.get(key)]
    if missing:
        summary = f"Secret {name} has no key {' and no key '.join(missing)}, or it is empty"
        return Problem(f"{what}KeyMissing", summary, advice="add it")
    return None
