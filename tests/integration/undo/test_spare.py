"""``kingbus binlogs undo --spare`` on real servers: the source ends with the rows of a twin that had no mistake."""

from unittest import mock

import pytest
from integration.undo.tables import ALL_TYPES, EVERY_KIND, GENERATED, KEYLESS, TRIGGER
from support.commands import KINGBUS, run
from support.jobs.adding_replicas import supervised
from support.jobs.spare_site import ITEMS, STATEMENT, SpareSite
from support.jobs.undo_site import MARIADB, MYSQL, now
from support.testbeds.chain import NO_GTIDS

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.recovery.undo.plan import UndoPlan
from kingbus_node.jobs.recovery.undo.spare.comparison import Comparison

FAMILY = (
    "CREATE TABLE p (id INT PRIMARY KEY); INSERT INTO p VALUES (1), (2), (3); "
    "CREATE TABLE c (id INT KEY, p INT, FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE ON UPDATE CASCADE); "
    "CREATE TABLE g (id INT PRIMARY KEY, c INT, n INT, FOREIGN KEY (c) REFERENCES c (id) ON DELETE SET NULL); "
    "INSERT INTO c VALUES (1, 1), (2, 1), (3, 2), (4, 3); INSERT INTO g VALUES (1, 1, 0), (2, 3, 0)"
)
TREE = (
    "CREATE TABLE tree (id INT PRIMARY KEY, up INT, FOREIGN KEY (up) REFERENCES tree (id) ON DELETE CASCADE); "
    "INSERT INTO tree VALUES (2, NULL), (3, 2), (1, 3), (4, NULL)"
)


def releases(*in_ci):
    cases = [pytest.param(name, marks=() if name in in_ci else pytest.mark.long) for name in MYSQL + MARIADB]
    return pytest.mark.parametrize("site", cases, indirect=True)


@pytest.fixture(scope="module")
def sites():
    return {}


@pytest.fixture
def site(request, sites, module_pool):
    if request.param not in sites:
        sites[request.param] = SpareSite(module_pool, request.param)
    return sites[request.param]


def interrupted(owner, method):
    return mock.patch.object(owner, method, side_effect=OperationError("interrupted", Reason.INTERRUPTED))


@releases("mariadb-10.11")
def test_statements_are_undone_around_later_work_and_restored_only_once(site):
    site.source.sql("CREATE USER app", "GRANT ALL ON *.* TO app")
    site.begin(*map(ITEMS.format, ("t", "deleted", "widened")), TRIGGER.replace(" TRIGGER", " DEFINER = app TRIGGER"))
    site.work(STATEMENT + "UPDATE t SET price = 7 WHERE id = 1")
    names = site.mistake(STATEMENT + "UPDATE t SET price = 0")
    site.work("UPDATE deleted SET price = 9")
    names += site.mistake(
        STATEMENT + "BEGIN; DELETE FROM deleted WHERE id < 3; DELETE FROM widened WHERE id < 3; COMMIT"
    )
    names += site.mistake("SET binlog_format = ROW; UPDATE t SET price = 5")
    site.work("DELETE FROM deleted WHERE id = 4; ALTER TABLE widened ADD colour INT")
    with site.unchanged():
        assert "Restore d.deleted, d.log, d.t, d.widened on" in site.with_spare(*names, "--dry-run")["stderr"]
    done = site.with_spare(*names)
    assert "nothing is restored" in done["stderr"]
    site.assert_equals_twin()
    with site.unchanged():
        assert site.with_spare(*names)["rows_undone_before"] == done["rows"] == 20
    assert not site.spare.sql("SELECT 1 FROM mysql.user WHERE user = 'app'")


