"""`kingbus backup create` with real servers: a backup matches its GTIDs, or it does not exist."""

import contextlib
import json
import os
import re
import subprocess
import threading
import urllib.request
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner, Result
from support.commands import KINGBUS, kingbus, run
from support.errors import refused
from support.jobs.archives import archive_status, restoring, verify_archive, wait_applied, wait_gtids_archived
from support.object_stores.object_store import ObjectStore
from support.servers.backup_accounts import create_backup_account
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool
from support.tools import mariadb_backup
from support.workloads.long_query import long_query

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli.app import main
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import RELEASES, ensure
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies.dump import Dump
from kingbus_node.util.addresses import Address

ROWS = re.compile(rb"\((\d+),'counted'\)")


class Site:
    """A source, a node that archives it to an object store with encryption, and the DBA's files."""

    def __init__(self, pool: Pool, store: ObjectStore, release: str) -> None:
        self.release, self.directory = release, pool.directory / release
        self.directory.mkdir()
        self.source = pool.server(release)
        self.source.sql(
            "CREATE DATABASE shop",
            "CREATE TABLE shop.counted (id SERIAL, note TEXT)",
            "CREATE TABLE shop.idle (id INT) ENGINE=MyISAM",
            "CREATE TABLE shop.scratch (id SERIAL, data LONGBLOB)",
        )
        create_backup_account(self.source)
        (key := self.directory / "key").write_text("ab" * 32)
        archive = store.settings(url=f"s3://binlogs/backups-{release}", encryption={"key_file": str(key)})
        self.config = self.directory / "kingbus.yaml"
        self.config.write_text(yaml.safe_dump({"archive": archive}))
        self.login = self.directory / "my.cnf"
        self.login.write_text("[client]\nuser=backup\n")
        self.node = pool.node(self.source, {"archive": archive})
        wait_gtids_archived(self.source, self.node)

    def backup(self, *arguments: object) -> Result:
        words = ["backup", *map(str, arguments), "--config", str(self.config)]
        return CliRunner().invoke(main, words, catch_exceptions=False)

    def create(self, *arguments: object, server: Server | None = None) -> Result:
        address = f"127.0.0.1:{(server or self.source).port}"
        return self.backup("create", "--from", address, "--defaults-file", self.login, "-o", "json", *arguments)

    def created(self, *arguments: object, server: Server | None = None) -> dict:
        result = self.create(*arguments, server=server)
        assert result.exit_code == 0, result.output
        return json.loads(result.stdout)

    def wait_listed(self, replica: Server) -> None:
        def ports() -> list[int]:
            return [one["report_port"] for one in self.node.status()["replicas"]]

        wait_until(lambda: replica.port in ports(), 60, "the node to list the replica")

    def chosen(self) -> tuple[int, str]:
        """Take a backup without --from. Return the port of its server, and the messages."""
        admin = f"--admin=127.0.0.1:{self.node.admin_port}"
        result = self.backup("create", admin, "--defaults-file", self.login, "-o", "json")
        assert result.exit_code == 0, result.output
        return Address.parse(json.loads(result.stdout)["server"]).port, result.stderr

    def refusal(self, *arguments: object, server: Server | None = None) -> str:
        before = self.states().keys()
        result = self.create(*arguments, server=server)
        assert (result.exit_code, self.states().keys()) == (1, before), result.output
        return result.stderr

    def states(self) -> dict[str, str]:
        return {item["id"]: item["state"] for item in json.loads(self.backup("list", "-o", "json").stdout)["backups"]}

    def fetch(self, made: dict) -> bytes:
        result = self.backup("fetch", made["id"])
        assert result.exit_code == 0, result.stderr
        return result.stdout_bytes

    def dump(self) -> Dump:
        return Dump(Login("backup"), Address("127.0.0.1", self.source.port))


@pytest.fixture(scope="module")
def sites() -> dict[str, Site]:
    return {}


@pytest.fixture
def site(request, sites, module_pool: Pool, store: ObjectStore, monkeypatch: pytest.MonkeyPatch) -> Site:
    """Return the site of the release in the parameter, by default MariaDB's, with its tools first in PATH."""
    release = getattr(request, "param", SOURCE[Flavor.MARIADB])
    if release not in sites:
        sites[release] = Site(module_pool, store, release)
    monkeypatch.setenv("PATH", str(ensure(release).dump.parent), prepend=os.pathsep)
    return sites[release]


