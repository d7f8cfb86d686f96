"""Kingbus keeps a server's replication settings, and repoints a candidate that has lost its node."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial

import pytest
from support.failover.faults import promote_with_retry
from support.failover.rejoining import write_to_replica
from support.failover.testbed import (
    MARIADB,
    MYSQL,
    MYSQL_8_0,
    CommandRefused,
    FailoverEnv,
    channel,
    follow_advice,
    log_of,
)

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.forwarder import Forwarder
from kingbus_node.demo.servers.replication import FilePosition, Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import TABLE, Ledger

LIST_SETTINGS = (
    "SELECT SOURCE_CONNECTION_AUTO_FAILOVER, CONNECTION_RETRY_COUNT, CONNECTION_RETRY_INTERVAL, HEARTBEAT_INTERVAL "
    "FROM performance_schema.replication_connection_configuration"
)


@pytest.fixture(scope="module", params=[MYSQL, MARIADB, pytest.param(MYSQL_8_0, marks=pytest.mark.long)])
def shared_stage(request, module_pool, module_directory):
    stage = FailoverEnv.start(module_pool, request.param, module_directory("stage"))
    Ledger.create(stage.servers[0])
    yield stage
    stage.close()
    module_pool.close()  # or its replicas would connect to whatever gets a proxy's port next


@pytest.fixture
def stage(shared_stage):
    """Return the test bed with all nodes and servers running, and the candidate behind the load balancer."""
    for node in shared_stage.cluster.nodes:
        node.start()
    source = shared_stage.wait_source()
    (candidate,) = (server for server in shared_stage.servers if server is not source)
    shared_stage.rejoin(candidate)
    replicate(candidate, Upstream(shared_stage.replicas.port))
    write(source)
    wait_caught_up(source, candidate)
    shared_stage.wait_protected()
    return shared_stage


def roles(stage):
    source = stage.wait_source()
    return source, stage.other(source)


def write(source):
    source.sql(f"INSERT INTO {TABLE} SELECT 1, COUNT(*) + 1 FROM {TABLE}")


def rows(server):
    return server.value(f"SELECT COUNT(*) FROM {TABLE}")


def pin(stage, server, start=None):
    """Point a replica at a follower, and return that node."""
    node = stage.cluster.followers(stage.cluster.wait_leader())[0]
    replicate(server, Upstream(node.port), start)
    wait_until(lambda: channel(server)["IO_Running"] == "Yes", 60, "the replica to connect")
    return node


def change(server, **options):
    """Change replication options, named without SOURCE_ or MASTER_."""
    statement, word = ("REPLICATION SOURCE", "SOURCE") if server.flavor is Flavor.MYSQL else ("MASTER", "MASTER")
    changes = ", ".join(f"{word}_{name} = {value!r}" for name, value in options.items())
    server.sql("STOP REPLICA", f"CHANGE {statement} TO {changes}", "START REPLICA")


def promote(node, dry_run):
    """Return the result of a promotion, or None if it was refused."""
    status, response = node.request("POST", "/v1/source/promote", {"dry_run": dry_run})
    return response if status == 200 else None


@contextmanager
def paused(node):
    node.pause()
    try:
        yield
    finally:
        node.resume()


@pytest.mark.long(but=MARIADB)
def test_switchover_takes_the_steps_of_its_dry_run_and_keeps_each_servers_settings(stage):
    first, second = roles(stage)
    cipher = "ECDHE-RSA-AES128-GCM-SHA256"
    change(second, CONNECT_RETRY=2, SSL=1, SSL_CIPHER=cipher)
    stage.wait_protected()
    promote_with_retry(stage, second)
    stage.wait_protected()
    planned, taken = (stage.promote(first, dry_run=dry_run) for dry_run in (True, False))
    assert taken["warnings"] == []
    assert [(s["text"], s["server"]) for s in planned["steps"]] == [(s["text"], s["server"]) for s in taken["steps"]]
    names = ("Port", "Connect_Retry", "SSL_Allowed", "SSL_Cipher", "IO_Running")
    assert [channel(second)[name] for name in names] == [stage.replicas.port, 2, "Yes", cipher, "Yes"]


@pytest.mark.long(but="mysql-8.4")
def test_promotion_leaves_no_gap_in_the_new_sources_first_file(stage):
    source, candidate = roles(stage)
    write(source)
    stage.wait_protected()
    promote_with_retry(stage, candidate)
    write(candidate)
    stage.wait_protected()
    newest = stage.cluster.wait_leader().request("GET", "/v1/binlogs")[1][-1]
    assert newest["source_name"] == candidate.sql("SHOW BINARY LOGS")[-1][0]
    assert newest["left_out"] == 0


@pytest.mark.long(but=MYSQL)
def test_promotion_repoints_a_candidate_whose_node_hangs(stage):
    """The candidate believes that it is connected, so the promotion begins, and finds the last commit missing."""
    source, candidate = roles(stage)
    node = pin(stage, candidate)
    stage.wait_protected()
    leader = stage.cluster.wait_leader()
    with paused(node):
        write(source)
        expected = rows(source)
        source.kill()
        wait_until(lambda: leader.request("GET", "/v1/source/primary")[1]["open"] is None, 60, "a failed poll")
        planned, taken = (wait_until(partial(promote, leader, dry), 60, "a promotion") for dry in (True, False))
    assert taken["to"] == stage.name(candidate)
    assert rows(candidate) == expected
    assert [step["text"] for step in planned["steps"]] == [step["text"] for step in taken["steps"]]


def hang_receiver(stage, candidate, net_timeout):
    """Make a candidate wait for the greeting of a node that hangs, and return that node."""
    candidate.sql(f"SET GLOBAL slave_net_timeout = {net_timeout}")
    node = pin(stage, candidate)
    stage.wait_protected()
    candidate.sql("STOP SLAVE")
    node.pause()
    candidate.sql("START SLAVE")
    return node


def blocked_stops(server):
    return server.value("SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE INFO LIKE 'STOP %'")


@pytest.mark.parametrize("is_behind", [True, pytest.param(False, marks=pytest.mark.long)])
@pytest.mark.long
def test_failover_waits_for_a_receiver_that_cannot_be_interrupted(begin, is_behind):
    stage = begin("mariadb-11.8")
    source, candidate = stage.servers
    leader = stage.cluster.wait_leader()
    wait_caught_up(source, candidate)
    node = hang_receiver(stage, candidate, 25)
    views, stops = [], []

    def is_done():
        views.append(str(leader.request("GET", "/v1/source/primary")[1]))
        stops.append(blocked_stops(candidate))
        return promotion.done()

    try:
        if is_behind:
            write(source)
        expected = rows(source)
        source.kill()
        wait_until(lambda: leader.request("GET", "/v1/source/primary")[1]["open"] is None, 60, "a failed poll")
        with ThreadPoolExecutor(1) as executor:
            promotion = executor.submit(leader.request, "POST", "/v1/source/promote", {})
            wait_until(is_done, 120, "the promotion", interval=0.2)
    finally:
        node.resume()
    status, response = promotion.result()
    assert (status, response.get("to")) == (200, stage.name(candidate)), response
    assert (rows(candidate), candidate.value("SELECT @@read_only")) == (expected, 0)
    assert max(stops) == 1
    assert any(f"127.0.0.1:{node.port} to time out (slave_net_timeout is 25 s)" in view for view in views)
    # Later, the promotion stops the replica itself, and a poll may see that.
    waiting = [view for view, count in zip(views, stops, strict=True) if count and "to time out" in view]
    assert waiting
    assert not any("has stopped replicating" in view for view in waiting)


@pytest.mark.long
def test_switchover_does_not_wait_for_a_receiver_that_cannot_be_interrupted(begin):
    stage = begin("mariadb-11.8")
    source, candidate = stage.servers
    leader = stage.cluster.wait_leader()
    wait_caught_up(source, candidate)
    node = hang_receiver(stage, candidate, 600)
    try:
        status, response = leader.request("POST", "/v1/source/promote", {"to": stage.name(candidate)})
        assert status == 409, response
        wait_until(lambda: not source.value("SELECT @@read_only"), 60, "the source to be writable")
        write(source)
        wait_until(lambda: "waiting to repoint" in str(leader.request("GET", "/v1/source/primary")), 60, "the reason")
        assert blocked_stops(candidate) == 1
    finally:
        node.resume()
    stage.wait_protected()
    wait_caught_up(source, candidate)


@pytest.mark.long
def test_rejoin_moves_a_replica_off_a_dead_node_and_keeps_its_file_position(stage):
    source, candidate = roles(stage)
    now = channel(candidate)
    node = pin(
        stage, candidate, FilePosition(now["Log_File"], now.get("Exec_Source_Log_Pos") or now["Exec_Master_Log_Pos"])
    )
    node.kill()
    write(source)
    wait_until(lambda: stage.try_rejoin(candidate), 60, "the server to rejoin")
    assert channel(candidate)["IO_Running"] == "Yes"
    assert stage.node_of(candidate) in stage.cluster.running
    assert channel(candidate).get("Auto_Position") == 0 or channel(candidate)["Using_Gtid"] == "No"
    wait_caught_up(source, candidate)
    assert rows(candidate) == rows(source)


@pytest.mark.long(but=MARIADB)
def test_rejoin_fails_if_the_applier_stops(stage):
    source, candidate = roles(stage)
    write_to_replica(candidate, "STOP REPLICA", "SET sql_log_bin = 0", f"INSERT INTO {TABLE} VALUES (2, 2)")
    source.sql(f"INSERT INTO {TABLE} VALUES (2, 2)")
    try:
        with pytest.raises(CommandRefused, match=rf"{stage.name(candidate)} does not replicate: "):
            wait_until(lambda: stage.try_rejoin(candidate), 60, "an answer")
        wait_until(lambda: "(a replication error)" in log_of(stage), 60, "the leader to record the error")
    finally:
        write_to_replica(candidate, "SET sql_log_bin = 0", f"DELETE FROM {TABLE} WHERE list = 2")
    wait_until(lambda: stage.try_rejoin(candidate), 60, "the server to rejoin")
    wait_caught_up(source, candidate)
    follow_advice(stage, "may lack rows")
    stage.wait_protected()


@pytest.mark.long(but=MARIADB)
def test_failover_leaves_a_dead_load_balancer_for_a_node(stage):
    source, candidate = roles(stage)
    balancer = Forwarder(stage.ready_node)
    with closing(balancer):
        change(candidate, PORT=balancer.port)
        write(source)
        wait_caught_up(source, candidate)
    write(source)
    expected = rows(source)
    source.kill()
    promote_with_retry(stage)
    assert rows(candidate) == expected


@pytest.mark.long
def test_automatic_failover_survives_the_loss_of_a_node_after_a_switchover(begin, mysql):
    """The former source has never been a replica, so it takes the other server's way of using its list."""
    stage = begin(mysql, mode="automatic")
    first, second = stage.servers
    for server in stage.servers:
        for node in stage.cluster.nodes:
            server.sql(f"SELECT asynchronous_connection_failover_add_source('', '127.0.0.1', {node.port}, '', 50)")
    pin(stage, second)
    change(second, CONNECTION_AUTO_FAILOVER=1, RETRY_COUNT=1)
    settings = second.sql(LIST_SETTINGS)
    for target, former in ((second, first), (first, second)):
        stage.wait_protected()
        promote_with_retry(stage, target)
        assert former.sql(LIST_SETTINGS) == settings == [("1", 1, 1, 2.0)]
    stage.wait_protected()
    stage.node_of(second).kill()
    first.kill()
    assert stage.wait_source(other_than=first, timeout=120) is second
