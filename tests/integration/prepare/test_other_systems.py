"""``kingbus source prepare`` leaves alone what is not the cluster's, and prints all that a restart needs."""

from contextlib import closing
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner
from support.jobs.preparing import CONFIGURATION, state
from support.servers.stock import StockServer, option_lines

from kingbus_node.cli import main
from kingbus_node.cli.job import WORK_LEFT
from kingbus_node.config.loader import load
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.demo.nodes.forwarder import Forwarder
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server, connect
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.changes.prepare.gtid_mode import GtidChange

MYSQL, MARIADB = "mysql-8.4", "mariadb-10.11"
pytestmark = pytest.mark.usefixtures("in_home")


def prepare(source: Server, *candidates: Server, options: str = "", codes: tuple[int, ...] = (0, WORK_LEFT)) -> str:
    servers = [f"127.0.0.1:{source.port}", *(f"--candidate=127.0.0.1:{server.port}" for server in candidates)]
    result = CliRunner().invoke(main, ["source", "prepare", *servers, *options.split()], catch_exceptions=False)
    assert result.exit_code in codes, result.output
    return result.output


def has_reader(server: Server) -> bool:
    return any(row["Command"].startswith("Binlog Dump") for row in server.table("SHOW PROCESSLIST"))


def refusal(source: Server, *candidates: Server, code: int = 1) -> str:
    before = state(source, *candidates)
    output = prepare(source, *candidates, codes=(code,))
    assert state(source, *candidates) == before
    return output


@pytest.mark.long(but=MYSQL)
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_unrelated_server_is_refused_and_nothing_changes(pool, release):
    source, other, replica = (pool.server(release) for _ in range(3))
    other.sql(f"SET GLOBAL server_id = {source.server_id}")  # on MariaDB, its GTIDs then look like the source's
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a SERIAL)", *["INSERT INTO shop.t VALUES ()"] * 9)
    replicate(replica, Upstream(other.port))
    wait_until(lambda: has_reader(other), 60, "its replica")
    assert f"replicates from 127.0.0.1:{other.port}" in refusal(source, replica)
    assert "has replicas of its own" in refusal(source, other)

    other.sql("CREATE DATABASE payroll", "CREATE TABLE payroll.t (a SERIAL)")
    wait_caught_up(other, replica)
    assert "has data in payroll" in refusal(source, other)
    other.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a SERIAL)")  # like another shard
    wait_caught_up(other, replica)
    assert "is neither empty nor a replica" in refusal(source, other)
    assert f"replicates from 127.0.0.1:{other.port}" in refusal(source, replica)


@pytest.mark.parametrize("release", [MYSQL, MARIADB])
@pytest.mark.long(but=MARIADB)
def test_replica_behind_a_proxy_and_copy_of_the_source_are_candidates(pool, release):
    source, replica = (pool.server(release) for _ in range(2))
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a SERIAL)")
    proxy = Forwarder(lambda: ("127.0.0.1", source.port))
    try:
        replicate(replica, Upstream(proxy.port))
        wait_caught_up(source, replica)
        prepare(source, replica, options="--dry-run")
        replica.sql("STOP REPLICA", "RESET REPLICA ALL")
    finally:
        proxy.close()
    prepare(source, replica, options="--dry-run")
    replica.sql("INSERT INTO shop.t VALUES ()")  # now it is in use, as a staging server would be
    assert "has transactions of its own" in refusal(source, replica)
    replica.sql("SET GLOBAL read_only = ON")  # like a former source
    prepare(source, replica, options="--dry-run")


def test_mariadb_lines_include_what_only_set_global_has_set(pool):
    source, candidate = (pool.add(StockServer(ensure(MARIADB), pool.directory / name)) for name in ("a", "b"))
    values = {"read_only": 1, "sync_binlog": 1, "slave_net_timeout": 7, "server_id": 55}
    candidate.sql(*(f"SET GLOBAL {name} = {value}" for name, value in values.items()))
    source.restart_with("[mysqld]\ninnodb_ft_min_token_size = 2\nft_min_word_len = 2\n")
    values["innodb_ft_min_token_size"] = 2
    output = prepare(source, candidate, options="--accept-difference ft_min_word_len")
    assert "--accept-difference innodb_ft_min_token_size" in output
    assert "ft_min_word_len" not in option_lines(output, candidate)
    candidate.restart_with(option_lines(output, candidate))
    assert {name: candidate.value(f"SELECT @@{name}") for name in values} == values
    assert option_lines(prepare(source, candidate), candidate) == ""

    # A leader sets read_only before it unfences a replica. Only while one polls the server does that need no line.
    candidate.sql("SET GLOBAL read_only = ON")
    assert "read_only = ON" in option_lines(prepare(source, candidate), candidate)
    password = Path("cluster/admin.password").read_text()
    with closing(connect(candidate.port, user="kingbus_admin", password=password)):
        assert option_lines(prepare(source, candidate), candidate) == ""


