"""Finds out why the leader receives nothing from the source, in every failover mode.

The leader, the other voters and a candidate all try the source's address at the same time, and long before a failover
is due. If only other nodes reach the source, one of them becomes the leader. If the source is gone, its route is
withdrawn before another server can answer there. The rest is left to `failover.faults`.
"""

import contextlib
import logging
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from typing import Final

from pymysql.constants import CR

from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.dbserver.client.auth_plugins import UnknownKeyError
from kingbus_node.dbserver.errors import UNKNOWN_LOGIN, Disconnected, Refused, ServerError, Unanswered
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.managed.mysql import USUAL_PROBE_SECONDS
from kingbus_node.dbserver.same_server import read_key_like
from kingbus_node.failover.faults import crash_wait_left, is_gone, may_be_host_down, probing_candidate
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.outage import Found, Outage
from kingbus_node.failover.polling.monitor import OVERDUE, lost_gtids
from kingbus_node.failover.rounds import repeating
from kingbus_node.failover.topology import Topology
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.status import SourceState
from kingbus_node.store.metadata import Metadata
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.threads import in_thread
from kingbus_node.util.waiting import wait_until

logger = logging.getLogger(__name__)

_REACH_RPC: Final = "reach"
_QUESTION: Final = "outage-question"  # the name of a thread that asks a node or a server
_INTERVAL: Final = 0.1
_MAX_LOGIN_TIMEOUT: Final = 2.0
_SILENT_HOST_TIMEOUT: Final = 0.5  # for a login to a host that has already missed a probe
_REACH_TIMEOUT: Final = 3.5
_STRAGGLER_TIMEOUT: Final = 0.3
_ANSWER_INTERVAL: Final = 0.02
_ASK_AGAIN: Final = 1.0
_ASK_AGAIN_SLOWLY: Final = 5.0  # failed logins can lock an account
_TRANSFER_TIMEOUT: Final = 10.0
_CLIENT_ERRORS: Final = range(CR.CR_ERROR_FIRST, 3000)  # all others come from a server
_NO_SUCH_NAME: Final = (socket.EAI_NONAME, socket.EAI_NODATA)
_HAS_LEFT: Final = "the source has left"
_ANSWERS: Final[dict[Found, bool | str]] = {
    Found.SOURCE: True,
    Found.OTHER_SERVER: _HAS_LEFT,
    Found.UNKNOWN_LOGIN: _HAS_LEFT,
    Found.REFUSAL: "access is denied",
    Found.NO_SERVER: _HAS_LEFT,
    Found.NO_ROUTE: False,
    Found.SILENCE: False,
}
"""The responses to `_REACH_RPC`."""

_Question = tuple[MemberStatus, Future[object]]  # a voter, and its coming answer


