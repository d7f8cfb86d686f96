"""``kingbus restore --into`` on real servers: it ends with exactly the source's data, or with an error."""

import gzip
import signal
import subprocess
from contextlib import closing
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from unittest import mock

import pymysql
import pytest
from support.commands import run
from support.errors import refused
from support.jobs.archives import last_gtid
from support.jobs.restoring_into import RELEASES, ArchivedSource, channels, interrupt_at, reason
from support.testbeds.fixtures import Pool

from kingbus_node.archive.backups import BackupStore
from kingbus_node.archive.ranges import end_state
from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster.filtered_replicas import Doubt, with_doubt
from kingbus_node.dbserver.dba.channel import NAME
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.position import reset_gtids
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.markers import PROVISION_LOCK
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import REPLICATION_USER, Server, text
from kingbus_node.demo.servers.replication import Upstream, caught_up, executed_gtids, replicate
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.recovery.restore import into as restore_into
from kingbus_node.jobs.recovery.restore.plan import NothingToDoPlan
from kingbus_node.serve.supervisor import Supervisor
from kingbus_node.util.addresses import Address

EVENT = "CREATE EVENT shop.{} ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' {} DO DELETE FROM shop.log"
VOLATILE = (
    "gtid_executed",
    "gtid_purged",
    "gtid_slave_pos",
    "gtid_binlog_pos",
    "gtid_binlog_state",
    "gtid_current_pos",
)


def contents(server: Server):
    """Return what a restore must reproduce: rows, engines, stored programs, events and accounts."""
    queries = (
        "SELECT table_name, engine FROM information_schema.tables WHERE table_schema = 'shop'",
        "SELECT routine_name, routine_definition FROM information_schema.routines WHERE routine_schema = 'shop'",
        "SELECT event_name, status, definer, collation_connection FROM information_schema.events",
        "SELECT user, host FROM mysql.user",
        "SHOW DATABASES",
    )
    return table_sums(server), *(sorted(server.sql(query)) for query in queries)


def settings(server: Server):
    return {name: value for name, value in server.sql("SHOW GLOBAL VARIABLES") if name not in VOLATILE}


class Accident(ArchivedSource):
    """Two backups, with a DROP TABLE between them that falls into another session's use of a temporary table."""

    def __init__(self, pool: Pool, release: str) -> None:
        super().__init__(pool, release)
        source = self.source
        source.sql(
            "CREATE DATABASE shop",
            "CREATE TABLE shop.orders (id SERIAL, note BLOB, weight FLOAT)",
            "CREATE TABLE shop.parcels (id SERIAL, weight FLOAT)",
            "CREATE TABLE shop.log (id INT)",
            "CREATE PROCEDURE shop.p() BEGIN /* kept */ SELECT ';'; END",
            "CREATE USER leaver@localhost",
            *(EVENT.format(name, status) for name, status in (("same", ""), ("off", "DISABLE"), ("later", "DISABLE"))),
            *["INSERT INTO shop.orders (note) VALUES (REPEAT(X'00ff275c', 16000))"] * 8,
        )
        self.early = last_gtid(source)
        self.first = self.back_up()
        self.file = self.directory / "backup.sql"
        options = ["--master-data", "--gtid"] if source.flavor is Flavor.MARIADB else []
        options += ["--all-databases", "--single-transaction", "--routines", "--events", f"--result-file={self.file}"]
        run(source.binaries.dump, "--no-defaults", "-h127.0.0.1", f"-P{source.port}", "-uroot", *options)
        source.sql(
            "FLUSH BINARY LOGS",
            "INSERT INTO shop.orders (note) VALUES ('after')",
            "CREATE TABLE shop.added (id INT)",
            "DROP USER leaver@localhost",
            f"GRANT SELECT ON shop.* TO {REPLICATION_USER}@'%'",
            "ALTER EVENT shop.later ENABLE",
            "ALTER EVENT shop.off COMMENT 'ENABLE'",
            "SET NAMES latin1",
            EVENT.format("new", ""),
        )
        with closing(source.connect(database="shop")) as other:
            other.query("SET binlog_format = STATEMENT")
            other.query("CREATE TEMPORARY TABLE log (id INT)")  # it hides the real table
            source.sql("INSERT INTO shop.log VALUES (1)")
            self.insert = last_gtid(source)
            self.archive()  # without commit times in the binlog, the time must come after the recorded arrival
            self.time = str(datetime.now())
            self.before, self.gtids_before = contents(source), executed_gtids(source)
            source.sql("DROP TABLE shop.orders")
            self.drop = last_gtid(source)
            other.query("DELETE FROM log")
            other.query("DROP TEMPORARY TABLE log")
        source.sql("INSERT INTO shop.added VALUES (2)")
        self.last = last_gtid(source)
        self.second = self.back_up()
        self.after = contents(source)
        self.archive()
        self._server = pool.server(release)

    def empty_server(self) -> Server:
        """Return a server that the tests share, emptied."""
        server = self._server.start()
        for name in ("shop", "kingbus_restore"):
            server.sql("SET sql_log_bin = 0", f"DROP DATABASE IF EXISTS {name}")
        return server

    def loaded_server(self) -> Server:
        """Return the shared server, with the first backup loaded by hand."""
        server = self.empty_server()
        with closing(DbaSession(Login("root"), Address("127.0.0.1", server.port), job=Job.FILL)) as session:
            session.run("DROP TABLE IF EXISTS mysql.kingbus_skipped_gtids")
            reset_gtids(session)
        client = [server.binaries.dump.parent / server.flavor, "--no-defaults", "--comments", "-uroot", "-h127.0.0.1"]
        run(*client, f"-P{server.port}", stdin=b"SET sql_log_bin = 0;\n" + self.file.read_bytes(), text=False)
        return server


