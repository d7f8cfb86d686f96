"""Parses SQL dates and times for PURGE BINARY LOGS BEFORE, in the session's time zone. A node's own zone is UTC."""

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import Final
from zoneinfo import ZoneInfo

UNIT_SECONDS: Final = {"SECOND": 1, "MINUTE": 60, "HOUR": 3600, "DAY": 86400, "WEEK": 7 * 86400}
"""Units of INTERVAL that have a fixed length."""
_DELIMITED: Final = re.compile(
    r"\s*(\d{4})[-/.](\d{1,2})[-/.](\d{1,2})(?:[T\s]+(\d{1,2}):(\d{1,2})(?::(\d{1,2})(?:\.(\d{1,6})\d*)?)?)?\s*"
)
_DIGITS: Final = re.compile(r"\s*(\d{4})(\d\d)(\d\d)(?:(\d\d)(\d\d)(\d\d))?\s*")
_OFFSET: Final = re.compile(r"([+-])(\d{1,2}):([0-5]\d)")


def time_zone(name: str) -> tzinfo | None:
    """Parse a @@time_zone value: SYSTEM, an offset such as +02:00, or a zone name. Return None if it is unknown."""
    if name.upper() == "SYSTEM":
        return UTC
    if found := _OFFSET.fullmatch(name):
        offset = timedelta(hours=int(found[2]), minutes=int(found[3]))
        return timezone(-offset if found[1] == "-" else offset) if offset <= timedelta(hours=14) else None
    try:
        return ZoneInfo(name)
    except KeyError, ValueError, OSError:  # an unknown zone, an invalid name, or a directory of zones
        return None


def to_unix_seconds(value: bytes | int | Decimal | None, interval: float = 0.0, zone: tzinfo = UTC) -> float | None:
    """Convert a DATE or DATETIME in `zone` to Unix seconds and add `interval` seconds. Return None if it is invalid.
    The value may be text or a number: see "Date and Time Literals" in the MySQL manual.
    """
    text = value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value)
    found = _DELIMITED.fullmatch(text) or _DIGITS.fullmatch(text)
    if found is None:
        return None
    parts = [int(part or 0) for part in found.groups()[:6]]
    fraction = (found[7] or "").ljust(6, "0") if len(found.groups()) > 6 else "0"
    try:
        return (datetime(*parts, int(fraction), tzinfo=zone) + timedelta(seconds=interval)).timestamp()  # type: ignore[misc,arg-type]
    except ValueError, OverflowError:
        return None
