"""The cluster's leader changes while waiting commits keep new sessions from the source."""

from contextlib import ExitStack, closing

import pytest
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0, send_command, wait_standby_sessions

from kingbus_node.dbserver.reserved_connection import SPARE_CONNECTIONS
from kingbus_node.demo.servers.instance import REPLICATION_USER
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.threads import in_thread

THREAD_POOL = {"thread-handling": "pool-of-threads", "thread-pool-size": 1, "thread-pool-max-threads": 24}


def rows(connection, sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall()


def own_sessions(root, command):
    listed = rows(root, "SHOW PROCESSLIST")
    return {row[0] for row in listed if row[1] == REPLICATION_USER and row[4].startswith(command)}


def start_waiting(source, root, sql):
    """Start a statement, and return its future once it waits for an acknowledgement."""
    statement = in_thread("dba", lambda: source.sql(sql))
    wait_until(lambda: "semi-sync ACK" in str(rows(root, "SHOW PROCESSLIST")), 60, "the statement to wait")
    return statement


def kill_leader_and_pause_the_others(cluster):
    """Return the paused nodes, which elect no leader until they are resumed."""
    wait_standby_sessions(cluster)
    leader = cluster.wait_leader()
    for node in (others := cluster.followers(leader)):
        node.pause()
    leader.kill()
    return others


@pytest.mark.parametrize(
    "release", [MYSQL, *(pytest.param(one, marks=pytest.mark.long) for one in (MYSQL_8_0, MARIADB))]
)
def test_next_leader_acknowledges_an_account_change_without_a_login(begin, release):
    stage = begin(release)
    source = stage.servers[0]
    with closing(source.connect()) as root:
        others = kill_leader_and_pause_the_others(stage.cluster)
        statement = start_waiting(source, root, "CREATE USER report")
        idle = own_sessions(root, "Sleep")
        for node in others:
            node.resume()
        statement.result(60)

        def is_only_dump_an_idle_session():
            return len(dumps := own_sessions(root, "Binlog Dump")) == 1 and dumps <= idle

        wait_until(is_only_dump_an_idle_session, 60, "the earlier dump to end")
    stage.wait_protected()
    assert stage.source() is source


@pytest.mark.parametrize("compression", [[], pytest.param(["zlib"], marks=pytest.mark.long)], ids=["plain", "zlib"])
def test_next_leader_needs_no_free_thread_of_a_pool(begin, compression):
    stage = begin(MARIADB, options=THREAD_POOL)
    source = stage.servers[0]
    if compression:
        send_command(stage.cluster.running[0], "PUT", "/v1/source", {"compression": compression})
    source.sql("CREATE DATABASE d", "CREATE TABLE d.t (id SERIAL)")
    with ExitStack() as stack:
        # More clients than the pool may have threads: whatever is sent after them waits until they are acknowledged.
        clients = [stack.enter_context(closing(source.connect(user=APPLICATION))) for _ in range(40)]
        others = kill_leader_and_pause_the_others(stage.cluster)
        for client in clients:
            client._execute_command(3, "INSERT INTO d.t VALUES ()")
        for node in others:
            node.resume()
        assert in_thread("clients", lambda: sum(client._read_query_result() for client in clients)).result(60) == 40


@pytest.mark.long
def test_leader_needs_no_login_after_it_has_enabled_semi_sync(begin):
    """From then on, an account change would block that login, and wait for the leader in turn."""
    (node,) = begin(MYSQL, nodes=1).cluster.nodes
    assert "continuing on the reserve session" in node.log.read_text().partition("enabling semi-sync")[2]


@pytest.mark.long
def test_same_leader_falls_back_to_its_standby_session(begin):
    stage = begin(MYSQL, nodes=1)
    source, (node,) = stage.servers[0], stage.cluster.nodes
    wait_standby_sessions(stage.cluster)
    with closing(source.connect()) as root:
        node.pause()
        for dump in own_sessions(root, "Binlog Dump"):
            root.query(f"KILL {dump}")
        statement = start_waiting(source, root, "CREATE USER report")
        node.resume()
        statement.result(60)
    stage.wait_protected()


@pytest.mark.long
def test_leader_without_a_session_hands_over_to_a_node_with_one(begin):
    stage = begin(MYSQL, mode="automatic")
    source, cluster = stage.servers[0], stage.cluster
    wait_standby_sessions(cluster)
    restarted = cluster.followers(leader := cluster.wait_leader())[0]
    restarted.kill()
    send_command(leader, "POST", "/v1/source/stop")
    with closing(source.connect()) as root:
        statement = start_waiting(source, root, "CREATE USER report")
    restarted.start()
    send_command(leader, "POST", "/v1/leader/transfer", {"to": restarted.name})
    restarted.request("POST", "/v1/source/start")
    statement.result(90)
    assert cluster.wait_leader() is not restarted
    stage.wait_protected()
    assert stage.source() is source


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_after_the_loss_of_all_sessions_mariadb_goes_on_and_mysql_has_a_way_out(begin, release):
    stage = begin(release, nodes=1)
    source, (node,) = stage.servers[0], stage.cluster.nodes
    with closing(source.connect()) as root:
        node.kill()
        statement = start_waiting(source, root, "CREATE USER report")
        node.start()
        if release == MYSQL:
            wait_until(lambda: node.status()["source"]["cause"] == "sessions_blocked", 90, "the cause", interval=0.2)
            root.query(next(part for part in node.status()["verdict"]["text"].split("`") if part.startswith("SET ")))
        statement.result(60)
    stage.wait_protected()
    count = "SELECT COUNT(*) FROM mysql.user WHERE User = 'report'"
    wait_until(lambda: stage.servers[1].value(count) == 1, 60, "the account on the candidate")


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_standby_session_acknowledges_nothing_after_a_binlog_reset(begin, release):
    stage = begin(release)
    source = stage.servers[0]
    with closing(source.connect()) as root:
        others = kill_leader_and_pause_the_others(stage.cluster)
        wait_until(lambda: not own_sessions(root, "Binlog Dump"), 60, "the dump to end", interval=0.2)
        root.query("RESET MASTER" if release == MARIADB else "RESET BINARY LOGS AND GTIDS")
        statement = start_waiting(source, root, "CREATE DATABASE other")
    for node in others:
        node.resume()
    leader = stage.cluster.wait_leader()
    wait_until(lambda: leader.status()["source"]["state"] == "refused", 60, "the refusal", interval=0.2)
    assert "cannot use the reserve session" in leader.log.read_text()
    assert not statement.done() or statement.exception() is not None  # the fence may have ended it


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_standby_sessions_respect_the_connection_limit_of_the_account(begin, release):
    stage = begin(release)
    source, nodes = stage.servers[0], stage.cluster.nodes
    wait_standby_sessions(stage.cluster)
    source.sql(f"ALTER USER {REPLICATION_USER}@'%' WITH MAX_USER_CONNECTIONS {SPARE_CONNECTIONS}")

    def sessions():
        return [node.local_status().source.standby_session for node in nodes]

    wait_until(lambda: sessions() == [False] * 3, 120, "the sessions to close", interval=0.5, found=sessions)
    stage.cluster.wait_leader().kill()
    source.sql("CREATE DATABASE acknowledged")
    stage.wait_protected()
