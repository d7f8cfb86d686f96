"""A cluster hands over only to a successor that can go on from its log, and discards nothing without consent."""

from functools import partial

import pytest
from support.errors import refused

from kingbus_node.api.standby import Takeover
from kingbus_node.dbserver.errors import Refused
from kingbus_node.failover.switching.steps import Stage
from kingbus_node.store.cluster_role import ClusterRole, Role
from kingbus_node.store.metadata import Metadata, Promotion

from .external import Primary
from .scripting import BOTH, simulated, text_of

in_primary = partial(simulated, world=Primary)
OTHER = "db9:3306"


def assert_unchanged(world):
    assert world.route is world.db1
    assert (world.db1.is_fenced, world.db1.is_read_only) == (False, False)


def lose_region(world):
    """Let the other cluster take over, while this one goes on taking writes."""
    world.wait(lambda: world.external.committed)
    world.external.take_over()
    world.external.commit()
    world.commit()


def has_errant(world):
    return any(one not in world.external.binlog for one in world.raft.transactions)


# A planned hand-over


@in_primary(BOTH)
def test_source_stays_fenced_until_the_successor_has_taken_over_and_then_rejoins(world):
    world.external.be_our_standby()
    world.wait(lambda: world.external.committed)
    assert "`source take-over`" in text_of(world.hand_over().warnings)
    assert ClusterRole.of(world.metadata).role is Role.HANDED_OVER
    world.sleep(3)
    assert (world.route, world.db1.is_fenced, world.db1.channel) == (None, True, None)
    assert set(world.db1.binlog) == set(world.external.binlog)
    assert "db1:3306" not in world.metadata.read_route.servers
    assert "rebuild" not in str(world.controller.outlook().servers[0].read_obstacle)
    assert world.hand_over().already_done

    world.external.take_over()
    first = world.external.commit()
    world.wait(lambda: first in world.db1.committed)
    world.crash(world.external)
    result = world.hand_over()
    assert (result.already_done, result.next_steps) == (True, [])


@in_primary()
def test_cluster_takes_its_source_back_from_a_server_that_is_still_its_replica(world):
    world.sleep(0.5)
    warnings = world.hand_over().warnings
    assert ["reset its replication" in str(warning) for warning in warnings] == [True]
    assert world.hand_over().warnings == warnings
    world.take_over()
    world.commit()
    assert world.route is world.db1


@in_primary()
def test_dry_runs_list_the_steps_that_then_run(world):
    world.sleep(0.5)
    for command in (world.hand_over, world.take_over):
        planned = [step.text for step in command(dry_run=True).steps]
        assert planned == [step.text for step in command().steps] != []
        world.sleep()


@in_primary()
def test_errant_transaction_of_the_successor_is_named(world):
    world.sleep(0.5)
    stray = world.external.commit()
    assert stray.gtid in text_of(world.hand_over(dry_run=True).warnings)
    assert_unchanged(world)


@in_primary()
def test_cluster_that_never_was_a_standby_cannot_take_over(world):
    with refused("conflict", naming="move-a-database.md"):
        world.take_over("db2:3306")
    assert_unchanged(world)


@in_primary()
def test_request_for_a_takeover_that_has_already_happened_promotes_nothing(world):
    world.crash(world.external)
    world.crash(world.db1)
    world.sleep()
    world.record(Metadata.promotion.to(Promotion(1, "db2:3306", OTHER, accept_loss=True, is_takeover=True)))
    world.wait(lambda: world.metadata.promotion is None)
    assert world.source is world.db1


@in_primary()
def test_external_source_never_gets_the_admin_account(world):
    with pytest.raises(Refused):
        world.controller.topology.connect(world.external.address)


@in_primary()
def test_cluster_that_never_took_over_does_not_poll_its_successor(world):
    asked = []
    world.network.on_request = lambda session: asked.append(session.server)
    world.sleep(4)
    assert world.external not in asked


# Refusals


@in_primary()
def test_hand_over_needs_its_settings_and_gtids(world):
    world.sleep(0.5)
    world.configure_standby(take_over=True)
    with refused("conflict", naming="source.standby.take_over"):
        world.hand_over()
    world.configure_standby(take_over=False, endpoints=(), user="")
    with refused("conflict", naming="source.standby"):
        world.hand_over()
    world.configure_standby(endpoints=(world.external.address,), user="mover")
    world.record(Metadata.gtid_mode.to("OFF"))
    with refused("conflict", naming="gtid_mode = OFF"):
        world.hand_over()
    assert_unchanged(world)


@in_primary()
def test_unfit_successor_is_refused(world):
    external = world.external
    external.channel = None
    external.committed = []
    external.commit()
    with refused("conflict", naming=[OTHER, "source.standby.endpoints"]):
        world.hand_over()
    external.committed = world.db1.committed[:]
    with refused("conflict", naming=f"{OTHER} is not replicating"):
        world.hand_over()
    external.be_cluster(Role.STANDBY, reads_from=["a third"])
    with refused("conflict", naming=f"{OTHER} is not a standby"):
        world.hand_over()
    assert_unchanged(world)


