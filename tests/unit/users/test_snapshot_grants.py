"""The grants for a table filter reach every table that they can without reaching a hidden one."""

import pytest

from kingbus_node.binlog.filtering.tables import AllowedTables, TableFilter
from kingbus_node.binlog.table_names import ANY_TABLE, TableName
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.grants import Grants
from kingbus_node.jobs.changes.users import grants
from kingbus_node.jobs.changes.users.indirect_reads import Definitions, find_indirect_readers

MYSQL, MARIADB = Dialect.of("8.4.2"), Dialect.of("10.11.6-MariaDB")
TABLES = ["shop.orders", "shop.cards", "shop._cards_gho", "shop_eu.orders", "hr.pay"]


def plan(include, exclude=(), *, views=None, ignore_case=False, partial_revokes=(False,), dialect=MYSQL):
    views = {TableName(*name.split(".")): text for name, text in (views or {}).items()}
    tables = [*(TableName(*name.split(".")) for name in TABLES), *views]
    existing, table_filter = ["hr", "shop", "shop_eu"], TableFilter(tuple(include), tuple(exclude))
    databases = grants.databases_in(table_filter, existing, ignore_case=ignore_case)
    allowed = AllowedTables(table_filter, ignore_case=ignore_case)
    indirect = find_indirect_readers(Definitions(views), databases, allowed)
    catalog = grants.Catalog(existing, tables, views, indirect, ignore_case, partial_revokes)
    return grants.plan_filtered(table_filter, catalog, dialect)


def readable(planned):
    return {f"{on.database}.{on.table or '*'}" for on, names in planned.privileges.items() if "SELECT" in names}


@pytest.mark.parametrize(
    ("include", "exclude", "expected", "is_complete"),
    [
        (["shop.*"], [], {"shop.*"}, True),
        (["shop_eu.*", "later.*"], [], {r"shop\_eu.*", "later.*"}, True),
        (["shop.orders", "shop.later", "`a%b`.`*`"], [], {"shop.orders", "shop.later", "a%b.*"}, True),
        (["shop.*"], ["shop.cards"], {"shop.orders"}, False),
        (["shop.*"], ["*.later"], {"shop.orders", "shop.cards", "shop._cards_gho"}, False),
        (["shop.orders", "shop.cards"], ["shop.c*"], {"shop.orders"}, True),
        (["shop*.*"], [], {"shop.*", r"shop\_eu.*"}, False),
        (["*.*"], ["hr.*"], {"shop.*", r"shop\_eu.*"}, False),
        (["*.orders"], [], {"shop.orders", "shop_eu.orders"}, False),
        (["performance_schema.*", "information_schema.*"], [], {r"performance\_schema.*"}, True),
    ],
)
def test_select_follows_the_filter(include, exclude, expected, is_complete):
    planned = plan(include, exclude)
    assert (readable(planned), not planned.gaps) == (expected, is_complete)


@pytest.mark.parametrize(
    ("partial_revokes", "expected"),
    [({True}, "shop_eu.*"), ({False}, r"shop\_eu.*"), ({True, False}, "shop_eu.orders")],
)
def test_underscore_is_a_wildcard_on_no_server(partial_revokes, expected):
    assert readable(plan(["shop_eu.*"], partial_revokes=partial_revokes)) == {expected}


def test_letter_case_follows_the_source():
    assert readable(plan(["SHOP.*", "HR.Pay"], ["shop.CARDS"], ignore_case=True)) == {"shop.orders", "hr.pay"}
    assert readable(plan(["SHOP.*"])) == {"SHOP.*"}


@pytest.mark.parametrize("text", ["select `hr`.`pay`.`id` from `hr`.`pay`", "select `shop`.`pay_of`(1)", ""])
def test_database_is_not_granted_whole_if_a_view_may_read_hidden_tables(text):
    views = {"shop.report": text, "shop_eu.copy": "select 1 from `shop`.`report`"}
    planned = plan(["shop.*", "shop_eu.*"], views=views)
    assert readable(planned) == {"shop.orders", "shop.cards", "shop._cards_gho", "shop_eu.orders"}
    assert "shop.report" in planned.gaps[0]


def test_view_of_allowed_tables_changes_nothing():
    assert readable(plan(["shop.*"], views={"shop.report": "select 1 from `shop`.`orders`"})) == {"shop.*"}


def test_wildcard_for_databases_allows_no_view_of_the_servers_own():
    planned = plan(["*.*"], views={"shop.running": "select `INFO` from `information_schema`.`PROCESSLIST`"})
    assert "shop.*" not in readable(planned)


def test_filtered_account_cannot_read_the_binlog():
    assert plan(["shop.*"]).privileges[ANY_TABLE] == {"RELOAD", "REPLICATION CLIENT"}
    assert plan(["shop.*"], dialect=MARIADB).privileges[ANY_TABLE] == {"RELOAD"}


def test_each_revoke_follows_its_grant_and_a_table_need_not_exist():
    shown = ["GRANT SELECT, TRIGGER ON `a.b`.* TO `u`@`%`", "GRANT SELECT, CREATE ON `shop`.`o``1` TO `u`@`%`"]
    wanted = {TableName("shop", "o`1"): frozenset({"SELECT"})}
    assert list(grants.statements("u", grants.held(Grants.parse(shown), MYSQL), wanted)) == [
        "GRANT SELECT ON `a.b`.* TO u",
        "REVOKE SELECT ON `a.b`.* FROM u",
        "GRANT CREATE ON `shop`.`o``1` TO u",
        "REVOKE CREATE ON `shop`.`o``1` FROM u",
        "GRANT CREATE, SELECT ON `shop`.`o``1` TO u",
        "REVOKE CREATE ON `shop`.`o``1` FROM u",
    ]


@pytest.mark.parametrize(
    ("grant", "is_beyond"),
    [
        ("SELECT ON *.* TO `u`@`%`", True),
        ("ALL PRIVILEGES ON `shop`.* TO `u`@`%`", True),
        ("SELECT ON `shop`.`cards` TO `role`", True),
        ("SELECT ON `shop%`.* TO `u`@`%`", True),
        (r"SELECT ON `shop\_eu`.* TO `u`@`%`", False),
        ("SELECT ON `shop`.`orders` TO `u`@`%`", False),
        ("LOCK TABLES ON `shop`.* TO `u`@`%`", False),
        ("SELECT ON `test`.* TO PUBLIC", False),
    ],
)
def test_grant_beyond_the_filter_is_found(grant, is_beyond):
    allowed = AllowedTables(TableFilter(("shop*.*",), ("shop.cards",)), ignore_case=False)
    assert bool(grants.beyond_filter(Grants.parse([f"GRANT {grant}"]), allowed)) == is_beyond
