"""The observed state of a cluster: its objects, pods, volumes and node statuses."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from kingbus_node.api.placement import Placement
from kingbus_node.api.standby import Standby, Takeover
from kingbus_node.util.problems import Problem
from kingbus_operator.api.types import Cluster, Json
from kingbus_operator.build.common import ANY_ADDRESS, OPERATOR_NAMESPACE, OWN, RESTARTED_ANNOTATION, Certificates
from kingbus_operator.build.statefulset import CONTAINER
from kingbus_operator.planning.actions import DeleteBackupJob

ObjectKey = tuple[str, str]  # kind and name, in the cluster's namespace
MAX_PODS = 7  # maximum of ``spec.replicas``
ZONE_LABEL = "topology.kubernetes.io/zone"
_ORDINALS = frozenset(map(str, range(MAX_PODS)))


@dataclass(frozen=True, slots=True)
class MemberView:
    name: str
    role: str
    connected: bool  # for a voter, this also means that the cluster recognizes its incarnation
    index: int | None = None
    joining: bool = False  # whether this is a learner that becomes a voter once it has caught up


@dataclass(frozen=True, slots=True)
class SourceView:
    """The connection to the source, as the leader reports it."""

    endpoint: str | None = None
    state: str = "connecting"
    error: str | None = None
    semi_sync: bool | None = None
    lag_seconds: float | None = None
    configured: tuple[str, ...] | None = None  # addresses in the cluster metadata; None if unknown
    settings: Mapping[str, object] | None = None
    """The other settings in the cluster metadata, from ``GET /v1/source``; None if unknown."""
    missing: str | None = None  # GTIDs that the source lacks, if it was refused for that reason
    warnings: tuple[str, ...] = ()  # problems that do not affect replication yet


@dataclass(frozen=True, slots=True)
class ArchiveView:
    url: str | None = None  # None if the leader has no archive configured yet
    recoverable: datetime | None = None  # latest recoverable time; None if not known yet
    error: str | None = None  # why uploads fail, or a description of a recent gap
    last_backup: datetime | None = None  # when the newest backup began
    last_backup_id: str | None = None
    foreign: str | None = None  # the names of other clusters' archives about which an administrator must decide
    choices: str = ""  # the ways forward in that case
    awaits_source: bool = False  # whether the cluster continues an archive, and waits for a server to be restored


@dataclass(frozen=True, slots=True)
class ConfigView:
    """A node's configuration file."""

    sha256: str  # of the file that is in effect; empty while the node starts
    error: str | None = None  # why a newer file was refused


@dataclass(frozen=True, slots=True)
class RejoinView:
    """The last automatic rejoin of a server. `promotion` tells one attempt from the next."""

    server: str
    promotion: int
    state: str
    reason: str = ""
    advice: str = ""


@dataclass(frozen=True, slots=True)
class ServerView:
    """A managed database server."""

    server: str
    may_be_empty: bool
    unfinished: bool  # whether a command is changing its data, or was interrupted
    role: str = "candidate"  # or source, or former source
    state: str = "up"
    reads_only: bool = False
    takes_reads: bool = False
    lag_seconds: float | None = None  # None unless it is a replica
    problem: str = ""
    behind: bool = False  # whether it lags too much for a switchover
    manual_only: bool = False
    awaits_comparison: bool = False  # whether the leader is comparing rows that it has not proved yet
    comparison_error: str = ""  # why its rows cannot be proved

    @property
    def answers(self) -> bool:
        """Return whether the leader can reach the server."""
        return self.state not in ("down", "unknown")


@dataclass(frozen=True, slots=True)
class SourceChangeView:
    """The last promotion."""

    time: datetime
    former: str
    to: str
    failover_reason: str | None  # None for a switchover


