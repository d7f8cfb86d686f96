"""``kingbus binlogs undo --spare`` after DROP and TRUNCATE: what returns to the source, and when."""

import os
import re
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest
from support.jobs.spare_site import SpareSite
from support.jobs.undo_site import MARIADB, MYSQL

from kingbus_node.cli.job import ADAPT
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.jobs.recovery.undo import table_restorer

TABLE = "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, n INT)"
FILLED = f"{TABLE}; INSERT INTO t (n) VALUES (1), (2), (3), (4); DELETE FROM t WHERE id = 4"
CHILD = (
    "CREATE TABLE c (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES t (id) ON DELETE CASCADE); "
    "INSERT INTO c VALUES (1), (2)"
)
PARTS = (
    "CREATE TABLE parts (n INT) PARTITION BY RANGE (n) (PARTITION p VALUES LESS THAN (5), PARTITION q VALUES LESS THAN "
    "(9)); INSERT INTO parts VALUES (1), (1), (7)"
)
RICH = (
    "CREATE TABLE `ö x` (id INT PRIMARY KEY, up INT, f FLOAT DEFAULT 1.2345678, s VARCHAR(9), CHECK (f > 0), "
    "FOREIGN KEY (up) REFERENCES `ö x` (id), CONSTRAINT named FOREIGN KEY (id) REFERENCES t (id)) COMMENT 'on'; "
    "INSERT INTO `ö x` (id, up) VALUES (2, NULL), (1, 2); CREATE TABLE unused (id SERIAL) AUTO_INCREMENT = 7; "
    "SET sql_mode = 'PIPES_AS_CONCAT'; "
    "CREATE TRIGGER a BEFORE INSERT ON d.`ö x` FOR EACH ROW SET NEW.s = NEW.s || 'ä'; "
    "CREATE TRIGGER b BEFORE INSERT ON `ö x` FOR EACH ROW PRECEDES a SET NEW.s = 'b'; SET NAMES latin1; "
    "CREATE DEFINER = gone@localhost TRIGGER l BEFORE UPDATE ON t FOR EACH ROW SET NEW.n = LENGTH('é')"
)


class ReplicatedSite(SpareSite):
    def __init__(self, pool, release):
        super().__init__(pool, release)
        self.replica = pool.server(release)
        replicate(self.replica, Upstream(self.node.port))

    def command(self, *arguments, user="root"):
        options = f"--spare=127.0.0.1:{self.spare.port}", f"--config={self.archived.config}"
        with mock.patch.dict(os.environ, PATH=self.archived.environment["PATH"]):
            return super().command(*arguments, *options, user=user)

    def state(self):
        """Return the tables and triggers, which must be the same on the replica."""
        wait_caught_up(self.source, self.replica)
        assert _state(self.replica) == _state(self.source)
        return _state(self.source)


def _state(server):
    tables = {
        name: (server.sql(f"SHOW CREATE TABLE d.`{name}`"), server.sql(f"SELECT * FROM d.`{name}` ORDER BY 1"))
        for (name,) in server.sql("SHOW TABLES FROM d")
    }
    triggers = server.sql(
        "SELECT TRIGGER_NAME, EVENT_OBJECT_TABLE, ACTION_ORDER, ACTION_STATEMENT, SQL_MODE, DEFINER, "
        "CHARACTER_SET_CLIENT, COLLATION_CONNECTION FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = 'd'"
    )
    return tables, sorted(triggers), server.sql("SHOW CREATE DATABASE d")


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=() if name == MARIADB[0] else pytest.mark.long) for name in MYSQL + MARIADB],
)
def started(request, module_pool):
    site = ReplicatedSite(module_pool, request.param)
    site.emptied().archived.back_up()
    return site


@pytest.fixture
def site(started):
    return started.emptied()


@contextmanager
def after_ddl(start, action):
    """Call `action` after each of the undo's statements that begins with `start`."""
    run_ddl = table_restorer.run_ddl

    def run(session, purpose, statement, *settings):
        run_ddl(session, purpose, statement, *settings)
        if statement.startswith(start):
            action(session)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(table_restorer, "run_ddl", run)
        yield


def test_dropped_tables_return_whole_after_a_kill_at_each_step(site):
    site.run(f"{FILLED}; {CHILD}; {PARTS}; {RICH}")
    before = site.state()
    names = site.mistake("SET foreign_key_checks = 0; DROP TABLE IF EXISTS `ö x`, t, unused, parts, absent")
    with site.unchanged():
        plan = site.undo(*names, "--dry-run")["stderr"]
        assert "RENAME" in plan
        assert re.findall(r"the restore has no (.*) before", plan) == ["d.absent"]
        assert "add --yes" in site.command(*names).output
    for step in ("CREATE TABLE", "CREATE DEFINER", "RENAME"):
        assert [name for (name,) in site.run("SHOW TABLES") if not name.startswith("_")] == ["c"]
        with after_ddl(step, lambda session: site.source.sql(f"KILL {session.id}")):
            site.command(*names, "--yes", "--batch-rows=2")
    assert site.state() == before
    with site.unchanged():
        assert site.undo(*names)["action"] == "unchanged"
    site.run("INSERT INTO c VALUES (3); INSERT INTO `ö x` (id, up) VALUES (3, 1)")
    assert list(site.run("SELECT s, f = (SELECT f FROM `ö x` WHERE id = 1) FROM `ö x` WHERE id = 3")) == [("bä", 1)]


