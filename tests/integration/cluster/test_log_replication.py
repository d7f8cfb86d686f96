"""Several nodes on real sockets and disks: they agree on one log, and lose nothing that was committed."""

import contextlib
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.clusters.lab import TIMEOUT, Lab, Node, contents, new_deadline, note, notes
from unit.store.samples import Source, executed

from kingbus_node import __version__
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import (
    ChangeRefusedError,
    ConsensusClosedError,
    ConsensusError,
    NotLeaderError,
)


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as lab:
        yield lab


def test_three_nodes_hold_the_same_log(lab: Lab) -> None:
    lab.start_cluster(3)
    leader = lab.leader()
    texts = [f"entry {number}" for number in range(300)]
    last = 0
    for text in texts:
        last = leader.cluster.leader_term().propose([note(text)])
    assert leader.cluster.leader_term().wait_committed(last, new_deadline())
    lab.check_equal()
    for node in lab.running_nodes():
        assert notes(node.log) == texts
        assert node.cluster.term == leader.cluster.term
        wait_until(
            lambda cluster=node.cluster: cluster.leader == leader.name and cluster.has_quorum_contact,
            TIMEOUT,
            "it knows the leader by name",
            interval=0.005,
        )
        # The leader may append a member's name meanwhile, and commits that entry by itself.
        wait_until(
            lambda log=node.log: log.visible_index == log.last_index,
            TIMEOUT,
            "all that is there can be read",
            interval=0.005,
        )
    follower = next(node for node in lab.running_nodes() if node is not leader)
    with pytest.raises(NotLeaderError) as refused:
        follower.cluster.leader_term().propose([note("not here")])
    assert refused.value.leader == leader.name


def test_one_node_commits_alone(lab: Lab) -> None:
    (node,) = lab.start_cluster(1)
    seen: list[LeaderTerm | None] = []
    commits: list[int] = []
    node.cluster.add_term_listener(seen.append)
    node.cluster.add_commit_listener(commits.append)
    lab.write("alone")
    wait_until(
        lambda: seen in ([node.cluster.leader_term()], [None, node.cluster.leader_term()]),
        TIMEOUT,
        "its reign is told, once",
        interval=0.005,
    )
    wait_until(lambda: commits[-1:] == [node.log.commit_index], TIMEOUT, "the commit is told", interval=0.005)
    node.stop()
    assert seen[-1] is None
    with pytest.raises(ConsensusClosedError):
        node.cluster.leader_term().propose([note("closed")])
    node.start()
    lab.write("again")
    assert notes(node.log) == ["alone", "again"]


def test_stopped_leader_is_replaced_and_rejoins_as_follower(lab: Lab) -> None:
    lab.start_cluster(3)
    first = lab.write("before")
    start_time = time.monotonic()
    first.stop()
    second = lab.write("while it is away")
    assert second is not first
    assert time.monotonic() - start_time < 60
    first.start()
    lab.write("after")
    lab.check_equal()
    assert notes(first.log) == ["before", "while it is away", "after"]


def test_leader_without_quorum_commits_nothing_and_steps_down(lab: Lab) -> None:
    nodes = lab.start_cluster(3)
    leader = lab.write("together")
    others = [node for node in nodes if node is not leader]
    leader_term = leader.cluster.leader_term()
    lab.network.partition([leader.address], [node.address for node in others])
    lost = leader_term.propose([note("alone")])
    with pytest.raises(NotLeaderError):
        leader_term.wait_committed(lost, new_deadline())
    assert not leader.cluster.is_leader
    wait_until(lambda: not leader.cluster.has_quorum_contact, TIMEOUT, "the loss of contact", interval=0.005)
    new = lab.leader(others)
    index = new.cluster.leader_term().propose([note("the others")])
    assert new.cluster.leader_term().wait_committed(index, new_deadline())
    with pytest.raises(NotLeaderError):
        leader_term.wait_committed(lost, new_deadline())  # even long after the step-down
    lab.network.heal()
    lab.write("together again")
    lab.check_equal()
    assert notes(leader.log) == ["together", "the others", "together again"]
    with pytest.raises(NotLeaderError):
        leader_term.wait_committed(lost, new_deadline())  # another entry is committed at that index
    wait_until(lambda: leader.cluster.has_quorum_contact, TIMEOUT, "contact", interval=0.005)


