"""The manual's recipes for the upgrade script of Debian's mysql-server, and for probes of a fenced server."""

import os
import time
from contextlib import closing
from functools import partial

import pymysql
import pytest
from support.commands import KINGBUS, kingbus, run
from support.failover.package_upgrade import ACCOUNT, PAGE, upgrade
from support.failover.rejoining import (
    CHANGE,
    TABLE,
    assert_equal_replica,
    crash,
    is_unfenced,
    rejoin,
    roles,
    start_stage,
)
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0
from support.manual.documents import statements

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.managed import APPLICATION, START_FENCED
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until

OFFLINE = 3032
MYSQLS = [MYSQL, MYSQL_8_0, "mysql-9.7"]


@pytest.fixture(params=MYSQLS)
def stage(request, pool, tmp_path):
    with closing(start_stage(pool, request.param, tmp_path)) as started:
        started.servers[0].sql(f"CREATE USER {ACCOUNT}")
        options = run(*KINGBUS, "source", "drain", "--print", "upgrade").stdout
        for server in started.servers:
            with (server.directory / "my.cnf").open("a") as file:
                file.write(options)
        yield started


def assert_fenced(server):
    assert server.value("SELECT @@super_read_only") == 1
    with pytest.raises(pymysql.OperationalError) as refusal:
        server.connect(user=APPLICATION)
    assert refusal.value.args[0] == OFFLINE
    login = ("--no-defaults", "--host=127.0.0.1", f"--port={server.port}", f"--user={APPLICATION}")
    run(server.binaries.dump.with_name("mysqladmin"), *login, "ping")  # the manual's probe still passes


@pytest.mark.long(but=MYSQL)
def test_package_upgrade_ends_and_leaves_no_errant_gtid(stage):
    source, candidate = roles(stage)
    for server in (candidate, source):
        server.sql("SET PERSIST binlog_expire_logs_seconds = 365 * 86400", "FLUSH LOCAL BINARY LOGS")
        kingbus(stage.cluster.nodes[0], "source", "drain", stage.name(server))
        gtids, oldest = executed_gtids(server), server.data / server.binary_logs()[0]
        server.stop()
        os.utime(oldest, (time.time() - 100 * 86400,) * 2)
        stage.cut_off(server)

        upgrade(server)

        assert oldest.exists()
        oldest.touch()
        server.start()
        assert executed_gtids(server) == gtids
        assert server.value("SELECT plugin FROM mysql.user WHERE user = 'debian-sys-maint'") == "auth_socket"
        assert_fenced(server)
        stage.heal()
        wait_until(partial(is_unfenced, server), 90, "it to be an unfenced replica")
        assert_equal_replica(stage, server)


@pytest.mark.long(but=MYSQL)
def test_package_upgrade_after_a_crash_shows_no_unacknowledged_commit(stage):
    server, _ = roles(stage)
    crash(stage, server, CHANGE)

    # That server takes connections only for a moment, so it records how it would treat them.
    upgrade(
        server,
        "SET sql_log_bin = 0",
        "CREATE TABLE fence AS SELECT @@skip_networking, @@offline_mode, @@event_scheduler",
    )

    assert_fenced(server.start())
    assert server.sql("SELECT * FROM mysql.fence") == [(1, 1, "OFF")]
    assert server.value(f"SELECT note FROM {TABLE} WHERE id = 2") == b"unseen"  # recovered, as its GTID says
    assert rejoin(stage, server, "--rewind").fields["action"] == "rewound"
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
@pytest.mark.parametrize("version", [MARIADB, "mariadb-11.8"])
def test_probes_pass_on_a_fenced_mariadb_with_the_documented_grant(pool, version):
    server = pool.server(version, START_FENCED[Flavor.MARIADB])
    server.sql("CREATE USER healthcheck@localhost")
    gtids = executed_gtids(server)

    def probe(program, *arguments):
        login = ("--no-defaults", "--socket=server.sock", "--user=healthcheck")
        return run(server.binaries.dump.with_name(program), *login, *arguments, cwd=server.data, check=False).returncode

    def probes():  # the second is what the image's healthcheck.sh asks first
        return probe("mariadb-admin", "ping"), probe("mariadb", "-e", "SELECT @@skip_networking")

    assert probes() == (1, 1)
    server.sql(*statements(PAGE, "## Probes of a fenced server")[0])
    assert probes() == (0, 0)
    assert executed_gtids(server) == gtids
