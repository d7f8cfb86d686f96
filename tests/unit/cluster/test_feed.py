"""The Raft loop drives a feed itself, and reports a commit to it only after a majority's fsync."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.clusters.disk_faults import LONG_ELECTION_TIMEOUT, FaultyDisks
from support.clusters.lab import Lab, note, notes, poll_until

from kingbus_node.cluster.feed import Offer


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

    def pull(self, offer: Offer) -> bool:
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
        poll_until(lambda: len(self.indexes) > count, "the loop reads the feed")
        return self.indexes[-1]

    def close(self) -> None:
        self.writer.close()
        self._socket.close()


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as lab:
        lab.start_cluster(3, election_timeout=LONG_ELECTION_TIMEOUT, slow_sync=120)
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
        poll_until(lambda: "".join(notes(leader.log)[1:]) == "x" * 200, "everything is committed")
        poll_until(lambda: feed.acknowledged == feed.indexes[-1], "and acknowledged")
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
            poll_until(
                lambda: all(node.log.last_index == index for node in lab.running_nodes()), "every node has written it"
            )
            poll_until(
                lambda: any(node.log.durable_index == index for node in lab.running_nodes()), "one has synced it"
            )
            feed.writer.send(b"two")
            feed.writer.send(b"three")
            for _ in range(2):  # heartbeats continue although two loops are blocked in fsync
                contact = leader.cluster.contact
                poll_until(lambda contact=contact: leader.cluster.contact > contact, "a heartbeat")  # type: ignore[misc]
            assert feed.acknowledged < index
            assert feed.indexes == [index], "the feed is not read during a commit"
        finally:
            for release in releases:
                release.set()
        poll_until(lambda: feed.acknowledged > index, "both entries are acknowledged")
    assert leader.cluster.term == term
    lab.check_equal()
    assert notes(leader.log) == ["before", "one", "twothree"]


def test_feed_is_dropped_when_leadership_is_lost(lab: Lab, feed: Texts) -> None:
    leader = lab.write("before")
    with leader.cluster.attach_feed(leader.cluster.leader_term(), feed):
        index = feed.write("mine")
        poll_until(lambda: feed.acknowledged == index, "it is acknowledged")
        leader.cluster.suspend("the test says so")
        poll_until(feed.was_dropped.is_set, "the feed is dropped")
        lab.write("another leader's")
        lab.check_equal()
        assert feed.acknowledged == index