@releases("mysql-8.4")
def test_difference_has_exact_values_and_an_order_that_unique_keys_allow(site):
    site.begin(
        ALL_TYPES,
        GENERATED.replace(" t ", " computed "),
        KEYLESS.replace(" t ", " keyless "),
        "CREATE TABLE alike (k TEXT, s VARCHAR(9), f FLOAT, z DOUBLE, h INT /*!80023 INVISIBLE */, PRIMARY KEY (k(5)))",
        *(f"INSERT INTO alike (k, s, f, z, h) VALUES ('{key}', 'a', 1.0000001, -0e0, 1)" for key in "abcdefg"),
        "CREATE TABLE ranked (id INT PRIMARY KEY, pos INT UNIQUE, n INT, s TEXT /*M! UNIQUE */)",
        *(f"INSERT INTO ranked VALUES ({n}, {n}, 0, {n})" for n in range(1, 7)),
        "CREATE TABLE sliced (id INT AUTO_INCREMENT PRIMARY KEY, n INT)",
        f"INSERT INTO sliced (id) VALUES {', '.join(f'({n * 10_000})' for n in range(9))}",
    )
    small = ("k = 'A'", "s = 'A'", "s = 'a '", "f = 1.0000002", "z = 0", "h = NULL")
    statements = (
        "UPDATE computed SET n = 5 WHERE id = 1; DELETE FROM computed WHERE id = 2",
        "DELETE FROM keyless WHERE f IS NULL; INSERT INTO keyless VALUES (1, 'a', 0.1)",
        *(f"UPDATE alike SET {change} WHERE k = '{key}'" for key, change in zip("abcdef", small, strict=True)),
        "UPDATE sliced SET n = 1; DELETE FROM sliced WHERE id = 40000; INSERT INTO sliced VALUES (-1, 1), (NULL, 1)",
        "UPDATE ranked SET pos = pos + 1 WHERE id > 2 ORDER BY pos DESC",
        "UPDATE ranked SET pos = -pos WHERE id < 3; UPDATE ranked SET pos = 3 + pos WHERE id < 3; COMMIT",
    )
    names = site.mistake(STATEMENT + EVERY_KIND.removesuffix("COMMIT") + "; ".join(statements))
    site.work("UPDATE ranked SET n = 1 WHERE id > 2")
    compression = "/*!80020 , binlog_transaction_compression = {0} */ /*M! , log_bin_compress = {0} */"
    site.spare.sql(f"SET GLOBAL max_binlog_size = 4096 {compression.format('ON')}")
    site.with_spare(*names, "--batch-rows=2")
    site.spare.sql(f"SET GLOBAL max_binlog_size = DEFAULT {compression.format('OFF')}")
    site.assert_equals_twin()
    bits = "SELECT HEX(POINT(f, z)) FROM {}.alike ORDER BY k"
    assert site.run(bits.format("d")) == site.run(bits.format("twin"))


@releases()
def test_cascades_return_also_after_accept_cascades(site):
    site.begin(FAMILY, TREE)
    names = site.mistake(
        "SET binlog_format = ROW; BEGIN; DELETE FROM p WHERE id = 1; DELETE FROM tree WHERE id = 2; COMMIT"
    )
    site.work("UPDATE g SET n = 1")
    site.undo(*names, "--accept-cascades", "--table=d.p")
    if site.release != "mysql-9.7":  # which logs its cascades
        start = site.end()
        site.undo(*names, "--accept-cascades")
        with site.unchanged():
            assert "d.tree without --spare" in site.with_spare(*names, code=1)["stderr"]
        site.undo(*site.transactions_since(start))
    site.with_spare(*names, "--batch-rows=1")
    site.assert_equals_twin()
    with site.unchanged():
        site.undo(*names, "--accept-cascades")