def test_dropped_database_returns_with_an_earlier_mistake_undone(site):
    site.run(f"{FILLED}; {CHILD}")
    before = site.state()
    names = site.mistake("UPDATE t SET n = 0; DROP DATABASE d")
    end = site.end()
    assert "views, routines and events" in site.undo(*names, code=3)["stderr"]
    assert site.end() == end
    result = site.undo(*names, "--table", "`d`.*")
    assert result["tables"] == ["d.c", "d.t"]
    assert site.state() == before
    with site.unchanged():
        site.undo(*names, "--table", "`d`.*")


def test_conflict_leaves_no_staging_table_and_a_cascade_reaches_one(site):
    site.run(f"{FILLED}; {CHILD}, (3); CREATE TRIGGER g BEFORE UPDATE ON c FOR EACH ROW DO 0")
    names = site.mistake("DROP TABLE c")
    site.run("DELETE FROM t WHERE id = 1")
    before = site.state()
    (row,) = site.undo(*names, code=4)["conflict_rows"]
    assert (row["table"], row["kind"]) == ("d.c", "parent_gone")
    assert row["detail"].endswith(" of d.c")
    assert site.state() == before

    as_job = ADAPT.set(lambda context: replace(context, is_remote=True))
    try:
        logged = site.undo(*names, code=4)
        dry_run = site.command(*names, "--skip-conflicts", "--dry-run").output
    finally:
        ADAPT.reset(as_job)
    assert (logged["conflict_rows"], "parent row" in logged["stderr"] + dry_run) == ([], False)
    assert "parent_gone" in Path(logged["saved_to"]).read_text()
    assert "Not shown in a Job's log" in dry_run
    assert not re.search("^(BINLOG|INSERT|CREATE)", dry_run, re.MULTILINE)
    with after_ddl("CREATE DEFINER", lambda _: site.run("DELETE FROM t WHERE id = 3")):
        site.undo(*names, "--skip-conflicts")
    assert list(site.state()[0]["c"][1]) == [(2,)]


@pytest.mark.parametrize(
    ("mistake", "later"),
    [("TRUNCATE t", "ALTER TABLE t ADD m INT DEFAULT 7"), ("DROP TABLE t", TABLE)],
    ids=["truncate", "drop"],
)
def test_reused_key_is_a_conflict_and_no_lost_key_is_handed_out(site, mistake, later):
    site.run(f"{FILLED}; {CHILD}")
    names = site.mistake(f"SET foreign_key_checks = 0; {mistake}")
    site.run(f"{later}; INSERT INTO t (n) VALUES (10)")
    with site.unchanged():
        assert [row["key"] for row in site.undo(*names, code=4)["conflict_rows"]] == [{"id": 1}]
    with after_ddl("ALTER", lambda _: site.run("INSERT INTO t (n) VALUES (20)")):
        result = site.undo(*names, "--skip-conflicts")
    assert "the old rows of d.c refer to that new row" in result["stderr"]
    assert '"before": {"id": 1, "n": 1' in Path(result["saved_to"]).read_text()
    assert list(site.run("SELECT id, n FROM t")) == [(1, 10), (2, 2), (3, 3), (5, 20)]
    with site.unchanged():
        site.undo(*names)


def test_table_with_other_columns_is_refused_until_it_is_renamed(site):
    site.run(TABLE)
    before = site.state()
    names = site.mistake("DROP TABLE t")
    site.run("CREATE TABLE t (n INT, id INT PRIMARY KEY)")
    with site.unchanged():
        assert site.undo(*names, code=3)["reason"] == "table_changed"
    site.run("RENAME TABLE t TO newer")
    assert site.undo(*names)["action"] == "undone"
    site.run("DROP TABLE newer")
    assert site.state() == before


@pytest.mark.parametrize("verb", [pytest.param("TRUNCATE", marks=pytest.mark.long), "DROP"])
def test_rows_of_a_partition_return(site, verb):
    site.run(PARTS)
    site.undo(*site.mistake(f"ALTER TABLE parts {verb} PARTITION p"))
    assert list(site.run("SELECT * FROM parts ORDER BY n")) == [(1,), (1,), (7,)]
