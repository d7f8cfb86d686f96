"""The leader's work between promotions: polling, looking for a silent source, and repointing replicas."""

from dataclasses import replace
from unittest.mock import Mock, patch

import pytest
from unit.failover.observations import MARIADB

from kingbus_node.failover.detection import automatic
from kingbus_node.failover.faults import Fault, Kind
from kingbus_node.failover.outage import Found
from kingbus_node.failover.polling import monitor
from kingbus_node.failover.reads import read_router
from kingbus_node.failover.switching.repoint import repoint
from kingbus_node.raft.errors import NotLeaderError
from kingbus_node.store.metadata import Metadata, Probation
from kingbus_node.util.errors import CommandRejected

from . import network
from .reader import Reader
from .scripting import fail_statements, simulated
from .server import Server


def spy(owner, name):
    return patch.object(owner, name, wraps=getattr(owner, name))


def lose_node_of_db2(world):
    world.db2.channel.node = "node2"
    world.nodes[1].process.is_dead = True
    world.disturb("node2 crashes")


def repoint_db2(world, term=None):
    topology = world.nodes[0].controller.topology
    with topology.connect(world.db2.address) as server:
        repoint(topology, term or world.leader.term, world.db2.address, server, urgent=False)


# Polling


@simulated()
def test_polling_ends_when_failover_is_turned_off(world):
    world.configure(mode="off")
    world.sleep()
    with spy(network, "_poll") as poll:
        world.sleep()
    assert not poll.called


@simulated(mode="automatic")
def test_lasting_outage_is_logged_once(world):
    world.crash(world.db2)
    world.crash(world.db1)
    world.sleep(20)
    warnings = [line for line in world.history if "managed servers: db1:3306 has been unreachable" in line]
    assert len(warnings) == 1


@simulated()
def test_requests_for_a_poll_do_not_flood_a_server(world):
    with spy(network, "_poll") as poll:
        for _ in range(50):
            world.controller.topology.poll_now(world.db2.address)
            world.sleep(0.01)
    assert poll.call_count < 10


@simulated()
def test_binlog_filters_are_not_read_while_commits_are_stuck(world):
    world.leader._reader.stop()
    world.write()
    with (
        patch.object(network._Modelled, "binlog_filters", autospec=True, return_value=()) as read,
        patch.object(Reader, "_read"),
    ):
        world.change_leader()
        world.sleep()
    assert [call.args[0].queries.server for call in read.call_args_list] == [world.db2]


@simulated(servers=4)
def test_replica_without_changes_is_polled_briefly(world):
    with (
        patch.object(monitor, "ChangeCheck", return_value=Mock(has_changed=lambda: False)),
        patch.object(monitor, "read_status_like", return_value={"threads_connected": "1"}),
    ):
        world.sleep(4)
        with spy(network, "_poll") as poll:
            world.sleep()
    assert {call.args[0].name for call in poll.call_args_list} == {"db1", "db2"}


@simulated()
def test_reload_waits_until_the_leader_acts_on_the_new_configuration(world):
    world.configure(rejoin="clean")
    world.controller.topology.await_round()
    assert world.controller.topology._round_config is world.config


@simulated()
def test_server_of_the_other_flavor_is_polled(world):
    world.db2.polled.update(dialect=MARIADB.dialect, gtids=MARIADB.gtids)
    world.sleep()
    assert "flavor" in world.refusal("source promote")


@simulated()
def test_unchanged_route_for_reads_does_not_wait_for_the_log(world):
    world.sleep(3)
    with spy(world.controller.topology, "record") as record:
        read_router._update_route(world.controller.topology, world.leader.term)
    assert not record.called


# The source


@simulated()
def test_restart_of_the_source_does_not_end_its_protection(world):
    world.restart(world.db1)
    world.commit()
    world.sleep()
    assert not world.has_noted("protected: none")
    assert len(world.metadata.source_starts.restarts) == 1


@simulated()
def test_protection_ends_before_semi_sync_is_turned_on_again(world):
    protected = []
    world.db1.on_statement = lambda _statement: protected.append(bool(world.metadata.protected))
    world.checks.begin_lapse(world.db1)
    world.db1.set_semi_sync(enabled=False)
    world.wait(lambda: world.db1.has_semi_sync)
    assert not any(protected)


@simulated()
def test_risk_in_the_last_poll_of_a_dead_source_reaches_the_log(world):
    lapse = world.checks.begin_lapse(world.db1)
    with patch.object(world.controller, "_tasks", return_value=()):
        world.db1.set_semi_sync(enabled=False)
        world.wait(lambda: lapse.seen_in)
        world.crash(world.db1)
        world.sleep()
    world.wait(lambda: not world.metadata.protected)