def test_rejoining_node_does_not_disrupt_leader(lab: Lab) -> None:
    nodes = lab.start_cluster(3)
    leader = lab.write("before")
    outsider = next(node for node in nodes if node is not leader)
    lab.network.partition([outsider.address], [node.address for node in nodes if node is not outsider])
    wait_until(lambda: not outsider.cluster.has_quorum_contact, TIMEOUT, "the outsider notices", interval=0.005)
    lab.write("without it")
    term = leader.cluster.term
    lab.network.heal()
    wait_until(lambda: outsider.cluster.has_quorum_contact, TIMEOUT, "the outsider is back", interval=0.005)
    lab.settle()
    assert leader.cluster.is_leader
    assert leader.cluster.term == outsider.cluster.term == term


def test_cut_peer_connections_lose_no_entries(lab: Lab) -> None:
    nodes = lab.start_cluster(3, election_timeout=0.5)  # short, to provoke leader changes
    lab.write("start")
    over = threading.Event()
    written: list[str] = []

    def work() -> None:
        while not over.is_set():
            text = f"entry {len(written)}"
            lab.write(text, size=2000)
            written.append(text)

    worker = threading.Thread(target=work)
    worker.start()
    try:
        for number in range(30):
            goal = len(written) + 3
            wait_until(
                lambda goal=goal: len(written) >= goal or not worker.is_alive(), TIMEOUT, "writes go on", interval=0.005
            )
            assert worker.is_alive()
            lab.network.cut(nodes[number % 3].address)
    finally:
        over.set()
        worker.join()
    lab.check_equal()
    found = notes(nodes[0].log)
    assert list(dict.fromkeys(found)) == ["start", *written]  # a write retried after a leader change may appear twice


def test_leadership_transfer(lab: Lab) -> None:
    nodes = lab.start_cluster(3)
    old = lab.write("before")
    lab.settle()
    target = next(node for node in nodes if node is not old)
    assert old.cluster.membership.transfer(target.name, new_deadline()) == target.name
    assert lab.leader() is target
    assert not old.cluster.is_leader
    with pytest.raises(NotLeaderError):
        old.cluster.membership.transfer(None, new_deadline())
    with pytest.raises(ChangeRefusedError, match="there is no member nobody"):
        target.cluster.membership.transfer("nobody", new_deadline())
    again = target.cluster.membership.transfer(None, new_deadline())
    assert again in {node.name for node in nodes} - {target.name}
    lab.write("after")
    lab.check_equal()


def test_proposal_from_old_term_is_refused_after_reelection(lab: Lab) -> None:
    nodes = lab.start_cluster(3)
    lab.write("first")
    leader = lab.leader()
    leader_term = leader.cluster.leader_term()
    other = next(node for node in nodes if node is not leader)
    lab.settle()
    leader.cluster.membership.transfer(other.name, new_deadline())
    wait_until(lambda: other.ready, TIMEOUT, "the other one to lead", interval=0.005)
    other.cluster.membership.transfer(leader.name, new_deadline())
    wait_until(lambda: leader.cluster.is_leader, TIMEOUT, "the first to lead again", interval=0.005)
    with pytest.raises(NotLeaderError):
        leader_term.propose([note("late")])
    lab.write("last")
    assert notes(leader.log) == ["first", "last"]


def test_suspended_leader_transfers_leadership_until_resumed(lab: Lab) -> None:
    lab.start_cluster(3)
    old = lab.write("before")
    old.cluster.suspend("its disk is full")
    wait_until(lambda: not old.cluster.is_leader, TIMEOUT, "it hands over", interval=0.005)
    assert old.cluster.suspended == "its disk is full"
    new = lab.write("after")
    assert new is not old
    with pytest.raises((ChangeRefusedError, NotLeaderError)):
        new.cluster.membership.transfer(old.name, new_deadline())
    old.cluster.suspend(None)
    wait_until(lambda: old.cluster.suspended is None, TIMEOUT, "it may lead again", interval=0.005)
    leader = lab.write("ready")
    if leader is not old:
        assert leader.cluster.membership.transfer(old.name, new_deadline()) == old.name


def test_priority_of_a_node_that_cannot_reach_the_source_is_ignored(lab):
    addresses = [lab.network.add_proxy() for _ in range(3)]
    low, middle, high = (lab.add(one, addresses, priority=n, election_timeout=0.3) for n, one in enumerate(addresses))
    for node in (low, middle, high):
        node.start()
    wait_until(lambda: high.cluster.is_leader, TIMEOUT, "the highest priority to lead")
    for node in (low, middle):
        node.cluster.ignore_priorities(frozenset(addresses[2:]))

    def has_moved_up_to_middle():
        if high.cluster.is_leader:
            with contextlib.suppress(ConsensusError):
                high.cluster.membership.transfer(low.name, new_deadline())
        return middle.cluster.is_leader

    wait_until(has_moved_up_to_middle, TIMEOUT, "the next priority to lead")
    for node in (low, middle):
        node.cluster.ignore_priorities(frozenset())
    wait_until(lambda: high.cluster.is_leader, TIMEOUT, "the highest priority to lead again")


