"""Disks that come back when the cluster has gone on without them: they help nobody to lead a second history."""

from __future__ import annotations

import shutil
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.clusters.lab import Lab, Node, new_deadline, note, notes, poll_until

from kingbus_node.raft.errors import OutdatedLogError


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path / "lab") as lab:
        yield lab


def three(lab: Lab) -> list[Node]:
    """A cluster of three that began with the first one."""
    nodes = [lab.add(lab.network.add_proxy(), election_timeout=1.0).start() for _ in range(3)]
    nodes[0].cluster.bootstrap(deadline=new_deadline())
    for node in nodes[1:]:
        nodes[0].cluster.add_member(node.name, node.address, deadline=new_deadline())
    poll_until(lambda: [m.role for m in nodes[0].cluster.members()] == ["voter"] * 3, "all vote")
    lab.write("old")
    lab.settle()
    return nodes


def image(node: Node, directory: Path) -> Path:
    """A copy of its disk, as it is now."""
    node.stop()
    shutil.copytree(node.directory, directory / node.name)
    node.start()
    return directory / node.name


def restore(node: Node, copy: Path) -> None:
    """The node does not run, and will have that disk again."""
    node.stop()
    node.lose_disk()
    shutil.copytree(copy, node.directory)


def go_on(node: Node) -> None:
    """As `kingbus_node.node` does: with an empty disk, if this one is of no use any more."""
    failure = node.cluster.failure
    assert failure is None or isinstance(failure, OutdatedLogError), failure
    if failure is not None:
        node.stop()
        node.lose_disk()
        node.start()


def remembers(node: Node, peer: Node, index: int) -> bool:
    """Whether a node knows that the disk of another one was that far."""
    known = node.cluster._raft._peer_progress.get(peer.address, {})
    return any(standing.committed >= index for standing in known.values())


def test_removed_machines_that_come_back_from_copies_are_no_majority(lab: Lab, tmp_path: Path) -> None:
    """Of three, two are removed, and the third was restarted since. By their disks the two are enough for a leader."""
    first, second, third = three(lab)
    copies = [image(node, tmp_path) for node in (second, third)]
    lab.write("more")
    lab.settle()
    for node in (third, second):
        lab.leader().cluster.remove_member(node.name, new_deadline())
        node.stop()
    lab.write("ACKNOWLEDGED")
    first.stop()
    first.start()
    poll_until(lambda: first.ready, "it leads again")
    lab.network.partition([second.address], [third.address])  # until they have met somebody who knows
    for node, copy in zip((second, third), copies, strict=True):
        restore(node, copy)
        node.start()
        assert node.cluster.is_voter
    poll_until(lambda: not (second.cluster.is_voter or third.cluster.is_voter), "both know that they were removed")
    lab.network.heal()
    lab.write("later")
    assert first.ready
    assert not any(node.cluster.is_leader for node in (second, third))
    assert notes(first.log) == ["old", "more", "ACKNOWLEDGED", "later"]


def test_a_restored_node_that_reaches_nobody_is_told_all_the_same(lab: Lab, tmp_path: Path) -> None:
    """A leader and the restored node have what was acknowledged; the third node does not. The leader reaches the
    restored one, which cannot connect to it; and it does not reach the third.
    """
    nodes = three(lab)
    restored = next(node for node in nodes if not node.cluster.is_leader)
    copy = image(restored, tmp_path)
    leader = lab.leader()
    (third,) = [node for node in nodes if node not in (restored, leader)]
    lab.settle()
    lab.network.partition([leader.address], [third.address])
    index = leader.cluster.leader_term().propose([note("ACKNOWLEDGED")])
    assert leader.cluster.leader_term().wait_committed(index, new_deadline())
    poll_until(lambda: remembers(leader, restored, index), "the leader remembers that it is there")
    restore(restored, copy)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        lab.network.set_target(leader.address, *silent.getsockname())
        restored.start()
        poll_until(lambda: not restored.cluster.is_voter, "it is told")
        told = time.monotonic()
        poll_until(lambda: third.cluster._raft.campaign_start > told + 2, "the third one stands for election")
        assert not third.cluster.is_leader
        lab.network.heal()
        lab.network.set_target(leader.address, "127.0.0.1", leader.cluster.listens_at.port)

    def whole() -> bool:
        go_on(restored)
        return all("ACKNOWLEDGED" in notes(node.log) for node in nodes)

    poll_until(whole, "all to hold it")


def test_an_only_voter_that_was_restored_keeps_its_log(lab: Lab, tmp_path: Path) -> None:
    """A second node has the log, and no vote: nobody could lead if the first one gave up what it has."""
    first = lab.add(lab.network.add_proxy(), election_timeout=1.0).start()
    second = lab.add(lab.network.add_proxy(), election_timeout=1.0).start()
    first.cluster.bootstrap(deadline=new_deadline())
    lab.write("old")
    copy = image(first, tmp_path)
    lab.leader()
    first.cluster.add_member(second.name, second.address, deadline=new_deadline())
    lab.write("new")
    index = first.log.last_index
    poll_until(
        lambda: remembers(second, first, index) and second.cluster.commit_index >= index, "the second one has it"
    )
    restore(first, copy)
    first.start()
    poll_until(lambda: "kingbus init --force-new-cluster" in str(first.cluster.waiting_for), "it says what to do")
    assert first.cluster.failure is None
    assert notes(first.log) == ["old"]
    second.cluster.force_new_cluster(new_deadline())
    lab.write("later")
    assert notes(second.log) == ["old", "new", "later"]


def copied(lab: Lab, first: Node) -> Node:
    """A machine with a copy of the disk of `first`, which goes on, and with another address."""
    copy = lab.add(lab.network.add_proxy(), election_timeout=1.0)
    shutil.copytree(first.directory, copy.directory)
    return copy


def test_a_copy_of_the_only_node_does_not_lead_beside_it(lab: Lab) -> None:
    """Somebody makes the second machine of the first one: with another name and another address, and the same data."""
    first = lab.add(lab.network.add_proxy(), election_timeout=1.0).start()
    first.cluster.bootstrap(deadline=new_deadline())
    lab.write("old")
    second = copied(lab, first).start()
    poll_until(lambda: second.cluster.waiting_for is not None, "it waits")
    assert "copy of another node's, empty it" in str(second.cluster.waiting_for)
    assert not second.cluster.is_voter


def test_the_only_node_may_move(lab: Lab) -> None:
    """As a pod does with its namespace: the name is the same, and the address is not."""
    first = lab.add(lab.network.add_proxy(), election_timeout=1.0).start()
    first.cluster.bootstrap(deadline=new_deadline())
    lab.write("old")
    first.stop()
    moved = copied(lab, first)
    moved.name = first.name
    moved.start()
    lab.write("new")
    assert notes(moved.log) == ["old", "new"]
