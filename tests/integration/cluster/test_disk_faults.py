"""A node's disk hangs, fails or is full: the cluster continues without that node, and the node reports why."""

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.clusters.disk_faults import LONG_ELECTION_TIMEOUT, FaultyDisks
from support.clusters.lab import TIMEOUT, Lab, new_deadline, note, notes

from kingbus_node.cluster.watchdog import BLOCKED
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import ConsensusFailedError
from kingbus_node.raft.leadership import Leadership


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as lab:
        yield lab


@pytest.fixture
def disks(monkeypatch: pytest.MonkeyPatch) -> FaultyDisks:
    return FaultyDisks(monkeypatch)


def test_leader_with_hung_disk_transfers_leadership(lab: Lab, disks: FaultyDisks) -> None:
    lab.start_cluster(3, slow_sync=0.5, election_timeout=LONG_ELECTION_TIMEOUT)
    leader = lab.write("before")
    released = disks.hang(leader)
    try:
        leader.cluster.leader_term().propose([note("while it hangs")])
        wait_until(lambda: not leader.cluster.is_leader, TIMEOUT, "it hands over", interval=0.005)
        new = lab.write("after")
        assert new is not leader
        wait_until(lambda: leader.cluster.suspended, TIMEOUT, "it stops campaigning", interval=0.005)
        match = re.search(r"fsync has been running for more than ([\d.]+) s", leader.cluster.suspended or "")
        assert match
        assert float(match[1]) >= 0.5, "or its election timeout, which grows with round trips"
        assert leader.cluster.commit_index < new.cluster.commit_index, "it shows only what is on its own disk"
        wait_until(lambda: leader.cluster.has_quorum_contact, TIMEOUT, "it follows the new leader", interval=0.005)
    finally:
        released.set()
    wait_until(lambda: leader.cluster.suspended is None, TIMEOUT, "it may lead again", interval=0.005)
    lab.check_equal()
    assert notes(leader.log) == ["before", "while it hangs", "after"]


