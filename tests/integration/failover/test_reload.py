"""Running nodes follow their changed configuration files, under writes and without a restart."""

import pytest
from integration.failover.reloading import reload, write
from support.commands import kingbus
from support.failover.healing import wait_rejoin, with_table
from support.failover.rejoining import CHANGE, assert_equal_replica, crash, roles
from support.failover.testbed import MARIADB, MYSQL, CommandRefused, log_of
from support.workloads.repeating import repeating

from kingbus_node.demo.servers.managed import ADMIN_USER, APPLICATION
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger
from kingbus_node.failover.protection import Reason


def wait_servers(stage, *servers):
    """Wait until each node has noticed its file by itself."""
    wanted = [[stage.name(server) for server in servers]] * 3

    def found():
        return [node.status(local=True)["config"]["servers"] for node in stage.cluster.nodes]

    wait_until(lambda: found() == wanted, 60, "the nodes to reload", interval=0.1, found=lambda: str(found()))


def sessions(server, user):
    return {row[0] for row in server.sql(f"SELECT id FROM information_schema.processlist WHERE user = '{user}'")}


def dumps(server):
    return server.sql("SELECT id FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'")


@pytest.mark.parametrize("release", [MYSQL, pytest.param(MARIADB, marks=pytest.mark.long)])
def test_candidates_and_failover_change_without_a_restart(begin, release):
    stage = begin(release, servers=3)
    (first, second, third), nodes = stage.servers, stage.cluster.nodes
    names = [stage.name(server) for server in stage.servers]
    with Ledger(stage.app_proxy.port, APPLICATION, clients=2, pause=0.05) as ledger:
        # Retiring and adding leave the binlog connection, the other polls and the protection alone.
        leader = stage.cluster.wait_leader()
        before, states = (leader.status(local=True)["term"], dumps(first)), set()
        with repeating(lambda: states.add(str(stage.view().get("protected"))), 0.05):
            write(nodes, failover={"candidates": names[1:2]})
            assert [reload(node)["servers"] for node in nodes] == [names[:2]] * 3
            assert [candidate["server"] for candidate in stage.view()["candidates"]] == names[1:2]
            with pytest.raises(CommandRefused, match="not one of the managed servers"):
                stage.promote(third)
            wait_until(lambda: not sessions(third, ADMIN_USER), 60, "the polls of the retired server to end")
            write(nodes, failover={"candidates": names[1:], "mode": "automatic", "after": "1h"})
            wait_servers(stage, first, second, third)
            stage.wait_protected()
        remaining = dumps(first)  # read before the term, because on a busy machine an election may come between
        if leader.status(local=True)["term"] == before[0]:
            assert remaining
            assert set(remaining) <= set(before[1])  # an earlier leader's may have ended meanwhile
            assert [state for state in states if Reason.NOT_POLLED_YET in state or "no candidate" in state] == []

        # The first source is retired, although the cluster was created with it in source.endpoints.
        stage.promote(third)
        write(nodes, {"endpoints": names[2:]}, {"candidates": names[1:2]})
        wait_servers(stage, third, second)
        wait_until(lambda: not sessions(first, ADMIN_USER), 60, "the polls of the former source to end")

        def listed():
            return [server["server"] for server in nodes[0].status()["servers"]]

        wait_until(lambda: listed() == [names[2], names[1]], 60, "the list of servers", found=lambda: str(listed()))

        write(nodes, failover={"mode": "off", "admin_user_file": None, "admin_password_file": None})
        wait_until(lambda: stage.view().get("protected", {}).get("state") == "off", 60, "failover to be off")
        wait_until(lambda: not sessions(third, ADMIN_USER), 60, "all polls to end")
        write(nodes, failover=stage.settings["failover"] | {"candidates": names[1:2]})
        wait_until(lambda: all(node.status(local=True)["failover"] == "manual" for node in nodes), 60, "failover")
        stage.wait_protected()
        stage.promote(second)
        done = ledger.progress
        wait_until(lambda: ledger.progress > done, 60, "writes on the last source")
    assert ledger.lost_commits(second) == []

    # What is not in effect shows in the status of every node.
    write(nodes[:2], log={"level": "warning", "format": "json"})
    assert [reload(node)["needs_restart"] for node in nodes[:2]] == [["log.format"]] * 2
    write(nodes[2:], failover={"after": "soon"})
    with pytest.raises(CommandRefused, match=r"keeps its previous configuration: .*source\.failover\.after"):
        reload(nodes[2])

    def shown():
        return " ".join(kingbus(nodes[0], "status").stdout.split())

    lines = ("Needs restart node-1, node-2: to apply log.format", "node-3: the configuration file is not in effect")
    wait_until(lambda: all(map(shown().__contains__, lines)), 60, "the status of all nodes", found=shown)
    assert all(node.log.read_text().count(" starting node=") == 1 for node in nodes)


@pytest.mark.parametrize("release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_former_source_that_is_listed_again_rejoins_by_itself(begin, release):
    stage = with_table(begin(release, nodes=1, rejoin="rewind"))
    (node,) = stage.cluster.nodes
    old, new = roles(stage)
    crash(stage, old, CHANGE)
    wait_rejoin(stage, old, "waiting")
    write([node], {"endpoints": [stage.name(new)]}, {"candidates": []})
    reload(node)
    wait_until(lambda: "no longer a candidate" in log_of(stage), 60, "the leader to give the server up")
    old.start()

    write([node], failover={"candidates": [stage.name(old)]})
    reload(node)

    wait_rejoin(stage, old, "rewound")
    assert_equal_replica(stage, old)
    assert [server["role"] for server in node.status()["servers"]] == ["source", "candidate"]
