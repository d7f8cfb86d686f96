"""``kingbus source prepare`` with the administrator's account of a managed service, imitated on stock servers."""

from pathlib import Path

import pytest
from support.jobs.preparing import (
    CONFIGURATION,
    assert_nodes_can_read,
    assert_password_is_in_no_binlog,
    run_prepare,
    state,
)
from support.servers.providers import (
    AURORA,
    AZURE,
    CLOUD_SQL,
    OLD_RDS,
    RDS,
    admin_option_file,
    imitate,
    start_service,
)

from kingbus_node.cli.job import WORK_LEFT
from kingbus_node.config.loader import load
from kingbus_node.dbserver.facts.binlog_retention import read_binlog_retention
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.jobs.changes.prepare import check
from kingbus_node.util.addresses import Address

MYSQL, MARIADB = "mysql-8.4", "mariadb-10.11"
KEEP_A_WEEK = "CALL mysql.rds_set_configuration('binlog retention hours', 168)"


@pytest.fixture(autouse=True)
def _as_administrator(in_home, tmp_path):  # noqa: ARG001
    admin_option_file(tmp_path).replace(".my.cnf")


@pytest.mark.parametrize(
    ("release", "service"),
    [
        pytest.param(MYSQL, RDS, id="role"),
        pytest.param(MARIADB, OLD_RDS, id="mariadb"),
        pytest.param("mysql-8.0", OLD_RDS, id="before-8.0.36", marks=pytest.mark.long),
        pytest.param("mysql-5.7", OLD_RDS, id="5.7", marks=pytest.mark.long),
        pytest.param("mariadb-11.8", OLD_RDS, id="mariadb-11.8", marks=pytest.mark.long),
    ],
)
@pytest.mark.long(but="role")
def test_rds_is_ready_once_it_keeps_binlogs_and_its_outside_replica_goes_on(pool, release, service):
    source, endpoint = start_service(pool, release, service)
    replica = pool.server(release)  # it has none of the provider's tables
    replicate(replica, Upstream(source.port))
    assert f"Run {KEEP_A_WEEK} on it" in run_prepare(endpoint.port, code=WORK_LEFT)
    assert source.value("SELECT value FROM mysql.rds_configuration") is None
    wait_caught_up(source, replica)
    assert_password_is_in_no_binlog(source, replica)

    source.sql("SET sql_log_bin = 0", KEEP_A_WEEK)
    before = executed_gtids(source)
    output = run_prepare(endpoint.port)
    assert "keeps its binlogs for 7d" in output
    assert "--spare" not in output
    assert executed_gtids(source) == before
    assert_nodes_can_read(source)
    with check.log_in(Address("127.0.0.1", endpoint.port), load(CONFIGURATION, {}).source) as connection:
        assert read_binlog_retention(connection).seconds == 7 * 86400
    assert source.value("SELECT Table_priv FROM mysql.tables_priv WHERE User = 'kingbus'") == "Select"


def test_azure_gets_its_server_parameters_and_is_refused_failover(pool):
    source, endpoint = start_service(pool, MYSQL, AZURE, {"gtid-mode": "OFF", "binlog-format": "MIXED"})
    before = state(source)
    for options in ("--candidate 127.0.0.1:1", "--failover manual"):  # the refusal comes before any other login
        assert "Azure Database for MySQL allows that to no account" in run_prepare(endpoint.port, options, code=1)
    assert "On a provider's server no account may" in run_prepare(source.port, "--failover manual", code=1)
    assert state(source) == before

    output = run_prepare(endpoint.port, "--gtids", code=WORK_LEFT)
    assert "in the server parameters of" in output
    assert "    gtid_mode = ON\n" in output
    assert "set the server parameter binlog_expire_logs_seconds" in output
    assert "my.cnf" not in output
    assert state(source)[1] == before[1]

    source.sql("SET GLOBAL binlog_expire_logs_seconds = 86400")
    source.sql("SET GLOBAL binlog_row_image = MINIMAL, GLOBAL binlog_row_value_options = PARTIAL_JSON")
    output = run_prepare(endpoint.port)
    assert "set binlog_format to ROW in the server parameters" in output
    assert "MIXED and binlog_row_image = MINIMAL and binlog_row_value_options = PARTIAL_JSON, so `kingbus" in output
    assert_nodes_can_read(source)

    with CONFIGURATION.open("a") as file:  # `source` is its last section
        file.write("  failover: {mode: manual, candidates: ['127.0.0.1:1']}\n")
    assert "allows that to no account" in run_prepare(endpoint.port, code=1)


@pytest.mark.parametrize(
    ("service", "advice"),
    [
        pytest.param(AURORA, "set binlog_format in the DB cluster parameter group", id="aurora"),
        pytest.param(CLOUD_SQL, "enable point-in-time recovery", id="cloud-sql"),
        pytest.param(RDS, "turn on automated backups", id="rds", marks=pytest.mark.long),
    ],
)
@pytest.mark.long(but="aurora")
def test_service_without_a_binlog_is_not_reported_as_ready(pool, service, advice):
    _, endpoint = start_service(pool, MYSQL, service, {"skip-log-bin": None})
    output = run_prepare(endpoint.port, code=WORK_LEFT)
    assert advice in output
    assert "Prepared" not in output


def test_read_replica_of_a_service_takes_the_account_from_its_primary(pool):
    primary, replica = pool.server(MARIADB), pool.server(MARIADB, {"read-only": None})
    for server in (primary, replica):
        imitate(server, OLD_RDS)
        server.sql("SET sql_log_bin = 0", KEEP_A_WEEK)
    replicate(replica, Upstream(primary.port))
    before = state(replica)
    assert "Run this on a primary" in run_prepare(replica.port, code=1)
    assert state(replica) == before

    run_prepare(primary.port, f"--member 127.0.0.1:{replica.port}")
    CONFIGURATION.write_text(CONFIGURATION.read_text().replace(f":{primary.port}", f":{replica.port}"))
    run_prepare(replica.port)
    assert_nodes_can_read(replica)


def test_password_that_mariadb_would_log_is_refused(pool):
    source, endpoint = start_service(pool, MARIADB, OLD_RDS)
    source.sql("INSTALL SONAME 'simple_password_check'")
    assert "strict_password_validation" in run_prepare(endpoint.port, code=1)
    assert (executed_gtids(source), Path("cluster").exists()) == ("", False)
