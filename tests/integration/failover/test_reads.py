"""HAProxy's port for reads, between real nodes and servers, under a writer and a reader."""

import os
import signal
from contextlib import closing, contextmanager

import pymysql
import pytest
from integration.failover.draining import drain, session, wait_for_writes
from integration.failover.reloading import reload, write
from support.commands import kingbus
from support.failover.hook import run_hook
from support.failover.testbed import MARIADB, MYSQL, CommandRefused, send_command, wait_unprotected_reason
from support.servers.domains import try_delete_domain, write_in_domain
from support.tools import haproxy
from support.workloads.repeating import repeating

from kingbus_node.dbserver.managed.change_check import ChangeCheck
from kingbus_node.demo.servers.managed import APPLICATION, accounts
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import TABLE, Ledger
from kingbus_node.failover.protection import Reason
from kingbus_node.jobs.cluster_files.setup.haproxy import configuration
from kingbus_node.util.addresses import Address


class Reader:
    """Connects again and again. `reached` has each server's port, or None for a failure."""

    def __init__(self, port):
        self.port, self.reached = port, []

    def read(self):
        try:
            client = pymysql.connect(
                host="127.0.0.1", port=self.port, user=APPLICATION, read_timeout=10, ssl_disabled=True
            )
            with client, client.cursor() as cursor:
                cursor.execute("SELECT @@port")
                self.reached.append(cursor.fetchone()[0])
        except pymysql.MySQLError, OSError:
            self.reached.append(None)

    def wait_for(self, *servers):
        """Wait until ten connections in a row have reached exactly these servers."""
        ports, start = {server and server.port for server in servers}, len(self.reached)

        def is_routed():
            return len(last := self.reached[start:][-10:]) == 10 and set(last) == ports

        wait_until(is_routed, 90, f"reads to reach {ports}", found=lambda: str(self.reached[-10:]))


@contextmanager
def applications(stage, directory):
    for replica in stage.servers[1:]:
        wait_caught_up(stage.servers[0], replica)
    servers = [Address.parse(stage.name(server)) for server in stage.servers]
    nodes = [Address("127.0.0.1", node.admin_port) for node in stage.cluster.nodes]
    proxy = haproxy.SourceProxy(configuration(servers, nodes, tls=False), directory)
    reader = Reader(proxy.read_port)
    with (
        haproxy.running(proxy.file),
        Ledger(proxy.port, APPLICATION, clients=1, pause=0.1) as ledger,
        repeating(reader.read, 0.05),
    ):
        wait_for_writes(ledger)
        yield reader


def configure(stage, **failover):
    write(stage.cluster.running, failover=failover)
    for node in stage.cluster.running:
        reload(node)


def status(stage):
    return " ".join(kingbus(stage.cluster.wait_leader(), "status", check=False).stdout.split())


@pytest.mark.parametrize("release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_reads_avoid_a_replica_that_is_behind_or_comes_back_empty(begin, pool, release, tmp_path, monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")  # a pod also ends the sessions that a Service has routed
    stage = begin(release, nodes=1, failover={"max_read_lag": "2s"})
    source, replica = stage.servers
    empty = pool.server(release)
    empty.sql("SET sql_log_bin = 0", *accounts(empty.binaries), "SET GLOBAL read_only = 1")
    with applications(stage, tmp_path) as reader:
        reader.wait_for(replica)
        with closing(replica.connect()) as blocker, closing(replica.connect(user=APPLICATION)) as pooled:
            pooled.select_db(TABLE.partition(".")[0])
            blocker.query(f"LOCK TABLES {TABLE} READ")  # the replica still receives everything
            reader.wait_for(source)
            open_session = f"SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = {pooled.thread_id()}"
            wait_until(lambda: not replica.sql(open_session), 60, "the leader to end the pooled session")
            blocker.ping(reconnect=False)
            behind = f"{stage.name(replica)} is more than 2 s behind"
            wait_until(lambda: behind in status(stage), 60, "status to give the reason", interval=0.5)
        reader.wait_for(replica)

        replica.kill()
        reader.wait_for(source)
        stage.proxy(replica).target_port = empty.port
        leader = stage.cluster.wait_leader()
        wait_until(lambda: leader.local_status().servers[1].may_be_empty, 60, "a poll of it", interval=0.2)
        configure(stage, read_from_source=False)
        reader.wait_for(None)
        assert not any(server.takes_reads for server in leader.local_status().servers)
    assert empty.port not in reader.reached


