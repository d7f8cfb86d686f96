"""The statements that number a table's rows."""

import pytest

from kingbus_node.jobs.recovery.restore.caveats import numbered_table
from kingbus_node.jobs.recovery.restore.schema_changes import SchemaChange


@pytest.mark.parametrize(
    ("statement", "table"),
    [
        ("ALTER TABLE t ADD id INT AUTO_INCREMENT PRIMARY KEY", "d.t"),
        ("alter table e.t drop x, add column id serial first", "e.t"),
        ("ALTER TABLE t ADD (n DECIMAL(5, 2), id INT AUTO_INCREMENT UNIQUE)", "d.t"),
        ("SET STATEMENT lock_wait_timeout = 9 FOR ALTER ONLINE TABLE t ADD id SERIAL", "d.t"),
        ("ALTER TABLE t ADD serial INT, ADD INDEX (serial), ADD n INT AFTER serial", None),
        ("ALTER TABLE t ADD n INT COMMENT 'AUTO_INCREMENT', AUTO_INCREMENT = 7", None),
        ("ALTER TABLE t MODIFY id BIGINT AUTO_INCREMENT", None),
        ("CREATE TABLE t (id SERIAL)", None),
    ],
)
def test_only_an_added_auto_increment_column_numbers_rows(statement: str, table: str | None) -> None:
    found = numbered_table(SchemaChange("", "d", statement))
    assert (found and str(found)) == table
