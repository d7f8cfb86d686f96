"""A server whose rows may differ from the log's gets neither writes nor reads."""

import pytest

from kingbus_node.cluster.filtered_replicas import find_doubt
from kingbus_node.dbserver.managed.parallel_state import ParallelState
from kingbus_node.dbserver.parallel_apply import THREADS, known_settings
from kingbus_node.util.errors import CommandRejected

from .scripting import BOTH, simulated


def fail_transaction(world, code):
    world.db2.applier_error = code
    world.commit()
    world.sleep()
    world.db2.applier_error = 0


def crash_without_flush(world, server):
    server.has_lossy_flush = True
    world.sleep()
    world.change_leader()
    server.lose_unflushed()
    world.restart(server)


@pytest.mark.parametrize("code", [1032, 13146])
@simulated(BOTH)
def test_candidate_that_has_skipped_a_transaction_is_not_promoted(world, code):
    fail_transaction(world, code)
    world.db2.skip_failed()
    world.db2.start_replication()
    world.commit()
    world.sleep()
    assert "--accept-loss" in world.refusal("source promote db2:3306")
    assert not world.metadata.read_route.servers


@simulated(BOTH)
def test_candidate_is_promoted_once_it_has_applied_the_failed_transaction(world):
    fail_transaction(world, 1205)
    world.sleep()
    assert find_doubt(world.metadata, world.db2.identity.key)
    world.db2.start_replication()
    world.sleep()
    world.run("source promote")


@simulated(BOTH)
def test_candidate_that_has_crashed_without_a_flush_is_not_promoted(world):
    crash_without_flush(world, world.db2)
    world.sleep()
    assert "--accept-loss" in world.refusal("source promote db2:3306")


@simulated()
def test_drained_candidate_is_made_durable_and_can_be_promoted_after_a_crash(world):
    world.db2.has_lossy_flush = True
    world.db2.polled["syncs_binlog"] = False
    world.sleep()
    world.run("source drain db2:3306")
    assert not world.db2.has_lossy_flush
    assert not world.db2.polled
    world.restart(world.db2)
    world.sleep(3)
    world.run("source promote")


@simulated(BOTH)
def test_drained_source_is_made_durable(world):
    world.db1.has_lossy_flush = True
    world.sleep()
    world.run("source drain db1:3306")
    assert not world.db1.has_lossy_flush


@simulated(BOTH, mode="automatic", rejoin="rewind")
def test_source_that_has_crashed_without_a_flush_is_replaced_and_not_promoted_again(world):
    crash_without_flush(world, world.db1)
    world.wait(lambda: world.route is world.db2)
    world.sleep()
    assert world.refusal("source promote db1:3306")


@simulated()
def test_source_that_has_crashed_without_a_flush_stays_fenced_until_the_loss_is_accepted(world):
    crash_without_flush(world, world.db1)
    world.sleep()
    assert world.route is None
    with pytest.raises(CommandRejected):
        world.controller.doubts.record_comparison(
            world.leader.term, world.db2.identity.key, 0, equal=False, clears_mark=False
        )
    assert world.controller.dry_run("db1:3306", accept_loss=True).warnings
    assert world.db1.is_fenced
    world.run("source promote db1:3306 --accept-loss")
    world.commit()


@simulated(BOTH)
def test_errant_candidate_is_not_promoted_and_gets_no_reads(world):
    world.db2.write_stray()
    world.sleep()
    assert "errant" in world.refusal("source promote")
    assert world.metadata.promotion_count == 0
    assert not world.metadata.read_route.servers


@simulated()
def test_former_source_that_was_opened_by_hand_becomes_read_only_again(world):
    world.fail_over()
    world.db1.has_semi_sync = True
    world.db1.is_read_only = False
    world.wait(lambda: world.db1.is_read_only)


@simulated()
def test_writable_replica_becomes_read_only(world):
    world.db2.is_fenced = True
    world.db2.is_read_only = False
    world.db2.clients = []
    world.wait(lambda: world.db2.is_read_only)


@simulated()
def test_source_that_was_restored_from_a_backup_is_fenced_and_read_only(world):
    world.commit()
    world.db1.has_lost_disk = True
    world.db1.committed = world.db1.committed[:1]
    world.db1.polled["gtids"] = world.db1.gtids()
    world.db1.set_semi_sync(enabled=False)
    world.wait(lambda: world.db1.is_fenced and world.db1.is_read_only)


@simulated()
def test_comparison_of_an_unknown_server_is_refused(world):
    with pytest.raises(CommandRejected):
        world.controller.doubts.record_comparison(world.leader.term, "uuid:other", 0, equal=False, clears_mark=False)


@simulated("mariadb")
def test_leader_ends_its_own_threads_on_a_replica_with_another_domain(world):
    world.db2.variables = {name: setting.wanted for name, setting in known_settings(world.dialect).items()}
    world.db2.polled["parallel"] = ParallelState("ROW", "2", has_workers=True, is_own=True)
    world.wait(lambda: world.db2.variables[THREADS] == "0", 3)
