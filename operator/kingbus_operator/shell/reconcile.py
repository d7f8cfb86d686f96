"""One reconciliation of one cluster: observe, plan, act and report.

Each reconciliation starts from a fresh observation, and no essential state is kept between them. If the operator is
killed at any point, the next one continues.
"""

import logging
import secrets
import uuid
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta

from pydantic import ValidationError

from kingbus_node.util.problems import Problem
from kingbus_operator.api import API_VERSION, KIND
from kingbus_operator.api.types import Cluster, Json
from kingbus_operator.build.certificates import certificate_expiry, host_names, renew
from kingbus_operator.build.common import ANY_ADDRESS, OPERATOR_NAMESPACE, Names
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.kube.nodes import HttpNodes, NodeError
from kingbus_operator.planning.actions import (
    Action,
    AddMember,
    Apply,
    Event,
    RestartPod,
    SwitchSource,
    is_independent,
    subject,
)
from kingbus_operator.planning.observed import Desired, Observed, dig, number
from kingbus_operator.planning.plan import CREATE_ONLY, Plan, may_write, plan
from kingbus_operator.planning.quorum import quorum
from kingbus_operator.planning.status import (
    events,
    failure_status,
    progress_marker,
    stall_problem,
    status,
    without_volatile,
)
from kingbus_operator.shell.act import Actor
from kingbus_operator.shell.applied import ApplyHistory
from kingbus_operator.shell.events import event_manifest
from kingbus_operator.shell.host_zones import HostZones
from kingbus_operator.shell.metrics import Metrics
from kingbus_operator.shell.observe import observe

log = logging.getLogger(__name__)

STATUS_MANAGER = "kingbus-operator-status"
PROGRESS_INTERVAL = 2.0  # seconds until the next reconciliation while a change is in progress
DEGRADED_INTERVAL = 10.0
"""Seconds until the next reconciliation while there is a problem, which may clear without a watch event."""
RESYNC = 15.0
"""Seconds until the next reconciliation of a converged cluster, which finds changes in Secrets and nodes."""
_VOLATILE_INTERVAL = timedelta(seconds=60)  # minimum interval between status writes that change only volatile values
_OLD_CRD = (
    "the installed BinlogCluster CRD is older than the operator, and lacks status fields that bootstrap needs: apply "
    "the CRDs of this release first (docs/tasks/kubernetes-upgrade.md)"
)
_TIME = "%Y-%m-%dT%H:%M:%SZ"
_RETRY_SWITCH = timedelta(seconds=60)
_STALL_TIMEOUT = timedelta(minutes=5)
_STARTUP_GRACE = timedelta(minutes=1)
"""How long updates wait at most, after this operator becomes active, for every cluster to be reconciled once."""
_MAX_UPDATE_TIME = timedelta(minutes=30)
"""How long one cluster's update may hold up the others. Its owner could otherwise block them forever."""


class LeaseLost(Exception):
    """An error raised once this operator has lost the Lease, so that another one may already be acting."""


@dataclass(frozen=True, slots=True)
class Settings:
    image: str
    instance: str
    cluster_domain: str = "cluster.local"
    operator_class: str = ""  # ``spec.operatorClass`` of the clusters that it manages
    listen_host: str = ANY_ADDRESS
    operator_namespace: str = OPERATOR_NAMESPACE
    max_updates: int = 1  # how many clusters may be updated to a new operator release at the same time


@dataclass(slots=True)
class _ClusterCache:
    """The cached state of one cluster. It only saves work, and is lost on restart."""

    status_written: datetime | None = None
    old_crd_reported: bool = False
    switch_refused: tuple[tuple[str, ...], Problem, datetime] | None = None
    applied: ApplyHistory = field(default_factory=ApplyHistory)
    update_started: datetime | None = None  # when the current operator update started
    failing_since: datetime | None = None  # when the current run of failed reconciliations started
    progress: tuple[object, datetime] | None = None  # last progress marker, and when it last changed


