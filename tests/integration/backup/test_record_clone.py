"""`kingbus backup create --method clone`, and the donor that plays such a backup to a real recipient."""

import contextlib
import itertools
import json
import signal
import socket
import ssl
import subprocess
import sys
from pathlib import Path

import pymysql
import pytest
import yaml
from click.testing import CliRunner, Result
from support.jobs.archives import wait_gtids_archived
from support.jobs.clone_stages import at_end_of
from support.servers.backup_accounts import create_backup_account
from support.servers.keyring import with_keyring
from support.testbeds.fixtures import Pool
from support.workloads.repeating import repeating

from kingbus_node.archive.backups import Backup, BackupStore
from kingbus_node.archive.bucket import Bucket
from kingbus_node.archive.format import Keys, ObjectError
from kingbus_node.archive.store_errors import OutageError
from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.cli.app import main
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Options, Server
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies.clone_donor import CloneDonor
from kingbus_node.jobs.recovery.backup import clone_recorder
from kingbus_node.jobs.recovery.backup.clone_checks import read_upper_bound
from kingbus_node.util.addresses import Address
from kingbus_node.wire import clone

PLUGIN: Options = {"plugin-load-add": "mysql_clone.so", "performance-schema": "ON"}
NO_SUPERVISOR = 3707


class Site:
    """A source, and a node that archives it to a directory."""

    def __init__(self, pool: Pool, source: Server) -> None:
        self.source, self.bucket = source, pool.directory / "bucket"
        self.bucket.mkdir()
        source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (id SERIAL, data BLOB)")
        create_backup_account(source, clone=True)
        self.archive = {"url": f"file://{self.bucket}", "interval": "100ms"}
        self.config, self.login = pool.directory / "kingbus.yaml", pool.directory / "my.cnf"
        self.config.write_text(yaml.safe_dump({"archive": self.archive}))
        self.node = pool.node(source, {"archive": self.archive})
        wait_gtids_archived(source, self.node)
        self.store = BackupStore(Bucket(ArchiveSettings.model_validate(self.archive)), Keys())

    def run(self, *words: str) -> Result:
        return CliRunner().invoke(main, [*words, f"--config={self.config}"], catch_exceptions=False)

    def create(self, *options: str, login: str = "user=backup") -> Result:
        self.login.write_text(f"[client]\n{login}\n")
        common = ("--method=clone", f"--admin=127.0.0.1:{self.node.admin_port}", f"--defaults-file={self.login}")
        return self.run("backup", "create", *common, "-o", "json", *options)

    def created(self, *options: str, login: str = "user=backup") -> Backup:
        result = self.create(*options, login=login)
        assert result.exit_code == 0, result.output
        return self.store.get(json.loads(result.stdout)["id"])

    def refusal(self, *options: str, login: str = "user=backup") -> str:
        before = self.store.ids(), self.store.stored_parts()
        result = self.create(*options, login=login)
        assert (result.exit_code, (self.store.ids(), self.store.stored_parts())) == (1, before), result.output
        self.wait_clone_ended()
        return result.stderr

    def is_cloning(self) -> bool:
        return bool(self.source.sql("SELECT 1 FROM information_schema.PROCESSLIST WHERE COMMAND = 'clone'"))

    def wait_clone_ended(self) -> None:
        wait_until(lambda: not self.is_cloning(), 30, "the clone to end on the source")
        wait_until(lambda: not list(self.source.data.glob("#ib_archive/log_group*/*")), 30, "its redo log to go")

    def write(self) -> None:
        self.source.sql("INSERT INTO shop.t (data) VALUES (RANDOM_BYTES(1000))")

    def donor(self, backup: Backup) -> CloneDonor:
        return CloneDonor(self.store, backup, None, "127.0.0.1")


@pytest.fixture(scope="module")
def site(module_pool: Pool) -> Site:
    return Site(module_pool, module_pool.server("mysql-8.4", PLUGIN))