@releases()
def test_partial_images_continue_after_interruptions(site):
    site.begin(
        FAMILY,
        "CREATE TABLE j (id INT PRIMARY KEY, j JSON); INSERT INTO j VALUES (1, JSON_ARRAY(REPEAT('a', 99), 'bc'))",
    )
    names = site.mistake(
        "SET binlog_format = ROW, binlog_row_image = MINIMAL /*!80003 , binlog_row_value_options = PARTIAL_JSON */; "
        "BEGIN; UPDATE p SET id = 9 WHERE id = 1; DELETE FROM g; COMMIT; UPDATE j SET j = JSON_SET(j, '$[1]', 'd')"
    )
    with site.unchanged(), interrupted(Comparison, "keep_rows"):
        assert "interrupted" in site.with_spare(*names, code=1)["stderr"]
    undo, batches = UndoPlan._undo, iter(range(2))

    def undo_two_batches(*arguments):
        if next(batches, None) is None:
            raise OperationError("interrupted", Reason.INTERRUPTED)
        return undo(*arguments)

    with mock.patch.object(UndoPlan, "_undo", undo_two_batches):
        assert "interrupted" in site.with_spare(*names, "--batch-rows=1", code=1)["stderr"]
    assert site.with_spare(*names)["rows_undone_before"] == 2
    site.assert_equals_twin()


@releases()
def test_statement_through_a_view_restores_the_whole_server_and_reports_conflicts(site):
    site.begin(ITEMS.format("t"), "CREATE VIEW v AS SELECT * FROM t")
    names = site.mistake(STATEMENT + "UPDATE v SET price = 0")
    site.work("UPDATE t SET price = 8 WHERE id = 1")
    with site.unchanged():
        stopped = site.with_spare(*names, code=4)
    assert "Restore the whole server" in stopped["stderr"]
    assert [(row["key"], row["kind"]) for row in stopped["conflict_rows"]] == [({"id": 1}, "changed")]
    site.with_spare(*names, "--skip-conflicts")
    site.assert_equals_twin()


@releases("mysql-8.4")
def test_set_keeps_its_empty_member(site):
    values = "INSERT INTO {} VALUES (1, 1), (2, 3), (3, 0)"  # the text of the first two is '' and 'a'
    site.begin(
        "CREATE TABLE t (id INT PRIMARY KEY, s SET('', 'a'))", "CREATE TABLE keyless (id INT, s SET('', 'a'))",
        "CREATE TABLE emptied LIKE t", *map(values.format, ("t", "keyless", "emptied")),
    )  # fmt: skip
    names = site.mistake(STATEMENT + "UPDATE t SET s = 2; DELETE FROM keyless WHERE id < 3; TRUNCATE emptied")
    site.with_spare(*names)
    for table in ("t", "keyless", "emptied"):
        assert site.run(f"SELECT CAST(s AS UNSIGNED) FROM {table} ORDER BY id") == [(1,), (3,), (0,)]


@releases("mariadb-10.11")
def test_unfit_spares_and_unrepeatable_statements_are_refused(site):
    site.begin(ITEMS.format("t"))
    unrepeatable = site.mistake(STATEMENT + "DELETE FROM t WHERE id = 1 AND SYSDATE() > 0")
    very_long = site.mistake(STATEMENT + f"DELETE FROM t WHERE id = 2 AND HEX(UUID()) <> '{'x' * (1 << 20)}'")
    names = site.mistake(STATEMENT + "DELETE FROM t")
    silent = site.archived.pool.server(site.release, {"skip-log-bin": None})
    with site.unchanged():
        assert "is a live source" in site.with_spare(*names, code=1, server=site.source)["stderr"]
        assert "with --log-bin" in site.with_spare(*names, code=1, server=silent)["stderr"]
        assert "calls SYSDATE()" in site.with_spare(*unrepeatable, code=3)["stderr"]
        assert "calls UUID()" in site.with_spare(*very_long, code=3)["stderr"]
    with mock.patch.object(site, "spare", site.archived.pool.server(site.release)):
        site.spare.sql("CREATE DATABASE mine", "CREATE TABLE mine.t (id INT PRIMARY KEY)")
        assert "Use an empty server" in site.with_spare(*names, code=1)["stderr"]
        assert len(site.spare.sql("SHOW TABLES FROM mine")) == 1
    site.run("TRUNCATE t")
    assert site.with_spare(*names, code=3, server=silent)["reason"] == "table_changed"


