"""Any node accepts a leader-only command and forwards it. The leader runs it at most once."""

import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from support.clusters.lab import TIMEOUT, Lab, Node, new_deadline

from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.forwarding import LeaderForwarder, LeaderlessError
from kingbus_node.cluster.transport import transport
from kingbus_node.cluster.transport.hello import Hello
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import NotLeaderError, OutcomeUnknownError
from kingbus_node.store.entry import Entry, Kind, Meta
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

STREAM = "kitchen"


@dataclass(frozen=True)
class Baked:
    """The response to a command."""

    by: str
    what: list[str]


@dataclass
class Kitchen:
    """One node's example commands and their forwarder."""

    node: Node
    baked: list[str] = field(default_factory=list)
    refusal: Exception | None = None

    def __post_init__(self) -> None:
        self.forward = LeaderForwarder(self.node.cluster, STREAM, 60.0, {"bake": self.bake, "stir": self.stir}, None)

    def bake(self, what: list[str], hot: bool = True) -> Baked:
        self.node.cluster.leader_term()
        self.baked += what
        if self.refusal is not None:
            raise self.refusal
        return Baked(self.node.name, [*what, str(hot)])

    def stir(self) -> None:
        self.bake(["stirred"])


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as lab:
        yield lab


@pytest.fixture
def kitchens(lab: Lab) -> list[Kitchen]:
    """Return the commands of three nodes, the leader's first."""
    nodes = lab.start_cluster(3, election_timeout=6.0)  # no spurious election on a busy machine
    leader = lab.write("known to all")
    wait_until(
        lambda: {node.cluster.leader for node in nodes} == {leader.name},
        TIMEOUT,
        "all to know the leader",
        interval=0.005,
    )
    return [Kitchen(node) for node in sorted(nodes, key=lambda node: node is not leader)]


def test_leader_runs_command_and_returns_result_or_rejection(kitchens: list[Kitchen]) -> None:
    leader, *others = kitchens
    for kitchen in kitchens:
        assert kitchen.forward(kitchen.bake, ["bread"], hot=False) == Baked(leader.node.name, ["bread", "False"])
        kitchen.forward(kitchen.stir)
    assert leader.baked == ["bread", "stirred"] * 3
    assert [other.baked for other in others] == [[], []]
    leader.refusal = CommandRejected(
        "no flour", cause=OSError("eaten"), advice=Message("See ", suggest("status")), missing="500 g"
    )
    for kitchen in kitchens:
        with pytest.raises(CommandRejected, match="no flour") as rejected:
            kitchen.forward(kitchen.bake, ["bread"])
        assert (rejected.value.kind, rejected.value.extra) == (Rejection.CONFLICT, {"missing": "500 g"})
        assert rejected.value.problem == leader.refusal.problem
        with pytest.raises(LookupError):  # also on the leader, or an unregistered command would go unnoticed
            kitchen.forward(lambda: None)


def test_command_with_unknown_outcome_is_not_retryable(kitchens: list[Kitchen]) -> None:
    """A retry could undo an opposite command that has been acknowledged in the meantime."""
    leader, follower, _ = kitchens
    for kitchen in (leader, follower):
        leader.baked.clear()
        leader.refusal = NotLeaderError(None)
        with pytest.raises(LeaderlessError) as leaderless:
            kitchen.forward(kitchen.bake, ["bread"])
        assert leaderless.value.retryable
        leader.refusal = OutcomeUnknownError(None)
        with pytest.raises(CommandRejected, match="may have taken effect") as rejected:
            kitchen.forward(kitchen.bake, ["bread"])
        assert not isinstance(rejected.value, LeaderlessError)
        assert not rejected.value.retryable
        assert leader.baked == ["bread"] * 2


def test_proposal_has_unknown_outcome_after_leadership_loss(lab: Lab, kitchens: list[Kitchen]) -> None:
    leader, *others = (kitchen.node for kitchen in kitchens)
    leader_term = leader.cluster.leader_term()
    lab.network.partition([leader.address], [other.address for other in others])
    index = leader_term.propose([Entry(Kind.STATE, meta=Meta(json={"note": "alone"}))])
    with pytest.raises(OutcomeUnknownError):
        leader_term.wait_committed(index, new_deadline())
    with pytest.raises(NotLeaderError) as lost:
        leader_term.barrier(new_deadline())
    assert not isinstance(lost.value, OutcomeUnknownError)
    wait_until(lambda: any(other.cluster.is_leader for other in others), TIMEOUT, "another leader", interval=0.005)


