"""A replay gives the source's data, or says where it cannot: time zones, filters, partial dumps and --skip-gtid."""

import json
import os
from contextlib import closing
from functools import partial
from unittest import mock

import pytest
from support.commands import run
from support.jobs.adding_replicas import Shop, reason_of
from support.jobs.archives import last_gtid
from support.jobs.restoring_into import reason
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import BINLOG_MAGIC, Flavor
from kingbus_node.dbserver.dba.channel import remove_channels
from kingbus_node.dbserver.dba.databases import drop_databases
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.position import reset_gtids
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.tables import read_table
from kingbus_node.dbserver.markers import Mark, read_marks
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.jobs.copies import time_zone
from kingbus_node.jobs.recovery.restore.kept_mistakes import SHOWN, find_kept_mistakes
from kingbus_node.util.addresses import Address

TIMES = "SELECT CONCAT(paid), CONCAT(created) FROM app.bill"


def session(server: Server):
    return closing(DbaSession(Login("root"), Address("127.0.0.1", server.port), job=Job.FILL))


class Tokyo(Shop):
    """A source in another time zone than the new server, with a backup, and then a migration and a mistake."""

    def __init__(self, pool: Pool, release: str) -> None:
        with mock.patch.dict(os.environ, TZ="JST-9"):
            super().__init__(pool, release, options={"binlog-format": "ROW", "binlog-ignore-db": "stats"})
        with mock.patch.dict(os.environ, TZ="UTC"):
            self._server = pool.server(release)
        source = self.source
        source.sql(
            "CREATE DATABASE app",
            "CREATE TABLE app.bill (id INT PRIMARY KEY, paid TIMESTAMP NULL)",
            "INSERT INTO app.bill VALUES (1, '2026-01-02 03:00:00')",
            "CREATE TABLE app.link (a INT, b INT)",
            "CREATE TABLE app.item (id INT PRIMARY KEY, price INT, stock INT)",
            "INSERT INTO app.item VALUES (1, 100, 5), (2, 200, 5)",
        )
        self.archive()
        self.back_up()
        self.file = self.directory / "app.sql"
        options = ["--master-data", "--gtid"] if source.flavor is Flavor.MARIADB else []
        options += ["--single-transaction", f"--result-file={self.file}", "--databases", "app"]
        run(source.binaries.dump, "--no-defaults", "-h127.0.0.1", f"-P{source.port}", "-uroot", *options)
        source.sql("UPDATE app.item SET price = 0")
        self.mistake = last_gtid(source)
        source.sql("UPDATE app.item SET stock = 4 WHERE id = 2")
        self.sale = last_gtid(source)
        source.sql("ALTER TABLE app.bill ADD created DATETIME NOT NULL DEFAULT CURRENT_TIMESTAMP")
        self.migration = last_gtid(source)
        source.sql("ALTER TABLE app.bill MODIFY paid DATETIME")
        source.sql("ALTER TABLE app.link ADD id SERIAL")
        self.numbering = last_gtid(source)
        source.sql("RENAME TABLE app.link TO app.pair")
        source.sql("CREATE TABLE app.token (id CHAR(36))")
        source.sql("SET binlog_format = STATEMENT", "INSERT INTO app.token VALUES (UUID())")
        self.archive()

    def cli(self, server, *arguments, **options):
        return super().cli(server, "--accept-difference=binlog_filters", *arguments, **options)

    def restore(self, *arguments, **request):
        return super().restore(*arguments, **{"accepted_differences": ["binlog_filters"], **request})

    def empty_server(self) -> Server:
        with session(self._server) as server:
            remove_channels(server)
            if self.is_mysql:
                server.run("SET GLOBAL super_read_only = OFF")
            drop_databases(server)
            server.run("DROP DATABASE IF EXISTS kingbus_restore", f"DROP DATABASE IF EXISTS {Mark.DIFFERS}")
            reset_gtids(server)
        return self._server


@pytest.fixture(scope="module", params=["mysql-8.4", "mariadb-10.11"])
def tokyo(request: pytest.FixtureRequest, module_pool: Pool):
    yield Tokyo(module_pool, request.param)
    module_pool.close()


