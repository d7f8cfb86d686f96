"""A small model of Kubernetes and its Raft clusters, against which the operator's plans are executed.

It asserts the operator's invariants: the quorum is kept, and there is only one cluster. It moves only when stepped, so
a test or a search for counterexamples decides the order of events.
"""

import contextlib
import copy
import hashlib
import itertools
import marshal
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from support.kube.fake_raft import Disk, FakeRaft, FakeRafts, RefusedError

from kingbus_node import __version__
from kingbus_operator.api.types import Cluster, Json, Spec
from kingbus_operator.build.common import (
    CLUSTER_LABEL,
    POD_NAME_LABEL,
    REFRESH_ANNOTATION,
    RELEASE_ANNOTATION,
    RESTART_ANNOTATION,
    RESTARTED_ANNOTATION,
    SPEC_ANNOTATION,
    TEMPLATE_ANNOTATION,
    TERM_ANNOTATION,
    Certificates,
)
from kingbus_operator.planning.actions import (
    Action,
    AddMember,
    AnnotatePod,
    Apply,
    BootstrapCluster,
    DeleteObject,
    ExpandVolume,
    LabelPod,
    MarkVolume,
    OwnVolume,
    PointLeaderService,
    RemoveMember,
    ReplaceVolume,
    RestartPod,
    SetSource,
    SwitchSource,
    TransferLeadership,
)
from kingbus_operator.planning.observed import (
    ClaimView,
    ConfigView,
    Desired,
    NodeView,
    Observed,
    PodView,
    SourceView,
    dig,
    number,
    pod_annotation,
)
from kingbus_operator.planning.plan import Plan, plan
from kingbus_operator.planning.quorum import quorum
from kingbus_operator.planning.spread import has_one_pod_per_host
from kingbus_operator.planning.volume_ownership import is_successor, own_cluster

NAME = "orders"


def disruptive(planned: Plan) -> Action | None:
    """Return the action that temporarily reduces availability, and check that a plan has at most one."""
    found = [
        a for a in planned.actions if isinstance(a, RemoveMember | TransferLeadership | RestartPod | ReplaceVolume)
    ]
    assert len(found) <= 1, found
    return next(iter(found), None)


def spec(**changes: object) -> Spec:
    """Return the minimal spec, with top-level fields changed."""
    return Spec.model_validate(
        {
            "source": {"endpoints": [{"host": "db"}], "credentialsSecretRef": {"name": "orders-source"}},
            "storage": {"size": "50Gi"},
            **changes,
        }
    )


def desired(image: str = "kingbus:1", **changes: object) -> Desired:
    """Return the desired state of a cluster."""
    cluster = Cluster("default", NAME, "uid-of-cluster", 1, spec(**changes))
    certificates = Certificates({"tls.crt": "ca", "tls.key": "k"}, {"ca.crt": "ca", "tls.crt": "c", "tls.key": "k"})
    return Desired(cluster, image, certificates, "token")


@dataclass(slots=True)
class Pod:
    uid: str
    template: str
    release: str = ""
    cluster: str = ""
    """The cluster id in its environment."""
    spec_digest: str = ""
    """The value of `SPEC_ANNOTATION` when it was created."""
    alive: bool = False
    ready: bool = False
    label: str | None = None
    cluster_label: str | None = None
    unready: float = 0.0
    has_run: bool = False
    restart_digest: str | None = None
    restarted_at: str | None = None
    config: ConfigView = field(default_factory=lambda: ConfigView(""))
    """The file that its node has loaded."""
    version: str | None = __version__
    host: str = ""
    needs_own_host: bool = False


@dataclass(slots=True)
class Claim:
    uid: str
    size: str
    incarnation: Disk
    created: int
    retained: bool = False
    """Its volume is older than the claim."""
    lost: bool = False
    replace_requested: bool = False
    owned: bool = False
    removed: bool = False
    terminating: bool = False
    version: str = "0"
    cluster: str = ""
    bootstrap_on: str = ""


