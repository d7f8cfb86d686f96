"""Carries out `failover.comparison_decisions`, one server at a time and in a child process."""

import logging
import math
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.managed.base import admin_settings
from kingbus_node.failover.comparison_decisions import DueComparison, Need, after_failure, due_comparisons, may_compare
from kingbus_node.failover.drift.doubts import DoubtRecorder
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.proof import ComparisonAttempt
from kingbus_node.failover.topology import Topology
from kingbus_node.healing.abandoned_sessions import rewind_tag
from kingbus_node.healing.comparison_calls import Compared, ComparisonRequests, ComparisonTask, NotCompared
from kingbus_node.healing.job_runner import JobRunner
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.problems import Message

logger = logging.getLogger(__name__)

DOUBT_DELAY: Final = 60.0
"""Seconds for which a doubt must last. Its cause often returns, and an administrator may still be at work there."""
_CHECK_INTERVAL: Final = 0.2


class Comparer:
    """Only for the healer's thread."""

    def __init__(self, topology: Topology, doubts: DoubtRecorder) -> None:
        self._topology = topology
        self._doubts = doubts
        self._doubted_since: dict[Address, float] = {}

    def find_due(self) -> DueComparison | None:
        """Return the comparison to run now, if there is one."""
        seen = self._topology.observe()
        now = runtime.monotonic()
        due = due_comparisons(seen, runtime.time())
        doubted = (one.server for one in due if one.need is Need.DOUBT)
        self._doubted_since = {server: self._doubted_since.get(server, now) for server in doubted}
        for one in due:
            is_fresh_doubt = now < self._doubted_since.get(one.server, -math.inf) + DOUBT_DELAY
            if now >= seen.attempt(one.server).retry_at and not is_fresh_doubt:
                return one
        return None

    def compare(self, term: LeaderTerm, due: DueComparison, must_yield: Callable[[Observation], bool]) -> None:
        """Compare a server, and record the result. `must_yield` returns whether other work must go first."""
        topology = self._topology
        seen = topology.observe()
        server = due.server
        last = seen.attempt(server)
        started = runtime.monotonic()
        logger.info("comparing %s with %s: %s", server, seen.source, ", ".join(map(str, due.tables)) or "everything")
        topology.note_comparison(server, replace(last, is_running=True))
        try:
            result = ComparisonProcess(topology, seen, due, must_yield).run()
            seconds = runtime.monotonic() - started
            if isinstance(result, Compared):
                result = self._record(term, due, result, seconds, seen.metadata.altered_tables.count)
            if isinstance(result, NotCompared):
                logger.warning("could not compare %s with the source: %s", server, result.error)
                last = after_failure(last, result.error, seconds, runtime.monotonic())
            elif result is not None:
                last = ComparisonAttempt()
        finally:
            topology.note_comparison(server, last)

    def _record(
        self, term: LeaderTerm, due: DueComparison, result: Compared, seconds: float, altered: int
    ) -> Compared | NotCompared:
        """`altered`: the `AlteredTables.count` from before the comparison."""
        try:
            if result.is_whole or result.differences:
                self._doubts.record_comparison(
                    term,
                    due.identity,
                    seconds,
                    equal=not result.differences,
                    clears_mark=True,
                    uncopied_accounts=result.uncopied_accounts,
                    altered=altered,
                    differences=result.differences,
                )
            else:
                self._doubts.record_equal_tables(term, due.server, due.identity, altered)
        except CommandRejected as error:
            return NotCompared(Message(error))
        if result.differences:
            logger.error("%s differs from the source: %s", due.server, ", ".join(result.differences))
        else:
            logger.info("%s equals the source; the comparison took %.1f s", due.server, seconds)
        return result


class ComparisonProcess(JobRunner):
    """One attempt to compare a server. It implements `ComparisonRequests`."""

    def __init__(
        self, topology: Topology, seen: Observation, due: DueComparison, must_yield: Callable[[Observation], bool]
    ) -> None:
        super().__init__(ComparisonRequests)
        self._topology = topology
        self._seen = seen
        self._due = due
        self._must_yield = must_yield
        self._check_at = -math.inf
        self._is_cancelled = False
        self._result: Compared | NotCompared = NotCompared("its process has ended early: see the leader's log")

    def run(self) -> Compared | NotCompared | None:
        """Return the result, or None if the comparison had to give way. Raises ConfigError."""
        seen = self._seen
        task = ComparisonTask(
            server=self._due.server,
            identity=self._due.identity,
            source=seen.origin.endpoint(seen.reader),
            source_identity=seen.metadata.source.key,
            admin=admin_settings(self._topology.settings()),
            external=self._topology.source_settings() if seen.is_standby else None,
            tag=rewind_tag(seen.metadata.cluster_uuid),
            tables=self._due.tables,
        )
        self._run_process("comparison", "kingbus_node.jobs.copies.verify.automatic", task)
        self._check_at = -math.inf
        return None if self._must_end() else self._result

    def _must_end(self) -> bool:
        if not self._is_cancelled and runtime.monotonic() >= self._check_at:
            self._check_at = runtime.monotonic() + _CHECK_INTERVAL
            seen = self._topology.observe()
            has_new_source = seen.metadata.promotion_count != self._seen.metadata.promotion_count
            if has_new_source or not may_compare(seen, self._due.server) or self._must_yield(seen):
                self._is_cancelled = True
        return self._is_cancelled

    def finish(self, result: Compared | NotCompared) -> None:
        self._result = result