@simulated()
def test_route_returns_only_after_a_later_poll(world):
    world.sleep()
    world.crash(world.db1)
    world.controller.topology.withdraw_route(world.leader.term, world.db1.address)
    assert world.controller.topology.observe().poll(world.db1.address).outdated


@simulated()
def test_late_news_about_a_former_source_leaves_the_route_alone(world):
    world.controller.topology.withdraw_route(world.leader.term, world.db2.address)
    assert world.route is world.db1


@simulated()
def test_copy_of_the_source_at_its_address_is_another_server(world):
    world.db1.identity = replace(world.db1.identity, uuid=world.db2.identity.uuid)
    assert world.controller._watch._look(world.db1.address) is Found.OTHER_SERVER


@simulated()
def test_source_may_lack_transactions_without_failover(world):
    world.configure(mode="off")
    world.db1.committed = []
    assert world.controller._watch._look(world.db1.address) is Found.SOURCE


@simulated()
def test_source_whose_logins_wait_for_an_acknowledgement_is_not_taken_for_gone(world):
    world.leader._reader.stop()
    world.db1.write(world.db1.log_in(), changes_account=True)
    assert world.controller._watch._look(world.db1.address) is Found.SOURCE


@simulated()
def test_leader_that_is_cut_off_from_the_source_finishes_its_promotion(world):
    world.hold_back(world.db2)
    world.cut("db1", [world.leader])
    world.begin("source promote")
    world.sleep(10)
    assert world.leader.name == "node1"


@simulated()
def test_candidate_that_is_being_promoted_gets_no_probe_channel(world):
    world.hold_back(world.db2)
    world.cut("db1", world.nodes)
    world.begin("source promote")
    with patch.object(network._Mysql, "reaches", return_value=False) as reaches:
        world.sleep(8)
    assert not reaches.called


@simulated()
def test_node_that_was_cut_off_is_asked_only_now_and_then(world):
    world.cut("db1", [world.nodes[1]])
    with spy(world.leader, "call_node") as call:
        world.record(Metadata.cut_off_nodes.to(["node2"]))
        world.sleep()
    assert call.call_count == 1


@simulated(mode="automatic")
def test_failed_attempt_to_replace_a_working_source_is_not_repeated_at_once(world):
    fail_statements(world.db1, "read_only = 1")
    with (
        patch.object(automatic, "source_fault", return_value=Fault(Kind.CRASHING, "it keeps restarting", 0)),
        patch.object(automatic, "automatic_target", return_value=world.db2.address),
    ):
        world.record(Metadata.probation.to(Probation(1, 1)))
        world.sleep(4)
    assert world.metadata.promotion_count == 1
    assert world.metadata.probation.failovers == 1  # the last failover has not helped, although commits arrive


# Replicas


@simulated()
def test_replica_gets_a_moment_to_reconnect_and_is_then_repointed(world):
    lose_node_of_db2(world)
    world.sleep(0.45)
    assert world.db2.channel.node == "node2"
    world.wait(lambda: world.has_noted("now replicates from node1"), 3)


@simulated()
def test_replica_that_is_still_stopping_is_not_repointed_and_status_says_so(world):
    world.db2.polled["stopping"] = "it is still stopping"
    world.sleep()
    assert not world.has_noted("waiting to repoint")
    lose_node_of_db2(world)
    world.sleep(3)
    assert world.db2.channel.node == "node2"
    assert world.has_noted("managed servers: waiting to repoint")


@simulated()
def test_repointing_passes_over_a_node_that_does_not_answer(world):
    world.db2.channel.node = "node2"
    world.cut("db2", [world.nodes[1]])
    repoint_db2(world)
    assert world.db2.channel.is_connected


@simulated()
def test_repointing_does_not_accept_another_cluster(world):
    with patch.object(Server, "cluster_uuid", "another"), pytest.raises(CommandRejected):
        repoint_db2(world)


@simulated()
def test_server_that_is_no_replica_is_not_repointed(world):
    world.db2.channel = None
    with pytest.raises(CommandRejected):
        repoint_db2(world)


@simulated()
def test_former_leader_repoints_nothing(world):
    world.record(Metadata.repointing.to(["db2:3306"]))
    term = world.leader.term
    world.change_leader()
    world.db2.statements.clear()
    with pytest.raises(NotLeaderError):
        repoint_db2(world, term)
    assert not world.db2.statements


@simulated()
def test_semi_sync_that_a_promotion_has_left_on_a_replica_is_turned_off(world):
    world.db2.has_semi_sync = True
    world.wait(lambda: not world.db2.has_semi_sync)
