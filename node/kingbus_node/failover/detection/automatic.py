"""Starts the automatic failovers that `failover.faults` decides on, and notices when one has helped."""

import logging
import math
from collections.abc import Callable
from typing import Final

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.failover.faults import automatic_target, source_fault
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.topology import Topology
from kingbus_node.store.metadata import Metadata, Probation, Promotion
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.problems import Message, Text

logger = logging.getLogger(__name__)

_RETRY_AFTER: Final = 15.0
"""Seconds between two attempts to replace a source that may be taking writes, which each attempt interrupts."""


class AutomaticFailover:
    """One thread calls `check` in a loop, and `reset` when it stops."""

    def __init__(self, topology: Topology, request_promotion: Callable[[LeaderTerm, Promotion], object]) -> None:
        self._topology = topology
        self._request_promotion = request_promotion
        self.reset()

    def reset(self) -> None:
        self.refusal: Text | None = None  # why the last check started no failover that was due
        self.due_at = math.inf  # when the failover that the last check awaited becomes due
        self._retry_at: dict[Address, float] = {}
        self._working: tuple[float, int] | None = None  # since when, and the reader's count of transactions then

    def check(self, leader_term: LeaderTerm) -> None:
        """Request a failover if one is due. Raises CommandRejected if there can be none."""
        seen = self._topology.observe()
        fault = source_fault(seen)
        self.due_at = math.inf if fault is None or fault.left <= 0 else runtime.monotonic() + fault.left
        self._follow_probation(leader_term, seen)
        try:
            target = automatic_target(seen)
        except CommandRejected as error:
            self.refusal = Message(error)
            raise
        self.refusal = None
        if target is None or fault is None:
            return
        if fault.kind.may_recur and runtime.monotonic() < self._retry_at.get(seen.source, 0.0):
            return
        self._retry_at = {seen.source: runtime.monotonic() + _RETRY_AFTER}
        logger.warning("%s: starting automatic failover to %s", fault.text, target)
        self._request_promotion(leader_term, Promotion(0, str(target), str(seen.source), automatic=True))

    def _follow_probation(self, leader_term: LeaderTerm, seen: Observation) -> None:
        probation = seen.metadata.probation
        reader = seen.reader
        if not probation.failovers or not reader.is_receiving or source_fault(seen) is not None:
            self._working = None
            return
        since, transactions = self._working = self._working or (runtime.monotonic(), reader.transactions)
        if runtime.monotonic() - since >= probation.seconds and reader.transactions > transactions:
            self._topology.record(leader_term, Metadata.probation.to(Probation(0, 0)))
