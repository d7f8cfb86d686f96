"""No second cluster ever forms beside the one that holds the acknowledged transactions.

This holds when data directories are lost, restored or brought back, and for any order of starts and membership changes.
"""

import shutil
import tarfile
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from support.clusters.lab import TIMEOUT, Lab, Node, new_deadline, note, notes
from support.paths import TESTS

from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.configuration import Configuration
from kingbus_node.raft.errors import ChangeRefusedError, OutdatedLogError, QuorumLossError, RaftError
from kingbus_node.store.entry import Kind

OLD_DATA = TESTS / "support" / "clusters" / "data" / "release-0.1.0.tar.xz"
"""Data directories written by release 0.1.0: a single node, and three nodes that were bootstrapped together."""


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as lab:
        yield lab


def grow_cluster(lab: Lab, *, election_timeout: float = 3.0) -> list[Node]:
    """Create a cluster the usual way: bootstrap one node, then add the others."""
    nodes = [lab.add(lab.network.add_proxy(), election_timeout=election_timeout).start() for _ in range(3)]
    first, *others = nodes
    first.cluster.bootstrapper.bootstrap(deadline=new_deadline())
    lab.write("one")
    for node in others:
        first.cluster.membership.add(node.name, node.address, deadline=new_deadline())
    wait_until(lambda: [m.role for m in first.cluster.members()] == ["voter"] * 3, TIMEOUT, "all vote", interval=0.005)
    lab.write("two")
    lab.settle()
    return nodes


def voters(node: Node) -> list[int]:
    """Return the number of voters in each committed configuration."""
    entries = (node.log.read(index) for index in range(1, node.log.commit_index + 1))
    return [len(Configuration.decode(e.meta.members).voters) for e in entries if e.kind == Kind.CONFIGURATION]


def test_wiped_bootstrap_node_rejoins_its_cluster(lab: Lab) -> None:
    first, *others = grow_cluster(lab)
    first.stop()
    first.lose_disk()
    lab.leader(others)
    first.start()
    with pytest.raises(ChangeRefusedError, match=r"will send it the log|is not empty|already"):
        first.cluster.bootstrapper.bootstrap(deadline=new_deadline())
    wait_until(
        lambda: all(m.admitted and m.role == "voter" for m in lab.leader().cluster.members()),
        TIMEOUT,
        "it votes again",
        interval=0.005,
    )
    lab.write("three")
    lab.check_equal()
    assert len({node.cluster.cluster_id for node in lab.running_nodes()}) == 1
    assert notes(first.log) == ["one", "two", "three"]


def test_voter_with_empty_data_directory_does_not_form_a_quorum(lab: Lab) -> None:
    """Two of three voters are up, and one is empty. Acknowledged entries may exist only on the stopped voter."""
    first, second, third = grow_cluster(lab, election_timeout=0.3)
    first.stop()
    second.stop()
    second.lose_disk()
    second.start()
    wait_until(
        lambda: any(m.reachable for m in third.cluster.members() if m.address == second.address),
        TIMEOUT,
        "they meet",
        interval=0.005,
    )
    # Long enough for some elections, if there were any.
    assert not third.cluster.wait_readable(third.cluster.last_index + 1, deadline=new_deadline() - 118)
    assert [node.cluster.leader for node in (second, third)] == [None, None]
    expected = f"{first.name}; cannot vote with an empty data directory: {second.name}"
    # The third node may not have learned yet that its peer is empty.
    wait_until(lambda: (third.cluster.waiting_for or "").endswith(expected), TIMEOUT, "the third node's advice")
    advice = f"leader; run `kingbus status` on {third.name}"
    wait_until(lambda: advice in (second.cluster.waiting_for or ""), TIMEOUT, "the empty node's advice")
    first.start()
    lab.write("three")
    lab.check_equal()
    assert notes(second.log) == ["one", "two", "three"]


