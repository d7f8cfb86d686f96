"""``kingbus replicas add`` with interruptions, errors, bad donors and a cluster that loses a node."""

import os
import shutil
import subprocess
from contextlib import closing
from unittest import mock

import pytest
from support.commands import KINGBUS, run
from support.jobs.adding_replicas import Shop, add_with_kills, address, reason_of, supervised
from support.jobs.restoring_into import channels
from support.testbeds.fixtures import Pool

from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies import attach, clone, cluster, replica

BOTH = ["mariadb-10.11", pytest.param("mysql-8.4", marks=pytest.mark.long)]


@pytest.fixture(scope="module")
def shop(request: pytest.FixtureRequest, module_pool: Pool) -> Shop:
    return Shop(module_pool, request.param)


@pytest.mark.parametrize("shop", BOTH, indirect=True)
def test_run_continues_after_a_kill_between_any_statements(shop: Shop, pool: Pool) -> None:
    server = pool.server(shop.release, {"server-id": 70, "max-allowed-packet": "16M"})
    assert add_with_kills(shop, server, *shop.dumping(), "--accept-difference=max_allowed_packet") > 5
    shop.assert_replica(server)
    assert server.value("SELECT @@GLOBAL.max_allowed_packet") == 16 << 20


@pytest.mark.long
@pytest.mark.parametrize("shop", ["mysql-8.4"], indirect=True)
def test_clone_continues_after_a_kill_between_any_statements(shop: Shop, pool: Pool) -> None:
    with mock.patch.dict(os.environ, MYSQLD_PARENT_PID=str(os.getpid())):
        server = pool.server(shop.release, {"server-id": 76})
    with supervised(server):
        assert add_with_kills(shop, server, "--from", address(shop.source), "--method", "clone") > 5
    shop.assert_replica(server)


@pytest.mark.parametrize("shop", BOTH, indirect=True)
def test_killed_load_is_repeated_and_no_other_command_takes_it_over(shop: Shop, pool: Pool) -> None:
    server = pool.server(shop.release, {"server-id": 71})
    with closing(server.connect()) as blocker, blocker.cursor() as cursor:
        cursor.execute("BEGIN")
        cursor.execute("SELECT * FROM mysql.time_zone")  # the dump waits to replace this table
        with subprocess.Popen(shop.add_command(server, *shop.dumping()), env=shop.environment) as command:
            waits = "SELECT COUNT(*) FROM information_schema.processlist WHERE state LIKE '%metadata lock'"
            wait_until(lambda: server.value(waits), 120, "the load to wait")
            command.kill()
    shop.archive()
    assert "replicas add" in shop.cli(server, check=False).stderr
    shop.add(server, *shop.dumping())
    shop.assert_replica(server)


@pytest.mark.parametrize("shop", BOTH, indirect=True)
def test_replication_errors_end_the_command_which_then_needs_the_sources_login(shop: Shop, pool: Pool) -> None:
    server, own = pool.server(shop.release, {"server-id": 72}), pool.directory / "own.cnf"
    server.sql("CREATE USER dba IDENTIFIED BY 'only-here'", "GRANT ALL ON *.* TO dba WITH GRANT OPTION")
    own.write_text("[client]\nuser = dba\npassword = only-here\n")
    options = (*shop.dumping(), "--defaults-file", str(own), "--source-defaults-file", str(shop.login))
    closed = ReservedPort()
    with mock.patch.object(attach, "_CONNECT_TIMEOUT", 1):
        assert reason_of(shop.try_add(server, *options, "--node", f"127.0.0.1:{closed.number}")) is Reason.REPLICATION
    assert reason_of(shop.try_add(server, *options[:-2])) is Reason.PRIVILEGES

    writable = ["SET GLOBAL super_read_only = OFF"] * shop.is_mysql
    server.sql(*writable, "SET sql_log_bin = 0", "INSERT INTO shop.log VALUES (-1)")
    shop.source.sql("INSERT INTO shop.log VALUES (-1)")
    failed = shop.try_add(server, *options)
    assert reason_of(failed) is Reason.REPLICATION
    assert "error 1062" in str(failed.exception)

    server.sql(*writable, "SET sql_log_bin = 0", "DELETE FROM shop.log WHERE id = -1")
    with mock.patch.object(replica, "replace_data", side_effect=AssertionError("the copy is whole")):
        shop.add(server, *options)
    shop.assert_replica(server)


@pytest.mark.parametrize("shop", BOTH, indirect=True)
def test_donor_must_have_only_the_clusters_transactions(shop: Shop, pool: Pool) -> None:
    donor, server = (pool.server(shop.release, {"server-id": number}) for number in (73, 74))
    with mock.patch.object(cluster, "_ARRIVAL_WAIT", 0):
        assert reason_of(shop.try_add(server, *shop.dumping(donor))) is Reason.POSITION  # it has no GTIDs
        donor.sql("CREATE DATABASE other")
        assert reason_of(shop.try_add(server, *shop.dumping(donor))) is Reason.POSITION
    shop.add(donor, *shop.dumping())
    shop.add(server, *shop.dumping(donor))
    shop.assert_replica(server)

    donor.sql(*["SET GLOBAL super_read_only = OFF"] * shop.is_mysql, "DELETE FROM shop.log LIMIT 1")
    shop.assert_replica(server)  # the source's next transactions hide it in a MariaDB position
    with mock.patch.object(cluster, "_ARRIVAL_WAIT", 0):
        assert reason_of(shop.try_add(donor)) is Reason.POSITION
        third = pool.server(shop.release, {"server-id": 75})
        assert reason_of(shop.try_add(third, *shop.dumping(donor))) is Reason.POSITION