class _Execution:
    """The failures so far while one plan is executed, which decide whether its further actions may run.

    :ivar planned: the plan, with those failures added for the status
    :ivar rejection: the API server's first rejection of an action that later ones may depend on
    """

    def __init__(self, planned: Plan, cache: _ClusterCache, now: datetime) -> None:
        self.planned = planned
        self.rejection: ApiError | None = None
        self._is_outdated = False  # whether an object to apply has changed since it was observed
        self._cache = cache
        self._now = now

    def may_run(self, action: Action) -> bool:
        """Return whether to run an action. After a rejection or an apply's conflict, it may lack what it depends on."""
        if is_independent(action):
            return True
        if self._is_outdated:
            return False
        # A source switch is too urgent to wait for other problems.
        return self.rejection is None or isinstance(action, SwitchSource)

    def record_node_error(self, action: Action, error: NodeError) -> None:
        """Record a command that a node has refused or not answered."""
        log.warning("%s: %s", action, error)
        if not error.refused:
            self.planned = replace(self.planned, failures=(*self.planned.failures, str(error)))
        elif isinstance(action, AddMember):  # the leader may not be able to resolve the pod's name yet
            self.planned = replace(self.planned, progress=f"{self.planned.progress}: {error}")
        elif isinstance(action, SwitchSource):
            missing = f"; missing: {error.missing}" if error.missing else ""
            problem = Problem("SourceSwitchRefused", ", ".join(action.endpoints), cause=f"{error}{missing}")
            self._cache.switch_refused = action.endpoints, problem, self._now
            self._add_problem(problem)
        else:
            self._add_problem(Problem("NodeRefused", str(error)))

    def record_rejection(self, action: Action, error: ApiError) -> None:
        """Record a request that the API server finds invalid or forbidden."""
        self._add_problem(Problem("ApiServerRefused", _rejection(action, error)))
        if is_independent(action):  # drop it from the plan, so that it is retried only at the normal interval
            others = tuple(other for other in self.planned.actions if other is not action)
            self.planned = replace(self.planned, actions=others)
        elif self.rejection is None:
            self.rejection = error

    def record_conflict(self, action: Action, error: ApiError) -> None:
        """Record a request that may succeed in the next reconciliation, and so is no problem."""
        log.info("%s will be retried: %s", type(action).__name__, error)
        if isinstance(action, Apply):
            self._is_outdated = True

    def _add_problem(self, problem: Problem) -> None:
        self.planned = replace(self.planned, problems=(*self.planned.problems, problem))