def test_failover_is_not_configured_before_the_source_has_gtids(pool, monkeypatch):
    source, candidate = (pool.add(StockServer(ensure(MYSQL), pool.directory / name)) for name in ("a", "b"))
    Path("cluster").mkdir()
    Path("cluster/source.password").write_text(REPLICATION_PASSWORD)
    prepare(source, options=f"--user {REPLICATION_USER} --kubernetes orders")
    node = pool.node(source)
    wait_until(lambda: has_reader(source), 60, "the cluster")
    closed = ReservedPort()
    monkeypatch.setenv("KINGBUS_ADMIN", f"127.0.0.1:{closed.number}")
    output = refusal(source, candidate, code=WORK_LEFT)
    assert "the cluster reads from it, and could not be asked for its replicas" in output
    assert "has a replica" not in output
    node.kill()
    # These are its own, so the script has nothing else to restore.
    source.restart_with("replica_parallel_workers = 1\ninit_replica = 'DO 0'\n")

    def time_out(*_):
        raise OperationError("a transaction did not end", Reason.BUSY)

    with monkeypatch.context() as patch:
        patch.setattr(GtidChange, "run", time_out)
        prepare(source, candidate, codes=(1,))
    manifest = Path("cluster/kubernetes/binlogcluster.yaml")
    assert (load(CONFIGURATION, {}).source.failover.mode, "failover" in manifest.read_text()) == ("off", False)
    prepare(source, candidate, codes=(0,))
    assert (load(CONFIGURATION, {}).source.failover.mode, "failover" in manifest.read_text()) == ("manual", True)
    assert source.value("SELECT @@gtid_mode") == "ON"

    # The script was written before the server had the semi-sync plugin.
    before = state(source)
    source.sql("SET GLOBAL rpl_semi_sync_source_timeout = 4294967295, GLOBAL rpl_semi_sync_source_enabled = ON")
    source.sql(*Path(f"cluster/failover-off-127.0.0.1-{source.port}.sql").read_text().split(";\n")[:-1])
    assert state(source) == before


@pytest.mark.parametrize("release", [MYSQL, MARIADB])
@pytest.mark.long(but=MYSQL)
def test_semi_sync_of_other_replicas_is_not_taken_over(pool, release):
    if release == MYSQL:
        source = pool.server(release, {"plugin-load-add": "semisync_source.so"})
        replica = pool.server(release, {"plugin-load-add": "semisync_replica.so", "rpl-semi-sync-replica-enabled": 1})
    else:
        source, replica = pool.server(release), pool.server(release, {"rpl-semi-sync-slave-enabled": 1})
    prefix = "rpl_semi_sync_source" if release == MYSQL else "rpl_semi_sync_master"
    source.sql(f"SET GLOBAL {prefix}_enabled = ON")
    assert "the cluster will acknowledge" in prepare(source, options="--dry-run")
    replicate(replica, Upstream(source.port))
    wait_until(lambda: source.sql(f"SHOW STATUS LIKE '{prefix}_clients'")[0][1] == "1", 60, "the replica to connect")

    settings = "SHOW GLOBAL VARIABLES WHERE Variable_name NOT LIKE 'gtid%'"  # the account is logged
    before = source.sql(settings)
    assert "the cluster will not acknowledge" in prepare(source, options="--kubernetes orders", codes=(0,))
    assert source.sql(settings) == before
    manifest = Path("cluster/kubernetes/binlogcluster.yaml")
    assert load(CONFIGURATION, {}).source.semi_sync is False
    assert yaml.safe_load(manifest.read_text())["spec"]["source"]["semiSync"] is False
    assert f"SET GLOBAL {prefix}_enabled = OFF" in refusal(source, replica)
    replica.sql("STOP REPLICA IO_THREAD")  # as an operator does while it fences the source
    wait_until(lambda: not has_reader(source), 60, "the replica to leave")
    assert f"SET GLOBAL {prefix}_enabled = OFF" in refusal(source, replica)

    source.sql(f"SET GLOBAL {prefix}_enabled = OFF")
    prepare(source, replica)
    assert load(CONFIGURATION, {}).source.semi_sync is True
    assert "semiSync" not in manifest.read_text()
