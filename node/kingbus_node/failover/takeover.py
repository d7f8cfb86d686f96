"""The commands that change a cluster's role: the takeover by a standby, and the hand-over that makes a cluster one.

Both are promotions: they are recorded first, and any leader can finish them. `promotion` has their steps.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from kingbus_node.api.failover import PromotionResult, Step
from kingbus_node.api.standby import HandOverResult, Takeover, TakeoverResult
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.events import list_events
from kingbus_node.dbserver.external_source import External, ExternalCluster, ExternalServer, way_back_statements
from kingbus_node.dbserver.session_defaults import differing_session_defaults, read_session_defaults
from kingbus_node.failover.end_of_writes import why_still_writing
from kingbus_node.failover.external_watch import first_external, poll_external
from kingbus_node.failover.lost_region import (
    discard_advice,
    errant_in_log,
    has_taken_over,
    restart_gtids,
    still_applying,
    with_unrewound,
)
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.protection import OTHER_CLUSTERS_SOURCE, against_options, rebuild_command
from kingbus_node.failover.standby import (
    HAND_OVER_THERE,
    TAKE_OVER_THERE,
    choose_target,
    describe_unreachable,
    lag_obstacles,
    read_only_statement,
    refuses_all_writes,
    standby_status,
    starting_events,
    takeover_warnings,
)
from kingbus_node.failover.steps import TAKEOVER_STAGES
from kingbus_node.failover.topology import Topology
from kingbus_node.ingest.switch import SourceSwitcher, as_rejection
from kingbus_node.store.cluster_role import Role, has_own_source_in_log
from kingbus_node.store.metadata import Promotion
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling, wait_until

logger = logging.getLogger(__name__)

_PAGE: Final = "docs/tasks/move-a-database.md"
_WAY_BACK_USER: Final = "way_back"
_RETRY_AFTER: Final = 5.0
"""Seconds between two attempts of ``source.standby.take_over``, each of which pauses the reader for a moment."""
_APPLY_TIMEOUT: Final = 10.0
_POLL_INTERVAL: Final = 0.05
_EXTERNAL_POLL_INTERVAL: Final = 0.5

RunPromotion = Callable[[Promotion], PromotionResult]
"""Requests a promotion, or joins the running one if that has its number, and waits for the result."""


class RoleChanges:
    """The commands are thread-safe, and raise CommandRejected. One thread calls `take_over_if_requested`."""

    def __init__(
        self,
        topology: Topology,
        switcher: SourceSwitcher,
        run_promotion: RunPromotion,
        request_promotion: Callable[[LeaderTerm, Promotion, str], object],
    ) -> None:
        self._topology = topology
        self._switcher = switcher
        self._run_promotion = run_promotion
        self._request_promotion = request_promotion
        self._retry_at = 0.0

    def take_over(
        self, to: str | None, *, accept_loss: bool, application_stopped: bool, dry_run: bool
    ) -> TakeoverResult:
        """Promote a server of a standby. A repeated command joins or reports the earlier takeover."""
        seen = self._topology.observe_for_promotion()
        running = seen.metadata.promotion
        takeover = seen.metadata.takeover
        is_unfinished = running is not None and running.is_takeover
        if not seen.is_standby and not (is_unfinished and not dry_run):
            if takeover is None:
                raise CommandRejected("this cluster is no standby", advice=f"See {_PAGE}")
            return TakeoverResult(takeover.former, takeover.to, log_end=takeover.log_end, already_done=True)
        wanted = None if to is None else self._topology.resolve(to)
        if dry_run:
            return self._dry_run(seen, wanted, accept_loss=accept_loss, application_stopped=application_stopped)
        # With --accept-loss, a new request replaces one that waits in vain.
        if running is None or (seen.is_standby and accept_loss and not running.accept_loss):
            target = choose_target(seen, wanted, accept_loss=accept_loss)
            running = Promotion(
                0, str(target), str(seen.source), accept_loss, is_takeover=True, application_stopped=application_stopped
            )
        found = seen.external.found
        target = Address.parse(running.to)
        events = starting_events(seen, target)
        warnings = [*takeover_warnings(seen, target)]
        result = self._run_promotion(running)
        seen = self._topology.observe()
        if found is not None:  # only now, because the application was waiting
            warnings += self._differing_defaults(target)
        takeover = seen.metadata.takeover
        if takeover is None:
            raise CommandRejected("the cluster has handed over again", advice=Message("See ", suggest("status")))
        return TakeoverResult(
            takeover.former,
            takeover.to,
            result.steps,
            warnings=[*result.warnings, *warnings],
            events=events,
            log_end=takeover.log_end,
            next_steps=[*_next_steps(seen, takeover, found)],
        )

    def _dry_run(
        self, seen: Observation, wanted: Address | None, *, accept_loss: bool, application_stopped: bool
    ) -> TakeoverResult:
        obstacles: list[Text] = []
        steps: list[Step] = []
        target = None
        try:
            target = choose_target(seen, wanted, accept_loss=accept_loss)
            obstacles += [] if accept_loss else lag_obstacles(seen, target)
            steps = [stage.step(seen.source, target) for stage in TAKEOVER_STAGES]
        except CommandRejected as error:
            obstacles.append(Message(error))
        warnings = [*takeover_warnings(seen, target)]
        try:
            with first_external(self._topology) as connection:
                found = poll_external(connection)
                if why := why_still_writing(seen, connection, found, application_stopped):
                    obstacles.append(why)
            if isinstance(found, ExternalServer) and found.is_read_only and not found.refuses_administrators:
                warnings.append(f"administrators can still write on {seen.source}, and so can their scheduled events")
            warnings += [] if target is None else self._differing_defaults(target)
        except ServerError as error:
            if accept_loss:
                warnings.append(f"{seen.source} cannot be reached, so its commits after the log's end would be lost")
            else:
                obstacles.append(describe_unreachable(seen, error))
        return TakeoverResult(
            str(seen.source),
            None if target is None else str(target),
            steps,
            obstacles,
            warnings,
            starting_events(seen, target),
            str(seen.state.executed or ""),
        )

    def _differing_defaults(self, target: Address) -> list[Text]:
        """Return a warning if an application's statements would behave differently on `target`."""
        try:
            with first_external(self._topology) as connection, self._topology.connect(target) as server:
                old, new = read_session_defaults(connection), read_session_defaults(server.queries)
        except ServerError as error:
            return [f"could not compare the settings of {target} with the old source's: {error}"]
        changes = [f"{name} ({old[name]!r} there)" for name in differing_session_defaults(old, new)]
        if not changes:
            return []
        return [
            f"applications will behave differently, as {target} differs from the old source in {', '.join(changes)}"
        ]

    def _ask_external(self) -> External:
        with first_external(self._topology) as connection:
            return poll_external(connection)

    def take_over_if_requested(self, leader_term: LeaderTerm) -> None:
        """Request the takeover that ``source.standby.take_over`` asks for, once nothing prevents it."""
        seen = self._topology.observe()
        if not seen.config.source.standby.take_over or runtime.monotonic() < self._retry_at:
            return
        standby = standby_status(seen)
        if not standby.ready or standby.waiting_for or standby.next_source is None:
            return
        self._retry_at = runtime.monotonic() + _RETRY_AFTER
        logger.warning("%s takes no writes, and source.standby.take_over is set: taking over", seen.source)
        promotion = Promotion(0, standby.next_source, standby.source, is_takeover=True)
        self._request_promotion(leader_term, promotion, "source.standby.take_over")

    def hand_over(self, leader_term: LeaderTerm, *, dry_run: bool, accept_loss: bool) -> HandOverResult:
        """Fence the source, and make the cluster a standby of ``source.standby``. A repeated command does no harm.

        `accept_loss`: give up the transactions that the other cluster has taken over without. See `lost_region`.
        """
        seen = self._topology.observe_for_promotion()
        result, found = self._handed_over(seen) if seen.is_standby else self._fence(seen, accept_loss, dry_run)
        if found is None or not (errant := errant_in_log(self._topology.observe(), found)):
            return result
        result = replace(result, errant_gtids=errant, already_done=False)
        if not accept_loss:
            lacks = f"the cluster at {result.to} has taken over without the errant transactions. "
            return replace(result, obstacles=[Message(lacks, discard_advice())])
        if dry_run:
            return replace(result, warnings=[*result.warnings, "the log would be reset, and every server rewound"])
        return self._discard(leader_term, result)

    def _handed_over(self, seen: Observation) -> tuple[HandOverResult, External | None]:
        """Return the result for a cluster that is a standby, and its source if that has yet to continue the log."""
        last = seen.metadata.last_promotion
        former = "" if last is None else last.former
        result = HandOverResult(former, str(seen.source), str(seen.state.executed or ""), already_done=True)
        if not has_own_source_in_log(seen.metadata):
            return replace(result, next_steps=[*_rewind_steps(seen)]), None
        try:
            return result, self._ask_external()
        except ServerError as error:
            raise CommandRejected(f"the source is fenced, but {seen.source} cannot be asked", cause=error) from error

    def _fence(self, seen: Observation, accept_loss: bool, dry_run: bool) -> tuple[HandOverResult, External]:
        """Run the promotion that makes the cluster a standby. Also return the state of its new source."""
        standby = seen.config.source.standby
        if not standby.endpoints:
            raise CommandRejected("source.standby does not name the cluster to hand over to", advice=f"See {_PAGE}")
        if standby.take_over:
            raise CommandRejected(
                "source.standby.take_over is set, so this cluster would take over again", advice="Remove it first"
            )
        seen.require_gtids()
        running = seen.metadata.promotion
        if running is not None and not running.is_hand_over:
            raise CommandRejected("a promotion is in progress: try again when it has finished")
        to = standby.endpoints[0]
        try:
            found = self._ask_external()
        except ServerError as error:
            advice = "Nothing was changed. Check source.standby"
            raise CommandRejected(f"cannot hand over to {to}", cause=error, advice=advice) from error
        warnings = [*_check_successor(self._topology.observe(), to, found)]
        if isinstance(found, ExternalServer):
            self._refuse_lagging(to)
            warnings += self._events_to_enable(seen.source, to)
        # Commits that miss the log can no longer reach a cluster that has taken over, so they must not delay the fence.
        is_late = has_taken_over(seen, found)
        if is_late and not accept_loss:
            _refuse_wrong_direction(seen, to, found)
        if not dry_run:
            request = Promotion(0, str(to), str(seen.source), accept_loss=is_late, is_hand_over=True)
            warnings = [*self._run_promotion(running or request).warnings, *warnings]
        return HandOverResult(str(seen.source), str(to), str(self._topology.state.executed or ""), warnings), found

    def _refuse_lagging(self, to: Address) -> None:
        """Raise CommandRejected unless a plain server applies the log. Nothing checks that before it is opened."""
        executed = self._topology.state.executed
        missing = ""
        for _ in polling(_APPLY_TIMEOUT, _EXTERNAL_POLL_INTERVAL):
            if not (missing := str(compare(self._ask_external().gtids, executed).unapplied())):
                return
        advice = "Let it catch up, or see why its replication has stopped. Nothing was changed"
        raise CommandRejected(f"{to} is too far behind for a hand-over", cause=f"it lacks {missing}", advice=advice)

    def _events_to_enable(self, source: Address, to: Address) -> list[Text]:
        """Return the advice for the source's scheduled events, which replication has disabled on a plain server."""
        with self._topology.connect(source) as server:
            events = list_events(server.queries, "STATUS = 'ENABLED'")
        statements = " ".join(f"ALTER DEFINER = {event.definer} EVENT {event.name} ENABLE;" for event in events)
        return [f"once {to} is writable, start the scheduled events there: {statements}"] if events else []

    def _discard(self, leader_term: LeaderTerm, result: HandOverResult) -> HandOverResult:
        """Reset the log, so that it continues from the last transactions that the other cluster has too."""
        topology = self._topology
        wait_until(lambda: not still_applying(topology.observe()), _APPLY_TIMEOUT, _POLL_INTERVAL)
        with as_rejection(), self._switcher.lock.hold("the log is being reset"), self._switcher.paused(leader_term):
            found = self._ask_external()
            seen = topology.observe()
            if not seen.is_standby or seen.metadata.promotion is not None or not errant_in_log(seen, found):
                raise CommandRejected("a cluster has just changed its role", advice=Message("See ", suggest("status")))
            if behind := still_applying(seen):
                raise CommandRejected(
                    f"the source is fenced, but {list_some(list(map(str, behind)))} has not applied the whole log",
                    advice="Let it catch up, or stop its replication there. Then run this command again",
                )
            is_continuous = self._switcher.reset_after(leader_term, restart_gtids(seen, found), with_unrewound(seen))
        seen = topology.observe()
        steps = [*(_rewind_steps(seen) if is_continuous else _rebuild_steps(seen))]
        steps.append("Reload the other replicas and CDC tools that are now refused, and take a new backup.")
        return replace(result, log_end=str(seen.state.executed or ""), next_steps=steps)


