"""The work between the loss of a site and the next commit. Between sites, each round trip of it shows.

The model counts a login or a poll as one request: see ``tests/integration/failover/test_round_trips.py`` for those.
"""

from kingbus_node.failover.switching.steps import Stage

from .scripting import BOTH, simulated
from .server import Channel


@simulated(BOTH)
def test_failover_needs_few_requests_and_commits(world):
    world.wait(lambda: not world.db1.waiting)
    world.crash(world.db1)
    world.sleep()
    sessions = []
    counts = {}

    def begin():
        counts["index"] = world.raft.state.index
        world.network.on_request = sessions.append

    def end():
        counts["commits"] = world.raft.state.index - counts["index"]
        counts["requests"] = sessions.count(max(sessions, key=sessions.count))  # those of the promotion's connection

    world.at(Stage.CHECK, begin)
    world.at(Stage.WRITABLE, end)
    world.run("source promote db2:3306")
    assert counts["requests"] <= 17
    assert counts["commits"] <= 5


@simulated(BOTH, mode="automatic")
def test_new_leader_repoints_the_candidate_while_it_waits_for_former_deadlines(world):
    world.set_waits(host_down_after=2.5)
    old = world.leader
    world.db2.channel = Channel(old.name)
    world.hold_back(world.db2)
    world.cut(world.db1.name, [*world.nodes, world.db2])
    old.process.is_dead = True
    old.set_term(None)
    world.disturb(f"{old.name} is lost with db1")
    world.wait(lambda: world.raft.term.node is not old)
    world.wait(lambda: world.db2.channel.node != old.name, world.config.raft.election_timeout)
    assert world.metadata.promotion is None
    world.lags[world.db2] = 0
    world.wait(lambda: world.route is world.db2)
