"""Nodes that are partitioned from the majority stop serving replicas within the isolation timeout."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from support.clusters.lab import TIMEOUT, Lab, Node

from kingbus_node.cluster.transport.links import Link
from kingbus_node.demo.waiting import wait_until
from kingbus_node.serve.read_lease import ReadLease

ISOLATION = 3.0
ROUND_TRIP = 0.3
"""Seconds between distant sites. The election timeout grows to ten times this value."""


@dataclass
class ContactRecorder:
    """A record of the quorum contact times that are published to the serve processes."""

    times: list[float] = field(default_factory=list)

    def publish_contact(self, nanoseconds: int) -> None:
        self.times.append(nanoseconds / 1e9)


@contextmanager
def read_lease_on(node: Node) -> Iterator[tuple[ReadLease, ContactRecorder]]:
    """Run a read lease on the node, and wait until it may serve."""
    recorder = ContactRecorder()
    read_lease = ReadLease(node.cluster, recorder, ISOLATION)
    read_lease.start()
    try:
        wait_until(
            lambda: read_lease.unready_reason() is None, TIMEOUT, "the node to be level with a quorum", interval=0.005
        )
        yield read_lease, recorder
    finally:
        read_lease.stop()


@pytest.mark.parametrize(("size", "away"), [(3, 1), (5, 2)], ids=["a follower", "a leader and its follower"])
def test_long_round_trips_do_not_extend_isolation_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int, away: int
) -> None:
    measured = Link.add_round_trip
    monkeypatch.setattr(Link, "add_round_trip", lambda link, _: measured(link, ROUND_TRIP))
    with Lab(tmp_path) as lab:
        nodes = lab.start_cluster(size, election_timeout=1.0)
        wait_until(
            lambda: all(n.cluster._terms.status.election_timeout >= 2.9 for n in nodes),
            TIMEOUT,
            "timeouts to grow",
            interval=0.005,
        )
        intervals = [n.cluster._loop.call(lambda raft: raft.settings.heartbeat_interval) for n in nodes]
        assert max(intervals) < 0.2, "they come as often as before"
        lab.write("x")
        leader = lab.leader()
        follower = next(node for node in nodes if node is not leader)
        isolated = [follower, leader][:away]
        with read_lease_on(follower) as (read_lease, recorder):
            lab.network.partition([n.address for n in isolated], [n.address for n in nodes if n not in isolated])
            partition_time = time.monotonic()
            wait_until(
                lambda: read_lease.unready_reason() is not None and not follower.cluster.has_quorum_contact,
                TIMEOUT,
                "the fence to close",
                interval=0.005,
            )
            assert recorder.times[-1] <= partition_time, "it has counted from later than it was cut off"
            lab.network.heal()
            wait_until(lambda: read_lease.unready_reason() is None, TIMEOUT, "the node to serve again", interval=0.005)