def test_leader_hands_over_and_knows_that_it_is_blocked_if_all_its_writes_hang(
    lab: Lab, disks: FaultyDisks, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = lab.start_cluster(3, slow_sync=1000)  # only the comparison with its followers can move it
    leader = lab.write("before")
    assert not leader.cluster.is_blocked
    released, store = disks.hang(leader), leader.log.set_hard_state
    monkeypatch.setattr(leader.log, "set_hard_state", lambda state: released.wait() and store(state))
    try:
        leader.cluster.leader_term().propose([note("while it hangs")])
        wait_until(lambda: any(n.cluster.is_leader for n in nodes if n is not leader), TIMEOUT, "it hands over")
        wait_until(lambda: leader.cluster.waiting_for == BLOCKED, TIMEOUT, "it cannot store the new term")
        wait_until(lambda: leader.cluster.is_blocked, TIMEOUT, "it tells the admin API so")
    finally:
        released.set()
    wait_until(lambda: not leader.cluster.is_blocked and not leader.cluster.is_leader, TIMEOUT, "it follows")
    lab.check_equal()
    assert notes(leader.log) == ["before", "while it hangs"]


def test_follower_with_hung_disk_does_not_block_commits(lab: Lab, disks: FaultyDisks) -> None:
    nodes = lab.start_cluster(3, election_timeout=LONG_ELECTION_TIMEOUT)
    leader = lab.write("before")
    follower = next(node for node in nodes if node is not leader)
    released = disks.hang(follower)
    try:
        texts = [f"entry {number}" for number in range(20)]
        for text in texts:
            lab.write(text)
        assert leader.cluster.is_leader
        assert follower.log.durable_index < leader.cluster.commit_index
        assert follower.cluster.commit_index < leader.cluster.commit_index
    finally:
        released.set()
    lab.check_equal()


def test_node_with_failed_disk_stops_and_peers_continue(lab: Lab, disks: FaultyDisks) -> None:
    lab.start_cluster(3, election_timeout=LONG_ELECTION_TIMEOUT)
    leader = lab.write("before")
    terms: list[object] = []
    leader.cluster.add_term_listener(terms.append)
    disks.fail(leader)
    leader.cluster.leader_term().propose([note("on its way")])
    wait_until(lambda: leader.cluster.failure is not None, TIMEOUT, "the failure is told", interval=0.005)
    wait_until(lambda: terms[-1:] == [None], TIMEOUT, "and that it does not lead", interval=0.005)
    assert not leader.cluster.has_quorum_contact
    with pytest.raises(ConsensusFailedError, match="the disk is broken"):
        leader.cluster.leader_term().propose([note("too late")])
    others = [node for node in lab.running_nodes() if node is not leader]
    new = lab.leader(others)
    assert new.cluster.leader_term().wait_committed(new.cluster.leader_term().propose([note("after")]), new_deadline())
    lab.check_equal(*others)


def test_leader_with_full_disk_is_suspended_until_space_is_free(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    lab.start_cluster(3, election_timeout=LONG_ELECTION_TIMEOUT)
    leader = lab.write("before")
    reason = "the disk is full: 5 bytes are free"
    journal = leader.cluster._journal
    monkeypatch.setattr(type(journal), "unwritable_reason", property(lambda self: reason if self is journal else None))
    monkeypatch.setattr(type(journal), "writable", property(lambda self: self is not journal))
    wait_until(lambda: not leader.cluster.is_leader, TIMEOUT, "it hands over", interval=0.005)
    new = lab.write("after")
    assert new is not leader
    assert leader.cluster.suspended == reason
    assert leader.log.last_index < new.log.last_index, "it takes nothing more"
    monkeypatch.undo()
    wait_until(lambda: leader.cluster.suspended is None, TIMEOUT, "there is room again", interval=0.005)
    lab.check_equal()


def test_single_node_with_full_disk_waits_for_space(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    (node,) = lab.start_cluster(1)
    lab.write("before")
    journal = node.cluster._journal
    monkeypatch.setattr(type(journal), "unwritable_reason", property(lambda _: "full"))
    monkeypatch.setattr(type(journal), "writable", property(lambda _: False))
    wait_until(lambda: not node.cluster.is_leader, TIMEOUT, "it stops leading", interval=0.005)
    assert node.cluster.suspended == "full"
    assert node.cluster.failure is None
    monkeypatch.undo()
    lab.write("after")
    assert notes(node.log) == ["before", "after"]


def test_corrupt_unreplicated_entry_does_not_stop_cluster(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """Two of three nodes are up, and the leader cannot send its last entry to the follower."""
    lab.start_cluster(3, election_timeout=LONG_ELECTION_TIMEOUT)
    leader = lab.write("before")
    follower, third = [node for node in lab.running_nodes() if node is not leader]
    third.stop()
    journal = follower.cluster._journal
    monkeypatch.setattr(type(journal), "writable", property(lambda self: self is not journal))
    monkeypatch.setattr(Leadership, "quorum_lacks_space", lambda _: False)  # so that the leader sends it nothing
    wait_until(
        lambda: leader.cluster._loop.call(lambda raft: raft.leadership.progress[follower.address].full),
        TIMEOUT,
        "the other one to take nothing",
        interval=0.005,
    )
    index = leader.cluster.leader_term().propose([note("nobody else has it", 4000)])
    wait_until(lambda: leader.log.durable_index >= index, TIMEOUT, "it is on the leader's disk", interval=0.005)
    file, (place, *_) = leader.log.locate_entries(index, index, 1)
    with file.path.open("r+b") as damaged:
        damaged.seek(place.offset + place.size - 1)
        damaged.write(b"?")
    leader.cluster._journal.clear_read_cache()
    monkeypatch.undo()
    lab.write("after")
    lab.check_equal()
    assert notes(leader.log) == ["before", "after"]
    assert [node.cluster.failure for node in (leader, follower)] == [None, None]


def test_command_entry_is_resent_after_followers_were_full(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """All disks are full. Then there is enough space for a short entry, but still for no more than that."""
    lab.start_cluster(3, election_timeout=LONG_ELECTION_TIMEOUT)
    leader = lab.write("before")
    journal = leader.cluster._journal
    monkeypatch.setattr(type(journal), "low_on_space", property(lambda _: True))
    with monkeypatch.context() as worse:
        worse.setattr(type(journal), "writable", property(lambda self: self is journal))
        index = leader.cluster.leader_term().propose([note("an order")])
        assert not leader.cluster.leader_term().wait_committed(index, time.monotonic() + 1)
    assert leader.cluster.leader_term().wait_committed(index, new_deadline())
    assert notes(leader.log) == ["before", "an order"]


def test_corrupt_tail_suspension_ends_once_index_is_committed(lab: Lab) -> None:
    lab.start_cluster(3, election_timeout=LONG_ELECTION_TIMEOUT)
    leader = lab.write("before")
    journal = leader.cluster._journal
    journal.corrupt_tail = leader.log.last_index + 1
    wait_until(
        lambda: "is corrupt" in str(leader.cluster.suspended), TIMEOUT, "it says why it does not lead", interval=0.005
    )
    lab.write("after")
    wait_until(lambda: leader.cluster.suspended is None, TIMEOUT, "it may lead again", interval=0.005)