def _refuse_wrong_direction(seen: Observation, to: Address, found: External) -> None:
    """Raise CommandRejected if both clusters take writes, and this one has taken over from the other."""
    takeover = seen.metadata.takeover
    if isinstance(found, ExternalCluster) and takeover is not None and takeover.time > found.role.took_over_at:
        raise CommandRejected(
            f"this cluster has taken over from the one at {to}, which still takes writes",
            advice="Run this command in that cluster. To give up this one's transactions instead, add --accept-loss",
        )


def _rewind_steps(seen: Observation) -> Iterator[Text]:
    """Yield how to get the discarded transactions off the servers."""
    servers = [one for one in seen.config.source.servers if str(one) in seen.metadata.unrewound.servers]
    if not servers:
        return
    if seen.config.source.failover.rejoin == "rewind":
        yield Message("Kingbus now saves and undoes them on each server. ", suggest("status"), " says what is left.")
        return
    for server in servers:
        command = suggest("source rejoin", server, "--rewind", *against_options(seen.state))
        yield Message("Run ", command)
    yield OTHER_CLUSTERS_SOURCE


def _rebuild_steps(seen: Observation) -> Iterator[Text]:
    yield f"The cluster at {seen.source} has purged binlogs that the servers need, so they cannot be rewound."
    for server in seen.config.source.servers:
        yield Message("Run ", rebuild_command(server, seen.state))
    yield OTHER_CLUSTERS_SOURCE


