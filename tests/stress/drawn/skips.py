"""Stops a candidate's applier with one of many errors, and skips the transaction as the usual recipes say."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, nullcontext
from typing import NamedTuple

import pymysql
from pymysql.constants import ER
from support.failover.testbed import channel

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from stress.drawn.work import Scene, new_key


class Conflict(NamedTuple):
    """A statement that succeeds on the source and fails on a candidate. `{name}` is a table with the row (1, 1).

    :param drift: what runs on the candidate beforehand, without its binlog. If nothing, a reader locks the rows there
    :param receipt: a query that finds a row only on a server that has applied the statement
    """

    drift: Sequence[str]
    statement: str = "INSERT INTO shop.{name} VALUES (2, 2), (3, 3)"
    receipt: str = "SELECT 1 FROM shop.{name} WHERE id = 3"


def _failed_alter(drift: str, clause: str) -> Conflict:
    return Conflict(
        [drift],
        f"ALTER TABLE shop.{{name}} {clause}, ADD added INT",
        "SHOW COLUMNS FROM shop.{name} LIKE 'added'",
    )


CONFLICTS: Mapping[str, Conflict] = {
    "lock-timeout": Conflict([]),
    "duplicate-row": Conflict(["INSERT INTO shop.{name} VALUES (2, 2)"]),
    "missing-row": Conflict(["DELETE FROM shop.{name}"], "UPDATE shop.{name} SET id = 3"),
    "missing-table": Conflict(["DROP TABLE shop.{name}"]),
    "column-type": Conflict(["ALTER TABLE shop.{name} MODIFY amount SMALLINT"]),
    "foreign-key": Conflict(
        ["ALTER TABLE shop.{name} ADD FOREIGN KEY (amount) REFERENCES shop.{name} (id)"],
        "INSERT INTO shop.{name} VALUES (3, 9)",
    ),
    "duplicate-column": _failed_alter("ALTER TABLE shop.{name} ADD note INT", "ADD note INT"),
    "out-of-range": _failed_alter("UPDATE shop.{name} SET amount = 1000", "MODIFY amount TINYINT"),
    "null-value": _failed_alter("UPDATE shop.{name} SET amount = NULL", "MODIFY amount INT NOT NULL"),
    "check-constraint": _failed_alter("UPDATE shop.{name} SET amount = -1", "ADD CHECK (amount > 0)"),
    "duplicate-routine": Conflict(
        ["CREATE FUNCTION shop.{name}() RETURNS INT DETERMINISTIC RETURN 0"],
        "CREATE FUNCTION shop.{name}() RETURNS INT DETERMINISTIC RETURN 1",
        "SELECT 1 FROM information_schema.routines WHERE routine_name = '{name}' AND routine_definition = 'RETURN 1'",
    ),
}


@contextmanager
def skipped_transaction(scene: Scene, variant: str) -> Iterator[None]:
    """Leave a candidate with all GTIDs, but without the effect of one transaction. `variant` is in `CONFLICTS`."""
    conflict = CONFLICTS[variant]
    candidate = scene.candidate()
    name = f"parts{new_key()}"
    scene.source.sql(
        f"CREATE TABLE shop.{name} (id INT PRIMARY KEY, amount INT)", f"INSERT INTO shop.{name} VALUES (1, 1)"
    )
    wait_caught_up(scene.source, candidate)
    for statement in conflict.drift:
        _run_unlogged(candidate, statement.format(name=name))
    with nullcontext() if conflict.drift else _locked_rows(candidate, f"shop.{name}"):
        # As a statement, an UPDATE of a missing row is no error.
        scene.source.sql("SET binlog_format = ROW", conflict.statement.format(name=name))
        scene.receipts.append(conflict.receipt.format(name=name))
        code = wait_until(lambda: _applier_error(candidate), 90, "the applier to stop", interval=0.3)
    _wait_reported(scene, candidate)
    scene.dba.note(f"on {scene.testbed.name(candidate)}: skip the transaction that failed with error {code}")
    _skip(candidate, scene.source)
    wait_caught_up(scene.source, candidate)
    scene.let_status_notice(is_healthy=True)  # gives it time for the wrong verdict
    yield


def _run_unlogged(candidate: Server, statement: str) -> None:
    statements = [statement]
    if candidate.flavor is Flavor.MYSQL:
        statements = ["SET GLOBAL super_read_only = OFF", statement, "SET GLOBAL super_read_only = ON"]

    def succeeds() -> bool:
        try:
            candidate.sql("SET sql_log_bin = 0", *statements)
        except pymysql.MySQLError as error:
            if error.args[0] != ER.OPTION_PREVENTS_STATEMENT:
                raise
            return False  # the leader has restored super_read_only in between
        return True

    wait_until(succeeds, 60, f"{statement} to succeed")


@contextmanager
def _locked_rows(candidate: Server, table: str) -> Iterator[None]:
    """Lock a table's rows, and let the applier give up after a second."""
    retries = "replica_transaction_retries" if candidate.flavor is Flavor.MYSQL else "slave_transaction_retries"
    change = f"SET GLOBAL innodb_lock_wait_timeout = {{}}, GLOBAL {retries} = {{}}"
    (before,) = candidate.sql(f"SELECT @@GLOBAL.innodb_lock_wait_timeout, @@GLOBAL.{retries}")
    candidate.sql("STOP REPLICA SQL_THREAD", change.format(1, 0), "START REPLICA SQL_THREAD")
    with closing(candidate.connect()) as reader:
        reader.query("SET wait_timeout = 600")
        reader.begin()
        reader.query(f"SELECT * FROM {table} LOCK IN SHARE MODE")
        yield
    candidate.sql(change.format(*before))


def _applier_error(candidate: Server) -> int:
    status = channel(candidate)
    return status["Last_SQL_Errno"] if status["SQL_Running"] == "No" else 0


def _wait_reported(scene: Scene, candidate: Server) -> None:
    """Wait until Kingbus shows the applier's error, which is how a DBA learns of it."""
    error = channel(candidate)["Last_SQL_Error"][:40]

    def is_reported() -> bool:
        candidates = scene.testbed.view().get("candidates", ())
        return any(error in reason for one in candidates for reason in one["reasons"])

    wait_until(is_reported, 60, "Kingbus to show the applier's error", interval=0.5, found=scene.testbed.view)


def _skip(candidate: Server, source: Server) -> None:
    candidate.sql("STOP REPLICA")
    if candidate.flavor is Flavor.MARIADB:
        candidate.sql("SET GLOBAL sql_slave_skip_counter = 1")
    else:
        missing = text(candidate.value(f"SELECT GTID_SUBTRACT('{executed_gtids(source)}', @@GLOBAL.gtid_executed)"))
        first = re.match(r"[^:]+:\d+", missing)[0]
        candidate.sql(f"SET gtid_next = '{first}'", "BEGIN", "COMMIT")
    candidate.sql("START REPLICA")
