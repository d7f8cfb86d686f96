"""The members of an ENUM are known only where the DDL leaves no doubt."""

import pytest

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.table_names import TableName
from kingbus_node.jobs.recovery.undo.migrations.members import MemberHistory

CREATE = "CREATE TABLE t (n DECIMAL(3, 1), KEY (n), `C` enum('a', 'b') DEFAULT 'a', PRIMARY KEY (n, c))"
IF_MISSING = "CREATE TABLE IF NOT EXISTS t (c SET('x'))"
SWAP = "CREATE TABLE n LIKE t; ALTER TABLE n {}; RENAME TABLE t TO o, n TO t"


@pytest.mark.parametrize(
    ("script", "members"),
    [
        (f"{CREATE}; TRUNCATE t; ALTER TABLE t ADD x INT; CREATE DATABASE IF NOT EXISTS d", "ab"),
        ("ALTER TABLE t MODIFY c ENUM('b', 'a')", "ba"),
        (f"{CREATE}; ALTER TABLE t ADD e ENUM('x'); ALTER TABLE t RENAME COLUMN e TO c, RENAME COLUMN c TO e", "x"),
        (f"{CREATE}; {SWAP.format('ADD x INT')}", "ab"),
        (f"{CREATE}; {SWAP.format('MODIFY c TEXT')}", ""),
        (f"{CREATE}; {IF_MISSING}", "ab"),
        (IF_MISSING, ""),
        (f"CREATE DATABASE d; {IF_MISSING}", "x"),
        (f"{CREATE}; DROP DATABASE d", ""),
        (f"{CREATE}; ALTER IGNORE TABLE t MODIFY c ENUM('b', 'a')", ""),
        (f"{CREATE}; CREATE TEMPORARY TABLE t (c INT); ALTER TABLE t MODIFY c ENUM('x')", ""),
        ("ALTER TABLE t ADD COLUMN IF NOT EXISTS c ENUM('x')", ""),
    ],
)
def test_members_follow_the_ddl(script, members):
    history = MemberHistory(str)
    for text in script.split("; "):
        history.take(Statement(text.encode(), "d"))
    assert history.of(TableName("d", "t"), "c") == (tuple(members) or None)