def test_waiting_for_hung_leader_ends_when_leader_changes(kitchens: list[Kitchen]) -> None:
    leader, follower, third = kitchens
    received = threading.Event()

    def hang(connection: socket.socket, _peer: Hello) -> None:
        received.set()
        connection.recv(1 << 10)
        connection.recv(1)  # blocks until the follower gives up

    leader.node.cluster.serve_streams(STREAM, hang)
    with ThreadPoolExecutor(1) as pool:
        answer = pool.submit(follower.forward, follower.bake, ["bread"])
        assert received.wait(30)
        leader.node.cluster.membership.transfer(third.node.name, new_deadline())
        with pytest.raises(CommandRejected, match="may have taken effect"):
            answer.result(30)


def test_command_is_rejected_without_a_leader(kitchens: list[Kitchen]) -> None:
    leader, follower, third = kitchens
    leader.node.stop()
    third.node.stop()
    wait_until(lambda: follower.node.cluster.leader is None, TIMEOUT, "the leader to be missed", interval=0.005)
    with pytest.raises(LeaderlessError, match="needs a leader, and this node knows of none"):
        follower.forward(follower.bake, ["bread"])


def test_leader_rejects_commands_from_node_with_wrong_or_no_token(kitchens: list[Kitchen]) -> None:
    """Otherwise one such node would give any client control of the cluster."""
    leader, follower, third = kitchens
    for kitchen, proof in ((leader, "new one"), (follower, ""), (third, "another")):
        kitchen.forward = LeaderForwarder(kitchen.node.cluster, STREAM, 60.0, {"bake": kitchen.bake}, proof.split)
    for kitchen in (follower, third):
        with pytest.raises(CommandRejected) as rejected:
            kitchen.forward(kitchen.bake, ["bread"])
        assert rejected.value.kind is Rejection.FORBIDDEN
    assert leader.baked == []
    follower.forward = LeaderForwarder(follower.node.cluster, STREAM, 60.0, {"bake": follower.bake}, lambda: ["one"])
    assert follower.forward(follower.bake, ["bread"]).by == leader.node.name


def test_leader_at_stream_limit_gives_retryable_error(kitchens: list[Kitchen], monkeypatch: pytest.MonkeyPatch) -> None:
    _, follower, _ = kitchens
    with monkeypatch.context() as patch:
        patch.setattr(transport, "MAX_STREAMS", 0)
        with pytest.raises(LeaderlessError, match="limit of 0 streams"):
            follower.forward(follower.bake, ["bread"])
    follower.forward(follower.bake, ["bread"])


def test_thread_exhaustion_gives_retryable_error(kitchens: list[Kitchen], monkeypatch: pytest.MonkeyPatch) -> None:
    _, follower, _ = kitchens
    start = threading.Thread.start

    def refuse(thread: threading.Thread) -> None:
        if thread.name == "raft-name":
            raise RuntimeError("can't start new thread")
        start(thread)

    with monkeypatch.context() as limit:
        limit.setattr(threading.Thread, "start", refuse)
        with pytest.raises(LeaderlessError, match="can't start new thread"):
            follower.forward(follower.bake, ["bread"])
    follower.forward(follower.bake, ["bread"])


def test_leader_that_serves_no_such_stream_must_be_called_directly(kitchens: list[Kitchen]) -> None:
    _, follower, _ = kitchens
    unsupported = LeaderForwarder(follower.node.cluster, "unheard-of", 10.0, {"bake": follower.bake}, None)
    with pytest.raises(CommandRejected, match=r"send it there directly: .* serves no streams") as rejected:
        unsupported(follower.bake, ["bread"])
    assert not rejected.value.retryable


def test_malformed_or_truncated_response_is_reported(kitchens: list[Kitchen]) -> None:
    leader, follower, _ = kitchens

    def nonsense(connection: socket.socket, _peer: Hello) -> None:
        connection.recv(1 << 10)
        connection.sendall(b"[1]\n")

    def dies(connection: socket.socket, _peer: Hello) -> None:
        """Close the connection without a response, so that the outcome is unknown."""
        connection.recv(1 << 10)

    for behaviour, message in ((nonsense, "cannot parse the response"), (dies, "is truncated after")):
        leader.node.cluster.serve_streams(STREAM, behaviour)
        with pytest.raises(CommandRejected, match=message):
            follower.forward(follower.bake, ["bread"])


def test_forwarded_command_is_not_forwarded_again(kitchens: list[Kitchen], monkeypatch: pytest.MonkeyPatch) -> None:
    _, one, other = kitchens
    received = threading.Event()
    answer = other.forward._handle

    def record_request(request: object) -> object:
        received.set()
        return answer(request, "sender")

    rpc.register(other.node.cluster, STREAM, record_request)
    monkeypatch.setattr(Cluster, "leader", property(lambda _: other.node.name))
    with pytest.raises(CommandRejected, match="is no longer the leader: try again"):
        one.forward(one.bake, ["bread"])
    assert received.is_set()
    assert other.baked == []
