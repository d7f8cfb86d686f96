"""The tables that ``restore --table`` needs besides the chosen ones, from statements and row changes."""

import pytest
from click.testing import CliRunner
from support.errors import refused
from unit.restore.statements import FUNCTION, TABLES, key, trigger

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.filtering.tables import AllowedTables
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.cli import main
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.jobs.recovery.restore.tables.dependencies import Dependencies
from kingbus_node.jobs.recovery.restore.tables.selection import TableSelection, parse_patterns, select_tables

DELETE_A, UPDATE_A, DELETE_B = ("a", ChangeKind.DELETE), ("a", ChangeKind.UPDATE), ("b", ChangeKind.DELETE)


def select(history, pattern: str = "d.t", *, ignore_case: bool = False) -> TableSelection:
    wanted = parse_patterns([pattern])
    found = Dependencies(AllowedTables(wanted, ignore_case=ignore_case).fold)
    for number, step in enumerate([*TABLES, *history]):
        if isinstance(step, str):
            found.take_statement(Statement(step.encode(), "d", 45), f"0-1-{number}")
        else:
            found.take_rows(TableName("d", step[0]), step[1])
    return select_tables(wanted, found, ignore_case=ignore_case)


@pytest.mark.parametrize(
    ("history", "added", "checks_keys"),
    [
        ([key("t", "a"), DELETE_A], "", False),
        ([key("a", "t", "ON DELETE CASCADE"), ("t", ChangeKind.DELETE)], "", True),
        ([key("t", "a", "ON UPDATE NO ACTION ON DELETE CASCADE"), UPDATE_A], "", False),
        ([DELETE_A, key("t", "a", "ON DELETE CASCADE")], "", False),
        ([DELETE_A, key("t", "a", "ON DELETE SET NULL"), DELETE_A], "a", True),
        ([key("t", "a", "MATCH FULL ON UPDATE CASCADE"), key("a", "b"), UPDATE_A], "a b", True),
        ([key("t", "a", "ON DELETE CASCADE"), key("a", "b", "ON DELETE CASCADE"), DELETE_B], "a b", True),
        ([key("t", "a", "ON DELETE CASCADE"), "ALTER TABLE a ADD SYSTEM VERSIONING", UPDATE_A], "a", True),
        ([key("t", "a", "ON DELETE CASCADE"), "DELETE FROM a"], "a", True),
        ([key("t", "t", "ON DELETE CASCADE"), key("t", "a"), ("t", ChangeKind.DELETE)], "a", True),
        ([key("t", "a"), "RENAME TABLE a TO z"], "a z", True),
        ([key("t", "a"), "ALTER TABLE a CHANGE id n INT"], "a", True),
        ([key("t", "a"), "INSERT IGNORE INTO t VALUES (1)"], "a", True),
        ([key("a", "t"), "DELETE IGNORE FROM t"], "a", True),
        (["RENAME TABLE t TO z, a TO t, b TO y"], "a z", True),
        (["DROP TABLE t", "ALTER TABLE a RENAME TO t"], "a", True),
        (["CREATE TABLE _t_new LIKE t", "RENAME TABLE t TO _t_old, _t_new TO t"], "", True),
        (["CREATE TABLE _a_new LIKE b", "RENAME TABLE t TO z, a TO t"], "a b z", True),
        (["ALTER TABLE a EXCHANGE PARTITION p WITH TABLE t"], "a", True),
        (["ALTER TABLE t CONVERT TABLE a TO PARTITION p VALUES LESS THAN (9)"], "a", True),
        (["DROP TABLE t", "CREATE TABLE t SELECT * FROM a JOIN b"], "a b", True),
        (["CREATE TABLE z LIKE t", "INSERT INTO a SELECT * FROM t"], "", True),
        (["ALTER TABLE a ENGINE = MERGE UNION = (t, b)"], "a b", True),
        (["UPDATE t JOIN a USING (id) SET t.id = (SELECT MAX(id) FROM b)"], "a b", True),
        ([trigger("a", "DELETE FROM t"), "INSERT INTO a VALUES (1)"], "a", True),
        ([trigger("a", "DELETE FROM t"), "DELETE FROM a"], "", True),
        ([trigger("a", "DELETE FROM t"), "DROP TRIGGER ga", "INSERT INTO a VALUES (1)"], "", True),
        ([trigger("a", "SET @n = (SELECT 1 FROM t)"), "INSERT INTO a VALUES (1)"], "", True),
        ([trigger("t", "DELETE FROM a"), trigger("a", "DELETE FROM b", "DELETE"), "REPLACE t SET id = 1"], "a b", True),
        ([FUNCTION.format("DO (SELECT 1 FROM t)"), "INSERT INTO a VALUES (f())"], "", True),
    ],
)
def test_tables_that_are_added(history, added: str, checks_keys: bool) -> None:
    selection = select(history)
    assert sorted(name.table for name in selection.added) == added.split()
    assert selection.filter.foreign_key_checks == checks_keys
    assert selection.kept[-1] == ("d", "t")


