"""The actions that the operator can take on a cluster. A plan is an ordered list of them."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from kingbus_node.api.placement import Place
from kingbus_node.util.read_token import READ_TOKEN
from kingbus_operator.api.types import FromArchive, Json


@dataclass(frozen=True, slots=True)
class Apply:
    """A server-side apply, or its dry run. The manifest may be a Secret, so it is kept out of logs."""

    manifest: Json = field(repr=False)
    dry_run: bool = False

    @property
    def kind(self) -> str:
        return str(self.manifest["kind"])

    @property
    def name(self) -> str:
        metadata = self.manifest["metadata"]
        assert isinstance(metadata, dict)
        return str(metadata["name"])


@dataclass(frozen=True, slots=True)
class DeleteObject:
    """Deletion of an object that is no longer needed. With `version`, only if it is unchanged."""

    kind: str
    name: str
    uid: str
    version: str | None = None


@dataclass(frozen=True, slots=True)
class StartFill:
    """Creation of the Job that fills a server. `replaces` is the uid of an earlier Job of that name."""

    job: str
    server: str
    manifest: Json = field(repr=False)
    replaces: str | None = None


@dataclass(frozen=True, slots=True)
class DeleteBackupJob:
    """Deletion of a backup job that does not get to run, and so blocks all later ones."""

    job: str
    uid: str
    reason: str


@dataclass(frozen=True, slots=True)
class LabelPod:
    """A change of a pod's labels: its role (None removes it), and whether it belongs to the recorded cluster."""

    pod: str
    uid: str
    role: str | None
    cluster: str  # ``OWN`` or ``OTHER``


@dataclass(frozen=True, slots=True)
class AnnotatePod:
    pod: str
    uid: str
    annotations: dict[str, str]


@dataclass(frozen=True, slots=True)
class PointLeaderService:
    """A repair of the leader Service's selector and term (normally the leader's job). Fails if the Service changed."""

    pod: str
    term: int
    resource_version: str


@dataclass(frozen=True, slots=True)
class DescribeServerPods:
    """An action that tells the leader, in an annotation of an EndpointSlice, which pod has which address."""

    name: str
    pods: str


@dataclass(frozen=True, slots=True)
class MarkVolume:
    """An action that records on a claim which cluster its volume belongs to. Fails if the claim has changed.

    `incarnation`: the id of the data directory on which the cluster is yet to be bootstrapped.
    `removed`: the member was removed, so the claim may be deleted.
    """

    claim: str
    uid: str
    version: str
    cluster: str
    incarnation: str | None = None
    removed: bool = False


@dataclass(frozen=True, slots=True)
class OwnVolume:
    """An action that adds or removes the owner reference by which a claim is deleted with the BinlogCluster."""

    claim: str
    version: str
    owned: bool


@dataclass(frozen=True, slots=True)
class BootstrapCluster:
    """An action that bootstraps `cluster` on `pod`, if it has this `incarnation`. A repeat only updates `voters`."""

    pod: str
    cluster: str
    incarnation: str
    voters: int
    archive: FromArchive | None = None
    continue_archive: bool = False


@dataclass(frozen=True, slots=True)
class AddMember:
    """The addition of a running pod as a learner, which becomes a voter once it has caught up."""

    pod: str
    address: str


@dataclass(frozen=True, slots=True)
class RemoveMember:
    """The removal of a member, before its pod is deleted or its volume is replaced."""

    pod: str


@dataclass(frozen=True, slots=True)
class TransferLeadership:
    """A leadership transfer, before the leader's pod is restarted or removed."""

    leader: str
    to: str
    reason: str


@dataclass(frozen=True, slots=True)
class RestartPod:
    """The deletion of a pod, which the StatefulSet then recreates.

    This is an eviction, so that the PodDisruptionBudget keeps it from coinciding with a drain. A `bypass_budget` pod,
    whose absence does no harm, is deleted regardless of the budget.
    """

    pod: str
    uid: str
    reason: str
    bypass_budget: bool = False


@dataclass(frozen=True, slots=True)
class ReplaceVolume:
    """The deletion of a claim and its pod, which are recreated empty. `force`: the pod's host is unreachable."""

    pod: str
    pod_uid: str | None
    claim: str
    claim_uid: str
    force: bool = False


@dataclass(frozen=True, slots=True)
class ExpandVolume:
    claim: str
    size: str


@dataclass(frozen=True, slots=True)
class SwitchSource:
    """A switch to other source addresses, which the leader refuses if it would lose transactions."""

    endpoints: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SetSource:
    changes: Json


@dataclass(frozen=True, slots=True)
class ReportPlaces:
    """Tell the leader where the pods run, by the host in each node's or server's address."""

    places: Mapping[str, Place]


Action = (
    Apply
    | DeleteObject
    | DeleteBackupJob
    | StartFill
    | LabelPod
    | AnnotatePod
    | PointLeaderService
    | DescribeServerPods
    | MarkVolume
    | OwnVolume
    | BootstrapCluster
    | AddMember
    | RemoveMember
    | TransferLeadership
    | RestartPod
    | ReplaceVolume
    | ExpandVolume
    | SwitchSource
    | SetSource
    | ReportPlaces
)


def subject(action: Action) -> str:
    """Return the name of the action's target, for messages."""
    match action:
        case Apply() | DeleteObject():
            return f"{action.kind} {action.name}"
        case DeleteBackupJob() | StartFill():
            return f"Job {action.job}"
        case DescribeServerPods():
            return f"EndpointSlice {action.name}"
        case MarkVolume() | OwnVolume() | ExpandVolume() | ReplaceVolume():
            return f"PersistentVolumeClaim {action.claim}"
        case SetSource() | SwitchSource():
            return "the source"
        case ReportPlaces():
            return "the placement"
        case TransferLeadership():
            return "the leadership"
        case _:
            return f"pod {action.pod}"


_INDEPENDENT = (
    LabelPod,
    AnnotatePod,
    PointLeaderService,
    DescribeServerPods,
    ReportPlaces,
    OwnVolume,
    ExpandVolume,
    DeleteObject,
    DeleteBackupJob,
    StartFill,
)


def is_independent(action: Action) -> bool:
    """Return whether the rest of a plan may run if this fails. A load balancer quota must not block the pods."""
    if not isinstance(action, Apply):
        return isinstance(action, _INDEPENDENT)
    if action.kind == "Secret":
        return action.name.endswith(READ_TOKEN)  # no pod mounts it
    return action.kind in ("Service", "PodDisruptionBudget", "PodMonitor", "PrometheusRule", "CronJob")


@dataclass(frozen=True, slots=True)
class Event:
    type: str
    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class Step:
    """The next step of a longer change, with its text for the status. A step without an action is a wait."""

    progress: str
    action: Action | None = None
