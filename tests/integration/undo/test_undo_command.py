"""``kingbus binlogs undo`` on real sources: what it undoes, what is a conflict, and what it refuses."""

import json
import re
import shlex
import time
from contextlib import closing, contextmanager
from contextvars import copy_context
from dataclasses import dataclass
from pathlib import Path

import click
import pytest
from integration.undo.tables import ALL_TYPES, COLUMNS, EVERY_KIND, GENERATED, KEYLESS, TRIGGER
from support.jobs.undo_site import MARIADB, MYSQL, UndoSite, rows_of
from support.pasting import pasted
from support.testbeds.chain import NO_GTIDS
from unit.cli.runner import kingbus

from kingbus_node.cli.typed import TYPED
from kingbus_node.demo.servers.replication import FilePosition, Upstream, replicate
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.recovery.search.columns import ColumnFilter
from kingbus_node.jobs.recovery.undo import plan, row_check

IN_CI = ("mysql-8.4", "mariadb-10.11")
TABLE = (
    "CREATE TABLE t (id INT PRIMARY KEY, n INT, s VARCHAR(20) UNIQUE); "
    "INSERT INTO t VALUES (1, 1, 'a'), (2, 2, 'b'), (3, 3, NULL)"
)
UPDATE = "UPDATE t SET n = n + 10"
STAMPED = (
    "CREATE TABLE t (id INT PRIMARY KEY, n INT, m INT, at DATETIME(6) NULL ON UPDATE CURRENT_TIMESTAMP(6)); "
    "INSERT INTO t VALUES (1, 1, 1, '2020-01-01'), (2, 2, 2, '2020-01-01')"
)
FAMILY = (
    "CREATE TABLE p (k VARCHAR(5) PRIMARY KEY, n INT); INSERT INTO p VALUES ('a', 1), ('b', 2); "
    "CREATE TABLE c (id INT PRIMARY KEY, k VARCHAR(5), CONSTRAINT up FOREIGN KEY (k) REFERENCES p (k) {}); "
    "INSERT INTO c VALUES (1, 'A'), (2, 'b')"
)


def releases(names, in_ci=IN_CI):
    return [pytest.param(name, marks=() if name in in_ci else pytest.mark.long) for name in names]


@pytest.fixture(scope="module")
def sites(module_pool):
    started = {}

    def site_of(release):
        if release not in started:
            started[release] = UndoSite.start(module_pool, release)
            started[release].source.sql(
                "CREATE USER managed",
                "GRANT SELECT, INSERT, UPDATE, DELETE, TRIGGER, REPLICATION CLIENT ON *.* TO managed",
                *(["GRANT SLAVE MONITOR ON *.* TO managed"] if release in MARIADB else []),
            )
        return started[release].emptied()

    return site_of


@pytest.fixture(params=releases(MYSQL + MARIADB))
def site(request, sites):
    return sites(request.param)


@pytest.fixture(params=releases(name for name in MYSQL if name != "mysql-5.7"))
def mysql(request, sites):
    return sites(request.param)


@pytest.fixture(params=releases(MARIADB))
def mariadb(request, sites):
    return sites(request.param)


@contextmanager
def global_settings(site, **values):
    before = {name: site.source.value(f"SELECT @@GLOBAL.{name}") for name in values}
    site.source.sql(*(f"SET GLOBAL {name} = {value!r}" for name, value in values.items()))
    try:
        yield
    finally:
        site.source.sql(*(f"SET GLOBAL {name} = {value!r}" for name, value in before.items()))


@dataclass(frozen=True)
class Case:
    """A mistake and later work. After the undo, the tables must be as if only `kept` had run; by default, `later`."""

    setup: str
    mistake: str
    later: str = ""
    conflicts: tuple[str, ...] = ()  # their kinds
    kept: str | None = None

    def check(self, site, *options, user="root"):
        site.run(f"{self.setup}; {self.later if self.kept is None else self.kept}")
        expected = site.rows()
        site.emptied().run(self.setup)
        names = site.mistake(self.mistake)
        site.run(self.later)
        if self.conflicts:
            with site.unchanged():
                listed = site.undo(*names, *options, code=4, user=user)
            assert sorted(row["kind"] for row in listed["conflict_rows"]) == sorted(self.conflicts)
        result = site.undo(*names, *options, "--skip-conflicts", user=user)
        assert result["conflicts"] == len(self.conflicts)
        assert site.rows() == expected
        assert {row[3] for row in site.run(f"CHECK TABLE {', '.join(expected)}")} == {"OK"}
        with site.unchanged():
            assert site.undo(*names, "--skip-conflicts", user=user)["action"] == "unchanged"