@pytest.mark.parametrize(
    ("history", "named"),
    [
        (
            [
                "CREATE PACKAGE BODY p AS FUNCTION f RETURN INT AS BEGIN DELETE FROM t; RETURN 1; END; END",
                "CREATE PACKAGE BODY IF NOT EXISTS p AS FUNCTION f RETURN INT AS BEGIN RETURN 1; END; END",
                "INSERT INTO a VALUES (p.f())",
            ],
            ["0-1-6", "stored routine d.p"],
        ),
        ([FUNCTION.format("DELETE FROM t"), "INSERT INTO a VALUES (F())"], ["0-1-5", "stored routine d.f"]),
        (["CREATE PROCEDURE p() DELETE FROM t", trigger("a", "CALL p"), "INSERT INTO a VALUES (1)"], "routine d.p"),
        (["CREATE VIEW v AS SELECT * FROM t", "DELETE FROM v"], "uses the view d.v"),
        (["SELECT `d`.`f`()"], "does not show which tables it changes"),
        (["INSERT INTO t SELECT 1 FROM mysql.user"], "needs mysql.user"),
        (["DROP DATABASE d"], "use --before-gtid 0-1-4"),
        (["DROP TABLE t", "CREATE TEMPORARY TABLE t (id INT)"], "use --before-gtid 0-1-4"),
        (["ALTER TABLE t RENAME _t_old"], "use --before-gtid 0-1-4"),
    ],
)
def test_histories_that_are_refused(history, named: str | list[str]) -> None:
    with refused(Reason.FILTERED, naming=named):
        select(history)


def test_sequence_stays_with_its_table() -> None:
    selection = select(["CREATE SEQUENCE s", "ALTER TABLE t ALTER id SET DEFAULT (NEXT VALUE FOR s)"])
    assert selection.kept == [("d", "s"), ("d", "t")]


def test_letter_case_follows_the_source() -> None:
    history = [key("T", "A", "ON DELETE CASCADE"), DELETE_A]
    assert list(select(history, "D.T", ignore_case=True).added) == [("d", "a")]
    assert not select(history).added


def test_foreign_keys_at_the_target_are_named() -> None:
    history = [key("t", "a"), key("b", "t", "ON UPDATE CASCADE"), key("c", "t"), "DROP TABLE c", "RENAME TABLE b TO z"]
    history += [key("a", "t"), "ALTER TABLE a DROP FOREIGN KEY k"]
    assert select(history).ties == ["d.t refers to d.a", "d.z refers to d.t (its updates cascade)"]


def test_pattern_without_a_database_matches_in_every_one_of_the_user() -> None:
    selection = select(["CREATE TABLE e.t (id INT)", "CREATE TABLE mysql.t (id INT)"], "t")
    assert selection.kept == [TableName("d", "t"), TableName("e", "t")]
    assert selection.key == select([], "*.t").key


def test_name_with_a_space_needs_no_backticks() -> None:
    assert select(["CREATE TABLE `my table` (id INT)"], "d.my table").kept == [TableName("d", "my table")]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--table", "shop.orders"], "--table needs --into"),
        (["--into", "127.0.0.1:1", "--table", "a.b,a.c"], "expected DATABASE.TABLE"),
        (["--into", "127.0.0.1:1", "--table", "`mysql`.user"], "the server's own"),
    ],
)
def test_bad_patterns_are_usage_errors(tmp_path, arguments: list[str], message: str) -> None:
    (config := tmp_path / "kingbus.yaml").touch()
    result = CliRunner().invoke(main, ["restore", "--config", str(config), *arguments])
    assert result.exit_code == 2
    assert message in result.output
