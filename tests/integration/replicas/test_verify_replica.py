"""``kingbus replicas verify`` on real servers under writes."""

import contextlib
import json
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pymysql
import pytest
from click.testing import CliRunner, Result
from support.filters.testbed import FilterTestbed
from support.jobs.adding_replicas import address
from support.random_data.dice import install_named_zone
from support.servers.switching import replica_keyword
from support.testbeds.chain import NO_GTIDS
from support.testbeds.fixtures import LEAN_MYSQL, Pool

from kingbus_node.cli import main
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.fingerprints.tables import Table
from kingbus_node.dbserver.markers import Mark, read_marks
from kingbus_node.dbserver.write_hold import WriteHolder, row_lock, table_lock
from kingbus_node.demo.servers.instance import REPLICATION_USER, Options, Server
from kingbus_node.demo.servers.replication import FilePosition, Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies.logins import Endpoint
from kingbus_node.jobs.copies.marking import set_mark
from kingbus_node.jobs.copies.verify import survey
from kingbus_node.jobs.copies.verify.compare import compare_servers
from kingbus_node.jobs.copies.verify.scope import Scope
from kingbus_node.jobs.copies.verify.servers import Servers
from kingbus_node.jobs.copies.verify.verdict import Outcome
from kingbus_node.util.addresses import Address

RELEASES = ["mysql-8.4", "mariadb-10.11"]
RELEASES += [pytest.param(name, marks=pytest.mark.long) for name in ("mysql-5.7", "mysql-8.0", "mariadb-11.8")]
ROOT = Login("root")
UNLOGGED = "SET sql_log_bin = 0"
_DIGITS = "(" + " UNION ".join(f"SELECT {digit} n" for digit in range(10)) + ")"
SCHEMA = (
    "CREATE DATABASE shop",
    "CREATE TABLE shop.orders (id INT PRIMARY KEY, n INT NOT NULL DEFAULT 0, note VARCHAR(20))",
    f"INSERT INTO shop.orders (id) SELECT 1 + a.n + 10 * b.n + 100 * c.n FROM {_DIGITS} a, {_DIGITS} b, {_DIGITS} c",
    "CREATE TABLE shop.carts (id INT AUTO_INCREMENT PRIMARY KEY)",
    "CREATE TABLE shop.items (id SERIAL, cart INT, FOREIGN KEY (cart) REFERENCES shop.carts (id) ON DELETE CASCADE)",
    "CREATE TABLE shop.keyless (n INT)",
    "CREATE TABLE shop.old (id INT PRIMARY KEY, n INT) ENGINE = MyISAM",
    "INSERT INTO shop.old SELECT id, 0 FROM shop.orders WHERE id <= 50",
    "CREATE VIEW shop.big AS SELECT id FROM shop.orders WHERE n > 9",
    "CREATE PROCEDURE shop.buy() DO 1",
    "CREATE USER app IDENTIFIED BY 'sells'",
)
WRITES = (
    ("UPDATE shop.orders SET n = n + 1 WHERE id = 1",),
    ("UPDATE shop.orders SET n = n + 1 WHERE id = {row}", "INSERT INTO shop.keyless VALUES ({row})"),
    (
        *("INSERT INTO shop.carts VALUES ()", "INSERT INTO shop.items (cart) VALUES (LAST_INSERT_ID())"),
        *("DELETE FROM shop.carts ORDER BY id LIMIT 1", "UPDATE shop.old SET n = n + 1 WHERE id = 1"),
    ),
)
"""The statements that each client repeats."""


def endpoint(server: Server) -> Endpoint:
    return Endpoint(ROOT, Address("127.0.0.1", server.port))


