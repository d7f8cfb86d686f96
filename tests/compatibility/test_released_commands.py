"""The working tree restores each release's backups, and finishes the commands that were killed in it.

The release's own CLI writes the backups and the journals. Only the last release must read what this tree writes.
"""

import json
import os
import shutil
import signal
import sys
from pathlib import Path
from unittest import mock

import pytest
import yaml
from support.commands import KINGBUS, run
from support.failover.rejoining import CHANGE, assert_equal_replica, rejoin, roles, start_stage, write_errant
from support.jobs.adding_replicas import Shop, address
from support.jobs.archives import wait_archived
from support.jobs.restoring_into import channels, user_tables
from support.jobs.spare_site import ITEMS, STATEMENT, SpareSite
from support.jobs.undo_site import UndoSite
from support.testbeds.chain import NO_GTIDS

from compatibility.observe import TIMEOUT
from compatibility.versions import (
    BEFORE_UNDO,
    LATEST,
    WITH_BACKUPS,
    WITH_CLONES,
    WITH_DOUBTS,
    WITH_UNDO,
    earlier_ones_long,
    released_environment,
    some_long,
)
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.fingerprints.model import ObjectName
from kingbus_node.dbserver.markers import JOURNAL_SCHEMA, PROVISION_LOCK
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies import fill, replica
from kingbus_node.jobs.recovery.restore import into

MARIADB, MYSQL = "mariadb-10.11", "mysql-8.4"
LOADING = "^RESET (MASTER|BINARY LOGS)"
REPLICATING = f"{LOADING}\n^START (SLAVE|REPLICA)"  # a restore also tries its channel before the load
"""Statements after which a command is killed: while the server has no whole copy, and once it has one."""
LOADED = f"{LOADING}\n^RESET (SLAVE|REPLICA)"
"""The end of a load, before the command has recorded it."""
SETTINGS = "SELECT @@max_allowed_packet, @@innodb_flush_log_at_trx_commit, @@sync_binlog, @@read_only, @@server_id"


@pytest.fixture(scope="module", params=some_long(WITH_BACKUPS, "40b5b9f", "e207f4d", "f5ff871a", "d28c3807"))
def release(request):
    return request.param


latest_in_ci = pytest.mark.parametrize("release", earlier_ones_long(WITH_BACKUPS), indirect=True)


def run_until(release, server, pattern, arguments, cwd=None):
    """Run the release's CLI until it has sent a statement that matches `pattern`."""
    path = f"{server.binaries.dump.parent}{os.pathsep}{os.environ['PATH']}"
    environment = released_environment(release) | {"PATH": path}
    program = Path(__file__).with_name("killed_command.py")
    done = run(sys.executable, program, pattern, *arguments, env=environment, cwd=cwd, check=False)
    assert done.returncode == -signal.SIGKILL, done.stdout + done.stderr


def kill_released(release, server, pattern, arguments, cwd=None):
    """Call `run_until` for a command that leaves a journal."""
    run_until(release, server, pattern, arguments, cwd)
    assert server.sql(f"SELECT json FROM {JOURNAL_SCHEMA}.journal")
    wait_until(lambda: server.value(f"SELECT IS_FREE_LOCK('{PROVISION_LOCK}')") == 1, TIMEOUT, "the lock to be freed")


def wait_sessions_ended(server):
    sessions = "SELECT 1 FROM information_schema.PROCESSLIST WHERE user = 'root' AND id <> CONNECTION_ID()"
    wait_until(lambda: not server.sql(sessions), TIMEOUT, "the killed command's sessions to end")


class Site(Shop):
    """MariaDB, or MySQL without GTIDs. A release has stored a backup (for MariaDB, encrypted), and binlogs follow."""

    def __init__(self, pool, server_release, release):
        self.options = NO_GTIDS if server_release == MYSQL else {}
        super().__init__(pool, server_release, options=self.options)
        # ba3d801 dumps these rows in the order of the index, and not as they are stored.
        self.source.sql(
            "CREATE TABLE shop.link (a INT, b INT, KEY (a, b))", "INSERT INTO shop.link VALUES (9, 1), (5, 2)"
        )
        if release in WITH_UNDO:
            self.add_wide_table("shop.scans")
        self.archive()
        if not self.is_mysql:
            keys, config = self.directory / "keys", yaml.safe_load(self.config.read_text())
            keys.write_text(f"plain\n{bytes(range(32)).hex()}\n")
            config["archive"]["encryption"] = {"key_file": str(keys)}
            self.config.write_text(yaml.safe_dump(config))
        access = ["--config", self.config, "--defaults-file", self.login, "--from", address(self.source)]
        environment = released_environment(release, self.environment)
        self.backup = json.loads(run(*KINGBUS, "backup", "create", *access, "-o", "json", env=environment).stdout)["id"]
        self.source.sql("CALL shop.buy()", "FLUSH BINARY LOGS", "CALL shop.buy()")
        self.archive()

    def add_wide_table(self, name):
        """Add enough for a dump of two parts, which is stored with an outline."""
        self.source.sql(
            f"CREATE TABLE {name} (id INT PRIMARY KEY, body MEDIUMTEXT)",
            *(f"INSERT INTO {name} VALUES ({number}, REPEAT('x', 500000))" for number in range(10)),
        )

    def archive(self):
        if not self.is_mysql:
            super().archive()
            return

        def has_all():
            file, offset, *_ = self.source.sql("SHOW BINARY LOG STATUS")[0]
            last = self.node.request("GET", "/v1/binlogs")[1][-1]
            return (last["name"], last["size"]) == (text(file), int(offset))

        wait_until(has_all, TIMEOUT, "the node to have all transactions")
        wait_archived(self.node)


