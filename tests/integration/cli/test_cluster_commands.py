"""The CLI against three real nodes: a command has the same effect and output on every node."""

import json
from contextlib import closing

import pymysql
import pytest
from support.commands import kingbus
from support.nodes.processes import NodeProcess
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server, connect, text
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until

SETTINGS = {"raft": {"election_timeout": "4s"}}  # no spurious election on a busy machine


@pytest.fixture(scope="module")
def shared(module_pool: Pool) -> ClusterChain:
    """A MySQL source and three nodes."""
    return ClusterChain.start(module_pool, Flavor.MYSQL, settings=SETTINGS)


def json_output(node: NodeProcess, *arguments: str) -> object:
    value: object = json.loads(kingbus(node, *arguments, "-o", "json").stdout)
    return value


def rows(node: NodeProcess, *arguments: str) -> list[dict[str, object]]:
    found = json_output(node, *arguments)
    assert isinstance(found, list)
    return found


def part(node: NodeProcess, name: str, *arguments: str) -> dict[str, object]:
    found = json_output(node, *arguments)
    assert isinstance(found, dict)
    inner = found[name]
    assert isinstance(inner, dict)
    return inner


def transfer(chain: ClusterChain, via: NodeProcess, *to: str) -> str:
    """Transfer leadership and return the command's output.

    Waits until every node knows the new leader, because until then a follower may forward to the old one.
    """
    output = kingbus(via, "leader", "transfer", *to).stdout

    def known() -> set[object]:
        return {node.status(local=True)["leader"] for node in chain.cluster.nodes}

    wait_until(
        lambda: known() == {output.removesuffix(" is the leader\n")},
        90,
        f"all to know that {output}",
        interval=0.1,
        found=known,
    )
    return output


def test_every_node_reports_same_members_and_leader(shared: ClusterChain) -> None:
    leader = shared.leader
    for node in shared.cluster.nodes:

        def all_known(node: NodeProcess = node) -> bool:
            return all(
                one["connected"] and one["admin"] and one["match_index"] for one in rows(node, "members", "list")
            )

        wait_until(
            all_known,
            90,
            "all members to be known",
            interval=0.1,
            found=lambda node=node: rows(node, "members", "list"),
        )
        members = rows(node, "members", "list")
        assert [one["name"] for one in members if one["role"] == "leader"] == [leader.name]
        assert {one["name"]: one["address"] for one in members} == {
            node.name: f"127.0.0.1:{node.raft_port}" for node in shared.cluster.nodes
        }
        wanted = leader.name, f"http://127.0.0.1:{leader.admin_port}"

        def shown(node: NodeProcess = node) -> tuple[object, object]:
            """Return this node's view of the leader. The member list above is the leader's view."""
            found = json_output(node, "leader", "show")
            assert isinstance(found, dict)
            return found["leader"], found["admin"]

        wait_until(
            lambda shown=shown, wanted=wanted: shown() == wanted,
            90,
            f"the leader to be {wanted}",
            interval=0.1,
            found=shown,
        )

        def source(node: NodeProcess = node) -> object:
            """Return the source state, which is incomplete if the leader does not respond in time."""
            return part(node, "source", "status")["state"]

        wait_until(
            lambda source=source: source() == "connected", 90, "the source to be connected", interval=0.1, found=source
        )


def test_leader_transfer_through_a_follower(shared: ClusterChain) -> None:
    leader = shared.leader
    one, other = shared.cluster.followers(leader)
    assert transfer(shared, one, other.name) == f"{other.name} is the leader\n"
    assert shared.cluster.wait_leader() is other
    refused = kingbus(one, "leader", "transfer", "nobody", check=False)
    assert (refused.returncode, refused.stdout) == (1, "")
    assert "nobody" in refused.stderr
    shared.workload.small()
    shared.settle()


def test_any_node_lists_and_kills_replicas_of_all_nodes(shared: ClusterChain) -> None:
    leader = shared.leader
    one, other = shared.cluster.followers(leader)
    replicas = {node.name: shared.replica(node) for node in (leader, one)}
    uuids = {name: text(replica.value("SELECT @@server_uuid")) for name, replica in replicas.items()}

    def listed() -> dict[str, tuple[str, object]]:
        return {str(row["node"]): (str(row["id"]), row["connection"]) for row in rows(other, "replicas", "list")}

    def all_listed() -> dict[str, object] | None:
        """Return the connections from the same response, since the next may omit a node that is slow to respond."""
        now = listed()
        return dict(now.values()) if {name: uuid for name, (uuid, _) in now.items()} == uuids else None

    before = wait_until(all_listed, 90, f"the replicas {uuids}", interval=0.1, found=lambda: str(listed()))
    victim = uuids[one.name]

    def killed() -> bool:
        """Try to kill the replica. This fails if its node does not respond in time."""
        done = kingbus(other, "replicas", "kill", victim, check=False)
        assert done.returncode == 0 or f"no connected replica '{victim}'" in done.stderr, done.stderr
        return done.returncode == 0

    wait_until(killed, 90, "the replica to be killed", interval=0.1, found=listed)

    def back() -> bool:
        now = {row["id"]: row["connection"] for row in rows(leader, "replicas", "list")}
        return now.get(victim) not in (None, before[victim]) and len(now) == 2

    wait_until(
        back,
        90,
        "the replica to be back on another connection",
        interval=0.1,
        found=lambda: rows(leader, "replicas", "list"),
    )
    shared.workload.small()
    shared.converge(*replicas.values())


