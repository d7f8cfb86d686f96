"""The placement of real nodes and servers: observed, reported through a follower, and stated in the configuration."""

from integration.failover.reloading import reload, write
from support.commands import kingbus
from support.failover.testbed import MARIADB, send_command

from kingbus_node.demo.waiting import wait_until


def test_status_follows_observed_reported_and_stated_places(begin):
    stage = begin(MARIADB, mode="automatic")
    leader = stage.cluster.wait_leader()
    follower, other = (node for node in stage.cluster.nodes if node is not leader)
    source, candidate = map(stage.name, stage.servers)

    def status():
        return send_command(follower, "GET", "/v1/status")

    def wait_survives(loss, state="healthy"):
        def found():
            now = status()
            return (
                now if (now["placement"] or {}).get("survives") == loss and now["verdict"]["state"] == state else None
            )

        return wait_until(found, 60, f"the cluster to survive: {loss}", found=lambda: str(status()))

    def state_places(**placement):
        write(stage.cluster.nodes, placement=placement)
        for node in stage.cluster.nodes:
            reload(node)

    observed = wait_survives("process")
    assert (observed["verdict"]["text"], observed["placement"]["unknown"]) == ("all is well", [])
    assert len({member["host"] for member in observed["placement"]["members"]}) == 1

    send_command(follower, "PUT", "/v1/placement", {"places": {"127.0.0.1": {"host": "worker-1", "zone": "east"}}})
    reported = wait_survives("process")["placement"]["members"]
    assert [(member["host"], member["zone"]) for member in reported] == [("worker-1", "east")] * 5

    # The setting takes precedence, and the others stay where the operator has reported them.
    state_places(hosts={"worker-2": [other.raft_address, candidate]})
    crowded = wait_survives("process")["placement"]
    assert (crowded["is_at_risk"], crowded["critical_hosts"]) == (True, ["worker-1"])
    assert "Healthy: the loss of host worker-1 would stop writes" in kingbus(follower, "status", "--check").stdout

    send_command(follower, "PUT", "/v1/placement", {"places": {}})
    zones = {"a": [leader.raft_address, source], "b": [follower.raft_address, candidate], "c": [other.raft_address]}
    state_places(zones=zones)
    spread = wait_survives("zone")
    assert spread["verdict"]["text"] == "all is well"

    other.kill()
    stage.servers[1].kill()
    weakened = wait_survives("nothing", "degraded")["placement"]
    assert (weakened["is_at_risk"], weakened["members"]) == (False, spread["placement"]["members"])
