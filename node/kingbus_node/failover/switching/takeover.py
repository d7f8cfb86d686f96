"""The takeover by a standby: the command, and the request in ``source.standby.take_over``.

`standby` has the rules, and `promotion` the steps.
"""

import logging
from collections.abc import Callable
from typing import Final

from kingbus_node.api.failover import Step
from kingbus_node.api.standby import TakeoverResult
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.external_source import ExternalServer
from kingbus_node.failover.external.external_watch import first_external, poll_external, record_external_behaviour
from kingbus_node.failover.external.next_steps import MOVE_PAGE, steps_after_takeover
from kingbus_node.failover.external.standby import (
    choose_target,
    describe_unreachable,
    lag_obstacles,
    standby_status,
    starting_events,
    takeover_warnings,
    why_writes_go_on,
)
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.switching.promotion import RequestPromotion, RunPromotion
from kingbus_node.failover.switching.same_behaviour import check_behaviour
from kingbus_node.failover.switching.steps import TAKEOVER_STAGES
from kingbus_node.failover.topology import Topology
from kingbus_node.store.metadata import Promotion
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.problems import Message, Text

logger = logging.getLogger(__name__)

_RETRY_AFTER: Final = 5.0
"""Seconds between two attempts of ``source.standby.take_over``, each of which pauses the reader for a moment."""


class TakeoverCommand:
    """Thread-safe. Raises CommandRejected."""

    def __init__(self, topology: Topology, leader_term: Callable[[], LeaderTerm], run_promotion: RunPromotion) -> None:
        self._topology = topology
        self._leader_term = leader_term
        self._run_promotion = run_promotion

    def run(self, to: str | None, *, accept_loss: bool, application_stopped: bool, dry_run: bool) -> TakeoverResult:
        """Promote a server of a standby. A repeated command joins or reports the earlier takeover."""
        seen = self._topology.observe_for_command()
        running = seen.metadata.promotion
        takeover = seen.metadata.takeover
        is_unfinished = running is not None and running.is_takeover
        if not seen.is_standby and not (is_unfinished and not dry_run):
            if takeover is None:
                raise CommandRejected("this cluster is no standby", advice=f"See {MOVE_PAGE}")
            steps = [*steps_after_takeover(seen, takeover, seen.external.found)]
            return TakeoverResult(
                takeover.former, takeover.to, log_end=takeover.log_end, next_steps=steps, already_done=True
            )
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
        takeover = seen.metadata.takeover
        assert takeover is not None  # the promotion has recorded it, and nothing deletes it
        return TakeoverResult(
            takeover.former,
            takeover.to,
            result.steps,
            warnings=[*result.warnings, *warnings],
            events=events,
            log_end=takeover.log_end,
            next_steps=[*steps_after_takeover(seen, takeover, found)],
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
                found = poll_external(connection, in_takeover=True)
                if why := why_writes_go_on(seen, found, application_stopped=application_stopped):
                    obstacles.append(why)
                record_external_behaviour(self._topology, self._leader_term(), connection, found)
            if isinstance(found, ExternalServer) and found.is_read_only and not found.refuses_administrators:
                warnings.append(f"administrators can still write on {seen.source}, and so can their scheduled events")
        except ServerError as error:
            if accept_loss:
                warnings.append(f"{seen.source} cannot be reached, so its commits after the log's end would be lost")
            else:
                obstacles.append(describe_unreachable(seen, error))
        if target is not None:
            try:
                with self._topology.connect(target) as server:
                    check_behaviour(self._topology, target, server, dry_run=True)
            except (ServerError, CommandRejected) as error:
                obstacles.append(Message(error))
        return TakeoverResult(
            str(seen.source),
            None if target is None else str(target),
            steps,
            obstacles,
            warnings,
            starting_events(seen, target),
            str(seen.state.executed or ""),
        )


class RequestedTakeover:
    """One thread calls `check`."""

    def __init__(self, topology: Topology, request_promotion: RequestPromotion) -> None:
        self._topology = topology
        self._request_promotion = request_promotion
        self._retry_at = 0.0

    def check(self, leader_term: LeaderTerm) -> None:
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
