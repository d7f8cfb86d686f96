"""How long the leader waits for a source that has crashed, shuts down or hangs."""

from unittest.mock import patch

import pytest

from kingbus_node.failover.detection.outage_watch import OutageWatch
from kingbus_node.failover.estimate import failover_seconds
from kingbus_node.store.metadata import Metadata, Probation

from .scripting import BOTH, simulated


@simulated(BOTH, mode="automatic")
def test_crashed_source_is_replaced_after_the_short_wait(world):
    world.set_waits()
    world.crash(world.db1)
    assert 1 <= world.seconds_until_replaced(world.db1) < 1.8
    assert world.metadata.probation.failovers == 1


@simulated(BOTH, mode="automatic")
def test_source_that_has_shut_down_is_awaited_with_its_last_commit(world):
    world.set_waits()
    last = world.shut_down_undrained(world.db1)
    world.assert_not_replaced(world.db1)
    assert "without a drain" in str(world.controller.outlook().next_failover.text)
    assert "without a drain" in world.refusal("source promote")
    world.db1.start()
    world.commit()
    world.wait(lambda: last in world.db2.committed and world.metadata.protected)


@simulated(BOTH)
def test_source_that_has_shut_down_is_replaced_with_accept_loss(world):
    world.sleep()
    world.shut_down_undrained(world.db1)
    world.sleep()
    world.run("source promote --accept-loss")
    assert world.route is world.db2


@simulated(BOTH)
def test_leader_that_has_missed_the_shutdown_learns_of_it_from_a_follower(world):
    world.sleep()
    world.cut(world.db1.name, [world.leader])
    world.cut(world.db1.name, [world.db2])
    with patch.object(OutageWatch, "_hand_over"):
        world.shut_down_undrained(world.db1)
        world.sleep(4)
        assert world.metadata.protected
        assert "without a drain" in world.refusal("source promote")


@simulated(mode="automatic")
def test_shutdown_of_mysql_is_seen_through_a_proxy(world):
    world.network.proxied.add(world.db1.name)
    world.restart(world.db1)
    world.commit()
    world.sleep()
    world.shut_down_undrained(world.db1)
    world.assert_not_replaced(world.db1)


@simulated(mode="automatic")
def test_crash_keeps_the_long_wait_without_the_setting(world):
    world.set_waits(crashed_after=None)
    world.crash(world.db1)
    assert world.seconds_until_replaced(world.db1) > 9


@simulated(mode="automatic")
def test_earlier_crash_does_not_hide_a_shutdown(world):
    world.set_waits(crashed_after=5)
    world.restart(world.db1)
    world.commit()
    world.sleep()
    world.shut_down_undrained(world.db1)
    world.assert_not_replaced(world.db1)


@simulated(mode="automatic")
def test_crash_that_only_the_leader_can_confirm_keeps_the_long_wait(world):
    world.set_waits()
    world.cut(world.db1.name, world.nodes[1:])
    world.crash(world.db1)
    assert world.seconds_until_replaced(world.db1) > 9


@simulated(mode="automatic")
def test_reset_does_not_replace_a_source_that_the_candidate_reaches(world):
    world.set_waits()
    world.network.rejecting.add(world.db1.name)
    world.db1.written.notify_all()
    world.disturb("a firewall rejects the nodes")
    world.sleep(4)
    assert world.controller.topology.observe().crashed_for > 3
    world.network.rejecting.clear()
    world.disturb("the firewall admits them again")
    world.commit()
    world.wait(lambda: world.route is world.db1 and not world.db1.waiting)
    assert world.metadata.last_promotion is None


@simulated(mode="automatic")
def test_candidate_that_hears_nothing_hardly_delays_the_failover_after_a_crash(world):
    world.set_waits()
    world.cut(world.db1.name, [world.db2])
    world.crash(world.db1)
    assert world.seconds_until_replaced(world.db1) < 1.8


@simulated(BOTH, mode="automatic")
def test_source_behind_a_proxy_keeps_the_long_wait_and_status_says_so(world):
    world.network.proxied.add(world.db1.name)
    world.restart(world.db1)  # the nodes connect again
    world.commit()
    world.set_waits()
    (warning,) = world.controller.view().warnings
    assert "through a proxy" in warning
    assert failover_seconds(world.controller.topology.observe()) > 10
    world.crash(world.db1)
    assert world.seconds_until_replaced(world.db1) > 9


@simulated(BOTH, mode="automatic")
def test_short_wait_holds_if_the_crashed_sources_address_falls_silent(world):
    world.set_waits(crashed_after=5)
    world.crash(world.db1)
    world.sleep(0.5)
    world.cut(world.db1.name, [*world.nodes, world.db2])
    assert world.seconds_until_replaced(world.db1) < 5.3


@simulated(BOTH, mode="automatic")
def test_third_crash_in_a_row_gets_the_long_wait(world):
    world.set_waits()
    assert not world.controller.view().warnings
    world.record(Metadata.probation.to(Probation(2, 60)))
    (warning,) = world.controller.view().warnings
    assert "source.failover.after" in warning
    world.crash(world.db1)
    assert world.seconds_until_replaced(world.db1) > 9


@pytest.mark.parametrize("after", [1, 2, 3, 5, 7, 10])
@simulated(mode="automatic")
def test_frozen_source_is_replaced_within_two_seconds_of_the_setting(world, after):
    world.set_waits(after=after)
    world.commit()
    world.db1.is_paused = True
    world.disturb("db1 hangs")
    assert after - 1 <= world.seconds_until_replaced(world.db1) <= after + 2


@simulated(BOTH)
def test_newest_transaction_is_trusted_only_on_a_replica_that_was_seen_without_it(world):
    def has_applied_newest():
        return world.controller.topology.observe().has_applied_newest(world.db2.address)

    world.commit()
    world.sleep()
    assert has_applied_newest()

    world.network.cuts.append(([world.db1.name], [node.name for node in world.nodes]))  # so the log stays as it is
    world.crash(world.db2)
    world.sleep()
    world.db2.start()
    world.sleep(4)
    assert world.controller.topology.observe().status(world.db2.address) is not None
    assert not has_applied_newest()


@simulated()
def test_nodes_keep_no_session_at_a_source_without_failover(world):
    world.configure(mode="off")
    world.sleep()
    assert [node.controller.source_watch.host_silence(world.db1.address) for node in world.nodes] == [None] * 3


@pytest.mark.parametrize(
    "delays", [pytest.param((0.5, 9), id="of a slow majority"), pytest.param((0.05, 0), id="just after the majority's")]
)
@simulated()
def test_promotion_waits_for_the_answer_of_the_only_voter_that_saw_the_shutdown(world, delays):
    world.sleep()
    leader, witness, other = world.nodes
    call_node = leader.call_node

    def call_late(cluster, member, *arguments):
        world.sleep(delays[member.name == other.name])
        return call_node(cluster, member, *arguments)

    world.cut(world.db1.name, [leader, other])
    world.shut_down_undrained(world.db1)
    world.sleep(5)
    with patch.object(leader, "call_node", call_late):
        assert "without a drain" in world.refusal("source promote db2:3306")
    assert witness.controller.topology.seconds_since_shutdown(world.db1.address) is not None
