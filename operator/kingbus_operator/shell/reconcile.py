"""One round for one cluster: look, plan, act, tell.

Whatever goes wrong, the next round begins with a fresh look. Nothing that matters is remembered between rounds: an
operator that is killed anywhere is continued by the next one.
"""

from __future__ import annotations

import logging
import secrets
import uuid
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta

from pydantic import ValidationError

from kingbus_operator.api import API_VERSION, KIND
from kingbus_operator.api.types import Cluster, Json
from kingbus_operator.build.certificates import expires, host_names, renewed
from kingbus_operator.build.common import EVERYWHERE, Names
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.kube.nodes import NodeError, Nodes
from kingbus_operator.planning.actions import (
    ALONE,
    Action,
    AddMember,
    Apply,
    Problem,
    RestartPod,
    SwitchSource,
    subject,
)
from kingbus_operator.planning.observed import Desired, Observed, dig, number
from kingbus_operator.planning.plan import NOWHERE, Plan, is_ours, plan
from kingbus_operator.planning.quorum import quorum
from kingbus_operator.planning.status import Note, failing, moves, notes, restless, standstill, status
from kingbus_operator.shell.act import Actor
from kingbus_operator.shell.applied import Applied
from kingbus_operator.shell.events import event
from kingbus_operator.shell.metrics import Metrics
from kingbus_operator.shell.observe import observe

log = logging.getLogger(__name__)

STATUS_MANAGER = "kingbus-operator-status"
SOON = 2.0
"""Seconds to the next look while something is on its way."""
TROUBLED = 10.0
"""Seconds to the next look while something is wrong: it may end, and no watch tell of it."""
RESYNC = 15.0
"""Seconds to the next look when all is as wanted: what no watch tells (Secrets, nodes) is seen then."""
_CALM = timedelta(seconds=60)
"""How often numbers that always move are written to the status."""
_OLD_CRD = (
    "the definition of BinlogClusters in this Kubernetes is older than the operator, and has no place for what must be "
    "written down before a cluster begins: apply the CRDs of this release first (docs/kubernetes.md, Upgrade)"
)
_TIME = "%Y-%m-%dT%H:%M:%SZ"
_RETRY_SWITCH = timedelta(seconds=60)
_STANDSTILL = timedelta(minutes=5)
_LOOK_ROUND = timedelta(minutes=1)
"""How long it takes until all clusters were looked at once."""
_TURN = timedelta(minutes=30)
"""How long a cluster that is updated keeps others waiting: its owner may see to it that it never comes to an end."""


class Fenced(Exception):
    """This operator does not lead any more: another one may be acting already."""


@dataclass(frozen=True, slots=True)
class Settings:
    """What the operator was started with."""

    image: str
    instance: str
    cluster_domain: str = "cluster.local"
    operator_class: str = ""
    """Which clusters it looks after: those that name it."""
    everywhere: str = EVERYWHERE
    updates_at_once: int = 1
    """How many clusters are updated at the same time for another release of the operator."""


@dataclass(slots=True)
class _Memory:
    """What only saves work when it is there: lost with the process, and nothing depends on it."""

    status_written: datetime | None = None
    told_of_crd: bool = False
    switch_refused: tuple[tuple[str, ...], Problem, datetime] | None = None
    applied: Applied = field(default_factory=Applied)
    updated: datetime | None = None
    """Since when its pods are being restarted for what its spec has not asked for."""
    fails: datetime | None = None
    """Since when every round has come to nothing."""
    moved: tuple[object, datetime] | None = None
    """What was under way, and since when it has been so."""


