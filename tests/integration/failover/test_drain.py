"""`kingbus source drain` and its shutdown hook lose no commit, with and without a cluster."""

import json
import os
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pymysql
import pytest
from integration.failover.draining import drain, session, wait_for_writes
from support import outputs
from support.commands import KINGBUS, kingbus, run
from support.failover.hook import run_hook
from support.failover.testbed import (
    MARIADB,
    MYSQL,
    CommandRefused,
    channel,
    execute_quietly,
    has_waiting_commit,
)

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.facts.access import read_access
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.drain import DRAIN_MARK, read_drained
from kingbus_node.dbserver.managed.base import ServerDrained
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity
from kingbus_node.dbserver.managed.connect import managed_server
from kingbus_node.dbserver.managed.temporary_tables import pause_applier, resume_applier
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.managed import APPLICATION, START_FENCED, accounts
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import TABLE, Ledger
from kingbus_node.jobs.copies.marking import refuse_if_marked
from kingbus_node.util.addresses import Address

PAGE = "docs/tasks/stop-a-database-server.md"
OWN = "SET @own = 'é'"
SETTINGS = "SELECT @@init_connect, @@init_slave, @@read_only"


def is_shut_out(server) -> bool:
    try:
        with closing(server.connect(user=APPLICATION)) as application:
            application.query("SELECT 1")
    except pymysql.OperationalError:
        return True
    return False


@pytest.mark.long(but=MYSQL)
def test_drain_switches_over_and_the_restarted_server_returns(begin, release):
    stage = begin(release, nodes=1)
    (db1, db2), (node,) = stage.servers, stage.cluster.nodes
    names = {stage.name(db1): "db1:3306", stage.name(db2): "db2:3306"}
    with Ledger(stage.app_proxy.port, APPLICATION, clients=3, direct=[db1.port, db2.port], pause=0.03) as ledger:
        wait_for_writes(ledger)
        output = kingbus(node, "source", "drain", stage.name(db1)).stdout
        outputs.check(PAGE, "## Run it", output, names)
        assert stage.source() is db2
        assert is_shut_out(db1)
        wait_for_writes(ledger)
        wait_until(lambda: "is drained" in str(stage.view()), 60, "the status")
        assert drain(stage, db1)["source"] == stage.name(db2)  # a repeat changes nothing
        with pytest.raises(CommandRefused, match="is drained"):
            stage.promote(db1)
        with pytest.raises(CommandRefused, match="is drained"):
            stage.try_rejoin(db1)

        # With both drained, nothing takes writes, also under a new leader.
        assert "no server takes writes" in str(drain(stage, db2)["warnings"])
        node.kill()
        node.launch()
        wait_until(lambda: str(stage.view()).count("is drained") >= 3, 60, "the new leader's polls")
        assert drain(stage, db2)["state"] == "drained"
        assert stage.source() is None
        assert is_shut_out(db1)
        assert is_shut_out(db2)
        assert drain(stage, db2, undo=True)["state"] == "undone"
        wait_for_writes(ledger)

        db1.stop()
        login = ("--defaults-file", str(stage.dba.directory / "my.cnf"))
        stage.cut_off(db1)
        assert kingbus(node, "source", "drain", stage.name(db1), *login, check=False).returncode == 1  # it may be up
        stage.heal()
        db1.start()
        wait_until(lambda: "'door': 'readable'" in str(stage.view()), 90, "the old source to rejoin")
        stage.wait_protected()
        primary = kingbus(node, "source", "primary").stdout
        outputs.check(PAGE, "## Check the result", primary, names)
        assert f"@{socket.gethostname()} from 127.0.0.1, through the drain of {stage.name(db1)}" in primary

        assert run_hook(db2).stderr == ""
        assert stage.wait_source(other_than=db2) is db1  # a slow switchover ends after the fence
        db2.stop()
        wait_for_writes(ledger)
    assert ledger.lost_commits(db1) == []
    db2.start()
    stage.wait_protected()
    wait_caught_up(db1, db2)
    assert differences(db1, db2) == []