@pytest.fixture(scope="module", params=RELEASES)
def accident(request: pytest.FixtureRequest, module_pool: Pool):
    yield Accident(module_pool, request.param)
    module_pool.close()


def test_empty_server_is_restored_to_just_before_the_mistake(accident: Accident) -> None:
    server = accident.empty_server()
    before, empty = settings(server), contents(server)
    plan = accident.cli(server, "--before-gtid", accident.drop, "--dry-run").stdout
    assert accident.first in plan
    assert (settings(server), contents(server)) == (before, empty)

    done = accident.cli(server, "--before-gtid", accident.drop)
    assert accident.gtids_before in done.stdout.splitlines()[-1]
    assert contents(server) == accident.before
    assert caught_up(server, accident.gtids_before)
    assert (settings(server), channels(server)) == (before | {"event_scheduler": "OFF"}, [])
    assert isinstance(accident.restore(server, accident.drop, backup=accident.first, dry_run=True), NothingToDoPlan)


@pytest.mark.long(but="mariadb-10.11")
def test_newest_backup_is_chosen_unless_it_has_a_skipped_transaction(accident: Accident) -> None:
    server = accident.empty_server()
    assert accident.restore(server, dry_run=True).dump.name == accident.second
    assert accident.restore(server, skip=[accident.drop], dry_run=True).dump.name == accident.first
    assert reason(accident.restore, server, accident.drop, backup=accident.second) is Reason.BACKUP
    assert reason(accident.restore, server, accident.early) is Reason.BACKUP
    assert reason(accident.restore, server, skip=[accident.drop], backup=accident.second) is Reason.SKIP
    for gtid in (accident.last, "7", last_gtid(accident.source, 5)):
        assert reason(accident.restore, server, accident.drop, skip=[gtid]) is Reason.SKIP


@pytest.mark.long(but="mariadb-10.11")
def test_backup_of_a_server_that_differs_is_loaded_only_on_request(accident: Accident, monkeypatch) -> None:
    server = accident.empty_server()
    replica = ServerIdentity(77, "" if server.flavor is Flavor.MARIADB else "3e11fa47-71ca-11e1-9e33-c80aa9429562")
    of_replica = {accident.second}
    get_backup = BackupStore.get

    def relabeled(store, backup_id):
        backup = get_backup(store, backup_id)
        return replace(backup, server_name=replica.name) if backup_id in of_replica else backup

    def marked_end(catalog):
        state = end_state(catalog)
        return replace(state, metadata=state.metadata | with_doubt(state.metadata, replica.key, Doubt.DIFFERS))

    monkeypatch.setattr(BackupStore, "get", relabeled)
    assert accident.restore(server, dry_run=True).dump.name == accident.second
    monkeypatch.setattr("kingbus_node.jobs.recovery.restore.choose_dump.end_state", marked_end)
    assert accident.restore(server, dry_run=True).dump.name == accident.first
    of_replica.add(accident.first)
    assert reason(accident.restore, server) is Reason.BACKUP
    assert reason(accident.restore, server, backup=accident.second) is Reason.BACKUP
    accepted = accident.restore(server, backup=accident.second, accept_differences=True, dry_run=True)
    assert accepted.dump.name == accident.second