def test_restore_keeps_the_sources_times_and_names_what_it_cannot_make_equal(tokyo: Tokyo) -> None:
    server = tokyo.empty_server()
    assert reason(tokyo.restore, server, accepted_differences=[]) is Reason.DIFFERS
    assert server.sql("SHOW DATABASES LIKE 'app'") == []
    skipping = "--skip-gtid", tokyo.mistake, "--before-gtid", tokyo.numbering
    done = tokyo.cli(server, *skipping, check=False)
    assert "is complete" in done.stderr, done.stdout + done.stderr
    assert server.sql(TIMES) == tokyo.source.sql(TIMES)
    assert "binlog_ignore_db=stats" in done.stdout

    assert done.returncode == 1
    assert server.sql("SELECT price FROM app.item") == [(100,), (0,)]
    named = [f"  app.item where id = 2, by {tokyo.sale}"]
    assert [line for line in done.stdout.splitlines() if "app.item" in line] == named
    assert server.sql("SHOW DATABASES LIKE 'kingbus%'") == []
    again = tokyo.cli(server, *skipping, "-o", "json", check=False)
    assert again.returncode == 1
    assert json.loads(again.stdout)["kept_rows"] == [{"table": "app.item", "key": "id = 2", "gtid": tokyo.sale}]
    assert named[0] in tokyo.cli(server, *skipping, "--accept-differences").stdout


@pytest.mark.long(but="mariadb-10.11")
def test_restore_that_makes_up_values_fails_until_they_are_accepted(tokyo: Tokyo) -> None:
    server = tokyo.empty_server()
    for _ in range(2):
        done = tokyo.cli(server, check=False)
        assert (done.returncode, "app.pair (changed by" in done.stderr) == (1, True), done.stdout + done.stderr
        assert "app.token (changed by" in done.stderr
        assert server.sql(TIMES) == tokyo.source.sql(TIMES)
    assert "Load backup" not in tokyo.cli(server, "--accept-differences").stdout
    assert server.sql("SHOW DATABASES LIKE 'kingbus%'") == []


@pytest.mark.long(but="mariadb-10.11")
def test_zone_without_a_constant_offset_is_refused_only_for_a_statement_that_used_it(tokyo: Tokyo, monkeypatch) -> None:
    monkeypatch.setattr(time_zone, "_CONSTANT_ZONES", set())
    server = tokyo.empty_server()
    assert reason(tokyo.restore, server) is Reason.SETTINGS
    assert tokyo.restore(server, tokyo.migration, dry_run=True).replay.system_zone is None


@pytest.mark.long(but="mariadb-10.11")
def test_replica_in_another_zone_is_refused_only_for_a_statement_after_its_copy(tokyo: Tokyo) -> None:
    server = tokyo.empty_server()
    refused = tokyo.try_add(server)
    assert reason_of(refused) is Reason.SETTINGS
    assert tokyo.migration in str(refused.exception)
    assert "system time zone UTC" in tokyo.add(server, *tokyo.dumping(), "--dry-run").output


@pytest.mark.long(but="mariadb-10.11")
def test_partial_dump_is_loaded_only_on_request(tokyo: Tokyo) -> None:
    server = tokyo.empty_server()
    assert reason(tokyo.restore, server, backup=str(tokyo.file)) is Reason.BACKUP
    assert server.sql("SHOW DATABASES LIKE 'app'") == []
    tokyo.restore(server, tokyo.mistake, backup=str(tokyo.file), accept_differences=True)
    assert server.sql("SELECT price FROM app.item") == [(100,), (200,)]
    with session(server) as restored:
        assert read_marks(restored) == (Mark.DIFFERS,)


@pytest.fixture(scope="module", params=["mysql-8.4", "mariadb-10.11"])
def logger(request: pytest.FixtureRequest, module_pool: Pool):
    yield module_pool.server(request.param, {"binlog-format": "ROW"})
    module_pool.close()


def kept(server: Server, *statements: str):
    """Run statements on a new table, and search for the effects of those that begin with an exclamation mark."""
    server.sql(
        "DROP DATABASE IF EXISTS k",
        "CREATE DATABASE k",
        "CREATE TABLE k.t (price INT, id INT UNSIGNED PRIMARY KEY, stock INT)",
        "INSERT INTO k.t VALUES (100, 1, 5), (200, 2, 5), (300, 4000000000, 5)",
        "FLUSH BINARY LOGS",
    )
    skipped = []
    with closing(server.connect(database="k")) as connection:
        for statement in statements:
            connection.query(statement.removeprefix("!"))
            skipped += [last_gtid(server)] if statement.startswith("!") else []
    events = (server.data / text(server.sql("SHOW BINARY LOGS")[-1][0])).read_bytes().removeprefix(BINLOG_MAGIC)
    with session(server) as queries:
        return find_kept_mistakes([events], skipped, partial(read_table, queries))