def _check_successor(seen: Observation, to: Address, found: External) -> Iterator[Text]:
    """Raise CommandRejected unless `found` can go on from this cluster's log. Yield what remains to be done there."""
    is_same_flavor = found.gtids.executed.flavor is seen.state.flavor
    if not is_same_flavor or (seen.state.executed and not compare(found.gtids, seen.state).shares_history()):
        raise CommandRejected(f"{to} has none of this cluster's transactions", advice="Check source.standby.endpoints")
    if isinstance(found, ExternalServer):
        if not found.is_replica:
            raise CommandRejected(f"{to} is not replicating", advice=f"Make it a replica of this cluster: see {_PAGE}")
        if errant := seen.errant_among(found.gtids):
            yield f"{to} has transactions that this cluster lacks, and its servers will get them: {errant}"
        yield f"no server takes writes until you have let {to} catch up, reset its replication, and made it writable"
    elif found.role.role is Role.STANDBY and seen.metadata.cluster_uuid in found.chain:
        yield f"no server takes writes until you run {TAKE_OVER_THERE} in the cluster at {to}"
    elif found.role.role is not Role.PRIMARY or seen.metadata.cluster_uuid in found.chain:
        raise CommandRejected(f"the cluster at {to} is not a standby of this one", advice=f"See {_PAGE}")


