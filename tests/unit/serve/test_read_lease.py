"""The read lease: a node serves while it is caught up with a quorum, and for a bounded time afterwards."""

import math
from dataclasses import dataclass, field

import pytest

from kingbus_node.serve.read_lease import ReadLease

ISOLATION = 3.0


@dataclass
class Node:
    """A node whose clock the test controls."""

    now: float = 100.0
    contact: float = -math.inf
    commit_index: int = 5
    known_commit_index: int = 5
    ineligible_reason: str | None = None
    leases: list[int] = field(default_factory=list)
    lease: ReadLease = field(init=False)

    def __post_init__(self) -> None:
        self.lease = ReadLease(self, self, ISOLATION, lambda: self.now)

    @property
    def waiting_for(self) -> str | None:
        return "nobody answers" if self.now - self.contact > 1 else None

    def publish_contact(self, nanoseconds: int) -> None:
        self.leases.append(nanoseconds)

    def serves(self, *, at: float, contact: float | None = None) -> bool:
        """Return whether the node serves at a given time, after a check with the given quorum contact."""
        self.now = at
        if contact is not None:
            self.contact = contact
        self.lease.renew()
        return self.lease.unready_reason() is None


@pytest.fixture
def node() -> Node:
    return Node()


def test_node_does_not_serve_before_first_quorum_contact(node: Node) -> None:
    assert not node.serves(at=100.0)
    reason = node.lease.unready_reason()
    assert reason == "this node has not caught up with a quorum yet: nobody answers"
    assert node.leases == []


def test_lease_counts_from_last_contact_not_from_renewal(node: Node) -> None:
    assert node.serves(at=102.0, contact=100.0)
    assert node.leases == [100_000_000_000]
    assert node.serves(at=102.9)
    assert not node.serves(at=103.1)
    assert "3.1 s ago: nobody answers" in (node.lease.unready_reason() or "")
    assert node.leases == [100_000_000_000], "looking prolongs nothing"
    assert node.serves(at=104.0, contact=103.5)


def test_losing_the_leader_does_not_shorten_the_lease(node: Node) -> None:
    assert node.serves(at=100.0, contact=100.0)
    assert node.serves(at=102.0, contact=-math.inf)
    assert not node.serves(at=103.1)


def test_lagging_node_does_not_serve_despite_quorum_contact(node: Node) -> None:
    node.known_commit_index = 100
    assert not node.serves(at=100.0, contact=100.0)
    assert "it is 95 entries behind" in (node.lease.unready_reason() or "")
    assert node.leases == []
    node.commit_index = 100
    assert node.serves(at=100.1)


def test_node_one_renewal_behind_counts_as_caught_up(node: Node) -> None:
    """Under load, some committed entries are always still on their way."""
    for tick in range(20):
        node.known_commit_index = 7 + tick
        node.commit_index = 6 + tick
        assert node.serves(at=100.0 + tick, contact=100.0 + tick) or not tick
    assert node.leases[-1] == 118_000_000_000


def test_lease_expires_when_node_stays_behind(node: Node) -> None:
    assert node.serves(at=100.0, contact=100.0)
    node.known_commit_index = 6
    assert node.serves(at=102.0, contact=102.0)
    assert not node.serves(at=104.0, contact=104.0)


def test_reconnected_node_is_not_caught_up_by_stale_commit_index(node: Node) -> None:
    assert node.serves(at=100.0, contact=100.0)
    assert not node.serves(at=110.0)
    node.known_commit_index = 100
    assert not node.serves(at=111.0, contact=111.0)


def test_blocked_node_stops_serving_immediately(node: Node) -> None:
    assert node.serves(at=100.0, contact=100.0)
    node.ineligible_reason = "this disk is of another cluster"
    leases = list(node.leases)
    assert not node.serves(at=101.0, contact=101.0)
    assert (node.lease.unready_reason(), node.leases) == (node.ineligible_reason, leases)