class Reconciler:
    """Rounds for all clusters. `may_act` says whether this operator leads; it is asked before every write."""

    def __init__(
        self,
        api: Api,
        nodes: Nodes,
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
        self._memories: dict[tuple[str, str], _Memory] = {}
        self._kinds: tuple[datetime, frozenset[str]] | None = None
        self._since = datetime.min.replace(tzinfo=UTC)

    def begin(self) -> None:
        """This operator leads from now on. What it remembers is of another time."""
        self._memories.clear()
        self._since = self._clock()

    async def reconcile(self, namespace: str, name: str) -> float | None:
        """One round. Seconds to the next one, None when the cluster is gone. ApiError, Fenced."""
        body = await self._api.get(KIND, namespace, name)
        metadata = body["metadata"] if body is not None else {}
        assert isinstance(metadata, dict)
        others = str(dig(body, "spec", "operatorClass") or "") != self._settings.operator_class
        if body is None or metadata.get("deletionTimestamp") or others:
            self._memories.pop((namespace, name), None)
            self._metrics.forget(namespace, name)
            return None  # ownerReferences see to the rest, or another operator
        try:
            delay, refused = await self._look_after(Cluster.parse(body), body)
        except Exception as error:
            why = _failure(error) or self._long_in_vain(namespace, name, error)
            if why is not None:
                await self._tell_failure(body, why)
            if not isinstance(error, ValidationError):
                raise
            log.error("%s/%s: %s", namespace, name, why)
            return RESYNC
        self._memories[(namespace, name)].fails = None
        if refused is not None:
            raise refused  # now that people can see it
        return delay

    def _long_in_vain(self, namespace: str, name: str, error: Exception) -> str | None:
        """What passes by itself should have passed by now; None: not yet."""
        memory, now = self._memories.setdefault((namespace, name), _Memory()), self._clock()
        memory.fails, memory.moved = memory.fails or now, None
        if isinstance(error, Fenced) or now - memory.fails < _STANDSTILL:
            return None
        return f"for five minutes and more the operator has not got to the end of a round for this cluster: {error}"

    async def _look_after(self, cluster: Cluster, body: Json) -> tuple[float, ApiError | None]:
        """Seconds to the next round, and what the API server has refused in this one."""
        namespace, name = cluster.namespace, cluster.name
        memory = self._memories.setdefault((namespace, name), _Memory())
        now = self._clock()
        kinds = await self._optional_kinds(now)
        sight = await observe(self._api, self._nodes, cluster, kinds, now, self._settings.cluster_domain)
        further = cluster.spec.access.tls.dns_names
        hosts = host_names(Names(name, namespace), self._settings.cluster_domain, further)
        certificates = renewed(sight.certificates, f"{name}.{namespace}", hosts, now)
        desired = Desired(
            cluster=cluster,
            image=self._settings.image,
            certificates=certificates,
            admin_token=sight.token or secrets.token_urlsafe(32),
            new_cluster_id=str(uuid.uuid4()),
            cluster_domain=self._settings.cluster_domain,
            everywhere=self._settings.everywhere,
            now=now,
            certificate_ends=expires(certificates).strftime(_TIME),
            others_updated=self._others_updated(memory, now),
        )
        observed = replace(sight.observed, rewritten=memory.applied.rewritten)
        made = memory.applied.without_contested(plan(desired, observed), observed, now)
        made = self._without_refused(made, memory, now)
        if made.progress is None and not cluster.spec.paused:
            memory.updated = None
        elif made.updates and memory.updated is None:
            memory.updated = now
        view = quorum(observed)
        leader = view.leader if view is not None else None
        actor = Actor(self._api, self._nodes, cluster, sight.targets, leader, memory.applied.noting(now))
        told: list[Note] = []
        try:
            made, refused = await self._act(actor, made, memory, now, told)
            made = _with_standstill(made, observed, name, memory, now)
            if not (made.actions or cluster.spec.paused):
                tries = memory.applied.to_try(observed, now)
                ours = (one for one in tries if is_ours(desired, observed.objects.get((one.kind, one.name))))
                await self._act(actor, Plan(tuple(ours)), memory, now, told)
        finally:
            for note in told:
                await self._tell(cluster, note, now)
        phase = await self._write_status(desired, observed, made, body, now)
        self._metrics.seen(namespace, name, phase)
        calm = TROUBLED if made.problems else RESYNC
        return (SOON if made.actions or made.progress is not None else calm), refused

    def _others_updated(self, memory: _Memory, now: datetime) -> bool:
        """Whether enough other clusters are being updated. None keeps the others waiting for long."""
        if now - self._since < _LOOK_ROUND:
            return True  # for all that is known
        busy = 0
        for other in self._memories.values():
            if other is not memory and other.updated is not None and other.moved is not None:
                busy += now - other.moved[1] < _STANDSTILL and now - other.updated < _TURN
        return busy >= self._settings.updates_at_once

    async def _tell_failure(self, body: Json, why: str) -> None:
        """Else the status would say for ever what was true before."""
        metadata, found, now = body["metadata"], body.get("status"), self._clock()
        assert isinstance(metadata, dict)
        namespace, name = str(metadata["namespace"]), str(metadata["name"])
        present: Json = found if isinstance(found, dict) else {}
        wanted = failing(present, number(metadata.get("generation"), 1), why, now.strftime(_TIME))
        self._metrics.seen(namespace, name, str(wanted["phase"]))
        if wanted != present and self._may_act():
            try:
                await self._apply_status(metadata, wanted)
            except ApiError as error:
                log.warning("%s/%s: the status can't be written: %s", namespace, name, error)

    async def _apply_status(self, read: Json, wanted: Json) -> None:
        """A late request must not undo what was written down since `read`, the metadata: to which cluster the volumes
        belong, above all.
        """
        metadata: Json = {key: read.get(key) for key in ("name", "namespace", "uid", "resourceVersion")}
        manifest: Json = {"apiVersion": API_VERSION, "kind": KIND, "metadata": metadata, "status": wanted}
        await self._api.apply(manifest, manager=STATUS_MANAGER, subresource="status")

    async def _optional_kinds(self, now: datetime) -> frozenset[str]:
        if self._kinds is None or now - self._kinds[0] > timedelta(seconds=60):
            self._kinds = now, await self._api.optional_kinds()
        return self._kinds[1]

    async def _act(
        self, actor: Actor, made: Plan, memory: _Memory, now: datetime, told: list[Note]
    ) -> tuple[Plan, ApiError | None]:
        """Carries out a plan. What the API server refuses for good is a problem of it, and given back: the rest is not
        done then but for what stands by itself, as each action may rest on those before it. So it is where an object
        is not as it was seen any more.
        """
        problems = list(made.problems)
        refused: ApiError | None = None
        outdated = False
        for action in _asking_first(made.actions):
            alone = isinstance(action, ALONE) or (isinstance(action, Apply) and action.stands_alone)
            if outdated and not alone:
                continue
            if refused is not None and not (alone or isinstance(action, SwitchSource)):
                continue  # a lost source does not wait until somebody has mended the rest
            self._fence()
            try:
                note = await actor.act(action)
            except NodeError as error:
                log.warning("%s: %s", action, error)
                if not error.refused:
                    made = replace(made, failures=(*made.failures, str(error)))
                    continue
                if isinstance(action, AddMember):  # its name may not be known yet, so that the leader does not find it
                    made = replace(made, progress=f"{made.progress}: {error}")
                    continue
                if not isinstance(action, SwitchSource):
                    problems.append(Problem("NodeRefused", str(error)))
                    continue
                missing = f"; missing: {error.missing}" if error.missing else ""
                problem = Problem("SourceSwitchRefused", f"{', '.join(action.endpoints)}: {error}{missing}")
                memory.switch_refused = action.endpoints, problem, now
                problems.append(problem)
            except ApiError as error:
                budget = isinstance(action, RestartPod) and error.status == 429
                if error.refusal and not error.conflict:
                    problems.append(Problem("ApiServerRefused", _refusal(action, error)))
                    if alone:  # it is tried again, and there is no hurry
                        made = replace(made, actions=tuple(one for one in made.actions if one is not action))
                    else:
                        refused = refused or error
                    continue
                if not (error.conflict or budget):
                    raise
                log.info("%s has to wait: %s", type(action).__name__, error)
                outdated = outdated or isinstance(action, Apply)
            else:
                if note is not None:
                    log.info("%s: %s", note.reason, note.message)
                    told.append(note)
        return replace(made, problems=tuple(problems)), refused

    def _without_refused(self, made: Plan, memory: _Memory, now: datetime) -> Plan:
        """A switch that was refused a moment ago is not asked for again at once, but stays a problem."""
        if memory.switch_refused is None:
            return made
        endpoints, problem, when = memory.switch_refused
        if SwitchSource(endpoints) not in made.actions:
            memory.switch_refused = None
            return made
        if now - when >= _RETRY_SWITCH:
            return made
        actions = tuple(action for action in made.actions if action != SwitchSource(endpoints))
        return replace(made, actions=actions, problems=(*made.problems, problem))

    async def _write_status(self, desired: Desired, observed: Observed, made: Plan, body: Json, now: datetime) -> str:
        cluster, found = desired.cluster, body.get("status")
        present: Json = found if isinstance(found, dict) else {}
        memory = self._memories[(cluster.namespace, cluster.name)]
        wanted = status(desired, observed, made, present, now.strftime(_TIME))
        stale = memory.status_written is None or now - memory.status_written > _CALM
        if wanted != present and (stale or restless(wanted) != restless(present)):
            self._fence()
            metadata = body["metadata"]
            assert isinstance(metadata, dict)
            try:
                await self._apply_status(metadata, wanted)
            except ApiError as error:
                if "not declared in schema" in error.message and not memory.told_of_crd:
                    memory.told_of_crd = True
                    log.error("%s/%s: %s", cluster.namespace, cluster.name, _OLD_CRD)
                    await self._tell(cluster, Note("Warning", "OldDefinition", _OLD_CRD), now)
                if not error.conflict:
                    raise
                log.info("the status has to wait: %s", error)
                return str(wanted["phase"])
            memory.status_written = now
            for note in notes(present, wanted):
                await self._tell(cluster, note, now)
        return str(wanted["phase"])

    async def _tell(self, cluster: Cluster, note: Note, now: datetime) -> None:
        try:
            await self._api.create(event(cluster, note, now, self._settings.instance))
        except ApiError as error:
            if error.namespace_ends:
                return
            log.warning("an Event could not be written (%s): %s: %s", error, note.reason, note.message)

    def _fence(self) -> None:
        if not self._may_act():
            raise Fenced


def _with_standstill(made: Plan, observed: Observed, cluster: str, memory: _Memory, now: datetime) -> Plan:
    """A wait in which nothing has moved for long is a problem."""
    mark = moves(made, observed)
    if memory.moved is None or memory.moved[0] != mark:
        memory.moved = mark, now
    if mark is None or now - memory.moved[1] < _STANDSTILL or (made.problems and made.progress is None):
        return made
    return replace(made, problems=(*made.problems, standstill(cluster, made)))


def _asking_first(actions: Sequence[Action]) -> Sequence[Action]:
    """The configuration is not changed if the server would refuse the StatefulSet that goes with it: pods that are made
    again then could not start, for it names files that they do not have.
    """
    changes = {one.kind: one for one in actions if isinstance(one, Apply)}
    config, pods = changes.get("ConfigMap"), changes.get("StatefulSet")
    if config is None or pods is None or NOWHERE in (_version(config), _version(pods)):
        return actions  # without a configuration they would not start either
    place = actions.index(config)
    return [*actions[:place], replace(pods, dry=True), *actions[place:]]


def _version(change: Apply) -> object:
    return dig(change.manifest, "metadata", "resourceVersion")


def _failure(error: Exception) -> str | None:
    """Why a round came to nothing, for people; None for what passes by itself."""
    if isinstance(error, Fenced):
        return None
    if isinstance(error, ApiError):
        if error.status != 403 or error.namespace_ends:
            return None
        return (
            f"the operator may not look after this cluster: {error.message[:1000]}. Give it the rights of this release "
            "again: `helm upgrade`, or `kubectl apply` of its manifests"
        )
    if isinstance(error, ValidationError):
        wrong = "; ".join(f"{'.'.join(map(str, one['loc']))}: {one['msg']}" for one in error.errors()[:10])
        return (
            f"nothing is done for this {KIND}, for it is not as this release expects ({wrong}): apply the CRDs of this "
            "release, which refuse that (docs/kubernetes.md, Upgrade), and then the manifest again"
        )
    return (
        f"the operator fails to look after this cluster ({type(error).__name__}), and tries it again and again; the "
        "nodes go on by themselves. That is a fault of the operator, whose log has all of it: report it, please. If it "
        "began with a change of the spec, take that back"
    )


def _refusal(action: Action, error: ApiError) -> str:
    """For people. What is said of a Secret may hold a part of it, and is left out."""
    secret = isinstance(action, Apply) and action.kind == "Secret"
    return f"the API server refuses {subject(action)}: {error.reason if secret else error.message[:1000]}"
