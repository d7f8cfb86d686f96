"""A standby takes over only once its source has ended its writes, and the log has them all."""

from dataclasses import replace
from functools import partial

import pytest
from support.errors import refused

from kingbus_node.failover.polling.behaviour_watch import READ_INTERVAL
from kingbus_node.failover.switching.steps import Stage
from kingbus_node.store.cluster_role import ClusterRole, Role
from kingbus_node.store.metadata import Metadata, Promotion

from .external import Standby
from .scripting import BOTH, simulated, text_of

in_standby = partial(simulated, world=Standby)
OLD = "db9:3306"


def assert_still_standby(world):
    assert world.source is world.external
    assert all(server.is_read_only for server in world.servers)


def lose(world):
    world.crash(world.external)
    world.wait(lambda: world.standby.source_state == "unreachable")


def stall_reader(world):
    """Let the reader stay connected, and receive no further transaction."""
    reader = world.leader._reader
    status = reader.status()
    reader.stop()
    reader._status = status


# The end of the writes


@in_standby(BOTH)
def test_takeover_has_the_last_commit_and_can_be_repeated(world):
    world.external.set_read_only()
    world.wait(lambda: world.standby.source_state == "read-only")
    world.in_takeover(Stage.CONFIRM, world.external.commit)
    result = world.take_over()
    assert (world.route, world.metadata.takeover.confirmed, result.warnings) == (world.db1, True, [])
    assert "Keep db9:3306 from taking writes" not in text_of(result.next_steps)
    world.commit()
    repeated = world.take_over("db2:3306")
    assert (repeated.already_done, text_of(repeated.next_steps)) == (True, text_of(result.next_steps))
    assert world.route is world.db1


@in_standby()
def test_writable_source_is_refused_before_the_application_waits(world):
    with refused("conflict", naming=[OLD, "SET GLOBAL super_read_only = ON"]):
        world.take_over()
    assert not world.has_noted("wait for its last transactions")
    assert_still_standby(world)


@in_standby()
def test_open_transaction_may_still_commit_in_spite_of_read_only(world):
    world.external.set_read_only(for_administrators=False)
    world.external.open_writes = 1
    with refused("conflict", naming=[OLD, "INNODB_TRX"]):
        world.take_over()
    assert_still_standby(world)
    world.external.open_writes = 0
    assert "Keep db9:3306 from taking writes" in text_of(world.take_over().next_steps)


@in_standby()
def test_xa_transaction_may_still_commit_in_spite_of_super_read_only(world):
    world.external.set_read_only()
    world.external.open_writes = 1
    with refused("conflict", naming=[OLD, "XA RECOVER"]):
        world.take_over(application_stopped=True)
    world.wait(lambda: "XA RECOVER" in str(world.standby.waiting_for))
    assert_still_standby(world)


@pytest.mark.parametrize("age", [60.0, None])
@in_standby()
def test_hand_over_counts_only_if_the_answering_node_is_caught_up(world, age):
    world.external.be_cluster(Role.HANDED_OVER, age=age)
    with refused("conflict", naming=[OLD, "caught up"]):
        world.take_over()
    assert_still_standby(world)


@in_standby()
def test_other_clusters_takeover_is_seen_once_its_node_has_caught_up(world):
    world.external.be_cluster(Role.HANDED_OVER, age=60.0)
    world.scheduler.later(2.0, partial(world.external.be_cluster, Role.PRIMARY))
    with refused("conflict", naming=[OLD, "still takes writes"]):
        world.take_over()
    assert_still_standby(world)


@in_standby()
def test_log_tells_whether_the_standby_could_take_over(world):
    world.wait(lambda: ClusterRole.of(world.metadata).is_ready)
    lose(world)
    world.wait(lambda: not ClusterRole.of(world.metadata).is_ready)


