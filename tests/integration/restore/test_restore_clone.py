"""``kingbus restore --into`` from clone backups, on servers that something other than mysqld's supervisor restarts."""

import itertools
import json
from contextlib import contextmanager, suppress
from dataclasses import replace
from unittest import mock

import pytest
from support.commands import KINGBUS, run
from support.errors import refused
from support.jobs.adding_replicas import Shop, address, contents, supervised
from support.jobs.archives import last_gtid
from support.jobs.restoring_into import channels, reason
from support.testbeds.fixtures import Pool

from kingbus_node.archive.backups import BackupStore
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.jobs.copies import clone
from kingbus_node.jobs.recovery.restore import into

OTHERS = [pytest.param(name, marks=pytest.mark.long) for name in ("mysql-8.0", "mysql-9.7")]
every_release = pytest.mark.parametrize("shop", ["mysql-8.4", *OTHERS], indirect=True)
one_release = pytest.mark.parametrize("shop", ["mysql-8.4"], indirect=True)


class Killed(BaseException):
    pass


class ClonedShop(Shop):
    """A dump, a clone, and a mistake after both. The clone has a channel, and an event that runs once."""

    def __init__(self, pool: Pool, release: str) -> None:
        super().__init__(pool, release, options={"plugin-load-add": "mysql_clone.so", "event-scheduler": "OFF"})
        self.dump = self.back_up()
        self.source.sql("CALL shop.buy()")
        self.between = last_gtid(self.source)
        self.source.sql(
            "CREATE EVENT shop.once ON SCHEDULE AT NOW() + INTERVAL 3 DAY DO CALL shop.buy()",
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_USER = 'nobody', "
            f"SOURCE_PORT = {self.source.port} FOR CHANNEL 'old'",
        )
        command = ["backup", "create", "--method", "clone", "--from", address(self.source), "-o", "json"]
        done = run(*KINGBUS, *command, "--config", self.config, "--defaults-file", self.login)
        self.clone = json.loads(done.stdout)["id"]
        self.source.sql("RESET REPLICA ALL", "CALL shop.buy()")
        self.before_mistake = contents(self.source)
        self.source.sql("DELETE FROM shop.orders")
        self.mistake = last_gtid(self.source)
        self.archive()


@pytest.fixture(scope="module")
def shop(request: pytest.FixtureRequest, module_pool: Pool) -> ClonedShop:
    return ClonedShop(module_pool, request.param)


@pytest.fixture
def server(shop: ClonedShop, pool: Pool):
    server = pool.server(shop.release, {"server-id": 71, "event-scheduler": "ON", "skip-replica-start": "OFF"})
    server.sql("SET PERSIST_ONLY report_user = 'own'")
    with supervised(server):
        yield server


def assert_settled(server: Server) -> None:
    assert dict(server.sql("SELECT * FROM performance_schema.persisted_variables")) == {"report_user": "own"}
    assert tuple(server.sql("SELECT @@read_only, @@server_id, @@net_read_timeout")[0]) == (0, 71, 30)
    assert not channels(server)


@contextmanager
def killed_after(module, name: str):
    real = getattr(module, name)

    def call_and_die(*arguments):
        real(*arguments)
        raise Killed

    with mock.patch.object(module, name, call_and_die), pytest.raises(Killed):
        yield


@every_release
def test_clone_restores_the_whole_server_without_a_client_program(shop: ClonedShop, server: Server) -> None:
    options = ("--table", "shop.orders", "--backup", shop.clone, "--skip-gtid", shop.mistake, "-o", "json")
    server.sql("SET sql_log_bin = 0", "CREATE USER probe@localhost IDENTIFIED BY 'own'")
    done = run(*shop.command(server, *options), env=shop.environment | {"PATH": ""})
    result = json.loads(done.stdout)
    assert (result["backup"], result["tables"]) == (shop.clone, None)
    assert done.stderr.index("the whole server is restored") < done.stderr.index("Clone backup")
    assert any("not by its rows" in note for note in result["notes"])
    server.sql("SET sql_log_bin = 0", "DROP USER probe@localhost")
    assert contents(server) == shop.before_mistake
    assert executed_gtids(server) == executed_gtids(shop.source)
    assert server.value("SELECT GROUP_CONCAT(status) FROM information_schema.events") == "ENABLED,ENABLED"
    assert_settled(server)


@one_release
@pytest.mark.long
def test_dump_is_chosen_where_the_clone_does_not_fit(shop: ClonedShop, server: Server) -> None:
    def chosen(*target, **request) -> str:
        return shop.restore(server, *target, dry_run=True, **request).dump.name

    assert chosen() == shop.clone
    assert chosen(shop.between) == chosen(skip=[shop.between]) == chosen(tables=["shop.log"]) == shop.dump
    assert chosen(source_login=replace(Login.read(shop.login), password=b"wrong")) == shop.dump
    with (
        mock.patch.object(DbaSession, "can_persist", new=False),
        refused(Reason.SETTINGS, naming="--event-scheduler=OFF"),
    ):
        chosen(backup=shop.clone)
    with mock.patch.object(clone, "_EVENT_MARGIN", 4 * 86_400):
        assert chosen() == shop.dump
    server.sql("SET GLOBAL character_set_server = latin1")
    assert reason(shop.restore, server, backup=shop.clone) is Reason.SETTINGS
    done = shop.cli(server, "--dry-run")
    assert f"Load backup {shop.dump}" in done.stdout
    assert "differ in character_set_server" in done.stdout + done.stderr


