"""The status that scheduled events had on the source, as read from its statements."""

import struct
from contextlib import closing

import pytest
from unit.restore.histories import archived

from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.constants import Flavor
from kingbus_node.jobs.recovery.restore.event_states import event_states
from kingbus_node.jobs.recovery.restore.schema_changes import SchemaChange, schema_changes
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget

DAILY = "ON SCHEDULE EVERY 1 DAY"
BEFORE = {("d", "on"): True, ("d", "off"): False}


def states(*statements: str, before=BEFORE):
    return event_states((SchemaChange("", "d", text) for text in statements), before)


@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        ([f"CREATE DEFINER=`a`@`%` EVENT New {DAILY} DO SELECT 1"], {("d", "new"): True}),
        ([f"create event `x``y`.`enable` {DAILY} disable do alter event z enable"], {("x`y", "enable"): False}),
        ([f"CREATE EVENT e {DAILY} COMMENT 'DISABLE' /* DISABLE */ DO DO 1"], {("d", "e"): True}),
        (
            [f"/*!50106 CREATE*/ /*!50117 DEFINER=a@b*/ /*!50106 EVENT e {DAILY} DISABLE DO DO 1 */"],
            {("d", "e"): False},
        ),
        ([f"CREATE EVENT e {DAILY} DISABLE ON SLAVE DO DO 1"], {("d", "e"): None}),
        (["ALTER DEFINER = CURRENT_USER() EVENT off ENABLE"], {("d", "off"): True}),
        (["ALTER EVENT off COMMENT 'x'", "ALTER EVENT `on` DO DO 2"], BEFORE),
        (["ALTER EVENT off RENAME TO other.moved"], {("other", "moved"): False}),
        ([f"CREATE EVENT IF NOT EXISTS off {DAILY} DO DO 1"], {("d", "off"): False}),
        ([f"CREATE OR REPLACE EVENT off {DAILY} DO DO 1"], {("d", "off"): True}),
        (["DROP DATABASE d", f"CREATE EVENT IF NOT EXISTS off {DAILY} DO DO 1"], {("d", "off"): True}),
        (["ALTER EVENT off ENABLE", "DROP EVENT IF EXISTS off"], {}),
        ([f"CREATE DEFINER = event@'h' EVENT event {DAILY} DO DO 1"], {("d", "event"): True}),
        (["CREATE TABLE event (enable INT)", "ALTER TABLE event DISABLE KEYS"], {}),
    ],
)
def test_statements_give_the_status(statements, expected) -> None:
    assert states(*statements) == expected


def test_status_is_unknown_if_it_depends_on_unknown_earlier_events() -> None:
    found = states("ALTER EVENT a COMMENT 'x'", f"CREATE EVENT IF NOT EXISTS b {DAILY} DO DO 1", before=None)
    assert found == {("d", "a"): None, ("d", "b"): None}


def test_comment_is_read_in_the_statements_sql_mode() -> None:
    no_backslash_escapes = 1 << 20
    variables = struct.pack("<BIBQ", 0, 0, 1, no_backslash_escapes)  # the flags, and the sql_mode
    query = struct.pack("<IIBHH", 1, 0, 1, 0, len(variables)) + variables + b"d\0"
    query += rb"ALTER EVENT off COMMENT 'C:\' DO SELECT ' ENABLE '"
    with (
        archived(Flavor.MARIADB, [query, "one"]) as (settings, _, directory),
        closing(Restore(open_archive(settings), directory / "restore", 1 << 30, RestoreTarget())) as restore,
        restore.open_reader() as reader,
    ):
        first = next(iter(reader.files())).start_index
        assert event_states(schema_changes(reader, first), BEFORE) == {("d", "off"): False}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("create temporary table t (a INT)", True),
        ("CREATE OR REPLACE TEMPORARY TABLE t (a INT)", True),
        ("DROP /*!40005 TEMPORARY */ TABLE IF EXISTS `t`", True),
        ("CREATE TABLE temporary (a INT)", False),
    ],
)
def test_temporary_tables_are_recognized(text: str, expected: bool) -> None:
    assert SchemaChange("", "d", text).is_temporary is expected
