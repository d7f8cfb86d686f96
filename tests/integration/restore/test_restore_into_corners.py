"""``kingbus restore --into`` with other accounts, XA, a replica's backup, cold copies and MariaDB's domains."""

import shutil
import subprocess
import time
from datetime import UTC, datetime

import pytest
from support.commands import kingbus
from support.jobs.archives import archive_status, last_gtid, verify_archive, wait_archived
from support.jobs.restoring_into import RELEASES, ArchivedSource, reason
from support.testbeds.fixtures import Pool

from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until

DAILY = "ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01'"


def events(server: Server):
    return dict(server.sql("SELECT event_name, status FROM information_schema.events"))


@pytest.mark.long(but="mysql-8.4")
@pytest.mark.parametrize("release", RELEASES)
def test_replica_backup_with_other_accounts_and_a_prepared_transaction(pool: Pool, release: str) -> None:
    history = ArchivedSource(pool, release, {"event-scheduler": "ON"})
    source, server = history.source, pool.server(release)
    source.sql(
        "CREATE DATABASE app",
        "CREATE TABLE app.t (id INT PRIMARY KEY)",
        f"CREATE EVENT app.nightly {DAILY} DO DELETE FROM app.t",
        f"CREATE EVENT app.paused {DAILY} DISABLE DO DELETE FROM app.t",
    )
    replica = pool.server(release)
    replicate(replica, Upstream(source.port))
    wait_caught_up(source, replica)
    history.back_up(replica)
    replica.kill()
    source.sql(
        "CREATE EVENT app.once ON SCHEDULE AT NOW() + INTERVAL 1 SECOND ON COMPLETION PRESERVE "
        "DO INSERT INTO app.t VALUES (1)"
    )
    wait_until(lambda: source.sql("SELECT * FROM app.t") and events(source)["once"] == "DISABLED", 60, "the event")
    prepared = ("XA START 'pay'", "INSERT INTO app.t VALUES (2)", "XA END 'pay'", "XA PREPARE 'pay'")
    source.sql(*prepared)
    history.archive()

    server.sql("CREATE USER dba@'%' IDENTIFIED BY 'n3w #\"s\\\\'", "GRANT ALL ON *.* TO dba@'%' WITH GRANT OPTION")
    history.login.write_text("[client]\nuser=dba\npassword='n3w #\"s\\\\'\nsocket=/nowhere\nport=1\n")
    done = history.cli(server)
    assert (table_sums(server), events(server)) == (table_sums(source), events(source))
    assert server.sql("SELECT user FROM mysql.user WHERE user = 'dba'") == []
    assert server.sql("SELECT * FROM information_schema.user_privileges WHERE grantee LIKE '%dba%'") == []
    if "mysql-8" in release or "mysql-9" in release:
        assert server.sql("SELECT * FROM mysql.global_grants WHERE user = 'dba'") == []
    assert "'pay'" in done.stdout
    assert "`app`.`once`" in done.stdout
    assert "n3w" not in done.stdout + done.stderr
    assert [text(row[-1]) for row in server.sql("XA RECOVER")] == ["pay"]

    refused = history.cli(server, check=False)
    assert refused.returncode == 1
    assert "the source's accounts" in refused.stderr


def test_cold_copy_of_mariadb_with_two_domains(pool: Pool, tmp_path) -> None:
    history = ArchivedSource(pool, "mariadb-10.11")
    source = history.source
    source.sql(
        "CREATE DATABASE app", "CREATE TABLE app.t (id INT PRIMARY KEY, n INT)", "INSERT INTO app.t VALUES (1, 1)"
    )
    early = last_gtid(source)
    source.sql("INSERT INTO app.t VALUES (2, 1)")
    source.stop()
    shutil.copytree(source.data, tmp_path / "copy" / "data")
    source.start()
    changes = ((domain, "UPDATE app.t SET n = 2 * n % 1009 + id") for domain in (0, 7) * 50)
    statements = [part for domain, change in changes for part in (f"SET gtid_domain_id = {domain}", change)]
    source.sql(*statements)
    mistake = text(source.sql("SET gtid_domain_id = 7", "INSERT INTO app.t VALUES (0, 0)", "SELECT @@last_gtid")[0][0])
    source.sql(*(statement.replace("+ id", "+ id WHERE id > 0") for statement in statements))
    history.archive()

    options = {"slave-skip-errors": 1062, "slave-parallel-threads": 4}
    server = pool.add(Server(source.binaries, tmp_path / "copy", server_id=source.server_id, options=options))
    assert reason(history.restore, server) is Reason.IN_USE
    server.sql("SET GLOBAL server_id = 77")
    assert reason(history.restore, server) is Reason.SETTINGS
    server.stop()
    del server.options["slave-skip-errors"]
    server.start().sql("SET GLOBAL server_id = 77", f"SET GLOBAL gtid_slave_pos = '{early}'")
    assert reason(history.restore, server) is Reason.POSITION
    server.sql("SET GLOBAL gtid_slave_pos = ''")
    history.restore(server, skip=[mistake])
    assert server.sql("SELECT * FROM app.t") == source.sql("SELECT * FROM app.t WHERE id > 0")


