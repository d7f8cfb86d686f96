"""How long the leader waits for a source whose host sends no packet."""

import pytest

from kingbus_node.store.metadata import Metadata, Probation

from .network import WatchSession
from .scripting import BOTH, simulated

NEW_CLUSTER = {"after": 10, "stalled_after": 30, "crashed_after": 1, "host_down_after": 2.5}


def lose(world, *members):
    """Let no packet pass between these servers and nodes, and the others."""
    lost = [member.name for member in members]
    others = [member.name for member in (*world.nodes, *world.servers) if member not in members]
    world.network.cuts.append((lost, others))
    world.disturb(f"{' and '.join(lost)} are lost")


def lose_node(world, node):
    node.process.is_dead = True
    node.set_term(None)
    world.disturb(f"{node.name} crashes")


@simulated(BOTH, mode="automatic")
def test_host_that_sends_no_packet_gets_the_short_wait(world):
    world.set_waits(**NEW_CLUSTER)
    lose(world, world.db1)
    assert 1.5 <= world.seconds_until_replaced(world.db1) < 3.2
    world.sleep()
    assert "has sent no packet" in world.metadata.last_failover.reason


@simulated(BOTH, mode="automatic")
def test_loss_of_the_leader_with_the_host_hardly_adds_to_the_wait(world):
    world.set_waits(**NEW_CLUSTER)
    lose(world, world.db1, world.leader)
    assert world.seconds_until_replaced(world.db1) < 3.5


@pytest.mark.parametrize(("host_down_after", "limit"), [(2.5, 3.5), (None, 12)])
@simulated(mode="automatic")
def test_witness_confirms_the_loss_of_a_site(world, host_down_after, limit):
    world.set_waits(**NEW_CLUSTER | {"host_down_after": host_down_after})
    first, second, witness = world.nodes
    witness.role = "witness"
    world.raft.transfer(first, second)
    world.sleep()
    lose(world, world.db1, first)
    assert world.seconds_until_replaced(world.db1) < limit


@simulated(BOTH, mode="automatic")
def test_frozen_process_on_a_live_host_keeps_the_long_wait(world):
    world.set_waits(**NEW_CLUSTER)
    world.db1.is_paused = True
    world.disturb("db1 hangs")
    assert world.seconds_until_replaced(world.db1) > 9


@pytest.mark.parametrize("with_leader", [False, True])
@simulated(BOTH, mode="automatic")
def test_power_off_does_not_hide_the_shutdown_before_it(world, with_leader):
    world.set_waits(**NEW_CLUSTER)
    world.shut_down_undrained(world.db1)
    world.sleep(0.05)
    lose(world, world.db1, *([world.leader] if with_leader else []))
    world.assert_not_replaced(world.db1)


@simulated(mode="automatic")
def test_shutdown_that_only_one_voter_has_seen_prevents_the_failover(world):
    world.set_waits(**NEW_CLUSTER)
    world.cut(world.db1.name, world.nodes[:2])
    world.shut_down_undrained(world.db1)
    world.sleep(0.05)
    lose(world, world.db1)
    world.assert_not_replaced(world.db1)


@simulated(BOTH, mode="automatic")
def test_source_that_one_voter_still_hears_is_kept(world):
    world.set_waits(**NEW_CLUSTER)
    world.cut(world.db1.name, world.nodes[:2])
    world.wait(lambda: world.leader is world.nodes[2])
    world.commit()
    assert world.metadata.promotion_count == 0


@pytest.mark.parametrize("other_node_is_silent", [False, True])
@simulated(BOTH, mode="automatic")
def test_leader_that_alone_is_cut_off_hands_over_after_the_short_wait(world, other_node_is_silent):
    world.set_waits(**NEW_CLUSTER)
    former = world.leader
    if other_node_is_silent:  # it is in the source's site, and the leader has not noticed yet that it is cut off
        neighbour = next(node for node in world.nodes if node is not former)
        neighbour._handlers["reach"] = lambda _source: world.sleep(60)
    world.cut(world.db1.name, [former])
    world.wait(lambda: world.leader not in (None, former), 4.5)
    world.commit()
    assert world.metadata.promotion_count == 0


