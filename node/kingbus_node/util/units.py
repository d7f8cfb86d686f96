"""Parses and prints durations and sizes. The configuration, the environment, the CLI and the API share this grammar."""

import re
from decimal import Decimal
from typing import Final

_NUMBER: Final = r"(?:\d{1,30}(?:\.\d{1,30})?|\.\d{1,30})"

_SIZE: Final = re.compile(rf"({_NUMBER})\s*([a-zA-Z]*)")
_BYTES: Final = {"": 1, "b": 1, "byte": 1, "bytes": 1} | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgtp", start=1)
    for base, suffixes in ((1024, ("i", "ib")), (1000, ("", "b")))
    for suffix in suffixes
}

_DURATION_PART: Final = re.compile(rf"({_NUMBER})\s*([a-zA-Z]+)")
_DURATION: Final = re.compile(rf"{_DURATION_PART.pattern}(?:(?:,?\s+(?:and\s+)?|(?=\d)){_DURATION_PART.pattern})*")
_SECONDS: Final = {
    name: seconds
    for seconds, names in (
        (0.001, "ms msec msecs millisecond milliseconds"),
        (1.0, "s sec secs second seconds"),
        (60.0, "m min mins minute minutes"),
        (3600.0, "h hr hrs hour hours"),
        (86400.0, "d day days"),
        (604800.0, "w wk wks week weeks"),
    )
    for name in names.split()
}
_CALENDAR_UNITS: Final = frozenset(("mo", "mon", "month", "months", "y", "yr", "yrs", "year", "years"))

SIZE: Final = "a size such as 128MiB, 50GiB or a number of bytes"
DURATION: Final = "a duration such as 100ms, 10s, 1h30m or 7 days, or a number of seconds"


class UnitError(ValueError):
    """The text is not a valid duration or size. The message does not quote it."""

    def __init__(self, expected: str) -> None:
        super().__init__(f"expected {expected}")
        self.expected = expected


def parse_size(text: str) -> int:
    """Return the bytes of ``1024``, ``128MiB``, ``1.5 Gi`` (powers of 1024) or ``50GB`` (powers of 1000)."""
    match = _SIZE.fullmatch(text.strip())
    if match is None or match[2].lower() not in _BYTES:
        raise UnitError(SIZE)
    return int(Decimal(match[1]) * _BYTES[match[2].lower()])


def parse_duration(text: str) -> float:
    """Return the seconds of ``2.5``, ``100ms``, ``1h30m``, ``7D``, ``30min`` or ``1 day 12 hours``."""
    text = text.strip()
    if is_bare_number(text):
        return float(text)
    if re.fullmatch(r"\d+(?::\d+)+", text):
        raise UnitError("a duration with units, such as 12h or 12min: a colon could mean either")
    if not _DURATION.fullmatch(text):
        raise UnitError(DURATION)
    parts: list[tuple[str, str]] = _DURATION_PART.findall(text)
    units = [unit for _, unit in parts]
    if "M" in units and not any(unit[0] in "hHsS" for unit in units):  # 1H30M is clear; 6M and 1M 15D are not
        raise UnitError("a duration such as 30min or 30d: M could mean minutes or months")
    if any(unit.lower() in _CALENDAR_UNITS for unit in units):
        raise UnitError("a duration such as 30d or 365d: months and years have no fixed length")
    if any(unit.lower() not in _SECONDS for unit in units):
        raise UnitError(DURATION)
    return sum(float(number) * _SECONDS[unit.lower()] for number, unit in parts)


def is_bare_number(text: str) -> bool:
    """Return whether the text is a number without a unit."""
    return re.fullmatch(_NUMBER, text.strip()) is not None


def is_bare_m(text: str) -> bool:
    """Return whether the text is like ``6m``: minutes here, but people who think in days often mean months."""
    return re.fullmatch(rf"{_NUMBER}\s*m", text.strip()) is not None


def format_duration(seconds: float) -> str:
    """Return the duration in the largest unit that divides it, in a form that `parse_duration` reads."""
    for unit in ("d", "h", "min", "s"):
        if seconds and seconds % _SECONDS[unit] == 0:
            return f"{seconds / _SECONDS[unit]:.0f}{unit}"
    number, unit = (seconds * 1000, "ms") if 0 < seconds < 1 else (seconds, "s")
    return f"{number:.6f}".rstrip("0").rstrip(".") + unit


def format_size(size: int) -> str:
    """Return the size in the largest unit that divides it, in a form that `parse_size` reads."""
    for unit in ("TiB", "TB", "GiB", "GB", "MiB", "MB", "KiB", "kB"):
        if size and size % _BYTES[unit.lower()] == 0:
            return f"{size // _BYTES[unit.lower()]}{unit}"
    return f"{size}B"