def test_skipped_transactions_leave_temporary_tables_open(accident: Accident) -> None:
    server, skip = accident.empty_server(), [accident.last, accident.drop]
    accident.restore(server, skip=skip)
    assert table_sums(server) == accident.before[0]
    assert server.sql("SELECT id FROM shop.log") == [(1,)]
    assert isinstance(accident.restore(server, skip=skip, dry_run=True), NothingToDoPlan)
    assert reason(accident.restore, server, skip=[accident.insert]) is Reason.SKIP


@pytest.mark.long(but="mariadb-10.11")
def test_filters_and_settings_are_lifted_and_put_back(accident: Accident, pool: Pool) -> None:
    is_mariadb = accident.source.flavor is Flavor.MARIADB
    options = {
        "server-id": accident.source.server_id,
        "replicate-wild-ignore-table": "mysql.%",
        "replicate-ignore-table": "shop.log",
        "replicate-rewrite-db": "shop->other",
        "default-storage-engine": "MyISAM",
        "max-allowed-packet": "16K",
        "event-scheduler": "ON",
        "init-slave": "SET sql_log_bin = 0",
    }
    if is_mariadb:
        options |= {"rpl-semi-sync-master-enabled": "ON", "rpl-semi-sync-master-timeout": 10**9}
    else:
        options |= {"super-read-only": "ON", "gtid-mode": "OFF", "enforce-gtid-consistency": "OFF"}
    if accident.release.startswith(("mysql-8.4", "mysql-9")):
        options |= {"sql-generate-invisible-primary-key": "ON", "sql-require-primary-key": "ON"}
    server = pool.server(accident.release, options)
    before = settings(server)
    own = ["default_storage_engine", "max_allowed_packet", "sql_generate_invisible_primary_key"]
    accident.restore(server, accident.drop, accepted_differences=[*own, "sql_require_primary_key"])
    assert settings(server) == before | {"event_scheduler": "OFF"}
    server.sql("SET GLOBAL max_allowed_packet = 16777216")
    assert contents(server) == accident.before
    assert isinstance(accident.restore(server, accident.drop, dry_run=True), NothingToDoPlan)
    if not is_mariadb:  # gtid_mode is OFF again, so this write has no GTID
        server.sql("SET GLOBAL super_read_only = OFF", "INSERT INTO shop.log VALUES (9)", "FLUSH BINARY LOGS")
        assert reason(accident.restore, server) is Reason.POSITION
    change = "MASTER TO MASTER" if is_mariadb or server.binaries.release.is_mysql_5 else "REPLICATION SOURCE TO SOURCE"
    server.sql(f"CHANGE {change}_HOST = '127.0.0.1'")
    (channel,) = channels(server)
    assert (channel["Replicate_Wild_Ignore_Table"], channel["Replicate_Ignore_Table"]) == ("mysql.%", "shop.log")


@pytest.mark.long(but="mariadb-10.11")
def test_server_that_was_loaded_by_hand_is_replayed_from_its_gtids(accident: Accident) -> None:
    server = accident.loaded_server()
    assert reason(accident.restore, server, backup=accident.second) is Reason.NOT_EMPTY
    accident.cli(server, "--until", accident.time)
    assert contents(server) == accident.before
    assert reason(accident.restore, server, accident.insert) is Reason.POSITION
    server.sql("INSERT INTO shop.log VALUES (9)")
    assert reason(accident.restore, server) is Reason.POSITION


@pytest.mark.long(but="mysql-8.4")
def test_dump_file_is_loaded_only_if_it_is_whole(accident: Accident, tmp_path) -> None:
    server, whole, file = accident.empty_server(), accident.file.read_bytes(), tmp_path / "backup.sql.gz"
    for cut in (whole[: whole.rindex(b"UNLOCK TABLES;\n") + 15], gzip.compress(whole, 1)[:-20], b""):
        file.write_bytes(cut)
        assert reason(accident.restore, server, backup=str(file)) is Reason.BACKUP
    if server.sql("SHOW TABLES FROM mysql LIKE 'proc'") == []:  # that table would have the routines
        file.write_bytes(whole.replace(b"-- Dumping routines for", b"--"))
        with refused(Reason.BACKUP, naming="without --routines"):
            accident.restore(server, backup=str(file))
    file.write_bytes(gzip.compress(whole, 1))
    with refused(Reason.DIFFERS, naming="shop.parcels.weight"):  # a column that such a dump may have rounded
        accident.restore(server, backup=str(file))
    accident.restore(server, backup=str(file), accept_differences=True)
    assert contents(server) == accident.after