@releases()
def test_table_whose_ids_the_spare_would_make_up_is_refused(site):
    site.begin("CREATE TABLE t (n INT); INSERT INTO t VALUES (1), (2)")
    site.work("ALTER TABLE t ADD id SERIAL PRIMARY KEY")
    names = site.mistake(STATEMENT + "DELETE FROM t")
    with site.unchanged():
        assert "other rows than the source had in d.t" in site.with_spare(*names, code=1)["stderr"]


@releases()
def test_old_definition_settles_migrations_that_the_binlog_leaves_open(site):
    site.begin(
        "CREATE TABLE t (id INT PRIMARY KEY, a INT, b INT, n INT, e ENUM('x', 'ü'), s CHAR(3) CHARSET utf8)",
        "INSERT INTO t VALUES (1, 1, 2, -3, 'ü', 'ä'), (2, 4, 5, -6, 'x', 'ö')",
    )
    names = site.mistake("SET binlog_format = ROW; DELETE FROM t WHERE id = 1")
    site.work("ALTER TABLE t DROP a, MODIFY n BIGINT FIRST, MODIFY e ENUM('x', 'ü', 'z'), ADD c INT DEFAULT 7")
    names += site.mistake("SET binlog_format = ROW; UPDATE t SET s = 'x', e = 'z', c = 8")
    site.work("ALTER TABLE t MODIFY s VARCHAR(99)")
    assert "--spare HOST:PORT" in site.undo(*names, code=3)["stderr"]
    site.with_spare(*names)
    site.assert_equals_twin()
    with site.unchanged():
        site.with_spare(*names)


@releases("mariadb-10.11")
def test_cascade_into_a_table_that_the_mistake_then_drops(site):
    site.begin(FAMILY)
    names = site.mistake("SET binlog_format = ROW; DELETE FROM c WHERE id = 1; DROP TABLE g")
    site.with_spare(*names)
    assert "nothing is restored" in site.with_spare(*names)["stderr"]
    site.assert_equals_twin()
    names = site.mistake("SET binlog_format = ROW; DELETE FROM p WHERE id = 3")
    site.with_spare(*names, "--table=d.p", "--accept-cascades")
    if site.release != "mysql-9.7":  # which logs its cascades, so they are undone already
        assert "have also changed d.p" in site.with_spare(*names, "--table=d.c")["stderr"]
    site.assert_equals_twin()


@releases()
def test_cascade_by_a_key_that_was_dropped_since(site):
    site.begin(FAMILY)
    names = site.mistake("SET binlog_format = ROW; DELETE FROM p WHERE id = 1")
    site.work("ALTER TABLE c DROP FOREIGN KEY c_ibfk_1")
    if site.release != "mysql-9.7":
        assert site.undo(*names, code=3)["reason"] == "cascade"
    site.with_spare(*names)
    site.assert_equals_twin()


@releases()
def test_half_of_a_changed_key_is_not_skipped(site):
    site.begin(ITEMS.format("t"))
    names = site.mistake(STATEMENT + "UPDATE t SET id = 9 WHERE id = 1")
    site.run("INSERT INTO t VALUES (1, 0)")
    with site.unchanged():
        assert "lose or double" in site.with_spare(*names, "--skip-conflicts", code=4)["stderr"]
    site.run("DELETE FROM t WHERE id = 1")
    site.with_spare(*names)
    site.assert_equals_twin()


@releases()
def test_routine_is_undone_on_a_spare_that_keeps_its_users_writes(site, monkeypatch):
    monkeypatch.setattr(site, "spare", site.archived.pool.server(site.release))
    site.begin(ITEMS.format("t"))
    site.source.sql("CREATE FUNCTION d.f() RETURNS INT DETERMINISTIC BEGIN UPDATE t SET price = 0; RETURN 1; END")
    called = site.mistake(STATEMENT + "SELECT f()")
    site.with_spare(*called)
    site.assert_equals_twin()
    site.spare.sql("CREATE TABLE d.mine (id INT PRIMARY KEY)")
    names = site.mistake(STATEMENT + "DELETE FROM t")
    assert "Use an empty server" in site.with_spare(*names, code=1)["stderr"]


