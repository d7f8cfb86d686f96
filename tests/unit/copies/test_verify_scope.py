"""The tables that ``replicas verify`` compares on a replica with the server's own replication filters."""

import pytest

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.fingerprints.model import Difference, DifferenceKind, ObjectName
from kingbus_node.jobs.copies.verify.scope import replicated_by
from kingbus_node.jobs.copies.verify.verdict import Outcome, Verdict

TABLES = ("shop.orders", "shop.card_numbers", "shop.cards", "hr.staff")


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({"Do_DB": "hr,crm"}, ["hr.staff"]),
        ({"Do_DB": "hr", "Ignore_DB": "hr"}, ["hr.staff"]),
        ({"Ignore_DB": "shop"}, ["hr.staff"]),
        ({"Do_Table": "shop.orders"}, ["shop.orders"]),
        ({"Wild_Ignore_Table": r"shop.card\_%"}, ["shop.orders", "shop.cards", "hr.staff"]),
        ({"Wild_Do_Table": "sh_p.%", "Ignore_Table": "shop.cards"}, ["shop.orders", "shop.card_numbers"]),
        ({"Rewrite_DB": "(shop,store)"}, ["hr.staff"]),
        ({"Rewrite_DB": "shop->store"}, ["hr.staff"]),
    ],
)
def test_replication_filters_choose_the_tables(filters, expected):
    test = replicated_by(filters, ignore_case=False)
    assert [name for name in TABLES if test(TableName(*name.split(".")))] == expected


@pytest.mark.parametrize("ignore_case", [False, True])
def test_letter_case_of_replication_filters_follows_the_server(ignore_case):
    assert replicated_by({"Do_DB": "Shop"}, ignore_case=ignore_case)(TableName("shop", "orders")) == ignore_case


def test_object_that_is_accepted_by_name_is_only_a_note():
    cache, orders = (
        Difference(ObjectName.of_table("shop", name), DifferenceKind.EXTRA) for name in ("cache", "orders")
    )
    assert Verdict([cache, orders]).without(["shop.cache"]).differences == [orders]
    verdict = Verdict([cache]).without(["shop.cache"])
    assert (verdict.outcome, len(verdict.notes)) == (Outcome.EQUAL, 1)
