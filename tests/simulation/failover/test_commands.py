"""A refused command changes nothing, and a repeated one does no harm."""

from dataclasses import replace
from unittest.mock import patch

import pytest

from kingbus_node.cluster.filtered_replicas import find_doubt, replica_id, with_filtered
from kingbus_node.dbserver.managed.base import ER_LOCK_WAIT_TIMEOUT
from kingbus_node.failover import drain
from kingbus_node.failover.switching import rejoin
from kingbus_node.failover.switching.steps import Stage
from kingbus_node.raft.errors import NotLeaderError, OutcomeUnknownError
from kingbus_node.store.metadata import ContinuedArchive, Metadata
from kingbus_node.util.errors import CommandRejected

from . import sql
from .scripting import fail_statements, simulated
from .server import Server


def check_rejoin(world, server, identity=None, server_id=None):
    identity = identity or server.identity.key
    return world.controller.check_rejoin(str(server.address), identity, str(server_id or server.identity.server_id))


def rejoin_server(world, server, term=None, **options):
    """Rejoin a server as the healer does, without the checks of the command."""
    topology = world.nodes[0].controller.topology
    with topology.connect_for_changes(server.address) as connection:
        rejoin.rejoin_server(topology, term or world.leader.term, server.address, connection, **options)


# Any command


@simulated()
def test_commands_need_gtids(world):
    world.record(Metadata.gtid_mode.to("OFF"))
    assert "gtid_mode = OFF" in world.refusal("source promote")
    assert "gtid_mode = OFF" in world.refusal("source rejoin db2:3306")
    with pytest.raises(CommandRejected, match="gtid_mode = OFF"):
        check_rejoin(world, world.db2)


@simulated()
def test_commands_need_failover_and_turning_it_off_ends_the_protection(world):
    world.configure(mode="off")
    assert "mode is off" in world.refusal("source promote")
    assert "mode is off" in world.refusal("source drain db2:3306")
    with pytest.raises(CommandRejected, match="manages no servers"):
        check_rejoin(world, world.db2)
    world.wait(lambda: not world.metadata.protected)


@simulated()
def test_server_that_is_not_configured_is_refused(world):
    assert "candidates add" in world.refusal("source drain db9:3306")


@pytest.mark.parametrize("cause", ["failover is off", "there is no source yet"])
@simulated()
def test_servers_are_only_polled(world, cause):
    if cause == "failover is off":
        world.configure(mode="off", admin_user_file="user")
    else:
        world.record(Metadata.continued_archive.to(ContinuedArchive("archive", 0)))
        world.record(Metadata.settings.to(replace(world.metadata.settings, stopped=True)))
    with patch("kingbus_node.failover.polling.monitor._check_account", return_value=(None, 60)):
        world.sleep(0.5)
        world.restart(world.db1)
        world.db2.starts_fenced = False
        world.sleep(3)
    assert world.db1.is_fenced
    assert not world.db2.starts_fenced
    assert not world.metadata.read_route.servers


# source promote


@simulated()
def test_only_automatic_mode_fails_over_without_a_command(world):
    world.crash(world.db1)
    world.sleep(4)
    assert world.source is world.db1
    world.configure(mode="automatic")
    world.wait(lambda: world.route is world.db2)


@simulated()
def test_repeated_promotion_reports_the_first_one(world):
    world.run("source promote")
    assert world.controller.dry_run(None, accept_loss=False).already_done
    assert world.controller.promote(None, accept_loss=False).already_done
    world.run("source promote db1:3306")
    assert world.source is world.db1


@simulated()
def test_promotion_is_not_reported_as_done_once_its_target_has_failed(world):
    world.run("source promote")
    world.sleep()
    world.crash(world.db2)
    world.run("source promote")
    assert world.source is world.db1


@simulated()
def test_repeated_promotion_joins_the_running_one(world):
    world.hold_back(world.db2)
    first = world.begin("source promote")
    world.sleep(0.5)
    second = world.begin("source promote")
    world.sleep(0.5)
    world.lags[world.db2] = 0
    assert (first.result(), second.result(), world.metadata.promotion_count) == ("", "", 1)


@simulated()
def test_next_leader_finishes_a_promotion_whose_outcome_the_command_does_not_know(world):
    world.at(Stage.APPLY, world.change_leader)
    with pytest.raises(OutcomeUnknownError):
        world.controller.promote(None, accept_loss=False)
    world.wait(lambda: world.route is world.db2)


# source drain


@simulated()
def test_drained_source_is_replaced_and_rejoins_after_its_restart(world):
    assert not world.controller.drain("db1:3306", undo=False).warnings
    assert world.source is world.db2
    assert not world.has_noted("make db1:3306 a replica")
    world.sleep(0.5)
    world.restart(world.db1)
    world.wait(lambda: world.db1.channel)


@simulated()
def test_undone_drain_returns_the_replica_to_its_readers(world):
    world.run("source drain db2:3306")
    world.run("source drain db2:3306 --undo")
    assert not world.db2.is_drained
    world.wait(lambda: "db2:3306" in world.metadata.read_route.servers)


@simulated()
def test_drain_without_a_candidate_warns_that_nothing_takes_writes(world):
    world.configure(candidates=())
    assert world.controller.drain("db1:3306", undo=False).warnings


@simulated()
def test_drained_replica_is_fenced_well_after_it_has_left_the_route(world):
    world.wait(lambda: world.metadata.read_route.servers)
    with patch("kingbus_node.failover.reads.read_router._update_route"):
        command = world.begin("source drain db2:3306")
        world.sleep(3)
    world.wait(lambda: not world.metadata.read_route.servers)
    world.sleep(1)
    assert not world.db2.is_fenced
    assert not command.result()