def test_lost_majority_suggests_force_new_cluster(lab: Lab) -> None:
    nodes = grow_cluster(lab, election_timeout=0.3)
    last, *others = nodes
    for node in nodes:
        node.stop()
    for node in others:
        node.lose_disk()
    for node in nodes:
        node.start()
    wait_until(
        lambda: "init --force-new-cluster" in (last.cluster.waiting_for or ""), TIMEOUT, "it to say so", interval=0.005
    )


def test_second_and_third_voter_are_promoted_together(lab: Lab) -> None:
    first = grow_cluster(lab)[0]
    counts = voters(first)
    assert counts[-1] == 3
    assert 2 not in counts, "with two voters the loss of either ends the quorum"


def test_a_single_learner_waits_for_another_one(lab: Lab) -> None:
    first, second = (lab.add(lab.network.add_proxy()).start() for _ in range(2))
    first.cluster.bootstrapper.bootstrap(deadline=new_deadline())
    lab.write("one")
    first.cluster.membership.add(second.name, second.address, deadline=new_deadline())
    lab.settle()
    first.cluster.membership.add(
        "third", (third := lab.add(lab.network.add_proxy()).start()).address, deadline=new_deadline()
    )
    wait_until(lambda: [m.role for m in first.cluster.members()] == ["voter"] * 3, TIMEOUT, "both vote", interval=0.005)
    lab.check_equal()
    assert third.cluster.cluster_id == first.cluster.cluster_id
    assert 2 not in voters(first)


def test_leader_work_starts_with_the_expected_voters(lab: Lab) -> None:
    nodes = [lab.add(lab.network.add_proxy()).start() for _ in range(3)]
    first = nodes[0]
    voter_counts: list[int] = []
    first.cluster.add_term_listener(
        lambda leader_term: (
            voter_counts.append(len(first.cluster._terms.status.configuration.voters))
            if leader_term is not None
            else None
        )
    )
    first.cluster.bootstrapper.bootstrap(voters=3, deadline=new_deadline())
    for node in nodes[1:]:
        first.cluster.membership.add(node.name, node.address, deadline=new_deadline())
    wait_until(lambda: bool(voter_counts), TIMEOUT, "the work to begin", interval=0.005)
    assert voter_counts == [3]
    first.stop()
    first.start()
    lab.leader()
    assert first.cluster.expected_voters == 0


def restore(node: Node, copy: Path) -> None:
    """Replace the data directory of a stopped node with an older copy."""
    node.lose_disk()
    shutil.copytree(copy, node.directory)


def reset_outdated_log(node: Node) -> None:
    """Restart with an empty data directory, as the node process does when it learns that its log is outdated."""
    wait_until(
        lambda: isinstance(node.cluster.failure, OutdatedLogError),
        TIMEOUT,
        "it hears that it was further",
        interval=0.005,
    )
    node.stop()
    node.lose_disk()
    node.start()


def test_restored_follower_rejoins_as_a_new_node(lab: Lab, tmp_path: Path) -> None:
    nodes = grow_cluster(lab)
    leader = lab.leader()
    victim = next(node for node in nodes if node is not leader)
    victim.stop()
    shutil.copytree(victim.directory, tmp_path / "copy")
    victim.start()
    lab.write(*(f"later {number}" for number in range(20)))
    lab.settle()
    victim.stop()
    restore(victim, tmp_path / "copy")
    victim.start()
    reset_outdated_log(victim)
    wait_until(
        lambda: all(m.admitted and m.role == "voter" for m in lab.leader().cluster.members()),
        TIMEOUT,
        "it votes again",
        interval=0.005,
    )
    lab.check_equal()


