"""``kingbus binlogs undo`` of chosen columns, kinds and times, and ``kingbus binlogs search --column``."""

import json
import time
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from support.jobs.undo_site import UndoSite, now
from unit.cli.runner import kingbus

from kingbus_node.cli import times
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.recovery.undo import plan

ROWS = "INSERT INTO t (id, a, b) VALUES (1, 1, 1), (2, 2, 2), (3, 3, 3)"
TABLE = f"CREATE TABLE t (id INT PRIMARY KEY, a INT, b INT); {ROWS}"
BOTH = "UPDATE t SET a = a + 10, b = b + 10"
VERSIONED = f"{TABLE}; ALTER TABLE t ADD version INT DEFAULT 0"
SAVE = "UPDATE t SET version = version + 1"
AUDITED = f"{TABLE}; CREATE TABLE audit (n INT AUTO_INCREMENT KEY, what TEXT); " + "; ".join(
    f"CREATE TRIGGER on_{kind} {when} {kind} ON t FOR EACH ROW INSERT INTO audit (what) VALUES ('{kind}')"
    for when, kind in (("BEFORE", "delete"), ("AFTER", "update"), ("AFTER", "insert"))
)
SHAPES = {
    "generated": "id INT PRIMARY KEY, a INT, b INT, g INT AS (a * b) STORED, h INT AS (b + 1) STORED, "
    "v INT AS (a + 1), KEY (g), KEY (v), CHECK (a < 99 + b)",
    "half_a_key": "id INT, a INT, b INT, PRIMARY KEY (a, b)",
    "keyless": "id INT, a INT, b INT",
    "wide": f"id INT PRIMARY KEY, b INT, {', '.join(f'c{n} TEXT' for n in range(60))}, a INT, UNIQUE (a, b)",
}


@pytest.fixture(scope="module", params=["mysql-8.4", pytest.param("mariadb-10.11", marks=pytest.mark.long)])
def started(request, module_pool):
    site = UndoSite.start(module_pool, request.param)
    monitor = ", SLAVE MONITOR" if site.is_mariadb else ""
    grant = f"GRANT SELECT, INSERT, UPDATE, DELETE, TRIGGER, REPLICATION CLIENT{monitor} ON *.* TO managed"
    site.source.sql("CREATE USER managed", grant)
    return site


@pytest.fixture
def site(started):
    return started.emptied()


def values(site):
    return site.run("SELECT id, a, b FROM t ORDER BY id")


@contextmanager
def after_first_batch(action):
    report, actions = plan.UndoPlan.report, [action]

    def act(self, what, batch):
        if what == "Undone" and actions:
            actions.pop()()
        report(self, what, batch)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(plan.UndoPlan, "report", act)
        yield


def interrupt():
    raise KeyboardInterrupt


@pytest.mark.parametrize("user", ["root", "managed"])
@pytest.mark.parametrize("shape", SHAPES)
def test_columns_are_undone_one_after_the_other(site, shape, user):
    site.run(f"CREATE TABLE t ({SHAPES[shape]}); {ROWS}; UPDATE t SET b = b + 10")
    without_a = site.rows()
    site.run("UPDATE t SET b = b - 10")
    before, names = site.rows(), site.mistake(BOTH)
    for options, expected in ((["--column=d.`t`.A"], without_a), ([], before)):
        assert site.undo(*names, *options, "--batch-rows=2", user=user)["rows"] == 3
        assert site.rows() == expected
        with site.unchanged():
            assert site.undo(*names, *options, user=user)["rows_undone_before"] == 3
    assert site.run("CHECK TABLE t")[0][3] == "OK"


def test_column_leaves_inserts_deletes_and_other_tables(site):
    site.run(f"{TABLE}; CREATE TABLE u (n INT)")
    names = site.mistake(
        f"BEGIN; DELETE FROM t WHERE id = 3; {BOTH}; UPDATE t SET a = IF(id = 1, NULL, a), b = 7; "
        "INSERT INTO t VALUES (4, 4, 4); INSERT INTO u VALUES (1); COMMIT"
    )
    site.run("TRUNCATE u")
    with site.unchanged():
        shown = site.command(*names, "--column=a", "--dry-run").output
    assert "Only updates of d.t.a are undone" in shown
    assert "UPDATE `d`.`t` SET `a` = 2 WHERE `id` = 2" in shown
    assert site.undo(*names, "--column=a")["rows"] == 3
    assert values(site) == [(1, 1, 7), (2, 2, 7), (4, 4, 4)]


def test_kept_column_stays_in_updates_only(site):
    site.run(TABLE)
    names = site.mistake(f"DELETE FROM t WHERE id = 3; INSERT INTO t VALUES (4, 4, 4); {BOTH}; {BOTH}")
    site.undo(*names, "--keep-column=b")
    assert values(site) == [(1, 1, 21), (2, 2, 22), (3, 3, 3)]


