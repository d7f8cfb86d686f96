"""Parses the times that users type or paste. A time without a zone is in this machine's zone.

This does not use dateutil, which guesses where a wrong guess replays the wrong transactions: it reads mysqlbinlog's
``261215`` as 26 December 2015, ``UTC+2`` as two hours west, ``7`` as the 7th of this month, and drops unknown zones.
"""

import contextlib
import re
import time
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from datetime import time as time_of_day
from typing import Final
from zoneinfo import ZoneInfo

import click

from kingbus_node.cli.output import exact_utc
from kingbus_node.util import units

_EXPECTED: Final = (
    "expected a time such as '2026-12-22 14:03:07 UTC', 14:03, 'Tuesday 14:03' or 'yesterday 14:03', or an age such as "
    "2h or '2 hours ago'"
)
_UNIX_TIME: Final = re.compile(r"(?:@\d{1,11}|1\d{9})(?:\.\d+)?")
_AGE: Final = re.compile(r"(?:[\d.]+ ?[a-z]+,? ?(?:and )?)+", re.IGNORECASE)
_CLOCK: Final = re.compile(
    r"""
    (?:^|[ ]|(?<=\d)[T_])
    (?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,](?P<fraction>\d+))?)?
    (?:[ ]?(?P<half>[AP]M)\b)?
    (?:[ ]?(?:
        (?:UTC|GMT)?(?P<sign>[+-])(?P<hours>\d\d?)(?::?(?P<minutes>[0-5]\d))?(?:[ ][A-Z]{3,5}|[ ]\([A-Z ]+\))?
        | (?P<zone>[A-Z]+(?:/[A-Z0-9_+-]+)+|[A-Z]{1,5})
    ))?
    (?=[ ]|$)
    """,
    re.IGNORECASE | re.VERBOSE,
)
_YEAR_FIRST: Final = re.compile(r"(\d{4})[-/.](\d\d?)[-/.](\d\d?)")
_YEAR_LAST: Final = re.compile(r"(\d\d?)[-/.](\d\d?)[-/.](\d{4})")
_MYSQLBINLOG: Final = re.compile(r"#?(\d\d)(\d\d)(\d\d)")
_DAYS_AGO: Final = {"today": 0, "yesterday": 1}
_WEEKDAYS: Final = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_MONTHS: Final = (
    "january", "february", "march", "april", "may", "june",
    "july", "august", "september", "october", "november", "december",
)  # fmt: skip
_ZONE_HOURS: Final = {
    "Z": 0, "UTC": 0, "GMT": 0, "WET": 0, "WEST": 1, "CET": 1, "CEST": 2, "EET": 2, "EEST": 3, "MSK": 3,
    "HKT": 8, "JST": 9, "KST": 9, "AEST": 10, "AEDT": 11, "NZST": 12, "NZDT": 13,
    "EST": -5, "EDT": -4, "MST": -7, "MDT": -6, "PDT": -7,
}  # fmt: skip
"""Abbreviations that have one meaning. CST, IST, PST and others count only where they name this machine's zone."""


class _AmbiguousError(Exception):
    """The time could mean several things, or probably not what its author meant. The message says what to write."""


def parse_time(given: str, option: str, after: float | None = None) -> float:
    """Return the Unix time of a date and time, a time of day, or an age. See docs/reference/configuration.md#times.

    To parse the end of a range, pass its start as `after`: a time without a day is then the first one after that.
    Without `after`, a future time needs a zone, because it is usually a UTC time pasted on a machine west of UTC.
    """
    text = " ".join(given.split())
    try:
        return max(0.0, _parse(text, after))
    except _AmbiguousError as error:
        raise click.BadParameter(f"{text!r}: {error}", param_hint=option) from None
    except (ValueError, OverflowError, OSError) as error:
        raise click.BadParameter(f"{text!r}: {_EXPECTED}", param_hint=option) from error


def parse_range(when: str | None, until: str | None) -> tuple[float | None, float | None]:
    """Return the Unix times of ``--time`` and ``--until``."""
    since = None if when is None else parse_time(when, "--time")
    end = None if until is None else parse_time(until, "--until", since)
    if since is not None and end is not None and end <= since:
        raise click.BadParameter(f"{exact_utc(end)} is not after {exact_utc(since)}", param_hint="--until")
    return since, end


def is_relative(given: str) -> bool:
    """Return whether a valid time is "now" or an age, and so moves with the clock."""
    text = " ".join(given.lower().split())
    return text == "now" or bool(_AGE.fullmatch(_as_age(text)))


def _as_age(text: str) -> str:
    return re.sub(r"^an? ", "1 ", text.lower().removesuffix(" ago"))


def _parse(text: str, after: float | None) -> float:
    if text.lower() == "now":
        return time.time()
    if _UNIX_TIME.fullmatch(text):
        return float(text.removeprefix("@"))
    age = _as_age(text)
    if _AGE.fullmatch(age):
        if units.is_bare_m(age):  # `purge --before 1m` for a month would purge nearly everything
            raise _AmbiguousError(f"the unit could mean minutes or months. Write {age}in, or 30d")
        with contextlib.suppress(units.UnitError):
            return time.time() - units.parse_duration(age)
    found = _date_and_time(text, after)
    return _local_timestamp(found, may_be_future=after is not None) if found.tzinfo is None else _timestamp(found)


def _local_timestamp(found: datetime, *, may_be_future: bool) -> float:
    seconds = _timestamp(found)
    if seconds > time.time() and not may_be_future:
        zone = found.astimezone().tzname()
        raise _AmbiguousError(
            f"this is in the future in this machine's time zone ({zone}): expected a time that has passed, or one with "
            f"a zone. Kingbus prints times in UTC; for such a time write '{found.isoformat(' ')} UTC'"
        )
    return seconds


