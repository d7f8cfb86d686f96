"""The leader's thread that carries out `failover.rejoin_decisions`, and runs comparisons while no rejoin is due.

It is not the failover thread, and it takes no lock that a promotion of another server needs, so it delays none. All its
state is in `Metadata.rejoins` and on the servers, so the next leader continues.
"""

import logging
from typing import Final

from kingbus_node.api.failover import AutomaticRejoin, RejoinState
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.leader_thread import LeaderThread
from kingbus_node.config.loader import ConfigError
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.failover.drift.doubts import DoubtRecorder
from kingbus_node.failover.history import open_rejoins
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.rejoin_decisions import (
    RejoinAction,
    RejoinDecision,
    after_failure,
    decide_rejoin,
    may_be_due,
)
from kingbus_node.failover.switching.rejoin import rejoin_server
from kingbus_node.failover.topology import Topology
from kingbus_node.healing.abandoned_sessions import AbandonedSessions
from kingbus_node.healing.comparer import Comparer
from kingbus_node.healing.errant_files import without_expired
from kingbus_node.healing.rewind_process import NodeServices, RewindProcess
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

logger = logging.getLogger(__name__)

_ROUND_INTERVAL: Final = 0.2


class Healer:
    """Rejoins the former sources, one at a time. The caller runs `thread`."""

    def __init__(self, topology: Topology, doubts: DoubtRecorder, node: NodeServices) -> None:
        self._topology = topology
        self._comparer = Comparer(topology, doubts)
        self._node = node
        self._abandoned = AbandonedSessions(topology)
        self.thread = LeaderThread("healing", self._lead)

    def _lead(self, term: LeaderTerm) -> None:
        start_at = (
            runtime.monotonic() + self._topology.config.raft.election_timeout
        )  # see rule 2 in `failover.controller`
        self._abandoned.search_again()
        while not self.thread.is_over(term):
            try:
                self._track(term)
                if runtime.monotonic() >= start_at:
                    if self._topology.metadata.rejoins:
                        self._abandoned.end()
                    self._heal(term)
                    self._compare(term)
            except (ConsensusError, ConfigError) as error:
                logger.debug("skipped a round of rejoining: %s", error)
            except Exception:
                logger.exception("unexpected error while rejoining or comparing the servers")
            self.thread.wait(term, _ROUND_INTERVAL)

    def _track(self, term: LeaderTerm) -> None:
        """Keep the records up to date in every mode, so that turning ``rejoin`` on finds only what is still due."""
        topology = self._topology
        now = runtime.time()

        def change(metadata: Metadata) -> Changes:
            opened = open_rejoins(metadata, topology.config, now) if topology.is_managed else {}
            return opened | without_expired(metadata, now)

        if (metadata := topology.metadata).difference(change(metadata)):
            topology.record(term, change)

    def _heal(self, term: LeaderTerm) -> None:
        if not any(map(may_be_due, self._topology.metadata.rejoins.values())):
            return
        seen = self._topology.observe()
        due = dict[Address, RejoinAction]()
        for endpoint in map(Address.parse, seen.metadata.rejoins):
            decision = decide_rejoin(seen, endpoint, runtime.time())
            if decision is not None and decision.action is not None:
                due[endpoint] = decision.action
            elif decision is not None:
                self._record(term, endpoint, _record_of(seen, endpoint), decision)
        if due:  # a rewind may take long, so it goes last
            self._attempt(term, min(due, key=lambda endpoint: due[endpoint] is RejoinAction.REWIND))

    def _compare(self, term: LeaderTerm) -> None:
        def must_yield(seen: Observation) -> bool:
            decisions = (decide_rejoin(seen, Address.parse(name), runtime.time()) for name in seen.metadata.rejoins)
            return self.thread.is_over(term) or any(one is not None and one.action is not None for one in decisions)

        if self._topology.is_managed and (due := self._comparer.find_due()) is not None:
            self._abandoned.end()  # a former leader's comparison may have left some
            self._comparer.compare(term, due, must_yield)
            self._abandoned.search_again()

    def _attempt(self, term: LeaderTerm, endpoint: Address) -> None:
        """Make an attempt, and record its failure. It has not failed if a promotion has interrupted it."""
        promotions = self._topology.metadata.promotion_count
        try:
            failure = self._act(term, endpoint)
        except (ServerError, CommandRejected, OSError) as error:
            failure = after_failure(endpoint, error)
        metadata = self._topology.metadata
        record = metadata.rejoins[str(endpoint)]
        is_interrupted = metadata.promotion_count != promotions or self.thread.is_over(term)
        if failure is not None and not is_interrupted and not record.state.is_closed:
            self._record(term, endpoint, record, failure)

    def _act(self, term: LeaderTerm, endpoint: Address) -> RejoinDecision | None:
        """Poll the server again, and act on the decision from that. Return how a rewind has failed, if it has."""
        topology = self._topology
        with topology.connect(endpoint) as server:
            seen, _ = topology.observe_again(term, endpoint, server)
            decision = decide_rejoin(seen, endpoint, runtime.time())
            if decision is None or not self._record(term, endpoint, _record_of(seen, endpoint), decision):
                return None
            if decision.action is RejoinAction.REJOIN:
                with topology.changing(endpoint):
                    rejoin_server(topology, term, endpoint, server, yields=True)
        if decision.action is not RejoinAction.REWIND:
            return None
        self._abandoned.search_again()
        with topology.changing(endpoint):
            return RewindProcess(topology, self._node, term, endpoint, lambda: self.thread.is_over(term)).run()

    def _record(self, term: LeaderTerm, endpoint: Address, old: AutomaticRejoin, decision: RejoinDecision) -> bool:
        """Record a decision about `old`. Return False if a command has changed that record meanwhile."""
        name = str(endpoint)
        new = decision.applied_to(old, runtime.time())

        def change(metadata: Metadata) -> Changes:
            return Metadata.rejoins.to({**metadata.rejoins, name: new}) if metadata.rejoins[name] == old else {}

        if new != old:
            self._topology.record(term, change)
            level = logging.WARNING if new.state in (RejoinState.FAILED, RejoinState.REFUSED) else logging.INFO
            logger.log(level, "rejoin of %s: %s", name, ": ".join(filter(None, (new.state, str(new.reason)))))
        return self._topology.metadata.rejoins[name] == new


def _record_of(seen: Observation, endpoint: Address) -> AutomaticRejoin:
    return seen.metadata.rejoins[str(endpoint)]