@pytest.mark.long(but="mysql-8.4")
def test_corrupt_backup_gives_way_to_an_older_one(accident: Accident) -> None:
    server, (part,) = accident.empty_server(), accident.directory.glob(f"bucket/backup-parts/{accident.second}.0*")
    whole = part.read_bytes()
    part.write_bytes(whole[:-50] + bytes(50))
    try:
        with refused(Reason.BACKUP, naming="--backup"):
            accident.restore(server)
    finally:
        part.write_bytes(whole)
    accident.restore(server, backup=accident.first)
    assert contents(server) == accident.after


@pytest.mark.long
@pytest.mark.parametrize("release", ["mysql-5.7", "mysql-8.4"])
def test_general_tablespace_is_asked_for(pool: Pool, release: str) -> None:
    history, server = ArchivedSource(pool, release), pool.server(release)
    create = "CREATE TABLESPACE shared ADD DATAFILE 'shared.ibd'"
    history.source.sql(create, "CREATE DATABASE shop", "CREATE TABLE shop.t (id INT) TABLESPACE shared")
    history.back_up()
    history.source.sql("INSERT INTO shop.t VALUES (1)")
    history.archive()
    with refused(Reason.LOAD, naming="CREATE TABLESPACE"):
        history.restore(server)
    server.sql(create)
    history.restore(server)
    assert server.sql("SELECT id FROM shop.t") == [(1,)]


@pytest.mark.long(but="mariadb-10.11")
def test_half_loaded_backup_is_loaded_again(accident: Accident) -> None:
    server = accident.empty_server()
    before = settings(server) | {"event_scheduler": "OFF"}
    size = accident.restore(server, accident.drop, dry_run=True).dump.size
    stop = interrupt_at("Loading", size - 300_000)
    assert reason(accident.restore, server, accident.drop, on_progress=stop) is Reason.INTERRUPTED
    assert (settings(server), executed_gtids(server)) == (before, "")
    assert reason(accident.restore, server, accident.drop, backup="none") is Reason.BACKUP
    if server.flavor is Flavor.MARIADB or server.binaries.release.is_mysql_5:  # the dump drops and creates these
        tables = "mysql.event, mysql.proc, mysql.gtid_slave_pos, mysql.procs_priv"
        server.sql("SET sql_log_bin = 0", f"DROP TABLE IF EXISTS {tables}")
    with closing(server.connect()) as leftover:  # the client of a killed run
        leftover.query("DO GET_LOCK('kingbus_load', 5)")
        accident.restore(server, accident.drop)
        with pytest.raises(pymysql.err.OperationalError):
            leftover.query("DO 1")
    assert contents(server) == accident.before


@pytest.mark.long(but="mariadb-10.11")
def test_events_get_their_status_again_after_a_late_interruption(accident: Accident) -> None:
    server = accident.loaded_server()
    with mock.patch.object(
        restore_into, "record_skipped", side_effect=OperationError("interrupted", Reason.INTERRUPTED)
    ):
        assert reason(accident.restore, server, accident.drop) is Reason.INTERRUPTED
    accident.restore(server, accident.drop)
    assert contents(server) == accident.before


@pytest.mark.parametrize("number", [signal.SIGKILL, pytest.param(signal.SIGINT, marks=pytest.mark.long)])
def test_killed_replay_continues(accident: Accident, number: signal.Signals) -> None:
    server = accident.loaded_server()
    before = settings(server) | {"event_scheduler": "OFF"}
    with closing(server.connect()) as holder:
        holder.query("LOCK TABLES shop.log READ")
        with subprocess.Popen(
            accident.command(server, "--skip-gtid", accident.drop), env=accident.environment
        ) as first:
            try:
                wait_until(lambda: is_blocked(server), 90, "the replay to wait for the table")
                assert server.sql("SELECT 1 FROM information_schema.events WHERE status = 'ENABLED'") == []
                with closing(DbaSession(Login("root"), Address("127.0.0.1", server.port), job=Job.FILL)) as second:
                    assert reason(second.lock, 0) is Reason.BUSY
            finally:
                first.send_signal(number)
                holder.query("UNLOCK TABLES")
    wait_until(lambda: server.value(f"SELECT IS_FREE_LOCK('{PROVISION_LOCK}')") == 1, 60, "the lock to be freed")
    accident.restore(server, skip=[accident.drop])
    assert table_sums(server) == accident.before[0] | accident.after[0]
    assert (contents(server)[2:], settings(server), channels(server)) == (accident.after[2:], before, [])


