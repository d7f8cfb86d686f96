"""Executes the actions of a plan, through the Kubernetes API and the nodes' admin API."""

from collections.abc import Callable, Mapping
from typing import assert_never

from kingbus_operator.api.types import Cluster, Json
from kingbus_operator.build.common import (
    CLUSTER_ANNOTATION,
    CLUSTER_LABEL,
    INCARNATION_ANNOTATION,
    POD_NAME_LABEL,
    PODS_ANNOTATION,
    REMOVED_ANNOTATION,
    ROLE_LABEL,
    TERM_ANNOTATION,
    Names,
    owner,
    selector,
)
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.kube.nodes import HttpNodes, NodeError, Target
from kingbus_operator.planning.actions import (
    Action,
    AddMember,
    AnnotatePod,
    Apply,
    BootstrapCluster,
    DeleteBackupJob,
    DeleteObject,
    DescribeServerPods,
    Event,
    ExpandVolume,
    LabelPod,
    MarkVolume,
    OwnVolume,
    PointLeaderService,
    RemoveMember,
    ReplaceVolume,
    ReportPlaces,
    RestartPod,
    SetSource,
    StartFill,
    SwitchSource,
    TransferLeadership,
)
from kingbus_operator.planning.observed import dig
from kingbus_operator.planning.plan import CREATE_ONLY, with_precondition

LEADER_MANAGER = "kingbus-leader"
"""The field manager of the leader Service's selector and term, for both nodes and the operator."""


