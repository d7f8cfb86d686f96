"""Finds out whether a majority of the voters gets no packet from the source's host, for ``host_down_after``.

Each voter measures that all the time (`failover.detection.source_watch`), so the leader's question is answered at once,
and a new leader has no timeout to wait for.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Final

from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.failover.detection.source_watch import SourceWatch
from kingbus_node.failover.outage import HostSilence
from kingbus_node.failover.rounds import repeating
from kingbus_node.failover.topology import Topology
from kingbus_node.util.addresses import Address
from kingbus_node.util.threads import in_thread

_SILENCE_RPC: Final = "host-silence"
_INTERVAL: Final = 0.1  # seconds, like all below
_ANSWER_TIMEOUT: Final = 2.0
_SUSPICIOUS_SILENCE: Final = 1.3
"""A host answers a probe each second, so this means that it has missed one."""
_ASK_BEFORE: Final = 0.6
"""How long before the end of the wait the leader begins to ask, so that a voter which hears the host can object."""


class HostWatch:
    """Tells `Topology` how long the source's host has been silent, while this node leads."""

    def __init__(
        self, topology: Topology, cluster: Cluster, watch: SourceWatch, on_host_down: Callable[[], None]
    ) -> None:
        self._topology = topology
        self._cluster = cluster
        self._watch = watch
        self._on_host_down = on_host_down
        self._reset()
        topology.connections.answer_nodes(cluster, _SILENCE_RPC, self._handle_question)

    def _reset(self) -> None:
        self._questions: dict[str, Future[float | None]] = {}  # by the voter's address
        self._answers: dict[str, float | None] = {}
        self._noted: HostSilence | None = None
        self._topology.note_host_silence(None)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with repeating("host-watch", _INTERVAL, self._run_round):
            yield
        self._reset()

    def _run_round(self) -> None:
        source = self._topology.source()
        wait = self._topology.config.source.failover.host_down_after
        own = self._watch.host_silence(source)
        if wait is None or own is None or own < _SUSPICIOUS_SILENCE:
            self._reset()
            return
        voters = [member for member in self._cluster.members() if member.votes]
        others = [voter for voter in voters if voter.address != self._cluster.address]
        if own >= wait - _ASK_BEFORE:
            for voter in others:
                self._keep_asking(voter, source)
        answers = [own, *(self._answers.get(voter.address) for voter in others)]
        silence = HostSilence(source, own, confirmed_silence(answers, len(voters)))
        self._topology.note_host_silence(silence)
        was_down = self._noted is not None and self._noted.confirmed >= wait
        self._noted = silence
        if silence.confirmed >= wait and not was_down:
            self._on_host_down()

    def _keep_asking(self, voter: MemberStatus, source: Address) -> None:
        """Take a voter's answer if it has come, and ask again. No round waits for one: it may be lost with the host."""
        question = self._questions.get(voter.address)
        if question is not None and not question.done():
            return
        if question is not None:
            self._answers[voter.address] = question.result()
        self._questions[voter.address] = in_thread("host-question", partial(self._ask, voter, source))

    def _ask(self, voter: MemberStatus, source: Address) -> float | None:
        connections = self._topology.connections
        try:
            answer = connections.call_node(self._cluster, voter, _SILENCE_RPC, str(source), _ANSWER_TIMEOUT)
        except rpc.RpcError:
            return None
        return float(answer) if isinstance(answer, int | float) else None

    def _handle_question(self, request: object) -> float | None:
        source = self._topology.source()
        return self._watch.host_silence(source) if request == str(source) else None


def confirmed_silence(answers: Iterable[float | None], voters: int) -> float:
    """Return the seconds for which no voter has heard the host, or 0 unless a majority of all `voters` can tell."""
    known = [answer for answer in answers if answer is not None]
    return min(known) if len(known) > voters // 2 else 0.0
