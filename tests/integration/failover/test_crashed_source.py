"""A crash gets the wait of `crashed_after`, and a lost host that of `host_down_after`. A shutdown is waited out."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from support.failover.crash_proxy import CrashProxy
from support.failover.plain_restarts import is_watched, restart_source, start_topology, wait_commits, wait_settled
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0, CommandRefused, FailoverEnv, send_command

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import brief_connection
from kingbus_node.dbserver.errors import Disconnected, Refused, ServerError, Stopped
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.dbserver.managed.crashes import BehindProxy, ShuttingDown, watch_session
from kingbus_node.demo.servers.managed import APPLICATION, NEW_CLUSTER_WAITS
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger
from kingbus_node.util.addresses import Address


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


def settings_for(server, **changes):
    login = {"endpoints": [f"127.0.0.1:{server.port}"], "user": "root", "get_public_key": True}
    return SourceSettings.model_validate(login | changes)


@pytest.mark.parametrize(
    ("release", "options", "compression"),
    [
        (MYSQL, {}, "uncompressed"),
        long(MARIADB, {"thread-handling": "pool-of-threads"}, "zlib"),
        long(MYSQL_8_0, {}, "zstd"),
        long("mysql-9.7", {}, "uncompressed"),
        long("mariadb-11.8", {}, "uncompressed"),
    ],
)
def test_only_the_death_of_the_process_counts_as_a_crash(pool, release, options, compression):
    server = pool.new_server(release, options).start()
    settings = settings_for(server, compression=[compression])

    with brief_connection(settings.endpoints[0], settings, 60) as connection:
        identity = read_identity(connection).key

    def await_crash(endpoint, keep_waiting):
        with watch_session(endpoint, settings, identity) as session:
            session.await_crash(keep_waiting)

    def kill_session():
        session = server.value("SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'DO /* kingbus%'")
        server.sql(f"KILL {session}")

    def watch_during(event, endpoint=settings.endpoints[0]):
        with ThreadPoolExecutor(1) as threads:
            watching = threads.submit(await_crash, endpoint, lambda: True)
            wait_until(lambda: is_watched(server, nodes=1), 60, "the statement to run", interval=0.1)
            event()
            return watching.exception(60)

    assert isinstance(watch_during(kill_session), ServerError)
    assert isinstance(watch_during(server.stop), ShuttingDown)
    server.start()
    assert watch_during(server.kill) is None
    with pytest.raises(Disconnected):
        await_crash(settings.endpoints[0], lambda: True)

    server.start()
    with pytest.raises(Refused), watch_session(settings.endpoints[0], settings, "server_id:99"):
        pytest.fail("another server is watched")
    with pytest.raises(Stopped):  # it is watched through NAT
        await_crash(Address("127.0.0.1", pool.add_proxy(CrashProxy(server)).port), lambda: False)

    proxied = Address("127.0.0.1", pool.proxy(server.port).port)
    if server.binaries.flavor is Flavor.MARIADB:
        with pytest.raises(BehindProxy):
            await_crash(proxied, lambda: False)
    else:
        wait_until(lambda: not is_watched(server, nodes=1), 60, "the earlier statement to end", interval=0.1)
        assert isinstance(watch_during(server.stop, proxied), ShuttingDown)
        server.start()
        assert type(watch_during(server.kill, proxied)) is Disconnected


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB, long(MYSQL_8_0)])
def test_source_that_shuts_down_while_the_leader_hangs_is_awaited_and_loses_no_commit(release, tmp_path):
    with ExitStack() as cleanup:
        topology = start_topology(release, tmp_path, cleanup)
        source, _ = topology.servers
        cluster = topology.cluster
        with Ledger(source.port, APPLICATION, clients=8) as ledger:  # directly, so no proxy ends its sessions
            wait_commits(ledger)
            wait_until(lambda: is_watched(source), 60, "the nodes to watch the source", interval=0.1)
            leader = cluster.wait_leader()
            os.kill(leader.pid, signal.SIGSTOP)
            cleanup.callback(os.kill, leader.pid, signal.SIGCONT)
            source.stop()
            successor = cluster.wait_leader(among=[node for node in cluster.nodes if node is not leader])

            def next_failover():
                return str(successor.status().get("next_failover"))

            wait_until(lambda: "without a drain" in next_failover(), 60, "the refusal", found=next_failover)
            with pytest.raises(CommandRefused, match="without a drain"):
                send_command(successor, "POST", "/v1/source/promote", {})
            os.kill(leader.pid, signal.SIGCONT)
            source.start()
            wait_commits(ledger)
        topology.wait_protected()
        assert topology.source() is source
        wait_caught_up(*topology.servers)
        assert ledger.lost_commits(topology.servers[1]) == []


@pytest.mark.parametrize("release", [MARIADB, long(MYSQL), long(MYSQL_8_0), long("mariadb-11.8")])
def test_restart_keeps_the_source_and_a_crash_replaces_it(release, tmp_path):
    with ExitStack() as cleanup:
        topology = start_topology(release, tmp_path, cleanup)
        source, candidate = topology.servers
        with Ledger(topology.app_port, APPLICATION, pause=0.1) as ledger:
            wait_commits(ledger)
            restart_source(topology, ledger)
            topology.wait_protected()
            assert wait_settled(topology) is source
            source.kill()
            wait_until(lambda: topology.source() is candidate, 90, "the failover", interval=0.1)
            source.start()
            wait_commits(ledger)
        topology.wait_rejoined(source)
        assert ledger.lost_commits(candidate) == []
        assert topology.cluster.wait_leader().status()["last_failover"]["reason"].endswith("has crashed")


@pytest.mark.parametrize("release", [MARIADB, long(MYSQL)])
def test_source_whose_host_is_lost_with_the_leader_is_replaced(pool, release, tmp_path):
    waits = {**NEW_CLUSTER_WAITS, "after": "1h", "stalled_after": "1h"}
    stage = FailoverEnv.start(pool, release, tmp_path, mode="automatic", failover=waits, shows_crashes=True)
    source, candidate = stage.servers
    Ledger.create(source)
    with Ledger(stage.app_proxy.port, APPLICATION, pause=0.1) as ledger:
        wait_commits(ledger)
        wait_until(lambda: is_watched(source), 60, "the nodes to watch the source", interval=0.1)
        leader = stage.cluster.wait_leader()
        stage.proxy(source).lose_host()
        leader.kill()
        assert stage.wait_source(other_than=source) is candidate
        source.kill()  # which ends the commits that wait there
        wait_commits(ledger)
    assert ledger.lost_commits(candidate) == []
    assert "has sent no packet" in stage.cluster.wait_leader().status()["last_failover"]["reason"]


@pytest.mark.parametrize("release", [MYSQL, long(MYSQL_8_0)])
def test_hurried_probe_tells_a_frozen_server_and_keeps_the_candidates_timeout(pool, release):
    candidate = pool.new_server(release, {"replica-net-timeout": 45, "wait-timeout": 20}).start()
    source = pool.new_server(MARIADB, {}).start()
    settings, address = settings_for(candidate), Address("127.0.0.1", source.port)
    with connect_admin(settings.endpoints[0], settings, "") as admin:
        assert admin.queries.value("SELECT @@wait_timeout") == "3600"
        assert admin.reaches(address, timeout=2)
        os.kill(source.pid, signal.SIGSTOP)
        try:
            assert not admin.reaches(address, timeout=1)
        finally:
            os.kill(source.pid, signal.SIGCONT)
    assert candidate.value("SELECT @@GLOBAL.replica_net_timeout") == 45
    assert candidate.sql("SHOW REPLICA STATUS") == []