def _next_steps(seen: Observation, takeover: Takeover, found: External | None) -> Iterator[Text]:
    """Yield how to keep the old source from taking writes, and how to prepare the way back."""
    former = takeover.former
    is_cluster = takeover.from_cluster
    if not takeover.confirmed:
        yield f"The log ends at {takeover.log_end or 'its start'}. Whatever {former} has committed after that is lost."
        yield (
            "The old site does not know of this takeover, and comes back writable. Before its network returns, stop "
            "the applications there, and close its database port to them."
        )
        if is_cluster:
            yield f"As soon as you reach it, run {HAND_OVER_THERE} in its cluster."
            return
    elif is_cluster:
        return
    if not isinstance(found, ExternalServer) or not refuses_all_writes(seen, found):
        yield f"Keep {former} from taking writes: run {read_only_statement(seen)} there."
    yield f"Make {former} read-only in its own configuration too, or a restart opens it again."
    yield Message(
        f"To be able to go back, make {former} a replica of this cluster. Create a user with ",
        suggest("users add", _WAY_BACK_USER),
        f", and run there, with that user's password: {_replication_statements(seen)}",
    )


def _replication_statements(seen: Observation) -> str:
    node = next((at for at, is_up in sorted(seen.nodes.items(), key=str) if is_up), Address("NODE", 3306))
    dialect = Dialect.of(seen.metadata.source.version)
    return way_back_statements(dialect, node, _WAY_BACK_USER, tls=seen.config.serve.tls.cert is not None)
