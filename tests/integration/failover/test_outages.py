"""Sources that do not die cleanly: they hang, fill up, restart, are cut off, or give their address to another."""

import os
import shutil
import signal
import threading
from contextlib import closing

import pytest
from support.failover.bad_disk import broken_disk, with_breakable_disk
from support.failover.commits import wait_commits
from support.failover.healing import wait_rejoin
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0, ProxiedServer, execute_quietly, has_waiting_commit
from support.workloads.repeating import repeating

from kingbus_node.demo.servers.managed import APPLICATION, accounts
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import TABLE, Ledger

DURABLE = {"sync-binlog": 1, "innodb-flush-log-at-trx-commit": 1}


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


def verdict(cluster):
    return cluster.wait_leader().status()["verdict"]["text"]


def wait_verdict(cluster, text):
    wait_until(lambda: text in verdict(cluster), 90, text, interval=0.2, found=lambda: verdict(cluster))


def connected_clients(server):
    return [
        row for row in server.table("SHOW PROCESSLIST") if row["User"] == APPLICATION and row["Command"] != "Killed"
    ]


def failover_reason(stage):
    return stage.cluster.wait_leader().status()["last_failover"]["reason"]


@pytest.mark.parametrize(
    ("release", "how", "mode"),
    [
        (MYSQL, "hung", "automatic"),
        long(MARIADB, "full", "manual"),
        long(MYSQL, "full", "automatic"),
        long(MYSQL_8_0, "hung", "manual"),
        long(MARIADB, "hung", "automatic"),
    ],
)
def test_source_with_a_bad_disk_is_replaced_and_its_waiting_commits_fail(begin, release, how, mode):
    stage = begin(release, mode=mode, options=DURABLE, failover={"stalled_after": "10s"}, launch=with_breakable_disk)
    source, other = stage.servers
    with Ledger(stage.app_proxy.port, APPLICATION, pause=0.1) as ledger:
        wait_commits(ledger)
        with broken_disk(source, how):
            if mode == "manual":
                wait_verdict(stage.cluster, "commits are waiting for the source's disk")
                wait_until(lambda: "disk" in str(stage.view()["protected"]), 60, "the disk to be stuck")
                stage.promote(other)
            assert stage.wait_source(other_than=source, timeout=120) is other
            wait_commits(ledger)
        wait_until(lambda: not connected_clients(source), 60, "the old source to be fenced")
        wait_commits(ledger)
    assert ledger.lost_commits(other) == []
    assert "waited for its disk" in failover_reason(stage)
    if how == "hung":  # a server tries a full disk again only after a minute
        assert stage.rejoin(source).action in ("rewound", "rejoined")


@pytest.mark.parametrize(
    ("release", "how"), [(MARIADB, "hung"), long(MYSQL, "full"), long(MYSQL, "hung"), long(MARIADB, "full")]
)
def test_bad_disk_is_reported_without_failover_or_semi_sync(pool, release, how):
    source = with_breakable_disk(pool.new_server(release, DURABLE))
    Ledger.create(source)
    node = pool.node(source)
    wait_until(lambda: node.status()["source"]["commit_stall_seconds"] == 0, 60, "the first sample")
    with closing(source.connect()) as client, broken_disk(source, how):
        writing = threading.Thread(target=execute_quietly, args=(client, f"INSERT INTO {TABLE} VALUES (1, 1)"))
        writing.start()
        wait_until(lambda: node.status()["source"]["commits_wait_for"] == "disk", 60, "the stall to be seen")
        assert "commits are waiting for the source's disk" in node.status()["verdict"]["text"]
        source.kill()
        writing.join()


@pytest.mark.long
def test_source_whose_tables_cannot_grow_is_replaced(begin):
    """Nothing waits then: each write fails at once."""
    settings = {"options": {"performance-schema": "ON"}, "failover": {"stalled_after": "6s"}}
    stage = begin(MYSQL, mode="automatic", launch=with_breakable_disk, **settings)
    source, other = stage.servers
    source.sql("CREATE DATABASE files", "CREATE TABLE files.t (content LONGBLOB)")
    insert = "INSERT INTO files.t VALUES (REPEAT('x', 500000))"
    with (
        closing(source.connect(user=APPLICATION)) as client,
        broken_disk(source, "tables"),
        repeating(lambda: execute_quietly(client, insert), 0.2),
    ):
        assert stage.wait_source(other_than=source, timeout=120) is other
    assert "disk" in failover_reason(stage)


