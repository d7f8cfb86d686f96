"""Each step of a promotion checks what may have changed since the step before."""

from dataclasses import replace
from unittest.mock import patch

import pytest

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.cluster.filtered_replicas import replica_id, with_filtered
from kingbus_node.dbserver.errors import QueryError, StillStopping
from kingbus_node.dbserver.managed.base import ER_LOCK_WAIT_TIMEOUT, ManagedServer
from kingbus_node.dbserver.managed.mariadb import MariadbServer
from kingbus_node.dbserver.managed.mysql import MysqlServer
from kingbus_node.dbserver.markers import Mark
from kingbus_node.failover.faults import Fault, Kind
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.switching import promotion
from kingbus_node.failover.switching.steps import Stage
from kingbus_node.store.metadata import Metadata
from kingbus_node.util.errors import CommandRejected

from .reader import Reader
from .scripting import BOTH, fail_statements, simulated
from .server import Client

FLAWS = {
    "errant": lambda world: world.db2.write_stray(),
    "drained": lambda world: setattr(world.db2, "is_drained", True),
    "filtered": lambda world: world.record(
        with_filtered(world.metadata, {replica_id(world.db2.identity.key): "orders"})
    ),
    "doubted": lambda world: world.db2.polled.update(ignores_errors=True),
    "marked": lambda world: world.db2.polled.update(marks=(Mark.NOT_COMPARED,)),
    "unfinished": lambda world: world.db2.polled.update(unfinished=True),
    "blocked": lambda world: world.db2.polled.update(blockers=("has log_bin off",)),
    "retired": lambda world: world.configure(candidates=()),
}


def slow_stop():
    return patch.object(ManagedServer, "stop_replication", side_effect=StillStopping("it is still stopping"))


def long_write():
    return patch.object(ManagedServer, "long_writes", return_value="session 7")


def stop_reading(world):
    world.leader._reader.stop()


def end_protection(world):
    world.record(Metadata.protected.to(()))


# The candidate


@pytest.mark.parametrize("flaw", FLAWS)
@simulated()
def test_candidate_that_goes_bad_while_it_applies_the_log_is_not_promoted(world, flaw):
    world.at(Stage.APPLY, lambda: FLAWS[flaw](world))
    assert world.refusal("source promote")
    assert world.source is world.db1
    world.commit()


@pytest.mark.parametrize("flaw", ["drained", "filtered"])
@simulated()
def test_candidate_that_has_gone_bad_since_its_poll_costs_the_source_no_writes(world, flaw):
    world.db1.statements.clear()
    world.at(Stage.CHECK, lambda: FLAWS[flaw](world))
    assert world.refusal("source promote")
    assert not world.db1.statements


@simulated()
def test_accepted_doubt_is_a_warning(world):
    FLAWS["doubted"](world)
    assert world.controller.promote(None, accept_loss=True).warnings


@pytest.mark.parametrize(("stopping", "text"), [("", "too far behind"), ("it is still stopping", "still stopping")])
@simulated()
def test_candidate_that_does_not_catch_up_costs_the_source_no_writes(world, stopping, text):
    world.hold_back(world.db2)
    world.db2.polled["stopping"] = stopping
    world.db1.statements.clear()
    assert text in world.refusal("source promote")
    assert not world.db1.statements


@simulated()
def test_failover_ends_if_the_applier_fails(world):
    world.hold_back(world.db2)
    world.crash(world.db1)
    world.db2.applier_error = 1114
    world.at(Stage.APPLY, lambda: world.lags.update({world.db2: 0}))
    assert "lacks" in world.refusal("source promote")


@simulated()
def test_failover_waits_without_a_limit_and_says_why(world):
    world.hold_back(world.db2)
    world.crash(world.db1)
    world.db2.polled["stopping"] = "it is still stopping"
    command = world.begin("source promote")
    world.sleep(12)
    assert "still stopping" in world.controller.view().promotion
    world.lags[world.db2] = 0
    assert not command.result()


@simulated(servers=3)
def test_later_request_replaces_a_failover_that_waits(world):
    world.hold_back(world.db2)
    world.crash(world.db1)
    first = world.begin("source promote db2:3306")
    world.sleep()
    world.run("source promote db3:3306")
    assert "superseded" in first.result()
    assert world.source.name == "db3"


@simulated()
def test_former_leader_stops_waiting_for_the_candidate(world):
    world.hold_back(world.db2)
    former = world.controller
    world.at(Stage.CATCH_UP, world.change_leader)
    world.refusal("source promote")
    world.sleep()
    assert not former.topology.observe().polls


@simulated()
def test_resumed_promotion_turns_semi_sync_off_before_the_candidate_applies_more(world):
    def interrupt():
        world.db2.channel.is_applying = False
        world.db2.has_semi_sync = True
        world.commit()

    world.at(Stage.CHECK, interrupt)
    world.run("source promote")