def test_empty_server_needs_a_backup_and_a_skipped_drop_protects_its_table(pool: Pool, monkeypatch) -> None:
    history = ArchivedSource(pool, "mariadb-10.11", {"binlog-format": "MIXED"})
    source = history.source
    source.sql("CREATE DATABASE app", "CREATE TABLE app.t (id INT)", "INSERT INTO app.t VALUES (1)", "DROP TABLE app.t")
    drop = last_gtid(source)
    source.sql("CREATE TABLE app.t (id INT)")
    history.archive()
    monkeypatch.setenv("TZ", "XYZ-13:45")
    server = pool.server("mariadb-10.11")
    assert reason(history.restore, server, backup="none") is Reason.SETTINGS
    server.stop()
    monkeypatch.undo()
    server.start()
    assert reason(history.restore, server) is Reason.BACKUP
    assert reason(history.restore, server, backup="none", skip=[drop]) is Reason.REPLICATION
    history.restore(server, backup="none", skip=[drop, last_gtid(source)])
    assert server.sql("SELECT * FROM app.t") == [(1,)]


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", ["mariadb-10.11", "mariadb-11.8"])
def test_sequences_row_history_and_a_skipped_two_phase_alter(pool: Pool, release: str) -> None:
    history = ArchivedSource(pool, release, {"binlog-format": "MIXED"})
    source, server = history.source, pool.server(release)
    changes = ("INSERT INTO app.t (n) VALUES (1), (2), (3)", "UPDATE app.t SET n = n + 1")
    source.sql(
        "CREATE DATABASE app",
        "CREATE SEQUENCE app.ids CACHE 2",
        "CREATE TABLE app.t (id INT PRIMARY KEY DEFAULT (NEXT VALUE FOR app.ids), n INT) WITH SYSTEM VERSIONING",
        *changes,
    )
    history.back_up()
    source.sql(*changes, "CREATE TABLE app.kept (id INT, n INT)")
    alter_start = last_gtid(source, 1)
    source.sql("SET binlog_alter_two_phase = ON", "ALTER TABLE app.kept DROP n")
    history.archive()
    assert reason(history.restore, server, skip=[alter_start]) is Reason.SKIP
    history.restore(server, skip=[last_gtid(source)])
    assert server.sql("SELECT n FROM app.kept") == []
    rows = "SELECT id, n, row_start, row_end FROM app.t FOR SYSTEM_TIME ALL ORDER BY id, n"
    assert server.sql(rows) == source.sql(rows)
    assert server.value("SELECT NEXT VALUE FOR app.ids") > 6  # it may be ahead, but must not repeat an id


@pytest.mark.long
def test_mysql_5_7_without_a_server_id_is_refused_unchanged(pool: Pool) -> None:
    history = ArchivedSource(pool, "mysql-5.7")
    history.source.sql("CREATE DATABASE app")
    history.back_up()
    history.archive()
    server = pool.server("mysql-5.7", {"server-id": 0})
    server.sql("SET GLOBAL server_id = 9")
    databases = server.sql("SHOW DATABASES")
    assert reason(history.restore, server) is Reason.SETTINGS
    assert server.sql("SHOW DATABASES") == databases
    server.stop()
    server.options["server-id"] = 9
    history.restore(server.start())
    assert server.sql("SHOW DATABASES LIKE 'app'")


@pytest.mark.long(but="mysql-8.4")
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
def test_time_on_a_quiet_source_is_restored_only_if_the_cluster_confirms_it(pool: Pool, release: str) -> None:
    history = ArchivedSource(pool, release)
    source, node, server = history.source, history.node, pool.server(release)
    source.sql("CREATE DATABASE app", "CREATE TABLE app.t (id INT PRIMARY KEY)")
    history.back_up()
    source.sql("INSERT INTO app.t VALUES (1)")
    history.archive()
    admin = "--admin", f"127.0.0.1:{node.admin_port}"

    def until(at: float):
        return "--until", datetime.fromtimestamp(at, UTC).isoformat()

    def refusal(*options):
        done = history.cli(server, *options, "--dry-run", check=False)
        assert done.returncode == 1
        return " ".join(done.stderr.split())

    wait_archived(node)
    recoverable = until(archive_status(node)["recoverable"])
    assert "--admin would name" in refusal(*recoverable)
    assert history.cli(server, *recoverable, *admin, "--dry-run").returncode == 0

    # This copy of the archive lacks a commit that the cluster has uploaded since.
    shutil.copytree(history.directory / "bucket", history.directory / "copy")
    source.sql("INSERT INTO app.t VALUES (2)")
    second = time.time()
    wait_until(lambda: archive_status(node)["confirmed"] > second, 60, "a heartbeat")
    settings = history.config.read_text()
    history.config.write_text(settings.replace("/bucket", "/copy"))
    assert "has uploaded more" in refusal(*until(second), *admin)
    history.config.write_text(settings)

    kingbus(node, "source", "stop")
    source.sql("INSERT INTO app.t VALUES (3)")
    assert "has not confirmed" in refusal(*until(time.time()), *admin)
    history.cli(server, *until(archive_status(node)["recoverable"] - 0.001), *admin)
    assert server.sql("SELECT id FROM app.t") == source.sql("SELECT id FROM app.t WHERE id < 3")