def test_automatic_time_is_kept_by_column_and_is_no_reason_to_suggest_one(site):
    site.run(f"{TABLE}; ALTER TABLE t ADD at DATETIME(6) ON UPDATE CURRENT_TIMESTAMP(6)")
    names = site.mistake("UPDATE t SET a = 0")
    site.run("UPDATE t SET a = 5 WHERE id = 1")
    assert site.undo(*names, code=4)["suggested_options"] == []
    stamps = site.run("UPDATE t SET a = 0; SELECT at FROM t ORDER BY id")
    site.undo(*names, "--column=a")
    assert site.run("SELECT at FROM t ORDER BY id") == stamps
    site.undo(*names)
    assert site.run("SELECT a, at FROM t ORDER BY id") == [(1, *stamps[0]), (2, None), (3, None)]


def test_interrupted_column_is_not_undone_twice_after_a_migration(site):
    site.run(TABLE)
    names = site.mistake(BOTH)
    with after_first_batch(interrupt):
        site.undo(*names, "--column=a", "--batch-rows=1", code=1)
    site.run("UPDATE t SET a = 13 WHERE id = 3; ALTER TABLE t ADD z INT FIRST")
    site.undo(*names)
    assert values(site) == [(1, 1, 1), (2, 2, 2), (3, 13, 3)]


def test_types_are_undone_one_after_the_other(site):
    site.run(TABLE)
    names = site.mistake(f"BEGIN; {BOTH}; DELETE FROM t WHERE id = 3; INSERT INTO t VALUES (4, 4, 4); COMMIT")
    first = site.undo(*names, "--type=delete")
    assert first["rows"] == 1
    assert "which --type leaves out:\n  d.t: 3 updated, 1 inserted\n" in first["stderr"]
    assert site.undo(*names, "--type=delete", "--type=update")["rows"] == 3
    assert site.undo(*names)["rows"] == 1
    assert values(site) == [(1, 1, 1), (2, 2, 2), (3, 3, 3)]


def audit(site):
    return [what for (what,) in site.run("SELECT what FROM audit ORDER BY n")]


def test_rows_of_triggers_are_undone_with_the_statement_that_fired_them(site):
    site.run(AUDITED)
    names = site.mistake(
        f"BEGIN; INSERT INTO audit (what) VALUES ('direct'); DELETE FROM t WHERE id = 3; {BOTH} WHERE id = 1; "
        "INSERT INTO t VALUES (4, 4, 4); DELETE FROM t WHERE id = 2; COMMIT"
    )
    with after_first_batch(interrupt):
        site.undo(*names, "--type=delete", "--batch-rows=2", code=1)
    for options, rows, left in (
        (["--table=d.t", "--type=delete"], 2, ["direct", "update", "insert"]),
        (["--table=d.t", "--type=insert"], 2, ["direct", "update"]),
        (["--type=insert"], 1, ["update"]),
        (["--table=d.t", "--keep-table=audit"], 1, ["update"]),
        ([], 1, []),
    ):
        result = site.undo(*names, *options)
        assert (result["rows"], result["rows_deleted_since"], audit(site)) == (rows, 0, left)
    assert values(site) == [(1, 1, 1), (2, 2, 2), (3, 3, 3)]


def test_rows_of_triggers_are_undone_with_an_update_that_changed_nothing(site):
    site.run(AUDITED)
    names = site.mistake("BEGIN; UPDATE t SET a = a WHERE id = 1; INSERT INTO t VALUES (4, 4, 4); COMMIT")
    assert (site.undo(*names, "--table=d.t", "--type=insert")["rows"], audit(site)) == (2, ["update"])
    assert (site.undo(*names, "--table=d.t")["rows"], audit(site)) == (1, [])


@pytest.mark.parametrize("other", ["a", "u"])  # a server may order the locks by name
def test_statement_under_lock_tables_is_not_taken_for_the_work_of_a_trigger(site, other):
    site.run(f"{AUDITED}; CREATE TABLE {other} (id INT PRIMARY KEY)")
    names = site.mistake(
        f"SET autocommit = 0; LOCK TABLES t WRITE, {other} WRITE; INSERT INTO {other} VALUES (1); "
        "DELETE FROM t WHERE id = 3; COMMIT; UNLOCK TABLES; SET autocommit = 1"
    )
    assert (site.undo(*names, "--table=d.t")["rows"], site.run(f"SELECT id FROM {other}")) == (2, [(1,)])
    assert (site.undo(*names, "--type=insert")["rows"], site.run(f"SELECT id FROM {other}")) == (1, [])