def test_leadership_follows_priority_and_avoids_witness(lab: Lab) -> None:
    addresses = [lab.network.add_proxy() for _ in range(3)]
    priorities = {addresses[0]: 5, addresses[1]: 0, addresses[2]: -1}
    for address in addresses:
        lab.add(address, addresses, priority=priorities[address], election_timeout=0.3).start()
    preferred = lab.nodes[addresses[0]]
    wait_until(
        lambda: preferred.cluster.is_leader, TIMEOUT, "leadership drifts to the highest priority", interval=0.005
    )
    lab.write("written down")
    wait_until(
        lambda: (
            {m.name: (m.role, m.priority) for m in lab.nodes[addresses[1]].cluster.members()}
            == {"node-1": ("voter", 5), "node-2": ("voter", 0), "node-3": ("witness", -1)}
        ),
        TIMEOUT,
        "everybody knows names and priorities",
        interval=0.005,
    )
    preferred.stop()
    wait_until(
        lambda: lab.nodes[addresses[1]].cluster.is_leader,
        TIMEOUT,
        "a witness leads only until somebody else can",
        interval=0.005,
    )


def test_a_cluster_grows_from_one_to_three_and_shrinks_to_two(lab: Lab) -> None:
    (first,) = lab.start_cluster(1)
    lab.write(*(f"alone {number}" for number in range(50)), size=1000)
    joining = [lab.add(lab.network.add_proxy()).start() for _ in range(2)]
    for node in joining:
        first.cluster.membership.add(node.name, node.address, deadline=new_deadline())
    wait_until(lambda: [m.role for m in first.cluster.members()] == ["voter"] * 3, TIMEOUT, "both vote", interval=0.005)
    lab.write("together")
    lab.check_equal()
    assert [m.role for m in joining[1].cluster.members()] == ["voter"] * 3
    with pytest.raises(ChangeRefusedError, match="is already a member"):
        first.cluster.membership.add(joining[0].name, joining[0].address, deadline=new_deadline())
    with pytest.raises(ChangeRefusedError, match="there is no member nobody"):
        first.cluster.membership.remove("nobody", new_deadline())
    leader = lab.leader()
    leader.cluster.membership.remove(first.name, new_deadline())  # perhaps the leader itself
    remaining = lab.leader(joining)
    assert {m.name for m in remaining.cluster.members()} == {node.name for node in joining}
    term = remaining.cluster.term
    index = remaining.cluster.leader_term().propose([note("without the first")])
    assert remaining.cluster.leader_term().wait_committed(index, new_deadline())
    wait_until(lambda: not first.cluster.has_quorum_contact, TIMEOUT, "the removed node notices", interval=0.005)
    assert remaining.cluster.term == term, "the removed node disturbs nobody"
    first.stop()
    lab.check_equal()
    assert notes(joining[1].log)[-2:] == ["together", "without the first"]


def test_node_with_wiped_data_directory_becomes_voter_again(lab: Lab) -> None:
    nodes = lab.start_cluster(3)
    leader = lab.write(*(f"entry {number}" for number in range(20)))
    victim = next(node for node in nodes if node is not leader)
    victim.stop()
    for file in victim.directory.iterdir():
        file.unlink()
    victim.start()

    def back() -> bool:
        status = {m.address: m for m in lab.leader().cluster.members()}[victim.address]
        return bool(status.role == "voter" and status.admitted)

    wait_until(back, TIMEOUT, "it votes again", interval=0.005)
    lab.write("after")
    lab.check_equal()


