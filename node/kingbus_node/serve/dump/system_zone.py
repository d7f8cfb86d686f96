"""Gives the statements in a restore's log the UTC offset of their source, in place of the time zone SYSTEM."""

import numpy as np

from kingbus_node.binlog.changed_tables import STATEMENT_EVENTS, Statement
from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import CHECKSUM_LENGTH
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.stream import Reader
from kingbus_node.binlog.time_zone import SYSTEM_ZONE_VARIABLE, uses_system_zone, with_time_zone
from kingbus_node.store.blockview import BlockView


def replace_system_zone(view: BlockView, offset: str) -> bool:
    """Change the block's statements in place. Return False if one that may need it is only partly in the block."""
    for row in np.flatnonzero(np.isin(view.types, STATEMENT_EVENTS)).tolist():
        event = view.event(row)
        if not view.is_whole(row):
            try:
                if uses_system_zone(Statement.read(Reader([event]))._replace(truncated=True)):
                    return False
            except BinlogError:
                return False
        elif (changed := with_system_zone(event, offset)) is not event:
            view.overwrite(row, changed)
    return True


def with_system_zone(event: bytes, offset: str) -> bytes:
    """Return any event, which is a new one only if it had to be changed."""
    if event[4] not in STATEMENT_EVENTS or SYSTEM_ZONE_VARIABLE not in event:
        return event
    body = event[:-CHECKSUM_LENGTH] if has_valid_crc(event) else event
    return with_time_zone(event, offset) if uses_system_zone(Statement.read(Reader([body]))) else event
