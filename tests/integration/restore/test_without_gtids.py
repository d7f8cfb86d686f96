"""Backups, restores and new replicas of a MySQL source with gtid_mode = OFF. A table without a key shows a repeat."""

import json
import subprocess
import threading
from contextlib import closing
from datetime import datetime
from unittest import mock

import pytest
from support.commands import KINGBUS, run
from support.jobs.adding_replicas import Shop, address, reason_of
from support.jobs.archives import verify_archive, wait_archived
from support.jobs.restoring_into import channels, reason, user_tables
from support.testbeds.chain import NO_GTIDS
from support.testbeds.fixtures import Pool

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.markers import PROVISION_LOCK
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies import attach, replica
from kingbus_node.jobs.recovery.restore import into

VISIT = "INSERT INTO shop.visits VALUES (1)"
RELEASES = ["mysql-8.4", pytest.param("mysql-5.7", marks=pytest.mark.long)]


class Site(Shop):
    """A source without GTIDs, a backup that was taken under load, and a spare server."""

    def __init__(self, pool: Pool, release: str) -> None:
        super().__init__(pool, release, options=NO_GTIDS)
        self.source.sql("CREATE TABLE shop.visits (n INT)", "CREATE TABLE shop.gate (n INT) ENGINE = MyISAM")
        is_done = threading.Event()

        def write() -> None:
            while not is_done.wait(0.01):
                self.source.sql(VISIT)

        writer = threading.Thread(target=write)
        writer.start()
        try:
            self.backup = self.back_up()
        finally:
            is_done.set()
            writer.join()
        self.server = pool.server(release, NO_GTIDS)

    def position(self) -> str:
        show = "SHOW MASTER STATUS" if self.source.binaries.release.is_mysql_5 else "SHOW BINARY LOG STATUS"
        file, offset, *_ = self.source.sql(show)[0]
        return f"{text(file)}:{offset}"

    def archive(self) -> None:
        def has_all() -> bool:
            last = self.node.request("GET", "/v1/binlogs")[1][-1]
            return f"{last['source_name'] or last['name']}:{last['size']}" == self.position()

        wait_until(has_all, 90, "the node to have all")
        wait_archived(self.node)

    def empty_server(self) -> Server:
        self.server.sql("SET sql_log_bin = 0", "DROP DATABASE IF EXISTS shop")
        return self.server

    def try_back_up(self, server: Server, *options: str):
        files = ["--config", self.config, "--defaults-file", self.login]
        command = [*KINGBUS, "backup", "create", "--from", address(server), *files, *options]
        return run(*command, env=self.environment, check=False)


@pytest.fixture(scope="module", params=RELEASES)
def site(request: pytest.FixtureRequest, module_pool: Pool):
    yield Site(module_pool, request.param)
    module_pool.close()


def test_restore_stops_at_the_position_that_search_prints_or_at_a_time(site: Site) -> None:
    source = site.source
    source.sql(VISIT, "FLUSH BINARY LOGS", "CREATE TABLE shop.copy ENGINE = MyISAM SELECT * FROM shop.visits", VISIT)
    source.sql("ALTER EVENT shop.nightly DISABLE")
    site.archive()
    before, position, time = table_sums(source), site.position(), str(datetime.now())
    source.sql("DELETE FROM shop.visits", VISIT, "FLUSH BINARY LOGS")
    site.archive()
    found = run(*KINGBUS, "binlogs", "search", "--config", site.config, "--table", "visits", "--type", "delete")
    assert found.stdout.splitlines()[1].split()[1] == position

    server = site.empty_server()
    assert f"to {position}." in site.cli(server, "--until", time, "--dry-run").stdout
    assert site.cli(server, "--until-position", position).stdout.endswith(f"up to {position}.\n")
    assert table_sums(server) == before
    assert server.sql("SELECT status FROM information_schema.events") == [("DISABLED",)]
    assert (server.value("SELECT @@gtid_mode"), channels(server)) == ("OFF", [])
    assert reason(site.restore, server) is Reason.NOT_EMPTY
    assert reason(site.restore, site.empty_server(), backup="none") is Reason.NOT_EMPTY
    assert f"Backup {site.backup} restores" in verify_archive(site.node).stdout


@pytest.mark.long
def test_dropped_table_is_restored_by_position_without_its_parent(site: Site) -> None:
    source, server = site.source, site.empty_server()
    source.sql(
        "CREATE TABLE shop.items (o INT, FOREIGN KEY (o) REFERENCES shop.orders (id))",
        "RENAME TABLE shop.items TO shop.parts",
        "INSERT INTO shop.parts SELECT id FROM shop.orders",
        VISIT,
    )
    before, position = user_tables(source)["shop.parts"], site.position()
    source.sql("DROP TABLE shop.parts")
    site.archive()
    site.cli(server, "--table", "shop.parts", "--until-position", position)
    assert user_tables(server) == {"shop.parts": before}


def kill_during_replay(site: Site, server: Server) -> None:
    """Interrupt a restore after its load, and kill the next run while its replay waits for the table shop.gate."""

    def is_blocked() -> bool:
        return any("metadata lock" in text(row["State"]) for row in server.table("SHOW PROCESSLIST"))

    with mock.patch.object(into.Replay, "run", side_effect=OperationError("interrupted", Reason.INTERRUPTED)):
        assert reason(site.restore, server) is Reason.INTERRUPTED
    with closing(server.connect()) as holder:
        holder.query("LOCK TABLES shop.gate READ")
        with subprocess.Popen(site.command(server), env=site.environment) as command:
            try:
                wait_until(is_blocked, 90, "the replay to wait for the table")
            finally:
                command.kill()
    wait_until(lambda: server.value(f"SELECT IS_FREE_LOCK('{PROVISION_LOCK}')") == 1, 60, "the lock to be freed")