def clone_from(donor: CloneDonor, recipient: Server) -> tuple[int, str]:
    """Return the error of the statement, which without a supervisor also ends a finished clone."""
    with pytest.raises(pymysql.MySQLError) as caught:
        recipient.sql(
            f"SET GLOBAL clone_valid_donor_list = '{donor.address}', clone_max_concurrency = 1",
            f"CLONE INSTANCE FROM {donor.user}@'127.0.0.1':{donor.address.port} IDENTIFIED BY '{donor.password}'",
        )
    return caught.value.args


def restore(site: Site, backup: Backup, recipient: Server) -> None:
    with site.donor(backup) as donor:
        code, message = clone_from(donor, recipient)
        assert (code, donor.finished, donor.sent) == (NO_SUPERVISOR, True, backup.bytes), message
    wait_until(lambda: not recipient.running, 90, "the recipient to shut down")
    recipient.start()
    gtids = executed_from_json(backup.flavor, executed_gtids(recipient))
    assert gtids.covers(backup.at_least)
    assert backup.at_most.covers(gtids)


@pytest.mark.long
@pytest.mark.parametrize("release", ["mysql-8.0", "mysql-9.7"])
def test_clone_under_writes_ddl_and_xa_rolls_forward_to_equal_tables(pool: Pool, release: str) -> None:
    site, recipient, numbers = Site(pool, pool.server(release, PLUGIN)), pool.server(release, PLUGIN), itertools.count()
    sql = site.source.sql

    def work() -> None:
        site.write()
        sql(f"CREATE TABLE shop.n{next(numbers)} (id INT PRIMARY KEY)")

    prepare = ("XA START 'x'", "INSERT INTO shop.t () VALUES ()", "XA END 'x'", "XA PREPARE 'x'")
    with (
        repeating(work, 0.05),
        at_end_of(clone.Stage.FILES, lambda: sql("ALTER TABLE shop.t FORCE", *prepare)),
        at_end_of(clone.Stage.REDO, lambda: sql("XA COMMIT 'x'")),  # neither check sees it, and the clone has it
    ):
        backup = site.created()
    restore(site, backup, recipient)
    replicate(recipient, Upstream(site.node.port))
    wait_caught_up(site.source, recipient)
    assert differences(site.source, recipient) == []


def test_clone_is_rate_limited_listed_and_verified_but_not_fetched(site: Site) -> None:
    backup = site.created("--max-rate=50MB")
    assert backup.finished - backup.started > 0.8 * backup.bytes / 50e6
    wait_gtids_archived(site.source, site.node)
    listed = json.loads(site.run("backup", "list", "-o", "json").stdout)["backups"][-1]
    assert (listed["id"], listed["kind"], listed["state"]) == (backup.id, "clone", "usable")
    assert f"Backup {backup.id} restores any time" in site.run("archive", "verify").output
    fetched = site.run("backup", "fetch", backup.id)
    assert (fetched.exit_code, fetched.stdout, "restore --into" in fetched.stderr) == (1, "", True)


def test_damaged_or_missing_part_fails_the_clone_on_both_sides(site: Site, pool: Pool) -> None:
    backup, recipient = site.created(), pool.server("mysql-8.4", PLUGIN)
    parts = sorted(site.bucket.glob(f"backup-parts/{backup.id}.*"))
    for part, problem in ((parts[-1], "is corrupt"), (parts[2], "is incomplete")):
        intact = part.read_bytes()
        part.unlink()
        if problem == "is corrupt":
            part.write_bytes(intact[:-1] + bytes([intact[-1] ^ 1]))
        with site.donor(backup) as donor:
            assert problem in clone_from(donor, recipient)[1]
            with pytest.raises(ObjectError, match=problem):
                donor.check()
        assert (donor.finished, executed_gtids(recipient)) == (False, "")
        part.write_bytes(intact)
    restore(site, backup, recipient)
    assert differences(site.source, recipient) == []