@pytest.mark.long(but=MARIADB)
def test_drain_overcomes_what_blocks_a_switchover(begin, release):
    stage = begin(release, nodes=1)
    db1, db2 = stage.servers
    with Ledger(stage.app_proxy.port, APPLICATION, clients=2, pause=0.03) as ledger:
        # A drained candidate keeps replicating, and its mark does not disturb a start of replication.
        assert run_hook(db2).stderr == ""
        assert drain(stage, db2)["closed_seconds"] is None
        db2.sql("STOP REPLICA", "START REPLICA")
        assert stage.view()["protected"]["state"] == "unprotected"
        wait_for_writes(ledger)
        assert channel(db2)["SQL_Running"] == "Yes"
        drain(stage, db2, undo=True)
        wait_until(lambda: not is_shut_out(db2), 60, "the candidate to be unfenced")
        stage.wait_protected()

        db1.sql("CREATE TABLE ledger.slow (id INT PRIMARY KEY)")
        with closing(db1.connect(user=APPLICATION)) as slow, ThreadPoolExecutor(1) as threads:
            threads.submit(execute_quietly, slow, "INSERT INTO ledger.slow SELECT 1 FROM DUAL WHERE SLEEP(120) = 0")
            is_long = "SELECT 1 FROM information_schema.PROCESSLIST WHERE info LIKE 'INSERT%slow%' AND time >= 2"
            wait_until(lambda: db1.sql(is_long), 60, "the long write")
            result = drain(stage, db1)
        assert result["source"] == stage.name(db2)
        assert "INSERT running" in str(result["warnings"])
        wait_for_writes(ledger)
        assert drain(stage, db1, undo=True)["state"] == "undone"
        stage.wait_protected()

        assert run_hook(db2).stderr == ""
        assert stage.wait_source(other_than=db2) is db1
        db2.stop()
        db2.start()
        stage.wait_protected()
    assert ledger.lost_commits(db1) == []
    wait_caught_up(db1, db2)
    assert differences(db1, db2) == []


@contextmanager
def waiting_commits(server):
    """Let commits wait for a cluster that is gone. After the block, each must have failed."""
    word = "source" if server.flavor is Flavor.MYSQL else "master"
    server.sql(
        f"SET GLOBAL rpl_semi_sync_{word}_timeout = 3600000, GLOBAL rpl_semi_sync_{word}_wait_point = 'AFTER_SYNC'",
        f"SET GLOBAL rpl_semi_sync_{word}_enabled = ON",
    )
    # At shutdown, MariaDB ends the newest session first. If that one waits for the cluster, older ones get an OK.
    *older, newest = (server.connect(user=user) for user in ("root", *[APPLICATION] * 4))
    inserting = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE info LIKE 'INSERT%'"

    def insert(connection):
        with closing(connection):
            connection.query(f"INSERT INTO {TABLE} VALUES ({connection.thread_id()}, {time.time_ns()})")

    with ThreadPoolExecutor(5) as threads:
        try:
            commits = [threads.submit(insert, newest)]
            wait_until(lambda: has_waiting_commit(server), 60, "a commit to wait")
            commits += [threads.submit(insert, connection) for connection in older]
            wait_until(lambda: server.value(inserting) == 5, 60, "the other commits to queue")
            yield
            assert all(isinstance(commit.exception(60), pymysql.OperationalError) for commit in commits)
        finally:
            server.kill()


@pytest.mark.parametrize(
    "release",
    [
        MYSQL,
        MARIADB,
        *(pytest.param(one, marks=pytest.mark.long) for one in ("mysql-8.0", "mysql-9.7", "mariadb-11.8")),
    ],
)
def test_hook_and_command_fence_as_the_nodes_do_if_no_cluster_answers(pool, release, tmp_path):
    options = START_FENCED[Flavor.MYSQL] if release.startswith("mysql") else {}
    server = pool.server(release, options)
    Ledger.create(server)
    server.sql(*accounts(server.binaries))
    (tmp_path / "my.cnf").write_text("[client]\nuser = root\n")
    nobody = ReservedPort()

    def as_node():
        with session(server) as dba:
            managed = managed_server(dba, ClusterIdentity(dba.id))
            managed.set_drained(drained=True)
            managed.fence()

    def as_hook():
        assert "fencing it now" in run_hook(server, wait=1).stderr
        assert run_hook(server).stderr == ""  # a repeat does not wait

    def as_command():
        command = ("source", "drain", f"127.0.0.1:{server.port}", "--admin", f"127.0.0.1:{nobody.number}", "-o", "json")
        done = run(*KINGBUS, *command, "--wait", "1", "--defaults-file", str(tmp_path / "my.cnf"))
        assert json.loads(done.stdout)["state"] == "drained"

    results = []
    for fence in (as_node, as_hook, as_command):
        server.start()
        with session(server) as dba:
            assert not read_drained(dba)
        server.sql(f'SET GLOBAL init_connect = "{OWN}", GLOBAL init_slave = "{OWN}"')
        with waiting_commits(server):
            server.sql("SET GLOBAL sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES', GLOBAL sql_select_limit = 1")
            fence()
            assert is_shut_out(server)
            results.append(server.sql(SETTINGS))
    assert results[0] == results[1] == results[2]
    ((init_connect, init_replica, _),) = results[0]
    assert init_connect.endswith(OWN)
    assert init_replica == DRAIN_MARK + OWN