@simulated()
def test_candidate_has_semi_sync_and_no_applier_before_it_is_named(world):
    states = []
    world.at(Stage.SWITCH, lambda: states.append((world.db2.has_semi_sync, world.db2.channel.is_applying)))
    world.run("source promote")
    assert states == [(True, False)]


@simulated()
def test_candidate_replicates_again_at_once_if_the_switch_is_refused(world):
    with patch.object(Reader, "switch_source", return_value="no"), pytest.raises(CommandRejected):
        world.controller.promote(None, accept_loss=False)
    assert not world.db2.has_semi_sync
    assert world.db2.channel.is_applying


@simulated()
def test_switchover_does_not_wait_for_a_slow_stop(world):
    with slow_stop():
        assert "still stopping" in world.refusal("source promote")


@simulated()
def test_failover_waits_for_a_slow_stop_until_it_is_cancelled(world):
    world.crash(world.db1)
    world.sleep()
    with slow_stop():
        command = world.begin("source promote")
        world.sleep()
        assert "still stopping" in world.controller.view().promotion
        world.configure(candidates=())
        assert "source.failover.candidates" in command.result()


@simulated("mariadb")
def test_former_mariadb_source_is_promoted_without_replicating_its_own_writes(world):
    world.triggers["the log names db2 as the source"] = lambda: world.crash(world.db2)
    world.begin("source promote")
    world.sleep(3)
    world.run("source promote db1:3306")


# The old source


@simulated(BOTH)
def test_old_source_is_read_only_and_has_no_clients_before_its_last_transactions_are_counted(world):
    states = []
    world.at(Stage.DRAIN, lambda: states.append((world.db1.is_read_only, world.db1.is_fenced, bool(world.db1.clients))))
    world.run("source promote")
    assert states == [(True, True, False)]


@pytest.mark.parametrize("has_lock", [False, True])
@simulated()
def test_switchover_waits_for_killed_sessions(world, has_lock):
    if has_lock:
        fail_statements(world.db1, "read_only = 1", ER_LOCK_WAIT_TIMEOUT)
    counts = []
    with patch.object(MysqlServer, "await_killed") as await_killed:
        world.at(Stage.DRAIN, lambda: counts.append(await_killed.call_count))
        world.run("source drain db1:3306")
    assert counts[0] > 0


@simulated()
def test_switchover_of_an_idle_source_takes_no_pause(world):
    world.begin("source promote")
    world.wait(lambda: world.route is world.db2, 1.5)


@simulated()
def test_long_write_refuses_a_switchover(world):
    with long_write():
        assert "session 7" in world.refusal("source promote")
    assert not world.db1.is_fenced


@simulated()
def test_long_write_on_a_drained_source_is_killed_before_read_only_waits_for_it(world):
    world.db1.statements.clear()
    with long_write():
        world.run("source drain db1:3306")
    changes = [sql for sql in world.db1.statements if "offline_mode" in sql or "read_only" in sql]
    assert "offline_mode" in changes[0]


@simulated()
def test_lock_that_blocks_read_only_refuses_a_switchover(world):
    fail_statements(world.db1, "read_only = 1", ER_LOCK_WAIT_TIMEOUT)
    assert "cannot be made read-only" in world.refusal("source promote")
    assert not world.db1.is_fenced


@simulated()
def test_lock_on_a_drained_source_is_ended_by_the_fence(world):
    def hold_lock(statement):
        if "read_only = 1" in statement and not world.db1.is_fenced:
            raise QueryError(ER_LOCK_WAIT_TIMEOUT, "Lock wait timeout exceeded")

    states = []
    world.db1.on_statement = hold_lock
    world.at(Stage.DRAIN, lambda: states.append((world.db1.is_fenced, world.db1.is_read_only)))
    world.run("source drain db1:3306")
    assert states == [(True, True)]


@simulated()
def test_unprotected_source_that_fails_in_a_switchover_is_not_replaced(world):
    world.at(Stage.CHECK, lambda: (end_protection(world), world.crash(world.db1)))
    assert "may be lost" in world.refusal("source promote")


@simulated()
def test_unprotected_source_whose_last_commits_do_not_arrive_is_not_replaced(world):
    world.at(Stage.READ_ONLY, lambda: (end_protection(world), stop_reading(world), world.write()))
    assert "--accept-loss" in world.refusal("source promote")


@simulated()
def test_client_that_passes_the_fence_is_killed_when_a_switchover_becomes_a_failover(world):
    clients = []
    world.at(Stage.READ_ONLY, lambda: (stop_reading(world), world.write()))
    world.at(Stage.DRAIN, lambda: world.db1.clients.append(Client(999)))
    world.at(Stage.APPLY, lambda: clients.extend(world.db1.clients))
    world.run("source promote")
    assert not clients