class OutageWatch:
    """Tells `Topology` of each outage. It has its own thread, because a promotion can take long."""

    def __init__(
        self, topology: Topology, cluster: Cluster, ingest: IngestManager, on_answer: Callable[[], None]
    ) -> None:
        """`on_answer` is called when the nodes or the candidate have found something new."""
        self._on_answer = on_answer
        self._topology = topology
        self._cluster = cluster
        self._ingest = ingest
        self._recheck_at = 0.0
        self._reset()
        topology.connections.answer_nodes(cluster, _REACH_RPC, self._handle_reach)

    def _reset(self, source: Address | None = None) -> None:
        self._source, self._since = source, runtime.monotonic()
        self._silent_since = self._since
        self._longest_silence = 0.0
        self._was_vacant = False
        self._ask_at = self._probe_at = 0.0
        self._answers: Outage | None = None  # of the nodes
        self._asking: Future[Outage] | None = None
        self._probe: Future[bool | None] | None = None
        self._candidate_reaches: bool | None = None
        self._topology.clear_outage()

    @contextlib.contextmanager
    def running(self, leader_term: LeaderTerm) -> Iterator[None]:
        def run_round() -> None:
            self._watch(leader_term)
            self._recheck_nodes(leader_term)

        with repeating("outage-watch", _INTERVAL, run_round):
            yield
        self._reset()

    def _watch(self, leader_term: LeaderTerm) -> None:
        if self._ingest.status().is_receiving or not _is_suspect(seen := self._topology.observe()):
            self._reset()
            return
        if seen.source != self._source:
            self._reset(seen.source)
            # An older poll says nothing about the silence: the reader was receiving until a moment ago.
            self._silent_since -= min(seen.poll(seen.source).age, OVERDUE)
            self._topology.poll_now(seen.source)
        self._ask_nodes(leader_term, seen)
        self._ask_candidate(seen)
        if self._answers is not None:
            self._was_vacant |= self._answers.found is Found.NO_SERVER and self._answers.has_left
            outage = replace(
                self._answers,
                source=seen.source,
                candidate_reaches=self._candidate_reaches,
                was_vacant=self._was_vacant,
            )
            self._topology.note_outage(self._with_times(seen, outage))
            if seen.outage is None or _findings(seen.outage) != _findings(outage):
                self._on_answer()
            if is_gone(self._topology.observe()):
                self._topology.withdraw_route(leader_term, seen.source)

    def _with_times(self, seen: Observation, outage: Outage) -> Outage:
        now = runtime.monotonic()
        if outage.is_dead or not seen.is_source_overdue:
            self._silent_since = now
        silence = now - self._silent_since
        self._longest_silence = max(self._longest_silence, silence)
        return replace(outage, seconds=now - self._since, silence=silence, longest_silence=self._longest_silence)

    def _ask_nodes(self, leader_term: LeaderTerm, seen: Observation) -> None:
        """Start the next round of questions if it is due, and take the answers of one that has ended."""
        if self._asking is None and runtime.monotonic() >= self._ask_at:
            # Without failover, the reader tries several endpoints in turn.
            endpoint = seen.source if seen.manages_source else seen.reader.endpoint
            self._asking = in_thread(_QUESTION, partial(self._compare_nodes, leader_term, endpoint))
        if (asking := self._asking) is not None and asking.done():
            self._asking, self._ask_at = None, runtime.monotonic() + _ASK_AGAIN_SLOWLY
            self._answers = answers = asking.result()
            if seen.manages_source and not (
                answers.is_confirmed and answers.found in (Found.UNKNOWN_LOGIN, Found.REFUSAL)
            ):
                self._ask_at = runtime.monotonic() + _ASK_AGAIN

    def _compare_nodes(self, leader_term: LeaderTerm, source: Address) -> Outage:
        """Return what this node finds, and whether the others confirm an outage. Hand over to one that has none."""
        voters = [member for member in self._cluster.members() if member.votes]
        others = [voter for voter in voters if voter.reachable and voter.address != self._cluster.address]
        asked = [(voter, in_thread(_QUESTION, partial(self._ask, voter, source))) for voter in others]
        found = self._look(source)
        if found is Found.SILENCE:
            asked = _without_stragglers(asked)
        answers = [(voter, answer.result()) for voter, answer in asked]
        reached = [voter for voter, answer in answers if answer is True]
        # Look again: the source may have come back between this node's attempt and theirs.
        if reached and found is not Found.SOURCE and (found := self._look(source)) is not Found.SOURCE:
            self._hand_over(leader_term, source, max(reached, key=lambda voter: voter.priority))
        return _tally(source, found, [answer for _, answer in answers if answer is not None], len(voters))

    def _hand_over(self, leader_term: LeaderTerm, source: Address, voter: MemberStatus) -> None:
        if self._ingest.status().is_receiving or self._topology.metadata.promotion is not None:
            return
        logger.warning("cannot reach %s, but node %s can: transferring the leadership there", source, voter.name)
        own = self._cluster.address
        self._topology.record(leader_term, lambda old: Metadata.cut_off_nodes.to(sorted({*old.cut_off_nodes, own})))
        self._cluster.membership.transfer(voter.name, runtime.monotonic() + _TRANSFER_TIMEOUT)

    def _recheck_nodes(self, leader_term: LeaderTerm) -> None:
        """Keep a node's priority from making it the leader during a failover, or while it cannot reach the source."""
        if self._is_failover_under_way():  # the next leader would repeat the questions, and part of the wait
            self._cluster.ignore_priorities(frozenset(member.address for member in self._cluster.members()))
            return
        cut_off = frozenset(self._topology.metadata.cut_off_nodes)
        self._cluster.ignore_priorities(cut_off)
        if not cut_off or runtime.monotonic() < self._recheck_at or not (reader := self._ingest.status()).is_receiving:
            return

        def recheck() -> None:
            members = (m for m in self._cluster.members() if m.address in cut_off and not m.leader)
            back = cut_off - {member.address for member in members if self._ask(member, reader.endpoint) is not True}
            self._topology.record(
                leader_term, lambda old: Metadata.cut_off_nodes.to(sorted({*old.cut_off_nodes} - back))
            )

        self._recheck_at = runtime.monotonic() + _ASK_AGAIN_SLOWLY
        in_thread(_QUESTION, recheck)

    def _is_failover_under_way(self) -> bool:
        is_automatic = self._topology.config.source.failover.mode == "automatic" and not self._topology.is_standby
        is_waiting = self._source is not None and is_automatic
        return is_waiting or self._topology.metadata.promotion is not None

    def _ask_candidate(self, seen: Observation) -> None:
        """Let a candidate try until it fails once. An attempt can take seconds, for which a promotion would wait."""
        if (probe := self._probe) is not None and probe.done():
            self._probe, self._probe_at = None, runtime.monotonic() + _ASK_AGAIN
            if (reaches := probe.result()) is not None:
                self._candidate_reaches, self._probe_at = reaches, runtime.monotonic() + _ASK_AGAIN_SLOWLY
        is_due = self._probe is None and self._candidate_reaches is not False and runtime.monotonic() >= self._probe_at
        if is_due and not may_be_host_down(seen) and (candidate := probing_candidate(seen)) is not None:
            self._probe = in_thread(_QUESTION, partial(self._try_from, candidate, seen.source, _probe_timeout(seen)))

    def _try_from(self, candidate: Address, source: Address, timeout: int | None) -> bool | None:
        with self._topology.repoint_lock(candidate):
            promotion = self._topology.metadata.promotion
            if promotion is not None and promotion.to == str(candidate):
                return None
            try:
                with self._topology.connect(candidate) as server:
                    return server.reaches(source, timeout)
            except ServerError as error:
                logger.info("cannot ask %s whether it reaches %s: %s", candidate, source, error)
                return None

    def _ask(self, node: MemberStatus, source: Address) -> object:
        """Return one of `_ANSWERS`, or None if the node does not say what it finds."""
        try:
            return self._topology.connections.call_node(self._cluster, node, _REACH_RPC, str(source), _REACH_TIMEOUT)
        except rpc.RpcError:
            return None

    def _handle_reach(self, request: object) -> object:
        """Tell the leader what this node finds: one of `_ANSWERS`, or None for an unknown address."""
        endpoint = next((at for at in self._topology.source_settings().servers if str(at) == request), None)
        return None if endpoint is None else _ANSWERS[self._look(endpoint)]

    def _look(self, endpoint: Address) -> Found:
        """Log in as the reader would. If a waiting commit blocks that, a reserve session still reaches the source."""
        state = self._topology.state
        settings = self._topology.source_settings()
        started = runtime.monotonic()
        timeout = min(_MAX_LOGIN_TIMEOUT, settings.failover.silence_timeout)
        if self._topology.observe().host_silence is not None:
            timeout = min(timeout, _SILENT_HOST_TIMEOUT)
        try:
            with self._topology.connections.as_reader(endpoint, settings, timeout) as server:
                if (identity := source_identity(state)) and read_key_like(server, identity) != identity:
                    return Found.OTHER_SERVER
                if settings.failover.mode == "off" or state.metadata.settings.accept_missing:
                    return Found.SOURCE
                gtids = read_gtids(server)
                unused = self._topology.domains.find(gtids, state)
                return Found.OTHER_SERVER if lost_gtids(gtids, state.executed, unused) else Found.SOURCE
        except ServerError as error:
            if isinstance(error, Unanswered) and self._ingest.reserve.is_answered(timeout / 4):
                return Found.SOURCE
            return _classify(error, has_timed_out=runtime.monotonic() - started >= timeout)


