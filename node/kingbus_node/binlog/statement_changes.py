"""Finds the changes of rows that a MariaDB source has logged as statements. A session's own format shows only here.

With binlog_format = ROW, a transaction's body has only a few kinds of QUERY event. The server writes those itself, so
their first four bytes tell them apart. Any other statement there is taken for a change.
"""

import zlib
from typing import Final

import numpy as np

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, Buffer, EventType
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.scan import Events, gather
from kingbus_node.binlog.statements import statement_offset, statement_offsets
from kingbus_node.binlog.transactions import Boundaries

_HEAD: Final = 4
_ROW_FORMAT_HEADS: Final = (
    *(b"XA E", b"SAVE", b"ROLL"),
    *(b"CREA", b"DROP"),  # CREATE TABLE … SELECT, and temporary tables
    b"TRUN",  # of a MEMORY table after a restart
)
_HEADS: Final = np.dtype([("text", f"S{_HEAD}")])
_HOUSEKEEPING: Final = tuple(
    prefix + head
    for prefix in (b"", b"SET STATEMENT max_statement_time=60 FOR ")
    for head in (b"INSERT INTO mysql.rds_", b"DELETE FROM mysql.rds_")
)
"""Amazon RDS logs these as statements in any format. They read no other table, so parallel apply cannot change them."""
_HARMLESS_HEADS: Final = (*_ROW_FORMAT_HEADS, *_HOUSEKEEPING)

LOAD_DATA: Final = int(EventType.EXECUTE_LOAD_QUERY)
"""The event of a LOAD DATA that is logged as a statement."""


def is_statement_change(event: bytes) -> bool:
    """Return whether a valid QUERY event, which does not end its transaction, changes rows."""
    return not event.startswith(_HARMLESS_HEADS, statement_offset(event))


def last_statement_change(buf: Buffer, events: Events, found: Boundaries) -> MariadbState | None:
    """Return the GTID of the last such change in a block, or None. A `TransactionTracker` has `found` its groups."""
    is_change = events.type == LOAD_DATA
    is_query = (events.type == EventType.QUERY) | (events.type == EventType.QUERY_COMPRESSED)
    rows = (is_query & ~found.safe).nonzero()[0]
    if len(rows):
        at = statement_offsets(buf, events.start[rows])
        end = events.start[rows] + events.size[rows] - CHECKSUM_LENGTH * found.checksummed[rows]
        has_head = end - at >= _HEAD
        rows = rows[has_head]
        at = at[has_head]
        end = end[has_head]
        heads = gather(buf, at, _HEADS)["text"]
        for i in np.flatnonzero(events.type[rows] == EventType.QUERY_COMPRESSED).tolist():
            heads[i] = _compressed_head(memoryview(buf)[int(at[i]) : int(end[i])])
        is_change[rows] = ~np.isin(heads, _ROW_FORMAT_HEADS)
        for head in _HOUSEKEEPING:
            may_match = (heads == head[:_HEAD]) & is_change[rows] & (end - at >= len(head))
            if may_match.any():
                long_heads = gather(buf, at[may_match], np.dtype([("text", f"S{len(head)}")]))["text"]
                is_change[rows[may_match]] = long_heads != head
    if not is_change.any():
        return None
    last = int(is_change.nonzero()[0][-1])
    group = (found.groups.index < last).nonzero()[0][-1:]
    return MariadbState.expect(found.groups.take(group).gtids())


def _compressed_head(statement: memoryview) -> bytes:
    """Return the start of a MariaDB compressed statement: 0x80 | width of the length, the length, a zlib stream."""
    stream = statement[1 + (statement[0] & 7) :]
    try:
        return zlib.decompressobj().decompress(stream[:4096], _HEAD)
    except zlib.error:
        return b""
