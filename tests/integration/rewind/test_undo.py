"""Undo transactions on a real server, or refuse to. A refusal leaves the tables as they are."""

from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass

import pytest
from support.jobs.undoing import MARIADB, MYSQL, contents, logging, session_on, undo

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.rewind import transactions as limits
from kingbus_node.jobs.recovery.rewind.undo import Undo

TABLE = "CREATE TABLE t (id INT PRIMARY KEY, n INT, s VARCHAR(20)); INSERT INTO t VALUES (1, 1, 'a'), (2, 2, 'b')"
UPDATE = "UPDATE t SET n = n + 10"
UNLOGGED = "SET sql_log_bin = 0; "


@pytest.fixture(scope="module")
def servers(module_pool):
    started = {}
    return lambda release: started.get(release) or started.setdefault(release, module_pool.server(release))


def emptied(server):
    drops = ("DROP DATABASE IF EXISTS d", "DROP DATABASE IF EXISTS `o-ä.b`")
    server.sql("SET foreign_key_checks = 0", *drops, "CREATE DATABASE d")
    return server


@pytest.fixture(params=MYSQL + MARIADB)
def server(request, servers):
    return emptied(servers(request.param))


@pytest.fixture(params=MYSQL)
def mysql(request, servers):
    return emptied(servers(request.param))


@pytest.fixture(params=MARIADB)
def mariadb(request, servers):
    return emptied(servers(request.param))


def run(server, script):
    return server.sql("USE d", *filter(None, script.split("; ")))


def logged(server, script):
    with logging(server) as transactions:
        run(server, script)
    return transactions


@contextmanager
def global_setting(server, name, value, afterwards="DEFAULT"):
    server.sql(f"SET GLOBAL {name} = {value}")
    try:
        yield
    finally:
        server.sql(f"SET GLOBAL {name} = {afterwards}")


def assert_undone(server, setup, script):
    run(server, setup)
    before = contents(server, "d")
    transactions = logged(server, script)
    assert contents(server, "d") != before
    assert undo(server, transactions).doubt is None
    assert contents(server, "d") == before
    assert {row[3] for row in run(server, f"CHECK TABLE {', '.join(before)}")} == {"OK"}


def obstacle(server, transactions):
    before = contents(server, "d")
    with pytest.raises(CannotUndoError) as refusal:
        undo(server, transactions)
    assert contents(server, "d") == before
    return refusal.value.obstacle


def doubted_tables(server, setup, script, obstacle=Obstacle.CASCADE):
    """Undo a script, and return the names of the tables that must then be compared; None for all."""
    run(server, setup)
    affected = undo(server, logged(server, script))
    assert affected.doubt.obstacle is obstacle
    return affected.names and {name.table for name in affected.names}


@dataclass(frozen=True)
class Case:
    """Transactions, and the obstacle to undoing them, if any. `afterwards` runs outside the binlog."""

    setup: str
    script: str
    obstacle: Obstacle | None = None
    afterwards: str = ""

    def check(self, server):
        if self.obstacle is None:
            assert_undone(server, self.setup, self.script)
            return
        run(server, self.setup)
        transactions = logged(server, self.script)
        run(server, UNLOGGED + self.afterwards)
        assert obstacle(server, transactions) is self.obstacle


def keyed(definition, obstacle=None):
    setup = f"CREATE TABLE t ({definition}); INSERT INTO t (id, n) VALUES (1, 1), (2, 2)"
    return Case(setup, f"{UPDATE}; DELETE FROM t WHERE id = 1; INSERT INTO t (id, n) VALUES (3, 3)", obstacle)