def query(node: NodeProcess, statement: str) -> list[tuple[object, ...]]:
    connection = connect(node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)
    with closing(connection), connection.cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall())


def test_binlogs_are_purged_by_sql_on_any_node(shared: ClusterChain) -> None:
    """A DBA on a follower need not know the leader, and gets the same errors as there."""
    for _ in range(4):
        shared.workload.small()
        shared.workload.flush_logs()
    shared.settle()
    files = [str(row[0]) for row in query(shared.leader, "SHOW BINARY LOGS")]
    follower = shared.follower

    def purged() -> bool:
        """A file that a replica still reads is kept, and replicas of earlier tests may only just have passed it."""
        query(follower, f"PURGE BINARY LOGS TO '{files[1]}'")
        return str(query(follower, "SHOW BINARY LOGS")[0][0]) == files[1]

    wait_until(
        purged,
        90,
        "the purge to take effect where it was asked for",
        interval=0.1,
        found=lambda: query(follower, "SHOW BINARY LOGS"),
    )
    assert str(query(shared.leader, "SHOW BINARY LOGS")[0][0]) == files[1]
    query(follower, "PURGE BINARY LOGS BEFORE '2000-01-01'")
    for node in (follower, shared.leader):
        with pytest.raises(pymysql.MySQLError) as refused:
            query(node, f"PURGE BINARY LOGS TO '{files[0]}'")
        assert refused.value.args == (1373, "Target log not found in binlog index")

    def all_purged() -> bool:
        query(follower, "PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY")
        return [str(row[0]) for row in query(follower, "SHOW BINARY LOGS")] == files[-1:]

    wait_until(
        all_purged, 90, "all but the last file to go", interval=0.1, found=lambda: query(follower, "SHOW BINARY LOGS")
    )


def source_status(node: NodeProcess) -> dict[str, object]:
    connection = connect(node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)
    with closing(connection), connection.cursor() as cursor:
        cursor.execute("SHOW REPLICA STATUS")
        (row,) = cursor.fetchall()
        return dict(zip([column[0] for column in cursor.description], row, strict=True))


def test_show_replica_status_is_the_same_on_every_node(shared: ClusterChain) -> None:
    shared.settle()
    wanted = {
        "Replica_IO_Running": "Yes",
        "Last_IO_Error": "",
        "Source_Port": shared.source.port,
        "Seconds_Behind_Source": 0,  # once the reader has checked for newer events
        "Executed_Gtid_Set": executed_gtids(shared.source),
    }
    for node in shared.cluster.nodes:

        def reported(node: NodeProcess = node) -> dict[str, object]:
            status = source_status(node)
            status["Executed_Gtid_Set"] = str(status["Executed_Gtid_Set"]).replace("\n", "")
            return {name: status[name] for name in wanted}

        wait_until(
            lambda reported=reported: reported() == wanted,
            90,
            f"{node.name} to tell {wanted}",
            interval=0.1,
            found=reported,
        )


def test_stopped_source_stays_stopped_after_leader_change(shared: ClusterChain) -> None:
    shared.settle()
    via = shared.follower
    kingbus(via, "source", "stop")
    assert part(via, "settings", "source", "show")["stopped"] is True

    def state() -> object:
        """The source reader stops shortly after the command returns."""
        return part(via, "status", "source", "show")["state"]

    wait_until(lambda: state() == "stopped", 90, "the source to be stopped", interval=0.1, found=state)
    before = executed_gtids(shared.source)
    shared.workload.small()
    transfer(shared, via)
    wait_until(lambda: state() == "stopped", 90, "the source to be stopped", interval=0.1, found=state)
    assert {node.executed_gtids() for node in shared.cluster.nodes} == {before}

    def running() -> dict[str, str]:
        return {node.name: str(source_status(node)["Replica_IO_Running"]) for node in shared.cluster.nodes}

    wait_until(
        lambda: set(running().values()) == {"No"},
        90,
        "every node to tell that the source is stopped",
        interval=0.1,
        found=running,
    )
    kingbus(via, "source", "start")
    shared.settle()