@pytest.mark.long
def test_lag_is_not_zero_for_a_new_domain_or_a_silent_source(begin):
    stage = begin(MARIADB, nodes=1, failover={"max_read_lag": "2s"})
    source, replica = stage.servers
    leader = stage.cluster.wait_leader()

    def wait_replica(**expected):
        def found():
            return {name: getattr(leader.local_status().servers[1], name) for name in expected}

        wait_until(lambda: found() == expected, 60, str(expected), interval=0.2, found=lambda: status(stage))

    wait_caught_up(source, replica)
    wait_replica(takes_reads=True)
    with closing(replica.connect()) as blocker:
        blocker.query(f"LOCK TABLES {TABLE} READ")
        write_in_domain(source, 7, [f"INSERT INTO {TABLE} VALUES (1, 1)"])
        wait_replica(read_obstacle="is more than 2 s behind")
    wait_replica(takes_reads=True)

    for server in (source, replica):
        wait_until(lambda server=server: try_delete_domain(server, 7), 60, "the domain to be deleted", interval=0.5)
    source.sql(f"INSERT INTO {TABLE} VALUES (1, 2)")  # a replica may omit the domain once it is past the deletion
    wait_caught_up(source, replica)
    replica.sql("STOP REPLICA", "SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
    wait_replica(takes_reads=False)
    replica.sql("START REPLICA")
    wait_replica(takes_reads=True, applied_lag_seconds=0)
    wait_unprotected_reason(stage, "whose GTID domain the source has deleted")
    replica.sql(*stage.view()["protected"]["reasons"][0].split("run there: ")[1].split("; "))
    stage.wait_protected()

    os.kill(source.pid, signal.SIGSTOP)
    try:
        wait_replica(takes_reads=False, applied_lag_seconds=None)
        wait_until(lambda: Reason.LAST_SEEN_PROTECTED in stage.view()["protected"]["reasons"], 60, "a failed poll")
    finally:
        source.kill()
    stage.proxy(source).close()
    wait_replica(takes_reads=True, applied_lag_seconds=0)
    assert Reason.LAST_SEEN_PROTECTED in stage.view()["protected"]["reasons"]


def test_advice_fits_a_stopped_applier_and_a_read_replica(begin):
    stage = begin(MARIADB, nodes=1)
    replica = stage.servers[1]
    name = stage.name(replica)

    def wait_advice(problem):
        text = f"{problem} has stopped replicating: check SHOW REPLICA STATUS there, and run START REPLICA"
        wait_until(lambda: text in status(stage), 60, text, interval=0.5, found=lambda: status(stage))

    replica.sql("STOP REPLICA SQL_THREAD")
    wait_advice(f"no candidate can be promoted: {name}")
    configure(stage, read_replicas=[name])
    wait_advice(f"the read replica {name} takes no reads: it")
    with pytest.raises(CommandRefused, match="is a read replica") as refusal:
        send_command(stage.cluster.wait_leader(), "POST", "/v1/source/switch", {"endpoints": [name]})
    assert "source promote" not in str(refusal.value)


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_reads_follow_stops_drains_an_election_and_a_failover(begin, release, tmp_path):
    stage = begin(release, servers=4)  # so many that the read replica is polled briefly
    source, read_replica, candidate, lost = stage.servers
    configure(stage, read_replicas=[stage.name(read_replica), stage.name(lost)], candidates=[stage.name(candidate)])
    with applications(stage, tmp_path) as reader:
        reader.wait_for(read_replica, candidate, lost)
        lost.kill()
        reader.wait_for(read_replica, candidate)
        assert stage.view()["protected"]["state"] == "protected"
        with pytest.raises(CommandRefused, match="reads only"):
            stage.promote(read_replica, accept_loss=True)

        read_replica.sql("STOP REPLICA SQL_THREAD")
        reader.wait_for(candidate)
        assert f"the read replica {stage.name(read_replica)} takes no reads" in status(stage)
        read_replica.sql("START REPLICA")
        reader.wait_for(read_replica, candidate)

        start = len(reader.reached)
        run_hook(candidate)
        reader.wait_for(read_replica)
        assert reader.reached[start:].count(None) <= 1, "only a session that is open when it leaves is closed"
        assert stage.view()["protected"]["state"] == "unprotected"
        drain(stage, candidate, undo=True)
        reader.wait_for(read_replica, candidate)

        start = len(reader.reached)
        stage.cluster.wait_leader().kill()
        wait_until(lambda: len(reader.reached) > start + 250, 120, "reads for longer than HAProxy keeps an old list")
        assert set(reader.reached[start:]) == {read_replica.port, candidate.port}

        source.kill()
        assert stage.promote()["to"] == stage.name(candidate)
        reader.wait_for(read_replica)


@pytest.mark.parametrize(
    "release", [MARIADB, *(pytest.param(one, marks=pytest.mark.long) for one in (MYSQL, "mysql-9.7", "mariadb-11.8"))]
)
def test_brief_poll_notices_what_ends_reads_but_not_applied_transactions(pool, release):
    source, replica = pool.server(release), pool.server(release)
    replicate(replica, Upstream(source.port))
    source.sql("CREATE DATABASE shop")
    wait_caught_up(source, replica)
    with session(replica) as poller, closing(replica.connect()) as dba:
        check = ChangeCheck(poller)
        source.sql("CREATE TABLE shop.t (a INT PRIMARY KEY)", "INSERT INTO shop.t VALUES (1)")
        wait_caught_up(source, replica)
        assert not check.has_changed()
        for statements in (
            ["CREATE DATABASE kingbus_differs"],
            ["DO GET_LOCK('kingbus_provision', 0)"],
            ["SET GLOBAL read_only = NOT @@read_only"],
            ["SET GLOBAL init_slave = '/* kingbus: drained */'"],
            ["STOP REPLICA SQL_THREAD", "START REPLICA SQL_THREAD"],
            ["STOP REPLICA SQL_THREAD"],
        ):
            check = ChangeCheck(poller)
            for statement in statements:
                dba.query(statement)
            wait_until(check.has_changed, 30, f"{statements} to show")
        check = ChangeCheck(poller)
        source.kill()
        wait_until(check.has_changed, 60, "the lost connection to show")