def test_node_added_after_purge_starts_at_oldest_file(lab: Lab) -> None:
    lab.segment_bytes = 20_000
    (leader,) = lab.start_cluster(1)
    lab.leader()
    source = Source()
    leader.cluster.leader_term().propose([source.flavor()])
    for _ in range(5):
        leader.cluster.leader_term().propose([source.file(), *(source.transaction((79, 2000, 31)) for _ in range(20))])
        last = leader.cluster.leader_term().propose([source.end_of_file()])
        assert leader.cluster.leader_term().wait_committed(last, new_deadline())
    purge = leader.cluster.leader_term().propose([leader.log.purge_entry(4)])
    assert leader.cluster.leader_term().wait_committed(purge, new_deadline())
    assert leader.log.first_index > 1
    address = lab.network.add_proxy()
    node = lab.add(address).start()
    leader.cluster.membership.add(node.name, address, deadline=new_deadline())
    wait_until(
        lambda: [m.match for m in leader.cluster.members()] == [leader.log.last_index] * 2,
        TIMEOUT,
        "it has caught up",
        interval=0.005,
    )
    leader.cluster.leader_term().propose([source.file(), source.transaction()])
    lab.settle()
    assert str(node.log.state.executed) == executed(101) == str(leader.log.state.executed)
    assert str(node.log.state.purged) == executed(60) == str(leader.log.state.purged)
    last = min(node.log.commit_index, leader.log.commit_index)
    found = contents(node.log, last)
    assert found == contents(leader.log, last)[-len(found) :]
    node.stop()
    node.start()
    lab.write("after a restart")
    lab.settle()


def test_slow_follower_does_not_block_commits(lab: Lab) -> None:
    window = 256 << 10
    nodes = lab.start_cluster(3, window_bytes=window, append_bytes=64 << 10)
    leader = lab.write("before")
    slow = next(node for node in nodes if node is not leader)
    lab.network.throttle(leader.address, slow.address, 100_000)
    last = 0
    for number in range(100):
        last = leader.cluster.leader_term().propose([note(f"entry {number}", 50_000)])
    assert leader.cluster.leader_term().wait_committed(last, new_deadline())
    status = {m.name: m for m in leader.cluster.members()}[slow.name]
    assert status.match is not None
    assert status.match < last, "the slow one is still on its way"
    assert status.in_flight_bytes is not None
    assert status.in_flight_bytes <= window + (64 << 10)
    assert leader.cluster.is_leader
    lab.network.heal()
    lab.check_equal()


def test_followers_learn_of_commit_before_next_heartbeat(lab: Lab) -> None:
    lab.start_cluster(1, election_timeout=40.0)  # the next heartbeat is five seconds away
    leader = lab.leader()
    for _ in range(2):
        address = lab.network.add_proxy()
        node = lab.add(address).start()
        leader.cluster.membership.add(node.name, address, role="learner", deadline=new_deadline())
    lab.write("start")
    lab.settle()
    delays = []
    for number in range(50):
        index = leader.cluster.leader_term().propose([note(f"entry {number}")])
        assert leader.cluster.leader_term().wait_committed(index, new_deadline())
        start_time = time.monotonic()
        for node in lab.running_nodes():
            assert node.cluster.wait_readable(index, new_deadline())
        delays.append(time.monotonic() - start_time)
    assert sorted(delays)[25] < 0.5


def test_closing_ends_all_threads(lab: Lab) -> None:
    lab.start_cluster(3)
    lab.write("something")
    for node in list(lab.running_nodes()):
        node.stop()

    def names() -> set[str]:
        return {t.name for t in threading.enumerate() if t.name.startswith(("raft", "log-sync"))}

    wait_until(
        lambda: names() == set(), TIMEOUT, "a thread that has nothing left to do is gone a moment later", interval=0.005
    )


def test_node_info_reaches_peers(lab: Lab) -> None:
    nodes = lab.start_cluster(2, info={"admin": "10.0.0.1:8080"})
    lab.write("start")
    first, second = nodes
    expected = {"admin": "10.0.0.1:8080", "version": __version__}
    wait_until(lambda: first.cluster.info_of(second.name) == expected, TIMEOUT, "it is told", interval=0.005)
    assert {m.name: m.address for m in first.cluster.members()}[second.name] == second.address
    assert first.cluster.info_of("nobody") == {}


def test_stream_reaches_handler_of_its_kind(lab: Lab) -> None:
    first, second = lab.start_cluster(2)
    _serve_echo(second)
    with first.cluster.open_stream(second.address, "echo", new_deadline(), {"what": "ever"}) as connection:
        connection.sendall(b"hello")
        assert connection.recv(100) == b"ever: hello"
    with pytest.raises(Exception, match="serves no streams of kind 'other'"):  # noqa: SIM117
        with first.cluster.open_stream(second.address, "other", new_deadline()):
            pass


def _serve_echo(node: Node) -> None:
    node.cluster.serve_streams(
        "echo", lambda connection, hello: connection.sendall(hello.info["what"].encode() + b": " + connection.recv(100))
    )