def test_rows_of_triggers_do_not_widen_a_search(site):
    site.run(AUDITED)
    since = f"--time=@{now(site)}"
    site.run(f"INSERT INTO t VALUES (4, 4, 4); {BOTH} WHERE id = 1")
    assert site.undo(since, "--table=d.*", "--type=insert")["transactions"] == 1
    assert audit(site) == ["update"]
    site.undo(since, "--table=d.audit")
    assert (audit(site), values(site)) == ([], [(1, 11, 11), (2, 2, 2), (3, 3, 3)])


def test_statement_of_two_types_with_triggers_is_undone_only_whole(site):
    site.run(AUDITED)
    before, names = site.rows(), site.mistake("REPLACE INTO t VALUES (1, 0, 0)")
    site.follow_advice(site.undo(*names, "--type=delete", code=3))
    assert site.rows() == before


@pytest.mark.parametrize(
    ("mistake", "later", "is_suggested"),
    [
        (f"{SAVE}, a = -a", f"{SAVE}, a = IF(id = 1, 0, a)", True),
        (f"{SAVE}, a = -a", "UPDATE t SET a = a - 10", False),
        (SAVE, SAVE, False),
        ("UPDATE t SET version = 7, a = -a", SAVE, False),
        (f"{SAVE}, a = -a", f"{SAVE} WHERE id = 1; INSERT INTO t VALUES (4, 1, 4, 0)", False),
    ],
)
def test_keeping_a_column_is_suggested_only_if_it_helps_and_leaves_no_damage(site, mistake, later, is_suggested):
    site.run(f"{VERSIONED}, ADD UNIQUE (a)")
    names = site.mistake(mistake)
    site.run(later)
    result = site.undo(*names, code=4)
    assert result["suggested_options"] == (["--keep-column", "d.t.version"] if is_suggested else [])
    assert ("--keep-column d.t." in result["stderr"]) == is_suggested


def test_conflicts_show_what_each_option_leaves_unrestored(site):
    site.run(VERSIONED)
    names = site.mistake(f"{SAVE}, a = 0")
    site.run("UPDATE t SET a = 7 WHERE id = 1")
    result = site.undo(*names, code=4)
    assert result["conflict_columns"] == {"d.t.a": 1}
    assert "--skip-conflicts: 1 value of d.t.a, 1 value of d.t.version\n" in result["stderr"]
    assert "damaged values): 3 values of d.t.a\n" in result["stderr"]
    site.follow_advice(result)
    assert values(site) == [(1, 7, 1), (2, 2, 2), (3, 3, 3)]


def test_advice_for_an_open_range_does_not_reach_later_transactions(site):
    site.run(TABLE.replace(" t ", " ranged "))
    began = time.time()
    site.mistake("UPDATE ranged SET a = 0")
    site.run("DELETE FROM ranged WHERE id = 1; INSERT INTO ranged (id, a) VALUES (1, 7)")
    refused = site.undo("--table=d.ranged", "--type=update", "--time", f"@{began:.6f}", code=4)
    second = int(time.time())
    wait_until(lambda: time.time() > second + 1, 10, "the next second, since MariaDB logs no fractions")
    site.mistake("UPDATE ranged SET b = 99 WHERE id = 2")
    site.follow_advice(refused)
    assert site.run("SELECT a, b = 99 FROM ranged WHERE id > 1 ORDER BY id") == [(2, 1), (3, 0)]


def test_undo_that_stopped_midway_continues_with_the_suggested_option(site):
    site.run(VERSIONED)
    names = site.mistake(f"{SAVE}, a = 0")
    with after_first_batch(lambda: site.run(f"{SAVE} WHERE id = 2")):
        stopped = site.undo(*names, "--batch-rows=1", code=4)
    site.follow_advice(stopped)
    assert site.run("SELECT a, version FROM t ORDER BY id") == [(1, 1), (2, 2), (3, 0)]


def test_skipped_rows_are_said_to_stay_skipped(site):
    site.run(TABLE)
    names = site.mistake(BOTH)
    site.run("UPDATE t SET b = 0 WHERE id = 2")
    site.undo(*names, "--skip-conflicts")
    assert "not tried again" in site.command(*names, "--keep-column=b").stdout


def test_wrong_or_wide_selections_change_nothing(site):
    site.run(TABLE)
    since = f"--time=@{now(site)}"
    (name,) = site.mistake(BOTH)
    unusable = [[], [since], ["--table=t"], ["--table=t", "--until=now"], [name, since], [name, "--column=t.a"]]
    unmatched = [[name, "--column=a", "--column=x"], [name, "--keep-column=d.u.a"], [name, "--type=delete"]]
    with site.unchanged():
        for options in [*unusable, [name, "--column=a", "--type=delete"], [name, "--column=a", "--keep-column=a"]]:
            site.undo(*options, code=2)
        for options in [*unmatched, [since, "--table=u"], [since, "--column=x"]]:
            site.undo(*options, code=1)