@simulated(mode="automatic")
def test_no_priority_moves_the_leader_during_a_failover(world):
    world.set_waits(**NEW_CLUSTER | {"host_down_after": None})
    lose(world, world.db1)
    world.sleep(4.5)
    assert world.leader.ignored_priorities == {node.name for node in world.nodes}
    world.seconds_until_replaced(world.db1)
    world.wait(lambda: not world.leader.ignored_priorities)


@simulated(mode="automatic")
def test_silence_that_only_a_minority_can_confirm_keeps_the_long_wait(world):
    world.set_waits(**NEW_CLUSTER)
    for node in world.nodes[1:]:  # as nodes of an earlier release, they keep no session
        node.controller.source_watch.stop()
    world.sleep()
    lose(world, world.db1)
    assert 9 < world.seconds_until_replaced(world.db1) < 12


@simulated(BOTH, mode="automatic")
def test_outages_of_a_second_cause_no_failover(world):
    world.set_waits(**NEW_CLUSTER)
    for _ in range(8):
        lose(world, world.db1)
        world.sleep(1)
        world.heal()
        world.sleep(1.15)
    world.commit()
    assert world.metadata.promotion_count == 0


@simulated(servers=3, mode="automatic")
def test_candidate_that_is_lost_with_the_source_is_not_chosen(world):
    world.set_waits(**NEW_CLUSTER)
    lose(world, world.db1, world.db2)
    assert world.seconds_until_replaced(world.db1) < 3.5
    assert (world.source, world.metadata.promotion_count) == (world.servers[2], 1)


@simulated(BOTH, mode="automatic")
def test_third_lost_host_in_a_row_gets_the_wait_of_after(world):
    world.set_waits(**NEW_CLUSTER)
    world.record(Metadata.probation.to(Probation(2, 60)))
    lose(world, world.db1)
    assert 9 <= world.seconds_until_replaced(world.db1) < 11


@simulated(BOTH, mode="automatic")
def test_stray_packets_do_not_restart_the_wait_of_after(world, monkeypatch):
    """A host that can only send repeats its last segments, here every five seconds."""
    silence = WatchSession.host_silence
    monkeypatch.setattr(WatchSession, "host_silence", lambda session: silence(session) % 5)
    world.set_waits(**NEW_CLUSTER)
    world.record(Metadata.probation.to(Probation(2, 60)))
    lose(world, world.db1)
    assert 9 <= world.seconds_until_replaced(world.db1) < 14


@simulated(BOTH, mode="automatic")
def test_crash_that_a_follower_has_seen_counts_once_it_leads(world):
    world.set_waits(**NEW_CLUSTER)
    lose_node(world, world.leader)
    world.crash(world.db1)
    assert world.seconds_until_replaced(world.db1) < 3


@simulated(mode="automatic")
def test_earlier_crash_does_not_hide_a_shutdown_from_a_new_leader(world):
    world.set_waits(**NEW_CLUSTER | {"crashed_after": 5})
    world.restart(world.db1)
    world.commit()
    world.sleep(0.5)
    world.wait(lambda: not world.db1.waiting)
    lose_node(world, world.leader)
    world.shut_down_undrained(world.db1)
    world.assert_not_replaced(world.db1)


@simulated(mode="automatic")
def test_new_leader_counts_the_silence_from_before_its_election(world):
    world.set_waits(**NEW_CLUSTER | {"host_down_after": None})
    everyone = [*world.nodes, world.db2]
    lose(world, world.db1)
    for node in world.nodes:  # no leader for some seconds
        world.cut(node.name, [other for other in everyone if other is not node])
    world.sleep(4)
    world.heal()
    lose(world, world.db1)
    assert 5 <= world.seconds_until_replaced(world.db1) < 8
