"""The steps of a switchover (the source is up) or a failover (it is not). `failover.controller` has the rules."""

import contextlib
import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from kingbus_node.api.failover import PromotionResult, Step
from kingbus_node.api.standby import Takeover
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.config.schema import Config
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import Disconnected, QueryError, ServerError, StillStopping
from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.facts.drain import describe_drained, undrain_advice
from kingbus_node.dbserver.managed.base import ER_LOCK_WAIT_TIMEOUT, LOCK_WAIT_TIMEOUT, ManagedServer, ServerDrained
from kingbus_node.dbserver.managed.requirements import FLUSH_AT_COMMIT
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.failover.detection.shutdown_witnesses import ShutdownWitnesses
from kingbus_node.failover.external.end_of_writes import EndOfWrites
from kingbus_node.failover.external.lost_region import without_unrewound
from kingbus_node.failover.faults import Fault, Kind, source_fault
from kingbus_node.failover.history import announce_failover
from kingbus_node.failover.polling.behaviour_watch import BehaviourPoll
from kingbus_node.failover.polling.monitor import unapplied_gtids
from kingbus_node.failover.protection import describe_errant, is_repointing, why_not_replica
from kingbus_node.failover.state import closing_route, event_metadata
from kingbus_node.failover.switching.blocked_applier import BlockedApplier
from kingbus_node.failover.switching.rejoin import rejoin_server
from kingbus_node.failover.switching.repoint import Repointer, mark_repointing
from kingbus_node.failover.switching.same_behaviour import (
    check_behaviour,
    lacks_settings,
    record_source_behaviour,
    restore_settings,
)
from kingbus_node.failover.switching.steps import Stage
from kingbus_node.failover.topology import Topology, with_drained, with_known_source, with_protected
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.ingest.switch import SourceSwitcher, as_rejection
from kingbus_node.source.settings import as_standby
from kingbus_node.source.status import SourceState
from kingbus_node.store.cluster_role import has_own_source_in_log
from kingbus_node.store.metadata import Changes, FinishedPromotion, KnownSource, Metadata, Promotion, Writable
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling, wait_until

logger = logging.getLogger(__name__)

_POLL_INTERVAL: Final = 0.005
_WRITES_POLL_INTERVAL: Final = 0.1
_STOP_POLL_INTERVAL: Final = 0.1
_CATCH_UP_TIMEOUT: Final = 10.0
"""Seconds that the candidate gets to catch up in a switchover, both before and after the source becomes read-only."""
_SEMI_SYNC_TIMEOUT: Final = 30.0
_DRAINED_WRITES_TIMEOUT: Final = 5.0
"""Seconds that long writes get on a drained source before they are killed, as its shutdown would kill them."""

RunPromotion = Callable[[Promotion], PromotionResult]
"""Requests a promotion, or joins the running one if that has its number, and waits for the result."""
RequestPromotion = Callable[[LeaderTerm, Promotion, str], int]
"""Commits a promotion in the name of a requester, and returns its number."""


@dataclass(slots=True)
class Progress:
    old_source: Address | None = None  # the source when the promotion began; an earlier request may have changed it
    steps: list[Step] = field(default_factory=list)
    warnings: list[Text] = field(default_factory=list)
    is_switchover: bool = False
    is_stalled: bool = False  # the old source answers, but cannot commit
    behaviour: BehaviourPoll | None = None  # the candidate's, if the promotion has read it
    read_only_at: float | None = None
    writable_at: float | None = None
    error: CommandRejected | None = None
    done: bool = False
    current_step: str = ""
    waiting: str = ""  # what delays the current step, if that is known

    def wait_for(self, target: Address, waiting: str) -> None:
        if waiting and waiting != self.waiting:
            logger.warning("promotion: waiting for %s: %s", target, waiting)
        self.waiting = waiting

    @property
    def activity(self) -> str:
        return f"{self.current_step}: {self.waiting}" if self.waiting else self.current_step

    @contextlib.contextmanager
    def step(self, stage: Stage, target: Address | str) -> Iterator[None]:
        """Time a step of the promotion of `target`, and list it once it has succeeded."""
        started = runtime.monotonic()
        step = stage.step(self.old_source, target)
        self.current_step = step.text
        self.waiting = ""
        logger.info("promotion: %s", step.text)
        yield
        self.steps.append(replace(step, seconds=round(runtime.monotonic() - started, 3)))


