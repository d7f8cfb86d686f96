"""Switchover and failover: replaces the source without losing a commit that a client saw succeed.

The rules:

1. The cluster metadata names the only server that is acknowledged (`source.settings`). It names a new one only after
   that server has applied the whole log. From then on, waiting commits on the old source never return.
2. Only the leader makes a server writable, and only after the metadata names it and its commits wait for this cluster.
   Statements from a paused former leader miss their deadline (`ManagedServer.execute`). A new leader waits until all
   such deadlines have passed before it changes any access mode. Until then it only polls, and repoints candidates.
3. The goal is stored in the metadata key ``promotion``, and the remaining work is derived from the servers' state.
   Every step is idempotent, so any leader can resume or restart a promotion.
4. Servers start fenced. A server with transactions that are not in the log stays fenced; no client saw them commit.
5. `Metadata.protected` names the source while no client can have seen a commit succeed that is not in the log. A new
   source is added before it becomes writable, and is removed as soon as the condition stops holding.
6. Each decision is a pure function of one `Observation`. A server is polled again before its clients are shut out.
7. Once the source has left its address, applications are routed there only after a poll has identified it again.
8. A server is promoted only on proof that it has the source's rows, and behaves as the source does (`proof`).
   A source that may have lost rows in a crash stays fenced until it is replaced.
9. A standby changes only its own servers, and promotes one only in a takeover that the user has requested (`standby`).
"""

import contextlib
import logging
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from kingbus_node.api.failover import DrainResult, Primary, PromotionResult, Protection, RejoinCheck
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.leader_thread import LeaderThread
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.loader import ConfigError
from kingbus_node.dbserver.errors import DeadlineMissedError, ServerError
from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.facts.drain import undrain_advice
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.failover.choice import ONLY_MANUAL, only_by_name, promote_command
from kingbus_node.failover.decisions import requested_target
from kingbus_node.failover.detection.automatic import AutomaticFailover
from kingbus_node.failover.detection.host_watch import HostWatch
from kingbus_node.failover.detection.outage_watch import OutageWatch
from kingbus_node.failover.detection.shutdown_witnesses import ShutdownWitnesses
from kingbus_node.failover.detection.source_watch import SourceWatch
from kingbus_node.failover.drain import Drainer
from kingbus_node.failover.drift.doubts import DoubtRecorder, after_rejoin, without_lossy_boot
from kingbus_node.failover.drift.parallel_guard import end_unsafe_parallel_apply
from kingbus_node.failover.external.external_watch import ExternalWatch
from kingbus_node.failover.external.standby import standby_status
from kingbus_node.failover.faults import source_fault
from kingbus_node.failover.history import last_promotion, settle_failover, with_requester
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.outlook import (
    Outlook,
    next_failover,
    protection,
    reported_candidates,
    server_health,
    warnings,
)
from kingbus_node.failover.polling.connections import Connections
from kingbus_node.failover.purge import BinlogPurger
from kingbus_node.failover.reads.read_router import routing_reads
from kingbus_node.failover.reads.stale_readers import ending_stale_readers
from kingbus_node.failover.reconciler import TopologyReconciler
from kingbus_node.failover.sites.leader_mover import LeaderMover
from kingbus_node.failover.state import is_primary
from kingbus_node.failover.switching.dry_run import planned_steps
from kingbus_node.failover.switching.hand_over import HandOverCommand
from kingbus_node.failover.switching.promotion import (
    Progress,
    PromotionRunner,
    blocked_message,
    describe_accepted_doubt,
)
from kingbus_node.failover.switching.rejoin import check_rejoin, refuse_source, rejoin_server
from kingbus_node.failover.switching.same_behaviour import check_behaviour, record_source_behaviour
from kingbus_node.failover.switching.takeover import RequestedTakeover, TakeoverCommand
from kingbus_node.failover.topology import Topology
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.ingest.switch import SourceSwitcher, as_rejection
from kingbus_node.raft.errors import ConsensusError, NotLeaderError, OutcomeUnknownError
from kingbus_node.source.settings import first_endpoint
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Changes, Metadata, Promotion, ReadRoute
from kingbus_node.util import audit, runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger(__name__)

