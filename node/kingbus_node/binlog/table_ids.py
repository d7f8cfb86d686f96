"""Changes the table ids of events, and keeps their sizes and checksums right.

A row event names its table by an id of six bytes, which a TABLE_MAP event before it defines.
"""

import functools
from typing import Final

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, EventType
from kingbus_node.binlog.filtering.events import Event, head_of, with_start
from kingbus_node.binlog.rows import ROW_EVENTS
from kingbus_node.binlog.table_map import TABLE_ID
from kingbus_node.util.crc import crc32, crc32_combine

ID_BYTES: Final = TABLE_ID.stop - TABLE_ID.start
MAX_ID: Final = (1 << 8 * ID_BYTES) - 1
WITH_TABLE_ID: Final = frozenset((EventType.TABLE_MAP, *ROW_EVENTS))
"""The types of the events that have a table id."""


def table_id(head: bytes) -> int | None:
    """Return the table id of the event that begins with `head`, or None if it has none."""
    if head[4] not in WITH_TABLE_ID or len(head) < TABLE_ID.stop + CHECKSUM_LENGTH:
        return None
    return int.from_bytes(head[TABLE_ID], "little")


def with_raised_id(event: Event, offset: int, checksum: bool) -> Event:
    """Return the event with `offset` added to its table id, if it has one. `checksum`: it ends in a CRC32."""
    head = head_of(event)
    found = table_id(head)
    if found is None or not offset:
        return event
    raised = (found + offset) & MAX_ID
    return with_start(event, head[: TABLE_ID.start] + raised.to_bytes(ID_BYTES, "little"), checksum)


@functools.lru_cache(maxsize=8192)
def checksum_change(flipped: int, event_size: int) -> int:
    """Return the bits that flip in an event's CRC32 if the bits `flipped` flip in its table id.

    A CRC is linear, so the result does not depend on the rest of the event, which need not be at hand.
    """
    following = event_size - TABLE_ID.stop - CHECKSUM_LENGTH
    changed = crc32(flipped.to_bytes(ID_BYTES, "little"))
    unchanged = crc32(bytes(ID_BYTES))
    return crc32_combine(changed ^ unchanged, 0, following)