class Reconciler:
    """The reconciler of all clusters. Before each write, it asks `may_act` whether this operator holds the Lease."""

    def __init__(
        self,
        api: Api,
        nodes: HttpNodes,
        settings: Settings,
        metrics: Metrics,
        may_act: Callable[[], bool],
        clock: Callable[[], datetime] = lambda: datetime.now(UTC),
    ) -> None:
        self._api = api
        self._nodes = nodes
        self._settings = settings
        self._metrics = metrics
        self._may_act = may_act
        self._clock = clock
        self._caches: dict[tuple[str, str], _ClusterCache] = {}
        self._host_zones = HostZones(api)
        self._kinds: tuple[datetime, frozenset[str]] | None = None
        self._since = datetime.min.replace(tzinfo=UTC)
        self._listed: frozenset[tuple[str, str]] | None = None
        self._reconciled: set[tuple[str, str]] = set()

    def activate(self) -> None:
        """Drop stale cached state, because this operator has just become active."""
        self._caches.clear()
        self._reconciled.clear()
        self._since = self._clock()

    def expect(self, clusters: Iterable[tuple[str, str]]) -> None:
        """Record the namespace and name of every cluster that exists."""
        self._listed = frozenset(clusters)
        self._reconciled &= self._listed

    async def reconcile(self, namespace: str, name: str) -> float | None:
        """Reconcile once. Return the seconds until the next time, or None to stop. Raises ApiError or LeaseLost."""
        delay = await self._read_and_reconcile(namespace, name)
        self._reconciled.add((namespace, name))
        return delay

    async def _read_and_reconcile(self, namespace: str, name: str) -> float | None:
        body = await self._api.get(KIND, namespace, name)
        metadata = body["metadata"] if body is not None else {}
        assert isinstance(metadata, dict)
        other_class = str(dig(body, "spec", "operatorClass") or "") != self._settings.operator_class
        if body is None or metadata.get("deletionTimestamp") or other_class:
            self._caches.pop((namespace, name), None)
            self._metrics.forget(namespace, name)
            return None  # left to the garbage collector, or to another operator
        try:
            delay, refused = await self._reconcile(Cluster.parse(body), body)
        except Exception as error:
            why = _failure_message(error) or self._persistent_failure(namespace, name, error)
            if why is not None:
                await self._report_failure(body, why)
            if not isinstance(error, ValidationError):
                raise
            log.error("%s/%s: %s", namespace, name, why)
            return RESYNC
        self._caches[(namespace, name)].failing_since = None
        if refused is not None:
            raise refused  # only now that the status shows it
        return delay

    def _persistent_failure(self, namespace: str, name: str, error: Exception) -> str | None:
        """Record a transient failure. Return a message for the status once failures have lasted too long, else None."""
        cache = self._caches.setdefault((namespace, name), _ClusterCache())
        now = self._clock()
        cache.failing_since = cache.failing_since or now
        cache.progress = None
        if isinstance(error, LeaseLost) or now - cache.failing_since < _STALL_TIMEOUT:
            return None
        return f"reconciliation of this cluster has been failing for at least five minutes: {error}"

    async def _reconcile(self, cluster: Cluster, body: Json) -> tuple[float, ApiError | None]:
        """Reconcile a cluster. Return the seconds until the next time, and the API server's rejection, if any."""
        namespace = cluster.namespace
        name = cluster.name
        cache = self._caches.setdefault((namespace, name), _ClusterCache())
        now = self._clock()
        kinds = await self._optional_kinds(now)
        observation = await observe(self._api, self._nodes, cluster, kinds, now, self._settings.cluster_domain)
        extra = cluster.spec.access.tls.dns_names
        hosts = host_names(Names(name, namespace), self._settings.cluster_domain, extra)
        certificates = renew(observation.certificates, f"{name}.{namespace}", hosts, now)
        desired = Desired(
            cluster=cluster,
            image=self._settings.image,
            certificates=certificates,
            admin_token=observation.token or secrets.token_urlsafe(32),
            read_token=observation.read_token or secrets.token_urlsafe(32),
            new_cluster_id=str(uuid.uuid4()),
            cluster_domain=self._settings.cluster_domain,
            listen_host=self._settings.listen_host,
            operator_namespace=self._settings.operator_namespace,
            now=now,
            certificate_expiry=certificate_expiry(certificates).strftime(_TIME),
            update_limit_reached=self._update_limit_reached((namespace, name), now),
        )
        zones = await self._host_zones.read(observation.observed.hosts, now)
        observed = replace(observation.observed, mutated=cache.applied.mutated, zones=zones)
        planned = cache.applied.without_contested(plan(desired, observed), observed, now)
        planned = self._without_refused(planned, cache, now)
        if planned.progress is None and not cluster.spec.paused:
            cache.update_started = None
        elif planned.updating and cache.update_started is None:
            cache.update_started = now
        view = quorum(observed)
        leader = view.leader if view is not None else None
        actor = Actor(self._api, self._nodes, cluster, observation.targets, leader, cache.applied.recorder(now))
        emitted: list[Event] = []
        try:
            planned, refused = await self._act(actor, planned, cache, now, emitted)
            planned = _with_stall(planned, observed, name, cache, now)
            if not (planned.actions or cluster.spec.paused):
                rechecks = cache.applied.due_rechecks(observed, now)
                allowed = (a for a in rechecks if may_write(desired, observed.objects.get((a.kind, a.name))))
                await self._act(actor, Plan(tuple(allowed)), cache, now, emitted)
        finally:
            for event in emitted:
                await self._emit_event(cluster, event, now)
        phase = await self._write_status(desired, observed, planned, body, now)
        self._metrics.set_phase(namespace, name, phase)
        interval = DEGRADED_INTERVAL if planned.problems else RESYNC
        is_changing = planned.actions or planned.progress is not None or planned.servers.progress is not None
        return (PROGRESS_INTERVAL if is_changing else interval), refused

    def _update_limit_reached(self, cluster: tuple[str, str], now: datetime) -> bool:
        """Return whether other clusters use up the limit on concurrent updates. Stalled updates do not count."""
        knows_others = self._listed is not None and self._listed <= {cluster, *self._reconciled}
        if not knows_others and now - self._since < _STARTUP_GRACE:
            return True  # one of them may be in the middle of its update
        busy = 0
        for key, other in self._caches.items():
            if key != cluster and other.update_started is not None and other.progress is not None:
                busy += now - other.progress[1] < _STALL_TIMEOUT and now - other.update_started < _MAX_UPDATE_TIME
        return busy >= self._settings.max_updates

    async def _report_failure(self, body: Json, why: str) -> None:
        """Report a failed reconciliation in the status, which would otherwise stay outdated."""
        metadata = body["metadata"]
        found = body.get("status")
        now = self._clock()
        assert isinstance(metadata, dict)
        namespace = str(metadata["namespace"])
        name = str(metadata["name"])
        current: Json = found if isinstance(found, dict) else {}
        wanted = failure_status(current, number(metadata.get("generation"), 1), why, now.strftime(_TIME))
        self._metrics.set_phase(namespace, name, str(wanted["phase"]))
        if wanted != current and self._may_act():
            try:
                await self._apply_status(metadata, wanted)
            except ApiError as error:
                log.warning("%s/%s: could not write the status: %s", namespace, name, error)

    async def _apply_status(self, read: Json, wanted: Json) -> None:
        """Write the status unless the object has changed since its metadata was `read`. A delayed request must not undo
        newer values, especially the cluster id.
        """
        metadata: Json = {key: read.get(key) for key in ("name", "namespace", "uid", "resourceVersion")}
        manifest: Json = {"apiVersion": API_VERSION, "kind": KIND, "metadata": metadata, "status": wanted}
        await self._api.apply(manifest, manager=STATUS_MANAGER, subresource="status")

    async def _optional_kinds(self, now: datetime) -> frozenset[str]:
        if self._kinds is None or now - self._kinds[0] > timedelta(seconds=60):
            self._kinds = now, await self._api.optional_kinds()
        return self._kinds[1]

    async def _act(
        self, actor: Actor, planned: Plan, cache: _ClusterCache, now: datetime, emitted: list[Event]
    ) -> tuple[Plan, ApiError | None]:
        """Execute a plan. Return it with the problems found, and the API server's first rejection."""
        execution = _Execution(planned, cache, now)
        for action in _with_dry_run(planned.actions):
            if not execution.may_run(action):
                continue
            self._require_lease()
            try:
                event = await actor.act(action)
            except NodeError as error:
                execution.record_node_error(action, error)
            except ApiError as error:
                if error.rejected and not error.conflict:
                    execution.record_rejection(action, error)
                elif error.conflict or _is_blocked_by_budget(action, error):
                    execution.record_conflict(action, error)
                else:
                    raise
            else:
                if event is not None:
                    log.info("%s: %s", event.reason, event.message)
                    emitted.append(event)
        return execution.planned, execution.rejection

    def _without_refused(self, planned: Plan, cache: _ClusterCache, now: datetime) -> Plan:
        """Drop a recently refused source switch from the plan, but keep reporting its problem."""
        if cache.switch_refused is None:
            return planned
        endpoints, problem, when = cache.switch_refused
        if SwitchSource(endpoints) not in planned.actions:
            cache.switch_refused = None
            return planned
        if now - when >= _RETRY_SWITCH:
            return planned
        actions = tuple(action for action in planned.actions if action != SwitchSource(endpoints))
        return replace(planned, actions=actions, problems=(*planned.problems, problem))

    async def _write_status(
        self, desired: Desired, observed: Observed, planned: Plan, body: Json, now: datetime
    ) -> str:
        cluster = desired.cluster
        found = body.get("status")
        current: Json = found if isinstance(found, dict) else {}
        cache = self._caches[(cluster.namespace, cluster.name)]
        wanted = status(desired, observed, planned, current, now.strftime(_TIME))
        stale = cache.status_written is None or now - cache.status_written > _VOLATILE_INTERVAL
        if wanted != current and (stale or without_volatile(wanted) != without_volatile(current)):
            self._require_lease()
            metadata = body["metadata"]
            assert isinstance(metadata, dict)
            try:
                await self._apply_status(metadata, wanted)
            except ApiError as error:
                if "not declared in schema" in error.message and not cache.old_crd_reported:
                    cache.old_crd_reported = True
                    log.error("%s/%s: %s", cluster.namespace, cluster.name, _OLD_CRD)
                    await self._emit_event(cluster, Event("Warning", "OldDefinition", _OLD_CRD), now)
                if not error.conflict:
                    raise
                log.info("the status update will be retried: %s", error)
                return str(wanted["phase"])
            cache.status_written = now
            for event in events(current, wanted):
                await self._emit_event(cluster, event, now)
        return str(wanted["phase"])

    async def _emit_event(self, cluster: Cluster, item: Event, now: datetime) -> None:
        try:
            await self._api.create(event_manifest(cluster, item, now, self._settings.instance))
        except ApiError as error:
            if error.namespace_terminating:
                return
            log.warning("could not create an Event (%s): %s: %s", error, item.reason, item.message)

    def _require_lease(self) -> None:
        if not self._may_act():
            raise LeaseLost