class Shop:
    """A source, a node, and a replica."""

    def __init__(self, pool: Pool, release: str, options: Options | None = None, start: FilePosition | None = None):
        self._pool, self._release, self._options, self._start = pool, release, options, start
        users = {"partner": {"tables": {"include": ["shop.*"], "exclude": ["shop.keyless"]}}}
        testbed = FilterTestbed(pool, release, users, options)
        self.source, self.node = testbed.source, testbed.node
        self.source.sql(*SCHEMA)
        self.replica = self.add_replica(REPLICATION_USER)
        self.login = pool.directory / "my.cnf"
        self.login.write_text("[client]\nuser = root\n")

    def add_replica(self, user: str) -> Server:
        replica = self._pool.server(self._release, self._options)
        replicate(replica, Upstream(self.node.port, user), self._start)
        wait_caught_up(self.source, replica)
        return replica

    def run(self, *options: str, server: Server | None = None) -> Result:
        access = ["--defaults-file", str(self.login), "--admin", f"127.0.0.1:{self.node.admin_port}"]
        arguments = ["replicas", "verify", address(server or self.replica), *access, *options]
        return CliRunner().invoke(main, arguments, catch_exceptions=False)

    def verify(self, *options: str, server: Server | None = None):
        """Return the result as JSON, after checking that the exit code agrees with it."""
        run = self.run("-o", "json", *options, server=server)
        result = json.loads(run.stdout)
        assert run.exit_code == {"equal": 0, "different": 1, "incomplete": 3}[result["result"]]
        return result

    def assert_equal(self, *options: str, server: Server | None = None):
        result = self.verify(*options, server=server)
        assert result["result"] == "equal", json.dumps(result)
        return result

    def differences(self, *options: str, server: Server | None = None):
        """Return the key ranges, or else the problem, of each object that differs."""
        result = self.verify(*options, server=server)
        assert (result["error"], result["uncompared"]) == (None, [])
        return {one["name"]: one["ranges"] or one["problem"] for one in result["differences"]}

    @contextlib.contextmanager
    def changed(self, change: str, undo: str, server: Server | None = None) -> Iterator[None]:
        server = server or self.replica
        wait_caught_up(self.source, server)
        server.sql(UNLOGGED, change)
        try:
            yield
        finally:
            server.sql(UNLOGGED, undo)

    @contextlib.contextmanager
    def writing(self, clients=WRITES) -> Iterator[None]:
        """Write to the source during the block, and assert that no statement fails."""
        is_over, errors = threading.Event(), []

        def write(statements) -> None:
            rows = random.Random(0)
            with closing(self.source.connect()) as connection, connection.cursor() as cursor:
                try:
                    while not is_over.wait(0.02):
                        for statement in statements:
                            cursor.execute(statement.format(row=rows.randint(2, 500)))
                        wait_caught_up(self.source, self.replica)  # on a busy machine, it would never catch up
                except pymysql.Error as error:
                    errors.append(error)

        threads = [threading.Thread(target=write, args=(statements,)) for statements in clients]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            is_over.set()
            for thread in threads:
                thread.join()
        assert errors == []

    @contextlib.contextmanager
    def transaction(self, *statements: str) -> Iterator[None]:
        """Keep a transaction open on the source."""
        with closing(self.source.connect()) as connection, connection.cursor() as cursor:
            for statement in ("BEGIN", *statements):
                cursor.execute(statement)
            yield


@pytest.fixture(scope="module", params=RELEASES)
def shop(request, module_directory):
    with closing(Pool(module_directory("pool"), fork_nodes=True, mysql_options=LEAN_MYSQL)) as pool:
        yield Shop(pool, request.param)


@pytest.fixture
def writes_in_flight(shop, monkeypatch):
    """Return a function after which every pair of snapshots without a lock has the given writes between them."""
    begin = Servers.begin

    def install(*statements: str) -> None:
        def begin_apart(servers: Servers) -> float:
            begin(servers)
            shop.source.sql(*statements)
            wait_caught_up(shop.source, shop.replica)
            servers.actual.snapshot.begin()
            return 0.0

        monkeypatch.setattr(Servers, "begin", begin_apart)

    return install


def counters(server: Server, *names: str):
    return {name: int(value) for name, value in server.sql("SHOW GLOBAL STATUS LIKE 'Com%'") if name in names}