def test_donor_needs_its_password_and_tls_and_idle_clients_block_nobody(site: Site) -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    with site.donor(site.created()) as donor, contextlib.ExitStack() as idle:
        host, port = donor.address.host, donor.address.port
        for _ in range(100):
            idle.enter_context(socket.create_connection((host, port)))
        for password, context, code in (("", tls, 1045), ("wrong", tls, 1045), (donor.password, None, 3159)):
            with pytest.raises(pymysql.MySQLError, match=str(code)):
                pymysql.connect(
                    host=host, port=port, user=donor.user, password=password, ssl=context, ssl_disabled=not context
                )
        assert (donor.logged_in, donor.sent) == (False, 0)
        pymysql.connect(
            host=host, port=port, user=donor.user, password=donor.password, ssl=tls, autocommit=None
        ).close()
        assert donor.logged_in
        donor.check()


@pytest.mark.parametrize(
    ("change", "undo", "named"),
    [
        ("CREATE TABLE shop.m (id INT) ENGINE=MEMORY", "DROP TABLE shop.m", "shop.m (MEMORY)"),
        ("CREATE TABLE mysql.m (id INT) ENGINE=MyISAM", "DROP TABLE mysql.m", "mysql.m (MyISAM)"),
        ("SET GLOBAL clone_block_ddl = ON", "SET GLOBAL clone_block_ddl = OFF", "clone_block_ddl"),
        ("SET GLOBAL clone_buffer_size = 16 << 20", "SET GLOBAL clone_buffer_size = DEFAULT", "clone_buffer_size"),
        ("XA START 'x'; INSERT shop.t () VALUES (); XA END 'x'; XA PREPARE 'x'", "XA COMMIT 'x'", "XA RECOVER"),
    ],
)
def test_refusal_names_its_cause(site: Site, change: str, undo: str, named: str) -> None:
    site.source.sql(*change.split(";"))
    try:
        assert named in site.refusal()
    finally:
        site.source.sql(undo)


def test_myisam_table_that_appears_during_the_clone_is_refused(site: Site) -> None:
    with at_end_of(clone.Stage.FILES, lambda: site.source.sql("CREATE TABLE shop.late (id INT) ENGINE=MyISAM")):
        refusal = site.refusal()
    site.source.sql("DROP TABLE shop.late")
    assert "shop.late (MyISAM)" in refusal


def test_grant_in_the_refusal_is_enough(site: Site) -> None:
    site.source.sql("CREATE USER cloner")
    refusal = site.refusal(login="user=cloner")
    site.source.sql(refusal[refusal.index("GRANT") : refusal.rindex(";")])
    assert site.created(login="user=cloner").parts > 1


