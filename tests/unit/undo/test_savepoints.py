"""The record of an undo stays in the binlogs, where later releases must find it."""

from contextlib import closing
from hashlib import sha256

import pytest

from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.undo.mistake import Mistake, OriginalTransaction, TransactionPart
from kingbus_node.jobs.recovery.undo.original import StatementShape
from kingbus_node.jobs.recovery.undo.records import DELETES, ProgressRecord, column_scope

PREFIX = "kingbus_undo_ce632ef8d4467f433e646863"


def names(left, **fields):
    original = OriginalTransaction(Transaction("0-1-5", b""), FilePosition("binlog.000001", 4), True, 0, 1)
    with closing(Mistake()) as mistake:
        return list(mistake.savepoint_names({TransactionPart(original, TableName("shop", "orders"), **fields): left}))


def test_savepoint_keeps_its_name():
    assert names(17) == [f"{PREFIX}_17"]


def test_savepoint_of_a_difference_keeps_its_name():
    assert names(17, columns=()) == [f"{PREFIX}_1000000000000000017"]


def test_savepoints_of_chosen_columns_keep_their_names():
    assert names(17, scope=DELETES | column_scope(1) | column_scope(60)) == [f"{PREFIX}_11_0_a", f"{PREFIX}_11_2_40"]


def test_savepoint_of_one_shape_of_statement_keeps_its_name():
    shape = StatementShape(
        ((TableName("shop", "users"), ChangeKind.DELETE), (TableName("shop", "orders"), ChangeKind.UPDATE))
    )
    digest = sha256(b"0-1-5 shop.orders update,shop.users delete\0shop\0orders").hexdigest()[:24]
    assert names(17, shape=shape) == [f"kingbus_undo_{digest}_17"]


def test_widest_scope_fits_identifiers_and_is_read_back():
    scope = column_scope(1017) - 1
    written = names(10**12, scope=scope, columns=())
    assert max(map(len, written)) <= 64
    assert sum(ProgressRecord.parse(f"SAVEPOINT `{name}`".encode()).scope for name in written) == scope


@pytest.mark.parametrize(
    ("columns", "number", "rows_left", "has_other_numbering"),
    [
        (None, 3, 3, False),
        ((), 10**18 + 3, 3, False),
        (None, 10**18 + 3, 9, True),
        ((), 3, 9, True),
        (None, 10**18, 0, False),  # a run with a spare server has finished
        ((), 0, 9, True),
        ((), 2 * 10**18 + 3, 9, True),
    ],
)
def test_savepoint_is_continued_only_with_its_own_numbering(columns, number, rows_left, has_other_numbering):
    original = OriginalTransaction(Transaction("0-1-5", b""), FilePosition("binlog.000001", 4), True, 0, 1)
    part = TransactionPart(original, TableName("shop", "orders"), rows=9, rows_left=9, columns=columns)
    part.take_record(ProgressRecord.parse(f"SAVEPOINT {PREFIX}_{number}".encode()))
    assert (part.rows_left, part.has_other_numbering) == (rows_left, has_other_numbering)