def test_idle_replica_is_equal_without_a_lock_or_a_write(shop):
    def traces():
        names = ("Com_lock_tables", "Com_insert", "Com_replace", "Com_update", "Com_create_table", "Com_create_db")
        return [(counters(server, *names), server.sql("SHOW BINARY LOGS")) for server in (shop.source, shop.replica)]

    wait_caught_up(shop.source, shop.replica)
    before = traces()
    run = shop.run()
    assert run.exit_code == 0, run.output
    assert f"{address(shop.replica)} equals {address(shop.source)}: compared 5 tables" in run.stdout
    assert traces() == before


@pytest.mark.long(but="mariadb-10.11")
def test_equal_replica_is_never_different_under_writes(shop):
    with shop.writing():
        for _ in range(3):
            shop.assert_equal()


@pytest.mark.long(but="mysql-8.4")
def test_write_between_the_snapshots_is_no_difference(shop, writes_in_flight):
    writes_in_flight(*WRITES[0], "INSERT INTO shop.keyless VALUES (1)")
    before = counters(shop.source, "Com_lock_tables")
    shop.assert_equal()
    assert counters(shop.source, "Com_lock_tables") != before


def test_unlogged_changes_are_found_with_their_keys_under_writes(shop):
    orders, old = "UPDATE shop.orders SET note = {} WHERE id = 777", "UPDATE shop.old SET n = {} WHERE id = 30"
    with (
        shop.changed(orders.format("''"), orders.format("NULL")),
        shop.changed(old.format(1), old.format(0)),
        shop.changed("INSERT INTO shop.keyless VALUES (-1)", "DELETE FROM shop.keyless WHERE n = -1"),
        shop.writing(),
    ):
        expected = {"shop.orders": ["id = 777"], "shop.old": ["id > 29 and id <= 30"], "shop.keyless": "rows"}
        assert shop.differences() == expected
        shop.assert_equal("--table", "carts", "--table", "shop.i*")


@pytest.mark.long(but="mysql-8.4")
def test_difference_is_found_in_a_table_that_cannot_be_locked(shop, writes_in_flight):
    writes_in_flight(*WRITES[0])
    with (
        shop.changed("INSERT INTO shop.orders (id) VALUES (5000)", "DELETE FROM shop.orders WHERE id = 5000"),
        shop.transaction("UPDATE shop.orders SET n = 0 WHERE id = 600"),
    ):
        run = shop.run("--table", "orders")
    assert run.exit_code == 1
    assert "table shop.orders has 1,001 rows instead of 1,000, at id = 5000\n" in run.stdout


@pytest.mark.long(but="mariadb-10.11")
def test_keyless_table_that_is_always_being_written_is_equal(shop, writes_in_flight):
    writes_in_flight("INSERT INTO shop.keyless VALUES (RAND() * 1e9)")
    with shop.transaction("INSERT INTO shop.keyless VALUES (0)"):  # so the table cannot be locked
        shop.assert_equal()
        with shop.changed("INSERT INTO shop.keyless VALUES (-1)", "DELETE FROM shop.keyless WHERE n = -1"):
            assert [one["name"] for one in shop.verify("--timeout=1s")["uncompared"]] == ["shop.keyless"]


def test_prepared_xa_transaction_keeps_its_table_from_being_held(shop):
    shop.source.sql("XA START 'x'", "INSERT INTO shop.keyless VALUES (1)", "XA END 'x'", "XA PREPARE 'x'")
    with closing(WriteHolder(lambda: ROOT.connect(endpoint(shop.source).address))) as holder:
        try:
            with holder.hold(table_lock("shop", "keyless")) as hold:
                assert hold is None
        finally:
            shop.source.sql("XA COMMIT 'x'")


