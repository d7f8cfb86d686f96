"""Each rule of `failover.controller` has a case that violates a check only without it. So the checks can fail."""

from contextlib import ExitStack
from random import Random
from unittest.mock import patch

import pytest

from kingbus_node.dbserver.facts.sessions import read_sessions
from kingbus_node.dbserver.managed.mariadb import MariadbServer
from kingbus_node.dbserver.managed.mysql import MysqlServer
from kingbus_node.failover import decisions, protection
from kingbus_node.failover.controller import FailoverController
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.reads import read_decisions
from kingbus_node.failover.switching.promotion import PromotionRunner
from kingbus_node.failover.switching.steps import Stage
from kingbus_node.failover.topology import Topology

from . import reader
from .checks import NOTICED_WITHIN
from .dba import run_command
from .scenario import run_world
from .scripting import Script
from .world import configuration

CASES = []


def violates(violation, *patches, flavor="mysql"):
    """Register a case, a part of its violation, and the arguments for `patch.object` that turn its rule off."""

    def register(case):
        CASES.append(pytest.param(case, flavor, violation, patches, id=f"{case.__name__}-{patches[0][1]}"))
        return case

    return register


def nothing(*_, **__):
    return None


def promote_only_on_node1(controller, term, run=FailoverController._run_promotion, **arguments):
    if term.node.name == "node1":
        run(controller, term, **arguments)


def trust_last_poll(topology, term, endpoint, server, observe_again=Topology.observe_again):
    seen = topology.observe()
    return (seen, seen.status(endpoint)) if seen.status(endpoint) else observe_again(topology, term, endpoint, server)


def kill_in_any_order(server, deadline):
    server._kill("KILL", [session.id for session in read_sessions(server.queries)], deadline)


@violates("lacks", (PromotionRunner, "_await_applied", nothing), (reader, "lacks_log", nothing))
def candidate_is_behind(world):
    world.lags[world.db2] = 1.2
    world.commit()
    world.run("source promote")


@violates("has the errant transactions", (Observation, "errant_gtids", nothing))
def candidate_becomes_errant(world):
    world.at(Stage.APPLY, world.db2.write_stray)
    world.refusal("source promote")


@violates("before the cluster acknowledges", (PromotionRunner, "_await_acknowledged", nothing))
def reader_is_slow_to_connect_to_the_new_source(world):
    with patch.object(reader.Reader, "_read"):
        world.begin("source promote")
        world.sleep()
    world.leader._reader.resume()


@violates("the former leader", (Topology, "deadline", lambda _: 1e6))
def leader_hangs_in_a_switchover(world):
    former = world.leader.process
    world.at(Stage.READ_ONLY, lambda: setattr(former, "is_paused", True))
    world.begin("source promote")
    world.wait(lambda: world.route is world.db2)
    world.scheduler.unpause(former)
    world.sleep()


@violates("writes do not return", (FailoverController, "_run_promotion", promote_only_on_node1))
def leader_changes_in_a_switchover(world):
    world.at(Stage.APPLY, world.change_leader)
    world.refusal("source promote")


@violates(
    "can commit without the cluster",
    (MysqlServer, "persist_fencing", nothing),
    (decisions, "why_starts_unfenced", nothing),
    (protection, "why_starts_unfenced", nothing),
)
def source_restarts(world):
    world.restart(world.db1)


@violates("is not fenced", (Observation, "needs_fencing", nothing))
@violates("which the log lacks", (MariadbServer, "_kill_clients", kill_in_any_order), flavor="mariadb")
def former_source_returns_with_waiting_clients(world):
    world.wait(lambda: not world.db1.waiting)
    world.db1.clients.clear()
    world.cut("db1", world.nodes)
    world.write()
    world.write()
    world.run("source promote")
    world.heal()
    world.sleep(NOTICED_WITHIN + 1)


@violates("lacks", (Observation, "has_stopped_undrained", False))
def source_shuts_down_without_a_drain(world):
    world.sleep()
    world.shut_down_undrained(world.db1)
    world.sleep()
    run_command(world, "source promote")


@violates("lacks", (Observation, "is_protected", True))
@violates("lacks", (Observation, "was_last_seen_at_risk", False))
def source_dies_just_after_a_poll_has_shown_semi_sync_off(world):
    lapse = world.checks.begin_lapse(world.db1)
    with patch.object(FailoverController, "_tasks", return_value=()):
        world.db1.set_semi_sync(enabled=False)
        world.wait(lambda: lapse.seen_in)
        world.write()
        world.crash(world.db1)
        world.sleep()
    world.refusal("source promote")


@violates("nothing is wrong with it", (Topology, "observe_again", trust_last_poll))
def drain_is_undone_just_after_a_poll(world):
    world.configure(candidates=())
    with patch.object(FailoverController, "_tasks", return_value=()):
        world.db1.is_drained = True
        world.wait(lambda: world.controller.topology.observe().poll(world.db1.address).status.is_drained)
        world.db1.is_drained = False
    world.sleep()


@violates("still routed", (Topology, "withdraw_route", nothing))
def source_stays_down(world):
    world.crash(world.db1)
    world.sleep(NOTICED_WITHIN + 1)
    world.restart(world.db1)


@violates("too far behind", (read_decisions, "_why_behind", nothing))
def replica_falls_behind(world):
    world.wait(lambda: world.metadata.read_route.servers)
    world.hold_back(world.db2)
    world.sleep(NOTICED_WITHIN + 1)


@violates("lacks", (Observation, "_why_rows_unproved", nothing))
def candidate_has_had_a_filter(world):
    world.db2.channel.has_filter = True
    world.commit()
    world.sleep()
    world.db2.channel.has_filter = False
    world.disturb("the filter is removed")
    world.sleep()
    world.refusal("source promote")


@violates("has lost the rows", (Observation, "has_lossy_restart", nothing))
def source_crashes_without_a_flush(world):
    world.db1.has_lossy_flush = True
    world.sleep()
    world.db1.lose_unflushed()
    world.restart(world.db1)


def run_case(case, flavor):
    world = Script(Random(0), flavor, configuration(2, "manual", "manual"))
    try:
        return run_world(world, case) or ""
    finally:
        print("\n".join(world.history))


@pytest.mark.parametrize(("case", "flavor"), dict.fromkeys(one.values[:2] for one in CASES))
def test_case_violates_no_check_with_all_rules(case, flavor):
    assert run_case(case, flavor) == ""


@pytest.mark.parametrize(("case", "flavor", "violation", "patches"), CASES)
def test_case_violates_a_check_without_its_rule(case, flavor, violation, patches):
    with ExitStack() as stack:
        for arguments in patches:
            stack.enter_context(patch.object(*arguments))
        assert violation in run_case(case, flavor)