def is_blocked(server: Server) -> bool:
    return any("metadata lock" in text(row["State"]) for row in server.table("SHOW PROCESSLIST"))


def applier_probe(server: Server) -> Path:
    """Return the file that MySQL creates and deletes when the restore's applier starts. A kill can leave it behind."""
    channel = "" if server.binaries.release.is_mysql_5 else NAME
    uuid = server.value("SELECT @@server_uuid") if server.flavor is Flavor.MYSQL else ""
    return server.directory / f"SQL_LOAD-{channel}{text(uuid)}"


@pytest.mark.long(but="mysql-8.4")
def test_file_that_keeps_the_applier_from_starting_is_named(accident: Accident) -> None:
    server, skip = accident.loaded_server(), [accident.drop]
    probe = applier_probe(server)
    probe.touch()
    if server.flavor is Flavor.MYSQL:  # MariaDB is not hindered
        with refused(Reason.REPLICATION, naming=[f"{probe.name}'", "File exists", "Delete it"]):
            accident.restore(server, skip=skip)
        probe.unlink()
    accident.restore(server, skip=skip)
    assert (server.sql("SELECT * FROM shop.added"), channels(server)) == ([(2,)], [])


@pytest.mark.long(but="mysql-8.4")
def test_restart_that_may_lose_temporary_tables_starts_over(accident: Accident) -> None:
    server = accident.empty_server()
    probe = applier_probe(server)

    def crash(what: str, *_: object) -> None:
        if what == "Replaying":
            server.kill()
            probe.touch()  # as after a kill at the worst moment, from which `Server.start` must recover

    with pytest.raises(Disconnected):
        accident.restore(server, accident.drop, on_progress=crash)
    server.start()
    assert accident.restore(server, accident.drop, dry_run=True).dump.name == accident.first
    accident.restore(server, accident.drop)
    assert (contents(server), channels(server)) == (accident.before, [])
    assert server.value("SELECT @@server_id") == server.server_id


@pytest.mark.long(but="mariadb-10.11")
def test_replication_error_ends_the_restore_and_keeps_temporary_tables(accident: Accident) -> None:
    server = accident.loaded_server()
    server.sql("SET sql_log_bin = 0", "RENAME TABLE shop.log TO shop.away")
    with refused(Reason.REPLICATION, naming=["'shop.log' doesn't exist", "(error 1146)"]):
        accident.restore(server)
    server.sql("SET sql_log_bin = 0", "RENAME TABLE shop.away TO shop.log")
    accident.restore(server)
    assert (contents(server), channels(server)) == (accident.after, [])


@pytest.mark.long(but="mariadb-10.11")
def test_server_that_cannot_connect_back_is_reported(accident: Accident, monkeypatch: pytest.MonkeyPatch) -> None:
    server, closed = accident.loaded_server(), ReservedPort()
    monkeypatch.setattr(Supervisor, "address", ("127.0.0.1", closed.number))
    with refused(Reason.REPLICATION, naming="--listen"):
        accident.restore(server)
    assert channels(server) == []


def test_servers_in_use_are_refused(accident: Accident) -> None:
    server, source = accident.loaded_server(), accident.source
    assert reason(accident.restore, source) is Reason.IN_USE
    assert reason(accident.restore, server, managed=[Address("localhost", server.port)]) is Reason.IN_USE
    replicate(server, Upstream(source.port))
    word = "SLAVE" if server.flavor is Flavor.MARIADB or server.binaries.release.is_mysql_5 else "REPLICA"
    try:
        assert reason(accident.restore, server) is Reason.IN_USE
        server.sql(f"STOP {word}")
        assert reason(accident.restore, server) is Reason.IN_USE
    finally:
        server.sql(f"STOP {word}", f"RESET {word} ALL")


@pytest.mark.long
def test_time_after_the_end_of_the_archive_is_refused(accident: Accident) -> None:
    server = accident.empty_server()
    done = accident.cli(server, "--until", str(datetime.now()), check=False)
    assert (done.returncode, table_sums(server)) == (1, {})
    assert "leave out --until" in done.stderr
