"""Names of binlog files: a base name and a number."""

from __future__ import annotations

import re
from collections.abc import Iterator

_NUMBERED = re.compile(r"(?P<base>.*)\.(?P<number>\d{1,18})", re.DOTALL)
_DIGITS = 6
_SERIES = 100_000


def split(name: str) -> tuple[str, int | None]:
    """``"binlog.000007"`` -> ``("binlog", 7)``; a name without a number at its end -> ``(name, None)``."""
    match = _NUMBERED.fullmatch(name)
    return (match["base"], int(match["number"])) if match else (name, None)


def next_file_names(name: str, count: int) -> Iterator[str]:
    """Yield the `count` file names that follow `name`, or nothing if it has no number."""
    base, number = split(name)
    if number is not None:
        digits = len(name) - len(base) - 1
        for ahead in range(1, count + 1):
            yield f"{base}.{number + ahead:0{digits}d}"


def comes_after(name: str, other: str) -> bool:
    """Return whether `name` can follow `other` on one server: it has a different base name or a higher number."""
    base, number = split(name)
    other_base, other_number = split(other)
    if base != other_base:
        return True
    return number is not None and other_number is not None and number > other_number


def served_name(source_name: str, previous: str | None) -> str:
    """Return the name that replicas see for a source's file. `previous`: the served name of the file before it.

    The source's name is kept if it continues the ascending series. Otherwise, as after a source switch, the previous
    base name stays, and the source's number is raised by a multiple of 100,000. The original number stays recognizable,
    and a name that the source uses later never denotes one of its earlier files.
    """
    if previous is None:
        return source_name
    base, number = split(previous)
    source_base, source_number = split(source_name)
    if number is None:
        return source_name if source_base != base else f"{base}.{1:0{_DIGITS}d}"
    if source_number is None:
        following = number + 1
    elif source_number > number:
        if base == source_base:
            return source_name
        following = source_number
    else:
        following = source_number + ((number - source_number) // _SERIES + 1) * _SERIES
    digits = max(_DIGITS, len(previous) - len(base) - 1)
    return f"{base}.{following:0{digits}d}"