@simulated()
def test_client_that_passes_the_fence_of_a_drained_source_is_killed_after_the_switchover(world):
    world.at(Stage.WRITABLE, lambda: world.db1.clients.append(Client(999)))
    world.run("source drain db1:3306")
    assert not world.db1.clients


@simulated()
def test_working_source_that_refuses_one_login_is_not_taken_for_failed(world):
    world.at(Stage.CHECK, lambda: setattr(world.db1, "has_accounts", False))
    assert "access denied" in world.refusal("source promote")


@simulated(mode="automatic")
def test_automatic_failover_does_not_wait_for_the_silent_source_again(world):
    world.cut("db1", [*world.nodes, world.db2])
    world.wait(lambda: world.metadata.promotion, 20)
    world.wait(lambda: world.route is world.db2, 2)


@simulated()
def test_source_with_a_stalled_disk_is_changed_only_after_the_failover_and_then_fenced(world):
    stall = Fault(Kind.STALLED, "its disk hangs", 0)
    world.db1.statements.clear()
    changes = []
    world.at(Stage.WRITABLE, lambda: changes.extend(world.db1.statements))
    with patch.object(Observation, "is_stalled", True), patch.object(promotion, "source_fault", return_value=stall):
        world.controller.promote(None, accept_loss=False)
    assert not changes
    assert world.db1.is_fenced


@simulated()
def test_failover_does_not_try_to_rejoin_the_old_source(world):
    world.crash(world.db1)
    assert not world.controller.promote(None, accept_loss=False).warnings


@simulated()
def test_switchover_makes_the_old_source_a_replica(world):
    assert not world.controller.promote(None, accept_loss=False).warnings
    assert world.db1.channel.is_connected
    assert not world.db1.has_semi_sync


@simulated()
def test_failed_rejoin_after_a_switchover_is_a_warning(world):
    fail_statements(world.db1, "CHANGE")
    assert "source rejoin" in world.controller.promote(None, accept_loss=False).warnings[0]


# The new source


@simulated()
def test_former_leader_stops_waiting_for_acknowledgements(world):
    former = world.controller
    world.at(Stage.CONNECT, world.change_leader)
    world.refusal("source promote")
    world.sleep()
    assert not former.topology.observe().polls


@simulated()
def test_leader_stops_waiting_for_a_new_source_that_has_lost_its_data(world):
    world.at(Stage.CONNECT, lambda: (stop_reading(world), world.db2.replace_disk()))
    world.begin("source promote")
    world.wait(lambda: world.has_noted("not making db2:3306 writable"), 4)


@simulated()
def test_promotion_goes_on_after_an_error_on_the_new_source(world):
    world.crash(world.db1)
    fail_statements(world.db2, "RESET")
    world.db2.has_lossy_flush = True
    command = world.begin("source promote")
    world.wait(lambda: world.source is world.db2)
    world.db1.start()
    world.sleep(3)
    fail_statements(world.db2, "nothing")
    assert not command.result()
    assert not world.db2.has_lossy_flush


@simulated()
def test_event_that_cannot_be_enabled_is_a_warning(world):
    with patch.object(ManagedServer, "enable_events", return_value=([], ["shop.purge: denied"])):
        assert "shop.purge" in world.controller.promote(None, accept_loss=False).warnings[0]


@simulated()
def test_dry_run_lists_the_statements_of_the_real_run(world):
    def kinds(statements):
        changes = (sql for sql in statements if sql.startswith(("SET GLOBAL", "SET PERSIST", "STOP")))
        return list(dict.fromkeys(changes))

    world.db2.has_lossy_flush = True
    for server in world.servers:
        server.statements.clear()
    steps = world.controller.dry_run(None, accept_loss=False).steps
    assert not world.db1.statements + world.db2.statements
    world.run("source promote")
    for server in world.servers:
        listed = (sql for step in steps if step.server == str(server.address) for sql in step.statements)
        assert kinds(listed) == kinds(server.statements)


@simulated("mariadb")
def test_switchover_uses_up_the_gtid_that_the_candidate_has_taken_for_a_split_statement(world):
    real_gtids = world.db2.gtids

    def end_session():
        world.lags[world.db2] = 0.5
        world.db1.log_flush()  # stands in for the DROP of its temporary tables
        drop = world.db1.binlog[-1]

        def gtids():
            if world.db2.binlog[-1] is not drop:
                return real_gtids()
            return replace(real_gtids(), executed=MariadbState.parse(f"0-1-{drop.number + 1}"))

        world.db2.gtids = gtids

    with patch.object(MariadbServer, "await_killed", side_effect=lambda: world.source is world.db1 and end_session()):
        world.run("source promote")
    assert "FLUSH ENGINE LOGS" in world.db1.statements
    world.sleep()
    world.run("source promote db1:3306")
    assert "FLUSH ENGINE LOGS" not in world.db2.statements