@pytest.fixture(scope="module", params=[MARIADB, MYSQL], ids=["mariadb", "mysql-without-gtids"])
def site(request, module_pool, release):
    yield Site(module_pool, request.param, release)
    module_pool.close()


def no_second_load(module):
    return mock.patch.object(module, "replace_data", side_effect=AssertionError("the copy is whole"))


def test_released_backup_is_restored_and_a_killed_restore_is_finished(site, release, pool):
    server = pool.server(site.release, site.options)
    settings, arguments = server.sql(SETTINGS), site.command(server)[len(KINGBUS) :]

    def assert_restored():
        assert table_sums(server) == table_sums(site.source)
        assert (server.sql(SETTINGS), channels(server)) == (settings, [])
        assert server.sql("SELECT status FROM information_schema.events") == [("ENABLED",)]
        assert server.sql(f"SHOW DATABASES LIKE '{JOURNAL_SCHEMA}'") == []

    def restore(**options):
        assert ("not compared" in " ".join(site.restore(server, **options))) == (release in BEFORE_UNDO)

    if release in WITH_UNDO:
        stored = {path.name for path in (site.directory / "bucket/backup-parts").iterdir()}
        assert stored >= {f"{site.backup}.{part}.00000000" for part in ("fingerprints", "outline")}
    assert f"Backup {site.backup} restores" in run(*KINGBUS, "archive", "verify", "--config", site.config).stdout
    kill_released(release, server, LOADED if release in WITH_CLONES else LOADING, arguments)
    server.sql("SET sql_log_bin = 0", "DROP TABLE IF EXISTS shop.link")
    assert site.restore(server, dry_run=True).dump.name == site.backup
    with mock.patch.object(fill, "drop_all_but", wraps=fill.drop_all_but) as emptying:
        restore()
    _, kept = emptying.call_args.args
    assert (ObjectName.of_table("shop", "scans") in kept) == (release in WITH_CLONES)
    assert_restored()

    server.sql("SET sql_log_bin = 0", "DROP DATABASE shop")
    kill_released(release, server, REPLICATING, arguments)
    with no_second_load(into):
        site.restore(server)
    assert_restored()

    server.sql("SET sql_log_bin = 0", "DROP DATABASE shop")
    restore(tables=["shop.orders"])
    assert user_tables(server) == {"shop.orders": user_tables(site.source)["shop.orders"]}
    if release == LATEST:
        refused = run(*site.command(server), env=released_environment(release, site.environment), check=False)
        assert "has only shop.orders, from an earlier restore" in refused.stderr


@pytest.mark.long(but=f"mariadb-{LATEST}")
def test_spare_of_a_release_is_reused_unless_somebody_has_added_a_table(site, release, pool):
    if release not in WITH_DOUBTS:
        pytest.skip("the release does not record what it has loaded")
    spare = pool.server(site.release, site.options)
    access = "--config", site.config, "--defaults-file", site.login
    environment = released_environment(release, site.environment)
    run(*KINGBUS, "backup", "verify", "--into", address(spare), *access, env=environment)

    # The database is in the backup, so only the release's record tells that this table is not.
    spare.sql("SET sql_log_bin = 0", "CREATE TABLE shop.saved (id INT PRIMARY KEY)")
    before = user_tables(spare)
    with pytest.raises(OperationError, match=r"would delete: shop\.saved\. "):
        site.restore(spare)
    assert user_tables(spare) == before

    spare.sql("SET sql_log_bin = 0", "DROP TABLE shop.saved")
    site.restore(spare, spare=True)
    restored = table_sums(spare)
    del restored[f"{JOURNAL_SCHEMA}.journal"]  # a spare keeps it
    assert restored == table_sums(site.source)


@latest_in_ci
@pytest.mark.parametrize("pattern", [pytest.param(LOADING, id="loading"), pytest.param(REPLICATING, id="replicating")])
def test_killed_replicas_add_is_finished(site, release, pool, pattern):
    server = pool.server(site.release, {**site.options, "server-id": 70, "max-allowed-packet": "16M"})
    kill_released(release, server, pattern, site.arguments(server, *site.dumping()))
    options = *site.dumping(), "--accept-difference=max_allowed_packet"
    if pattern == REPLICATING:
        with no_second_load(replica):
            site.add(server, *options)
    else:
        site.add(server, *options)

    site.source.sql("CALL shop.buy()")
    wait_until(lambda: table_sums(server) == table_sums(site.source), TIMEOUT, "the replica to follow", interval=0.1)
    assert server.sql("SELECT @@max_allowed_packet, @@read_only") == [(16 << 20, 1)]
    assert server.sql(f"SHOW DATABASES LIKE '{JOURNAL_SCHEMA}'") == []
    site.archive()


