"""Backups and replicas of a managed service's server, which is imitated on a stock one. Its administrator may not take
the global read lock, yet the copies are exact, and the applications get no error.
"""

import json
import os
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from unittest import mock

import pytest
from click.testing import CliRunner, Result
from support.errors import refused
from support.jobs.adding_replicas import Shop, address, reason_of
from support.jobs.archives import wait_archived
from support.servers import providers, semi_sync
from support.servers.providers import ADMIN_PASSWORD, ADMIN_USER, AZURE, HEARTBEAT, OLD_RDS, RDS
from support.testbeds.chain import NO_GTIDS
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli import main
from kingbus_node.dbserver import busy_tables
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies import dump
from kingbus_node.util.addresses import Address

SITES = {
    "rds": ("mysql-8.4", RDS, {}),
    "rds-without-gtids": ("mysql-8.4", RDS, NO_GTIDS),
    "rds-mariadb": ("mariadb-10.11", OLD_RDS, {}),
    "azure": ("mysql-8.4", AZURE, {}),
    "rds-5.7": ("mysql-5.7", OLD_RDS, {}),
    "rds-mariadb-11.8": ("mariadb-11.8", OLD_RDS, {}),
}
LONG = ("rds-5.7", "rds-mariadb-11.8")
ADMIN = Login(ADMIN_USER, ADMIN_PASSWORD.encode())
UNLOGGED = "SET sql_log_bin = 0"
VISIT = "INSERT INTO shop.visits VALUES (1)"  # it has no key, so a repeated or lost transaction shows
SALE = "INSERT INTO shop.sales VALUES (1)"
HOUSEKEEPING = (
    "UPDATE mysql.__state__ SET n = n + 1",
    "UPDATE mysql.rds_history SET n = n + 1",
    "UPDATE mysql.rds_secret SET n = n + 1",
)


class Site(Shop):
    """A service with a provider's table of each kind: an ordinary one, one outside InnoDB, and one that is refused."""

    def __init__(self, pool: Pool, name: str) -> None:
        release, self.service, options = SITES[name]
        self.plain = {"tls-version": ""} if release.startswith("mysql-8") else {"skip-ssl": None}
        self.options = self.service.options | options
        super().__init__(pool, release, options=self.plain | self.options)
        providers.imitate(self.source, self.service)
        self.source.sql("CREATE TABLE shop.visits (n INT)", "CREATE TABLE shop.sales (n INT)")
        for table, engine in (("__state__", "InnoDB"), ("rds_history", "MyISAM"), ("rds_secret", "InnoDB")):
            create = f"CREATE TABLE mysql.{table} (id INT PRIMARY KEY, n INT) ENGINE = {engine}"
            self.source.sql(UNLOGGED, create, f"INSERT INTO mysql.{table} VALUES (1, 0)")
        self.source.sql(UNLOGGED, "CREATE USER rdsproxyadmin")
        self.endpoint = self.endpoint_of(self.source)
        self.admin = providers.admin_option_file(self.directory)

    def endpoint_of(self, server: Server) -> providers.Endpoint:
        refusals = "|".join(filter(None, [self.service.refuses, r"SELECT [^;]*mysql\.`rds_secret`.*"]))
        endpoint = self.pool.add_proxy(providers.Endpoint(server.port, refusals, self.service.variables))
        if not self.is_mysql:
            endpoint.variables_table = "information_schema.GLOBAL_VARIABLES"
        return endpoint

    def run(self, *arguments: object) -> Result:
        with mock.patch.dict(os.environ, PATH=self.environment["PATH"]):
            return CliRunner().invoke(main, list(map(str, arguments)), standalone_mode=False)

    def succeed(self, *arguments: object) -> Result:
        result = self.run(*arguments)
        if result.exception is not None or result.return_value:
            raise AssertionError(result.output) from result.exception
        return result

    def archive(self) -> None:
        def has_all() -> bool:
            last = self.node.request("GET", "/v1/binlogs")[1][-1]
            file, size, *_ = self.source.sql("SHOW BINARY LOGS")[-1]
            return (last["source_name"] or last["name"], last["size"]) == (text(file), size)

        wait_until(has_all, 90, "the node to have all")
        wait_archived(self.node)

    def dump(self, login: Login = ADMIN) -> dump.Dump:
        return dump.Dump(login, Address("127.0.0.1", self.endpoint.port), by_position="gtid-mode" in self.options)

    def new_server(self, pool: Pool, server_id: int) -> Server:
        """Start a stock server whose administrator has the name and password of the service's, and all privileges."""
        server = pool.server(self.release, self.plain | self.options | {"server-id": server_id})
        create = f"CREATE USER {ADMIN_USER} IDENTIFIED BY '{ADMIN_PASSWORD}'"
        server.sql(UNLOGGED, create, f"GRANT ALL ON *.* TO {ADMIN_USER} WITH GRANT OPTION")
        return server

    def seed(self, server: Server, donor: providers.Endpoint) -> str:
        options = ["--from", donor.address, "--defaults-file", self.admin]
        return self.succeed(*self.arguments(server), *options).output