def test_range_is_undone_once_and_undos_are_left_out(site):
    site.run(TABLE)
    search = f"--time=@{now(site)}", "--table=d.t"
    site.run(f"{BOTH}; CREATE INDEX i ON t (a); XA START 'x'; {BOTH}; XA END 'x'; XA PREPARE 'x'; XA ROLLBACK 'x'")
    site.rotate()
    site.run("DELETE FROM t WHERE id = 1")
    result = site.undo(*search)
    assert "2 transactions match, from" in result["stderr"]
    assert values(site) == [(1, 1, 1), (2, 2, 2), (3, 3, 3)]
    until = f"--until=@{now(site)}"
    site.run(BOTH)
    with site.unchanged():
        assert "Later matches are not undone: 1" in site.undo(*search)["stderr"]
        assert site.undo(*search, until)["rows_undone_before"] == 4


def test_age_keeps_the_range_of_the_interrupted_run(site, monkeypatch):
    site.run(TABLE)
    start = now(site)
    site.run(f"{BOTH} WHERE id = 1")
    moved = now(site)
    site.run(f"{BOTH} WHERE id = 2")
    monkeypatch.setattr(times, "time", SimpleNamespace(time=lambda: start + 3600))
    with after_first_batch(interrupt):
        site.undo("--time=1h", "--column=a", "--batch-rows=1", code=1)
    site.run(f"{BOTH} WHERE id = 3")
    monkeypatch.setattr(times, "time", SimpleNamespace(time=lambda: moved + 3600))
    site.undo("--time=1h", "--column=a")
    assert values(site) == [(1, 1, 11), (2, 2, 12), (3, 13, 13)]


def test_search_finds_a_column_through_migrations_and_lists_what_it_cannot_tell(site):
    site.run(f"{TABLE}; CREATE TABLE gone AS SELECT * FROM t")
    since = f"--time=@{now(site)}"
    site.run(
        "UPDATE t SET b = 0; UPDATE t SET b = 1, a = IF(id = 2, 0, a); ALTER TABLE t ADD z INT FIRST, CHANGE a c INT; "
        "UPDATE gone SET b = 0; DROP TABLE gone; SET binlog_row_image = MINIMAL; UPDATE t SET z = 1; "
        "UPDATE t SET c = 8 WHERE id < 3; SET binlog_format = STATEMENT; UPDATE t SET c = 9"
    )
    assert site.undo(since, "--column=d.t.c", code=3)["reason"] in ("statement", "row_image")  # waits for the node
    login = [word for word in site.arguments()[2:] if not word.startswith("--save-dir")]
    found = json.loads(kingbus("binlogs", "search", since, "--column=c", "--rows", "-o", "json", *login).stdout)
    assert [(one["table"], one["rows"]) for one in found] == [("d.t", 1), ("d.gone", None), ("d.t", 2), ("d.t", None)]
    assert len(found[0]["changes"]) == 1
    assert kingbus("binlogs", "search", since, "--column=d.t.x", *login).exit_code == 1


def test_search_needs_no_login_if_the_binlog_has_the_names(site):
    site.run(TABLE)
    since, default = f"--time=@{now(site)}", site.source.value("SELECT @@binlog_row_metadata")
    site.run(
        "SET GLOBAL binlog_row_metadata = 'FULL'; UPDATE t SET b = 0, a = IF(id = 2, 0, a); "
        f"SET GLOBAL binlog_row_metadata = '{default}'; UPDATE t SET a = 9"
    )
    site.undo(since, "--column=a", "--dry-run")  # waits for the node
    login = [word for word in site.arguments(user="nobody")[2:] if not word.startswith("--save-dir")]
    result = kingbus("binlogs", "search", since, "--column=a", "-o", "json", *login)
    assert [one["rows"] for one in json.loads(result.stdout)] == [1]
    assert (result.exit_code, "--defaults-file" in result.stderr) == (1, True)  # for the second update


def test_range_that_starts_in_purged_binlogs_is_refused(site):
    site.run(TABLE)
    search = f"--time=@{now(site)}", "--table=d.t"
    site.run(BOTH)
    now(site)
    site.rotate()
    site.undo(*site.mistake(BOTH), "--dry-run")  # waits for the node
    assert kingbus("binlogs", "purge", "--to", site.end()[0], *site.arguments()[-2:]).exit_code == 0
    wait_until(lambda: len(site.node.request("GET", "/v1/binlogs")[1]) == 1, 60, "the purge")
    with site.unchanged():
        assert site.undo(*search, code=3)["reason"] == "not_in_binlog"