class Actor:
    """The executor of actions on one cluster. `leader` is the pod that receives commands.
    `applied` is called with each applied manifest and the API server's response, and may return an Event.
    """

    def __init__(
        self,
        api: Api,
        nodes: HttpNodes,
        cluster: Cluster,
        targets: Mapping[str, Target],
        leader: str | None,
        applied: Callable[[Json, Json], Event | None],
    ) -> None:
        self._api = api
        self._nodes = nodes
        self._cluster = cluster
        self._targets = targets
        self._leader = leader
        self._applied = applied

    async def act(self, action: Action) -> Event | None:
        """Execute an action, and return its Event, if any. Raises ApiError or NodeError."""
        namespace = self._cluster.namespace
        match action:
            case Apply(manifest, dry_run):
                return await (self._dry_run(manifest) if dry_run else self._apply(manifest))
            case DeleteObject(kind, name, uid, version):
                await self._api.delete(kind, namespace, name, uid, version)
            case DeleteBackupJob(job, uid, reason):
                await self._api.delete("Job", namespace, job, uid)
                text = f"deleted Job {job}, so that later backups can run: for an hour, {reason}"
                return Event("Warning", "BackupJobDeleted", text)
            case StartFill(job, server, manifest, replaces):
                if replaces is not None:
                    await self._api.delete("Job", namespace, job, replaces)
                await self._api.create(manifest)
                return Event("Normal", "FillStarted", f"started Job {job}, which fills {server} if it is empty")
            case LabelPod(pod, uid, role, own):
                patch: Json = {"metadata": {"uid": uid, "labels": {ROLE_LABEL: role, CLUSTER_LABEL: own}}}
                await self._api.merge_patch("Pod", namespace, pod, patch)
            case AnnotatePod(pod, uid, values):
                await self._api.merge_patch("Pod", namespace, pod, {"metadata": {"uid": uid, "annotations": values}})
            case PointLeaderService(pod, term, version):
                await self._point_service(pod, term, version)
                return Event("Normal", "LeaderServiceRepaired", f"Service {self._cluster.name} now selects {pod}")
            case DescribeServerPods(name, pods):
                described: Json = {"metadata": {"annotations": {PODS_ANNOTATION: pods}}}
                await self._api.merge_patch("EndpointSlice", namespace, name, described)
            case MarkVolume(claim, uid, version, cluster_id, incarnation, removed):
                marked: Json = {"uid": uid, "resourceVersion": version, "labels": selector(self._cluster.name)}
                annotations: Json = {CLUSTER_ANNOTATION: cluster_id, INCARNATION_ANNOTATION: incarnation}
                marked["annotations"] = annotations | {REMOVED_ANNOTATION: uid if removed else None}
                await self._api.merge_patch("PersistentVolumeClaim", namespace, claim, {"metadata": marked})
            case OwnVolume(claim, version, owned):
                reference: Json = owner(self._cluster) if owned else {"$patch": "delete", "uid": self._cluster.uid}
                owners: Json = {"metadata": {"resourceVersion": version, "ownerReferences": [reference]}}
                await self._api.strategic_patch("PersistentVolumeClaim", namespace, claim, owners)
            case BootstrapCluster(pod, cluster_id, incarnation, voters, archive, continues):
                warnings = await self._nodes.init(
                    self._target(pod), cluster_id, incarnation, voters, archive, continue_archive=continues
                )
                message = f"bootstrapped cluster {cluster_id} on pod {pod}; initial voters: {voters}"
                return Event("Normal", "ClusterBegun", "; ".join([message, *warnings]))
            case AddMember(pod, address):
                await self._nodes.add_member(self._target(), pod, address)
                return Event(
                    "Normal", "MemberAdded", f"added {pod} as a learner; it becomes a voter once it has caught up"
                )
            case RemoveMember(pod):
                await self._nodes.remove_member(self._target(), self._address(pod))
                return Event("Normal", "MemberRemoved", f"removed {pod} from the cluster")
            case TransferLeadership(leader, to, reason):
                await self._nodes.transfer(self._target(), self._address(to))
                return Event("Normal", "LeadershipTransferred", f"from {leader} to {to}: {reason}")
            case RestartPod(pod, uid, reason, bypass_budget):
                await self._restart(pod, uid, bypass_budget=bypass_budget)
                return Event("Normal", "PodRestarted", f"{pod}: {reason}")
            case ReplaceVolume(pod, pod_uid, claim, claim_uid, force):
                await self._api.delete("PersistentVolumeClaim", namespace, claim, claim_uid)
                if pod_uid is not None:
                    await self._api.delete("Pod", namespace, pod, pod_uid, force=force)
                return Event(
                    "Warning", "VolumeReplaced", f"replaced {claim} with an empty volume; {pod} will copy the log"
                )
            case ExpandVolume(claim, size):
                resize: Json = {"spec": {"resources": {"requests": {"storage": size}}}}
                await self._api.merge_patch("PersistentVolumeClaim", namespace, claim, resize)
                return Event("Normal", "VolumeExpanded", f"expanding {claim} to {size}")
            case SetSource(changes):
                await self._nodes.set_source(self._target(), changes)
                return Event("Normal", "SourceChanged", f"changed source settings: {', '.join(sorted(changes))}")
            case ReportPlaces(places):
                await self._nodes.set_places(self._target(), places)
            case SwitchSource(endpoints):
                await self._nodes.switch_source(self._target(), endpoints)
                return Event("Normal", "SourceSwitched", f"replicating from {', '.join(endpoints)}")
            case _:
                assert_never(action)
        return None

    async def _dry_run(self, manifest: Json) -> None:
        """Check with a dry run that the manifest would be accepted. Raises ApiError."""
        try:
            await self._api.apply(manifest, dry_run=True)
        except ApiError as error:
            if "does not support dry run" not in error.message:  # a webhook prevents the check
                raise

    async def _apply(self, manifest: Json) -> Event | None:
        name = str(dig(manifest, "metadata", "name"))
        version = dig(manifest, "metadata", "resourceVersion")
        if manifest["kind"] == "Service" and version != CREATE_ONLY:
            # Replace the ports first: an apply would keep another manager's ports, or collide with their names.
            changes = {key: dig(manifest, "spec", key) for key in ("type", "ports")}
            if changes["type"] != "LoadBalancer":
                changes["loadBalancerSourceRanges"] = None  # the API server refuses another type while they are set
            patch: Json = {"metadata": {"resourceVersion": version}, "spec": changes}
            patched = await self._api.merge_patch("Service", self._cluster.namespace, name, patch)
            manifest = with_precondition(manifest, patched)
        return self._applied(manifest, await self._api.apply(manifest))

    def _address(self, pod: str) -> str:
        return Names(self._cluster.name, self._cluster.namespace).address(pod)

    def _target(self, pod: str | None = None) -> Target:
        target = self._targets.get(pod or self._leader or "")
        if target is None:
            raise NodeError(f"there is no {'leader' if pod is None else f'pod {pod}'} to send the command to")
        return target

    async def _restart(self, pod: str, uid: str, *, bypass_budget: bool) -> None:
        namespace = self._cluster.namespace
        if bypass_budget:
            await self._api.delete("Pod", namespace, pod, uid)
            return
        eviction: Json = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": pod, "namespace": namespace},
            "deleteOptions": {"preconditions": {"uid": uid}},
        }
        try:
            await self._api.create(eviction, "eviction", pod)
        except ApiError as error:
            if error.status != 404:  # 404: the pod is already gone
                raise

    async def _point_service(self, pod: str, term: int, version: str) -> None:
        name = self._cluster.name
        patch: list[Json] = [
            {"op": "test", "path": "/metadata/resourceVersion", "value": version},
            {"op": "add", "path": f"/metadata/annotations/{TERM_ANNOTATION.replace('/', '~1')}", "value": str(term)},
            {"op": "add", "path": "/spec/selector", "value": {POD_NAME_LABEL: pod}},
        ]
        await self._api.json_patch("Service", self._cluster.namespace, name, patch, manager=LEADER_MANAGER)
