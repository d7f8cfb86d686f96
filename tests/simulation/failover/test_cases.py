"""Orders of events that are too rare for CI's seeds. Each must pass the checks, and end with writes."""

from random import Random

import pytest

from .checks import NOTICED_WITHIN
from .dba import run_command
from .scenario import run_world
from .world import World, configuration

NAMED = "the log names db2 as the source"


def lose(world, server, *, returns=False):
    server.crash()
    server.replace_disk()
    if returns:
        server.start()
    world.disturb(f"{server.name} loses its disk")


def new_source_is_lost_before_it_is_writable(world):
    world.triggers[NAMED] = lambda: lose(world, world.servers[1])
    run_command(world, "source promote")


def new_source_returns_empty_before_it_is_writable(world):
    world.triggers[NAMED] = lambda: lose(world, world.servers[1], returns=True)
    run_command(world, "source promote")
    assert not world.servers[1].has_semi_sync


def new_source_is_lost_and_the_old_one_needs_a_rewind(world):
    old, new = world.servers
    world.scheduler.wait_until(lambda: (client := old.log_in()) and old.write(client), 5)
    old.crash()
    world.disturb("db1 crashes")
    world.triggers[NAMED] = lambda: (lose(world, new), old.start())
    run_command(world, "source promote")


def both_servers_crash_in_a_switchover(world):
    world.triggers["promotion: make db1:3306 read-only"] = lambda: [server.crash() for server in world.servers]
    world.disturb("a switchover begins")
    assert run_command(world, "source promote")
    world.scheduler.sleep(NOTICED_WITHIN)
    for server in world.servers:
        server.start()


def switchover_from_a_restarted_source_fails(world):
    old, new = world.servers
    world.triggers["promotion: check db2:3306"] = lambda: (old.crash(), old.start())
    world.triggers["promotion: wait for db2:3306 to apply the whole log"] = new.crash
    world.disturb("a switchover begins")
    assert run_command(world, "source promote")
    new.start()


def former_leader_stops_writes_after_the_first_poll_of_its_successor(world):
    old, new = world.servers

    def hand_over():
        world.raft.transfer(world.leader, world.nodes[1])
        new.crash()
        world.scheduler.sleep(0.1)

    world.triggers["promotion: make db1:3306 read-only"] = hand_over
    assert run_command(world, "source promote")
    assert world.scheduler.wait_until(lambda: old.is_read_only, 1)


def emptied_source_repeats_its_gtids(world):
    lose(world, source := world.source, returns=True)
    client = source.log_in()
    for _ in range(50):
        source.write(client)


def former_source_returns_empty_with_exactly_its_old_gtids(world):
    lose(world, old := world.source)
    assert not run_command(world, "source promote")
    old.start()
    client = old.log_in()
    for transaction in world.raft.transactions:
        if transaction.writer.server_id == old.identity.server_id:
            old.write(client)
    old.is_read_only = True
    world.scheduler.sleep(NOTICED_WITHIN)
    assert old.channel is None


@pytest.mark.parametrize("mode", ["automatic", "manual"])
@pytest.mark.parametrize("flavor", ["mysql", "mariadb"])
@pytest.mark.parametrize(
    "script",
    [
        new_source_is_lost_before_it_is_writable,
        new_source_returns_empty_before_it_is_writable,
        new_source_is_lost_and_the_old_one_needs_a_rewind,
        both_servers_crash_in_a_switchover,
        switchover_from_a_restarted_source_fails,
        former_leader_stops_writes_after_the_first_poll_of_its_successor,
        emptied_source_repeats_its_gtids,
        former_source_returns_empty_with_exactly_its_old_gtids,
    ],
)
def test_case_violates_no_check(script, flavor, mode):
    world = World(Random(0), flavor, configuration(2, mode, "rewind" if mode == "automatic" else "manual"))
    violation = run_world(world, script)
    assert (violation, world.triggers) == (None, {}), "\n".join(world.history)
