"""Substitutes for MariaDB events that an old MariaDB replica, or a MySQL replica, does not understand.

A replica declares its level in @mariadb_slave_capability (MariaDB 5.3 and later, and its tools; the default is 0).
A replica that counts received bytes to track its position needs a substitute of the same size for each omitted event:

    ======================  =====================================================================
    capability below        what happens
    ======================  =====================================================================
    1 (ANNOTATE)            ANNOTATE_ROWS becomes a dummy
    2 (TOLERATE_HOLES)      no gaps allowed: events that are otherwise omitted become dummies
    3 (BINLOG_CHECKPOINT)   BINLOG_CHECKPOINT is not sent
    4 (GTID)                GTID becomes BEGIN, or is not sent if the group has no COMMIT either;
                            GTID_LIST is not sent
    ======================  =====================================================================

Layouts as captured from MariaDB 10.11.19, and as in sql/log_event_server.cc (`dummy_event`, `begin_event`).
"""

import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

import numpy as np

from kingbus_node.binlog.checksum import with_checksum
from kingbus_node.binlog.constants import CHECKSUM_LENGTH, HEADER_LENGTH, EventFlag, EventType, MariadbGtidFlag
from kingbus_node.store.blockview import BlockView, Bools


class MariadbCapability(IntEnum):
    """Values of @mariadb_slave_capability. Each level includes the lower ones."""

    ANNOTATE = 1
    TOLERATE_HOLES = 2
    BINLOG_CHECKPOINT = 3
    GTID = 4


_QUERY_FIXED: Final = 13  # thread id u32, execution time u32, length of schema u8, error u16, length of variables u16
_MIN_QUERY: Final = HEADER_LENGTH + _QUERY_FIXED + 1  # with the zero byte after the empty schema
_MIN_USER_VARIABLE: Final = HEADER_LENGTH + 4 + 1 + 1  # length of name, a name of one byte, "is NULL"
_USER_VARIABLE: Final = b"!dummyvar"
_TIME_ZONE: Final = 5  # code of a status variable: its length u8, its text
_PLAIN_GTID: Final = HEADER_LENGTH + 19
_GROUP_COMMIT_GTID: Final = _PLAIN_GTID + 2
_GTID_FLAGS_AT: Final = HEADER_LENGTH + 12


@dataclass(frozen=True, slots=True)
class OldReplica:
    """Omits or replaces the events that a replica without MariaDB GTID support (capability below 4) cannot read."""

    capability: int

    def omitted_events(self, view: BlockView) -> Bools:
        """Return which events of a block are not sent. `replace` rewrites the others in place."""
        kind = view.types
        hidden = np.zeros(len(kind), np.bool_)
        if self.capability < MariadbCapability.TOLERATE_HOLES:
            return hidden
        if self.capability < MariadbCapability.BINLOG_CHECKPOINT:
            hidden |= kind == EventType.BINLOG_CHECKPOINT
        hidden |= kind == EventType.GTID_LIST
        for row in np.flatnonzero(kind == EventType.MARIADB_GTID).tolist():
            hidden[row] = bool(view.event(row)[_GTID_FLAGS_AT] & MariadbGtidFlag.STANDALONE)
        return hidden

    def replace(self, view: BlockView, sent: Bools, *, annotate: bool, checksum: bool) -> int | None:
        """Overwrite the `sent` events that need a substitute, in the block's buffer.

        `annotate`: the client asked for ANNOTATE_ROWS. `checksum`: events end in a CRC32. Return the row of the first
        event that has no substitute (a GTID with an XA transaction id); the stream must end before it.
        """
        replaced = [EventType.MARIADB_GTID]
        if self.capability < MariadbCapability.ANNOTATE and not annotate:
            replaced.append(EventType.ANNOTATE_ROWS)
        if self.capability < MariadbCapability.TOLERATE_HOLES:
            replaced += EventType.BINLOG_CHECKPOINT, EventType.GTID_LIST
        for row in np.flatnonzero(np.isin(view.types, replaced) & sent).tolist():
            if not view.is_whole(row):
                continue  # a statement longer than a block, whose checksum cannot be recomputed here
            event = view.event(row)
            gtid = event[4] == EventType.MARIADB_GTID
            begins = gtid and not event[_GTID_FLAGS_AT] & MariadbGtidFlag.STANDALONE
            if begins and _size_without_checksum(event, checksum) not in (_PLAIN_GTID, _GROUP_COMMIT_GTID):
                return int(row)
            view.overwrite(row, begin_event(event, checksum) if begins else dummy_event(event, checksum))
        return None


def dummy_event(event: bytes, checksum: bool) -> bytes:
    """Return a no-op event of the same size: a comment or, if that does not fit, a user variable."""
    size = _size_without_checksum(event, checksum)
    if size <= _MIN_QUERY:
        name = _USER_VARIABLE[: size - _MIN_USER_VARIABLE + 1]
        body = struct.pack("<I", len(name)) + name + b"\1"
        return _substitute(event, EventType.USER_VAR, body.ljust(size - HEADER_LENGTH, b"\0"), checksum)
    comment = f"# Dummy event replacing event type {event[4]} that slave cannot handle.".encode()
    length = size - _MIN_QUERY
    body = bytes(_QUERY_FIXED) + b"\0" + comment[:length].ljust(length)
    return _substitute(event, EventType.QUERY, body, checksum)


def begin_event(event: bytes, checksum: bool) -> bytes:
    """Return a BEGIN event of the same size as a GTID event, which has one of two sizes."""
    # A GTID event with a commit id is longer; an empty time zone pads the difference.
    longer = _size_without_checksum(event, checksum) == _GROUP_COMMIT_GTID
    variables = bytes((_TIME_ZONE, 0)) if longer else b""
    body = bytes(_QUERY_FIXED - 2) + struct.pack("<H", len(variables)) + variables + b"\0BEGIN"
    return _substitute(event, EventType.QUERY, body, checksum)


def _size_without_checksum(event: bytes, checksum: bool) -> int:
    return len(event) - CHECKSUM_LENGTH if checksum else len(event)


def _substitute(event: bytes, kind: EventType, body: bytes, checksum: bool) -> bytes:
    """Return `event` with a different type and a different body of the same size."""
    timestamp, _, server_id, size, log_pos, flags = struct.unpack_from("<IBIIIH", event)
    flags = flags & ~EventFlag.THREAD_SPECIFIC | EventFlag.SUPPRESS_USE
    out = struct.pack("<IBIIIH", timestamp, kind, server_id, size, log_pos, flags) + body
    return with_checksum(out) if checksum else out