@simulated()
def test_drain_of_a_fenced_server_does_not_wait_for_readers(world):
    world.fail_over()
    world.wait(world.begin("source drain db1:3306").done, 1)


@simulated()
def test_drain_fails_if_the_server_restarts_meanwhile(world):
    command = world.begin("source drain db2:3306")
    world.sleep(0.5)
    world.restart(world.db2)
    assert "has restarted" in command.result()


@simulated()
def test_drain_fails_if_the_server_cannot_be_fenced(world):
    fail_statements(world.db2, "offline_mode")
    with patch.object(drain, "_COMMAND_TIMEOUT", 4):
        assert "is not fenced yet" in world.refusal("source drain db2:3306")
    assert world.has_noted("cannot fence db2")


@simulated("mariadb")
def test_replica_whose_temporary_tables_stay_open_is_not_drained(world):
    with patch.object(drain, "pause_applier", return_value=False):
        assert "temporary tables" in world.refusal("source drain db2:3306")
    assert not world.db2.is_drained


@simulated()
def test_drain_ends_with_the_leadership(world):
    world.scheduler.later(0.5, world.change_leader)
    with pytest.raises(NotLeaderError):
        world.controller.drain("db2:3306", undo=False)


@simulated()
def test_sound_servers_are_left_alone(world):
    world.sleep()
    topology = world.controller.topology
    with patch.object(topology, "connect", wraps=topology.connect) as connect:
        world.sleep(3)
    assert not connect.called
    assert not world.metadata.drained
    assert world.metadata.promotion_count == 0


# source rejoin


@simulated()
def test_rewind_is_refused_unless_the_command_has_reached_the_right_server(world):
    with pytest.raises(CommandRejected, match="under another name"):
        check_rejoin(world, world.db2, world.db1.identity.key)
    with pytest.raises(CommandRejected, match="cannot become a replica"):
        check_rejoin(world, world.db1, "uuid:other")
    with pytest.raises(CommandRejected, match="two different servers"):
        check_rejoin(world, world.db2, "uuid:other")
    with pytest.raises(CommandRejected, match="server_id"):
        check_rejoin(world, world.db2, server_id=sql.CLUSTER_SERVER_ID)
    world.db2.is_drained = True
    world.sleep()
    with pytest.raises(CommandRejected, match="drained"):
        check_rejoin(world, world.db2)


@simulated()
def test_source_is_not_made_a_replica(world):
    assert "cannot become a replica" in world.refusal("source rejoin db1:3306")
    with pytest.raises(CommandRejected, match="under another name"):
        rejoin_server(world, world.db1)


@simulated()
def test_rejoin_gives_way_to_a_promotion(world):
    world.hold_back(world.db2)
    world.begin("source promote")
    world.sleep(0.5)
    world.db2.statements.clear()
    with pytest.raises(CommandRejected, match="promotion"):
        check_rejoin(world, world.db2)
    with pytest.raises(CommandRejected, match="promotion"):
        rejoin_server(world, world.db2, yields=True)
    assert not world.db2.statements


@simulated()
def test_rejoin_ends_with_the_leadership(world):
    world.hold_back(world.db2)
    world.scheduler.later(0.5, world.change_leader)
    with pytest.raises(NotLeaderError):
        rejoin_server(world, world.db2)


@pytest.mark.parametrize(
    "spoil",
    [
        pytest.param(lambda world: world.db2.write_stray(), id="errant"),
        pytest.param(lambda world: world.db2.polled.update(is_drained=True), id="drained"),
        pytest.param(lambda world: world.db2.polled.update(unfinished=True), id="unfinished"),
        pytest.param(lambda world: world.db2.polled.update(backup="a backup is running"), id="backup"),
        pytest.param(
            lambda world: world.record(with_filtered(world.metadata, {replica_id(world.db2.identity.key): "orders"})),
            id="filtered",
        ),
    ],
)
@simulated()
def test_refused_rejoin_changes_nothing(world, spoil):
    spoil(world)
    world.db2.statements.clear()
    with pytest.raises(CommandRejected):
        rejoin_server(world, world.db2)
    assert not world.db2.statements


@simulated()
def test_former_source_loses_its_clients_before_it_rejoins(world):
    world.fail_over()
    world.db1.is_fenced = False
    client = world.db1.log_in()
    rejoin_server(world, world.db1)
    assert client not in world.db1.clients


@pytest.mark.parametrize(("code", "text"), [(ER_LOCK_WAIT_TIMEOUT, "cannot be made read-only"), (1105, "(error 1105)")])
@simulated()
def test_server_that_cannot_be_made_read_only_does_not_rejoin(world, code, text):
    fail_statements(world.db2, "read_only", code)
    assert text in world.refusal("source rejoin db2:3306")


@simulated()
def test_server_stays_fenced_for_the_command_that_rebuilds_it(world):
    world.fail_over()
    world.db1.is_unfinished = True
    rejoin_server(world, world.db1, provisioning=True)
    assert world.db1.is_fenced


@simulated()
def test_rejoin_leaves_no_doubt(world):
    world.run("source rejoin db2:3306")
    assert find_doubt(world.metadata, world.db2.identity.key) is None


@simulated()
def test_rejoin_fails_if_the_applier_does(world):
    world.fail_over()
    world.commit()
    world.db1.applier_error = 1062
    assert "does not replicate" in world.refusal("source rejoin db1:3306")
    assert world.db1.is_fenced


@simulated()
def test_rejoin_fails_if_another_cluster_answers(world):
    with patch.object(Server, "cluster_uuid", "another"):
        assert "is not this cluster" in world.refusal("source rejoin db2:3306")