def test_backup_lock_is_reported_but_only_a_partition_from_all_nodes_causes_a_failover(begin):
    stage = begin(MYSQL, mode="automatic", failover={"stalled_after": "10s"})
    source, other = stage.servers

    def stall():
        return stage.cluster.wait_leader().status()["source"]["commit_stall_seconds"] or 0

    with Ledger(stage.app_proxy.port, APPLICATION, pause=0.1) as ledger:
        with closing(source.connect()) as backup:
            backup.cursor().execute("FLUSH TABLES WITH READ LOCK")
            wait_verdict(stage.cluster, "commits are waiting for a global read lock")
            wait_until(lambda: stall() > 12, 90, "the lock to outlast stalled_after", interval=0.5)
        wait_commits(ledger)
        assert stage.source() is source
        stage.proxy(source).admits = b"kingbus_probe"  # the candidate
        stage.proxy(source).cut_now()
        assert stage.wait_source(other_than=source, timeout=120) is other
        stage.heal()
        stage.proxy(source).admits = b""
        wait_commits(ledger)
    assert ledger.lost_commits(other) == []
    assert "cut off" in failover_reason(stage)


def test_silent_source_is_replaced(begin):
    stage = begin(MYSQL, mode="automatic")
    source, other = stage.servers
    with Ledger(stage.app_proxy.port, APPLICATION, pause=0.1) as ledger:
        wait_commits(ledger)
        os.kill(source.pid, signal.SIGSTOP)
        try:
            assert stage.wait_source(other_than=source, timeout=120) is other
        finally:
            os.kill(source.pid, signal.SIGCONT)
        wait_commits(ledger)
    assert ledger.lost_commits(other) == []


def test_killed_mariadb_is_replaced_early_only_once_its_address_refuses_connections(begin):
    stage = begin(MARIADB, mode="automatic", failover={"stalled_after": "1h"})
    source, other = stage.servers

    def has_outlasted_after():
        seconds = (stage.cluster.wait_leader().status()["next_failover"] or {}).get("seconds")
        return seconds is not None and 3000 < seconds < 3595

    with Ledger(stage.app_proxy.port, APPLICATION, pause=0.1) as ledger:
        wait_commits(ledger)
        source.kill()  # its proxy still accepts connections
        wait_until(has_outlasted_after, 60, "the long countdown", interval=0.2, found=lambda: verdict(stage.cluster))
        stage.proxy(source).close()
        assert stage.wait_source(other_than=source, timeout=120) is other
        wait_commits(ledger)
    assert ledger.lost_commits(other) == []


@pytest.mark.parametrize("release", [MARIADB, long("mariadb-11.8")])
def test_mariadb_that_was_cut_off_is_replaced_and_returns_without_confirming_a_commit(begin, release):
    stage = begin(release, mode="automatic", rejoin="rewind", failover={"stalled_after": "8s"})
    source, other = stage.servers
    with Ledger(stage.app_proxy.port, APPLICATION, pause=0.1) as ledger:
        wait_commits(ledger)
        stage.cut_off(source)
        assert stage.wait_source(other_than=source, timeout=120) is other
        assert has_waiting_commit(source)
        stage.heal()
        wait_rejoin(stage, source, "rewound")
        wait_commits(ledger)
    assert ledger.lost_commits(other) == []


