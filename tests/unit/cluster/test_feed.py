"""The Raft loop drives a feed itself, and reports a commit to it only after a majority's fsync."""

import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.clusters.disk_faults import LONG_ELECTION_TIMEOUT, FaultyDisks
from support.clusters.lab import TIMEOUT, Lab, note, notes

from kingbus_node.demo.waiting import wait_until


class Texts:
    """A feed that makes one entry of all that was written to it since the last one."""

    def __init__(self) -> None:
        self.writer, self._socket = socket.socketpair()
        self._socket.setblocking(False)
        self.indexes: list[int] = []
        self.acknowledged = 0
        self.was_dropped = threading.Event()

    def fileno(self) -> int:
        return self._socket.fileno()

    def committed(self, index: int) -> bool:
        self.acknowledged = index
        return True

    def pull(self, offer) -> bool:
        try:
            text = self._socket.recv(1000).decode()
        except BlockingIOError:
            return True
        index = offer(note(text))
        if index is not None:
            self.indexes.append(index)
        return index is not None

    def dropped(self) -> None:
        self.was_dropped.set()

    def write(self, text: str) -> int:
        """Write, and return the index of the entry once it is in the log."""
        count = len(self.indexes)
        self.writer.send(text.encode())
        wait_until(lambda: len(self.indexes) > count, TIMEOUT, "the loop reads the feed", interval=0.005)
        return self.indexes[-1]

    def close(self) -> None:
        self.writer.close()
        self._socket.close()


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as lab:
        lab.start_cluster(3, election_timeout=LONG_ELECTION_TIMEOUT, slow_sync=120)
        # The leader logs the members' names by itself, and that entry must not fall among those of a test.
        loop = lab.leader().cluster._loop
        wait_until(
            lambda: loop.call(lambda raft: all(member.name for member in raft.configuration.members)),
            TIMEOUT,
            "the members' names to be recorded",
        )
        yield lab


@pytest.fixture
def feed() -> Iterator[Texts]:
    feed = Texts()
    yield feed
    feed.close()


def test_entries_in_quick_succession_reach_every_node(lab: Lab, feed: Texts) -> None:
    leader = lab.write("before")
    with leader.cluster.attach_feed(leader.cluster.leader_term(), feed):
        for _ in range(200):
            feed.writer.send(b"x")
            threading.Event().wait(0.0005)  # paces the load; nothing depends on it
        wait_until(
            lambda: "".join(notes(leader.log)[1:]) == "x" * 200, TIMEOUT, "everything is committed", interval=0.005
        )
        wait_until(lambda: feed.acknowledged == feed.indexes[-1], TIMEOUT, "and acknowledged", interval=0.005)
    assert feed.was_dropped.is_set()
    lab.check_equal()


@pytest.mark.parametrize("hanging", ["leader and one follower", "both followers"])
def test_nothing_is_acknowledged_before_a_majority_has_synced(
    lab: Lab, feed: Texts, monkeypatch: pytest.MonkeyPatch, hanging: str
) -> None:
    disks, leader = FaultyDisks(monkeypatch), lab.write("before")
    first, second = (node for node in lab.running_nodes() if node is not leader)
    lab.check_equal()
    releases = [disks.hang(first), disks.hang(second if hanging == "both followers" else leader)]
    term = leader.cluster.term
    with leader.cluster.attach_feed(leader.cluster.leader_term(), feed):
        try:
            index = feed.write("one")
            wait_until(
                lambda: all(node.log.last_index == index for node in lab.running_nodes()),
                TIMEOUT,
                "every node has written it",
                interval=0.005,
            )
            wait_until(
                lambda: any(node.log.durable_index == index for node in lab.running_nodes()),
                TIMEOUT,
                "one has synced it",
                interval=0.005,
            )
            feed.writer.send(b"two")
            feed.writer.send(b"three")
            for _ in range(2):  # heartbeats continue although two loops are blocked in fsync
                contact = leader.cluster.contact
                wait_until(
                    lambda contact=contact: leader.cluster.contact > contact, TIMEOUT, "a heartbeat", interval=0.005
                )
            assert feed.acknowledged < index
            assert feed.indexes == [index], "the feed is not read during a commit"
        finally:
            for release in releases:
                release.set()
        wait_until(lambda: feed.acknowledged > index, TIMEOUT, "both entries are acknowledged", interval=0.005)
    assert leader.cluster.term == term
    lab.check_equal()
    assert notes(leader.log) == ["before", "one", "twothree"]


def test_feed_is_dropped_when_leadership_is_lost(lab: Lab, feed: Texts) -> None:
    leader = lab.write("before")
    with leader.cluster.attach_feed(leader.cluster.leader_term(), feed):
        index = feed.write("mine")
        wait_until(lambda: feed.acknowledged == index, TIMEOUT, "it is acknowledged", interval=0.005)
        leader.cluster.suspend("the test says so")
        wait_until(feed.was_dropped.is_set, TIMEOUT, "the feed is dropped", interval=0.005)
        lab.write("another leader's")
        lab.check_equal()
        assert feed.acknowledged == index