@one_release
def test_damaged_or_killed_clone_is_not_restored_until_a_run_finishes(shop: ClonedShop, server: Server) -> None:
    part = max((shop.directory / "bucket").rglob(f"{shop.clone}.0*"))
    whole = part.read_bytes()
    try:
        part.unlink()
        assert reason(shop.restore, server, backup=shop.clone) is Reason.BACKUP
        part.write_bytes(whole[:-9] + bytes([whole[-9] ^ 1]) + whole[-8:])
        assert reason(shop.restore, server) is Reason.BACKUP
    finally:
        part.write_bytes(whole)
    assert not executed_gtids(server)
    assert_settled(server)
    assert reason(shop.restore, server, backup=shop.dump) is Reason.NOT_EMPTY
    with killed_after(clone, "_prepare"):
        shop.restore(server)
    with killed_after(into, "clone"):
        shop.restore(server)
    assert server.value("SELECT @@super_read_only") == 1
    assert [one["Replica_SQL_Running"] for one in channels(server)] == ["No"]
    assert shop.restore(server, dry_run=True).dump is None
    shop.restore(server)
    assert contents(server) == contents(shop.source)
    assert_settled(server)


@pytest.mark.long
@one_release
def test_clone_outside_its_gtid_bounds_is_an_error_and_is_not_kept(shop: ClonedShop, server: Server) -> None:
    real = BackupStore.get

    def with_older_bounds(store, backup_id):
        older = real(store, shop.dump).gtids_after
        return replace(real(store, backup_id), gtids_before=older, gtids_after=older)

    with mock.patch.object(BackupStore, "get", with_older_bounds):
        assert reason(shop.restore, server) is Reason.POSITION
        assert shop.restore(server, dry_run=True).dump is not None


@pytest.mark.long
@one_release
def test_dump_is_loaded_if_the_server_lacks_the_clone_plugin(shop: ClonedShop, pool: Pool, tmp_path) -> None:
    server = pool.server(shop.release, {"server-id": 72, "plugin-dir": str(tmp_path)})
    done = shop.cli(server, "-o", "json")
    assert json.loads(done.stdout)["backup"] == shop.dump
    assert "A dump is loaded instead" in done.stderr
    assert contents(server) == contents(shop.source)


@pytest.mark.long
@one_release
def test_clone_restores_a_server_that_ignores_persisted_settings(shop: ClonedShop, pool: Pool) -> None:
    options = {"persisted-globals-load": "OFF", "event-scheduler": "OFF", "skip-replica-start": "ON"}
    server = pool.server(shop.release, {"server-id": 73, "gtid-mode": "OFF", **options})
    with supervised(server):
        shop.restore(server, shop.mistake, backup=shop.clone)
    assert contents(server) == shop.before_mistake
    assert not channels(server)


@pytest.mark.long
@one_release
def test_spare_server_keeps_its_own_login_through_clones_and_dumps(shop: ClonedShop, server: Server, tmp_path) -> None:
    server.sql("SET sql_log_bin = 0", "CREATE USER spare IDENTIFIED BY 'own'", "GRANT ALL ON *.* TO spare")
    source_login, own = Login.read(shop.login), tmp_path / "own.cnf"
    own.write_text("[client]\nuser = spare\npassword = own\n")
    with mock.patch.object(shop, "login", own):
        for backup in (shop.clone, shop.clone, shop.dump, shop.clone):
            shop.restore(server, backup=backup, spare=True, source_login=source_login)
            assert executed_gtids(server) == executed_gtids(shop.source)
    assert_settled(server)


@pytest.mark.long
@one_release
def test_restore_of_a_clone_continues_after_a_kill_between_any_statements(shop: ClonedShop, server: Server) -> None:
    real_run = DbaSession.run
    for allowed in itertools.count():
        left = iter(range(allowed))

        def run_or_die(session: DbaSession, *statements: str, left=left, **limits: float) -> None:
            if statements and next(left, None) is None:
                raise Killed
            real_run(session, *statements, **limits)

        with suppress(Killed), mock.patch.object(DbaSession, "run", run_or_die):
            shop.restore(server)
            break
    assert contents(server) == contents(shop.source)
    assert_settled(server)


@pytest.mark.long
def test_newer_dump_is_chosen_only_if_many_binlogs_follow_the_clone_or_it_does_not_fit(pool: Pool) -> None:
    shop, server = ClonedShop(pool, "mysql-8.4"), pool.server("mysql-8.4", {"server-id": 74})
    dump = shop.back_up()
    assert shop.restore(server, dry_run=True).dump.name == shop.clone
    with mock.patch.object(clone, "_EVENT_MARGIN", 4 * 86_400):
        assert shop.restore(server, dry_run=True).dump.name == dump
    rows = ", ".join(["(RANDOM_BYTES(1024))"] * 2000)
    shop.source.sql("CREATE TABLE shop.noise (b BLOB)", f"INSERT INTO shop.noise VALUES {rows}")
    shop.archive()
    shop.source.sql("DROP TABLE shop.noise")
    shop.archive()
    dump = shop.back_up()
    assert shop.restore(server, dry_run=True).dump.name == dump
