"""A node of a deleted cluster is elected just after the leader has released the source and exited."""

import threading
import time
from types import SimpleNamespace

import pytest

from kingbus_node.cluster.leader_thread import LeaderThread
from kingbus_node.demo.waiting import wait_until
from kingbus_node.failover.release import release_source
from kingbus_node.raft.errors import NotLeaderError
from kingbus_node.store.metadata import Metadata


@pytest.mark.parametrize(("released_term", "manages"), [(7, False), (6, True)])
def test_next_leader_manages_the_source_only_if_it_is_not_released(released_term, manages):
    topology = SimpleNamespace(is_managed=True, is_standby=False, metadata=Metadata(), source=lambda: "db1:3306")
    worked = threading.Event()

    def work(term):
        worked.set()
        manager.wait(term)

    def win_election():
        topology.metadata, cluster.term = Metadata(Metadata.released_term.to(released_term)), 8
        manager.set_term(SimpleNamespace(ended=False))
        raise NotLeaderError(None)

    manager = LeaderThread("manager", work)
    cluster = SimpleNamespace(is_new=False, term=7, leader_term=win_election)
    manager.start()
    try:
        release_source(topology, cluster, [manager], time.monotonic())
        wait_until(lambda: worked.is_set() or "manager" not in [one.name for one in threading.enumerate()], 30, "it")
        assert worked.is_set() == manages
    finally:
        manager.stop()
