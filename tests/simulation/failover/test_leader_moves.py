"""The leadership follows the source to its zone, and does not flap. db1 and node1 are east, db2 and node2 are west."""

from dataclasses import replace
from functools import partial

import pytest

from kingbus_node.config.schema import PlacementSettings
from kingbus_node.failover.sites import leader_zone

from .scripting import simulated

ZONES = {"east": ("db1", "node1"), "west": ("db2", "node2"), "north": ("node3",)}


@pytest.fixture(autouse=True)
def short_usual_wait(monkeypatch):
    """Virtual time costs CPU time too."""
    monkeypatch.setattr(leader_zone, "USUAL_WAIT", 10.0)


def measured(members, world):
    """Add a port, and what only a real leader measures, to the members of the model."""
    index = world.raft.state.index
    return [replace(one, address=f"{one.name}:7000", match=index, contact=0.0) for one in members()]


def set_zones(world, zones, nodes):
    for node in nodes:
        node.live.replace(world.config.model_copy(update={"placement": PlacementSettings(zones=zones)}))


def spread(world):
    for node in world.nodes:
        node.members = partial(measured, node.members, world)
        node.address, node.suspended = f"{node.name}:7000", None
        node.info_of = lambda address, info_of=node.info_of: info_of(address.partition(":")[0])
        node._reader.reserve.is_ready = True
    set_zones(world, ZONES, world.nodes)


def elections(world):
    return sum("becomes the leader" in line for line in world.history)


@simulated()
def test_leader_follows_a_promotion_once(world):
    spread(world)
    world.run("source promote db2:3306")
    world.wait(lambda: world.leader.name == "node2", leader_zone.WAIT_AFTER_PROMOTION + 4)
    world.sleep(25)
    world.commit()
    assert elections(world) == 1


@simulated()
def test_transfer_by_an_administrator_lasts_for_the_usual_wait(world):
    spread(world)
    world.change_leader()
    world.sleep(leader_zone.USUAL_WAIT - 1)
    assert world.leader.name == "node2"
    world.wait(lambda: world.leader.name == "node1")


@pytest.mark.parametrize("obstacle", ["other zones", "no reserve session", "suspended", "cut off from the source"])
@simulated()
def test_node_that_would_not_keep_the_leadership_does_not_get_it(world, obstacle):
    spread(world)
    world.run("source promote db2:3306")
    near = world.nodes[1]
    if obstacle == "other zones":
        set_zones(world, {"east": ("db2", "node1"), "west": ("node2",)}, [near])
    elif obstacle == "no reserve session":
        near._reader.reserve.is_ready = False
    elif obstacle == "suspended":
        near.suspended = "its disk hangs"
    else:
        world.cut(near.name, [world.db2])
    world.sleep(15)
    assert (elections(world), world.metadata.leader_moves) == (0, None)


@simulated()
def test_flapping_link_moves_no_leader(world):
    spread(world)
    world.run("source promote db2:3306")
    for _ in range(4):
        world.cut("node2", [world.nodes[0], world.nodes[2]])
        world.sleep(1.5)
        world.heal()
        world.sleep(3)
    assert elections(world) == 0
    world.wait(lambda: world.leader.name == "node2")


@simulated()
def test_failing_transfer_is_repeated_ever_more_slowly(world):
    spread(world)
    attempts = []
    world.leader.transfer = lambda *_: attempts.append(world.scheduler.now)
    world.run("source promote db2:3306")
    world.wait(lambda: len(attempts) == 3, 70)
    first, second, third = attempts
    assert (second - first >= 10, third - second >= 40) == (True, True)


@simulated()
def test_leadership_stays_if_the_source_has_moved_while_the_node_was_asked(world):
    spread(world)
    near = world.nodes[1]

    def agree_late(_source):
        world.run("source promote db1:3306")
        return True

    near._handlers["would_lead"] = agree_late
    world.run("source promote db2:3306")
    world.wait(lambda: world.route is world.db1)
    world.sleep(1)
    assert elections(world) == 0