@in_standby()
def test_source_that_is_opened_again_during_the_takeover_is_refused(world):
    world.external.set_read_only()
    world.in_takeover(Stage.APPLY, partial(setattr, world.external, "is_read_only", False))
    with refused("conflict", naming=OLD):
        world.take_over()
    assert_still_standby(world)


@in_standby()
def test_administrators_commit_during_the_takeover_is_not_lost(world):
    world.external.set_read_only(for_administrators=False)
    world.in_takeover(Stage.APPLY, world.external.commit)
    with refused("conflict", naming=[OLD, f"{world.external.identity.uuid}:2"]):
        world.take_over()
    assert_still_standby(world)


@in_standby()
def test_providers_heartbeat_does_not_prevent_a_takeover(world):
    world.external.set_read_only()
    world.in_takeover(Stage.APPLY, partial(world.external.commit, is_heartbeat=True))
    world.take_over()
    assert world.route is world.db1


@pytest.mark.parametrize("accept_loss", [False, True])
@in_standby()
def test_takeover_is_refused_while_the_last_commit_does_not_arrive(world, accept_loss):
    stall_reader(world)
    world.external.commit()
    world.external.set_read_only()
    with refused("conflict", naming=f"{world.external.identity.uuid}:2"):
        world.take_over(accept_loss=accept_loss)
    assert_still_standby(world)


@in_standby()
def test_takeover_waits_for_the_last_commit(world):
    stall_reader(world)
    last = world.external.commit()
    world.external.set_read_only()
    world.in_takeover(Stage.DRAIN, partial(world.scheduler.later, 1, world.leader._reader.resume))
    world.take_over()
    assert last in world.route.committed


@in_standby()
def test_takeover_from_a_cluster_that_has_handed_over_leaves_nothing_to_do(world):
    world.external.be_cluster(Role.PRIMARY)
    world.record(Metadata.source.to(replace(world.metadata.source, clusters="theirs")))
    with refused("conflict", naming="`source hand-over`"):
        world.take_over()
    world.external.be_cluster(Role.HANDED_OVER)
    assert world.take_over().next_steps == []


# A lost source


@in_standby()
def test_lost_source_is_replaced_only_with_accept_loss(world):
    lose(world)
    assert not world.standby.ready
    assert "--accept-loss" in text_of(world.standby.obstacles)
    with refused("conflict", naming=[OLD, "--accept-loss"]):
        world.take_over()
    assert_still_standby(world)
    result = world.take_over(accept_loss=True)
    assert (world.route, world.metadata.takeover.confirmed) == (world.db1, False)
    assert "comes back writable" in text_of(result.next_steps)


@in_standby()
def test_lost_cluster_gets_no_advice_for_a_plain_server(world):
    world.record(Metadata.source.to(replace(world.metadata.source, clusters="theirs")))
    lose(world)
    assert "`source hand-over`" in str(world.take_over(accept_loss=True).next_steps[-1])


@in_standby()
def test_source_that_still_sends_its_binlog_is_not_lost(world):
    world.external.has_accounts = False
    with refused("conflict", naming=[OLD, "source stop"]):
        world.take_over(accept_loss=True)
    assert_still_standby(world)


@in_standby()
def test_source_that_is_lost_during_the_takeover_needs_accept_loss(world):
    world.external.set_read_only()
    world.in_takeover(Stage.APPLY, world.external.crash)
    with refused("conflict", naming=[OLD, "--accept-loss"]):
        world.take_over()
    assert_still_standby(world)

    world.external.start()
    world.external.set_read_only()
    world.in_takeover(Stage.APPLY, world.external.crash)
    world.take_over(accept_loss=True)
    assert (world.route, world.metadata.takeover.confirmed) == (world.db1, False)


# A dry run


