"""``kingbus source prepare`` gives the nodes an account and a key for each server that another system may promote."""

from base64 import b64decode
from pathlib import Path

import pytest
import yaml
from support.jobs.preparing import (
    CONFIGURATION,
    assert_nodes_can_read,
    assert_password_is_in_no_binlog,
    run_prepare,
)
from support.servers.groups import GaleraCluster, ReplicationGroup
from support.servers.stock import StockServer

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli.job import WORK_LEFT
from kingbus_node.dbserver.client.auth_plugins import pinned_keys
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.changes.prepare import members

MYSQL, MARIADB = "mysql-8.4", "mariadb-10.11"
PASSWORD = "of-an-earlier-release"

pytestmark = pytest.mark.usefixtures("in_home")


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    monkeypatch.setattr(members, "REPLICATION_TIMEOUT", 120)


def follow(replica: Server, source: Server) -> None:
    replicate(replica, Upstream(source.port))
    listing = "SHOW REPLICAS" if source.binaries.release.name == MYSQL else "SHOW SLAVE HOSTS"
    wait_until(lambda: replica.port in [row[2] for row in source.sql(listing)], 60, "the replica to register")


def with_own_key(pool, name: str, server_id: int, **options: str) -> Server:
    server = StockServer(ensure(MYSQL), pool.directory / name)
    server.directory.mkdir()
    lines = f"[mysqld]\nserver_id = {server_id}\ngtid_mode = ON\nenforce_gtid_consistency = ON\n"
    (server.directory / "my.cnf").write_text(lines)
    server.options |= {name.replace("_", "-"): value for name, value in options.items()}
    return pool.add(server)


def test_nodes_can_log_in_to_replicas_that_are_found_or_named(pool):
    source = with_own_key(pool, "source", 1)
    hostless = with_own_key(pool, "hostless", 2, report_host="")
    hidden = with_own_key(pool, "hidden", 3, report_port=str(pool.proxy(0).port))  # which leads nowhere
    follow(hostless, source)
    replicate(hidden, Upstream(source.port))
    wait_until(lambda: len(source.sql("SHOW REPLICAS")) == 2, 60, "the replica to register")
    assert "CREATE USER IF NOT EXISTS" in (script := run_prepare(source.port, "--dry-run"))
    assert ("sql_log_bin" in script, executed_gtids(source)) == (False, "")

    output = run_prepare(source.port, "--kubernetes orders")
    assert f"{hidden.options['report-port']} could not be reached" in output
    assert ("they lack its public key" in output, output.count("Warning")) == (True, 1)
    assert len(pinned_keys(Path("cluster/source.pem"))) == 2

    assert "Warning" not in run_prepare(source.port, f"--member 127.0.0.1:{hidden.port}")
    for server in (hostless, hidden):
        assert_nodes_can_read(server)
    secret = next(yaml.safe_load_all(Path("cluster/kubernetes/secrets.yaml").read_text()))
    assert b64decode(secret["data"]["publicKey"]).count(b"BEGIN PUBLIC KEY") == 3

    hidden.kill()
    assert "once it is up" in run_prepare(source.port, f"--member 127.0.0.1:{hidden.port}", code=WORK_LEFT)


@pytest.mark.long(but=MARIADB)
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_unlogged_account_is_mended_and_the_next_primary_needs_nothing(pool, release):
    servers = source, lacking, having = [pool.server(release) for _ in range(3)]
    for server in (source, having):
        grant = "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO kingbus"
        server.sql("SET sql_log_bin = 0", f"CREATE USER kingbus IDENTIFIED BY '{PASSWORD}'", grant)
    Path("cluster").mkdir()
    Path("cluster/source.password").write_text(PASSWORD)
    for replica in (lacking, having):
        follow(replica, source)
    endpoint = pool.proxy(source.port)
    assert "Warning" not in run_prepare(endpoint.port)
    for replica in (lacking, having):
        wait_caught_up(source, replica)
        assert executed_gtids(replica) == executed_gtids(source)
        assert_nodes_can_read(replica)
    assert_password_is_in_no_binlog(*servers)

    lacking.sql("STOP REPLICA", "RESET REPLICA ALL")
    for replica in (source, having):
        follow(replica, lacking)
    endpoint.target_port = lacking.port
    before = executed_gtids(lacking)
    assert "Write" not in run_prepare(endpoint.port)
    assert {executed_gtids(server) for server in servers} == {before}


@pytest.mark.long
def test_mysql_5_7_logs_only_a_new_account(pool):
    source, replica = (pool.server("mysql-5.7") for _ in range(2))
    follow(replica, source)
    source.sql("SET sql_log_bin = 0", f"CREATE USER kingbus IDENTIFIED BY '{PASSWORD}'")
    Path("cluster").mkdir()
    Path("cluster/source.password").write_text(PASSWORD)
    assert "with a new name after --user" in run_prepare(source.port)
    assert executed_gtids(source) == ""
    assert "Warning" not in run_prepare(source.port, "--user kingbus2")
    assert_nodes_can_read(replica)
    assert_password_is_in_no_binlog(source, replica)


