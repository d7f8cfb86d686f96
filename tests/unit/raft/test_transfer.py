"""A leadership transfer that is requested before a new leader has heard from its target, in virtual time."""

import pytest
from simulation.world import World


@pytest.mark.parametrize("seed", range(5))
def test_new_leader_transfers_to_voter_that_has_not_responded_yet(seed):
    world = World(seed, 3)
    assert world.run_until(lambda: world.leader() is not None, 30)
    leader = world.leader()
    target = next(node for node in world.nodes.values() if node is not leader)
    assert not leader.raft.leadership.progress[target.address].incarnation
    assert world.act(leader, lambda: leader.raft.transfer(target.address, world.clock(leader))) is None
    assert world.run_until(lambda: world.leader() is target, 1)