EVERY_RELEASE = pytest.mark.parametrize(
    "site",
    [name if name in SOURCE.values() else pytest.param(name, marks=pytest.mark.long) for name in RELEASES],
    indirect=True,
)


def sequence(gtids: str) -> int:
    return int(gtids.rpartition("-")[2])


@contextlib.contextmanager
def counting(source: Server):
    """Insert one row per transaction from four connections. Yield the last GTID's number less the number of rows."""
    offset, stop = (
        sequence(executed_gtids(source)) - source.value("SELECT COUNT(*) FROM shop.counted"),
        threading.Event(),
    )

    def write() -> None:
        with source.connect() as connection:
            while not stop.wait(0.002):
                connection.query("INSERT INTO shop.counted (note) VALUES ('counted')")

    threads = [threading.Thread(target=write) for _ in range(4)]
    for thread in threads:
        thread.start()
    try:
        yield offset
    finally:
        stop.set()
        for thread in threads:
            thread.join()


@EVERY_RELEASE
def test_dump_under_load_has_exactly_its_gtids(site: Site) -> None:
    with counting(site.source) as offset:
        backups = [site.created() for _ in range(3)]
    assert len({made["gtids_after"] for made in backups}) > 1
    for made in backups:
        assert made["gtids_before"] == made["gtids_after"]
        assert len(ROWS.findall(site.fetch(made))) == sequence(made["gtids_after"]) - offset
    wait_gtids_archived(site.source, site.node)
    assert {site.states()[made["id"]] for made in backups} == {"usable"}


@EVERY_RELEASE
def test_dump_has_programs_and_accounts(site: Site) -> None:
    site.source.sql(
        "CREATE PROCEDURE shop.a_procedure() DO 1",
        "CREATE EVENT shop.an_event ON SCHEDULE EVERY 1 DAY DISABLE DO DO 1",
        "CREATE TRIGGER shop.a_trigger BEFORE INSERT ON shop.scratch FOR EACH ROW SET @a = 1",
        "CREATE USER an_account",
    )
    dump = site.fetch(site.created())
    for expected in (b"a_procedure", b"an_event", b"a_trigger", b"an_account"):
        assert expected in dump


@EVERY_RELEASE
def test_change_outside_the_snapshot_fails_the_dump(site: Site) -> None:
    site.source.sql("CREATE TABLE shop.`odd ``é` (id INT) ENGINE=MyISAM", "CREATE TABLE shop.fresh (id INT)")
    for statement, change in {
        "INSERT INTO shop.`odd ``é` VALUES (1)": "MyISAM table shop.odd `é was written to",
        "ALTER TABLE shop.fresh ADD note INT": "was run: ALTER TABLE shop.fresh. ",
        "DROP TABLE shop.fresh": ("DROP TABLE ", "fresh"),
    }.items():
        with site.dump() as dump:
            chunks = dump.chunks(1 << 30)
            next(chunks)  # all of it, so that reading it cannot fail
            site.source.sql(statement)
            with refused(Reason.COPY, naming=change):
                next(chunks)
    site.source.sql("DROP TABLE shop.`odd ``é`")  # mariadb-backup cannot quote that name
    with site.dump() as dump:
        site.source.sql("CREATE TEMPORARY TABLE shop.mine (id INT)", "INSERT INTO shop.scratch VALUES ()")
        assert b"Dump completed" in b"".join(dump.chunks(1 << 20))