@pytest.mark.parametrize(("release", "mode"), [(MYSQL, "automatic"), (MARIADB, "automatic"), (MARIADB, "manual")])
@pytest.mark.long
def test_source_in_a_crash_loop_is_replaced_or_reported(begin, release, mode):
    stage = begin(release, mode=mode, options=DURABLE, failover={"after": "5m"})
    source, other = stage.servers

    def restarts():
        return sum(server["restarts"] for server in stage.cluster.wait_leader().status()["servers"])

    with Ledger(stage.app_proxy.port, APPLICATION, pause=0.1) as ledger:
        for count in range(3):
            wait_commits(ledger)
            wait_until(lambda count=count: restarts() == count, 60, "the restart to be counted")
            assert stage.wait_source() is source
            source.kill()
            source.start()
        if mode == "manual":
            wait_verdict(stage.cluster, "keeps restarting")
            stage.wait_protected()
            stage.promote(other)
        assert stage.wait_source(other_than=source, timeout=120) is other
        wait_commits(ledger)
    assert ledger.lost_commits(other) == []


@pytest.mark.parametrize("release", [MYSQL, long(MARIADB)])
def test_no_other_server_at_the_address_of_the_source_gets_its_route(begin, pool, release):
    """The others have the source's key pair, as when it comes from a Secret."""
    stage = begin(release, options=DURABLE)
    source, other = stage.servers
    source.stop()
    snapshot = pool.new_server(release)
    snapshot.server_id = source.server_id
    shutil.copytree(source.data, snapshot.data)
    source.start()
    stage.wait_protected()
    stage.wait_source().sql(f"INSERT INTO {TABLE} VALUES (1, 1)")
    stranger = pool.server(release)
    source.kill()
    wait_until(lambda: stage.source() is None, 60, "the route to be withdrawn")

    def expect(text):
        def is_reported():
            assert stage.source() is None
            return text in verdict(stage.cluster)

        wait_until(is_reported, 90, text, interval=0.1, found=lambda: verdict(stage.cluster))
        assert "prepare" not in verdict(stage.cluster)

    stage.proxy(source).target_port = stranger.port
    expect("cannot log in")
    stranger.sql(*accounts(stranger.binaries))  # now it is like another cluster's source
    expect("but the source is")
    stage.proxy(source).target_port = snapshot.start().port
    stage.proxy(source).cut_now()
    expect("has lost transactions")
    stranger.connect(user=APPLICATION).close()
    assert stranger.value("SELECT @@read_only") == 0

    stage.promote(other)  # without --accept-loss
    assert stage.wait_source().value(f"SELECT COUNT(*) FROM {TABLE}") == 1


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_empty_server_at_the_address_of_the_source_causes_a_failover(begin, pool, release):
    stage = begin(release, mode="automatic", failover={"stalled_after": "1h"})
    source, other = stage.servers
    stage.proxy(source).target_port = pool.server(release).port
    source.kill()
    assert stage.wait_source(other_than=source, timeout=120) is other
    assert "another" in failover_reason(stage)


def cut_off_leader(cluster, proxy):
    """Cut only the leader from the source, and wait for another one that reads from it."""
    leader = cluster.wait_leader()
    pid = str(leader.pid).encode()
    proxy.rejects = b"_pid" + bytes([len(pid)]) + pid  # a connection attribute
    proxy.cut_now()
    successor = cluster.wait_leader(among=[node for node in cluster.nodes if node is not leader])
    wait_until(lambda: successor.status()["source"]["state"] == "connected", 60, "the new leader to read")
    assert "transferring the leadership there" in leader.log.read_text()


def test_leader_that_is_cut_from_the_source_hands_over_and_keeps_the_route(begin):
    stage = begin(MARIADB)
    source = stage.servers[0]
    with Ledger(stage.app_proxy.port, APPLICATION, pause=0.1) as ledger:
        cut_off_leader(stage.cluster, stage.proxy(source))
        wait_commits(ledger)
    assert stage.source() is source
    assert not any("no applications are routed" in node.log.read_text() for node in stage.cluster.nodes)


@pytest.mark.long
def test_leader_that_is_cut_from_the_source_hands_over_with_failover_off(pool):
    source = pool.server(MARIADB)
    proxy = pool.proxy(source.port)
    cluster = pool.cluster(ProxiedServer(proxy.port, None))
    wait_until(lambda: cluster.wait_leader().status()["source"]["state"] == "connected", 60, "the leader to read")
    cut_off_leader(cluster, proxy)