@dataclass(frozen=True, slots=True)
class ServerPodView:
    """A pod behind a Service through which the spec names a database server."""

    namespace: str
    name: str
    uid: str
    node: str
    ips: tuple[str, ...]
    terminating: bool = False
    hostname: str = ""  # its name below a headless Service
    labels: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ServerSetPodView:
    """A pod of the servers' StatefulSet. `running` and `started` are about the container of its server."""

    name: str
    ordinal: int
    uid: str
    is_updated: bool  # whether it has the StatefulSet's current template
    is_leaving: bool  # whether it is terminating, or no longer wanted
    ready: bool
    seconds_since_change: float  # of `ready`
    running: bool
    started: bool  # whether it has passed its startup probe
    stuck: str | None = None  # why it cannot start or keeps crashing
    crashing_container: str | None = None
    option_file: str = ""  # its annotation kingbus.io/my.cnf


@dataclass(frozen=True, slots=True)
class ServerSetView:
    """The StatefulSet that ``source.failover.rollingUpdate`` names."""

    updates_on_delete: bool
    is_observed: bool  # whether its controller has seen its current spec
    pods: tuple[ServerSetPodView, ...]
    missing_pods: tuple[str, ...] = ()
    template_digest: str | None = None  # the label kingbus.io/template of its pod template
    option_file: str = ""  # the annotation kingbus.io/my.cnf of that template


@dataclass(frozen=True, slots=True)
class JobView:
    body: Json
    pods: Sequence[Json]


@dataclass(frozen=True, slots=True)
class SavedErrantView:
    id: str
    server: str
    transactions: int
    archive: str | None  # its URL, if the archive has them
    nodes: tuple[str, ...]  # the nodes that have them


@dataclass(frozen=True, slots=True)
class NodeView:
    """A node's report on itself and the cluster (``GET /v1/status``)."""

    role: str
    term: int
    leader: str | None
    quorum: bool
    ready: bool = False
    reasons: tuple[str, ...] = ()
    members: tuple[MemberView, ...] = ()
    source: SourceView = SourceView()
    executed: str = ""
    purged: str = ""
    position: str | None = None  # FILE:POSITION, while the source has no GTIDs
    replicas: int = 0
    protected: tuple[str, str] | None = None
    """The source's protection state (off, protected or unprotected) and the reason; None if not reported."""
    failover_seconds: float | None = None  # how long a failover would take now; None if unknown or not reported
    archive: ArchiveView | None = None  # None if not reported
    health: tuple[str, str] | None = None
    """The cluster's health (healthy, degraded or down) and its summary; None if not reported."""
    version: str | None = None  # node's Kingbus version
    cluster: str = ""  # id of the cluster that its data directory belongs to
    incarnation: str = ""  # incarnation of its data directory
    empty: bool = False  # whether the data directory has never belonged to a cluster
    last_index: int = 0  # last entry in its log
    last_term: int = 0  # term of that entry
    suspended: str | None = None  # why the node accepts no entries and cannot lead: its disk is full or hangs
    copied: int = 0  # bytes copied so far, while the node copies the log
    changing_members: bool = False  # whether `members` has an uncommitted change, which may still be rolled back
    awaited_voters: int = 0  # number of voters needed before replication starts; 0 once it has been reached
    config: ConfigView = ConfigView("")
    servers: tuple[ServerView, ...] = ()
    source_change: SourceChangeView | None = None
    failover_obstacle: str | None = None  # why the source, which has failed, is not being replaced
    rejoins: tuple[RejoinView, ...] = ()
    saved_errant: tuple[SavedErrantView, ...] = ()  # those not dismissed
    placement: Placement | None = None  # only a leader reports it
    is_standby: bool = False  # of an empty node: whether its file would make a new cluster one
    standby: Standby | None = None
    takeover: Takeover | None = None
    accepted_differences: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class PodView:
    name: str
    ordinal: int
    uid: str
    ready: bool = False
    terminating: bool = False
    overdue: bool = False  # whether it should have terminated more than a minute ago
    template: str | None = None  # digest of the pod template that it was created from
    restart_digest: str | None = None  # the same without the settings that nodes reload
    restarted_at: str | None = None  # the time of the last ``kubectl rollout restart`` before it was created
    release: str | None = None  # image of the operator release that created it
    spec_digest: str | None = None  # digest of the spec fields that it was created with
    image: str | None = None
    role_label: str | None = None
    cluster_label: str | None = OWN
    env_cluster: str = ""
    """The cluster id in the pod's environment. Its node refuses to lead a cluster with another id."""
    stuck: str | None = None
    """Why its container cannot start or keeps crashing; None if it is running or starting."""
    has_run: bool = True  # whether its container has ever run
    started: bool = False  # whether it has passed its startup probe
    unready_seconds: float = 0.0
    host: str = ""  # the Kubernetes node that it runs on; empty until it is scheduled, and once it has ended
    zone_label: str = ""  # its host's zone, if this Kubernetes copies that label to pods
    waits_for_own_host: bool = False  # whether it cannot be scheduled, and may not share a host with another pod
    node: NodeView | None = None
    """Its node's status; None if it does not respond, or belongs to a deleted StatefulSet."""


