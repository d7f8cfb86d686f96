"""`users add` changes only what it names, and knows when a filter may allow more."""

from dataclasses import replace

import pytest

from kingbus_node.binlog.filtering.tables import ALL_TABLES, TableFilter
from kingbus_node.jobs.changes.users.entries import NamedOptions, UserOptions
from kingbus_node.serve.sql.privileges import ALL

SHOP = TableFilter(("shop.*", "hr.names"), ("shop.cards",), views_and_triggers=False)
USER = UserOptions(ALL, require_tls=True, tables=SHOP, query_as="cdc", keep_table_ids=True)


def test_options_that_are_not_named_stay():
    assert NamedOptions().applied_to(USER) == USER
    assert NamedOptions(uncompress_events=True).applied_to(USER) == replace(USER, uncompress_events=True)
    assert NamedOptions(require_tls=False).applied_to(USER) == replace(USER, require_tls=False)
    assert NamedOptions(include=("shop.*",)).applied_to(USER).tables == replace(SHOP, include=("shop.*",))
    assert NamedOptions(include=("shop.*",), widens=True).applied_to(USER).tables.exclude == ()
    assert NamedOptions(has_no_filter=True).applied_to(USER) == replace(USER, tables=None)


def test_new_tool_gets_no_accounts_and_needs_tls_as_the_source_does():
    assert NamedOptions().for_new_user(source_requires_tls=False) == UserOptions()
    tool = NamedOptions(query_as="cdc").for_new_user(source_requires_tls=True)
    assert (tool.tables, tool.require_tls) == (ALL_TABLES, True)


@pytest.mark.parametrize(
    ("changes", "is_within"),
    [
        ({}, True),
        ({"include": ("shop.orders", "shop.item*")}, True),
        ({"exclude": ("shop.cards", "shop.keys")}, True),
        ({"include": ("hr.*",)}, False),
        ({"include": ("*.orders",)}, False),
        ({"include": ("hr.pay",)}, False),
        ({"exclude": ("shop.keys",)}, False),
        ({"views_and_triggers": True}, False),
    ],
)
def test_wider_filter_is_recognized(changes, is_within):
    assert replace(SHOP, **changes).is_within(SHOP) is is_within


def test_all_tables_do_not_include_the_accounts():
    assert SHOP.is_within(ALL_TABLES)
    assert not any(TableFilter((name,)).is_within(ALL_TABLES) for name in ("mysql.user", "`mysql`.*"))