def _without_stragglers(asked: list[_Question]) -> list[_Question]:
    """Wait for the answers, but only briefly once a node has reached the source. The link that the leader has lost may
    also lead to another node, whose answer would then never come.
    """

    def have_all_answered() -> bool:
        return all(answer.done() for _, answer in asked)

    def has_one_reached() -> bool:
        return any(answer.done() and answer.result() is True for _, answer in asked)

    wait_until(lambda: have_all_answered() or has_one_reached(), _REACH_TIMEOUT, _ANSWER_INTERVAL)
    if not has_one_reached():
        return asked
    wait_until(have_all_answered, _STRAGGLER_TIMEOUT, _ANSWER_INTERVAL)
    return [(voter, answer) for voter, answer in asked if answer.done()]


def _tally(source: Address, found: Found, answers: list[object], voters: int) -> Outage:
    """Combine what the leader has found with the `answers` of other nodes. `voters` also counts those that are down."""
    has_left = [_ANSWERS[found], *answers].count(_HAS_LEFT) > voters // 2
    return Outage(source, 0.0, found, is_confirmed=bool(answers) and True not in answers, has_left=has_left)


def _probe_timeout(seen: Observation) -> int | None:
    """Return the seconds that the candidate gets to reach the source, if the usual attempt would outlast the wait."""
    if (left := crash_wait_left(seen)) is not None and left < USUAL_PROBE_SECONDS:
        return 1  # the least that MySQL accepts
    limits = seen.config.source.failover
    if limits.silence_timeout + USUAL_PROBE_SECONDS <= limits.after:
        return None
    return max(1, int(limits.silence_timeout))


