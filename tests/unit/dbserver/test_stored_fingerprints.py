"""The stored form of fingerprints, and the wording of differences."""

import pytest

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.fingerprints.model import (
    Chunk,
    Comparison,
    Difference,
    DifferenceKind,
    Fingerprint,
    Fingerprints,
    KeyRange,
    ObjectName,
    Part,
    RowSum,
    describe_not_compared,
)
from kingbus_node.dbserver.fingerprints.stored import decode_fingerprints, encode_fingerprints

ORDERS = ObjectName.of_table("shop", "orders.\n😀")


def fingerprints(bound=("7", "61FF")):
    chunks = (Chunk(KeyRange(None, bound), RowSum(5, 2**70)), Chunk(KeyRange(bound, None), RowSum(2, 3)))
    objects = {
        ORDERS: Fingerprint({Part.COLUMNS: "0123456789abcdef"}, chunks, "fedcba9876543210"),
        ObjectName.of_account("app", "%"): Fingerprint({Part.LOGIN: "00"}),
    }
    return Fingerprints(Dialect.of("8.4.2"), objects)


def test_stored_fingerprints_open_whole():
    opened = decode_fingerprints(encode_fingerprints(fingerprints()))
    assert opened == fingerprints()
    assert opened.row_counts() == {("shop", ORDERS.name): 7}


def test_later_format_is_not_compared():
    assert decode_fingerprints(b"kingbus-fingerprints 2\nanything") is None


def test_fingerprints_that_are_cut_off_are_damaged():
    data = encode_fingerprints(fingerprints())
    for length in range(len(data)):
        with pytest.raises(ValueError, match="damaged"):
            decode_fingerprints(data[:length])


def test_stored_bound_cannot_bring_sql_into_a_statement():
    with pytest.raises(ValueError, match="no key value"):
        decode_fingerprints(encode_fingerprints(fingerprints(bound=("1 OR 1", ""))))


def test_long_lists_are_cut_short():
    ranges = tuple(f"id = {number}" for number in range(7))
    rows = Difference(ObjectName.of_table("d", "t"), DifferenceKind.ROWS, (), 2000, 1993, ranges)
    assert str(rows) == (
        "table d.t has 1,993 rows instead of 2,000, at id = 0, at id = 1, at id = 2, at id = 3, at id = 4, "
        "and in 2 more places"
    )


def test_parts_that_were_not_compared_are_named():
    part = Difference(ObjectName.of_table("d", "t"), DifferenceKind.DEFINITION, (Part.CHECKS,))
    assert describe_not_compared(Comparison((), (part,), 1, 0, 0)).endswith(": table d.t (checks).")
    assert describe_not_compared(Comparison((), (), 1, 0, 0)) == ""
