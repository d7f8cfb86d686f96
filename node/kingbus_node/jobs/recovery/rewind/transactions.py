"""Read the transactions of a rewind into memory. No I/O."""

from collections.abc import Iterable
from typing import Final

from kingbus_node.binlog.invert import RowRun
from kingbus_node.binlog.table_names import TableName
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.inversion.transactions import Transaction, TransactionReader, single_events

MAX_ROWS: Final = 100_000
MAX_BYTES: Final = 128 << 20
"""The limits for all transactions together: the changed rows, and the bytes of their images in memory."""


def read_transactions(chunks: Iterable[bytes]) -> list[Transaction]:
    """Return the transactions in binlog events, which start with a FORMAT_DESCRIPTION. The chunks may end anywhere.

    Raises BinlogError if an event is damaged or a transaction is incomplete.
    """
    reader = _MemoryReader()
    for event in single_events(chunks):
        reader.add(event)
    reader.expect_end()
    return reader.transactions


class _MemoryReader(TransactionReader):
    """Keeps the row changes of all tables in memory, up to the limits, and refuses XA transactions."""

    def __init__(self) -> None:
        super().__init__()
        self._rows = 0
        self._bytes = 0

    def _wants(self, table: TableName) -> bool:  # noqa: ARG002
        return True

    def _add_xa(self, transaction: Transaction, statement: bytes) -> None:  # noqa: ARG002
        self._refuse(transaction, Obstacle.XA, "is part of an XA transaction")

    def _keep(self, transaction: Transaction, run: RowRun) -> None:
        for change in run.changes():
            self._rows += 1
            self._bytes += change.size
            if self._rows > MAX_ROWS or self._bytes > MAX_BYTES:
                limit = f"{MAX_ROWS:,} rows" if self._rows > MAX_ROWS else f"{MAX_BYTES >> 20} MiB of rows"
                self._refuse(transaction, Obstacle.TOO_LARGE, f"takes the rewind beyond its limit of {limit}")
                return
            transaction.changes.append(change)