@pytest.fixture(scope="module")
def site(request: pytest.FixtureRequest, module_pool: Pool) -> Iterator[Site]:
    yield Site(module_pool, request.param)
    module_pool.close()


def on(*names: str, long: Sequence[str] = LONG):
    cases = [pytest.param(name, marks=[pytest.mark.long] * (name in long)) for name in names]
    return pytest.mark.parametrize("site", cases, indirect=True)


@contextmanager
def writing(server: Server, *clients: Sequence[str], pause: float = 0.002) -> Iterator[list[float]]:
    """Repeat each client's statements, and fail at any error. Yield a list that gets the seconds of each pass."""
    is_over, passes = threading.Event(), list[float]()

    def write(statements: Sequence[str]) -> None:
        with closing(server.connect()) as connection:
            while not is_over.wait(pause):
                began = time.monotonic()
                for statement in statements:
                    connection.query(statement)
                passes.append(time.monotonic() - began)

    with ThreadPoolExecutor(len(clients)) as threads:
        running = [threads.submit(write, statements) for statements in clients]
        try:
            wait_until(lambda: len(passes) > 2 * len(clients), 60, "the clients to write")
            yield passes
        finally:
            is_over.set()
    for client in running:
        client.result()


def busy(site: Site, server: Server | None = None):
    """Write as applications do whose transactions would deadlock with a lock on both tables, and as the provider."""
    forward = ("BEGIN", "SELECT 1 FROM shop.sales LIMIT 1", VISIT, SALE, "COMMIT")
    backward = ("BEGIN", SALE, VISIT, "COMMIT")
    heartbeat = (*(HEARTBEAT if site.service.tables else ()), "SET binlog_format = ROW", *HOUSEKEEPING)
    return writing(server or site.source, forward, backward, forward, backward, (*heartbeat, "DO SLEEP(0.02)"))


@on(*SITES)
@pytest.mark.long(but="rds")
def test_backup_under_writes_restores_into_a_stock_server(site: Site, pool: Pool) -> None:
    create = ["backup", "create", "--from", site.endpoint.address, "--config", site.config, "-o", "json"]
    with busy(site) as passes:
        made = site.succeed(*create, "--defaults-file", site.admin)
    assert max(passes) < 10
    assert "table mysql.rds_secret" in made.stderr
    site.source.sql(VISIT, *HOUSEKEEPING)
    site.archive()

    server = site.new_server(pool, 71)
    restore = ["restore", "--config", site.config, "--backup", json.loads(made.stdout)["id"]]
    output = site.succeed(*restore, "--into", address(server), "--defaults-file", site.admin).output
    assert "all are equal" in output
    assert "table mysql.rds_secret" in output
    assert table_sums(server) == table_sums(site.source)
    for table in ("__state__", *(["rds_heartbeat2"] if site.service.tables else [])):
        assert server.sql(f"SELECT * FROM mysql.{table}") == site.source.sql(f"SELECT * FROM mysql.{table}")
    with closing(server.connect(user=ADMIN_USER, password=ADMIN_PASSWORD)) as connection:
        connection.query("SET GLOBAL read_only = ON")  # the service's own administrator may not