@pytest.mark.long(but="*mariadb*")
@pytest.mark.parametrize("release", [LATEST], indirect=True)
def test_release_lists_verifies_loads_and_prunes_new_backups(site, release, pool, tmp_path):
    config, bucket = tmp_path / "kingbus.yaml", tmp_path / "bucket"
    access = ["--config", config, "--defaults-file", site.login]

    def new(*arguments):
        done = run(*KINGBUS, *arguments, *access, "-o", "json", env=site.environment, check=False)
        assert done.stdout, done.stderr
        return json.loads(done.stdout)

    def old(*arguments):
        return run(*KINGBUS, *arguments, env=released_environment(release, site.environment)).stdout

    site.source.sql("ALTER TABLE shop.link ADD id SERIAL PRIMARY KEY")
    try:
        site.archive()
        shutil.copytree(site.directory / "bucket", bucket, ignore=shutil.ignore_patterns(".*"))  # to prune a copy
        config.write_text(site.config.read_text().replace(str(site.directory / "bucket"), str(bucket)))
        made, sums = new("backup", "create", "--from", address(site.source))["id"], table_sums(site.source)
    finally:
        site.source.sql("ALTER TABLE shop.link DROP id")
        site.archive()
    spare = pool.server(site.release, site.options)
    verified = new("backup", "verify", "--into", address(spare))
    assert (verified["backup"], verified["differences"]) == (site.backup, [])
    spare.kill()

    listed = json.loads(old("backup", "list", "--config", config, "-o", "json"))["backups"]
    assert [(item["id"], item["state"]) for item in listed] == [(key, "usable") for key in (site.backup, made)]
    assert "no problems" in old("archive", "verify", "--config", config)
    server = pool.server(site.release, site.options)
    assert made in old("restore", "--into", address(server), *access)
    assert table_sums(server) == sums
    old("backup", "prune", "--keep", "1", "--config", config)
    left = sorted(path.name for path in (bucket / "backup-parts").iterdir())
    assert left == [f"{made}.{part}" for part in ("00000000", "00000001", "fingerprints.00000000", "outline.00000000")]


@latest_in_ci
@pytest.mark.parametrize("server_release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_killed_rewind_and_rebuild_are_finished(pool, tmp_path, release, server_release):
    stage = start_stage(pool, server_release, tmp_path)
    try:
        _, server = roles(stage)
        rebuild = stage.rebuild_options("dump")
        for options, pattern, action in (
            (["--rewind"], "^COMMIT", "rewound"),  # the rows are undone, and the errant GTID is still there
            (["--rewind"], "^RESET (MASTER|BINARY LOGS)", "rewound"),  # only the journal knows the GTIDs
            (rebuild, "^DROP DATABASE.*shop", "rebuilt"),
        ):
            write_errant(server, CHANGE)
            kill_released(release, server, pattern, stage.rejoin_arguments(server, *options), stage.dba.directory)
            assert rejoin(stage, server, *options).fields["action"] == action
            assert_equal_replica(stage, server)
    finally:
        stage.close()


@pytest.mark.parametrize("release", earlier_ones_long(WITH_UNDO))
@pytest.mark.parametrize("server_release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_killed_undo_is_finished_and_the_release_does_not_repeat_it(pool, release, server_release):
    site = UndoSite.start(pool, server_release).emptied()
    site.run("CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3), (4), (5)")
    names = site.mistake("DELETE FROM t")
    arguments = site.arguments(*names, "--yes", "--batch-rows=2", "-o", "json")
    run_until(release, site.source, "^COMMIT AND NO CHAIN", arguments)
    wait_sessions_ended(site.source)

    site.run("DELETE FROM t")  # now only the record in the binlog tells what was undone
    assert site.undo(*names)["rows_undone_before"] == 2
    assert site.run("SELECT id FROM t ORDER BY id") == [(1,), (2,), (3,)]
    with site.unchanged():
        repeated = json.loads(run(*KINGBUS, *arguments, env=released_environment(LATEST)).stdout)
    assert repeated["rows_undone_before"] == 5


@pytest.mark.parametrize("release", earlier_ones_long(WITH_CLONES))
@pytest.mark.parametrize("server_release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_killed_undo_is_finished_from_the_spare_that_the_release_prepared(pool, release, server_release):
    site = SpareSite(pool, server_release)
    site.begin(*map(ITEMS.format, ("t", "dropped")))
    names = site.mistake(f"{STATEMENT}DROP TABLE dropped; UPDATE t SET price = 0")
    spare = f"--spare={address(site.spare)}", f"--config={site.archived.config}"
    run_until(release, site.source, "^COMMIT AND NO CHAIN", site.arguments(*names, *spare, "--yes", "--batch-rows=2"))
    for server in (site.source, site.spare):
        wait_sessions_ended(server)

    done = site.with_spare(*names)
    assert "nothing is restored" in done["stderr"]
    assert done["rows_undone_before"] == 2
    site.assert_equals_twin()
