"""What the operator can do to a cluster. A plan is a list of these, in order."""

from __future__ import annotations

from dataclasses import dataclass, field

from kingbus_operator.api.types import FromArchive, Json


@dataclass(frozen=True, slots=True)
class Apply:
    """Server-side apply of a manifest. It may be a Secret, so it is not shown in logs.

    `dry`: nothing is changed, only refused.
    """

    manifest: Json = field(repr=False)
    dry: bool = False

    @property
    def stands_alone(self) -> bool:
        """Whether what comes after it in a plan is right without it, too: a quota for load balancers, say, is no reason
        to have no pods.
        """
        return self.kind in ("Service", "PodDisruptionBudget", "PodMonitor", "PrometheusRule")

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
    """Delete an object that is not wanted any more. With a `version`: only as it was seen."""

    api_version: str
    kind: str
    name: str
    uid: str
    version: str | None = None


@dataclass(frozen=True, slots=True)
class LabelPod:
    """Set the labels of a pod: its role (None takes it off), and whether it is of the cluster that is written down."""

    pod: str
    uid: str
    role: str | None
    cluster: str
    """``OWN`` or ``OTHER``."""


@dataclass(frozen=True, slots=True)
class PointLeaderService:
    """What the elected node does itself, repaired: selector and term, unless somebody was faster."""

    pod: str
    term: int
    resource_version: str


@dataclass(frozen=True, slots=True)
class MarkVolume:
    """Write on a claim to which cluster its volume belongs, unless it was changed meanwhile.

    `disk`: the cluster is not there yet, and is to begin on the disk of that number. `removed`: its member was taken
    out of the cluster, and it may be deleted.
    """

    claim: str
    uid: str
    version: str
    cluster: str
    disk: str | None = None
    removed: bool = False


@dataclass(frozen=True, slots=True)
class OwnVolume:
    """Have Kubernetes delete a claim together with the BinlogCluster, or not."""

    claim: str
    version: str
    owned: bool


@dataclass(frozen=True, slots=True)
class BeginCluster:
    """Order a disk to bear the cluster whose id is written down. Given again it does no harm, and changes `voters`."""

    pod: str
    cluster: str
    disk: str
    voters: int
    archive: FromArchive | None = None


@dataclass(frozen=True, slots=True)
class AddMember:
    """A pod that runs becomes a member: it receives the log first, and votes when it has caught up."""

    pod: str
    address: str


@dataclass(frozen=True, slots=True)
class RemoveMember:
    """A pod that is to go, or to get another volume, is taken out of the cluster first."""

    pod: str


@dataclass(frozen=True, slots=True)
class TransferLeadership:
    """Hand the leadership over, because the leader's pod is next."""

    leader: str
    to: str
    reason: str


@dataclass(frozen=True, slots=True)
class RestartPod:
    """Take a pod away so that the StatefulSet makes it again.

    An eviction, which respects the PodDisruptionBudget, so that it does not coincide with the drain of a node; for a
    pod that is `useless` as it is, and whose absence harms nothing, the budget does not count.
    """

    pod: str
    uid: str
    reason: str
    useless: bool = False


@dataclass(frozen=True, slots=True)
class ReplaceVolume:
    """Delete a claim whose volume is lost or unwanted, and its pod, so that both are made again, empty.

    `gone`: the pod's machine does not tell that it has ended, and nobody waits for that.
    """

    pod: str
    pod_uid: str | None
    claim: str
    claim_uid: str
    gone: bool = False


@dataclass(frozen=True, slots=True)
class ExpandVolume:
    """Ask for a bigger volume."""

    claim: str
    size: str


@dataclass(frozen=True, slots=True)
class SwitchSource:
    """Tell the leader to read from other addresses, if that loses nothing."""

    endpoints: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SetSource:
    """Tell the leader other settings of the source; those that the cluster's log holds."""

    changes: Json


Action = (
    Apply
    | DeleteObject
    | LabelPod
    | PointLeaderService
    | MarkVolume
    | OwnVolume
    | BeginCluster
    | AddMember
    | RemoveMember
    | TransferLeadership
    | RestartPod
    | ReplaceVolume
    | ExpandVolume
    | SwitchSource
    | SetSource
)


def subject(action: Action) -> str:
    """What is changed, for people."""
    match action:
        case Apply() | DeleteObject():
            return f"{action.kind} {action.name}"
        case MarkVolume() | OwnVolume() | ExpandVolume() | ReplaceVolume():
            return f"PersistentVolumeClaim {action.claim}"
        case SetSource() | SwitchSource():
            return "the source"
        case TransferLeadership():
            return "the leadership"
        case _:
            return f"pod {action.pod}"


ALONE = (LabelPod, PointLeaderService, OwnVolume, ExpandVolume, DeleteObject)
"""What comes after one of these in a plan is right without it, too."""
DISRUPTIVE = (RemoveMember, TransferLeadership, RestartPod, ReplaceVolume)
"""What takes something away for a while. A plan has at most one of them."""


@dataclass(frozen=True, slots=True)
class Problem:
    """Something that the operator can't do, for the condition Degraded."""

    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class Step:
    """The next step of a longer way; no action: it waits."""

    progress: str
    action: Action | None = None