@pytest.mark.long
def test_only_a_clone_backup(pool):
    site = SpareSite(pool, "mysql-8.4", {"plugin-load-add": "mysql_clone.so"})
    files = ["--config", site.archived.config, "--defaults-file", site.archived.login]
    command = [*KINGBUS, "backup", "create", "--method=clone", f"--from=127.0.0.1:{site.source.port}", *files]
    with mock.patch.object(site.archived, "back_up", side_effect=lambda: run(*command)):
        site.begin(FAMILY, ITEMS.format("t"), TRIGGER)
    with supervised(site.spare):
        for table in "pt":
            site.with_spare(*site.mistake(f"{STATEMENT}DELETE FROM {table} WHERE id = 1"))
            site.assert_equals_twin()


@pytest.mark.long
def test_source_without_gtids(pool):
    site = SpareSite(pool, "mysql-8.4", NO_GTIDS)
    site.begin(ITEMS.format("t"))
    names = site.mistake(STATEMENT + "UPDATE t SET price = 0 WHERE id < 3; DELETE FROM t WHERE id = 1")
    site.work("UPDATE t SET price = 9 WHERE id > 2")
    site.rotate()
    names += site.mistake(STATEMENT + "DELETE FROM t WHERE id = 4")
    site.archived.back_up()
    site.with_spare(*names)
    site.assert_equals_twin()


@releases()
def test_search_and_columns_choose_from_a_difference_and_leave_the_returned_table(site):
    site.begin(ITEMS.format("t"), TRIGGER, ITEMS.format("u"), "ALTER TABLE u ADD n INT")
    since = f"--time=@{now(site)}"
    site.run(STATEMENT + "UPDATE u SET price = 0, n = 1; UPDATE twin.u SET n = 1; DROP TABLE t")
    for search in (["--column=d.u.price"], ["--table=d.*", "--type=ddl", "--type=insert"]):
        assert site.with_spare(since, *search)["rows"] == 4
        with site.unchanged():
            site.with_spare(since, *search)
            site.with_spare(since, *search, f"--until=@{now(site)}")
    site.assert_equals_twin()


@releases("mariadb-10.11")
def test_cascades_and_triggers_belong_to_the_selected_statement(site):
    site.begin(FAMILY, ITEMS.format("t"), TRIGGER)
    since = f"--time=@{now(site)}"
    site.run("SET binlog_format = ROW; BEGIN; DELETE FROM p WHERE id = 1; UPDATE t SET price = 0; COMMIT")
    site.run("UPDATE twin.t SET price = 0")
    site.work("DELETE FROM c WHERE id = 4")
    site.run(STATEMENT + "DELETE FROM t WHERE id = 1")
    site.with_spare(since, "--table=d.p", "--table=d.t", "--type=delete")
    site.assert_equals_twin()

    names = site.mistake(STATEMENT + "BEGIN; DELETE FROM c WHERE id = 3; DELETE FROM p WHERE id = 1; COMMIT")
    assert "--whole-transactions" in site.with_spare(*names, "--table=d.p", code=3)["stderr"]
    site.with_spare(*names, "--table=d.p", "--whole-transactions")
    site.assert_equals_twin()


@releases("mariadb-10.11")
def test_dump_shows_the_old_members_without_a_spare(site):
    site.begin(
        "SET sql_log_bin = 0; CREATE TABLE t (id INT PRIMARY KEY, a ENUM('x', 'ü'), b ENUM('ü', 'x'))",
        "SET sql_log_bin = 1; INSERT INTO t VALUES (1, 'ü', 'ü')",
    )
    site.work("ALTER TABLE t CHANGE b c ENUM('x', 'ü')")
    names = site.mistake("SET binlog_format = ROW; DELETE FROM t")
    site.work("ALTER TABLE t MODIFY a ENUM('x', 'ü', 'z'), MODIFY c ENUM('x', 'ü', 'z')")
    assert "--spare HOST:PORT" in site.undo(*names, code=3)["stderr"]  # without the archive's settings
    site.undo(*names, f"--config={site.archived.config}")
    site.assert_equals_twin()