@pytest.mark.long(but="mysql-8.4")
def test_row_that_stays_locked_is_not_compared_and_not_different(shop):
    change = "UPDATE shop.orders SET note = {} WHERE id = 800"
    with (
        shop.changed(change.format("'x'"), change.format("NULL")),
        shop.transaction("SELECT * FROM shop.orders WHERE id = 800 FOR UPDATE"),
    ):
        result = shop.verify("--table", "orders", "--timeout", "500ms")
    assert result["result"] == "incomplete"
    assert result["error"] or [one["name"] for one in result["uncompared"]] == ["shop.orders"]


@pytest.mark.parametrize("is_stopped", [False, True], ids=["busy", "stopped"])
@pytest.mark.parametrize(
    "lock", [table_lock("shop", "orders"), row_lock("shop.orders WHERE id = 1")], ids=["table", "row"]
)
@pytest.mark.long(but="mysql-8.4-*")
def test_hold_ends_by_itself(shop, lock, is_stopped, monkeypatch):
    if is_stopped:
        monkeypatch.setattr("kingbus_node.dbserver.write_hold._kill", lambda *_: None)

    def write_during_a_hold() -> bool:
        with holder.hold(lock) as hold:
            if hold is None:  # on a busy machine
                return False
            started = time.monotonic()
            shop.source.sql(*WRITES[0])
            assert time.monotonic() - started < 10  # at most a second on an idle machine
            assert not hold.is_intact()
            return True

    with closing(WriteHolder(lambda: ROOT.connect(endpoint(shop.source).address))) as holder:
        wait_until(write_during_a_hold, 60, "a lock")


@pytest.mark.long(but="mariadb-10.11")
def test_definitions_and_accounts_are_compared(shop):
    with (
        shop.changed("CREATE INDEX by_n ON shop.orders (n)", "DROP INDEX by_n ON shop.orders"),
        shop.changed("RENAME TABLE shop.keyless TO shop.other", "RENAME TABLE shop.other TO shop.keyless"),
        shop.changed("ALTER PROCEDURE shop.buy NO SQL", "ALTER PROCEDURE shop.buy CONTAINS SQL"),
        shop.changed("GRANT SELECT ON shop.* TO app", "REVOKE SELECT ON shop.* FROM app"),
        shop.changed("CREATE USER healthcheck@localhost", "DROP USER healthcheck@localhost"),
    ):
        assert shop.differences() == {
            **dict.fromkeys(["shop.orders", "shop.buy", "'app'@'%'"], "definition"),
            "shop.keyless": "missing",
            "shop.other": "extra",
        }


def test_counter_after_a_rolled_back_insert_is_named_and_no_difference(shop):
    shop.source.sql("BEGIN", "INSERT INTO shop.carts VALUES ()", "ROLLBACK")
    try:
        assert any("shop.carts (" in note for note in shop.assert_equal()["notes"])
    finally:
        shop.source.sql("INSERT INTO shop.carts VALUES ()")


@pytest.mark.long
def test_counter_that_would_repeat_an_id_is_a_difference(pool):
    shop = Shop(pool, "mysql-5.7")  # its UPDATE does not raise the counter
    shop.source.sql(UNLOGGED, "INSERT INTO shop.carts VALUES (9)")
    shop.replica.sql(UNLOGGED, "INSERT INTO shop.carts VALUES (1)", "UPDATE shop.carts SET id = 9")
    assert shop.differences() == {"shop.carts": "counter"}


@pytest.mark.parametrize("shop", ["mariadb-10.11"], indirect=True)
def test_sequence_differs_only_if_it_is_behind(shop):
    shop.source.sql("CREATE SEQUENCE shop.up NOCACHE", "CREATE SEQUENCE shop.down INCREMENT -1 NOCACHE")
    step = "DO NEXTVAL(shop.up), NEXTVAL(shop.down)"
    try:
        with shop.transaction(step), shop.writing([("BEGIN", step, "ROLLBACK")]):
            shop.assert_equal()
        shop.source.sql(UNLOGGED, step)
        assert shop.differences() == {"shop.up": "counter", "shop.down": "counter"}
        shop.replica.sql(UNLOGGED, step, step)
        shop.assert_equal()
    finally:
        shop.source.sql("DROP SEQUENCE shop.up, shop.down")