@on("rds", "rds-without-gtids", "rds-mariadb", "rds-5.7", long=[*LONG, "rds-mariadb"])
@pytest.mark.long
def test_replica_under_writes_is_equal_and_is_a_donor_when_stopped(site: Site, pool: Pool) -> None:
    server = site.new_server(pool, 72)
    with busy(site):
        output = site.seed(server, site.endpoint)
    assert r"replicate_wild_ignore_table = mysql.rds\_history and" in output
    assert output.count("The copy leaves out") == 1
    site.source.sql(VISIT, *HOUSEKEEPING, *HEARTBEAT)
    wait_caught_up(site.source, server)
    assert table_sums(server) == table_sums(site.source)

    site.source.sql(UNLOGGED, "ALTER USER rdsproxyadmin IDENTIFIED BY 'rotated'")
    verify = ["replicas", "verify", address(server), "--against", site.endpoint.address, "--defaults-file", site.admin]
    verified = site.succeed(*verify, "--admin", f"127.0.0.1:{site.node.admin_port}", "-o", "json")
    assert json.loads(verified.stdout)["result"] == "equal"
    assert "Compared only" not in verified.output
    if "gtid-mode" in site.options:
        return

    server.sql("STOP SLAVE" if site.release == "mysql-5.7" else "STOP REPLICA")
    site.source.sql(VISIT, *HOUSEKEEPING)
    second = site.new_server(pool, 73)
    with mock.patch.object(dump, "_ROUNDS", [(0, 0.0)]):
        site.succeed(
            *site.arguments(second),
            *("--from", site.endpoint_of(server).address, "--method", "dump", "--defaults-file", site.admin),
        )
    wait_caught_up(site.source, second)
    assert table_sums(second) == table_sums(site.source)


@on("rds", "rds-mariadb")
@pytest.mark.long(but="rds")
def test_dump_starts_although_transactions_on_a_table_always_overlap(site: Site) -> None:
    slow = ("BEGIN", VISIT, "DO SLEEP(0.01 + RAND() / 50)", "COMMIT")
    before = site.source.value("SELECT COUNT(*) FROM shop.visits")
    first = int(str(site.source.value(f"SELECT @@gtid_{'executed' if site.is_mysql else 'binlog_pos'}")).split("-")[-1])
    with writing(site.source, *[slow] * 16, pause=0), site.dump() as taken:
        assert b"Dump completed" in b"".join(taken.chunks(1 << 20))
    assert taken.fingerprints.row_counts()["shop", "visits"] - before == int(str(taken.gtids).split("-")[-1]) - first


