"""A failover prefers the old source's zone, and the leader moves to the zone of each new source."""

import pytest
from integration.failover.reloading import reload, write
from support.failover.testbed import MYSQL, CommandRefused, send_command

from kingbus_node.demo.waiting import wait_until


def test_local_candidate_is_chosen_and_the_leader_follows_the_source(begin):
    stage = begin(MYSQL, servers=3, mode="automatic", failover={"after": "2s"})
    source, remote, local = stage.servers
    east = stage.cluster.wait_leader()
    west, north = stage.cluster.followers(east)
    zones = {
        "east": [stage.name(source), stage.name(local), east.raft_address],
        "west": [stage.name(remote), west.raft_address],
        "north": [north.raft_address],
    }

    def configure(**failover):
        write(stage.cluster.nodes, failover=failover, placement={"zones": zones})
        for node in stage.cluster.nodes:
            reload(node)

    def next_sources():
        return [one["server"] for one in stage.view().get("candidates", ()) if one["is_next"]]

    configure()
    wait_until(lambda: next_sources() == [stage.name(local)], 60, "status to name the local candidate")
    source.kill()
    assert stage.wait_source(other_than=source) is local
    stage.wait_no_promotion()

    configure(manual_only=[stage.name(remote)])

    def is_reported():
        return "no_automatic_failover" in [one["code"] for one in east.status()["verdict"]["findings"]]

    wait_until(is_reported, 60, "status to say that there would be no automatic failover")
    local.kill()
    wait_until(lambda: stage.view().get("open") is None, 60, "the leader to miss the source")
    with pytest.raises(CommandRefused, match=f"source promote {stage.name(remote)}"):
        stage.promote()
    stage.promote(remote)
    wait_until(lambda: stage.cluster.leader() is west, 120, "the leader to move to the new source's zone")
    assert west.name in send_command(west, "POST", "/v1/leader/transfer", {"to": east.name})["warning"]
