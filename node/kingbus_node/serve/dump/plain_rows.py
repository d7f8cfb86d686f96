"""Applies a table filter to ordinary row transactions with numpy, so that a reader catches up at full speed.

It selects the same events as `binlog.filtering.transactions`, and leaves everything unusual to that module.
"""

from typing import Final

import numpy as np

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, HEADER_LENGTH, EventType, MariadbGtidFlag
from kingbus_node.binlog.filtering.events import (
    FLAGS_AT,
    UNCOMPRESSED_TYPES,
    head_of,
    with_statement_end,
)
from kingbus_node.binlog.filtering.transactions import ROLES, Fill, Rewriter, Role
from kingbus_node.binlog.rows import STATEMENT_END
from kingbus_node.binlog.scan import EVENT_AT, gather
from kingbus_node.binlog.statements import is_begin_or_commit
from kingbus_node.binlog.table_map import DEFINITION_AT
from kingbus_node.store.blockview import BlockView, Bools, Ints

ROLE_OF_TYPE: Final = np.array(ROLES, np.uint8)
_PLAIN: Final = np.isin(ROLE_OF_TYPE, (Role.GTID, Role.FILE, Role.MAP, Role.ROWS))
_PLAIN[[EventType.QUERY, EventType.XID, EventType.ROWS_QUERY, EventType.ANNOTATE_ROWS]] = True
_COMPRESSED: Final = np.isin(np.arange(256), (EventType.TRANSACTION_PAYLOAD, *UNCOMPRESSED_TYPES))
_ID_AND_FLAGS: Final = np.dtype([("both", "<u8")])
_END_POSITION: Final = np.dtype([("before", "V13"), ("end", "<u4")])
_ID_MASK: Final = np.uint64((1 << 48) - 1)
_MARIADB_FLAGS_AT: Final = HEADER_LENGTH + 12


def plain_rows(view: BlockView, first: int, stop: int, rewriter: Rewriter, checksum: bool) -> Bools | None:
    """Return which events to send of the whole transactions in rows `first` to `stop`, or None if any is unusual.

    It moves STMT_END_F in the block's buffer.
    """
    types = view.types[first:stop]
    options = rewriter.options
    if options.uncompress and _COMPRESSED[types].any():
        return None
    if rewriter.allowed is None:
        return np.ones(len(types), np.bool_)
    if options.fill is not Fill.NOTHING or rewriter.allowed.has_skips or not _PLAIN[types].all():
        return None
    if rewriter.allowed.lifts_key_checks:
        return None
    if len(view.starts) != len(view.packets):  # an event has several packets
        return None
    bounds = np.append(view.starts, len(view.data))
    trailer = CHECKSUM_LENGTH if checksum else 0
    starts = bounds[first:stop] + EVENT_AT
    ends = bounds[first + 1 : stop + 1] - trailer
    if not options.may_grow and not gather(view.block.data, starts, _END_POSITION)["end"].all():  # it has to be set
        return None
    queries = np.flatnonzero(types == EventType.QUERY)
    if not is_begin_or_commit(view.block.data, starts[queries], ends[queries]).all():
        return None
    if (view.data[starts[types == EventType.MARIADB_GTID] + _MARIADB_FLAGS_AT] & MariadbGtidFlag.STANDALONE).any():
        return None
    roles = ROLE_OF_TYPE[types]
    keep: Bools = roles != Role.HIDDEN
    rows = np.flatnonzero((roles == Role.MAP) | (roles == Role.ROWS))
    if not len(rows):
        return keep
    if (ends[rows] - starts[rows] < DEFINITION_AT + 2).any():
        return None
    is_map = roles[rows] == Role.MAP
    # A MERGE table is mapped with its parts, in a transaction that ends with the statement COMMIT.
    if (is_map[1:] & is_map[:-1]).any() and (view.data[ends[queries] - 1] == b"COMMIT"[-1]).any():
        return None
    ends_statement = ~is_map & (view.data[starts[rows] + FLAGS_AT] & STATEMENT_END != 0)
    allowed = _allowed(view, first + rows, starts[rows], is_map, rewriter)
    if allowed is None or not ends_statement[-1] or (np.diff(rows)[~ends_statement[:-1]] != 1).any():
        return None
    # An allowed event is sent unless it is a table map after its statement's last allowed row event.
    numbers = np.arange(len(rows))
    statement_ends = np.flatnonzero(ends_statement)
    last_allowed = np.maximum.accumulate(np.where(allowed & ~is_map, numbers, -1))[statement_ends]
    keep[rows] = allowed & (numbers <= np.repeat(last_allowed, np.diff(statement_ends, prepend=-1)))
    in_statement = last_allowed > np.concatenate(([-1], statement_ends[:-1]))
    for row in (first + rows[last_allowed[in_statement & (last_allowed != statement_ends)]]).tolist():
        event = with_statement_end(view.event(row), checksum)
        view.overwrite(row, head_of(event) if isinstance(event, bytes) else b"".join(event.reader.rest()))
    return keep


def _allowed(view: BlockView, rows: Ints, starts: Ints, is_map: Bools, rewriter: Rewriter) -> Bools | None:
    """Return whether the table of each TABLE_MAP and row event is allowed, or None unless each id has one name."""
    ids = gather(view.block.data, starts + HEADER_LENGTH, _ID_AND_FLAGS)["both"] & _ID_MASK
    _, firsts, table = np.unique(ids, return_index=True, return_inverse=True)
    if not is_map[firsts].all():
        return None
    last = len(view.data) - 1
    names = starts[firsts] + DEFINITION_AT
    lengths = view.data[names].astype(np.int64) + 2
    lengths += view.data[np.minimum(names + lengths, last)].astype(np.int64) + 2
    width = int(lengths.max())
    if int(starts[is_map][-1]) + DEFINITION_AT + width > last:
        return None
    windows = np.lib.stride_tricks.sliding_window_view(view.data, width)
    differs = windows[starts[is_map] + DEFINITION_AT] != windows[names][table[is_map]]
    if (differs & (np.arange(width) < lengths[table[is_map], None])).any():
        return None
    verdicts = [rewriter.allows_map(view.event(row)) for row in rows[firsts].tolist()]
    is_allowed: Bools = np.array(verdicts, np.bool_)[table]
    return is_allowed