@EVERY_RELEASE
def test_prepared_xa_transaction_is_refused(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kingbus_node.jobs.copies.dump._ATTEMPTS", 2)
    with site.source.connect() as connection:
        for statement in (
            "XA START 0xFF00",
            "INSERT INTO shop.scratch VALUES ()",
            "XA END 0xFF00",
            "XA PREPARE 0xFF00",
        ):
            connection.query(statement)
        try:
            assert "prepared XA transaction" in site.refusal()
        finally:
            connection.query("XA COMMIT 0xFF00")


@EVERY_RELEASE
def test_required_privileges_suffice_and_fewer_are_refused(site: Site, tmp_path: Path, monkeypatch) -> None:
    more = {"mysql-5.7": "REPLICATION CLIENT"}.get(site.release, "REPLICATION CLIENT, XA_RECOVER_ADMIN")
    more = "BINLOG MONITOR, SLAVE MONITOR" if site.source.flavor is Flavor.MARIADB else more
    site.source.sql(
        "CREATE USER dba IDENTIFIED BY 'se#cret'", f"GRANT SELECT, SHOW VIEW, EVENT, RELOAD, {more} ON *.* TO dba"
    )
    (tmp_path / "my.cnf").write_text('[client]\nuser=dba\npassword="se#cret"\n')
    monkeypatch.setattr(site, "login", tmp_path / "my.cnf")
    assert "lacks TRIGGER" in site.refusal()
    site.source.sql("GRANT TRIGGER ON *.* TO dba", "CREATE PROCEDURE shop.of_root() DO 'its body'")
    assert b"its body" in site.fetch(site.created())


@EVERY_RELEASE
def test_dump_needs_no_program_and_logs_nothing(site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    before = executed_gtids(site.source)
    assert site.created()["gtids_after"] == before == executed_gtids(site.source)


@EVERY_RELEASE
def test_long_query_leaves_its_table_usable(site: Site, monkeypatch) -> None:
    monkeypatch.setattr("kingbus_node.jobs.copies.dump._FLUSHABLE_WAIT", 1)
    site.source.sql("INSERT INTO shop.counted (note) VALUES ('counted')")
    with long_query(site.source, "shop.counted"):
        if site.source.flavor is Flavor.MARIADB:
            site.created()
        else:
            assert "`shop`.`counted`" in site.refusal()
        site.source.sql("SET lock_wait_timeout = 2", "INSERT INTO shop.counted (note) VALUES ('counted')")


def test_long_statement_fails_the_start_and_does_not_stall_writes(site: Site, monkeypatch) -> None:
    monkeypatch.setattr("kingbus_node.jobs.copies.dump._LOCK_WAIT", 1)
    with site.source.connect() as connection:
        connection.query("LOCK TABLES shop.scratch WRITE")
        assert "a long statement" in site.refusal()
        site.source.sql("SET lock_wait_timeout = 30", "INSERT INTO shop.counted (note) VALUES ('counted')")


@pytest.mark.parametrize(
    "site", [SOURCE[Flavor.MARIADB], pytest.param(SOURCE[Flavor.MYSQL], marks=pytest.mark.long)], indirect=True
)
def test_replica_is_dumped_at_its_position_unless_it_differs(site: Site, module_pool: Pool) -> None:
    is_mariadb = site.source.flavor is Flavor.MARIADB
    replica = module_pool.server(site.release, {"log-slave-updates": "OFF"})
    (root := site.directory / "root.cnf").write_text("[client]\nuser=root\n")  # the backup account has not arrived yet
    assert "has no GTIDs" in site.refusal("--defaults-file", root, server=replica)
    replicate(replica, Upstream(site.node.port))
    wait_caught_up(site.source, replica)
    with counting(site.source) as offset:
        backups = [site.created(server=replica) for _ in range(3)]
    for made in backups:
        assert len(ROWS.findall(site.fetch(made))) == sequence(made["gtids_after"]) - offset

    def set_filter(databases: str) -> None:
        mysql = f"CHANGE REPLICATION FILTER REPLICATE_IGNORE_DB = ({databases})"
        replica.sql("STOP REPLICA", f"SET GLOBAL replicate_ignore_db = '{databases}'" if is_mariadb else mysql)

    wait_caught_up(site.source, replica)
    set_filter("logs")
    assert "replication filters (Replicate_Ignore_DB)" in site.refusal(server=replica)
    set_filter("")
    replica.sql("CREATE DATABASE errant")
    assert "errant transactions" in site.refusal(server=replica)
    replica.sql("RESET REPLICA ALL")
    site.source.sql("INSERT INTO shop.scratch VALUES ()")
    wait_gtids_archived(site.source, site.node)
    assert "which the archive went on without" in site.refusal(server=replica)
    replica.kill()


@pytest.mark.parametrize(
    "site", [SOURCE[Flavor.MARIADB], pytest.param(SOURCE[Flavor.MYSQL], marks=pytest.mark.long)], indirect=True
)
def test_without_from_a_replica_that_nobody_watches_is_not_chosen(site: Site, module_pool: Pool) -> None:
    replica = module_pool.server(site.release)
    replicate(replica, Upstream(site.node.port))
    wait_caught_up(site.source, replica)
    site.wait_listed(replica)
    port, messages = site.chosen()
    assert port == site.source.port
    assert f"Backing up the source 127.0.0.1:{port}, because no proved replica fits." in messages
    replica.kill()


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("echo data; exit 3", "exited with 3"),
        ("(echo data; exit 4) | cat", "exited with 4"),
        ("false; echo data", "exited with 1"),
        ("echo data; kill -9 $$", "killed by signal 9"),
        ("true", "wrote nothing"),
    ],
)
def test_failed_command_leaves_no_backup(site: Site, command: str, reason: str) -> None:
    assert reason in site.refusal("--command", command)