@pytest.mark.parametrize("release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_hook_logs_in_like_the_images_and_its_mark_keeps_the_server_out(pool, release, tmp_path):
    server = pool.server(release)
    server.sql(*accounts(server.binaries))
    before = server.sql(SETTINGS)
    address = Address("127.0.0.1", server.port)

    tcp = ("--no-defaults", "--host=127.0.0.1", f"--port={server.port}")
    assert run_hook(server, *tcp, f"--user={APPLICATION}", check=False).returncode == 1
    assert run_hook(server, SERVICE_RESULT="signal").stderr == ""  # systemd, after a crash
    assert server.sql(SETTINGS) == before

    (tmp_path / "my.cnf").write_text("[client]\nhost = 127.0.0.1\nport = 1\nuser = nobody\n[mysql]\ntable\n")
    password = 'it\'s "a" $secret'
    (tmp_path / "password").write_text(f"{password}\n")
    server.sql(
        "DROP USER IF EXISTS root@localhost",  # the account for the socket
        f"CREATE USER root@localhost IDENTIFIED BY {pymysql.converters.escape_str(password)}",
        "GRANT ALL ON *.* TO root@localhost",
    )
    run_hook(server, f"--defaults-file={tmp_path}/my.cnf", MYSQL_ROOT_PASSWORD_FILE=str(tmp_path / "password"))
    assert is_shut_out(server)

    with session(server) as dba:
        managed = managed_server(dba, ClusterIdentity(dba.id))
        for deadline in (None, time.monotonic() + 600):
            managed.unfence(deadline)
            with pytest.raises(ServerDrained):
                managed.make_writable(deadline)
        assert read_access(dba).is_fenced
        for use in (lambda: refuse_if_marked(dba, address), lambda: dba.take_on(Job.FILL)):
            with pytest.raises(OperationError) as refusal:
                use()
            assert refusal.value.reason is Reason.IN_USE
        managed.undo_drain(unfence=True)
    assert server.sql(SETTINGS) == before

    run_hook(server, MARIADB_ROOT_PASSWORD="outdated")
    assert is_shut_out(server)


@pytest.mark.long
def test_hook_gives_up_on_a_server_that_hangs(pool):
    server = pool.server(MARIADB)
    os.kill(server.pid, signal.SIGSTOP)
    try:
        done = run_hook(server, check=False)
    finally:
        os.kill(server.pid, signal.SIGCONT)
    assert done.returncode == 1
    assert "not fenced" in done.stderr


def test_applier_is_paused_only_while_it_holds_no_temporary_table(pool):
    source = pool.server(MARIADB, {"binlog-format": "MIXED"})
    replica = pool.server(MARIADB, {"binlog-format": "MIXED"})
    replicate(replica, Upstream(source.port))
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a INT)")
    with closing(source.connect()) as client:
        client.query("CREATE TEMPORARY TABLE shop.cart (a INT)")
        wait_caught_up(source, replica)
        with session(replica) as dba:
            managed = managed_server(dba, ClusterIdentity(dba.id))
            assert not pause_applier(managed, lambda: None, 0)
            client.query("DROP TEMPORARY TABLE shop.cart")
            assert pause_applier(managed, lambda: None, 30)
            assert not read_channels(dba)[0].applying
            resume_applier(managed, lambda: None)
            assert read_channels(dba)[0].applying
            assert pause_applier(managed, lambda: None, 0)
        client.query("CREATE TEMPORARY TABLE shop.cart AS SELECT 1 AS a")
        replica.stop()
        replica.start()
        client.query("INSERT INTO shop.t SELECT a FROM shop.cart")
        wait_caught_up(source, replica)
    assert differences(source, replica) == []