def test_killed_restore_continues_exactly_and_starts_over_after_a_crash(site: Site) -> None:
    site.source.sql(*[VISIT] * 20, "INSERT INTO shop.gate VALUES (1)", *[VISIT] * 200, "FLUSH BINARY LOGS")
    site.archive()
    server = site.empty_server()
    kill_during_replay(site, server)
    with mock.patch.object(into, "replace_data", side_effect=AssertionError("it can continue")):
        site.restore(server)
    assert table_sums(server) == table_sums(site.source)

    kill_during_replay(site, site.empty_server())
    server.kill()
    server.start()
    assert site.restore(server, dry_run=True).dump.name == site.backup
    site.restore(server)
    assert table_sums(server) == table_sums(site.source)


def test_write_of_a_client_during_the_replay_fails_the_restore(site: Site) -> None:
    site.archive()
    server = site.empty_server()

    def write(what: str, *_: int) -> None:
        if what == "Replaying":
            server.sql(VISIT)

    assert reason(site.restore, server, on_progress=write) is Reason.POSITION
    site.restore(server)
    assert table_sums(server) == table_sums(site.source)


def test_replica_is_added_by_position_and_the_command_can_be_repeated(site: Site, pool: Pool) -> None:
    def assert_replica(server: Server) -> None:
        assert table_sums(server) == table_sums(site.source)
        site.source.sql(VISIT)
        site.archive()
        assert "already" in site.add(server).stdout
        assert table_sums(server) == table_sums(site.source)
        assert (server.value("SELECT @@gtid_mode"), channels(server)[0]["Auto_Position"]) == ("OFF", 0)

    site.archive()
    first, second = (
        pool.server(site.release, NO_GTIDS | {"server-id": 71}),
        pool.server(site.release, {"server-id": 72}),
    )
    assert "dry run" in site.add(first, "--from", address(site.source), "--dry-run").stdout
    with mock.patch.object(attach._CatchUp, "wait", side_effect=OperationError("interrupted", Reason.INTERRUPTED)):
        assert reason_of(site.try_add(first)) is Reason.INTERRUPTED
    site.source.sql(VISIT)
    site.archive()
    with mock.patch.object(replica, "replace_data", side_effect=AssertionError("the copy is whole")):
        site.add(first)
    assert_replica(first)

    assert reason_of(site.try_add(second, "--from", address(first))) is Reason.POSITION
    assert "is not the source" in site.try_back_up(first).stderr
    site.add(second, "--from", address(site.source))
    assert_replica(second)


@pytest.mark.parametrize("release", RELEASES)
def test_backup_outlives_the_change_to_gtids_but_not_a_reset(release: str, pool: Pool) -> None:
    site = Site(pool, release)
    source = site.source
    assert "--command" in site.try_back_up(source, "--command", "echo 1").stderr
    source.sql(VISIT, "SET GLOBAL enforce_gtid_consistency = ON")
    for mode in ("OFF_PERMISSIVE", "ON_PERMISSIVE", "ON"):
        source.sql(f"SET GLOBAL gtid_mode = {mode}", VISIT)
    site.archive()
    site.restore(site.server)
    assert (table_sums(site.server), executed_gtids(site.server)) == (table_sums(source), executed_gtids(source))

    for mode in ("ON_PERMISSIVE", "OFF_PERMISSIVE", "OFF"):
        source.sql(f"SET GLOBAL gtid_mode = {mode}", VISIT)
    site.archive()
    files = len(source.sql("SHOW BINARY LOGS"))
    source.sql("RESET MASTER" if source.binaries.release.is_mysql_5 else "RESET BINARY LOGS AND GTIDS")
    source.sql(*["FLUSH BINARY LOGS"] * (files - 1), *["INSERT INTO shop.visits VALUES (2)"] * 5)
    assert "was reset or restored" in site.try_back_up(source).stderr
    listed = json.loads(run(*KINGBUS, "backup", "list", "--config", site.config, "-o", "json").stdout)["backups"]
    assert [(item["id"], item["state"]) for item in listed] == [(site.backup, "usable")]


@pytest.mark.long
def test_restore_finds_both_sides_of_a_reset(pool: Pool) -> None:
    site = Site(pool, "mysql-8.4")
    source = site.source
    source.sql(VISIT, "FLUSH BINARY LOGS", "FLUSH BINARY LOGS", VISIT)
    site.archive()
    before, position = table_sums(source), site.position()
    source.sql("RESET BINARY LOGS AND GTIDS", "DELETE FROM shop.visits")
    admin = ["--admin", f"127.0.0.1:{site.node.admin_port}"]
    assert "Take a new backup" in run(*KINGBUS, "source", "switch", address(source), "--reset-log", *admin).stderr
    site.archive()
    assert "is from before a reset" in site.cli(site.server, check=False).stderr
    site.back_up()
    source.sql(VISIT)
    site.archive()
    site.restore(site.server)
    assert table_sums(site.server) == table_sums(source)
    site.cli(site.empty_server(), "--until-position", position)
    assert table_sums(site.server) == before != table_sums(source)
