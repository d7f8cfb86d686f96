"""The script of ``kingbus restore --sql`` sets a server right or refuses it, and ends if replication stops."""

import re

import pytest
from support.commands import run
from support.jobs.archives import restoring, wait_gtids_archived

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.init_connect import FENCE_INIT_CONNECT
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status
from kingbus_node.demo.waiting import wait_until

RELEASES = ["mysql-8.4", "mariadb-10.11"]
OTHERS = ["mysql-5.7", "mysql-8.0", "mysql-9.7", "mariadb-11.8"]
HARMFUL = {
    "replicate-wild-ignore-table": "shop.ord%",
    "replicate-do-db": "other",
    "replicate-rewrite-db": "shop->other",
    "slave-exec-mode": "IDEMPOTENT",
    "default-storage-engine": "MyISAM",
    "loose-sql-require-primary-key": "ON",
    "loose-super-read-only": "ON",
    "loose-rpl-semi-sync-master-enabled": "ON",
    "loose-rpl-semi-sync-master-timeout": "1000000000",
}
"""Options of a replica, with each of which a plain replay would fail, hang, or give other data."""


class Replay:
    """A running ``kingbus restore`` of a source's whole history, and a server for its script."""

    def __init__(self, pool, source, script):
        self.pool, self.source, self.script = pool, source, script
        self.release = source.binaries.release.name
        self.server = pool.server(self.release, HARMFUL)

    def run(self, server=None, script=None):
        server = server or self.server
        login = ["--no-defaults", "-h127.0.0.1", f"-P{server.port}", "-uroot"]
        return run(
            server.binaries.binlog.with_name(server.flavor.value),
            *login,
            stdin=script or self.script,
            check=False,
            timeout=120,
        )

    def settings(self):
        shown = dict(self.server.sql("SHOW GLOBAL VARIABLES"))
        return {name: value for name, value in shown.items() if not name.startswith("gtid_")}

    def refusal(self, server=None):
        """Run the script, which must fail and change nothing. Return its last line."""
        before = self.settings(), executed_gtids(server or self.server)
        done = self.run(server)
        assert (done.returncode, self.settings(), executed_gtids(server or self.server)) == (1, *before), done
        return done.stderr.splitlines()[-1]

    def error(self, done):
        """Return the replication error of a failed run. Without performance_schema, 5.7 cannot select it."""
        return str(self.server.sql("SHOW SLAVE STATUS")) if self.release == "mysql-5.7" else done.stdout

    def empty(self):
        """Make the server a new one again."""
        is_modern = self.release in ("mysql-8.4", "mysql-9.7")
        reset = (
            ["RESET REPLICA ALL", "RESET BINARY LOGS AND GTIDS"] if is_modern else ["RESET SLAVE ALL", "RESET MASTER"]
        )
        self.change("DROP DATABASE IF EXISTS shop", *reset)
        if self.server.flavor is Flavor.MARIADB:
            self.server.sql("SET GLOBAL gtid_slave_pos = ''")

    def change(self, *statements):
        if self.server.flavor is Flavor.MYSQL:
            statements = ("SET GLOBAL super_read_only = OFF", *statements, "SET GLOBAL super_read_only = ON")
        self.server.sql("SET sql_log_bin = 0", *statements)


@pytest.fixture(scope="module", params=[*RELEASES, *(pytest.param(name, marks=pytest.mark.long) for name in OTHERS)])
def served(request, module_pool):
    source, directory = module_pool.server(request.param), module_pool.directory / f"restore-{request.param}"
    (directory / "bucket").mkdir(parents=True)
    archive = {"url": f"file://{directory}/bucket", "interval": "100ms"}
    node = module_pool.node(source, {"archive": archive, "serve": {"server_id": 101}})
    source.sql(
        "CREATE DATABASE shop",
        "USE shop",
        "CREATE TABLE orders (id INT)",
        "INSERT INTO orders VALUES (1)",
        "FLUSH TABLES",
        "CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DELETE FROM orders",
        "INSERT INTO orders VALUES (2)",
    )
    wait_gtids_archived(source, node)
    node.kill()
    with restoring(node, directory / "restore.log", f"--sql={directory}/restore.sql"):
        replay = Replay(module_pool, source, (directory / "restore.sql").read_text())
        yield replay
    source.kill()
    replay.server.kill()


