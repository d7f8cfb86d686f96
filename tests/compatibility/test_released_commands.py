"""The working tree restores each release's backups, and finishes the commands that were killed in it.

Backups, spares and the journals of restores and of `replicas add` are recorded. Rewinds and undos run a release's CLI.
"""

import json
import os
from contextlib import nullcontext
from unittest import mock

import pytest
from support.commands import KINGBUS, run
from support.failover.rejoining import CHANGE, assert_equal_replica, rejoin, roles, start_stage, write_errant
from support.jobs.adding_replicas import address
from support.jobs.restoring_into import ArchivedSource, channels, user_tables
from support.jobs.spare_site import ITEMS, STATEMENT, SpareSite
from support.jobs.undo_site import UndoSite

from compatibility.jobs import FILLED, SERVERS, Site, run_until, write_config
from compatibility.observe import TIMEOUT, checksums
from compatibility.recording import extract
from compatibility.statements import replay
from compatibility.versions import (
    BEFORE_UNDO,
    WITH_BACKUPS,
    WITH_CLONES,
    WITH_DOUBTS,
    WITH_UNDO,
    earlier_ones_long,
    some_long,
)
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.fingerprints.model import ObjectName
from kingbus_node.dbserver.markers import JOURNAL_SCHEMA, PROVISION_LOCK
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies import fill, replica
from kingbus_node.jobs.recovery.restore import into

MARIADB, MYSQL = "mariadb-10.11", "mysql-8.4"
SETTINGS = "SELECT @@lock_wait_timeout, @@innodb_flush_log_at_trx_commit, @@sync_binlog, @@read_only, @@server_id"


each_server = pytest.mark.parametrize("server_release", SERVERS)
latest_in_ci = pytest.mark.parametrize("release", earlier_ones_long(WITH_BACKUPS))


def kill_released(release, server, pattern, arguments, cwd=None):
    """Call `run_until` for a command that leaves a journal."""
    run_until(release, server, pattern, arguments, cwd)
    assert server.sql(f"SELECT json FROM {JOURNAL_SCHEMA}.journal")
    wait_until(lambda: server.value(f"SELECT IS_FREE_LOCK('{PROVISION_LOCK}')") == 1, TIMEOUT, "the lock to be freed")


def wait_sessions_ended(server):
    sessions = "SELECT 1 FROM information_schema.PROCESSLIST WHERE user = 'root' AND id <> CONNECTION_ID()"
    wait_until(lambda: not server.sql(sessions), TIMEOUT, "the killed command's sessions to end")


class Recorded(ArchivedSource):
    """The bucket with a release's backup, and the statements that its commands sent. No source or node runs."""

    def __init__(self, pool, server_release, release):
        self.pool, self.release, self.directory = pool, server_release, pool.directory
        extract(release, self.directory, f"backup-{server_release}")
        self.expected = json.loads((self.directory / "expected.json").read_text())
        self.config, self.login = write_config(self.directory, server_release), self.directory / "my.cnf"
        self.login.write_text("[client]\nuser = root\n")
        self.environment = {"PATH": f"{ensure(server_release).dump.parent}{os.pathsep}{os.environ['PATH']}"}
        self._dead_port = ReservedPort()

    def new_server(self):
        return self.pool.server(self.release, SERVERS[self.release] | FILLED)

    def leave(self, name, server, **names):
        """Leave `server` as the release's command did."""
        replay(server, self.directory / f"{name}.json", listen=self._dead_port.number, **names)
        assert server.sql(f"SELECT json FROM {JOURNAL_SCHEMA}.journal")
        wait_sessions_ended(server)


@pytest.fixture
def recorded(pool, server_release, release):
    return Recorded(pool, server_release, release)


def no_second_load(module):
    return mock.patch.object(module, "replace_data", side_effect=AssertionError("the copy is whole"))