def test_restored_single_voter_copy_discards_its_diverged_log(lab: Lab, tmp_path: Path) -> None:
    first = lab.add(lab.network.add_proxy()).start()
    first.cluster.bootstrapper.bootstrap(deadline=new_deadline())
    lab.write("one")
    first.stop()
    shutil.copytree(first.directory, tmp_path / "copy")
    first.start()
    first.campaign()
    others = [lab.add(lab.network.add_proxy()).start() for _ in range(2)]
    lab.leader()
    for node in others:
        first.cluster.membership.add(node.name, node.address, deadline=new_deadline())
    wait_until(lambda: [m.role for m in first.cluster.members()] == ["voter"] * 3, TIMEOUT, "all vote", interval=0.005)
    lab.write("two", "three")
    lab.settle()
    first.stop()
    lab.write("four")
    restore(first, tmp_path / "copy")
    lab.network.partition([first.address], [node.address for node in others])
    first.start()
    first.campaign()
    wait_until(lambda: first.ready, TIMEOUT, "it leads, of nobody", interval=0.005)
    for number in range(10):
        first.cluster.leader_term().propose([note(f"not the cluster's {number}")])
    lab.network.heal()
    reset_outdated_log(first)
    wait_until(
        lambda: all(m.admitted and m.role == "voter" for m in lab.leader(others).cluster.members()),
        TIMEOUT,
        "it votes again",
        interval=0.005,
    )
    lab.check_equal()
    assert notes(first.log) == ["one", "two", "three", "four"]


def test_leader_never_counts_wiped_node_as_voter(lab: Lab) -> None:
    nodes = grow_cluster(lab)
    leader = lab.leader()
    victim, other = (node for node in nodes if node is not leader)
    for _ in range(3):
        victim.stop()
        victim.lose_disk()
        seen: list[str] = []
        over = threading.Event()

        def watch(seen: list[str] = seen, over: threading.Event = over) -> None:
            while not over.is_set():
                new = victim.running and not victim.cluster._terms.status.identity.admitted
                there = next(m for m in leader.cluster.members() if m.address == victim.address)
                still = victim.running and not victim.cluster._terms.status.identity.admitted
                if new and still and there.role == "voter" and there.reachable:
                    seen.append(f"{there}")

        watcher = threading.Thread(target=watch)
        watcher.start()
        victim.start()
        wait_until(
            lambda: all(m.admitted and m.role == "voter" for m in leader.cluster.members()),
            TIMEOUT,
            "it votes again",
            interval=0.005,
        )
        over.set()
        watcher.join()
        assert seen == []
    victim.stop()
    with pytest.raises(QuorumLossError):
        leader.cluster.membership.remove(other.name, new_deadline())


def test_minority_continues_only_by_force_new_cluster(lab: Lab) -> None:
    first, second, third = grow_cluster(lab, election_timeout=0.3)
    with pytest.raises(ChangeRefusedError, match="no new cluster is needed"):
        first.cluster.bootstrapper.force_new_cluster(new_deadline())
    old = first.cluster.cluster_id
    for node in (first, second, third):
        node.stop()
    second.lose_disk()  # the third node seems permanently lost as well
    first.start()
    wait_until(lambda: first.cluster.waiting_for is not None, TIMEOUT, "it knows that it is alone", interval=0.005)
    assert first.cluster.leader is None
    assert first.cluster.bootstrapper.force_new_cluster(new_deadline()).cluster_id == first.cluster.cluster_id != old
    lab.write("on with what is here")
    second.start()
    first.cluster.membership.add(second.name, second.address, deadline=new_deadline())
    third.start()  # it returns after all, still with the old cluster ID
    with pytest.raises(ChangeRefusedError, match=f"belongs to cluster {old}"):
        first.cluster.membership.add(third.name, third.address, deadline=new_deadline())
    lab.settle(first, second)
    assert notes(second.log) == ["one", "two", "on with what is here"]
    assert third.cluster.leader is None
    third.stop()
    third.lose_disk()
    third.start()
    first.cluster.membership.add(third.name, third.address, deadline=new_deadline())
    wait_until(lambda: [m.role for m in first.cluster.members()] == ["voter"] * 3, TIMEOUT, "all vote", interval=0.005)
    lab.check_equal()