@pytest.fixture
def replay(served):
    served.empty()
    return served


@pytest.mark.long(but="mariadb-10.11")
def test_script_lifts_harmful_settings_for_the_replay_and_names_disabled_events(replay):
    server, before = replay.server, replay.settings()
    done = replay.run()
    assert done.returncode == 0, done
    assert (table_sums(server), executed_gtids(server)) == (table_sums(replay.source), executed_gtids(replay.source))
    assert server.value("SELECT ENGINE FROM information_schema.TABLES WHERE TABLE_NAME = 'orders'") == "InnoDB"
    assert "shop.nightly" in done.stdout
    assert (replay.settings(), status(server)) == (before, None)
    assert not server.sql("SELECT 1 FROM information_schema.ROUTINES WHERE ROUTINE_NAME LIKE 'kingbus%'")


@pytest.mark.long(but="mariadb-10.11")
def test_script_ends_with_the_error_of_the_applier(replay):
    replay.change("CREATE DATABASE shop", "CREATE TABLE shop.orders (id INT PRIMARY KEY)")
    before, done = replay.settings(), replay.run()
    assert (done.returncode, replay.settings()) == (1, before)
    assert "exists" in replay.error(done)
    assert "not at the restore target" in done.stderr


@pytest.mark.long(but="mariadb-10.11")
def test_script_gives_up_if_the_server_cannot_connect(replay):
    script = replay.script.replace("_USER='", "_USER='x")
    done = replay.run(script=script.replace("COUNT=60", "COUNT=2").replace("@retries > 60", "@retries > 2"))
    assert done.returncode == 1
    assert re.search("Access denied|1045", replay.error(done))


@pytest.mark.long(but="mariadb-10.11")
def test_script_refuses_reserved_server_id_and_fenced_server(replay):
    server = replay.server
    is_mysql = server.flavor is Flavor.MYSQL
    fence = ("offline_mode = ON", "offline_mode = OFF")
    for harm, undo, reason in (
        (f"server_id = {replay.source.server_id}", f"server_id = {server.server_id}", "server_id"),
        ("server_id = 101", f"server_id = {server.server_id}", "server_id 101"),
        (*(fence if is_mysql else (f"init_connect = {quote(FENCE_INIT_CONNECT)}", "init_connect = ''")), "fenced"),
    ):
        server.sql(f"SET GLOBAL {harm}")
        try:
            assert reason in replay.refusal()
        finally:
            server.sql(f"SET GLOBAL {undo}")


@pytest.mark.long(but="mariadb-10.11")
def test_script_refuses_live_source_live_replica_and_skipped_errors(replay):
    with replay.pool.server(replay.release, {"slave-skip-errors": "1062"}) as other:
        assert "skip_errors" in replay.refusal(other)
        replicate(other, Upstream(replay.server.port))
        wait_until(lambda: "Binlog Dump" in str(replay.server.sql("SHOW PROCESSLIST")), 60, "the replica to connect")
        assert "live source" in replay.refusal()
        assert "live replica" in replay.refusal(other)
    for number, _, _, _, command, *_ in replay.server.sql("SHOW PROCESSLIST"):
        if command.startswith("Binlog Dump"):
            replay.server.sql(f"KILL {number}")


@pytest.mark.parametrize("served", ["mariadb-10.11"], indirect=True)
def test_mariadb_position_behind_the_servers_own_binlog_is_refused(replay):
    first = f"0-{replay.source.server_id}-1"
    copied = f"SET server_id = {replay.source.server_id}", "CREATE DATABASE shop"
    replay.server.sql(
        "SET GLOBAL rpl_semi_sync_master_enabled = 0", *copied, "SET GLOBAL rpl_semi_sync_master_enabled = 1"
    )
    assert "logged more than gtid_slave_pos" in replay.refusal()
    replay.server.sql(f"SET GLOBAL gtid_slave_pos = '{first}'")
    assert replay.run().returncode == 0