def test_mended_account_keeps_its_host_and_its_need_for_tls(pool):
    source, replica = (pool.server(MYSQL) for _ in range(2))
    follow(replica, source)
    source.sql("SET sql_log_bin = 0", f"CREATE USER kingbus@'127.%' IDENTIFIED BY '{PASSWORD}' REQUIRE SSL")
    Path("cluster").mkdir()
    Path("cluster/source.password").write_text(PASSWORD)
    run_prepare(source.port)
    assert replica.sql("SELECT Host, ssl_type FROM mysql.user WHERE User = 'kingbus'") == [("127.%", "ANY")]


def test_replica_that_does_not_get_the_account_is_named(pool, monkeypatch):
    monkeypatch.setattr(members, "REPLICATION_TIMEOUT", 0.3)
    source, filtered = pool.server(MARIADB), pool.server(MARIADB, {"replicate-wild-ignore-table": "mysql.%"})
    follow(filtered, source)
    assert f"Warning: 127.0.0.1:{filtered.port} does not accept the account" in run_prepare(source.port)
    wait_caught_up(source, filtered)
    assert "cannot read from it" in run_prepare(source.port, f"--member 127.0.0.1:{filtered.port}", code=WORK_LEFT)
    both = f"--member 127.0.0.1:{filtered.port} --candidate 127.0.0.1:{filtered.port}"
    assert "--member is for" in run_prepare(source.port, both, code=1)


def test_account_stays_out_of_the_binlog_of_a_replica_and_of_a_source_whose_commits_wait(pool):
    source, replica = (pool.server(MARIADB) for _ in range(2))
    follow(replica, source)
    source.sql("SET GLOBAL rpl_semi_sync_master_timeout = 3600000, GLOBAL rpl_semi_sync_master_enabled = ON")
    for server in (replica, source):
        assert "stays out of its binlog" in run_prepare(server.port, f"--to {server.port}")
        assert (executed_gtids(server), server.value("SELECT 1 FROM mysql.user WHERE User = 'kingbus'")) == ("", 1)


def test_mariadb_that_validates_passwords_logs_only_the_hash(pool):
    source, replica = (pool.server(MARIADB, {"plugin-load-add": "simple_password_check"}) for _ in range(2))
    follow(replica, source)
    run_prepare(source.port)
    assert_nodes_can_read(replica)
    assert_password_is_in_no_binlog(source, replica)


@pytest.mark.parametrize("release", [MYSQL, MARIADB])
@pytest.mark.long(but=MARIADB)
def test_running_cluster_is_not_taken_for_a_member(pool, release):
    source, replica = (pool.server(release) for _ in range(2))
    follow(replica, source)
    run_prepare(source.port)
    before = executed_gtids(source)
    # As on Kubernetes, its server_id is not that of the prepared file.
    pool.node(source, {"source": {"user": "kingbus", "password_file": str(Path("cluster/source.password").absolute())}})
    listing = "SHOW REPLICAS" if source.flavor is Flavor.MYSQL else "SHOW SLAVE HOSTS"
    wait_until(lambda: len(source.sql(listing)) == 2, 60, "the node to register")
    assert "Warning" not in run_prepare(source.port)
    assert executed_gtids(source) == before


@pytest.mark.long
def test_replication_group_gets_the_account_from_its_primary_and_no_failover(pool):
    servers = primary, secondary, _ = ReplicationGroup.start(pool).members
    assert "is a member of a replication group" in run_prepare(primary.port, "--failover manual", code=1)
    assert "Run this on a primary" in run_prepare(secondary.port, code=1)
    assert not CONFIGURATION.exists()
    output = run_prepare(pool.proxy(primary.port).port)
    assert "Warning" not in output
    for server in servers:
        assert f"The public key of 127.0.0.1:{server.port}" in output
        assert_nodes_can_read(server)
    wait_until(lambda: len({executed_gtids(server) for server in servers}) == 1, 60, "equal GTIDs")


def test_galera_cluster_needs_equal_gtids_on_every_member(pool):
    servers = first, second = GaleraCluster(pool, size=2, shared_server_id=True).members
    before = executed_gtids(first)
    assert "is a member of a Galera cluster, which" in run_prepare(first.port, "--failover manual", code=1)
    second.sql("SET GLOBAL wsrep_gtid_mode = OFF")
    assert "it lacks wsrep_gtid_mode = ON" in run_prepare(first.port, code=1)
    assert (CONFIGURATION.exists(), executed_gtids(first)) == (False, before)

    second.sql("SET GLOBAL wsrep_gtid_mode = ON")
    output = run_prepare(first.port)
    assert f"works on 127.0.0.1:{second.port}" in output
    assert f"Set it to [127.0.0.1:{first.port}, 127.0.0.1:{second.port}]" in output
    wait_until(lambda: executed_gtids(second) == executed_gtids(first) != before, 60, "equal GTIDs")
    assert_nodes_can_read(second)
    assert_password_is_in_no_binlog(*servers)
