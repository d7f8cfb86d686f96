"""The hand-over, which fences the cluster's source and makes the cluster a standby.

`promotion` has the steps. `lost_region` has the rules for a successor that has already taken over.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from kingbus_node.api.standby import HandOverResult
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.events import list_events
from kingbus_node.dbserver.external_source import External, ExternalCluster, ExternalServer
from kingbus_node.dbserver.external_writers import Replication
from kingbus_node.failover.external.external_watch import ask_external
from kingbus_node.failover.external.lost_region import (
    discard_advice,
    errant_in_log,
    has_taken_over,
    restart_gtids,
    still_applying,
    with_unrewound,
)
from kingbus_node.failover.external.next_steps import MOVE_PAGE, rebuild_steps, rewind_steps
from kingbus_node.failover.external.standby import (
    TAKE_OVER_THERE,
)
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.switching.promotion import RunPromotion
from kingbus_node.failover.switching.steps import HAND_OVER_STAGES
from kingbus_node.failover.topology import Topology
from kingbus_node.ingest.switch import SourceSwitcher, as_rejection
from kingbus_node.store.cluster_role import Role, has_own_source_in_log
from kingbus_node.store.metadata import Promotion
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling, wait_until

_APPLY_TIMEOUT: Final = 10.0
_READY_TIMEOUT: Final = 3.0  # the other cluster's log tells that somewhat later than its status
_POLL_INTERVAL: Final = 0.05
_EXTERNAL_POLL_INTERVAL: Final = 0.5


class HandOverCommand:
    """Thread-safe. Raises CommandRejected."""

    def __init__(self, topology: Topology, switcher: SourceSwitcher, run_promotion: RunPromotion) -> None:
        self._topology = topology
        self._switcher = switcher
        self._run_promotion = run_promotion

    def run(self, leader_term: LeaderTerm, *, dry_run: bool, accept_loss: bool) -> HandOverResult:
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
            warnings = self._repeat_advice(seen, former, seen.external.found)
            return replace(result, warnings=warnings, next_steps=[*rewind_steps(seen)]), None
        try:
            found = ask_external(self._topology)
        except ServerError as error:
            raise CommandRejected(f"the source is fenced, but {seen.source} cannot be asked", cause=error) from error
        return replace(result, warnings=self._repeat_advice(seen, former, found)), found

    def _repeat_advice(self, seen: Observation, former: str, found: External | None) -> list[Text]:
        """Return the steps that are left of the hand-over by the source `former`, if there was one."""
        if found is None or not former:
            return []
        steps = [*_remaining_steps(seen, seen.source, found)]
        if isinstance(found, ExternalServer):
            try:
                steps += self._events_to_enable(Address.parse(former), seen.source)
            except ServerError as error:
                steps.append(f"cannot ask {former} which scheduled events to start on {seen.source}: {error}")
        return steps

    def _fence(self, seen: Observation, accept_loss: bool, dry_run: bool) -> tuple[HandOverResult, External]:
        """Run the promotion that makes the cluster a standby. Also return the state of its new source."""
        standby = seen.config.source.standby
        if not standby.endpoints:
            raise CommandRejected(
                "source.standby does not name the cluster to hand over to",
                advice="See docs/tasks/replicate-to-another-region.md#2-prepare-the-way-back",
            )
        if standby.take_over:
            raise CommandRejected(
                "source.standby.take_over is set, so this cluster would take over again",
                advice="Remove it first. On Kubernetes, its name is standby.takeOver",
            )
        seen.require_gtids()
        running = seen.metadata.promotion
        if running is not None and not running.is_hand_over:
            raise CommandRejected("a promotion is in progress: try again when it has finished")
        to = standby.endpoints[0]
        found = self._ask_successor(to)
        _check_successor(self._topology.observe(), to, found)
        warnings = [*_remaining_steps(self._topology.observe(), to, found)]
        if isinstance(found, ExternalServer):
            self._refuse_lagging(to)
            try:
                warnings += self._events_to_enable(seen.source, to)
            except ServerError as error:
                advice = "Nothing was changed. Bring it back or promote a candidate, and try again"
                summary = f"the source {seen.source} cannot be asked"
                raise CommandRejected(summary, cause=error, advice=advice) from error
        elif found.role.role is Role.STANDBY:
            self._refuse_unready(to)
        # Commits that miss the log can no longer reach a cluster that has taken over, so they must not delay the fence.
        is_late = has_taken_over(seen, found)
        if is_late and not accept_loss:
            _refuse_wrong_direction(seen, to, found)
        steps = [stage.step(seen.source, to) for stage in HAND_OVER_STAGES]
        if not dry_run:
            request = Promotion(0, str(to), str(seen.source), accept_loss=is_late, is_hand_over=True)
            done = self._run_promotion(running or request)
            steps, warnings = [*done.steps], [*done.warnings, *warnings]
        log_end = str(self._topology.state.executed or "")
        return HandOverResult(str(seen.source), str(to), log_end, warnings, steps=steps), found

    def _ask_successor(self, to: Address) -> External:
        try:
            return ask_external(self._topology)
        except ServerError as error:
            advice = "Nothing was changed. Check source.standby"
            raise CommandRejected(f"cannot hand over to {to}", cause=error, advice=advice) from error

    def _refuse_lagging(self, to: Address) -> None:
        """Raise CommandRejected unless a plain server applies the log. Nothing checks that before it is opened."""
        executed = self._topology.state.executed
        missing = ""
        for _ in polling(_APPLY_TIMEOUT, _EXTERNAL_POLL_INTERVAL):
            if not (missing := str(compare(self._ask_successor(to).gtids, executed).unapplied())):
                return
        advice = "Let it catch up, or see why its replication has stopped. Nothing was changed"
        raise CommandRejected(f"{to} is too far behind for a hand-over", cause=f"it lacks {missing}", advice=advice)

    def _refuse_unready(self, to: Address) -> None:
        """Raise CommandRejected unless the other cluster could take over, so that writes do not stop in vain."""

        def is_ready() -> bool:
            found = self._ask_successor(to)
            return isinstance(found, ExternalCluster) and found.role.is_ready

        if not wait_until(is_ready, _READY_TIMEOUT, _EXTERNAL_POLL_INTERVAL):
            advice = "`source take-over --dry-run` in that cluster says why. Nothing was changed"
            raise CommandRejected(f"the cluster at {to} is not ready to take over", advice=advice)

    def _events_to_enable(self, source: Address, to: Address) -> list[Text]:
        """Return the advice for the source's scheduled events, which replication has disabled on a plain server.
        Raises ServerError.
        """
        with self._topology.connect(source) as server:
            events = list_events(server.queries, "STATUS = 'ENABLED'")
        statements = " ".join(f"ALTER DEFINER = {event.definer} EVENT {event.name} ENABLE;" for event in events)
        return [f"once {to} is writable, start the scheduled events there: {statements}"] if events else []

    def _discard(self, leader_term: LeaderTerm, result: HandOverResult) -> HandOverResult:
        """Reset the log, so that it continues from the last transactions that the other cluster has too."""
        topology = self._topology
        wait_until(lambda: not still_applying(topology.observe()), _APPLY_TIMEOUT, _POLL_INTERVAL)
        with as_rejection(), self._switcher.lock.hold("the log is being reset"), self._switcher.paused(leader_term):
            found = ask_external(self._topology)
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
        steps = [*(rewind_steps(seen) if is_continuous else rebuild_steps(seen))]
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


def _check_successor(seen: Observation, to: Address, found: External) -> None:
    """Raise CommandRejected unless `found` can go on from this cluster's log."""
    is_same_flavor = found.gtids.executed.flavor is seen.state.flavor
    if not is_same_flavor or (seen.state.executed and not compare(found.gtids, seen.state).shares_history()):
        raise CommandRejected(f"{to} has none of this cluster's transactions", advice="Check source.standby.endpoints")
    if isinstance(found, ExternalServer):
        if not found.replication.is_running:
            raise CommandRejected(
                f"{to} is not replicating", advice=f"Make it a replica of this cluster: see {MOVE_PAGE}"
            )
    elif found.role.role is not (Role.STANDBY if seen.metadata.cluster_uuid in found.chain else Role.PRIMARY):
        raise CommandRejected(f"the cluster at {to} is not a standby of this one", advice=f"See {MOVE_PAGE}")


def _remaining_steps(seen: Observation, to: Address, found: External) -> Iterator[Text]:
    """Yield what the user has to do at the successor."""
    if isinstance(found, ExternalCluster):
        if found.role.role is Role.STANDBY:
            yield f"no server takes writes until you run {TAKE_OVER_THERE} in the cluster at {to}"
    elif found.replication is not Replication.NONE:
        if errant := seen.errant_among(found.gtids):
            yield f"{to} has transactions that this cluster lacks, and its servers will get them: {errant}"
        yield f"no server takes writes until you have let {to} catch up, reset its replication, and made it writable"