class PromotionRunner:
    """Runs the steps that make a candidate the source. Every method is idempotent, so any leader can repeat it."""

    def __init__(
        self, topology: Topology, ingest: IngestManager, switcher: SourceSwitcher, witnesses: ShutdownWitnesses
    ) -> None:
        self._topology = topology
        self._witnesses = witnesses
        self._ingest = ingest
        self._switcher = switcher

    def run(self, leader_term: LeaderTerm, request: Promotion, progress: Progress) -> None:
        """Run the remaining steps of a promotion. On return it has either succeeded or been refused."""
        target = Address.parse(request.to)
        try:
            with as_rejection():
                if self._topology.source() == target and not request.is_hand_over:
                    self.make_writable(leader_term, target, progress, request)
                elif request.is_takeover != self._topology.is_standby:  # it was made while an earlier one was ending
                    advice = Message("See ", suggest("status"))
                    raise CommandRejected("the cluster has just changed its role", advice=advice)
                elif request.is_hand_over:
                    self._hand_over(leader_term, request, progress)
                else:
                    self._check_current(leader_term, request)
                    self._promote(leader_term, request, target, progress)
        except CommandRejected as error:
            if not request.is_hand_over and self._topology.source() == target and not self._blocks_rejoin():
                raise  # it is already the source, so making it writable will be retried
            logger.error("promotion failed, %s remains the source: %s", self._topology.source(), error)
            self._topology.record(leader_term, {}, finished=request)
            progress.error = error
        else:
            if not (request.is_takeover or request.is_hand_over):
                self._rejoin_old_source(leader_term, target, progress)

    def _hand_over(self, leader_term: LeaderTerm, request: Promotion, progress: Progress) -> None:
        """Stop the source's writes as for a switchover, and then make the cluster a standby in one change of the log.

        The source is listed as drained, so that it rejoins in every ``rejoin`` mode once there is another one.
        """
        topology = self._topology
        source = progress.old_source = topology.source()
        with self._switcher.lock.hold(f"{source} is handing over to {request.to}"):
            if (old := self._connect_old_source(request, source)) is not None:
                with topology.changing(source), old:
                    record_source_behaviour(topology, leader_term, old)  # the other cluster takes it from there
                    self._stop_writes(leader_term, request, source, old, progress)
            elif not (seen := self._witnesses.observe()).is_protected and not request.accept_loss:
                raise CommandRejected(seen.describe_loss(), advice=Message("First run ", suggest("source promote")))
            if not topology.config.source.standby.endpoints:
                raise CommandRejected("source.standby is missing from the leader's configuration")
            with progress.step(Stage.FOLLOW, request.to), self._switcher.paused(leader_term):
                topology.record(leader_term, partial(_as_standby, topology.config, request), finished=request)
            self._ingest.resume()

    def _blocks_rejoin(self) -> bool:
        """Return whether the new source has failed too, and no server can replace it without a rejoin. That must wait
        for the end of the promotion. If the new source returns, `Metadata.next_sources` gets it made writable.
        """
        seen = self._topology.observe()
        if (fault := source_fault(seen)) is None or fault.left > 0 or seen.promotable_unnamed():
            return False
        return any((status := seen.status(at)) and seen.is_detached(status) for at in seen.polls if at != seen.source)

    def _promote(self, leader_term: LeaderTerm, request: Promotion, target: Address, progress: Progress) -> None:
        """Run all steps over one connection to `target`, because applications wait for each login."""
        progress.old_source = self._topology.source()
        fault = source_fault(self._topology.observe())
        progress.is_stalled = fault is not None and fault.kind is Kind.STALLED
        with self._topology.repoint_lock(target):  # an automatic rejoin of it yields now, and no other one begins
            pass
        with self._topology.connect_for_changes(target) as server:
            self._replace_source(leader_term, request, server, progress, fault)
            self._finish(leader_term, target, server, progress, request)

    def _replace_source(
        self,
        leader_term: LeaderTerm,
        request: Promotion,
        server: ManagedServer,
        progress: Progress,
        fault: Fault | None,
    ) -> None:
        """Run the steps up to recording the candidate `server` as the source in the cluster metadata."""
        source = self._topology.source()
        target = Address.parse(request.to)
        with (
            self._switcher.lock.hold(f"{target} is being promoted to replace {source}"),
            self._topology.changing(target),
        ):
            with progress.step(Stage.CHECK, target):
                status = server.poll()
                seen = self._topology.observe()
                if filtered := seen.why_filtered(target, status):
                    raise CommandRejected(Message(f"{target} ", filtered))
                if status.is_drained:
                    raise CommandRejected(f"{target} is drained", advice=undrain_advice(target))
                if status.upstream is not None and not status.upstream.running:  # a previous leader may have stopped it
                    server.disable_semi_sync(self._topology.deadline())
                    if not is_repointing(target, seen.state):  # otherwise its node may hang
                        server.start_replication(self._topology.deadline())
            end_of_writes = None
            if request.is_takeover:
                end_of_writes = self._await_end_of_writes(leader_term, request, progress)
                progress.is_switchover = end_of_writes is not None
                progress.behaviour = check_behaviour(self._topology, target, server)
            else:
                progress.is_switchover = self._try_switchover(leader_term, request, source, server, progress)
                if not progress.is_switchover and lacks_settings(self._topology.observe(), target):
                    # Now, a refusal still changes nothing.
                    progress.behaviour = check_behaviour(self._topology, target, server)
            with self._switcher.paused(leader_term):
                with progress.step(Stage.APPLY, target):
                    failed = source if progress.read_only_at is None else None
                    timeout = _CATCH_UP_TIMEOUT if progress.is_switchover else None
                    self._await_applied(leader_term, request, server, progress, timeout, failed)
                if request.is_takeover:
                    self._announce_takeover(leader_term, request, end_of_writes)
                announced = announce_failover(
                    self._topology.observe(),
                    request,
                    fault,
                    is_switchover=progress.is_switchover,
                    was_reached=progress.read_only_at is not None,
                )
                self._topology.record(leader_term, announced)
                self._switch_to(leader_term, request, server, progress, failed)

    def _await_end_of_writes(
        self, leader_term: LeaderTerm, request: Promotion, progress: Progress
    ) -> EndOfWrites | None:
        """Wait for the last commit of a standby's source. Return None if it is lost, and the user has accepted that."""
        with progress.step(Stage.CONFIRM, request.to):
            end_of_writes = EndOfWrites.find(self._topology, leader_term, request)
        if end_of_writes is None:
            progress.steps.pop()
            return None
        with progress.step(Stage.DRAIN, request.to):
            end_of_writes.await_last_commit()
        return end_of_writes

    def _announce_takeover(
        self, leader_term: LeaderTerm, request: Promotion, end_of_writes: EndOfWrites | None
    ) -> None:
        """Record the takeover, which counts once the switch has ended the standby. Call it while the reader pauses."""
        is_confirmed = end_of_writes is not None and end_of_writes.confirm()
        state = self._topology.state
        from_cluster = bool(state.metadata.source.clusters)
        if has_own_source_in_log(state.metadata):  # nothing was read since the hand-over, so go by the last takeover
            from_cluster = state.metadata.takeover is None or state.metadata.takeover.from_cluster
        log_end = str(state.executed or "")
        takeover = Takeover(int(runtime.time()), request.former, request.to, log_end, is_confirmed, from_cluster)
        self._topology.record(leader_term, Metadata.takeover.to(takeover))

    def _try_switchover(
        self, leader_term: LeaderTerm, request: Promotion, source: Address, server: ManagedServer, progress: Progress
    ) -> bool:
        """Stop writes on the source for a switchover, and wait until the log has them all. `server` is the candidate.
        Return False, for a failover, if the source is unreachable or has transactions that did not reach the log.
        """
        if (old := self._connect_old_source(request, source)) is not None:
            with self._topology.changing(source), old:
                with progress.step(Stage.CATCH_UP, request.to):
                    self._await_applied(leader_term, request, server, progress, _CATCH_UP_TIMEOUT)
                with contextlib.suppress(Disconnected):  # the next step notices that too
                    record_source_behaviour(self._topology, leader_term, old)
                progress.behaviour = check_behaviour(self._topology, Address.parse(request.to), server)
                try:
                    is_complete = self._stop_writes(leader_term, request, source, old, progress)
                except Disconnected as error:
                    logger.info("promotion: %s is unreachable: %s", source, error)
                else:
                    if is_complete and old.dialect.is_mariadb:
                        self._await_applied(leader_term, request, server, progress, _CATCH_UP_TIMEOUT)
                        self._use_up_borrowed_gtid(old, server)
                    return is_complete
        seen = self._witnesses.observe()
        if not seen.is_protected and not request.accept_loss:
            raise CommandRejected(seen.describe_loss())
        return False

    def _use_up_borrowed_gtid(self, old: ManagedServer, server: ManagedServer) -> None:
        """Let the old source log one more transaction if the candidate `server` has taken its next GTID.

        A session that ends drops its temporary tables in one statement. If only some of them are transactional, a
        MariaDB replica logs two, and gives the second the source's next GTID. That looks errant until the source uses
        it, and a fenced source never would.
        """
        state = self._topology.state
        errant = compare(server.poll().gtids, state).errant()
        if errant.writers() != {str(state.metadata.source.server_id)}:
            return
        old.log_harmless_statement(self._topology.deadline())
        final = old.poll()
        wait_until(lambda: not self._topology.observe().errant_gtids(final), _CATCH_UP_TIMEOUT, _POLL_INTERVAL)

    def _connect_old_source(self, request: Promotion, source: Address) -> ManagedServer | None:
        """Connect to the source, or return None if it has failed. One failed poll does not prove that, and a failover
        would leave the clients of a working source with commits that never return.
        """
        seen = self._topology.observe()
        poll = seen.poll(source)
        if request.automatic and seen.is_source_overdue and not seen.reader.is_receiving:  # the nodes have just tried
            return None
        if seen.is_stalled or seen.why_not_source():  # it cannot hand over, and any change of it may hang
            return None
        try:
            return self._topology.connect(source)
        except ServerError as error:
            if not poll.failed and not isinstance(error, Disconnected):
                raise
            logger.info("promotion: %s is unreachable: %s", source, error)
            return None

    def _await_applied(
        self,
        leader_term: LeaderTerm,
        request: Promotion,
        server: ManagedServer,
        progress: Progress,
        timeout: float | None,
        failed: Address | None = None,
    ) -> None:
        """Wait until the candidate `server` has applied the current log; raise CommandRejected after `timeout` seconds.
        None means no limit, unless the old source `failed` comes back intact: waiting on would keep it from taking
        writes. A candidate that loses its node is repointed.
        """
        target = Address.parse(request.to)
        repointer = Repointer(self._topology)
        log_gtids = self._topology.state.executed
        started = runtime.monotonic()
        if log_gtids is None:
            raise CommandRejected(
                "the cluster has no transactions yet, so it cannot tell whether the candidate has caught up",
                advice=Message("See ", suggest("source show")),
            )
        applier = BlockedApplier(target, server, progress.warnings)
        while not server.await_applied(log_gtids, 1):
            self._check_current(leader_term, request)
            status = server.poll()
            if status.upstream is None and not status.gtids.lacks(log_gtids):
                return  # a former source. MariaDB's wait does not count the transactions that it wrote itself
            is_urgent = timeout is None and not self._has_recovered(failed)  # no server can take writes
            waiting = applier.check(status, self._topology.deadline(), may_kill=is_urgent) or status.stopping
            progress.wait_for(target, waiting)
            is_stranded = repointer.check(leader_term, self._topology.observe(), target, status, urgent=True)
            if not is_stranded and (status.upstream is None or status.upstream.problem):
                why = "is no longer a replica" if status.upstream is None else status.upstream.problem
                lacks = f" lacks {missing}, and" if (missing := unapplied_gtids(status, log_gtids)) else ":"
                raise CommandRejected(f"{request.to}{lacks} {why}")
            if self._has_recovered(failed):
                timeout = _CATCH_UP_TIMEOUT
            if timeout is not None and runtime.monotonic() - started > timeout:
                if waiting:
                    raise _not_ready(target, waiting)
                missing = unapplied_gtids(status, log_gtids)
                text = f"{request.to} is too far behind for a switchover: it lacks {missing}"
                raise CommandRejected(text, advice="Let it catch up and try again")

    def _check_current(self, leader_term: LeaderTerm, request: Promotion) -> None:
        leader_term.check()
        if self._topology.metadata.promotion != request:
            raise CommandRejected(
                "a later promotion request has superseded this one",
                advice=Message("see ", suggest("source primary"), " for its result"),
            )
        target = Address.parse(request.to)
        if not self._topology.manages(target) or target in self._topology.config.source.failover.read_replicas:
            raise CommandRejected(f"{request.to} is not in source.failover.candidates of the leader's configuration")

    def _has_recovered(self, failed: Address | None) -> bool:
        """Return whether the old source `failed` is back, with all of the log's transactions."""
        if failed is None or self._topology.is_standby:
            return False
        seen = self._topology.observe()
        has_lost_data = seen.why_not_source() or seen.why_source_doubted()
        is_answering = seen.status(failed) is not None and not seen.is_source_overdue
        return is_answering and not has_lost_data and not seen.is_stalled

    def _stop_replication(
        self,
        leader_term: LeaderTerm,
        request: Promotion,
        server: ManagedServer,
        progress: Progress,
        failed: Address | None,
    ) -> None:
        """Stop replication on the candidate. Wait for a slow stop only while the old source cannot take writes."""
        target = Address.parse(request.to)
        while True:
            try:
                server.stop_replication(self._topology.deadline())
                break
            except StillStopping as error:
                mark_repointing(self._topology, leader_term, target, repointing=True)  # in case the promotion ends here
                if progress.is_switchover or self._has_recovered(failed):
                    raise _not_ready(target, str(error)) from error
                progress.wait_for(target, str(error))
            self._check_current(leader_term, request)
            runtime.sleep(_STOP_POLL_INTERVAL)
        if is_repointing(target, self._topology.state):
            mark_repointing(self._topology, leader_term, target, repointing=False)

    def _stop_writes(
        self, leader_term: LeaderTerm, request: Promotion, source: Address, old: ManagedServer, progress: Progress
    ) -> bool:
        """Stop all writes on the source and wait for its last transactions. Return whether they all reached the log."""
        status = old.poll()
        blockers = self._announce_closing(leader_term, source, old, status)
        progress.read_only_at = runtime.monotonic()
        final = self._shut_out_writers(request, source, old, status, blockers, progress)
        if (writable := self._topology.metadata.writable) and writable.closing:
            self._topology.record(leader_term, Metadata.writable.to(False))
        with progress.step(Stage.DRAIN, request.to):
            for _ in polling(_CATCH_UP_TIMEOUT, _POLL_INTERVAL):
                seen = self._topology.observe()
                if not seen.errant_gtids(final) or not seen.is_acknowledging(source):
                    break
        seen = self._topology.observe()
        if not (missing := seen.errant_gtids(final)):
            return True
        if not seen.is_protected and not request.accept_loss:
            text = f"the last commits on {source} did not reach the cluster, and clients may have seen them: {missing}"
            raise CommandRejected(text, advice="To promote without them, use --accept-loss")
        old.fence(self._topology.deadline())
        return False

    def _announce_closing(
        self, leader_term: LeaderTerm, source: Address, old: ManagedServer, status: PolledServer
    ) -> str:
        """Record that Kingbus is about to stop the writes on the source, whose connection is `old`.

        Long write statements get a moment to end first. If they do not, raise CommandRejected. On a drained source,
        return their description instead, because they are to be killed. Return '' if there are none.
        """
        blockers = ""
        if status.access.mode is AccessMode.READ_WRITE:  # otherwise it is already fenced or read-only
            if self._topology.observe().is_acknowledging(source):  # otherwise its commits hang until the promotion
                blockers = _await_long_writes(old, _DRAINED_WRITES_TIMEOUT if status.is_drained else LOCK_WAIT_TIMEOUT)
            if blockers and not status.is_drained:
                raise CommandRejected(blocked_message(source, blockers))
            config = self._topology.config
            self._topology.record(leader_term, lambda old: closing_route(config, old, source) | event_metadata(status))
        elif not status.mode_changed:  # it has just restarted. The changes below must not pass for an administrator's
            self._topology.record(leader_term, Metadata.writable.to(False))
        return blockers

    def _shut_out_writers(
        self,
        request: Promotion,
        source: Address,
        old: ManagedServer,
        status: PolledServer,
        blockers: str,
        progress: Progress,
    ) -> PolledServer:
        """Make the source read-only, fence it, and return a poll from after its last write. Raises CommandRejected.

        `status` is its poll from before, and `blockers` describes the long writes to kill first. If a lock keeps it
        from becoming read-only, the fence alone will do on a source that is drained, or whose commits hang anyway.
        """
        try:
            with progress.step(Stage.READ_ONLY, request.to):
                if blockers:
                    progress.warnings.append(f"killed {blockers} on {source}")
                    old.fence(self._topology.deadline())
                old.set_read_only(self._topology.deadline())
                # A read-only server still logs XA PREPARE and FLUSH, and MySQL also XA COMMIT, among others.
                old.fence(self._topology.deadline())
                old.await_killed()
            return old.poll()
        except QueryError as error:
            may_fence = status.is_drained or not self._topology.observe().is_acknowledging(source)
            if error.code != ER_LOCK_WAIT_TIMEOUT or not may_fence:
                why = old.read_only_blockers() if error.code == ER_LOCK_WAIT_TIMEOUT else f"an error: {error}"
                raise CommandRejected(blocked_message(source, why)) from error
            old.fence(self._topology.deadline())
            if status.is_drained:
                with contextlib.suppress(QueryError):  # a rollback may take long, and commits nothing
                    old.stop_writes(self._topology.deadline())
            old.await_killed()
            return old.poll()

    def _switch_to(
        self,
        leader_term: LeaderTerm,
        request: Promotion,
        server: ManagedServer,
        progress: Progress,
        failed: Address | None,
    ) -> None:
        self._check_current(leader_term, request)
        target = Address.parse(request.to)
        status = server.poll()
        seen = self._topology.observe()
        errant = seen.errant_gtids(status)
        lost = why_not_replica(target, status, seen.state)
        verdict = seen.verdict(target, status)
        why_errant = describe_errant(target, errant) if errant else None
        findings: list[Text | None] = [*verdict.obstacles, status.backup, lost, why_errant]
        reasons: list[Text] = [*status.blockers, *status.other_readers, *(found for found in findings if found)]
        if verdict.doubt:
            if request.accept_loss:
                progress.warnings.append(describe_accepted_doubt(target))
            else:
                reasons.append(verdict.doubt)
        if status.is_drained:
            reasons = [describe_drained(target)]
        if reasons:
            raise CommandRejected(Message(f"{target} ", Message.join("; ", reasons)))
        is_own_address = not is_repointing(target, seen.state)  # rather than one on trial
        if status.upstream is not None and seen.is_this_cluster(status.upstream) and is_own_address:
            self._topology.record_upstreams(leader_term, {target: status.upstream})
        protected = with_protected(seen.metadata, target)  # safe, because it has taken no writes yet
        next_sources = [*dict.fromkeys([*seen.metadata.next_sources, str(target)])]
        self._topology.record(leader_term, protected | Metadata.next_sources.to(next_sources))
        with progress.step(Stage.PREPARE, target):
            self._stop_replication(leader_term, request, server, progress, failed)
            self._rotate_binlog(target, server)
            server.enable_semi_sync(self._topology.deadline())
        try:
            with progress.step(Stage.SWITCH, target):
                self._switcher.switch_to_promoted(leader_term, target, has_newest=seen.has_applied_newest(target))
        except CommandRejected, ServerError:
            server.disable_semi_sync(self._topology.deadline())
            server.start_replication(self._topology.deadline())
            raise

    def _rotate_binlog(self, target: Address, server: ManagedServer) -> None:
        """Let the candidate begin a new binlog, so that the log gets that file whole.

        The current one has transactions that the log already has. The server would have to read past them, and
        programs that copy binlogs would get a file with a gap. That is no reason to give up a promotion.
        """
        try:
            server.rotate_binlog(self._topology.deadline())
        except QueryError as error:
            logger.warning("promotion: could not begin a new binlog on %s: %s", target, error)

    def make_writable(
        self, leader_term: LeaderTerm, target: Address, progress: Progress, request: Promotion | None = None
    ) -> None:
        """Make `target`, which the metadata names as the source, writable once the cluster acknowledges its commits."""
        with self._topology.connect_for_changes(target) as server:
            self._finish(leader_term, target, server, progress, request)

    def _finish(
        self,
        leader_term: LeaderTerm,
        target: Address,
        server: ManagedServer,
        progress: Progress,
        request: Promotion | None,
    ) -> None:
        """Run the steps that follow the switch. `server` is a connection to `target`."""
        seen, status = self._topology.observe_again(leader_term, target, server)
        if text := seen.why_not_source() or seen.why_source_doubted():  # it has lost data since it was named
            raise CommandRejected(text, advice=Message("To replace it, run ", suggest("source promote")))
        with progress.step(Stage.RESET, target):
            if status.upstream is not None:
                server.reset_replication(self._topology.deadline())
        if status.has_lossy_flush and request is not None:
            server.flush_commits(self._topology.deadline())
            rest = "" if status.dialect.has_set_persist else ". Set that in its my.cnf too"
            progress.warnings.append(f"set {FLUSH_AT_COMMIT} = 1 on {target}{rest}")
        settings = restore_settings(self._topology, target, server, status, progress.behaviour)
        server.enable_semi_sync(self._topology.deadline())
        with progress.step(Stage.CONNECT, target):
            self._await_acknowledged(leader_term, target, server)
        metadata = self._topology.metadata
        safe = {} if status.other_readers else with_protected(metadata, target)
        known = with_known_source(metadata, target, status)
        self._topology.record(leader_term, safe | known | settings | Metadata.next_sources.to(()))
        if str(target) in metadata.unrewound.servers:  # the user has accepted its data
            self._topology.record(leader_term, lambda old: without_unrewound(old, [str(target)]))
        try:
            self._open(leader_term, target, server, progress)
        except ServerDrained:  # end the promotion, so that another one can replace it
            self._topology.record(leader_term, Metadata.writable.to(False))
            progress.warnings.append(Message(f"{target} takes no writes, because it ", describe_drained(target)))
        if request is not None:  # last: a new leader must enable events
            finished = FinishedPromotion(request.number, request.to, request.former, int(runtime.time()))
            self._topology.record(leader_term, Metadata.last_promotion.to(finished), finished=request)

    def _open(self, leader_term: LeaderTerm, target: Address, server: ManagedServer, progress: Progress) -> None:
        """Let applications and scheduled events write to the source. Raises ServerDrained."""
        with progress.step(Stage.WRITABLE, target):
            server.make_writable(self._topology.deadline(), events=self._topology.metadata.event_scheduler)
        progress.writable_at = runtime.monotonic()
        self._topology.record(leader_term, Metadata.writable.to(Writable(str(target))))
        try:
            events, errors = server.enable_events(self._topology.metadata.disabled_events)
        except ServerError as error:
            events, errors = [], [str(error)]
        if events:
            logger.info("promotion: enabled scheduled events on %s: %s", target, ", ".join(events))
        if errors:
            text = f"could not enable scheduled events on {target}: {'; '.join(errors)}"
            logger.warning("promotion: %s", text)
            progress.warnings.append(text)

    def _await_acknowledged(self, leader_term: LeaderTerm, target: Address, server: ManagedServer) -> None:
        reconnected = False
        for _ in polling(_SEMI_SYNC_TIMEOUT, _POLL_INTERVAL):
            seen = self._topology.observe()
            if seen.is_acknowledging(target):
                gtids = server.gtids()
                seen = self._topology.observe()
                if seen.is_acknowledging(target) and not seen.errant_among(gtids):
                    return
            leader_term.check()
            status = seen.reader
            is_async = status.state is SourceState.CONNECTED and not status.semi_sync
            if (is_async or status.error is not None) and not reconnected:
                self._ingest.resume()  # the reader connected before semi-sync was enabled, or is waiting to retry
                reconnected = True
            if seen.why_not_source():
                break
            if seen.poll(target).failed:
                server.poll()  # raises if it has crashed again: waiting on would hold up a failover
        status = self._topology.observe().reader
        raise CommandRejected(
            Message(
                f"not making {target} writable, because the cluster does not acknowledge its commits: ",
                status.error or status.state.value,
            )
        )

    def _rejoin_old_source(self, leader_term: LeaderTerm, target: Address, progress: Progress) -> None:
        """Make the old source a replica after a switchover. It takes no writes even if this fails."""
        old = progress.old_source
        if old is not None and progress.is_stalled:  # its clients must move on, and polls of it may hang
            with contextlib.suppress(ServerError), self._topology.connect_for_changes(old) as server:
                server.fence(self._topology.deadline())
        if old is None or not progress.is_switchover:
            return
        try:
            if self._fence_if_drained(leader_term, old):
                return
            with (
                self._switcher.lock.hold(f"{old} is being made a replica"),
                progress.step(Stage.REJOIN, target),
                self._topology.connect_for_changes(old) as server,
            ):
                if old != self._topology.source():
                    rejoin_server(self._topology, leader_term, old, server)
        except (ServerError, CommandRejected) as error:
            if str(old) not in self._topology.metadata.drained:  # or else it may just have stopped, and returns later
                progress.warnings.append(Message(suggest("source rejoin", old), " remains to be done: ", error))

    def _fence_if_drained(self, leader_term: LeaderTerm, old: Address) -> bool:
        """Return whether the old source is drained. It then rejoins later, but its clients must move on now."""
        with self._topology.connect_for_changes(old) as server:
            if not server.is_drained():
                return False
            self._topology.record(leader_term, lambda metadata: with_drained(metadata, old))
            server.fence(self._topology.deadline())
            return True