def _findings(outage: Outage) -> tuple[object, ...]:
    return outage.found, outage.is_confirmed, outage.has_left, outage.candidate_reaches


def _is_suspect(seen: Observation) -> bool:
    """Return whether to look for a source that sends nothing. The reader may just be paused or reconnecting."""
    reader = seen.reader
    poll = seen.poll(seen.source)
    if reader.is_receiving or poll.run_by_others:
        return False
    has_failed = reader.state is not SourceState.STOPPED and (reader.error is not None or reader.is_silent)
    if not seen.manages_source:
        return has_failed and seen.has_other_voter and reader.state is not SourceState.REFUSED
    return has_failed or poll.is_overdue


def _classify(error: ServerError, *, has_timed_out: bool) -> Found:
    if isinstance(error, Refused):
        is_unknown = isinstance(error, UnknownKeyError) or error.code in (*UNKNOWN_LOGIN, *_CLIENT_ERRORS)
        return Found.UNKNOWN_LOGIN if is_unknown else Found.REFUSAL
    if not isinstance(error, Disconnected) or (error.code and error.code not in _CLIENT_ERRORS):
        return Found.REFUSAL
    cause = error.__cause__
    dns_error = cause.errno if isinstance(cause, socket.gaierror) else None
    if has_timed_out or dns_error == socket.EAI_AGAIN:
        return Found.SILENCE
    is_vacant = isinstance(cause, ConnectionRefusedError) or dns_error in _NO_SUCH_NAME
    return Found.NO_SERVER if is_vacant else Found.NO_ROUTE