@in_primary()
def test_cluster_that_could_not_take_over_is_refused(world):
    world.external.be_our_standby(is_ready=False)
    world.wait(lambda: world.external.committed)
    with refused("conflict", naming=f"{OTHER} is not ready"):
        world.hand_over()
    assert_unchanged(world)


@in_primary()
def test_plain_server_that_is_behind_is_refused(world):
    world.sleep(0.5)
    world.hold_back(world.external)
    with refused("conflict", naming=[OTHER, world.db1.identity.uuid]):
        world.hand_over()
    assert_unchanged(world)


@in_primary()
def test_hand_over_to_a_plain_server_names_the_source_that_is_down(world):
    world.sleep(0.5)
    world.crash(world.db1)
    with refused("conflict", naming="db1:3306"):
        world.hand_over()
    assert not world.metadata.settings.standby


@in_primary()
def test_hand_over_does_not_join_a_promotion(world):
    world.sleep(0.5)
    world.hold_back(world.db2)
    promoted = world.begin("source promote db2:3306")
    world.wait(lambda: world.metadata.promotion)
    with refused("conflict", naming="promotion is in progress"):
        world.hand_over()
    world.lags[world.db2] = 0
    assert promoted.result() == ""


@in_primary()
def test_promotion_does_not_supersede_a_hand_over(world):
    world.sleep(0.5)
    errors = []
    step = Stage.READ_ONLY.step(world.db1.address, OTHER)
    world.triggers[f"promotion: {step.text}"] = lambda: errors.append(world.refusal("source promote db2:3306"))
    world.hand_over()
    assert "hand-over is in progress" in errors[0]


@in_primary()
def test_lost_source_that_was_not_protected_is_not_handed_over(world):
    world.sleep(0.5)
    world.external.be_our_standby()
    world.checks.begin_lapse(world.db1)
    world.crash(world.db1)
    world.record(Metadata.protected.to(()))
    with refused("conflict", naming="source promote"):
        world.hand_over()
    assert world.source is world.db1


@in_primary()
def test_hand_over_ends_if_the_successor_is_removed_from_the_configuration(world):
    world.sleep(0.5)
    step = Stage.READ_ONLY.step(world.db1.address, OTHER)
    world.triggers[f"promotion: {step.text}"] = partial(world.configure_standby, endpoints=(), user="")
    with refused("conflict", naming="source.standby"):
        world.hand_over()
    world.commit()


# A region that returns after the other one has taken over


@in_primary()
def test_errant_transactions_are_discarded_only_with_accept_loss(world):
    lose_region(world)
    result = world.hand_over()
    assert world.db1.is_fenced
    assert result.errant_gtids.startswith(world.db1.identity.uuid)
    assert "--accept-loss" in text_of(result.obstacles)
    world.wait(lambda: world.standby.errant_gtids)
    assert "source hand-over --accept-loss" in text_of(world.standby.obstacles)
    world.hand_over(accept_loss=True, dry_run=True)
    assert has_errant(world)

    result = world.hand_over(accept_loss=True)
    assert not has_errant(world)
    assert all(f"source rejoin {server.address} --rewind" in text_of(result.next_steps) for server in world.servers)
    world.sleep()
    assert (world.metadata.unrewound.servers, world.metadata.read_route.servers) == (("db1:3306", "db2:3306"), {})


@in_primary(rejoin="rewind")
def test_leader_rewinds_the_servers_without_a_command(world):
    lose_region(world)
    assert "source rejoin" not in text_of(world.hand_over(accept_loss=True).next_steps)
    world.wait(lambda: not world.metadata.unrewound.servers, 20)
    assert all(set(server.binlog) <= set(world.external.binlog) for server in world.servers)


@in_primary()
def test_log_is_not_reset_before_each_replica_has_applied_it(world):
    lose_region(world)
    world.hold_back(world.db2)
    with refused("conflict", naming="db2:3306"):
        world.hand_over(accept_loss=True)
    assert has_errant(world)
    world.scheduler.later(2, partial(world.lags.update, {world.db2: 0}))
    world.hand_over(accept_loss=True)
    assert not has_errant(world)


@in_primary()
def test_log_is_not_reset_once_the_cluster_has_taken_over_again(world):
    lose_region(world)
    world.hold_back(world.db2)
    world.hand_over()
    discarded = world.in_background(world.hand_over, accept_loss=True)
    world.sleep(0.5)
    world.crash(world.external)
    world.take_over(accept_loss=True)
    world.external.start()
    world.lags[world.db2] = 0
    with refused("conflict", naming="kingbus status"):
        discarded.result()
    assert has_errant(world)
    world.commit()


@pytest.mark.parametrize("accept_loss", [False, True])
@in_primary()
def test_cluster_that_took_over_last_is_fenced_only_with_accept_loss(world, accept_loss):
    lose_region(world)
    took_over = Takeover(int(world.scheduler.unix_time) + 1, OTHER, "db1:3306", "", confirmed=False, from_cluster=True)
    world.record(Metadata.takeover.to(took_over))
    if accept_loss:
        world.hand_over(accept_loss=True)
        assert world.db1.is_fenced
    else:
        with refused("conflict", naming=[OTHER, "--accept-loss"]):
            world.hand_over()
        assert_unchanged(world)
