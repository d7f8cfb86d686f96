"""Outdated data directories that return to a cluster cannot elect a leader with a diverged history."""

import shutil
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.clusters.lab import TIMEOUT, Lab, Node, new_deadline, note, notes

from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import OutdatedLogError


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path / "lab") as lab:
        yield lab


def start_three(lab: Lab) -> list[Node]:
    """Bootstrap a cluster on the first node, and grow it to three voters."""
    nodes = [lab.add(lab.network.add_proxy(), election_timeout=1.0).start() for _ in range(3)]
    nodes[0].cluster.bootstrapper.bootstrap(deadline=new_deadline())
    for node in nodes[1:]:
        nodes[0].cluster.membership.add(node.name, node.address, deadline=new_deadline())
    wait_until(
        lambda: [m.role for m in nodes[0].cluster.members()] == ["voter"] * 3, TIMEOUT, "all vote", interval=0.005
    )
    lab.write("old")
    lab.settle()
    return nodes


def image(node: Node, directory: Path) -> Path:
    """Copy the node's current data directory."""
    node.stop()
    shutil.copytree(node.directory, directory / node.name)
    node.start()
    return directory / node.name


def restore(node: Node, copy: Path) -> None:
    """Stop the node, and replace its data directory with the copy."""
    node.stop()
    node.lose_disk()
    shutil.copytree(copy, node.directory)


def reset_if_outdated(node: Node) -> None:
    """Restart with an empty data directory if the log is outdated, as the node process does."""
    failure = node.cluster.failure
    assert failure is None or isinstance(failure, OutdatedLogError), failure
    if failure is not None:
        node.stop()
        node.lose_disk()
        node.start()


def remembers(node: Node, peer: Node, index: int) -> bool:
    """Return whether `node` has recorded that `peer` reached `index`."""
    known = node.cluster._loop.call(lambda raft: dict(raft._peer_progress.get(peer.address, {})))
    return any(progress.committed >= index for progress in known.values())


def test_removed_members_restored_from_copies_form_no_quorum(lab: Lab, tmp_path: Path) -> None:
    """Two of three nodes are removed, and the other has restarted since. By their old logs, the two are a majority."""
    first, second, third = start_three(lab)
    copies = [image(node, tmp_path) for node in (second, third)]
    lab.write("more")
    lab.settle()
    for node in (third, second):
        lab.leader().cluster.membership.remove(node.name, new_deadline())
        node.stop()
    lab.write("ACKNOWLEDGED")
    first.stop()
    first.start()
    wait_until(lambda: first.ready, TIMEOUT, "it leads again", interval=0.005)
    # until each has reached the node that knows of the removal
    lab.network.partition([second.address], [third.address])
    for node, copy in zip((second, third), copies, strict=True):
        restore(node, copy)
        node.start()
        assert node.cluster.is_voter
    wait_until(
        lambda: not (second.cluster.is_voter or third.cluster.is_voter),
        TIMEOUT,
        "both know that they were removed",
        interval=0.005,
    )
    lab.network.heal()
    lab.write("later")
    assert first.ready
    assert not any(node.cluster.is_leader for node in (second, third))
    assert notes(first.log) == ["old", "more", "ACKNOWLEDGED", "later"]


@pytest.mark.parametrize("is_leader", [False, True])
def test_removed_node_says_so_and_does_not_suggest_a_new_cluster(lab: Lab, is_leader: bool) -> None:
    """A removed leader has the removal in its own log. A follower learns of it only from its peers' greetings."""
    nodes = start_three(lab)
    leader = lab.leader()
    removed = leader if is_leader else next(node for node in nodes if node is not leader)
    leader.cluster.membership.remove(removed.name, new_deadline())
    advice = (
        "this node was removed from its cluster, or replaced. Stop it, or run `kingbus members add ADDRESS` on a member"
    )
    wait_until(lambda: removed.cluster.waiting_for == advice, TIMEOUT, "it to say so")
    removed.stop()
    removed.start()
    wait_until(lambda: removed.cluster.waiting_for == advice, TIMEOUT, "it to say so after a restart")


