"""Statements that were run in the time zone SYSTEM, which another server takes to mean its own.

A server logs the session's time zone with each statement that has used it, such as an ALTER TABLE that turns a
TIMESTAMP into a DATETIME. It also does so for some that merely convert a column's default there and back.
"""

from typing import Final

from kingbus_node.binlog.changed_tables import Statement, changed_tables
from kingbus_node.binlog.checksum import has_valid_crc, with_checksum
from kingbus_node.binlog.constants import CHECKSUM_LENGTH

_SYSTEM: Final = "SYSTEM"
SYSTEM_ZONE_VARIABLE: Final = b"\x05\x06SYSTEM"
"""The status variable in a statement's event: its code, the length of the name, and the name."""


def uses_system_zone(statement: Statement) -> bool:
    """Return whether what a statement does to a table may depend on the server's system time zone."""
    return statement.time_zone == _SYSTEM and bool(changed_tables(statement))


def offset_name(seconds: int) -> str:
    """Return the name of a UTC offset, such as +09:00. It is as long as SYSTEM."""
    hours, minutes = divmod(abs(seconds) // 60, 60)
    return f"{'-' if seconds < 0 else '+'}{hours:02}:{minutes:02}"


def with_time_zone(event: bytes, offset: str) -> bytes:
    """Return the whole event of a statement that `uses_system_zone`, with an `offset_name` instead."""
    changed = event.replace(SYSTEM_ZONE_VARIABLE, SYSTEM_ZONE_VARIABLE[:2] + offset.encode(), 1)
    return with_checksum(changed[:-CHECKSUM_LENGTH]) if has_valid_crc(event) else changed