def test_add_member_refusal_gives_the_reason(lab: Lab) -> None:
    first, other = (lab.add(lab.network.add_proxy()).start() for _ in range(2))
    for node in (first, other):
        node.cluster.bootstrapper.bootstrap(deadline=new_deadline())
    lab.leader([first])
    twin = lab.add(lab.network.add_proxy())
    twin.name = first.name
    twin.start()
    refusals = {
        twin.address: f"has the same name, {first.name}, as the member at .*: change its node.name",
        other.address: f"belongs to cluster {other.cluster.cluster_id}",
        lab.network.add_proxy(): "Check that the node is running",
        first.address: "is this node's own address",
    }
    for address, why in refusals.items():
        with pytest.raises(ChangeRefusedError, match=why):
            first.cluster.membership.add("", address, deadline=new_deadline())
    assert len(first.cluster.members()) == 1


def test_remove_member_refuses_ambiguous_name(lab: Lab) -> None:
    nodes = lab.start_cluster(3)
    leader = lab.leader()
    one, other = (node for node in nodes if node is not leader)
    one.stop()
    one.name = other.name
    one.start()
    wait_until(
        lambda: [m.name for m in leader.cluster.members()].count(other.name) == 2,
        TIMEOUT,
        "the leader knows both",
        interval=0.005,
    )
    with pytest.raises(ChangeRefusedError, match=f"2 members are named {other.name}: use an address"):
        leader.cluster.membership.remove(other.name, new_deadline())
    assert len(leader.cluster.members()) == 3


def test_add_member_refuses_copy_of_a_members_data(lab: Lab) -> None:
    first, second = grow_cluster(lab)[:2]
    clone = lab.add(lab.network.add_proxy())
    second.stop()
    shutil.copytree(second.directory, clone.directory)
    second.start()
    clone.start()
    with pytest.raises(ChangeRefusedError, match=f"has a copy of the data directory of {second.name}"):
        lab.leader([first, second]).cluster.membership.add("clone", clone.address, deadline=new_deadline())


def test_bootstrap_is_idempotent_and_checks_incarnation(lab: Lab) -> None:
    node = lab.add(lab.network.add_proxy()).start()
    assert "bootstrap with `kingbus init`" in (node.cluster.waiting_for or "")
    with pytest.raises(ChangeRefusedError, match="data directory was replaced"):
        node.cluster.bootstrapper.bootstrap(incarnation=node.cluster.incarnation + 1, deadline=new_deadline())
    for _ in range(2):
        bootstrapped = node.cluster.bootstrapper.bootstrap(
            cluster_id="orders", incarnation=node.cluster.incarnation, deadline=new_deadline()
        )
        assert bootstrapped.cluster_id == "orders"
    with pytest.raises(ChangeRefusedError, match="already"):
        node.cluster.bootstrapper.bootstrap(deadline=new_deadline())
    lab.write("one")


@pytest.mark.parametrize("count", [1, 3])
def test_data_of_release_0_1_0_still_works(lab: Lab, tmp_path: Path, count: int) -> None:
    with tarfile.open(OLD_DATA) as archive:
        archive.extractall(tmp_path)
    nodes = [lab.add(lab.network.add_proxy(f"127.77.{count}.{number}", 7401)) for number in range(1, count + 1)]
    for node in nodes:
        shutil.copytree(tmp_path / f"of-{count}" / node.name, node.directory)
        node.start()
    lab.write("after")
    lab.check_equal()
    assert notes(nodes[0].log) == [*(f"before {number}" for number in range(10)), "after"]
    assert {node.cluster.cluster_id for node in nodes} == {"11111111-2222-3333-4444-555555555555"}
    nodes[-1].stop()
    nodes[-1].options = replace(nodes[-1].options, listen=None, address="")
    if count == 1:
        nodes[0].start()  # a single node needs no Raft port
        nodes[0].address = nodes[0].cluster.address
        lab.write("alone")
    else:
        with pytest.raises(RaftError, match=r"belongs to a networked cluster .*: set raft\.listen"):
            nodes[-1].start()
