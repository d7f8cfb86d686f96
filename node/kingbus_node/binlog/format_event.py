"""Compares FORMAT_DESCRIPTION events, which identify a binlog file because they hold the time of its creation."""

from typing import Final

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, HEADER_LENGTH

FORMAT_CREATED: Final = slice(HEADER_LENGTH + 52, HEADER_LENGTH + 56)
LOG_POS: Final = 13


def is_same_format(event: bytes, other: bytes) -> bool:
    """Return whether two FORMAT_DESCRIPTION events are equal, apart from the fields that a dump changes."""
    return _stable_fields(event) == _stable_fields(other)


def _stable_fields(event: bytes) -> bytes:
    changed = bytearray(event[:-CHECKSUM_LENGTH])
    changed[LOG_POS:HEADER_LENGTH] = bytes(6)  # log_pos and the flags after it
    changed[FORMAT_CREATED] = bytes(4)
    return bytes(changed)
