"""Asks the other voters whether they have seen the source shut down, before a failover relies on its protection.

Each voter watches the source (`failover.detection.source_watch`). The leader may have missed the shutdown, as when it
has just restarted together with the source's host.
"""

from concurrent.futures import Future
from functools import partial
from typing import Final

from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.topology import Topology
from kingbus_node.util.addresses import Address
from kingbus_node.util.threads import in_thread
from kingbus_node.util.waiting import wait_until

_SHUTDOWN_RPC: Final = "shutdown"
_ANSWER_TIMEOUT: Final = 2.0  # seconds, like all below
_STRAGGLER_TIMEOUT: Final = 0.1
_POLL_INTERVAL: Final = 0.005


class ShutdownWitnesses:
    """Thread-safe."""

    def __init__(self, topology: Topology, cluster: Cluster) -> None:
        self._topology = topology
        self._cluster = cluster
        topology.connections.answer_nodes(cluster, _SHUTDOWN_RPC, self._handle_question)

    def observe(self) -> Observation:
        """Return an observation with the knowledge of a majority of the voters, and of all that are reachable."""
        seen = self._topology.observe()
        if seen.crashed_for is not None or not seen.is_protected:  # a shutdown would have come before the crash
            return seen
        voters = [member for member in self._cluster.members() if member.votes]
        others = (voter for voter in voters if voter.reachable and voter.address != self._cluster.address)
        questions = [in_thread("shutdown-question", partial(self._ask, voter, seen.source)) for voter in others]
        wait_until(lambda: _is_answered(questions, len(voters) // 2), _ANSWER_TIMEOUT, _POLL_INTERVAL)
        # A voter that was lost together with the source may still count as reachable.
        wait_until(lambda: all(question.done() for question in questions), _STRAGGLER_TIMEOUT, _POLL_INTERVAL)
        return self._topology.observe()

    def _ask(self, voter: MemberStatus, source: Address) -> bool:
        """Note a voter's answer, and return whether it has given one."""
        connections = self._topology.connections
        try:
            seconds = connections.call_node(self._cluster, voter, _SHUTDOWN_RPC, str(source), _ANSWER_TIMEOUT)
        except rpc.RpcError:
            return False
        if isinstance(seconds, int | float):
            self._topology.note_shutdown(source, seconds)
        return True

    def _handle_question(self, request: object) -> float | None:
        source = self._topology.source()
        return self._topology.seconds_since_shutdown(source) if request == str(source) else None


def _is_answered(questions: list[Future[bool]], needed: int) -> bool:
    ended = [question.result() for question in questions if question.done()]
    return sum(ended) >= needed or len(ended) == len(questions)