@dataclass(slots=True)
class Model:
    """The model's pods, volumes, Raft clusters and other objects."""

    wanted: Desired
    objects: dict[tuple[str, str], Json] = field(default_factory=dict)
    pods: dict[int, Pod] = field(default_factory=dict)
    claims: dict[int, Claim] = field(default_factory=dict)
    rafts: FakeRafts = field(init=False)
    cluster_id: str = ""
    """The cluster id in the BinlogCluster's status."""
    created: int = 0
    """When the BinlogCluster was created."""
    endpoints: tuple[str, ...] = ("db:3306",)
    settings: Json = field(
        default_factory=lambda: {
            "flavor": "auto",
            "server_id": 100,
            "semi_sync": True,
            "compression": ["uncompressed"],
            "tls": {"mode": "preferred"},
            "user": "",
        }
    )
    partitioned: set[str] = field(default_factory=set)
    """Pods that the others can't reach, although Kubernetes still calls them ready."""
    unschedulable: set[int] = field(default_factory=set)
    """Ordinals of the pods that cannot be scheduled."""
    no_source: set[str] = field(default_factory=set)
    """Templates whose pods receive nothing from the source when they lead, as with a wrong password."""
    hosts: tuple[str, ...] = ("host-a",)
    """The hosts on which pods are scheduled."""
    history: list[Action] = field(default_factory=list)
    _numbers: itertools.count[int] = field(default_factory=lambda: itertools.count(1))

    def __post_init__(self) -> None:
        self.rafts = FakeRafts(
            self._reachable,
            self._select_leader,
            lambda pod: self._pod(pod).template not in self.no_source,
            self._may_lead,
        )

    # -- what the operator sees

    def observed(self) -> Observed:
        return Observed(
            objects=marshal.loads(marshal.dumps(self.objects)),  # a fast deep copy
            pods=[self._pod_view(ordinal) for ordinal in sorted(self.pods)],
            claims=[self._claim_view(ordinal) for ordinal in sorted(self.claims)],
            cluster_id=self.cluster_id,
        )

    def _claim_view(self, ordinal: int) -> ClaimView:
        claim = self.claims[ordinal]
        return ClaimView(
            f"data-{name(ordinal)}",
            ordinal,
            claim.uid,
            claim.size,
            version=claim.version,
            lost=claim.lost,
            replace_requested=claim.replace_requested,
            owned=claim.owned,
            terminating=claim.terminating,
            removed=claim.removed,
            fresh=claim.created >= self.created and not claim.retained,
            cluster=claim.cluster,
            bootstrap_on=claim.bootstrap_on,
            expandable=True,
        )

    def _pod_view(self, ordinal: int) -> PodView:
        pod, pod_name = self.pods[ordinal], name(ordinal)
        is_unschedulable = (ordinal in self.unschedulable or not pod.host) and not pod.alive
        return PodView(
            name=pod_name,
            ordinal=ordinal,
            uid=pod.uid,
            ready=pod.ready,
            template=pod.template,
            restart_digest=pod.restart_digest,
            restarted_at=pod.restarted_at,
            release=pod.release,
            spec_digest=pod.spec_digest,
            image="kingbus:1",
            role_label=pod.label,
            cluster_label=pod.cluster_label,
            env_cluster=pod.cluster,
            stuck="it cannot be scheduled" if is_unschedulable else None,
            host=pod.host,
            waits_for_own_host=pod.needs_own_host and not pod.host,
            has_run=pod.has_run or pod.alive,
            unready_seconds=pod.unready,
            node=self._node_view(ordinal) if pod.alive else None,
        )

    def _node_view(self, ordinal: int) -> NodeView:
        source = SourceView("db:3306", "connected", configured=self.endpoints, settings=dict(self.settings))
        view = self.rafts.view(name(ordinal), self.claims[ordinal].incarnation, source)
        pod = self.pods[ordinal]
        return replace(view, ready=pod.ready, config=pod.config, version=pod.version)

    def _reachable(self) -> Mapping[str, Disk]:
        alive = {name(ordinal): self.claims[ordinal].incarnation for ordinal, pod in self.pods.items() if pod.alive}
        return {pod_name: disk for pod_name, disk in alive.items() if pod_name not in self.partitioned}

    def _may_lead(self, pod: str, cluster: str) -> bool:
        expected = self._pod(pod).cluster
        return not expected or cluster == expected or is_successor(cluster, expected)

    @property
    def raft(self) -> FakeRaft:
        """The only cluster."""
        (raft,) = self.rafts.clusters
        return raft

    @property
    def replicas(self) -> int:
        return number(dig(self.objects.get(("StatefulSet", NAME)), "spec", "replicas"))

    # -- what the operator does

    def reconcile(self, steps: int | None = None) -> Plan:
        """Reconcile once and assert the invariants. With `steps`, the operator is killed after that many actions."""
        seen = self.observed()
        new_id = f"cluster-{next(self._numbers)}"
        result = plan(replace(self.wanted, new_cluster_id=new_id), seen)
        disruptive(result)
        view = quorum(seen)
        for action in result.actions[:steps]:
            self.history.append(action)
            with contextlib.suppress(RefusedError):
                self._execute(action, view.leader if view is not None else None)
        if steps is None:
            self.cluster_id = own_cluster(seen)
        return result

    def _execute(self, action: Action, leader: str | None) -> None:
        match action:
            case Apply():
                self._apply(action)
            case LabelPod(pod, uid, role, cluster):
                assert self._pod(pod).uid == uid
                self._pod(pod).label, self._pod(pod).cluster_label = role, cluster
                assert sum(other.label == "leader" for other in self.pods.values()) <= 1
            case AnnotatePod(pod, _, annotations) if REFRESH_ANNOTATION in annotations:
                self.refresh(self._pod(pod))
            case AnnotatePod(pod, _, annotations):
                self._pod(pod).template = annotations[TEMPLATE_ANNOTATION]
                self._pod(pod).spec_digest = annotations[SPEC_ANNOTATION]
            case PointLeaderService(pod, term, _):
                self._point(pod, term)
            case MarkVolume():
                self._mark(action)
            case OwnVolume(claim, _, owned):
                self.claims[_ordinal(claim)].owned = owned
            case BootstrapCluster(pod, cluster, disk, voters):
                existing = [raft for raft in self.rafts.clusters if self.disks(raft)]
                assert [raft.id for raft in existing] in ([], [cluster]), "there is a cluster already"
                assert self.cluster_id == cluster == self.claims[_ordinal(pod)].cluster, "it is written down first"
                self.rafts.bootstrap(pod, cluster, disk, voters)
            case AddMember(pod, address):
                assert address == f"{pod}.{NAME}-nodes.default.svc:7401"
                raft = self.rafts.add(str(leader), pod)
                joining = raft.members.keys() - raft.voters
                assert len(joining) == 1 or (len(joining), len(raft.voters)) == (2, 1), "one by one, later on"
            case RemoveMember(pod):
                surplus = _ordinal(pod) >= self.wanted.cluster.spec.replicas
                assert surplus or self.claims[_ordinal(pod)].lost or self.claims[_ordinal(pod)].replace_requested
                self.rafts.remove(str(leader), pod)
            case TransferLeadership(_, to, _):
                self.rafts.transfer(str(leader), to)
            case RestartPod(pod, uid, _, useless):
                self._restart(pod, uid, useless=useless)
            case ReplaceVolume(pod, _, name_of_claim, claim_uid):
                ordinal = _ordinal(pod)
                assert self.claims[ordinal].uid == claim_uid
                assert name_of_claim == f"data-{pod}"
                assert self.claims[ordinal].lost or self.claims[ordinal].replace_requested
                assert all(pod not in raft.members for raft in self._own_clusters()), "the leader lets go of it first"
                del self.claims[ordinal]
                self.pods.pop(ordinal, None)
            case ExpandVolume(claim, size):
                self.claims[_ordinal(claim)].size = size
            case SwitchSource(endpoints):
                self.endpoints = endpoints
            case SetSource(changes):
                self.settings |= changes
            case DeleteObject("PersistentVolumeClaim", object_name, claim_uid):
                ordinal = _ordinal(object_name)
                old = self.claims[ordinal]
                assert old.uid == claim_uid
                assert old.incarnation.cluster == self.cluster_id or not (old.incarnation.cluster or old.retained), (
                    "it is somebody else's"
                )
                assert all(name(ordinal) not in raft.members for raft in self._own_clusters())
                del self.claims[ordinal]
            case DeleteObject(kind, object_name, _):
                del self.objects[kind, object_name]

    def _mark(self, mark: MarkVolume) -> None:
        claim = self.claims[_ordinal(mark.claim)]
        assert claim.uid == mark.uid
        if claim.version == mark.version:  # else a conflict
            claim.cluster, claim.bootstrap_on, claim.version = (
                mark.cluster,
                mark.incarnation or "",
                str(next(self._numbers)),
            )
            claim.removed = mark.removed

    def _own_clusters(self) -> list[FakeRaft]:
        """Return the clusters that match the id in the status, or all if it has none."""
        return [raft for raft in self.rafts.clusters if self.cluster_id in ("", raft.id)]

    def disks(self, raft: FakeRaft) -> list[int]:
        """Return the ordinals of the volumes that hold data of a cluster."""
        return [
            ordinal for ordinal, claim in self.claims.items() if not claim.lost and claim.incarnation.cluster == raft.id
        ]

    def _restart(self, pod: str, uid: str, *, useless: bool) -> None:
        assert self._pod(pod).uid == uid
        if not useless and not self._budget_allows(pod):
            return  # the eviction keeps getting 429
        raft = next((item for item in self._own_clusters() if pod in item.members), None)
        claim = self.claims[_ordinal(pod)]
        ends = self._pod(pod).alive and (claim.terminating or claim.lost)
        assert not ends or raft is None, f"the volume of {pod} lasts as long as the pod"
        alone = raft is not None and raft.voters == {pod}
        had_quorum = raft is not None and self.rafts.has_quorum(raft)
        assert raft is None or pod != raft.leader or alone, "the leader hands over first"
        others = [p for o, p in self.pods.items() if not p.ready and name(o) != pod]
        assert useless or not others or alone or not self._pod(pod).ready, "one at a time"
        self.stop(_ordinal(pod))
        assert raft is None or self.rafts.has_quorum(raft) or not had_quorum or alone, (
            f"{pod} was restarted, and no quorum is left"
        )

    def _budget_allows(self, pod: str) -> bool:
        """Return whether a pod may be evicted; see "Unhealthy Pod Eviction Policy" in the Kubernetes documentation."""
        budget = self.objects["PodDisruptionBudget", NAME]
        desired = self.replicas - number(dig(budget, "spec", "maxUnavailable"))
        healthy = sum(other.ready for other in self.pods.values())
        evicted = self._pod(pod)
        return not evicted.alive or healthy >= desired + evicted.ready

    def _apply(self, action: Apply) -> None:
        key = action.kind, action.name
        before = self.objects.get(key, {})
        body = copy.deepcopy(action.manifest)
        metadata, found = body["metadata"], before.get("metadata", {})
        assert isinstance(metadata, dict)
        assert isinstance(found, dict)
        metadata["annotations"] = {**found.get("annotations", {}), **metadata["annotations"]}
        metadata["generation"] = found.get("generation", 0) + 1
        metadata["resourceVersion"] = str(next(self._numbers))
        if key == ("Service", NAME) and dig(before, "spec", "selector"):
            section = body["spec"]
            assert isinstance(section, dict)
            section["selector"] = dig(before, "spec", "selector")
        if action.kind == "StatefulSet":
            body["status"] = before.get("status", {})
            replicas = number(dig(body, "spec", "replicas"))
            for ordinal in range(replicas, self.replicas):
                assert all(name(ordinal) not in raft.members for raft in self._own_clusters()), (
                    "members go before their pods"
                )
        self.objects[key] = body

    def _point(self, pod: str, term: int) -> None:
        service = self.objects["Service", NAME]
        metadata, section = service["metadata"], service["spec"]
        assert isinstance(metadata, dict)
        assert isinstance(section, dict)
        metadata["annotations"][TERM_ANNOTATION] = str(term)
        section["selector"] = {POD_NAME_LABEL: pod}

    def _pod(self, pod_name: str) -> Pod:
        return self.pods[_ordinal(pod_name)]

    # -- what Kubernetes and the nodes do

    def controller(self) -> None:
        """Run the StatefulSet controller: create missing pods and claims from the template, and stop surplus pods."""
        live = self.objects.get(("StatefulSet", NAME))
        if live is None:
            return
        live["status"] = {"observedGeneration": dig(live, "metadata", "generation")}
        template = str(dig(live, "spec", "template", "metadata", "annotations", TEMPLATE_ANNOTATION))
        variables = dig(live, "spec", "template", "spec", "containers", 0, "env")
        assert isinstance(variables, list)
        cluster = next((str(item["value"]) for item in variables if item["name"] == "KINGBUS_CLUSTER_ID"), "")
        label = dig(live, "spec", "template", "metadata", "labels", CLUSTER_LABEL)
        size = str(dig(live, "spec", "volumeClaimTemplates", 0, "spec", "resources", "requests", "storage"))
        for ordinal in range(self.replicas):
            if ordinal not in self.claims:
                created = next(self._numbers)
                self.claims[ordinal] = Claim(f"claim-{created}", size, Disk(created), created)
            if ordinal not in self.pods:
                release = str(dig(live, "spec", "template", "metadata", "annotations", RELEASE_ANNOTATION))
                asked = str(dig(live, "spec", "template", "metadata", "annotations", SPEC_ANNOTATION))
                cluster_label = None if label is None else str(label)
                pod = Pod(f"pod-{next(self._numbers)}", template, release, cluster, asked, cluster_label=cluster_label)
                pod.restart_digest = str(pod_annotation(live, RESTART_ANNOTATION))
                pod.restarted_at = pod_annotation(live, RESTARTED_ANNOTATION)
                pod.needs_own_host = has_one_pod_per_host(live)
                self.refresh(pod)
                self.pods[ordinal] = pod
        for ordinal in [o for o in self.pods if o >= self.replicas]:
            self.stop(ordinal)
        for pod in self.pods.values():
            pod.host = pod.host or self._host_for(pod)

    def _host_for(self, pod: Pod) -> str:
        """Return the host with the fewest pods, or '' if the pod may not run there."""
        taken = [other.host for other in self.pods.values()]
        host = min(self.hosts, key=taken.count)
        return "" if pod.needs_own_host and host in taken else host

    def refresh(self, pod: Pod) -> None:
        """Give a pod the ConfigMap's current file."""
        text = dig(self.objects["ConfigMap", f"{NAME}-config"], "data", "kingbus.yaml")
        pod.config = ConfigView(hashlib.sha256(str(text).encode()).hexdigest())

    def kubelet(self, ordinal: int) -> None:
        """Start a pod if it has its volume, or make a started pod ready if it belongs to a quorum."""
        pod = self.pods.get(ordinal)
        if pod is None:
            return
        if not pod.alive:
            pod.alive = not self.claims[ordinal].lost and ordinal not in self.unschedulable and bool(pod.host)
        else:
            raft = self.rafts.cluster_of(self.claims[ordinal].incarnation)
            serves = raft is not None and name(ordinal) in self.rafts.live_members(raft) and raft.commit_index > 0
            pod.ready = serves and raft is not None and raft.leader is not None and self.rafts.has_quorum(raft)

    def _select_leader(self, raft: FakeRaft) -> None:
        """Point the leader Service at the new leader, unless it names a later term."""
        assert raft.leader is not None
        service = self.objects.get(("Service", NAME))
        if service is not None and raft.term > number(dig(service, "metadata", "annotations", TERM_ANNOTATION)):
            self._point(raft.leader, raft.term)

    def stop(self, ordinal: int) -> None:
        """Remove a pod, and its claim if that is terminating: Kubernetes keeps a claim while a pod uses it."""
        claim = self.claims.get(ordinal)
        if self.pods.pop(ordinal, None) is not None and claim is not None and claim.terminating:
            del self.claims[ordinal]
        for raft in self.rafts.clusters:
            if raft.leader == name(ordinal):
                raft.leader = None

    def crash(self, ordinal: int) -> None:
        """Kill a pod's process. The kubelet starts it again."""
        pod = self.pods[ordinal]
        pod.alive = pod.ready = False
        for raft in self.rafts.clusters:
            if raft.leader == name(ordinal):
                raft.leader = None

    def lose_volume(self, ordinal: int) -> None:
        """Destroy a volume, which crashes its pod."""
        if ordinal in self.claims:
            self.claims[ordinal].lost = True
        if ordinal in self.pods:
            self.crash(ordinal)

    def empty_volume(self, ordinal: int) -> None:
        """Give a node an empty disk, as when its claim and pod are deleted or the storage is replaced."""
        if ordinal in self.pods:
            self.crash(ordinal)
        self.claims[ordinal].incarnation = Disk(next(self._numbers))

    def keep_volume(self, ordinal: int, disk: Disk) -> None:
        """Bind a PersistentVolume with existing data to the claim, which may be new."""
        self.claims[ordinal].incarnation, self.claims[ordinal].retained = disk, True

    def served(self) -> set[str]:
        """Return the clusters whose data replicas get at ``<name>-replicas``."""
        wanted = dig(self.objects.get(("Service", f"{NAME}-replicas")), "spec", "selector", CLUSTER_LABEL)
        ready = [ordinal for ordinal, pod in self.pods.items() if pod.ready and wanted in (None, pod.cluster_label)]
        return {self.claims[ordinal].incarnation.cluster for ordinal in ready}

    def recreate(self, replicas: int) -> None:
        """Delete the BinlogCluster with everything except its volumes, and create it again."""
        for ordinal in list(self.pods):
            self.stop(ordinal)
        self.objects.clear()
        self.cluster_id, self.created = "", next(self._numbers)
        self.change(replicas=replicas)

    def step(self) -> Plan:
        """Step the operator, the controller, the nodes and the kubelets once."""
        result = self.reconcile()
        self.controller()
        self.rafts.step()
        for ordinal in list(self.pods):
            self.kubelet(ordinal)
        self.rafts.step()
        return result

    def settle(self, rounds: int = 200) -> None:
        """Step everything until the operator has nothing left to do."""
        quiet = 0
        for _ in range(rounds):
            result = self.step()
            quiet = quiet + 1 if not result.actions and result.progress is None else 0
            if quiet == 3:
                return
        raise AssertionError(f"not settled: {plan(self.wanted, self.observed())}")

    def change(self, image: str | None = None, **changes: object) -> None:
        """Change the spec or the image."""
        cluster = self.wanted.cluster
        new = cluster.spec.model_copy(update=changes)
        self.wanted = replace(
            self.wanted,
            image=image or self.wanted.image,
            cluster=replace(cluster, spec=new, generation=cluster.generation + 1),
        )

    def actions(self, kind: type[Action]) -> list[Action]:
        """Return the executed actions of one type."""
        return [action for action in self.history if isinstance(action, kind)]


def running(replicas: int = 3) -> Model:
    """Return a model with a settled cluster."""
    world = Model(desired(replicas=replicas))
    world.settle()
    world.history.clear()
    return world


def name(ordinal: int) -> str:
    """Return the pod's name."""
    return f"{NAME}-{ordinal}"


def _ordinal(pod_name: str) -> int:
    """Return the ordinal of a pod or a claim."""
    return int(pod_name.rpartition("-")[2])