ZERO, SELL = "!UPDATE t SET price = 0", "UPDATE t SET stock = stock - 1 WHERE id = 2"
MINIMAL = "SET binlog_row_image = MINIMAL"
CASES = {
    "no later change": ([ZERO, "INSERT INTO t VALUES (1, 9, 9)", "UPDATE t SET stock = 1 WHERE id = 9"], [], []),
    "another row": ([f"{ZERO} WHERE id = 1", SELL], [], []),
    "twice": ([ZERO, SELL, SELL], ["id = 2"], []),
    "unsigned key": ([ZERO, "UPDATE t SET stock = 1 WHERE id > 2"], ["id = 4000000000"], []),
    "new key": ([ZERO, SELL, "UPDATE t SET id = 7 WHERE id = 2"], ["id = 7"], []),
    "deleted since": ([ZERO, SELL, "DELETE FROM t WHERE id = 2"], [], []),
    "truncated since": ([ZERO, SELL, "TRUNCATE t"], [], []),
    "truncated with a setting": ([ZERO, SELL, "/*M! SET STATEMENT lock_wait_timeout = 9 FOR */ TRUNCATE t"], [], []),
    "repaired since": ([ZERO, SELL, "UPDATE t SET price = 200 WHERE id = 2"], [], []),
    "two mistakes": ([ZERO, SELL, "!DELETE FROM t"], ["id = 2"], []),
    "skipped insert and delete": (["!INSERT INTO t VALUES (1, 9, 9)", "!DELETE FROM t WHERE id = 1", SELL], [], []),
    "minimal image of another column": ([MINIMAL, ZERO, SELL], [], []),
    "minimal image of that column": ([MINIMAL, ZERO, "UPDATE t SET price = price + 1 WHERE id = 1"], ["id = 1"], []),
    "no key": (["ALTER TABLE t DROP PRIMARY KEY", ZERO, SELL], ["price = 0, id = 2, stock = 4"], []),
    "later statement": ([ZERO, "SET binlog_format = STATEMENT", SELL], [], []),
    "skipped statement": (["SET binlog_format = STATEMENT", ZERO, "SET binlog_format = ROW", SELL], [], ["k.t"]),
    "new column": ([ZERO, "ALTER TABLE t ADD note TEXT FIRST", SELL], [], ["k.t"]),
    "new name": ([ZERO, "RENAME TABLE t TO u", "UPDATE u SET stock = 1"], [], ["k.u"]),
    "compressed": (
        ["SET /*!80020 binlog_transaction_compression = 1, */ @a = 1", ZERO, SELL],
        ["id = 2"],
        [],
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_rows_that_keep_a_skipped_change_are_named(logger: Server, case: str) -> None:
    statements, keys, tables = CASES[case]
    found = kept(logger, *statements)
    assert ([row.key for row in found.rows], list(map(str, found.unknown))) == (keys, tables)
    assert bool(found) == bool(keys or tables)


def test_many_kept_rows_are_counted_and_few_are_shown(logger: Server) -> None:
    more = ", ".join(f"(1, {number}, 1)" for number in range(10, 2007))
    found = kept(logger, f"INSERT INTO t VALUES {more}", ZERO, "UPDATE t SET stock = 0")
    assert (len(found.rows), list(found.counts.values())) == (SHOWN, [2000])


@pytest.mark.long(but="mariadb-10.11")
def test_single_tables_keep_the_sources_times_and_ignore_mistakes_in_others(tokyo: Tokyo) -> None:
    padding = [f"INSERT INTO app.pad VALUES ('{'x' * 900_000}')"] * 5  # so the filter reads the transaction by itself
    late = "INSERT INTO app.bill VALUES (2, NOW(), NOW())"
    tokyo.source.sql(
        "CREATE TABLE app.pad (t LONGTEXT)", "SET binlog_format = STATEMENT", "BEGIN", *padding, late, "COMMIT"
    )
    tokyo.archive()
    server = tokyo.empty_server()
    output = tokyo.cli(server, "--table", "app.bill", "--skip-gtid", tokyo.mistake).stdout
    assert server.sql(TIMES) == tokyo.source.sql(TIMES)
    assert "app.link" not in output