@pytest.mark.long
def test_time_is_refused_if_the_source_is_a_stopped_replica(pool: Pool) -> None:
    history = ArchivedSource(pool, "mysql-8.4")
    writer, server = pool.server("mysql-8.4"), pool.server("mysql-8.4")
    replicate(history.source, Upstream(writer.port))
    writer.sql("CREATE DATABASE app")
    wait_caught_up(writer, history.source)
    history.source.sql("STOP REPLICA")
    writer.sql("CREATE DATABASE missed")
    target = time.time()
    wait_until(lambda: (archive_status(history.node)["confirmed"] or 0) > target, 60, "a heartbeat")
    options = "--until", datetime.fromtimestamp(target, UTC).isoformat(), "--dry-run"
    done = history.cli(server, *options, "--admin", f"127.0.0.1:{history.node.admin_port}", check=False)
    assert done.returncode == 1
    assert "from another server, and may lag" in " ".join(done.stderr.split())


def test_target_is_awaited_and_a_backup_from_before_an_import_is_refused(pool: Pool) -> None:
    history = ArchivedSource(pool, "mysql-8.4")
    source, server = history.source, pool.server("mysql-8.4")
    source.sql("CREATE DATABASE app", "CREATE TABLE app.t (id INT PRIMARY KEY)")
    history.back_up()
    history.archive()
    history.config.write_text(history.config.read_text().replace("100ms", "60s"))  # how long the command waits
    command = history.command(server, "--until-gtid", last_gtid(source, 1), "--dry-run")
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=history.environment) as waiting:
        assert any("not archived yet" in line for line in waiting.stderr)
        source.sql("INSERT INTO app.t VALUES (1)")
        assert waiting.wait(120) == 0

    imported = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5"
    source.sql("SET sql_log_bin = 0", "INSERT INTO app.t VALUES (2)", f"SET GLOBAL gtid_purged = '+{imported}'")
    source.sql("INSERT INTO app.t VALUES (3)")
    wait_until(lambda: imported in verify_archive(history.node).stdout, 90, "the import to be archived", interval=2)
    assert reason(history.restore, server) is Reason.BACKUP
    assert reason(history.restore, server, backup="none") is Reason.POSITION


@pytest.mark.parametrize(
    ("release", "workers"), [("mysql-8.4", 1), pytest.param("mysql-9.7", 4, marks=pytest.mark.long)]
)
def test_mysql_replays_create_table_select_in_parallel_only_from_a_fixed_release(pool: Pool, release, workers) -> None:
    history = ArchivedSource(pool, release)
    source, server = history.source, pool.server(release)
    source.sql("CREATE DATABASE app")
    for table in (f"app.t{number}" for number in range(20)):
        source.sql(f"CREATE TABLE {table} (id INT PRIMARY KEY) SELECT 1 AS id", f"INSERT INTO {table} VALUES (2)")
    history.archive()
    settings = history.restore(server, backup="none", dry_run=True).preparation.working_settings
    assert settings.get("replica_parallel_workers", "4") == str(workers)
    history.restore(server, backup="none")
    assert table_sums(server) == table_sums(source)


def test_mariadb_replays_in_parallel_only_what_is_known_to_be_rows(pool: Pool) -> None:
    history = ArchivedSource(pool, "mariadb-10.11")
    source, server = history.source, pool.server("mariadb-10.11")
    source.sql(
        "CREATE DATABASE app",
        "CREATE TABLE app.price (cents INT) ENGINE = MyISAM",
        "INSERT INTO app.price VALUES (0)",
        "CREATE TABLE app.line (id INT PRIMARY KEY, cents INT)",
    )
    history.archive()
    history.back_up()

    def is_parallel():
        settings = history.restore(server, dry_run=True).preparation.working_settings
        return int(settings.get("slave_parallel_workers", "0")) > 1

    assert is_parallel()
    lines = (f"INSERT INTO app.line SELECT {number}, cents FROM app.price" for number in range(200))
    sales = (sql for line in lines for sql in ("UPDATE app.price SET cents = cents + 1", line))
    source.sql("SET SESSION binlog_format = STATEMENT", *sales)
    history.archive()
    assert not is_parallel()
    history.restore(server)
    assert table_sums(server) == table_sums(source)