def test_terminated_run_ends_its_command(site: Site, tmp_path: Path) -> None:
    before, pid = site.states().keys(), tmp_path / "pid"
    command = f"head -c 20M /dev/zero; sleep 600 & echo $! > {pid}.new; mv {pid}.new {pid}; wait"
    login = ["--from", f"127.0.0.1:{site.source.port}", "--defaults-file", site.login]
    with subprocess.Popen([*KINGBUS, "backup", "create", "--config", site.config, *login, "--command", command]) as cli:
        wait_until(pid.exists, 120, "the command to run")
        cli.terminate()
    arguments = Path(f"/proc/{pid.read_text().strip()}/cmdline")

    def has_ended() -> bool:
        with contextlib.suppress(OSError):
            return not arguments.read_bytes()  # a zombie has none
        return True

    wait_until(has_ended, 60, "the command's child to end")
    assert (cli.returncode, site.states().keys()) == (1, before)


def test_status_metrics_and_verify_show_the_backup(site: Site) -> None:
    made = site.created()
    wait_until(lambda: archive_status(site.node)["last_backup_id"] == made["id"], 90, "the node to see the backup")
    assert archive_status(site.node)["last_backup"] == made["started"]
    assert made["id"] in kingbus(site.node, "status").stdout
    with urllib.request.urlopen(f"http://127.0.0.1:{site.node.admin_port}/metrics") as response:
        metric = re.search(rb"\nkingbus_archive_last_backup_timestamp_seconds (.*)", response.read())
    assert float(metric[1]) == pytest.approx(made["started"], abs=0.001)
    wait_gtids_archived(site.source, site.node)
    verified = verify_archive(site.node)
    assert verified.returncode == 0, verified.stdout
    assert f"Backup {made['id']} restores any time from" in verified.stdout


@pytest.mark.long
def test_mariadb_backup_is_stored_fetched_and_rolled_forward(site: Site, pool: Pool) -> None:
    tool, mbstream = mariadb_backup.ensure()
    command = f"{tool} --no-defaults --backup --stream=xbstream --host=127.0.0.1 --port={site.source.port} --user=root"
    with counting(site.source):
        made = site.created("--command", f"{command} --target-dir={pool.directory}")
    wait_gtids_archived(site.source, site.node)
    assert (made["kind"], site.states()[made["id"]]) == ("command", "usable")
    server = Server(site.source.binaries, pool.directory / "restored", server_id=77)
    server.data.mkdir(parents=True)
    assert site.backup("fetch", made["id"], "--file", pool.directory / "stream").exit_code == 0
    run("sh", "-c", f"{mbstream} -x -C {server.data} < {pool.directory}/stream")
    run("sh", "-c", f"{tool} --no-defaults --prepare --target-dir={server.data}")
    position = next(server.data.glob("*_binlog_info")).read_text().split()[2]
    assert sequence(made["gtids_before"]) < sequence(position) <= sequence(made["gtids_after"])
    pool.add(server).sql(f"SET GLOBAL gtid_slave_pos = '{position}'")
    with restoring(site.node, pool.directory / "restore.log") as port:
        replicate(server, Upstream(port))
        wait_applied(server, executed_gtids(site.source))
    assert table_sums(server) == table_sums(site.source)
