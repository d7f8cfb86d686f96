"""Finds the statements that may change the schema, or make up values, in a restore's log."""

import contextlib
import re
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import numpy as np

from kingbus_node.binlog.changed_tables import MAX_STATEMENT
from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import CHECKSUM_LENGTH, GTID_EVENTS, HEADER_LENGTH, EventType
from kingbus_node.binlog.event import Query
from kingbus_node.binlog.made_up_values import MAY_BE_UNREPEATABLE, SAFE_VERBS
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import EVENT_AT, gather
from kingbus_node.binlog.statement_kind import DEFINING, statement_kind
from kingbus_node.binlog.statements import QUERY_HEADER, status_variables
from kingbus_node.binlog.tokens import Tokens
from kingbus_node.binlog.walk import Transaction
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.reader import LogReader

_BLOCK: Final = 4 << 20
_QUERY: Final = np.dtype(
    {
        "names": ["size", "schema", "status"],
        "formats": ["<u4", "u1", "<u2"],
        "offsets": [9, HEADER_LENGTH + 8, HEADER_LENGTH + 11],
    }
)
_SQL_MODE: Final = 1  # the code of that status variable


class SchemaChange(NamedTuple):
    """A statement, as far as its first `MAX_STATEMENT` bytes. `schema` is its default schema."""

    gtid: str
    schema: str
    text: str
    end: FilePosition = FilePosition("", 0)
    sql_mode: int = 0
    is_truncated: bool = False

    def tokens(self) -> Tokens:
        return Tokens(self.text, self.schema, self.sql_mode, truncated=False)  # only a program's body is cut off

    @property
    def is_temporary(self) -> bool:
        """Whether it creates or drops a temporary table."""
        return statement_kind(self.text, self.sql_mode).is_temporary


def schema_changes(reader: LogReader, first: int, tick: Callable[[], None] = lambda: None) -> Iterator[SchemaChange]:
    """Yield the statements from entry `first` on. `tick` is called for each block. Raises StoreError."""
    last_gtid = b""  # the last GTID event of the earlier blocks
    with contextlib.closing(reader.cursor(first)) as cursor:
        while (block := cursor.read(_BLOCK)) is not None:
            tick()
            view = BlockView.of(block)
            gtids = np.flatnonzero(np.isin(view.types, GTID_EVENTS))
            for row, change in _statements(view):
                verb = statement_kind(change.text, change.sql_mode).verb
                if verb in DEFINING or verb not in SAFE_VERBS or MAY_BE_UNREPEATABLE.search(change.text):
                    earlier = int(np.searchsorted(gtids, row))
                    # The statement's GTID event is the last one before it, which may be in an earlier block.
                    event = view.event(int(gtids[earlier - 1])) if earlier else last_gtid
                    end = FilePosition(reader.file(block.file_id).name, view.end_position(row))
                    yield change._replace(gtid=Transaction(event).gtid if event else "", end=end)
            if len(gtids):
                last_gtid = view.event(int(gtids[-1]))


def _statements(view: BlockView) -> Iterator[tuple[int, SchemaChange]]:
    """Yield each statement that is longer than BEGIN and COMMIT, with its row, but without its GTID and end."""
    rows = np.flatnonzero((view.types == EventType.QUERY) | (view.types == EventType.QUERY_COMPRESSED))
    if not len(rows):
        return
    fields = gather(view.block.data, view.starts[rows] + EVENT_AT, _QUERY)
    starts = HEADER_LENGTH + QUERY_HEADER + 1 + fields["status"].astype(np.int64) + fields["schema"]
    long = fields["size"] - starts > len("COMMIT") + CHECKSUM_LENGTH
    for row, start, length in zip(
        rows[long].tolist(), starts[long].tolist(), fields["schema"][long].tolist(), strict=True
    ):
        event = view.event(row)
        # Only the event itself shows whether it ends with a checksum. One that the block cuts off has none here.
        checksum = view.is_whole(row) and has_valid_crc(event)
        if event[4] == EventType.QUERY:
            end = len(event) - CHECKSUM_LENGTH if checksum else len(event)
            text = event[start : min(start + MAX_STATEMENT, end)]
        elif view.is_whole(row):
            # This is one of MariaDB's compressed statements. It is passed over unless the block has all of it.
            text = Query.parse(event, checksum).statement[:MAX_STATEMENT]
        else:
            continue
        schema_at = start - 1 - length
        variables = status_variables(event[HEADER_LENGTH + QUERY_HEADER : schema_at], until=_SQL_MODE)
        sql_mode = int.from_bytes(variables.get(_SQL_MODE, b""), "little")
        schema = _decode(event[schema_at : start - 1])
        yield row, SchemaChange("", schema, _decode(text), sql_mode=sql_mode, is_truncated=len(text) == MAX_STATEMENT)


def _decode(data: bytes) -> str:
    """Decode UTF-8. Any other byte is taken for latin1, the other usual character set of a client."""
    return re.sub("[\udc80-\udcff]", lambda byte: chr(ord(byte[0]) & 0xFF), data.decode(errors="surrogateescape"))