@dataclass(frozen=True, slots=True)
class ClaimView:
    name: str
    ordinal: int
    uid: str
    requested: str
    version: str = ""
    bound: bool = True  # whether it is or was bound to a volume
    lost: bool = False
    terminating: bool = False
    replace_requested: bool = False  # whether an administrator has asked to replace it with an empty volume
    owned: bool = False  # whether it is deleted together with the BinlogCluster
    volume: str | None = None  # name of the PersistentVolume
    labelled: bool = True  # whether it has the labels that the StatefulSet gives its claims
    removed: bool = False  # whether its member was removed, so that it may be deleted
    owner_deleted: bool = False
    """Whether its owner was deleted, so that it will be garbage-collected (``storage.reclaim: Delete``)."""
    fresh: bool = False
    """Whether the claim and its volume were both created for this BinlogCluster, and so are empty until a pod runs."""
    cluster: str = ""  # cluster that the volume belonged to when its node was last polled
    bootstrap_on: str = ""  # incarnation on which that cluster is to be bootstrapped
    expandable: bool | None = None  # whether its storage class allows expansion; None if unknown


@dataclass(frozen=True, slots=True)
class SourceServiceView:
    """The Service through which the spec names the source or a failover candidate."""

    host: str  # server's name, as the spec has it
    namespace: str
    name: str
    cluster_ip: bool  # whether the host resolves to the Service's virtual address, and not to the server's own
    ready_only: bool  # whether the Service drops a pod that fails its readiness probe
    selector: tuple[tuple[str, str], ...] = ()
    pod_hostname: str = ""  # the host name of the one pod that is meant; empty if the host names the whole Service