def _as_standby(config: Config, request: Promotion, old: Metadata) -> Changes:
    """Return the change with which a cluster whose source is fenced becomes a standby."""
    known = {**old.known_sources, str(old.source.server_id): KnownSource(old.source.key, request.former)}
    finished = FinishedPromotion(request.number, request.to, request.former, int(runtime.time()))
    return (
        Metadata.settings.to(as_standby(config, replace(old.settings, stopped=False, accept_missing="")))
        | Metadata.last_promotion.to(finished)
        | Metadata.known_sources.to(known)
        | with_drained(old, Address.parse(request.former))
        | Metadata.writable.to(False)
        | Metadata.protected.to(())
        | Metadata.semi_sync.to(False)
        | Metadata.uncopied_accounts.to(())
        | Metadata.is_ready_standby.to(False)
    )


def _not_ready(target: Address, waiting: str) -> CommandRejected:
    return CommandRejected(f"{target} is not ready for a switchover", cause=waiting, advice="Then try again")


def describe_accepted_doubt(target: Address) -> str:
    return f"{target} may lack rows that the other servers have. Save those rows before you rebuild any server"


def blocked_message(source: Address, sessions: str) -> str:
    return f"{source} cannot be made read-only because of {sessions}. Let that finish or KILL it, and try again"


def _await_long_writes(server: ManagedServer, seconds: float) -> str:
    """Give long write statements a moment to end, and describe those that have not. Waiting for them in SET read_only
    would stall all other writes.
    """
    sessions = ""
    for _ in polling(seconds, _WRITES_POLL_INTERVAL):
        if not (sessions := server.long_writes()):
            break
    return sessions