@pytest.mark.long(but="mysql-8.4")
def test_time_zones_are_compared_by_their_rules(shop):
    tables = [f"mysql.time_zone{end}" for end in ("", "_name", "_transition", "_transition_type")]
    try:
        install_named_zone(shop.source)
        assert shop.differences() == {"mysql.time_zone_name": "time_zones"}
        install_named_zone(shop.replica)
        shop.replica.sql(UNLOGGED, *(f"UPDATE {table} SET Time_zone_id = 7" for table in tables))
        shop.assert_equal()
        shop.replica.sql(UNLOGGED, "UPDATE mysql.time_zone_transition SET Transition_time = Transition_time + 1")
        assert shop.differences() == {"mysql.time_zone_name": "time_zones"}
    finally:
        for server in (shop.source, shop.replica):
            server.sql(UNLOGGED, *(f"DELETE FROM {table}" for table in tables))


@pytest.mark.long(but="mariadb-10.11")
def test_unused_memory_table_that_only_one_server_has_is_a_difference(shop):
    with shop.changed("CREATE TABLE shop.cache (n INT) ENGINE = MEMORY", "DROP TABLE shop.cache"):
        shop.replica.sql("FLUSH LOCAL TABLES")
        assert shop.differences() == {"shop.cache": "extra"}


@pytest.mark.long(but="mysql-8.4")
def test_ddl_on_the_source_is_no_difference(shop):
    shop.source.sql("CREATE DATABASE work")
    shop.source.sql(
        *(f"CREATE TABLE work.{name} (n INT PRIMARY KEY)" for name in "ab"), "INSERT INTO work.a VALUES (1)"
    )
    ddl = (
        *("CREATE TABLE work.new (n INT)", "RENAME TABLE work.a TO work.c, work.b TO work.a, work.c TO work.b"),
        *("CREATE VIEW work.v AS SELECT 1", "DO SLEEP(0.03)", "DROP TABLE work.new", "DROP VIEW work.v"),
    )
    with shop.writing([ddl]):
        results = [shop.verify("--timeout", "2s") for _ in range(2)]
    shop.source.sql("DROP DATABASE work")
    assert [result["differences"] for result in results] == [[], []]


@pytest.mark.long(but="mariadb-10.11")
def test_stopped_replica_is_not_compared(shop):
    keyword = replica_keyword(shop.replica)
    shop.replica.sql(f"STOP {keyword}")
    try:
        shop.source.sql(*WRITES[0])
        result = shop.verify("--timeout", "200ms")
    finally:
        shop.replica.sql(f"START {keyword}")
    assert result["result"] == "incomplete"
    assert "its replication is stopped" in result["error"]


def test_mistakes_are_not_reported_as_equal_or_different(shop):
    assert "matches no table" in shop.verify("--table", "orders", "--table", "ordres")["error"]
    assert "are one server" in shop.verify(server=shop.source)["error"]
    assert shop.run("--table", "a.b.c").exit_code == 2


@pytest.mark.long(but="mariadb-10.11")
def test_filtered_replica_is_compared_in_its_tables_also_against_another_replica(shop):
    partner = shop.add_replica("partner")
    against = ("--against", address(shop.replica))
    change = "UPDATE shop.orders SET note = {} WHERE id = 900"
    try:
        with shop.writing():
            assert shop.assert_equal(server=partner)["tables"] == 4
            shop.assert_equal(*against, server=partner)
            with shop.changed(change.format("'x'"), change.format("NULL")):
                assert shop.differences(*against, server=partner) == {"shop.orders": ["id = 900"]}
    finally:
        partner.kill()