@pytest.mark.long
def test_mysql_dumps_what_it_cannot_clone_and_moves_to_another_node(pool: Pool) -> None:
    shop = Shop(pool, "mysql-8.4")
    shop.node.kill()
    nodes = pool.cluster(shop.source)
    shop.node = nodes.followers(nodes.wait_leader())[0]
    wait_until(lambda: len(shop.node.request("GET", "/v1/serving")[1]["nodes"]) == 3, 90, "the nodes to have met")
    shop.source.sql("CREATE TABLE shop.old (id INT) ENGINE = MyISAM", "INSERT INTO shop.old VALUES (1)")
    server = pool.server(shop.release)
    shop.add(server, "--from", address(shop.source))
    listed = server.sql("SELECT port FROM mysql.replication_asynchronous_connection_failover")
    assert sorted(listed) == sorted((node.port,) for node in nodes.nodes)
    next(node for node in nodes.nodes if node.port == channels(server)[0]["Source_Port"]).kill()
    shop.assert_replica(server)


@pytest.mark.long
@pytest.mark.parametrize("shop", ["mysql-8.4"], indirect=True)
def test_clone_that_is_killed_halfway_starts_again(shop: Shop, pool: Pool) -> None:
    slow = {"plugin-load-add": "mysql_clone.so", "clone-max-data-bandwidth": 1, "performance-schema": "ON"}
    with mock.patch.dict(os.environ, MYSQLD_PARENT_PID=str(os.getpid())):
        server = pool.server(shop.release, {"server-id": 77, **slow})
    options = ("--from", address(shop.source))
    with subprocess.Popen(shop.add_command(server, *options), env=shop.environment) as command:
        wait_until(lambda: server.value("SELECT SUM(data) FROM performance_schema.clone_progress"), 120, "a clone")
        command.kill()

    def clone_quickly(*arguments, **options):  # only now that the first one has been ended, or that could finish
        server.sql("SET GLOBAL clone_max_data_bandwidth = 0")
        clone.clone(*arguments, **options)

    with supervised(server), mock.patch.object(replica, "clone", clone_quickly):
        shop.add(server, *options)
    shop.assert_replica(server)


@pytest.mark.long
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
def test_replica_verifies_the_nodes_with_the_given_ca(release: str, pool: Pool) -> None:
    shop, right, wrong = Shop(pool, release), pool.directory / "right", pool.directory / "wrong"
    for directory in (right, wrong):
        run(*KINGBUS, "certs", "127.0.0.1", "--to", directory)
    shop.node.kill()
    tls = {"cert": str(right / "127.0.0.1/tls.crt"), "key": str(right / "127.0.0.1/tls.key")}
    shop.node, server = pool.node(shop.source, {"serve": {"tls": tls}}), pool.server(release)
    assert reason_of(shop.try_add(server, *shop.dumping(), "--node-ca", str(wrong / "ca.crt"))) is Reason.PRIVILEGES
    shop.add(server, *shop.dumping(), "--node-ca", str(right / "ca.crt"))
    shop.assert_replica(server)
    assert channels(server)[0][f"{'Source' if shop.is_mysql else 'Master'}_SSL_Verify_Server_Cert"] == "Yes"


@pytest.mark.long
@pytest.mark.parametrize("shop", ["mysql-8.4"], indirect=True)
def test_failed_clone_gives_way_to_a_dump(shop: Shop, pool: Pool) -> None:
    server = pool.server(shop.release, {"server-id": 78, "max-allowed-packet": "1M"})  # a clone needs 2 MB
    options = ("--from", address(shop.source))
    assert reason_of(shop.try_add(server, *options, "--method", "clone")) is Reason.LOAD
    shop.add(server, *options)
    shop.assert_replica(server)
    assert server.sql("SELECT * FROM performance_schema.persisted_variables WHERE variable_name = 'report_user'") == []


@pytest.mark.long
def test_mysql_without_performance_schema_shows_its_filters_and_a_copied_uuid_is_refused(pool: Pool) -> None:
    shop = Shop(pool, "mysql-8.4")
    server = pool.server(shop.release, {"replicate-ignore-db": "shop"})
    assert reason_of(shop.try_add(server, *shop.dumping())) is Reason.SETTINGS
    assert channels(server) == []
    server.stop()
    shutil.copy(shop.source.data / "auto.cnf", server.data)
    server.start()
    assert reason_of(shop.try_add(server, *shop.dumping())) is Reason.IN_USE
