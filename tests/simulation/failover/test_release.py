"""The leader lets the source commit alone only after the log has ended its protection."""

from types import SimpleNamespace

from kingbus_node.failover.release import release_source

from .scripting import simulated


def release(world, seconds=1):
    """Try to release the source, and return whether its commits have stopped waiting."""
    leader = world.leader
    world.checks.is_armed = False
    cluster = SimpleNamespace(is_new=False, term=leader.term.term, leader_term=leader.leader_term)
    release_source(world.controller.topology, cluster, leader._threads, world.scheduler.now + seconds)
    return not world.db1.has_semi_sync


@simulated()
def test_released_source_stays_unprotected_and_starts_unfenced(world):
    assert release(world)
    world.sleep()
    assert not world.metadata.protected
    assert not world.db1.has_semi_sync
    assert not world.db1.starts_fenced


@simulated()
def test_source_that_is_not_managed_is_not_released(world):
    world.configure(mode="off")
    assert not release(world)
    assert not world.controller.thread.is_stopping


@simulated()
def test_release_lets_a_promotion_finish(world):
    world.hold_back(world.db2)
    world.begin("source promote")
    world.sleep(0.5)
    assert not release(world)
    assert not world.controller.thread.is_stopping


@simulated()
def test_source_that_was_fenced_since_its_last_poll_is_not_released(world):
    world.sleep()
    world.db1.set_fenced(fenced=True)
    assert not release(world)


@simulated()
def test_release_waits_for_the_last_round(world):
    world.db2.on_statement = lambda _statement: world.sleep(2.5)
    world.db2.statements.clear()
    world.db2.set_fenced(fenced=True)
    world.wait(lambda: world.db2.statements)
    assert not release(world)