@dataclass(frozen=True, slots=True)
class Observed:
    """One observation of a cluster. Its parts are read at about the same time."""

    objects: Mapping[ObjectKey, Json] = field(default_factory=dict)
    pods: Sequence[PodView] = ()
    claims: Sequence[ClaimView] = ()
    foreign_claims: Sequence[ClaimView] = ()  # claims of other owners, with names that the StatefulSet would use
    problems: Sequence[Problem] = ()  # missing Secrets and keys, and objects that cannot be read
    optional_kinds: frozenset[str] = frozenset()
    source_certificate: bool | None = False
    """Whether the Secret of ``source.tls`` has tls.crt and tls.key; None if it does not exist."""
    standby_certificate: bool | None = False  # the same for ``source.standby.tls``
    source_key: bool | None = False
    """Whether the Secret of ``source.credentialsSecretRef`` has publicKey; None if it does not exist."""
    query_as_disabled: frozenset[str] = frozenset()
    """Users whose ``queryAs`` names a reserved account, lacks its password, or is not mounted by every pod yet."""
    dotted_users: frozenset[str] = frozenset()  # users whose password has the key ``.<name>``
    lost_filters: frozenset[str] = frozenset()  # users that were meant to have a filter, or more of one
    is_isolated: bool = False  # whether another NetworkPolicy limits the nodes' ingress; read only in the mode Auto
    stalled_backup_jobs: Sequence[DeleteBackupJob] = ()
    fill_job: JobView | None = None
    cluster_id: str = ""  # value of ``status.clusterId``
    mutated: Mapping[ObjectKey, Mapping[str, object]] = field(default_factory=dict)
    """The fields that the API server changed when each object was applied; see `differences`."""
    source_services: Sequence[SourceServiceView] = ()
    """With failover: the Services of the servers, as far as the operator may read them."""
    server_pods: Sequence[ServerPodView] = ()
    server_set: ServerSetView | None = None
    zones: Mapping[str, str | None] = field(default_factory=dict)
    """The zone of each pod's host: '' if it has none, and None if the operator cannot read that Kubernetes node."""

    @property
    def statefulset(self) -> Json | None:
        return next((found for (kind, _), found in self.objects.items() if kind == "StatefulSet"), None)

    @property
    def hosts(self) -> set[str]:
        """The hosts of the nodes' and the servers' pods."""
        return {*(pod.host for pod in self.pods), *(pod.node for pod in self.server_pods)} - {""}

    def restart_requested(self, pod: PodView) -> bool:
        """Return whether ``kubectl rollout restart`` has been run since the pod was created."""
        return pod_annotation(self.statefulset, RESTARTED_ANNOTATION) not in (None, pod.restarted_at)

    def pod(self, name: str) -> PodView | None:
        return next((pod for pod in self.pods if pod.name == name), None)

    def pod_of(self, claim: ClaimView) -> PodView | None:
        return next((pod for pod in self.pods if pod.ordinal == claim.ordinal), None)


@dataclass(frozen=True, slots=True)
class Desired:
    """The desired state: the cluster's spec, and the values that the operator adds."""

    cluster: Cluster
    image: str
    certificates: Certificates
    admin_token: str = field(repr=False)
    new_cluster_id: str = ""  # an unused id, in case a cluster has to be bootstrapped
    cluster_domain: str = "cluster.local"
    listen_host: str = ANY_ADDRESS
    operator_namespace: str = OPERATOR_NAMESPACE
    now: datetime | None = None
    certificate_expiry: str | None = None  # RFC 3339
    update_limit_reached: bool = False  # whether the limit on concurrent updates is taken up by other clusters
    read_token: str = field(default="", repr=False)


def dig(body: object, *path: str | int) -> object:
    for key in path:
        if isinstance(key, str) and isinstance(body, Mapping):
            body = body.get(key)
        elif isinstance(key, int) and isinstance(body, list) and key < len(body):
            body = body[key]
        else:
            return None
    return body


def dig_list(body: object, *path: str | int) -> list[Any]:
    """Return the list at `path`, or an empty one if there is anything else."""
    found = dig(body, *path)
    return found if isinstance(found, list) else []


def pod_annotation(statefulset: Json | None, annotation: str) -> object:
    return dig(statefulset, "spec", "template", "metadata", "annotations", annotation)


def host_of(pod: Json) -> str:
    """Return the Kubernetes node of a pod, or '' if it is not scheduled yet or has ended."""
    has_ended = dig(pod, "status", "phase") in ("Failed", "Succeeded")
    return "" if has_ended else str(dig(pod, "spec", "nodeName") or "")


def ordinal_in(name: str, prefix: str) -> int | None:
    """Return the ordinal in a pod or claim name; None for others, such as a user's copy ``data-orders-01``."""
    number_ = name.removeprefix(prefix)
    return int(number_) if name.startswith(prefix) and number_ in _ORDINALS else None


def key_of(manifest: Json) -> ObjectKey:
    return str(manifest["kind"]), str(dig(manifest, "metadata", "name"))


def container_field(containers: object, key: str) -> object:
    """Return a field of the node's container from a pod's spec or status."""
    return next((dig(found, key) for found in dig_list(containers) if dig(found, "name") == CONTAINER), None)


def number(value: object, default: int = 0) -> int:
    """Parse an integer that may be a string, as in annotations."""
    try:
        return int(str(value))
    except ValueError:
        return default