def test_source_settings_survive_leader_change(shared: ClusterChain) -> None:
    via = shared.follower
    kingbus(via, "source", "set", "--retry-max", "2s", "--no-semi-sync")
    transfer(shared, via)

    def settings() -> tuple[object, object]:
        """A new leader reports only what it knows to be committed: everything, once its first entry commits."""
        now = part(via, "settings", "source", "show")
        return now["retry"], now["semi_sync"]

    wait_until(
        lambda: settings() == ({"initial": 0.05, "max": 2.0}, False),
        90,
        "the settings to be those",
        interval=0.1,
        found=settings,
    )
    refused = kingbus(via, "source", "set", "--retry-max", "soon", check=False)
    assert refused.returncode == 1
    assert "source.retry.max: 'soon': expected a duration" in refused.stderr
    shared.workload.small()
    shared.settle()


def test_source_switch_needs_force_if_server_lacks_transactions(pool: Pool) -> None:
    chain = ClusterChain.start(pool, Flavor.MYSQL, settings=SETTINGS)
    second, unrelated = pool.server("mysql-8.4", {"log-replica-updates": "ON"}), pool.server("mysql-8.4")
    replicate(second, Upstream(chain.source.port))
    wait_caught_up(chain.source, second)
    chain.settle()
    via = chain.follower

    refused = kingbus(via, "source", "switch", f"127.0.0.1:{unrelated.port}", check=False)
    assert refused.returncode == 1
    uuid = text(chain.source.value("SELECT @@server_uuid"))
    assert ", which the log holds. " in refused.stderr
    assert uuid in refused.stderr
    assert part(via, "status", "source", "show")["endpoint"] == f"127.0.0.1:{chain.source.port}"

    unreachable = kingbus(via, "source", "switch", "127.0.0.1:1", check=False)
    assert unreachable.returncode == 1
    assert "cannot query the server" in unreachable.stderr
    chain.workload.small()
    chain.settle()

    wait_caught_up(chain.source, second)
    kingbus(via, "source", "switch", f"127.0.0.1:{second.port}")
    promote(second)
    second.sql("CREATE DATABASE after_switch", "CREATE TABLE after_switch.t (a INT PRIMARY KEY)")
    second.sql("INSERT INTO after_switch.t VALUES (1)")
    chain.wait_gtids(executed_gtids(second), *chain.cluster.nodes)
    there = f"127.0.0.1:{second.port}"
    for node in chain.cluster.nodes:

        def endpoint(node: NodeProcess = node) -> object:
            """Return the source's endpoint, which may be missing if the leader does not respond in time."""
            return part(node, "source", "status")["endpoint"]

        wait_until(
            lambda endpoint=endpoint: endpoint() == there,
            90,
            f"{node.name} to name {there}",
            interval=0.1,
            found=endpoint,
        )

    unrelated.sql("CREATE DATABASE of_the_stranger")
    kingbus(via, "source", "switch", f"127.0.0.1:{unrelated.port}", "--force")
    settings = part(via, "settings", "source", "show")
    assert uuid in str(settings["accept_missing"])
    wait_until(
        lambda: text(unrelated.value("SELECT @@server_uuid")) in via.executed_gtids(),
        90,
        "the stranger's transactions",
        interval=0.1,
        found=lambda: json_output(via, "source", "show"),
    )


def promote(replica: Server) -> None:
    replica.sql("STOP REPLICA", "RESET REPLICA ALL")


def test_member_is_added_and_removed_under_load(pool: Pool) -> None:
    chain = ClusterChain.start(pool, Flavor.MYSQL, settings=SETTINGS)
    leader = chain.leader
    with chain.workload.in_background():
        joining = NodeProcess(
            chain.source, leader.directory.parent / "node-4", name="node-4",
            settings=SETTINGS,
        )  # fmt: skip
        joining.standalone = False
        chain.cluster.nodes.append(joining)
        joining.start(ready=False)
        via = chain.follower
        kingbus(via, "members", "add", f"127.0.0.1:{joining.raft_port}", "--name", "node-4")

        def votes() -> bool:
            return {row["name"]: row["role"] for row in rows(via, "members", "list")}.get("node-4") == "follower"

        wait_until(votes, 90, "node-4 to vote", interval=0.1, found=lambda: rows(via, "members", "list"))
        refused = kingbus(via, "members", "add", f"127.0.0.1:{joining.raft_port}", check=False)
        assert refused.returncode == 1
        assert "member" in refused.stderr
    chain.settle()
    kingbus(via, "members", "remove", "node-4")
    wait_until(
        lambda: len(rows(via, "members", "list")) == 3,
        90,
        "three members",
        interval=0.1,
        found=lambda: rows(via, "members", "list"),
    )
    joining.kill()
    chain.cluster.nodes.remove(joining)
    chain.workload.small()
    chain.settle()