_ROUND_INTERVAL: Final = 0.25
_EARLY_ROUND_INTERVAL: Final = 0.05
_COMMAND_TIMEOUT: Final = 150.0
"""Seconds that a request waits for a promotion to finish. The promotion continues afterwards."""
_RETRY_WINDOW: Final = 600.0
"""Seconds after a promotion in which a command that names no server counts as a retry of it."""


class FailoverController:
    """Failover and its commands. Thread-safe. The next leader finishes an open promotion.

    The caller runs `thread` and `source_watch`.
    """

    def __init__(
        self,
        live: LiveConfig,
        log: Log,
        cluster: Cluster,
        ingest: IngestManager,
        switcher: SourceSwitcher,
        filtered_users: Callable[[], Collection[str]],
        stale_logins: Callable[[], dict[str, str]],
        connections: Connections | None = None,
    ) -> None:
        self._cluster = cluster
        self._ingest = ingest
        self._switcher = switcher
        self.topology = Topology(live, log, cluster, ingest, filtered_users, stale_logins, connections or Connections())
        self._runner = PromotionRunner(self.topology, ingest, switcher, ShutdownWitnesses(self.topology, cluster))
        self._reconciler = TopologyReconciler(self.topology, ingest, self._runner)
        self.doubts = DoubtRecorder(self.topology, ingest)
        self._automatic = AutomaticFailover(self.topology, self._request_failover)
        self._watch = OutageWatch(self.topology, cluster, ingest, self._wake)
        self.source_watch = SourceWatch(self.topology, cluster)
        self._host_watch = HostWatch(self.topology, cluster, self.source_watch, self._wake)
        self._mover = LeaderMover(self.topology, cluster, ingest, switcher.lock)
        self._purger = BinlogPurger(self.topology)
        self._drainer = Drainer(self.topology, switcher, self._request_for_drain)
        self._external_watch = ExternalWatch(self.topology)
        self.takeover = TakeoverCommand(self.topology, cluster.leader_term, self._run_to_end)
        self._requested_takeover = RequestedTakeover(self.topology, self._request_promotion)
        self.hand_over = HandOverCommand(self.topology, switcher, self._run_to_end)
        self._drain_requesters: dict[str, str | None] = {}  # by server, while the command waits
        self.thread = LeaderThread("failover", self._lead)
        self._changed = self.thread.changed
        self._woken = False
        self._progress_by_id: dict[int, Progress] = {}
        self._errors: list[Text] = []  # of the last round
        live.subscribe(lambda _config: self._wake())

    # Commands. They run on the leader; elsewhere they raise NotLeaderError.

    def view(self) -> Primary:
        seen = self.topology.observe().for_status()
        source = seen.source
        promotion = seen.metadata.promotion
        step = None if promotion is None else self._progress(promotion.number).activity or "starting"
        status = seen.status(source)
        is_named = is_primary(seen.config, seen.metadata, str(source))
        is_open = is_named and (status is None or status.access.mode is AccessMode.READ_WRITE)
        return Primary(
            server=str(source),
            open=None if seen.poll(source).failed else is_open,
            protected=self._protection(seen),
            candidates=[*reported_candidates(seen)],
            promotion=None if promotion is None else f"promoting {promotion.to} to replace {promotion.former}: {step}",
            warnings=list(warnings(seen)),
            managed=seen.is_managed,
            last_promotion=last_promotion(seen.metadata),
            is_standby=seen.is_standby,
        )

    def outlook(self) -> Outlook:
        seen = self.topology.observe().for_status()
        obstacles = self._purger.obstacles
        servers = [replace(one, purge_obstacle=obstacles.get(one.server, "")) for one in server_health(seen)]
        standby = standby_status(seen) if seen.is_standby else None
        return Outlook(self._protection(seen), servers, next_failover(seen, self._automatic.refusal), standby)

    def _protection(self, seen: Observation) -> Protection:
        # Without failover, a lone source is polled only so that applications are routed to it.
        is_reported = seen.is_managed or (self.topology.is_polled and len(seen.config.source.servers) > 1)
        return protection(seen, self._errors) if is_reported and not seen.is_standby else Protection("off")

    def promote(self, to: str | None, *, accept_loss: bool) -> PromotionResult:
        """Promote a server and wait for the result. A repeated command joins or reports the earlier promotion."""
        leader_term = self._cluster.leader_term()
        seen = self.topology.observe_for_command()
        _refuse_in_standby(seen)
        if accept_loss and self._names_doubted_source(seen, to):
            # The candidates may have rows that it has lost, so they are compared again.
            self.topology.record(leader_term, lambda old: without_lossy_boot(old, seen.source) | Metadata.proofs.to({}))
            return _kept_source(seen.source)
        promotion = self._find_running(seen, to, accept_loss=accept_loss)
        if promotion is None:
            if (finished := self._find_finished(seen, to)) is not None:
                return finished
            target = self._choose_candidate(seen, to, accept_loss=accept_loss)
            former = seen.source
            warning = seen.possible_loss()
            if warning is not None and not accept_loss:
                raise CommandRejected(warning, advice=f"To promote {target} anyway, use --accept-loss")
            promotion = Promotion(0, str(target), str(former), accept_loss)
        return self._run_to_end(promotion)

    def _run_to_end(self, promotion: Promotion) -> PromotionResult:
        """Request a promotion, unless it has its number already, and wait for its result."""
        leader_term = self._cluster.leader_term()
        if not promotion.number:
            promotion = replace(promotion, number=self._request_promotion(leader_term, promotion, audit.requester()))
        progress = self._progress(promotion.number)
        with self._changed:
            self._changed.wait_for(lambda: progress.done or leader_term.ended, _COMMAND_TIMEOUT)
        if progress.error is not None:
            raise progress.error
        if not progress.done:
            try:
                leader_term.check()
            except NotLeaderError as error:  # the request is committed, so the next leader resumes it
                raise OutcomeUnknownError(error.leader) from error
            raise CommandRejected(
                f"the promotion is still running (current step: {progress.activity})",
                Rejection.TIMED_OUT,
                advice=Message("see ", suggest("source primary")),
            )
        return _result(promotion.to, str(progress.old_source or promotion.former), progress)

    def _names_doubted_source(self, seen: Observation, to: str | None) -> bool:
        return to is not None and bool(seen.why_source_doubted()) and self.topology.resolve(to) == seen.source

    def _find_running(self, seen: Observation, to: str | None, *, accept_loss: bool) -> Promotion | None:
        """Return the promotion in progress if it does what this command asks for, and its target still answers."""
        promotion = seen.metadata.promotion
        if promotion is not None and promotion.is_hand_over:
            raise CommandRejected("a hand-over is in progress: try again when it has finished")
        if promotion is None or not seen.is_managed or (accept_loss and not promotion.accept_loss):
            return None
        target = Address.parse(promotion.to)
        if to is not None and self.topology.resolve(to) != target:
            return None
        has_lost_data = seen.why_not_source() or seen.why_source_doubted()
        is_lost = seen.poll(target).failed or (target == seen.source and has_lost_data)
        return None if is_lost else promotion

    def _find_finished(self, seen: Observation, to: str | None) -> PromotionResult | None:
        """Return the last promotion's result if this command repeats it, and its target is still a working source."""
        source = seen.source
        last = seen.metadata.last_promotion
        if last is None or last.to != str(source) or not seen.is_managed:
            return None
        is_retry = (
            abs(runtime.time() - last.time) < _RETRY_WINDOW if to is None else self.topology.resolve(to) == source
        )
        if not is_retry or seen.metadata.promotion is not None or seen.poll(source).failed:
            return None
        if source_fault(seen) is not None or not self._is_writable(source):
            return None
        with self._changed:
            progress = self._progress_by_id.get(last.number, Progress())
        return replace(_result(last.to, last.former, progress), already_done=True)

    def _is_writable(self, source: Address) -> bool:
        """Return whether the source is writable and being read. Polls again: it may have failed since the last poll."""
        try:
            with self.topology.connect(source) as server:
                return server.poll().access.mode is AccessMode.READ_WRITE and self._ingest.status().error is None
        except ServerError:
            return False

    def dry_run(self, to: str | None, *, accept_loss: bool) -> PromotionResult:
        seen = self.topology.observe_for_command()
        _refuse_in_standby(seen)
        if accept_loss and self._names_doubted_source(seen, to):
            return _kept_source(seen.source)
        if (finished := self._find_finished(seen, to)) is not None:
            return finished
        target = self._choose_candidate(seen, to, accept_loss=accept_loss, dry_run=True)
        former = seen.source
        if seen.is_managed:
            self._check_behaviour_now(seen, target)
        steps = planned_steps(self.topology, target, former, seen.reader.lag_seconds)
        notes = [
            seen.possible_loss(),
            describe_accepted_doubt(target) if seen.is_in_doubt(target) else None,
            None if seen.is_managed else _describe_unproved(target),
        ]
        if seen.status(former) is not None:
            with contextlib.suppress(ServerError), self.topology.connect(former) as server:
                notes.append((sessions := server.long_writes()) and blocked_message(former, sessions))
        return PromotionResult(str(target), str(former), steps, warnings=list(filter(None, notes)))

    def _check_behaviour_now(self, seen: Observation, target: Address) -> None:
        """Ask the servers as a switchover would, and change neither. Raises CommandRejected."""
        topology = self.topology
        if not seen.is_source_overdue:
            with contextlib.suppress(ServerError), topology.connect(seen.source) as source:
                record_source_behaviour(topology, self._cluster.leader_term(), source)
        with as_rejection(), topology.connect(target) as server:
            check_behaviour(topology, target, server, dry_run=True)

    def drain(self, name: str, *, undo: bool) -> DrainResult:
        """Drain a server and wait until it can be stopped, or `undo` that. Raises CommandRejected."""
        leader_term = self._cluster.leader_term()
        if not self.topology.is_managed:
            raise CommandRejected("the cluster cannot drain a server: source.failover.mode is off")
        endpoint = self.topology.resolve(name)
        promotions = self.topology.metadata.promotion_count
        notes: list[Text]
        if undo:
            is_open = self._drainer.undo(leader_term, endpoint)
            notes = [] if is_open else [Message(f"{endpoint} is still fenced: ", suggest("status"), " says why")]
            return DrainResult(str(endpoint), "undone", str(self.topology.source()), warnings=notes)
        self._drain_requesters[str(endpoint)] = audit.requester()
        try:
            self._drainer.drain(leader_term, endpoint)
        finally:
            self._drain_requesters.pop(str(endpoint), None)
        seen = self.topology.observe()
        with self._changed:
            last = self._progress_by_id.get(seen.metadata.promotion_count, Progress())
        progress = last if seen.metadata.promotion_count > promotions and last.old_source == endpoint else Progress()
        notes = [*progress.warnings]
        if seen.source == endpoint:
            why = Message("the switchover failed: ", progress.error) if progress.error else "no candidate is ready"
            if only_by_name(seen, seen.promotable()) is not None:
                why = Message(f"{ONLY_MANUAL}. To replace it, run ", promote_command(seen))
            notes.append(
                Message(f"no server takes writes until {endpoint} has restarted or is replaced, because ", why)
            )
        return DrainResult(str(endpoint), "drained", str(seen.source), _paused_seconds(progress), notes)

    def check_rejoin(self, name: str, identity: str, server_id: str) -> RejoinCheck:
        """Return what a rewind or rebuild of a server needs. Raises CommandRejected if there must be none."""
        self._cluster.leader_term()
        self.topology.observe().require_gtids()
        refuse_source(self.topology, name, identity)
        endpoint = self.topology.resolve(name)
        self._refuse_rejoin(endpoint)
        return check_rejoin(self.topology, endpoint, identity, server_id)

    def _refuse_rejoin(self, endpoint: Address) -> None:
        if self.topology.metadata.promotion is not None:  # first: it may be changing the source
            raise CommandRejected("a promotion is in progress: try again when it has finished")
        if endpoint == self.topology.source():
            raise CommandRejected(f"{endpoint} is the source, so it cannot become a replica")
        if (status := self.topology.observe().status(endpoint)) is not None and status.is_drained:
            raise CommandRejected(f"{endpoint} is drained", advice=undrain_advice(endpoint))

    def rejoin(self, name: str, *, provisioning: bool = False) -> None:
        """Make a former source a replica of this cluster: see `rejoin_server`. Raises CommandRejected."""
        leader_term = self._cluster.leader_term()
        self.topology.observe().require_gtids()
        endpoint = self.topology.resolve(name)
        with as_rejection(), self._switcher.lock.hold(f"{endpoint} is being made a replica"):
            self._refuse_rejoin(endpoint)
            try:
                with self.topology.connect_for_changes(endpoint) as server:
                    rejoin_server(self.topology, leader_term, endpoint, server, provisioning=provisioning)
                    identity = read_identity(server.queries).key
            except DeadlineMissedError as error:
                raise CommandRejected(Message(error), Rejection.UNAVAILABLE, advice="try again") from error
            self.topology.record(
                leader_term, lambda old: after_rejoin(old, endpoint, identity, is_rebuilt=provisioning)
            )

    def _choose_candidate(
        self, seen: Observation, to: str | None, *, accept_loss: bool, dry_run: bool = False
    ) -> Address:
        seen.require_gtids()
        if not (seen.is_managed or (dry_run and self.topology.is_polled)):
            raise CommandRejected(
                "cannot promote a server: source.failover.mode is off (docs/tasks/set-up-failover.md)"
            )
        return requested_target(seen, None if to is None else self.topology.resolve(to), accept_loss=accept_loss)

    def _progress(self, number: int) -> Progress:
        with self._changed:
            return self._progress_by_id.setdefault(number, Progress())

    def _request_failover(self, leader_term: LeaderTerm, promotion: Promotion) -> int:
        return self._request_promotion(leader_term, promotion, "automatic failover")

    def _request_for_drain(self, leader_term: LeaderTerm, promotion: Promotion) -> int:
        cause = f"the drain of {promotion.former}"
        requester = self._drain_requesters.get(promotion.former)  # the shutdown hook drains without a command
        return self._request_promotion(leader_term, promotion, f"{requester}, through {cause}" if requester else cause)

    def _request_promotion(self, leader_term: LeaderTerm, promotion: Promotion, requester: str | None) -> int:
        """Commit a promotion request, which supersedes any earlier one, and return its number."""
        number = 0

        def change(metadata: Metadata) -> Changes:
            nonlocal number
            if promotion.is_takeover != metadata.settings.standby:
                raise CommandRejected(
                    "the cluster has just changed its role", advice=Message("see ", suggest("status"))
                )
            number = metadata.promotion_count + 1
            self._progress(number)  # register now: a later request fails only the earlier ones that it finds
            request = Metadata.promotion.to(replace(promotion, number=number)) | Metadata.promotion_count.to(number)
            if promotion.accept_loss:
                request |= Metadata.last_lossy_promotion.to(number)
            return request | with_requester(metadata, number, requester)

        with as_rejection():
            self._ingest.metadata.commit(leader_term, change, "the promotion request")
        self._wake()
        return number

    def _wake(self) -> None:
        with self._changed:
            self._woken = True
            self._changed.notify_all()

    # The thread

    def _lead(self, leader_term: LeaderTerm) -> None:
        with (
            self._purger.running(leader_term),
            self._watch.running(leader_term),
            self._host_watch.running(),
            self._mover.running(leader_term),
            self._external_watch.running(),
        ):
            while not self.thread.is_over(leader_term):
                self._manage(leader_term)

    def _manage(self, leader_term: LeaderTerm) -> None:
        if not self.topology.is_polled:  # without polling, the stored state of the servers would go stale
            while not self.thread.is_over(leader_term) and self._has_stale_metadata():
                self._run_task(self._clear_metadata, leader_term)
                self._sleep(leader_term, _ROUND_INTERVAL)
            self.thread.wait(leader_term, until=lambda: self.topology.is_polled)
            return
        if self.topology.metadata.cluster_uuid:
            with (
                contextlib.suppress(ConfigError),
                self.topology.polling(leader_term, self.source_watch.unreachable_for(self.topology.source())),
                routing_reads(self.topology, leader_term),
                ending_stale_readers(self.topology),
            ):
                self._reconcile(leader_term)
        self._sleep(leader_term, _ROUND_INTERVAL)

    def _has_stale_metadata(self) -> bool:
        return not self.topology.is_polled and bool(self.topology.metadata.difference(self._unmanaged()))

    def _sleep(self, leader_term: LeaderTerm, seconds: float) -> None:
        with self._changed:
            self.thread.wait(leader_term, seconds, lambda: self._woken)
            self._woken = False

    def _reconcile(self, leader_term: LeaderTerm) -> None:
        """Keep the managed servers in their intended state until the term ends or polling is turned off."""
        self._drainer.reset()
        self.doubts.reset()
        self._external_watch.start_if_needed(leader_term)
        self._await_former_deadlines(leader_term)
        if (writable := self.topology.metadata.writable) and writable.closing:
            self.topology.outdate(self.topology.source())  # the last leader may have stopped its writes after that poll
        while not self.thread.is_over(leader_term) and self.topology.begin_round():
            self._external_watch.start_if_needed(leader_term)
            problems = [problem for task in self._tasks() if (problem := self._run_task(task, leader_term))]
            if problems and _without_durations(problems) != _without_durations(self._errors):
                logger.warning("managed servers: %s", Message.join("; ", problems))
            self._errors = problems
            until_due = self._automatic.due_at - runtime.monotonic()
            self._sleep(leader_term, until_due if 0 < until_due < _ROUND_INTERVAL else _ROUND_INTERVAL)
        self._errors = []  # they would be stale when this node leads again
        self._automatic.reset()

    def _await_former_deadlines(self, leader_term: LeaderTerm) -> None:
        """Wait until no statement of a former leader can take effect: see rule 2."""
        start_at = runtime.monotonic() + self.topology.config.raft.election_timeout
        while not self.thread.is_over(leader_term) and runtime.monotonic() < start_at:
            self._run_task(self._reconciler.repoint_for_failover, leader_term)
            self._sleep(leader_term, max(0.0, min(_EARLY_ROUND_INTERVAL, start_at - runtime.monotonic())))

    def _tasks(self) -> Iterator[Callable[[LeaderTerm], None]]:
        yield from (self._settle_failover, self.topology.forget_retired)
        if not self.topology.is_managed:
            yield from (self._clear_metadata, self._reconciler.record_polls, self._reconciler.record_protection)
            return
        yield from (self.doubts.record_signs, self._reconciler.record_polls)
        if self.topology.metadata.awaits_source and self.topology.metadata.promotion is None:
            return  # a server may be replaying the archive, and would be taken for a replica of this cluster
        if self.topology.metadata.promotion is None:
            yield from (self._drainer.rejoin_returned, self._drainer.reconcile)
        if self.topology.metadata.promotion is not None:
            yield self._run_promotion
        else:
            yield from (
                self._reconciler.reconcile_source,
                self._reconciler.reconcile_replicas,
                self._reconciler.record_protection,
            )
        promotion = self.topology.metadata.promotion
        # the new source may fail before it is writable
        is_named = promotion is None or promotion.to == str(self.topology.source())
        if self.topology.is_standby:
            if promotion is None:
                yield self._requested_takeover.check
        elif is_named and self.topology.config.source.failover.mode == "automatic":
            yield self._automatic.check
        if self.topology.metadata.promotion is None:  # last, because it waits for an applier to stop
            yield partial(end_unsafe_parallel_apply, self.topology)

    def _settle_failover(self, leader_term: LeaderTerm) -> None:
        config = self.topology.config
        self.topology.record(leader_term, lambda old: settle_failover(old, str(first_endpoint(config, old))))

    def _clear_metadata(self, leader_term: LeaderTerm) -> None:
        self.topology.record(leader_term, self._unmanaged())

    def _unmanaged(self) -> Changes:
        """Return the change that deletes the metadata about servers that Kingbus does not manage, or does not poll."""
        unprotected = {} if self.topology.is_polled else Metadata.protected.to(())
        routes = Metadata.writable.to(None) | Metadata.read_route.to(ReadRoute())
        unwatched = without_lossy_boot(self.topology.metadata, self.topology.source())
        unwatched |= Metadata.open_statements.to(None) | Metadata.proofs.to(None)
        unwatched |= Metadata.behaviour.to(None) | Metadata.volatile_settings.to(())
        return routes | Metadata.promotion.to(None) | Metadata.drained.to(()) | unprotected | unwatched

    def _run_promotion(self, leader_term: LeaderTerm) -> None:
        promotion = self.topology.metadata.promotion
        if promotion is None:
            return
        with self._changed:
            for number, earlier in self._progress_by_id.items():
                if number < promotion.number and not earlier.done:
                    advice = Message("see ", suggest("source primary"))
                    earlier.error = CommandRejected("a later promotion request has superseded this one", advice=advice)
                    earlier.done = True
            self._changed.notify_all()
        progress = self._progress(promotion.number)
        self._runner.run(leader_term, promotion, progress)
        with self._changed:
            progress.done = True
            self._changed.notify_all()

    @staticmethod
    def _run_task(task: Callable[[LeaderTerm], None], leader_term: LeaderTerm) -> Text | None:
        """Run a task, and return the message of an error that an administrator should see."""
        try:
            task(leader_term)
        except ConsensusError as error:
            logger.debug("skipped reconciling the managed servers: %s", error)
        except (ServerError, CommandRejected) as error:
            return Message(error)
        except Exception:
            logger.exception("unexpected error while reconciling the managed servers")
        return None


def _refuse_in_standby(seen: Observation) -> None:
    if seen.is_standby:
        advice = Message("To make one of its servers the source, run ", suggest("source take-over"))
        raise CommandRejected(f"this cluster is a standby of {seen.source}, which it cannot fence", advice=advice)


def _describe_unproved(target: Address) -> Message:
    verify = suggest("replicas verify", target)
    return Message(f"with failover off, Kingbus does not compare {target}: run ", verify, ", and compare the settings")


def _without_durations(problems: Sequence[Text]) -> list[str]:
    """Return the problems in a form that stays the same while they last."""
    return [re.sub(r" for \d+ s\b", "", str(problem)) for problem in problems]


def _result(target: str, former: str, progress: Progress) -> PromotionResult:
    return PromotionResult(target, former, progress.steps, _paused_seconds(progress), progress.warnings)


def _kept_source(source: Address) -> PromotionResult:
    return PromotionResult(str(source), str(source), [], warnings=[describe_accepted_doubt(source)])


def _paused_seconds(progress: Progress) -> float | None:
    if progress.read_only_at is None or progress.writable_at is None:
        return None
    return round(progress.writable_at - progress.read_only_at, 3)