def _timestamp(found: datetime) -> float:
    """Return `found` as a Unix time. Raises `_AmbiguousError` in the hour that repeats when clocks are set back."""
    first = found.replace(fold=0)
    second = found.replace(fold=1)
    if first.timestamp() < second.timestamp():
        earlier, later = ((each if each.tzinfo else each.astimezone()).isoformat(" ") for each in (first, second))
        raise _AmbiguousError(
            f"this time occurred twice because the clocks were set back. Write '{earlier}' or '{later}'"
        )
    return first.timestamp()


def _date_and_time(text: str, after: float | None) -> datetime:
    match = _CLOCK.search(text)
    if match is None:
        with contextlib.suppress(ValueError):
            return datetime.fromisoformat(text)
        return datetime.combine(_date(text), time_of_day())
    clock = _time_of_day(match)
    day = f"{text[: match.start()]} {text[match.end() :]}".strip(" ,").lower().removesuffix(" at")
    if not day or day.isalpha():
        today = datetime.fromtimestamp(time.time() if after is None else after)
        return _resolve_day(day, clock, _zone(match, today), after)
    found = datetime.combine(_date(day), clock)
    return found.replace(tzinfo=_zone(match, found))


def _time_of_day(match: re.Match[str]) -> time_of_day:
    hour = int(match["hour"])
    if match["half"]:
        if not 1 <= hour <= 12:
            raise ValueError(hour)
        hour = hour % 12 + (12 if match["half"].upper() == "PM" else 0)
    microseconds = int((match["fraction"] or "")[:6].ljust(6, "0"))
    return time_of_day(hour, int(match["minute"]), int(match["second"] or 0), microseconds)


def _zone(match: re.Match[str], near: datetime) -> tzinfo | None:
    """Return the zone that follows the time of day. `near` is a local time at which to look up an abbreviation."""
    if match["sign"]:
        offset = timedelta(hours=int(match["hours"]), minutes=int(match["minutes"] or 0))
        return timezone(-offset if match["sign"] == "-" else offset)
    name = match["zone"]
    if name is None:
        return None
    if "/" in name:
        with contextlib.suppress(KeyError, ValueError, OSError):
            return ZoneInfo(name)
    if name.upper() in _ZONE_HOURS:
        return timezone(timedelta(hours=_ZONE_HOURS[name.upper()]))
    for fold in (0, 1):
        local = datetime.fromtimestamp(near.replace(fold=fold).timestamp(), UTC).astimezone()
        if local.tzname() == name.upper():
            return local.tzinfo
    raise _AmbiguousError(f"the time zone {name} is unknown or ambiguous. Write UTC, -08:00 or America/Los_Angeles")


def _resolve_day(day: str, clock: time_of_day, zone: tzinfo | None, after: float | None) -> datetime:
    """Return the most recent occurrence of `clock` on `day`, which is a weekday, "today", "yesterday" or empty.
    With `after` and an empty `day`, return the first occurrence after that Unix time instead.
    """
    if not day and after is not None:
        start = datetime.fromtimestamp(after, zone)
        found = datetime.combine(start.date(), clock, zone)
        return found + timedelta(days=found <= start)
    now = datetime.fromtimestamp(time.time(), zone)
    found = datetime.combine(now.date(), clock, zone)
    if day in _DAYS_AGO:
        return found - timedelta(days=_DAYS_AGO[day])
    if day:
        found -= timedelta(days=(now.weekday() - _index(day, _WEEKDAYS)) % 7)
    return found - timedelta(days=7 if day else 1) if found > now else found


def _date(text: str) -> date:
    """Parse a date that includes the year. If it starts with a weekday, the weekday must match the date."""
    words = text.lower().replace(",", " ").split()
    weekday = None
    if words and len(words[0]) >= 3 and any(name.startswith(words[0]) for name in _WEEKDAYS):
        weekday = _index(words.pop(0), _WEEKDAYS)
    found = _calendar_date(" ".join(words))
    if weekday is not None and weekday != found.weekday():
        raise _AmbiguousError(f"{found} is a {_WEEKDAYS[found.weekday()].title()}. Correct the date or the weekday")
    return found


def _calendar_date(text: str) -> date:
    if match := _YEAR_FIRST.fullmatch(text):
        return date(*map(int, match.groups()))
    if match := _MYSQLBINLOG.fullmatch(text):
        return date(2000 + int(match[1]), int(match[2]), int(match[3]))
    if match := _YEAR_LAST.fullmatch(text):
        low, high = sorted((int(match[1]), int(match[2])))
        found = date(int(match[3]), low, high)
        if low != high <= 12:
            swapped = date(found.year, high, low)
            raise _AmbiguousError(f"day and month could be in either order. Write the date as {found} or {swapped}")
        return found
    words = re.split(r"[-/. ]+", re.sub(r"(?<=\d)(st|nd|rd|th)\b", "", text))
    if len(words) == 3 and re.fullmatch(r"\d{4}", words[2]) and (words[0].isalpha() or words[1].isalpha()):
        month, day = words[:2] if words[0].isalpha() else words[1::-1]
        return date(int(words[2]), _index(month, _MONTHS) + 1, int(day))
    return date.fromisoformat(text.upper())  # 20261222 and 2026-W52-2


def _index(word: str, names: tuple[str, ...]) -> int:
    """Return the index of the name that `word` abbreviates with three letters or more. Raises ValueError."""
    (index,) = (index for index, name in enumerate(names) if len(word) >= 3 and name.startswith(word))
    return index
