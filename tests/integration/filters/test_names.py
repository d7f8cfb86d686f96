"""Patterns follow the source's lower_case_table_names, and can name tables that have dots and backticks."""

import pytest
from support.filters.markers import marker
from support.filters.model import Table, quoted


def fill(source, created, written):
    """Create a table, and write to it under the name `written` in both formats."""
    value = f"'{marker(created)}'"
    source.sql(
        f"CREATE DATABASE IF NOT EXISTS {quoted(created.database)}",
        f"CREATE TABLE {created} (id INT PRIMARY KEY, v TEXT) COMMENT {value}",
        f"INSERT INTO {written} VALUES (1, {value})",
        "SET SESSION binlog_format = STATEMENT",
        f"INSERT INTO {written} VALUES (2, {value})",
        f"ALTER TABLE {written} ADD COLUMN w INT COMMENT {value}",
    )


@pytest.mark.parametrize("release", ["mariadb-10.11", pytest.param("mysql-5.7", marks=pytest.mark.long)])
def test_patterns_ignore_case_if_the_source_does(start, release):
    """MySQL 8 would need a data directory that was initialised with the setting."""
    options = {"lower-case-table-names": 1}
    tables = {"include": ["SHOP.*"], "exclude": ["shop.CARD_*", "Shop.Übersicht"]}
    testbed = start(release, {"shop": {"tables": {**tables, "trust_statements": True}}}, options)
    replica = testbed.replica(options).follow("shop")
    for table in (Table("shop", "orders"), Table("shop", "card_pins"), Table("shop", "übersicht"), Table("hr", "pay")):
        fill(testbed.source, table, Table(table.database.title(), table.name.upper()))
    testbed.assert_has_only(replica, Table("shop", "orders").__eq__)
    testbed.assert_received_only(replica.proxy.received(), Table("shop", "orders").__eq__)


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", ["mariadb-10.11", "mysql-8.4"])
def test_quoted_patterns_match_names_with_dots_backticks_and_stars(start, release):
    tables = {"include": ["`a.b`.c", "a.`x``y`", "a.`*`", "a.orders", "`a.b`.d*"], "exclude": ["`a.b`.`d.``e`"]}
    allowed = {Table("a.b", "c"), Table("a", "x`y"), Table("a", "*"), Table("a", "orders"), Table("a.b", "d.e")}
    hidden = {Table("a", "b.c"), Table("a", "x``y"), Table("a", "xy"), Table("a", "Orders"), Table("a.b", "d.`e")}
    testbed = start(release, {"odd": {"tables": {**tables, "trust_statements": True}}})
    replica = testbed.replica().follow("odd")
    for table in sorted(allowed | hidden):
        fill(testbed.source, table, table)
    testbed.assert_has_only(replica, allowed.__contains__)
    testbed.assert_received_only(replica.proxy.received(), allowed.__contains__)