def test_mark_is_removed_only_on_request_and_after_a_full_comparison(shop):
    with closing(DbaSession(*endpoint(shop.replica), job=Job.FILL)) as session:
        set_mark(session, Mark.DIFFERS)
        assert "--clear-mark" in " ".join(shop.assert_equal()["notes"])
        shop.assert_equal("--clear-mark", "--table", "orders")
        assert read_marks(session) == (Mark.DIFFERS,)
        shop.assert_equal("--clear-mark")
        assert read_marks(session) == ()


def test_account_without_lock_tables_finds_a_difference(shop, monkeypatch):
    monkeypatch.setattr(survey, "_SNAPSHOT_LIFETIME", 0.0)
    monitor = Dialect.of(shop.source.value("SELECT VERSION()")).replica_monitor_privilege
    shop.source.sql("CREATE USER reader", f"GRANT SELECT, {monitor} ON *.* TO reader")
    replica, source = (endpoint(server)._replace(login=Login("reader")) for server in (shop.replica, shop.source))
    with shop.changed("DELETE FROM shop.orders WHERE id = 950", "INSERT INTO shop.orders (id) VALUES (950)"):
        before = shop.source.sql("SHOW BINARY LOGS"), shop.replica.sql("SHOW BINARY LOGS")
        verdict = compare_servers(replica, source, Observer(), scope=Scope.of_tables(None))
        assert (shop.source.sql("SHOW BINARY LOGS"), shop.replica.sql("SHOW BINARY LOGS")) == before
    assert verdict.outcome is Outcome.DIFFERENT
    assert [(str(one.name), one.ranges) for one in verdict.differences] == [("shop.orders", ("id = 950",))]


@pytest.mark.long(but="mysql-8.4")
def test_long_read_gives_way_to_a_session_that_waits_for_its_table(shop, monkeypatch):
    is_reading = threading.Event()

    def read_slowly(table, server, keys):
        server.query(f"SELECT COUNT(*) FROM {table.selection(keys)}")
        if int(server.value("SELECT @@port")) == shop.source.port:
            is_reading.set()
        server.query("SELECT SLEEP(60)")

    def lock_table():
        assert is_reading.wait(60)
        shop.source.sql("SET lock_wait_timeout = 30", "LOCK TABLES shop.keyless WRITE")

    monkeypatch.setattr(Table, "read_sum", read_slowly)
    monkeypatch.setattr("kingbus_node.jobs.copies.verify.servers.MAX_BLOCKING_TIME", 0.5)
    with ThreadPoolExecutor(1) as thread:
        waiter = thread.submit(lock_table)
        result = shop.verify("--table", "shop.keyless")
        waiter.result()
    assert result["result"] == "incomplete"
    assert "(LOCK TABLES shop.keyless) on the table `shop`.`keyless`" in result["error"]


def test_writes_that_the_source_lacks_end_the_comparison(shop, monkeypatch):
    """After a failover, the replica gets writes that no lock on the former source holds up."""
    begin = Servers.begin

    def write_and_begin(servers: Servers) -> float:
        shop.replica.sql(
            "SET SESSION gtid_domain_id = 9" if servers.source.session.dialect.is_mariadb else "DO 0", write
        )
        return begin(servers)

    write = "UPDATE shop.orders SET n = n + 1 WHERE id = 990"
    monkeypatch.setattr(Servers, "begin", write_and_begin)
    result = shop.verify("--table", "orders")
    monkeypatch.undo()
    assert "the source has changed" in result["error"]
    assert shop.differences("--table", "orders") == {"shop.orders": ["id = 990"]}  # an earlier errant write counts
    shop.replica.sql(UNLOGGED, "UPDATE shop.orders SET n = 0 WHERE id = 990")


def test_replica_without_gtids_is_compared_by_position(pool):
    shop = Shop(pool, "mysql-8.4", NO_GTIDS, FilePosition())
    shop.source.sql("FLUSH BINARY LOGS")
    shop.assert_equal()
    change = "UPDATE shop.orders SET note = {} WHERE id = 777"
    with shop.changed(change.format("''"), change.format("NULL")), shop.writing():
        assert shop.differences() == {"shop.orders": ["id = 777"]}