XA = f"XA START 'x'; {UPDATE}; XA END 'x'; XA PREPARE 'x'; XA COMMIT 'x'"
CASES = {
    "ddl": Case(TABLE, f"{UPDATE}; ALTER TABLE t ADD KEY (n)", Obstacle.DDL),
    "maintenance": Case(TABLE, f"FLUSH STATUS; {UPDATE}; ANALYZE TABLE t; OPTIMIZE TABLE t; {UPDATE}; FLUSH TABLES t"),
    "repair": Case(f"{TABLE}; ALTER TABLE t ENGINE = MyISAM", "REPAIR TABLE t", Obstacle.DDL),
    "padded-key": Case(
        "CREATE TABLE t (id BINARY(255) PRIMARY KEY, b BINARY(4), c CHAR(4)); "
        "INSERT INTO t VALUES (X'ff00', X'00', 'a'), ('', 'a ', '')",
        "UPDATE t SET id = X'0100', b = 'b' WHERE c = 'a'; DELETE FROM t WHERE c = ''",
    ),
    "truncate": Case(TABLE, "TRUNCATE t", Obstacle.DDL),
    "create-select": Case(TABLE, "CREATE TABLE u (PRIMARY KEY (id)) SELECT * FROM t", Obstacle.DDL),
    "account": Case(TABLE, "CREATE USER u; DROP USER u", Obstacle.DDL),
    "statement": Case(TABLE, f"SET binlog_format = STATEMENT; SET @n = 3; {UPDATE} + @n", Obstacle.STATEMENT),
    "minimal": Case(TABLE, f"SET binlog_row_image = MINIMAL; {UPDATE}", Obstacle.ROW_IMAGE),
    "noblob": Case(
        f"{TABLE}; ALTER TABLE t ADD b BLOB", f"SET binlog_row_image = NOBLOB; {UPDATE}", Obstacle.ROW_IMAGE
    ),
    "xa": Case(TABLE, XA, Obstacle.XA),
    "myisam": Case(f"{TABLE}; ALTER TABLE t ENGINE = MyISAM", UPDATE, Obstacle.NON_TRANSACTIONAL),
    "no-key": keyed("id INT NOT NULL, n INT, KEY (id)", Obstacle.NO_KEY),
    "nullable-key": keyed("id INT NOT NULL, n INT, UNIQUE (id, n)", Obstacle.NO_KEY),
    "stored-key": keyed("id INT PRIMARY KEY, n INT, g INT AS (n * 2) STORED UNIQUE"),
    "odd-names": keyed("id INT, n INT, `a``'\\ Ä` SERIAL, UNIQUE ```k` (`a``'\\ Ä`)"),
    "table-dropped": Case(TABLE, UPDATE, Obstacle.TABLE_CHANGED, "DROP TABLE t"),
    "column-added": Case(TABLE, "DELETE FROM t", Obstacle.TABLE_CHANGED, "ALTER TABLE t ADD m INT"),
    "type-changed": Case(TABLE, UPDATE, Obstacle.TABLE_CHANGED, "ALTER TABLE t MODIFY n BIGINT"),
    "length-changed": Case(TABLE, "DELETE FROM t", Obstacle.NOT_APPLIED, "ALTER TABLE t MODIFY s VARCHAR(2)"),
    "row-updated": Case(TABLE, UPDATE, Obstacle.ROW_CHANGED, "UPDATE t SET s = 'A' WHERE id = 1"),
    "row-deleted": Case(TABLE, UPDATE, Obstacle.ROW_CHANGED, "DELETE FROM t WHERE id = 1"),
    "row-inserted": Case(TABLE, "DELETE FROM t", Obstacle.ROW_CHANGED, "INSERT INTO t VALUES (1, 1, 'a')"),
    "row-updated-in-between": Case(
        TABLE, f"{UPDATE}; {UNLOGGED}UPDATE t SET s = 'x'; SET sql_log_bin = 1; {UPDATE}", Obstacle.ROW_CHANGED
    ),
    "row-reverted-in-between": Case(
        TABLE, f"{UPDATE}; {UNLOGGED}UPDATE t SET n = id; SET sql_log_bin = 1; {UPDATE}", Obstacle.ROW_CHANGED
    ),
    "unique-value-taken": Case(
        f"{TABLE}; ALTER TABLE t ADD UNIQUE (n)",
        "UPDATE t SET n = 5 WHERE id = 1; UPDATE t SET s = 'undone first' WHERE id = 2",
        Obstacle.NOT_APPLIED,
        "INSERT INTO t VALUES (3, 1, 'c')",
    ),
    "orphan-of-an-inserted-parent": Case(
        "CREATE TABLE p (id INT PRIMARY KEY); SET foreign_key_checks = 0; "
        "CREATE TABLE c (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES p (id) ON DELETE CASCADE); "
        "INSERT INTO c VALUES (1)",
        "INSERT INTO p VALUES (1)",
    ),
    "auto-increment-zero": Case(
        "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY); INSERT INTO t VALUES (5); UPDATE t SET id = 0",
        "DELETE FROM t; INSERT INTO t VALUES (NULL)",
    ),
    "row-over-a-packet": Case(
        "CREATE TABLE t (id INT PRIMARY KEY, b LONGBLOB); INSERT INTO t VALUES (1, REPEAT('x', 13000000))",
        "DELETE FROM t",
    ),
}  # fmt: skip
MYSQL_CASES = {
    "partial-json": Case(
        "CREATE TABLE t (id INT PRIMARY KEY, j JSON); INSERT INTO t VALUES (1, JSON_ARRAY(1, REPEAT('x', 99)))",
        "SET binlog_row_value_options = PARTIAL_JSON; UPDATE t SET j = JSON_SET(j, '$[0]', 2)",
        Obstacle.PARTIAL_JSON,
    ),
    "json-updated-in-place": Case(
        "CREATE TABLE t (id INT PRIMARY KEY, j JSON); INSERT INTO t VALUES (1, JSON_ARRAY(1, REPEAT('x', 99999)))",
        "UPDATE t SET j = JSON_SET(j, '$[1]', 'short'); UPDATE t SET j = JSON_REMOVE(j, '$[0]')",
    ),
    "json-without-a-value": Case(
        "CREATE TABLE t (id INT PRIMARY KEY, j JSON NOT NULL); INSERT IGNORE INTO t (id) VALUES (1)",
        "UPDATE t SET id = 2; INSERT IGNORE INTO t (id) VALUES (3)",
    ),
    "stored-local-time": Case(
        "CREATE TABLE t (id INT PRIMARY KEY, at TIMESTAMP, local DATETIME AS (at) STORED); "
        "SET time_zone = '+09:13'; INSERT INTO t (id, at) VALUES (1, '2020-01-01 10:00')",
        "DELETE FROM t",
        Obstacle.NOT_APPLIED,
    ),
    "xa-one-phase": Case(TABLE, f"XA START 'x'; {UPDATE}; XA END 'x'; XA COMMIT 'x' ONE PHASE", Obstacle.XA),
    "functional-key": keyed("id INT NOT NULL, n INT, UNIQUE ((id + 1))", Obstacle.NO_KEY),
    "virtual-key": keyed("id INT, n INT, v INT AS (id + 1) NOT NULL UNIQUE", Obstacle.NO_KEY),
    "invisible-key": keyed("id INT NOT NULL, n INT NOT NULL, UNIQUE (id), UNIQUE a (n) INVISIBLE"),
    "column-after-a-functional-index": Case(
        f"{TABLE}; ALTER TABLE t ADD KEY ((n + 1)); ALTER TABLE t ADD m INT DEFAULT 7, ADD f INT FIRST",
        f"{UPDATE}; DELETE FROM t WHERE id = 1",
    ),
    "empty-transaction": Case(
        TABLE, f"{UPDATE}; SET gtid_next = '11111111-1111-1111-1111-111111111111:1'; BEGIN; COMMIT"
    ),
}
MARIADB_CASES = {
    "system-versioned": Case(f"{TABLE}; ALTER TABLE t ADD SYSTEM VERSIONING", UPDATE, Obstacle.TABLE_TYPE),
    "padded-addresses": Case(
        "CREATE TABLE t (id UUID PRIMARY KEY, a INET4, b INET6); "
        "INSERT INTO t VALUES ('123e4567-e89b-12d3-a456-426614174000', '10.0.0.0', '2001:db8::')",
        "UPDATE t SET id = '00000000-0000-1000-8000-000000000000', a = '0.0.0.0', b = '::'",
    ),
    "temporary-table": Case(
        TABLE, f"{UPDATE}; SET binlog_format = MIXED; CREATE TEMPORARY TABLE m LIKE t; DROP TEMPORARY TABLE m"
    ),
    "analyzed-update": Case(TABLE, f"SET binlog_format = STATEMENT; ANALYZE {UPDATE}", Obstacle.STATEMENT),
    "sequence": Case("CREATE SEQUENCE s NOCACHE", "DO NEXTVAL(s)", Obstacle.TABLE_TYPE),
    "aria": Case(f"{TABLE}; ALTER TABLE t ENGINE = Aria", UPDATE, Obstacle.NON_TRANSACTIONAL),
    "logged-rollback": Case(
        TABLE,
        f"BEGIN; {UPDATE}; SAVEPOINT s; CREATE TEMPORARY TABLE m (n INT) ENGINE = MyISAM; INSERT INTO m VALUES (1); "
        f"{UPDATE}; ROLLBACK TO s; COMMIT",
        Obstacle.NON_TRANSACTIONAL,
    ),
    "hashed-key": keyed("id BLOB NOT NULL UNIQUE, n INT", Obstacle.NO_KEY),
    "ignored-key": keyed("id INT NOT NULL, n INT NOT NULL, UNIQUE (id), UNIQUE a (n) IGNORED"),
    "old-time-format": Case(
        "SET GLOBAL mysql56_temporal_format = 0; CREATE TABLE t (id INT PRIMARY KEY, at DATETIME(3)); "
        "SET GLOBAL mysql56_temporal_format = 1",
        "INSERT INTO t VALUES (1, NOW(3))",
        Obstacle.UNSUPPORTED_EVENT,
    ),
    "stored-beside-a-timestamp": keyed("id INT PRIMARY KEY, n INT, at TIMESTAMP NULL, g INT AS (n + 1) STORED"),
    "violated-check": Case(
        "CREATE TABLE t (id INT PRIMARY KEY CHECK (id > 5)); SET check_constraint_checks = 0; INSERT INTO t VALUES (1)",
        "DELETE FROM t",
    ),
    "application-period": Case(
        "CREATE TABLE t (id INT, a DATE, b DATE, PERIOD FOR p (a, b), PRIMARY KEY (id, p WITHOUT OVERLAPS)); "
        "INSERT INTO t VALUES (1, '2020-01-01', '2030-01-01')",
        "DELETE FROM t FOR PORTION OF p FROM '2022-01-01' TO '2023-01-01'",
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_undone_or_refused(server, name):
    CASES[name].check(server)


@pytest.mark.parametrize("name", MYSQL_CASES)
def test_undone_or_refused_on_mysql(mysql, name):
    MYSQL_CASES[name].check(mysql)


@pytest.mark.parametrize("name", MARIADB_CASES)
def test_undone_or_refused_on_mariadb(mariadb, name):
    MARIADB_CASES[name].check(mariadb)


def family(actions):
    return (
        "CREATE TABLE p (id INT PRIMARY KEY, k VARCHAR(5) UNIQUE, n INT); "
        "INSERT INTO p VALUES (1, 'a', 1), (2, 'b', 2), (3, NULL, 3); "
        f"CREATE TABLE c (id INT PRIMARY KEY, k VARCHAR(5), FOREIGN KEY (k) REFERENCES p (K) {actions}); "
        "INSERT INTO c VALUES (1, 'a')"
    )


def check_cascade(server, setup, script, tables):
    if server.binaries.release.name == "mysql-9.7":  # it logs the rows of a cascade
        assert_undone(server, setup, script)
    else:
        assert doubted_tables(server, setup, script) == tables


@pytest.mark.parametrize(
    ("actions", "script"),
    [
        ("ON DELETE CASCADE", "DELETE FROM p WHERE id = 1"),
        ("ON DELETE SET NULL", "DELETE FROM p WHERE id = 1"),
        ("ON DELETE CASCADE", "REPLACE INTO p VALUES (1, 'a', 5)"),
        ("ON UPDATE CASCADE", "UPDATE p SET k = 'A' WHERE id = 1"),
        ("ON UPDATE SET NULL", "UPDATE p SET k = 'z' WHERE id = 1"),
    ],
)
def test_child_table_is_in_doubt_unless_the_server_logs_the_cascade(server, actions, script):
    check_cascade(server, family(actions), script, {"p", "c"})


def test_cascade_is_followed_to_all_descendants_and_no_further(server):
    child = "CREATE TABLE {} (id INT PRIMARY KEY, up INT, FOREIGN KEY (up) REFERENCES {} (id) {})"
    children = (
        child.format("`ü-1`", "c", "ON DELETE CASCADE"),
        child.format("aux", "`ü-1`", "ON DELETE SET NULL"),
        "ALTER TABLE `ü-1` ADD FOREIGN KEY (up) REFERENCES `ü-1` (id) ON DELETE CASCADE",
        child.format("restricted", "c", ""),
        child.format("on_update", "p", "ON UPDATE CASCADE"),
    )
    setup = "; ".join([family("ON DELETE CASCADE"), *children])
    check_cascade(server, setup, "DELETE FROM p WHERE id = 1", {"p", "c", "aux", "ü-1"})


def test_all_tables_are_in_doubt_if_a_child_is_listed_under_a_cut_name(mariadb):
    setup = f"{family('ON DELETE CASCADE')}; RENAME TABLE c TO {'表' * 39}"
    assert doubted_tables(mariadb, setup, "DELETE FROM p") is None


def test_row_that_a_cascade_has_changed_again_is_refused(mariadb):
    script = "INSERT INTO c VALUES (2, 'b'); DELETE FROM p WHERE id = 2"
    Case(family("ON DELETE CASCADE"), script, Obstacle.ROW_CHANGED).check(mariadb)


def test_stored_column_that_depends_on_the_time_zone_is_in_doubt(mariadb):
    setup = (
        "CREATE TABLE t (id INT PRIMARY KEY, at TIMESTAMP, v DATETIME AS (At), h INT AS (HOUR(v)) STORED); "
        "INSERT INTO t (id, at) VALUES (1, '2020-01-01 10:00')"
    )
    assert doubted_tables(mariadb, setup, "DELETE FROM t", Obstacle.GENERATED_COLUMN) == {"t"}


def test_cascade_from_another_database_is_found(server):
    parent = "`o-ä.b`.`P/ä 1`"
    setup = (
        f"CREATE DATABASE `o-ä.b`; CREATE TABLE {parent} (id INT PRIMARY KEY); INSERT INTO {parent} VALUES (1); "
        f"CREATE TABLE c (id INT PRIMARY KEY, CONSTRAINT `f'ä` FOREIGN KEY (id) REFERENCES {parent} (id) "
        "ON UPDATE CASCADE); INSERT INTO c VALUES (1)"
    )
    check_cascade(server, setup, f"UPDATE {parent} SET id = 2", {"P/ä 1", "c"})


@pytest.mark.parametrize("name", ["表" * 39, "é" * 64, "aux"], ids=["chinese", "accents", "device"])
def test_cascade_is_found_whatever_the_file_of_its_table_is_called(server, name):
    check_cascade(
        server, f"{family('ON DELETE CASCADE')}; RENAME TABLE p TO {name}", f"DELETE FROM {name}", {name, "c"}
    )


def test_cascade_is_found_among_keys_whose_names_are_listed_alike(mariadb):
    key = "ALTER TABLE c ADD CONSTRAINT {} FOREIGN KEY ({}) REFERENCES p ({}) {}"
    database = "庫" * 39
    mariadb.sql(
        f"CREATE DATABASE {database}",
        f"USE {database}",
        "CREATE TABLE p (id INT PRIMARY KEY, k INT UNIQUE)",
        "CREATE TABLE c (id INT PRIMARY KEY, k INT)",
        key.format("a", "id", "id", "ON DELETE CASCADE"),
        key.format("b", "k", "k", ""),
        "INSERT INTO p VALUES (1, NULL)",
        "INSERT INTO c VALUES (1, NULL)",
    )
    transactions = logged(mariadb, f"DELETE FROM {database}.p")
    try:
        assert undo(mariadb, transactions).doubt.obstacle is Obstacle.CASCADE
    finally:
        mariadb.sql(f"DROP DATABASE {database}")


@pytest.mark.parametrize("name", ["表" * 39, "aux", "t"], ids=["chinese", "device", "plain"])
def test_partitioned_table_of_any_name_is_undone(server, name):
    setup = f"CREATE TABLE {name} (id INT PRIMARY KEY) PARTITION BY HASH (id); INSERT INTO {name} VALUES (1)"
    assert_undone(server, setup, f"DELETE FROM {name}; ALTER TABLE {name} ANALYZE PARTITION p0")


@pytest.mark.parametrize(
    ("actions", "script"),
    [
        ("ON DELETE CASCADE ON UPDATE CASCADE", "UPDATE p SET n = 9, id = id + 10"),
        ("ON DELETE CASCADE ON UPDATE CASCADE", "DELETE FROM p WHERE k IS NULL; DELETE FROM c"),
        ("ON DELETE CASCADE", "UPDATE p SET k = 'z' WHERE id = 2"),
        ("ON UPDATE CASCADE", "DELETE FROM p WHERE id = 2"),
        ("", "DELETE FROM c; DELETE FROM p; INSERT INTO p VALUES (7, 'q', 7); INSERT INTO c VALUES (7, 'q')"),
        ("ON DELETE CASCADE", "SET foreign_key_checks = 0; DELETE FROM p"),
    ],
)
def test_change_that_cannot_cascade_is_undone(server, actions, script):
    assert_undone(server, family(actions), script)


def test_generated_primary_key_is_used_although_the_server_hides_it(mysql):
    setup = "SET sql_generate_invisible_primary_key = ON; CREATE TABLE t (n INT); INSERT INTO t VALUES (1), (1), (2)"
    with global_setting(mysql, "show_gipk_in_create_table_and_information_schema", "OFF"):
        assert_undone(mysql, setup, "DELETE FROM t LIMIT 1; UPDATE t SET n = 5")


def test_tagged_gtid_is_read(servers):
    server = emptied(servers("mysql-8.4"))
    run(server, TABLE)
    (transaction,) = logged(server, f"SET gtid_next = 'AUTOMATIC:night'; {UPDATE}")
    assert transaction.gtid == f"{server.value('SELECT @@server_uuid')}:night:1"
    undo(server, [transaction])
    assert run(server, "SELECT SUM(n) FROM t") == [(3,)]


TRIGGER = "CREATE TABLE seen (n INT); CREATE TRIGGER g AFTER UPDATE ON t FOR EACH ROW INSERT INTO seen VALUES (1)"


def test_triggers_do_not_run_for_a_replica_that_runs_them(mariadb):
    run(mariadb, TABLE)
    transactions = logged(mariadb, UPDATE)
    run(mariadb, UNLOGGED + TRIGGER)
    with global_setting(mariadb, "slave_run_triggers_for_rbr", "ENFORCE"):
        assert obstacle(mariadb, transactions) is Obstacle.SETTINGS
    with global_setting(mariadb, "slave_run_triggers_for_rbr", "YES"):
        undo(mariadb, transactions)
    assert run(mariadb, "SELECT SUM(n), (SELECT COUNT(*) FROM seen) FROM t") == [(3, 0)]


def test_idempotent_applier_overwrites_no_row(server):
    run(server, f"{TABLE}; ALTER TABLE t ADD UNIQUE (n)")
    transactions = logged(server, "DELETE FROM t")
    run(server, f"{UNLOGGED}INSERT INTO t VALUES (3, 1, 'c')")
    is_mysql = server.flavor is Flavor.MYSQL
    with global_setting(server, "replica_exec_mode" if is_mysql else "slave_exec_mode", "IDEMPOTENT"):
        assert obstacle(server, transactions) is (Obstacle.NOT_APPLIED if is_mysql else Obstacle.SETTINGS)


def test_renamed_database_is_refused(mariadb):
    with global_setting(mariadb, "replicate_rewrite_db", "'d->e'", "''"):
        Case(TABLE, UPDATE, Obstacle.SETTINGS).check(mariadb)


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", ["mariadb-10.11", "mysql-8.4"])
def test_binlog_filter_puts_all_tables_in_doubt(pool, release):
    server = emptied(pool.server(release, {"binlog-ignore-db": "e"}))
    run(server, f"{TABLE}; CREATE DATABASE e; CREATE TABLE e.t LIKE t")
    for script in (f"BEGIN; {UPDATE}; INSERT INTO e.t SELECT * FROM t; COMMIT", "FLUSH STATUS"):
        assert doubted_tables(server, "", script, Obstacle.BINLOG_FILTER) is None


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", ["mariadb-10.11", "mysql-8.4"])
def test_replication_filter_does_not_skip_a_table_and_skipped_errors_are_noticed(pool, release):
    server = emptied(pool.server(release, {"replicate-ignore-table": "d.t", "slave-skip-errors": "all"}))
    assert_undone(server, f"{TABLE}; ALTER TABLE t ADD UNIQUE (n)", UPDATE)
    Case("", "DELETE FROM t", Obstacle.NOT_APPLIED, "INSERT INTO t VALUES (3, 1, 'c')").check(server)


@pytest.mark.long
def test_child_table_is_in_doubt_where_innodb_still_runs_the_cascade(pool):
    server = emptied(pool.server("mysql-9.7", {"innodb-native-foreign-keys": "ON"}))
    assert doubted_tables(server, family("ON DELETE CASCADE"), "DELETE FROM p") == {"p", "c"}


def test_lossy_conversion_is_rolled_back(server):
    run(server, f"{TABLE}; UPDATE t SET s = 'longer'")
    transactions = logged(server, "DELETE FROM t")
    run(server, f"{UNLOGGED}ALTER TABLE t MODIFY s VARCHAR(2)")
    name = "replica_type_conversions" if server.flavor is Flavor.MYSQL else "slave_type_conversions"
    with global_setting(server, name, "ALL_LOSSY"):
        assert obstacle(server, transactions) is Obstacle.NOT_APPLIED


def test_row_larger_than_max_allowed_packet_is_refused(server):
    run(server, "CREATE TABLE t (id INT PRIMARY KEY, b LONGBLOB)")
    transactions = logged(server, "INSERT INTO t VALUES (1, REPEAT('x', 900000))")
    with global_setting(server, "max_allowed_packet", 1 << 20, 1 << 30):
        assert obstacle(server, transactions) is Obstacle.SETTINGS


@pytest.mark.parametrize(("limit", "value"), [("MAX_ROWS", 3), ("MAX_BYTES", 60)])
def test_transactions_beyond_a_limit_are_refused_and_still_counted(server, monkeypatch, limit, value):
    monkeypatch.setattr(limits, limit, value)
    run(server, TABLE)
    transactions = logged(server, f"{UPDATE}; {UPDATE}")
    assert [transaction.refusal is None for transaction in transactions] == [True, False]
    assert obstacle(server, transactions) is Obstacle.TOO_LARGE
    assert transactions[1].describe() == "d.t: 2 updated"


def test_row_that_changes_after_the_plan_is_refused(server):
    run(server, TABLE)
    transactions = logged(server, UPDATE)
    with session_on(server) as session:
        plan = Undo.plan(session, transactions)
        run(server, f"{UNLOGGED}UPDATE t SET s = 'a '")
        with pytest.raises(CannotUndoError) as refusal:
            plan.apply(session)
    assert refusal.value.obstacle is Obstacle.ROW_CHANGED
    assert run(server, "SELECT n, s FROM t") == [(11, "a "), (12, "a ")]


def test_journal_commits_with_the_undo_or_not_at_all(server):
    run(server, f"{TABLE}; CREATE TABLE journal (id INT PRIMARY KEY)")
    transactions = logged(server, f"{UPDATE}; DELETE FROM t WHERE id = 1")
    state, record = "SELECT SUM(n), (SELECT COUNT(*) FROM journal) FROM t", "INSERT INTO d.journal VALUES (1)"
    settings = "SELECT @@autocommit, @@foreign_key_checks, @@unique_checks, @@sql_mode, @@time_zone, YEAR(NOW())"
    with session_on(server) as session:
        before = session.connection.query(settings)
        plan = Undo.plan(session, transactions)
        with pytest.raises(QueryError):
            plan.apply(session, [record, record])
        assert run(server, state) == [(12, 0)]
        plan.apply(session, [record])
        assert run(server, state) == [(3, 1)]
        assert session.connection.query(settings) == before


def test_dry_run_changes_nothing_and_its_sql_undoes_the_transactions(server):
    shown = []

    class Script(Observer):
        def show(self, _server, statements):
            shown.extend(statements)

    run(server, TABLE)
    transactions = logged(server, UPDATE)
    with session_on(server, Script(dry_run=True)) as session:
        Undo.plan(session, transactions).apply(session)
    assert run(server, "SELECT SUM(n) FROM t") == [(23,)]
    with logging(server) as logged_by_the_script:
        server.sql(*shown)
    assert run(server, "SELECT SUM(n) FROM t") == [(3,)]
    assert logged_by_the_script == []


def test_fenced_server_is_rewound(server):
    run(server, TABLE)
    transactions = logged(server, UPDATE)
    is_mysql = server.flavor is Flavor.MYSQL
    with ExitStack() as fence, session_on(server) as session:
        for name in ("read_only", "offline_mode") if is_mysql else ("read_only",):
            fence.enter_context(global_setting(server, name, "ON"))
        with global_setting(server, "super_read_only", "ON") if is_mysql else nullcontext():
            plan = Undo.plan(session, transactions)
        plan.apply(session)
    assert run(server, "SELECT SUM(n) FROM t") == [(3,)]


def test_only_the_changed_rows_are_read(server):
    """The rows that are read, and so the time, do not depend on the size of the table."""
    grow = "INSERT INTO t SELECT id + (SELECT MAX(id) FROM t), n, s FROM t"
    run(server, "; ".join([TABLE, *[grow] * 11]))
    transactions = logged(server, "UPDATE t SET id = -id WHERE id IN (7, 3000); DELETE FROM t WHERE id = 99")
    with session_on(server) as session:
        plan = Undo.plan(session, transactions)

        def reads():
            return sum(int(row[1]) for row in session.connection.query("SHOW SESSION STATUS LIKE 'Handler_read%'"))

        before = reads()
        plan.apply(session)
        assert reads() - before < 200
    assert run(server, "SELECT COUNT(*), MIN(id) FROM t") == [(4096, 1)]