CASES = {
    "every-type": Case(ALL_TYPES, EVERY_KIND),
    "float-at-its-limit": Case(
        "CREATE TABLE t (f FLOAT(12,4), n INT); CREATE TABLE k (f FLOAT(12,4) PRIMARY KEY, n INT)",
        "INSERT INTO t VALUES (99999999, 1), (-99999999, 2), (0.1, 3); INSERT INTO k SELECT * FROM t",
    ),  # which is stored as 1e8, beyond the range of the column
    "other-column-changed": Case(TABLE, UPDATE, "UPDATE t SET s = 'z' WHERE id = 2"),
    "row-changed-often": Case(
        TABLE, f"{UPDATE}; UPDATE t SET id = id + 1 ORDER BY id DESC; {UPDATE}; INSERT INTO t VALUES (1, 0, 'c'); "
        "DELETE FROM t WHERE id < 3",
    ),
    "unique-values-swapped": Case(
        TABLE, "BEGIN; UPDATE t SET s = 'x' WHERE id = 1; UPDATE t SET s = 'a' WHERE id = 2; "
        "UPDATE t SET s = 'b' WHERE id = 1; COMMIT", UPDATE,
    ),
    "triggers": Case(f"{TABLE}; {TRIGGER}", f"{UPDATE}; DELETE FROM t WHERE id = 1; INSERT INTO t (id) VALUES (4)"),
    "index-added": Case(
        TABLE, UPDATE, "ALTER TABLE t ADD KEY (n), AUTO_INCREMENT = 5; OPTIMIZE TABLE t; "
        "CREATE TABLE IF NOT EXISTS t (x INT)",
    ),
    "xa": Case(TABLE, f"XA START 'x'; {UPDATE}; XA END 'x'; XA PREPARE 'x'; XA COMMIT 'x'"),
    "xa-one-phase": Case(TABLE, f"XA START 'x'; {UPDATE}; XA END 'x'; XA COMMIT 'x' ONE PHASE"),
    "stamped": Case(STAMPED, UPDATE, "UPDATE t SET m = 5, at = '2030-01-01' WHERE id = 2"),
    "generated": Case(GENERATED, f"{UPDATE}; DELETE FROM t WHERE id = 1", "UPDATE t SET m = 5 WHERE id = 2"),
    "generated-untouched": Case(GENERATED, UPDATE),
    "keyless": Case(
        KEYLESS, "UPDATE t SET n = 2 LIMIT 1; DELETE FROM t WHERE n = 1; INSERT INTO t VALUES (2, 'a', 0.1)",
    ),
    "parent-and-child": Case(FAMILY.format(""), "BEGIN; DELETE FROM c; DELETE FROM p; COMMIT"),
    "parent-before-child": Case(FAMILY.format(""), "SET foreign_key_checks = 0; DELETE FROM p; DELETE FROM c"),
    "parent-replaced": Case(
        FAMILY.format(""), "SET foreign_key_checks = 0; DELETE FROM p; INSERT INTO p VALUES ('a', 5), ('b', 6)",
    ),
    "passing-parent": Case(
        FAMILY.format(""),
        "BEGIN; INSERT INTO p VALUES ('n', 0); UPDATE c SET k = 'n'; DELETE FROM c; DELETE FROM p WHERE n = 0; COMMIT",
    ),
    "inserted-family": Case(FAMILY.format(""), "INSERT INTO p VALUES ('n', 0); INSERT INTO c VALUES (9, 'N')"),
    "column-changed-again": Case(
        TABLE, UPDATE, "UPDATE t SET n = 7 WHERE id = 2", ("changed",),
    ),
    "inserted-row-changed": Case(
        TABLE, "INSERT INTO t VALUES (4, 4, 'd'), (5, 5, 'e')", "UPDATE t SET s = 'D' WHERE id = 4", ("changed",),
        "INSERT INTO t VALUES (4, 4, 'D')",
    ),
    "rows-deleted-since": Case(
        TABLE, f"INSERT INTO t (id) VALUES (4); {UPDATE}; {UPDATE}",
        "SET binlog_format = STATEMENT; DELETE FROM t WHERE id IN (2, 4); UPDATE t SET s = 'z' WHERE id = 1",
    ),
    **{
        f"new-key-in-{form}-format": Case(
            TABLE, UPDATE, f"SET binlog_format = {form}; UPDATE t SET id = 9 WHERE id = 2", ("row_gone",),
            "UPDATE t SET id = 9, n = 12 WHERE id = 2",
        )
        for form in ("row", "statement")
    },
    "new-key-by-a-cascade": Case(
        f"{TABLE}; CREATE TABLE c (t INT KEY, n INT, FOREIGN KEY (t) REFERENCES t (id) ON UPDATE CASCADE); "
        "INSERT INTO c VALUES (1, 1), (2, 2)", "UPDATE c SET n = 0", "UPDATE t SET id = 9 WHERE id = 2", ("row_gone",),
        "UPDATE t SET id = 9 WHERE id = 2; UPDATE c SET n = 0 WHERE t = 9",
    ),
    "repaired-by-hand": Case(GENERATED, f"{UPDATE}, m = m + 1; {UPDATE}, m = m + 1", "UPDATE t SET n = 2 WHERE id = 2"),
    "intermediate-value": Case(TABLE, f"{UPDATE}; {UPDATE}", "UPDATE t SET n = 12 WHERE id = 2", ("changed",)),
    "inserted-again-by-hand": Case(
        FAMILY.format(""), "DELETE FROM c; DELETE FROM p", "INSERT INTO p VALUES ('a', 1)", kept="",
    ),
    "keys-exist-again": Case(
        TABLE, "DELETE FROM t", "INSERT INTO t VALUES (1, 0, NULL), (9, 0, 'B')", ("key_exists", "key_exists"),
        "DELETE FROM t WHERE id < 3; INSERT INTO t VALUES (1, 0, NULL), (9, 0, 'B')",
    ),
    "row-is-skipped-whole": Case(
        TABLE, "BEGIN; INSERT INTO t VALUES (4, 4, 'd'); UPDATE t SET n = n + 10; COMMIT",
        "UPDATE t SET s = 'e' WHERE id = 4", ("changed",), "INSERT INTO t VALUES (4, 14, 'e')",
    ),
    "key-is-not-freed": Case(
        TABLE, "UPDATE t SET id = id + 1 ORDER BY id DESC", "INSERT INTO t VALUES (1, 0, NULL)", ("key_exists",) * 3,
        "UPDATE t SET id = id + 1 ORDER BY id DESC; INSERT INTO t VALUES (1, 0, NULL)",
    ),
    "keyless-row-changed": Case(
        KEYLESS, "UPDATE t SET n = 2", "UPDATE t SET s = 'b' WHERE f IS NULL", ("row_gone",),
        "UPDATE t SET s = 'b', n = 2 WHERE f IS NULL",
    ),
    "parent-gone": Case(
        FAMILY.format(""), "DELETE FROM c", "DELETE FROM p WHERE k = 'b'", ("parent_gone",),
        "DELETE FROM c WHERE id = 2; DELETE FROM p WHERE k = 'b'",
    ),
    "parent-is-another-row": Case(
        FAMILY.format(""), "DELETE FROM c; DELETE FROM p", "INSERT INTO p VALUES ('a', 7)",
        ("key_exists", "parent_gone"), "DELETE FROM c WHERE id = 1; UPDATE p SET n = 7 WHERE k = 'a'",
    ),
    "children-since": Case(
        FAMILY.format("ON DELETE CASCADE"), "INSERT INTO p VALUES ('m', 0), ('n', 0)", "INSERT INTO c VALUES (9, 'N')",
        ("has_children",), "INSERT INTO p VALUES ('n', 0); INSERT INTO c VALUES (9, 'N')",
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", CASES)
def test_mistake_is_undone_except_for_its_conflicts(site, name):
    CASES[name].check(site)


def test_new_key_is_noticed_beside_a_statement_even_if_the_columns_are_not_known(site, monkeypatch):
    monkeypatch.setattr(ColumnFilter, "positions", lambda *_: None)
    later = (
        "SET binlog_format = MIXED; BEGIN; UPDATE t SET s = 'z' WHERE id = 1; "
        "UPDATE t SET id = 9 WHERE id = 2 AND LENGTH(UUID()); COMMIT"
    )
    kept = "UPDATE t SET s = 'z' WHERE id = 1; UPDATE t SET id = 9, n = 12 WHERE id = 2"
    Case(TABLE, UPDATE, later, ("row_gone",), kept).check(site)


@pytest.mark.parametrize("name", CASES)
@pytest.mark.parametrize("release", releases(MYSQL + MARIADB, in_ci=["mariadb-10.11"]))
@pytest.mark.long(but="mariadb-10.11-every-type")
def test_untraced_batches_of_single_rows_give_the_same_result(sites, release, name, monkeypatch):
    add = row_check.RowCheck.add
    monkeypatch.setattr(row_check.RowCheck, "add", lambda self, groups, **_: add(self, groups))
    monkeypatch.setattr(row_check, "_TRACKED_FORMS", 0)
    CASES[name].check(sites(release), "--batch-rows=1")


@pytest.mark.parametrize(
    "name", ["every-type", "row-changed-often", "stamped", "generated", "keyless", "float-at-its-limit"]
)
def test_account_of_a_managed_service_undoes_with_sql(site, name):
    CASES[name].check(site, user="managed")


@pytest.mark.parametrize("name", ["every-type", "row-changed-often", "stamped", "keyless"])
def test_dry_run_prints_sql_that_has_the_same_effect(site, name):
    case = CASES[name]
    site.run(case.setup)
    names = site.mistake(case.mistake)
    site.run(case.later)
    with site.unchanged():
        script = site.command(*names, "--dry-run").stdout
    statements = [line for line in script.splitlines() if not line.startswith("--")]
    with closing(site.source.connect(database="d")) as connection, connection.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)
    found = site.rows()
    site.emptied().run(f"{case.setup}; {case.later}")
    assert found == site.rows()
    assert "BINLOG" not in script


def test_rows_that_need_no_undo_are_counted_and_recorded_as_done(site):
    site.run(TABLE)
    names = site.mistake(UPDATE)
    site.run("UPDATE t SET n = 1 WHERE id = 1; DELETE FROM t WHERE id = 2")
    result = site.undo(*names, "--batch-rows=1")
    assert (result["rows"], result["rows_already_restored"], result["rows_deleted_since"]) == (1, 1, 1)
    assert site.run("SELECT id, n FROM t ORDER BY id") == [(1, 1), (3, 3)]
    site.run(UPDATE)
    with site.unchanged():
        site.undo(*names)


@pytest.mark.long(but="mysql-8.4")
def test_dry_run_is_readable(site):
    site.run(TABLE)
    names = site.mistake("BEGIN; UPDATE t SET n = 5 WHERE id = 2; DELETE FROM t WHERE id = 1; COMMIT")
    assert site.command(*names, "--dry-run").stdout.splitlines()[-4:-1] == [
        "INSERT INTO `d`.`t` (`id`, `n`, `s`) VALUES (1, 1, 'a');",
        "UPDATE `d`.`t` SET `n` = 2 WHERE `id` = 2;",
        "COMMIT;",
    ]
    planned = site.command(*names, "--dry-run", "-o", "json")
    fields = json.loads(planned.stdout)
    assert (fields["dry_run"], fields["rows"], "COMMIT;" in planned.stderr) == (True, 2, True)


def test_rows_that_only_the_server_rejects_are_conflicts(site):
    prefix = "CREATE TABLE t (id INT PRIMARY KEY, s VARCHAR(9), UNIQUE (s(2))); "
    prefix += "INSERT INTO t VALUES (1, 'aa1'), (2, 'bb1'), (3, 'cc1')"
    taken = "INSERT INTO t VALUES (8, 'aa2'), (9, 'cc2')"
    site.run(prefix)
    names = site.mistake("DELETE FROM t")
    site.run(taken)
    with site.unchanged():
        assert site.undo(*names, code=4)["conflict_rows"][0]["kind"] == "key_exists"
    assert site.undo(*names, "--skip-conflicts")["conflicts"] == 2
    assert site.run("SELECT id FROM t ORDER BY id") == [(2,), (8,), (9,)]


@pytest.mark.parametrize("release", releases(name for name in MYSQL + MARIADB if name != "mysql-5.7"))
def test_merged_row_must_pass_its_check_constraint(sites, release):
    site = sites(release)
    site.run("CREATE TABLE t (id INT PRIMARY KEY, n INT, m INT, CHECK (n > m)); INSERT INTO t VALUES (1, 2, 1)")
    names = site.mistake(UPDATE)
    site.run("UPDATE t SET m = 5")
    with site.unchanged():
        assert site.undo(*names, code=4)["conflict_rows"][0]["kind"] == "rejected"


UNLOGGED = "SET sql_log_bin = 0; "
REFUSALS = {
    "ddl": (TABLE, "TRUNCATE t", "", "ddl"),
    "column-dropped": (TABLE, "ALTER TABLE t DROP n", "", "ddl"),
    "statement": (TABLE, f"SET binlog_format = STATEMENT; {UPDATE}", "", "statement"),
    "minimal": (TABLE, f"SET binlog_row_image = MINIMAL; {UPDATE}", "", "row_image"),
    "myisam": (f"{TABLE}; ALTER TABLE t ENGINE = MyISAM", UPDATE, "", "non_transactional"),
    "xa-rolled-back": (TABLE, f"XA START 'x'; {UPDATE}; XA END 'x'; XA PREPARE 'x'; XA ROLLBACK 'x'", "", "xa"),
    "columns-swapped": (TABLE, "DELETE FROM t", "ALTER TABLE t MODIFY n INT FIRST", "table_changed"),
    "table-replaced": (TABLE, "DELETE FROM t", "CREATE TABLE u LIKE t; RENAME TABLE t TO o, u TO t", "table_changed"),
    "altered-unlogged": (TABLE, UPDATE, f"{UNLOGGED}ALTER TABLE t ADD m INT", "table_changed"),
}


@pytest.mark.parametrize("name", REFUSALS)
def test_refusal_names_its_reason_and_the_way_out(site, name):
    setup, mistake, later, reason = REFUSALS[name]
    site.run(setup)
    names = site.mistake(mistake)
    site.run(later)
    with site.unchanged():
        result = site.undo(*names, code=3)
    assert (result["action"], result["reason"]) == ("refused", reason)
    if name in ("ddl", "statement", "minimal", "columns-swapped"):
        command = shlex.join(["kingbus", *site.arguments(*names, "--yes", "-o", "json"), "--spare", "HOST:PORT"])
    else:
        command = f"kingbus restore --into HOST:PORT --table d.t --before-gtid {names[0]}"
    assert f"`{command}" in result["stderr"]


def test_advice_names_every_table_that_a_cascade_reaches(mariadb):
    site, child = mariadb, "CREATE TABLE {} (id INT, KEY (id), FOREIGN KEY (id) REFERENCES {} (id) ON DELETE CASCADE)"
    site.run("; ".join([TABLE, *(child.format(*pair) for pair in ("at", "bt", "cb"))]))
    assert "in d.a, d.b, d.c, d.t from a backup" in site.undo(*site.mistake("DELETE FROM t"), code=3)["stderr"]


def test_possible_cascade_is_refused_unless_it_is_accepted_or_logged(site):
    site.run(FAMILY.format("ON DELETE CASCADE"))
    names = site.mistake("DELETE FROM p WHERE k = 'a'")
    is_logged = site.release == "mysql-9.7"
    if not is_logged:
        with site.unchanged():
            result = site.undo(*names, code=3)
        assert result["reason"] == "cascade"
        assert "in d.c, d.p from a backup" in result["stderr"]
    site.undo(*names, "--table=d.p", *([] if is_logged else ["--accept-cascades"]))
    assert site.run("SELECT COUNT(*), (SELECT COUNT(*) FROM c) FROM p") == [(2, 2 if is_logged else 1)]


def test_unknown_transactions_and_bad_names_change_nothing(site):
    site.run(TABLE)
    (name,) = site.mistake(UPDATE)
    with site.unchanged():
        assert site.undo(f"{name}999", code=3)["reason"] == "not_in_binlog"
        assert site.undo(f"{site.end()[0]}:5", code=3)["reason"] == "not_in_binlog"
        assert "expected" in site.undo("yesterday", code=2)["stderr"]
        assert "only d.t. Check the pattern" in site.undo(name, "--table=d.u", code=1)["stderr"]
        assert "\nError: nothing was changed. To undo without a question, add --yes" in site.command(name).stderr


@pytest.mark.long(but="mysql-8.4")
def test_purged_transaction_is_told_from_a_mistyped_one(site):
    site.run(TABLE)
    (name,) = site.mistake(UPDATE)
    site.rotate()
    site.run("DELETE FROM t")
    assert "do not have" in site.undo(f"{name}999", code=3)["stderr"]  # waits until the node has the new file
    purge = kingbus("binlogs", "purge", "--to", site.end()[0], f"--admin=http://127.0.0.1:{site.node.admin_port}")
    assert purge.exit_code == 0, purge.output
    wait_until(lambda: len(site.node.request("GET", "/v1/binlogs")[1]) == 1, 60, "the purge")
    with site.unchanged():
        refusal = site.undo(name, code=3)["stderr"]
        assert "do not have" in site.undo(f"{name}999", code=3)["stderr"]
    assert f"has purged {name}" in refusal


def test_triggers_are_refused_without_the_right_to_binlog_statements(site):
    site.run(f"{TABLE}; {TRIGGER}")
    names = site.mistake(UPDATE)
    with site.unchanged():
        assert site.undo(*names, code=3, user="managed")["reason"] == "triggers"
        with global_settings(site, binlog_row_image="MINIMAL"):
            is_free = site.release == "mysql-5.7"  # any account may set it there
            assert site.undo(*names, code=3, user="managed")["reason"] == ("triggers" if is_free else "settings")


def test_keep_table_advice_works_when_pasted(mysql, tmp_path):
    name = "`touch it's $old`"
    mysql.run(
        f"{TABLE}; CREATE TABLE {name} (id INT PRIMARY KEY); "
        f"CREATE TRIGGER odd BEFORE DELETE ON {name} FOR EACH ROW SET @x = 1"
    )
    names = mysql.mistake(f"BEGIN; DELETE FROM t; INSERT INTO {name} VALUES (7); COMMIT")
    advice = mysql.undo(*names, code=3, user="managed")["stderr"].split("or add ")[1].split(" to leave")[0]
    mysql.undo(*names, *pasted(advice, tmp_path), user="managed")
    assert mysql.source.sql("SELECT * FROM d.t")
    assert mysql.source.sql(f"SELECT * FROM d.{name}")


def test_privileges_that_the_refusal_names_are_enough_for_triggers(site):
    site.run(f"{TABLE}; {TRIGGER}")
    before, names = site.rows(), site.mistake(UPDATE)
    monitor = ", SLAVE MONITOR" if site.is_mariadb else ""
    site.run(
        f"CREATE USER advised; GRANT SELECT, INSERT, UPDATE, DELETE, REPLICATION CLIENT{monitor} ON *.* TO advised"
    )
    advice = site.undo(*names, code=3, user="advised")["stderr"].split("Use an account with ")[1].split(",")[0]
    site.run(f"GRANT {advice.replace(' and ', ', ')} ON *.* TO advised")
    site.undo(*names, user="advised")
    assert site.rows() == before


def test_replication_applier_is_enough_for_triggers(mysql):
    mysql.source.sql(
        "CREATE USER IF NOT EXISTS azure",
        "GRANT SELECT, INSERT, UPDATE, DELETE, REPLICATION CLIENT, REPLICATION_APPLIER ON *.* TO azure",
    )
    CASES["triggers"].check(mysql, user="azure")


def test_json_that_sql_cannot_spell_is_exact_or_refused(mysql):
    mysql.run("CREATE TABLE t (id INT PRIMARY KEY, j JSON); INSERT INTO t VALUES (1, JSON_ARRAY(DATE'2020-01-01'))")
    mysql.run("INSERT INTO t VALUES (2, '[1, \"long\"]'); UPDATE t SET j = JSON_REMOVE(j, '$[1]') WHERE id = 2")
    typed, with_free_space = mysql.mistake("DELETE FROM t WHERE id = 1; DELETE FROM t")
    with mysql.unchanged():
        assert mysql.undo(typed, with_free_space, "--batch-rows=1", code=3, user="managed")["reason"] == "not_applied"
    mysql.undo(with_free_space, user="managed")
    mysql.undo(typed)
    assert mysql.run("SELECT JSON_TYPE(j->'$[0]') FROM t ORDER BY id") == [("DATE",), ("INTEGER",)]


def test_compressed_transactions_are_undone_once_and_partial_json_is_refused(mysql):
    with global_settings(mysql, binlog_transaction_compression=1):
        CASES["every-type"].check(mysql)
    names = mysql.mistake(
        f"SET binlog_row_value_options = PARTIAL_JSON; UPDATE t SET {COLUMNS[-1]} = JSON_SET({COLUMNS[-1]}, '$.a', 1)"
    )
    assert mysql.undo(*names, code=3)["reason"] == "partial_json"


def test_special_tables_of_mariadb(mariadb):
    hashed = (
        "CREATE TABLE t (id UUID PRIMARY KEY, b TEXT COMPRESSED, u BLOB, n INT, UNIQUE (u, n)); "
        "INSERT INTO t VALUES ('123e4567-e89b-12d3-a456-426614174000', REPEAT('x', 999), 'u', 1)"
    )
    with global_settings(mariadb, log_bin_compress=1, log_bin_compress_min_len=10):
        Case(hashed, "UPDATE t SET b = 'y', u = 'v'", "UPDATE t SET n = 2").check(mariadb)
    mariadb.emptied().run(f"{TABLE}; ALTER TABLE t ADD SYSTEM VERSIONING")
    assert mariadb.undo(*mariadb.mistake(UPDATE), code=3)["reason"] == "table_type"


def test_second_run_keeps_a_change_that_was_made_again_on_purpose(site):
    site.run(TABLE)
    names = site.mistake("DELETE FROM t")
    assert site.command(*names, "--yes").stdout == f"Undid 3 row changes on 127.0.0.1:{site.source.port}.\n"
    site.run("DELETE FROM t")
    site.rotate()
    assert site.undo(*names)["rows_undone_before"] == 3
    assert site.run("SELECT COUNT(*) FROM t") == [(0,)]


@pytest.mark.long(but="mysql-8.4")
def test_second_run_names_the_way_on_if_the_undo_was_undone(site):
    site.run(TABLE)
    before, names = site.rows(), site.mistake("DELETE FROM t")

    def undo(*transactions):
        start = site.end()
        site.undo(*transactions)
        return site.transactions_since(start)

    (taken_back,) = undo(*undo(*names))
    with site.unchanged():
        login = f"--defaults-file={site.directory}/root.cnf"
        again = f"kingbus binlogs undo {taken_back} {login} --admin http://127.0.0.1:{site.node.admin_port}"
        assert site.command(*names).stdout.endswith(f"To repeat it: {again}\n")
    undo(taken_back)
    assert site.undo(*names)["taken_back_by"] == []
    assert site.rows() == before


@pytest.mark.long(but="mysql-8.4")
def test_search_suggests_an_undo_on_the_same_cluster(site):
    site.run(TABLE.replace(" t ", " hinted "))
    (name,) = site.mistake("DELETE FROM hinted")
    admin = f"--admin=http://127.0.0.1:{site.node.admin_port}"
    search = "binlogs", "search", "--table", "d.hinted", "--type=delete"
    wait_until(lambda: name in kingbus(admin, *search).stdout, 60, "the node to have the mistake")
    assert kingbus(admin, *search).stderr.endswith(f"binlogs undo {name} {admin}\n")

    plugin = copy_context()
    plugin.run(TYPED.set, ["-nshop", *search, "--pod=leader", "-c", "orders", "--context=a {b}"])
    hint = plugin.run(kingbus, admin, *search).stderr
    assert hint.endswith(f"binlogs undo {name} -nshop -c orders '--context=a {{b}}'\n")


def test_tables_and_transactions_can_be_undone_in_parts(site):
    site.run(f"{TABLE}; CREATE TABLE u LIKE t; INSERT INTO u SELECT * FROM t")
    before, start = site.rows(), site.end()
    first, _, last = site.mistake(f"BEGIN; {UPDATE}; DELETE FROM u; COMMIT; CREATE TABLE x (n INT); {UPDATE}")
    whole = f"{first}..{last.split('-')[-1]}" if site.is_mariadb else f"{first}-{last.split(':')[-1]}"
    assert site.undo(whole, "--table=u")["rows"] == 3
    assert site.undo(last, f"{start[0]}:{start[1]}", first)["rows"] == 6
    assert site.rows() == before | {"`x`": []}


def test_interrupted_undo_continues_and_keeps_its_list(site, monkeypatch):
    site.run(f"{TABLE}; INSERT INTO t (id) VALUES (4), (5), (6)")
    names = site.mistake("DELETE FROM t")
    site.run("INSERT INTO t (id, n) VALUES (6, 0), (1, 0)")
    report = plan.UndoPlan.report

    def interrupt(self, what, batch):
        if what == "Undone":
            raise KeyboardInterrupt
        report(self, what, batch)

    with monkeypatch.context() as patch:
        patch.setattr(plan.UndoPlan, "report", interrupt)
        site.undo(*names, "--skip-conflicts", "--batch-rows=2", code=1)
    site.run("DELETE FROM t WHERE id = 5")
    result = site.undo(*names, "--skip-conflicts", "--batch-rows=3")
    assert (result["rows_undone_before"], result["rows"]) == (2, 3)
    assert site.run("SELECT id FROM t ORDER BY id") == [(1,), (2,), (3,), (4,), (6,)]
    saved = [json.loads(line) for line in Path(result["saved_to"]).read_text().splitlines()]
    assert [(line["key"], line["before"]["n"]) for line in saved] == [({"id": 6}, None), ({"id": 1}, 1)]


@pytest.mark.parametrize(
    ("meanwhile", "code"), [("UPDATE t SET n = 0 WHERE id = 1", 4), ("ALTER TABLE t MODIFY n INT FIRST", 3)]
)
def test_changes_during_the_question_are_noticed(site, monkeypatch, meanwhile, code):
    site.run(TABLE)
    names = site.mistake(UPDATE)
    monkeypatch.setattr(click, "confirm", lambda *_, **__: site.run(meanwhile) or True)
    assert site.command(*names).exit_code == code
    assert site.run("SELECT n FROM t WHERE id > 1 ORDER BY id") == [(12,), (13,)]


def test_undo_is_logged_like_any_transaction_whatever_the_defaults(site):
    site.run(TABLE)
    names = site.mistake(f"SET timestamp = 1000000000; {UPDATE} WHERE id = 1")
    site.run("UPDATE t SET s = 'later' WHERE id = 1")
    start, began = site.end(), int(time.time())
    texts = "binlog_annotate_row_events" if site.is_mariadb else "binlog_rows_query_log_events"
    defaults = {"binlog_row_image": "MINIMAL", "binlog_format": "STATEMENT", "completion_type": "RELEASE", texts: 1}
    with global_settings(site, **defaults, autocommit=0, time_zone="+09:00"):
        site.undo(*names)
    site.undo(*names)  # waits until the node has it
    admin = f"--admin=http://127.0.0.1:{site.node.admin_port}"
    printed = kingbus("binlogs", "events", start[0], f"--from={start[1]}", "--rows", "-o", "json", admin).stdout
    events = [json.loads(line) for line in printed.splitlines()]
    assert {event["server_id"] for event in events} == {site.source.server_id}
    assert all(began - 1 <= event["timestamp"] <= time.time() for event in events)
    assert [row for event in events for row in event["rows"]] == [
        {"before_values": {"@1": 1, "@2": 11, "@3": "later"}, "after_values": {"@1": 1, "@2": 1, "@3": "later"}}
    ]
    assert [event["info"][:23] for event in events if "SAVEPOINT" in event["info"]] == ["SAVEPOINT `kingbus_undo"]
    assert not {"Rows_query", "Annotate_rows"} & {event["type"] for event in events}


@pytest.mark.parametrize("release", releases(MYSQL + MARIADB))
def test_replica_follows_and_is_not_taken_for_the_source(pool, release):
    site = UndoSite.start(pool, release, {} if release in MARIADB else NO_GTIDS).emptied()
    replica = pool.server(site.release, {"slave-run-triggers-for-rbr": "YES"} if site.is_mariadb else NO_GTIDS)
    start = None if site.is_mariadb else (site.end()[0], 4)
    replicate(replica, Upstream(site.node.port), start and FilePosition(*start))
    site.run(f"{GENERATED}; {TRIGGER}")
    before = site.rows()
    site.mistake(f"BEGIN; {UPDATE}; DELETE FROM t WHERE id = 1; COMMIT")
    admin = f"--admin=http://127.0.0.1:{site.node.admin_port}"
    hint = wait_until(
        lambda: re.search(r"binlogs undo (\S+)", kingbus("binlogs", "search", "--type=delete", admin).stderr),
        60,
        "a hint",
    )
    with site.unchanged():
        assert "not the cluster's source" in site.undo(hint[1], f"--source=127.0.0.1:{replica.port}", code=1)["stderr"]
        with global_settings(site, read_only=1):
            assert "read-only" in site.undo(hint[1], code=1)["stderr"]
    site.undo(hint[1], f"--source=localhost:{site.source.port}")
    assert site.undo(hint[1])["action"] == "unchanged"
    site.run("CREATE DATABASE caught_up")
    wait_until(lambda: replica.sql("SHOW DATABASES LIKE 'caught_up'"), 120, "the replica to catch up")
    assert rows_of(replica) == site.rows() == before