def _is_blocked_by_budget(action: Action, error: ApiError) -> bool:
    """Return whether the PodDisruptionBudget does not allow a pod's eviction now."""
    return isinstance(action, RestartPod) and error.status == 429


def _with_stall(planned: Plan, observed: Observed, cluster: str, cache: _ClusterCache, now: datetime) -> Plan:
    marker = progress_marker(planned, observed)
    if cache.progress is None or cache.progress[0] != marker:
        cache.progress = marker, now
    if marker is None or now - cache.progress[1] < _STALL_TIMEOUT or (planned.problems and planned.progress is None):
        return planned
    return replace(planned, problems=(*planned.problems, stall_problem(cluster, planned)))


def _with_dry_run(actions: Sequence[Action]) -> Sequence[Action]:
    """Dry-run the StatefulSet before changing the ConfigMap. If only the ConfigMap were accepted, recreated pods could
    not start, because it would name files that they do not mount.
    """
    changes = {a.kind: a for a in actions if isinstance(a, Apply)}
    config = changes.get("ConfigMap")
    pods = changes.get("StatefulSet")
    if config is None or pods is None or CREATE_ONLY in (_version(config), _version(pods)):
        return actions  # not needed unless both exist and change
    index = actions.index(config)
    return [*actions[:index], replace(pods, dry_run=True), *actions[index:]]