@on("rds", "rds-mariadb", "rds-5.7")
@pytest.mark.long(but="rds")
def test_dump_of_a_busy_table_with_a_foreign_key_rolls_back_no_transaction(site: Site) -> None:
    site.source.sql(
        "CREATE TABLE shop.buyer (id INT PRIMARY KEY)",
        "CREATE TABLE shop.bill (id SERIAL PRIMARY KEY, buyer INT, FOREIGN KEY (buyer) REFERENCES buyer (id))",
        "INSERT INTO shop.buyer VALUES (1)",
    )
    # A transaction that reads before it writes would deadlock with a request for a write lock.
    pause, write = "DO SLEEP(0.01 + RAND() / 50)", "INSERT INTO shop.bill (buyer) VALUES (1)"
    slow = ("BEGIN", "SELECT 1 FROM shop.bill LIMIT 1", "DO SLEEP(0.003)", write, pause, "COMMIT")
    delay = "binlog_group_commit_sync_delay" if site.is_mysql else "binlog_commit_wait_usec"
    site.source.sql(f"SET GLOBAL {delay} = 5000")  # so on MySQL, some commit is always under way
    try:
        with writing(site.source, *[slow] * 16, pause=0):
            with mock.patch.object(busy_tables.BusyTables, "_hold_rows"), site.dump() as flushed:
                assert flushed.gtids
            if site.release == "mysql-8.4":  # an account without RELOAD has only the row locks
                rights = "SELECT, SHOW VIEW, TRIGGER, EVENT, LOCK TABLES, PROCESS, REPLICATION CLIENT, XA_RECOVER_ADMIN"
                site.source.sql(UNLOGGED, "CREATE USER locker", f"GRANT {rights} ON *.* TO locker")
                with site.dump(Login("locker")) as locked:
                    assert locked.gtids.covers(flushed.gtids)
    finally:
        site.source.sql(f"SET GLOBAL {delay} = DEFAULT", "DROP TABLE shop.bill, shop.buyer")


@on("rds", "rds-5.7")
@pytest.mark.long
def test_write_locks_are_the_last_resort_for_updates_that_row_locks_miss(site: Site, monkeypatch) -> None:
    take = dump.Dump._take_snapshots

    def without_luck(self: dump.Dump, connection, **options):
        """Ignore the chance pauses that a loaded machine causes before the last resort."""
        connection.query("DO 0")  # as a real attempt does, keep the connection from reaching its wait_timeout
        return take(self, connection, **options) if self._write_locks else dump._Obstacle.BUSY

    monkeypatch.setattr(dump.Dump, "_take_snapshots", without_luck)
    monkeypatch.setattr(busy_tables, "_LOCKED_ROWS", 1)  # so these tables count as large
    tables, rows = ("shop.stock", "shop.balance", "shop.score"), ", ".join(f"({row}, 0)" for row in range(20))
    for table in tables:  # several, because a flush request pauses only one
        site.source.sql(f"CREATE TABLE {table} (id INT PRIMARY KEY, n INT)", f"INSERT INTO {table} VALUES {rows}")
    updates = [f"UPDATE {table} SET n = n + 1 WHERE id = {row}" for table in tables for row in range(16)]
    clients = [("BEGIN", update, "DO SLEEP(0.01 + RAND() / 20)", "COMMIT") for update in updates]
    site.source.sql("SET GLOBAL binlog_group_commit_sync_delay = 5000")  # so some commit is always under way
    try:
        with writing(site.source, *clients, pause=0), site.dump() as taken:
            assert "LOCK TABLES ... WRITE" in taken.warnings[-1]
            assert b"Dump completed" in b"".join(taken.chunks(1 << 20))
    finally:
        site.source.sql("SET GLOBAL binlog_group_commit_sync_delay = DEFAULT", f"DROP TABLE {', '.join(tables)}")


@on("rds")
def test_lock_request_that_gets_no_answer_is_killed(site: Site, monkeypatch) -> None:
    endless = "DO BENCHMARK(1000000000000, SHA1('lock'))"  # a disconnect alone does not end it
    running = "SELECT 1 FROM information_schema.PROCESSLIST WHERE INFO LIKE 'DO BENCHMARK%'"
    monkeypatch.setattr(busy_tables, "table_lock", lambda *_: endless)

    def connect():
        return ADMIN.connect(Address("127.0.0.1", site.source.port))

    with closing(connect()) as server, busy_tables.BusyTables(server, connect).hold(1):
        wait_until(lambda: site.source.sql(running), 30, "the request")
    wait_until(lambda: not site.source.sql(running), 30, "the request to end")