@each_server
@pytest.mark.parametrize("release", some_long(WITH_BACKUPS, "40b5b9f", "e207f4d", "f5ff871a", "d28c3807"))
def test_released_backup_is_restored_and_a_killed_restore_is_finished(recorded, release):
    server, backup = recorded.new_server(), recorded.expected["backup"]
    settings = server.sql(SETTINGS)

    def assert_restored():
        assert checksums(server) == recorded.expected["tables"]
        assert (server.sql(SETTINGS), channels(server)) == (settings, [])
        assert server.sql("SELECT status FROM information_schema.events") == [("ENABLED",)]
        assert server.sql(f"SHOW DATABASES LIKE '{JOURNAL_SCHEMA}'") == []

    def restore(**options):
        assert ("not compared" in " ".join(recorded.restore(server, **options))) == (release in BEFORE_UNDO)

    assert f"Backup {backup} restores" in run(*KINGBUS, "archive", "verify", "--config", recorded.config).stdout
    recorded.leave("restore-loading", server)
    server.sql("SET sql_log_bin = 0", "DROP TABLE IF EXISTS shop.link")
    assert recorded.restore(server, dry_run=True).dump.name == backup
    with mock.patch.object(fill, "drop_all_but", wraps=fill.drop_all_but) as emptying:
        restore()
    _, kept = emptying.call_args.args
    assert (ObjectName.of_table("shop", "scans") in kept) == (release in WITH_CLONES)
    assert_restored()

    server.kill()
    server = recorded.new_server()
    recorded.leave("restore-replicating", server)
    with no_second_load(into):
        recorded.restore(server)
    assert_restored()

    orders = user_tables(server)["shop.orders"]
    server.sql("SET sql_log_bin = 0", "DROP DATABASE shop")
    restore(tables=["shop.orders"])
    assert user_tables(server) == {"shop.orders": orders}


@pytest.mark.parametrize("server_release", some_long(SERVERS, MYSQL))
@pytest.mark.parametrize("release", earlier_ones_long(WITH_DOUBTS))
def test_spare_of_a_release_is_reused_unless_somebody_has_added_a_table(recorded):
    recorded.leave("spare", spare := recorded.new_server())

    # The database is in the backup, so only the release's record tells that this table is not.
    spare.sql("SET sql_log_bin = 0", "CREATE TABLE shop.saved (id INT PRIMARY KEY)")
    before = user_tables(spare)
    with pytest.raises(OperationError, match=r"would delete: shop\.saved\. "):
        recorded.restore(spare)
    assert user_tables(spare) == before

    spare.sql("SET sql_log_bin = 0", "DROP TABLE shop.saved")
    recorded.restore(spare, spare=True)
    assert checksums(spare) == recorded.expected["tables"] | {f"{JOURNAL_SCHEMA}.journal": mock.ANY}


@each_server
@latest_in_ci
def test_killed_replicas_add_is_finished(recorded, pool, server_release):
    site = Site(pool, server_release)
    for name, expectation in (("add-loading", nullcontext()), ("add-replicating", no_second_load(replica))):
        recorded.leave(name, server := recorded.new_server(), **site.names)
        with expectation:
            site.add(server, *site.dumping(), "--accept-difference=max_allowed_packet")
        site.source.sql("CALL shop.buy()")
        wait_until(lambda server=server: checksums(server) == checksums(site.source), TIMEOUT, "the replica to follow")
        assert server.sql("SELECT @@max_allowed_packet, @@read_only") == [(16 << 20, 1)]
        assert server.sql(f"SHOW DATABASES LIKE '{JOURNAL_SCHEMA}'") == []
        server.kill()
        site.archive()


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
def test_killed_undo_is_finished(pool, release, server_release):
    site = UndoSite.start(pool, server_release).emptied()
    site.run("CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3), (4), (5)")
    names = site.mistake("DELETE FROM t")
    arguments = site.arguments(*names, "--yes", "--batch-rows=2")
    run_until(release, site.source, "^COMMIT AND NO CHAIN", arguments)
    wait_sessions_ended(site.source)

    site.run("DELETE FROM t")  # now only the record in the binlog tells what was undone
    assert site.undo(*names)["rows_undone_before"] == 2
    assert site.run("SELECT id FROM t ORDER BY id") == [(1,), (2,), (3,)]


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