@in_standby()
def test_dry_run_names_the_obstacles_and_changes_nothing(world):
    assert "super_read_only" in text_of(world.take_over(dry_run=True).obstacles)
    world.external.set_read_only(for_administrators=False)
    world.external.settings["innodb_ft_min_token_size"] = "2"
    world.db1.settings["innodb_ft_min_token_size"] = "3"
    assert "innodb_ft_min_token_size" in text_of(world.take_over(dry_run=True).obstacles)
    world.db1.settings["innodb_ft_min_token_size"] = "2"
    world.sleep(READ_INTERVAL + 2)
    result = world.take_over(dry_run=True)
    assert not result.obstacles
    assert "administrators" in text_of(result.warnings)

    lose(world)
    assert "--accept-loss" in text_of(world.take_over(dry_run=True).obstacles)
    result = world.take_over(dry_run=True, accept_loss=True)
    assert (len(result.obstacles), len(result.warnings)) == (0, 1)
    assert world.metadata.promotion_count == 0


# source.standby.take_over


@in_standby()
def test_read_only_source_is_replaced_only_on_request(world):
    world.external.set_read_only()
    world.sleep()
    assert_still_standby(world)
    world.configure_standby(take_over=True)
    world.wait(lambda: world.route is not None)


@in_standby()
def test_requested_takeover_does_not_begin_while_the_source_takes_writes(world):
    world.configure_standby(take_over=True)
    world.sleep()
    assert world.metadata.promotion_count == 0


# The commands of the other role


@in_standby(mode="automatic")
def test_standby_promotes_no_server_in_another_way(world):
    lose(world)
    assert "source take-over" in world.refusal("source promote db1:3306 --accept-loss")
    with refused("conflict", naming="source take-over"):
        world.controller.dry_run("db1:3306", accept_loss=True)
    world.sleep(3)
    assert world.metadata.promotion_count == 0


@in_standby()
def test_promotion_from_before_the_change_of_role_is_dropped(world):
    request = Promotion(1, "db1:3306", OLD, accept_loss=True)
    with refused("conflict", naming="kingbus status"):
        world.controller._request_failover(world.leader.term, request)
    assert world.metadata.promotion_count == 0

    world.crash(world.external)
    world.record(Metadata.promotion.to(request))
    world.wait(lambda: world.metadata.promotion is None)
    assert_still_standby(world)


# Commits on the old source after the takeover


@in_standby()
def test_late_commit_is_reported_once_and_heartbeats_are_not(world):
    world.external.set_read_only()
    world.take_over()
    world.external.commit(is_heartbeat=True)
    world.sleep(8)
    assert (world.metadata.takeover.late_gtids, world.external.binlog_reads) == ("", 1)
    assert not world.has_noted("has commits that the cluster lacks")
    world.external.commit()
    world.wait(lambda: world.metadata.takeover.late_gtids == f"{world.external.identity.uuid}:2-3")
    assert world.has_noted("has commits that the cluster lacks")


@in_standby()
def test_commit_that_the_old_source_has_from_a_follower_is_not_late(world):
    world.external.set_read_only()
    world.take_over()

    def serve_early(session):
        if session.server is world.external:
            world.network.on_request = lambda _session: None
            world.raft.replicate = lambda: None  # the leader learns of the commit only later
            world.scheduler.later(0.4, partial(delattr, world.raft, "replicate"))
            world.write()
            world.external.committed = world.db1.binlog

    world.network.on_request = serve_early
    world.sleep(4)
    assert not world.has_noted("has commits that the cluster lacks")


@in_standby()
def test_refused_login_is_not_repeated_until_the_account_is_locked(world):
    world.external.has_accounts = False
    world.restart(world.external)
    world.wait(lambda: "access denied" in text_of(world.standby.obstacles))
    world.leader._reader.stop()
    logins = []
    world.network.on_request = lambda session: logins.append(session.server)
    world.sleep(5)
    assert world.external not in logins


@in_standby()
def test_standby_that_never_had_a_source_has_nothing_left_of_a_hand_over(world):
    result = world.hand_over()
    assert (result.already_done, result.warnings) == (True, [])