def test_absent_store_ends_the_clone_on_the_source(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> bool:
        raise OutageError("no answer")

    monkeypatch.setattr(clone_recorder, "MAX_STALL", 0.5)
    monkeypatch.setattr(Bucket, "create", fail)
    assert "store took no data" in site.refusal()


def test_clone_ends_before_its_redo_log_fills_the_disk(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    def write_until_stopped() -> None:
        assert site.is_cloning()
        monkeypatch.setattr(clone_recorder, "MAX_REDO", 10_000)  # only now: an idle server writes redo too
        with repeating(site.write, 0.01):
            site.wait_clone_ended()

    monkeypatch.setattr(clone_recorder, "REDO_SHARE", 0)
    with at_end_of(clone.Stage.PAGES, write_until_stopped):
        assert "MiB of redo log" in site.refusal()


def test_clone_gives_way_to_an_index_build_and_is_retried(site: Site) -> None:
    site.write()
    pending, before = ["ALTER TABLE shop.t ADD INDEX prefix (data(4))"], site.store.ids()
    with at_end_of(clone.Stage.PAGES, lambda: pending and site.source.sql(pending.pop())):
        result = site.create("--max-blocking-time=1s", "--retries=1", "--retry-delay=1s")
    assert result.exit_code == 0, result.output
    assert "(ALTER TABLE shop.t) for more than 1 s" in result.stderr
    assert site.store.ids() == [*before, json.loads(result.stdout)["id"]]


KILLED_BACKUP = """
import os, signal
from support.jobs.clone_stages import at_end_of, clone
from kingbus_node.cli import main
with at_end_of(clone.Stage.PAGES, lambda: os.kill(os.getpid(), signal.SIGKILL)):
    main()
"""


def test_backup_ends_the_clone_of_a_killed_backup_but_not_of_a_running_one(site: Site) -> None:
    site.login.write_text("[client]\nuser=backup\n")
    command = [sys.executable, "-c", KILLED_BACKUP, "backup", "create", "--method=clone", f"--config={site.config}"]
    command += [f"--from=127.0.0.1:{site.source.port}", f"--defaults-file={site.login}"]
    others = []

    def run_other() -> None:
        others.append(
            subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, timeout=120, check=False)
        )

    run_other()
    assert (others[0].returncode, site.is_cloning()) == (-signal.SIGKILL, True), others[0].stderr
    with at_end_of(clone.Stage.PAGES, run_other):
        site.created()
    assert b"Too many concurrent clone operations" in others[1].stderr
    site.wait_clone_ended()


def test_upper_bound_has_the_gtids_that_are_being_committed(site: Site) -> None:
    one, other = (f"{digit * 8}-1111-1111-1111-111111111111" for digit in "12")
    owned = [f"{one}:5", f"{one}:17", f"{other}:3", f"{other}:tag:4"]
    with contextlib.ExitStack() as stack:
        for gtid in owned:
            cursor = stack.enter_context(site.source.connect()).cursor()
            cursor.execute(f"SET gtid_next = '{gtid}'")
            stack.callback(cursor.execute, "ROLLBACK")
        server = stack.enter_context(contextlib.closing(Login("root").connect(Address("127.0.0.1", site.source.port))))
        expected = executed_from_json(site.source.flavor, ",".join([*owned, executed_gtids(site.source)]))
        assert read_upper_bound(server) == expected


def test_outside_tablespace_and_missing_plugin_are_named_together(site: Site, pool: Pool) -> None:
    (outside := pool.directory / "outside").mkdir()
    server = pool.server("mysql-8.4", {"innodb-directories": str(outside)})
    create_backup_account(server, clone=True)
    server.sql(
        "CREATE DATABASE d",
        f"CREATE TABLE d.far (id INT) DATA DIRECTORY '{outside}'",
        "CREATE TABLESPACE near ADD DATAFILE 'near.ibd'",
    )
    refusal = site.refusal(f"--from=127.0.0.1:{server.port}")
    assert f"source install-plugin 127.0.0.1:{server.port} clone" in refusal
    assert "tablespaces d/far. " in refusal


def test_mariadb_is_refused(site: Site, pool: Pool) -> None:
    assert "MariaDB has no clone plugin" in site.refusal(
        f"--from=127.0.0.1:{pool.server('mariadb-10.11').port}", login="user=root"
    )


def test_encryption_keys_need_tls_and_an_encrypted_archive(pool: Pool) -> None:
    site = Site(pool, with_keyring(pool.new_server("mysql-8.4", PLUGIN)).start())
    with at_end_of(clone.Stage.FILES, lambda: site.source.sql("CREATE TABLE shop.secret (id INT) ENCRYPTION 'Y'")):
        assert "was encrypted during the clone" in site.refusal()
    assert "shop/secret in the clear, so it needs archive.encryption.key_file" in site.refusal()
    (key := pool.directory / "key").write_text("plain\n" + "ab" * 32)
    site.config.write_text(yaml.safe_dump({"archive": {**site.archive, "encryption": {"key_file": str(key)}}}))
    assert "needs a connection with TLS." in site.refusal(login="user=backup\nssl-mode=DISABLED")
    assert site.create().exit_code == 0