@pytest.mark.parametrize("name", ["rds", "rds-without-gtids", "rds-mariadb"])
def test_commit_that_is_logged_but_not_visible_keeps_the_dump_from_starting(name: str, pool: Pool, monkeypatch) -> None:
    monkeypatch.setattr(dump, "_ROUNDS", [(0, 0.0)])
    release, service, options = SITES[name]
    flavor = Flavor(release.partition("-")[0])
    source, endpoint = providers.start_service(pool, release, service, semi_sync.OPTIONS[flavor] | options)
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.visits (n INT)")
    taken = dump.Dump(ADMIN, Address("127.0.0.1", endpoint.port), by_position=bool(options))
    switch = f"SET GLOBAL rpl_semi_sync_{'source' if flavor is Flavor.MYSQL else 'master'}_enabled = "
    semi_sync.wait_without_replicas(source)
    source.sql(f"{switch}OFF", f"{switch}ON")
    with ThreadPoolExecutor(1) as thread:
        commit = thread.submit(source.sql, VISIT)  # it is in the binlog, and waits for a replica
        try:
            wait_until(lambda: semi_sync.variable(source, "wait_sessions") == "1" or commit.done(), 60, "the commit")
            with refused(Reason.COPY, naming="kept committing"), taken:
                pass
        finally:
            source.kill()


@on("rds", "rds-mariadb")
def test_running_ddl_and_prepared_xa_keep_the_dump_from_starting(site: Site, monkeypatch) -> None:
    monkeypatch.setattr(dump, "_ROUNDS", [(0, 0.0), (4, 0.0)])
    source = site.source
    with ThreadPoolExecutor(1) as thread, closing(source.connect()) as reader:
        for statement in ("BEGIN", "SELECT 1 FROM shop.sales LIMIT 1"):
            reader.query(statement)
        altering = thread.submit(source.sql, "/* a tool */ ALTER TABLE shop.sales COMMENT 'new'")
        wait_until(lambda: "metadata lock" in str(source.sql("SHOW PROCESSLIST")), 60, "the DDL to wait")
        with refused(Reason.COPY, naming="DDL on"), site.dump():
            pass
    altering.result()
    with closing(source.connect()) as connection:
        for statement in ("XA START 'x'", VISIT, "XA END 'x'", "XA PREPARE 'x'"):
            connection.query(statement)
        with refused(Reason.COPY, naming="XA RECOVER"), site.dump():
            pass
        connection.query("XA COMMIT 'x'")


@on("azure")
def test_account_without_reload_is_enough_but_not_one_that_misses_a_database(site: Site) -> None:
    rights = "SELECT, SHOW VIEW, TRIGGER, EVENT, LOCK TABLES, REPLICATION CLIENT, XA_RECOVER_ADMIN"
    site.source.sql(UNLOGGED, "CREATE USER reader", f"GRANT {rights} ON *.* TO reader")
    with refused(Reason.PRIVILEGES, naming="lacks PROCESS"):
        site.dump(Login("reader"))
    site.source.sql(UNLOGGED, "GRANT PROCESS ON *.* TO reader")
    with busy(site), site.dump(Login("reader")) as taken:
        assert b"Dump completed" in b"".join(taken.chunks(1 << 20))
    site.source.sql(UNLOGGED, "REVOKE SELECT ON shop.* FROM reader")
    with refused(Reason.PRIVILEGES, naming="lacks SELECT"):
        site.dump(Login("reader"))


@on("rds", "azure", "rds-mariadb")
def test_service_is_never_filled(site: Site) -> None:
    def state():
        return site.source.sql("SHOW DATABASES"), site.source.sql("SHOW GLOBAL VARIABLES")

    site.succeed(
        "backup", "create", "--from", site.endpoint.address, "--config", site.config, "--defaults-file", site.admin
    )
    site.archive()
    into, before = ["--into", site.endpoint.address, "--config", site.config], state()
    for command in (["restore", *into], ["backup", "verify", *into], site.arguments(site.endpoint, *site.dumping())):
        result = site.run(*command, "--defaults-file", site.admin)
        assert reason_of(result) is Reason.PRIVILEGES
        assert f"{site.endpoint.address} is run by A" in str(result.exception)
    assert state() == before