def _version(change: Apply) -> object:
    return dig(change.manifest, "metadata", "resourceVersion")


def _failure_message(error: Exception) -> str | None:
    """Return a message for a failed reconciliation, or None if the error is transient."""
    if isinstance(error, LeaseLost):
        return None
    if isinstance(error, ApiError):
        if error.status != 403 or error.namespace_terminating:
            return None
        return (
            f"the operator lacks permission to manage this cluster: {error.message[:1000]}. Restore its permissions "
            "with `helm upgrade`, or with `kubectl apply` of this release's manifests"
        )
    if isinstance(error, ValidationError):
        words = {"missing": "missing", "extra_forbidden": "unknown field"}
        errors = "; ".join(
            f"{'.'.join(map(str, item['loc']))}: {words.get(item['type'], 'invalid value')}"
            for item in error.errors()[:10]
        )
        return (
            f"this {KIND} is not reconciled, because it is invalid for this release ({errors}): apply the CRDs of this "
            "release (docs/tasks/kubernetes-upgrade.md), then correct the manifest and apply it again"
        )
    return (
        f"the operator hit an internal error ({type(error).__name__}) and keeps retrying; the nodes keep running. "
        "Please report this bug with the operator's log. If it started after a spec change, revert that change"
    )


def _rejection(action: Action, error: ApiError) -> str:
    """Describe a rejected action. For a Secret, omit the server's message, which may quote its data."""
    secret = isinstance(action, Apply) and action.kind == "Secret"
    return f"the API server rejected {subject(action)}: {error.reason if secret else error.message[:1000]}"