def test_restored_node_loses_its_vote_over_incoming_link(lab: Lab, tmp_path: Path) -> None:
    """Only the leader and the restored node had the acknowledged entry. The leader can connect to the restored node,
    but not the reverse, and it is partitioned from the third node.
    """
    nodes = start_three(lab)
    restored = next(node for node in nodes if not node.cluster.is_leader)
    copy = image(restored, tmp_path)
    leader = lab.leader()
    (third,) = [node for node in nodes if node not in (restored, leader)]
    # Equal logs do not show that the restarted node has a link again, without which the leader would step down.
    wait_until(lambda: restored.cluster.leader == leader.name, TIMEOUT, "it to hear from the leader", interval=0.005)
    lab.settle()
    lab.network.partition([leader.address], [third.address])
    index = leader.cluster.leader_term().propose([note("ACKNOWLEDGED")])
    assert leader.cluster.leader_term().wait_committed(index, new_deadline())
    wait_until(
        lambda: remembers(leader, restored, index), TIMEOUT, "the leader remembers that it is there", interval=0.005
    )
    restore(restored, copy)
    with socket.create_server(("127.0.0.1", 0)) as unresponsive:
        lab.network.set_target(leader.address, *unresponsive.getsockname())
        restored.start()
        wait_until(lambda: not restored.cluster.is_voter, TIMEOUT, "it is told", interval=0.005)
        demoted_at = time.monotonic()
        wait_until(
            lambda: third.cluster._loop.call(lambda raft: raft.campaign_start) > demoted_at + 2,
            TIMEOUT,
            "the third one stands for election",
            interval=0.005,
        )
        assert not third.cluster.is_leader
        lab.network.heal()
        lab.network.set_target(leader.address, "127.0.0.1", leader.cluster.listens_at.port)

    def whole() -> bool:
        reset_if_outdated(restored)
        return all("ACKNOWLEDGED" in notes(node.log) for node in nodes)

    wait_until(whole, TIMEOUT, "all to hold it", interval=0.005)


def test_restored_only_voter_keeps_its_log(lab: Lab, tmp_path: Path) -> None:
    """The second node has the log but no vote, so no node could lead if the first one discarded its log."""
    first = lab.add(lab.network.add_proxy(), election_timeout=1.0).start()
    second = lab.add(lab.network.add_proxy(), election_timeout=1.0).start()
    first.cluster.bootstrapper.bootstrap(deadline=new_deadline())
    lab.write("old")
    copy = image(first, tmp_path)
    lab.leader()
    first.cluster.membership.add(second.name, second.address, deadline=new_deadline())
    lab.write("new")
    index = first.log.last_index
    wait_until(
        lambda: remembers(second, first, index) and second.cluster.commit_index >= index,
        TIMEOUT,
        "the second one has it",
        interval=0.005,
    )
    restore(first, copy)
    first.start()
    wait_until(
        lambda: "kingbus init --force-new-cluster" in str(first.cluster.waiting_for),
        TIMEOUT,
        "it says what to do",
        interval=0.005,
    )
    assert first.cluster.failure is None
    assert notes(first.log) == ["old"]
    second.cluster.bootstrapper.force_new_cluster(new_deadline())
    lab.write("later")
    assert notes(second.log) == ["old", "new", "later"]


def copied(lab: Lab, first: Node) -> Node:
    """Add a node with another address and a copy of the data directory of `first`."""
    copy = lab.add(lab.network.add_proxy(), election_timeout=1.0)
    shutil.copytree(first.directory, copy.directory)
    return copy


def test_clone_of_single_node_does_not_lead(lab: Lab) -> None:
    """The second machine is cloned from the first: it has another name and address, but the same data."""
    first = lab.add(lab.network.add_proxy(), election_timeout=1.0).start()
    first.cluster.bootstrapper.bootstrap(deadline=new_deadline())
    lab.write("old")
    second = copied(lab, first).start()
    wait_until(lambda: second.cluster.waiting_for is not None, TIMEOUT, "it waits", interval=0.005)
    assert "copy of another node's, empty it" in str(second.cluster.waiting_for)
    assert not second.cluster.is_voter


def test_single_node_can_change_its_address(lab: Lab) -> None:
    """Like a pod that moves to another namespace, it keeps its name and gets a new address."""
    first = lab.add(lab.network.add_proxy(), election_timeout=1.0).start()
    first.cluster.bootstrapper.bootstrap(deadline=new_deadline())
    lab.write("old")
    first.stop()
    moved = copied(lab, first)
    moved.name = first.name
    moved.start()
    lab.write("new")
    assert notes(moved.log) == ["old", "new"]
