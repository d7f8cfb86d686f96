"""Names of binlog files: a base name and a number."""

import re
from collections.abc import Iterator

_NUMBERED = re.compile(r"(?P<base>.*)\.(?P<number>\d{1,18})", re.DOTALL)
_DIGITS = 6
_SERIES = 100_000
_WIDE_DIGITS = 9  # the most that always fit in a reader's signed 32 bits
RESERVED = 10_000
"""How many names after the log's last file belong to its source, whether or not those files ever arrive."""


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


def follows_closely(name: str, other: str) -> bool:
    """Return whether `name` has the base name of `other`, and a number that is higher by at most `RESERVED`."""
    (base, number), (other_base, other_number) = split(name), split(other)
    if base != other_base or number is None or other_number is None:
        return False
    return 0 < number - other_number <= RESERVED


def served_name(source_name: str, previous: str | None, previous_at_source: str | None = None) -> str:
    """Return the name that replicas see for a source's file.

    `previous`: the served name of the file before it, if any. `previous_at_source`: that file's name on this source,
    or None after a change of source.

    The base name stays that of `previous`. The number is the source's, raised by the smallest multiple of 100,000 that
    puts it after `previous`. Unless the file follows closely on the same source, it is also put after the `RESERVED`
    names, which a node may have handed out for files that never arrived, and after `previous` in the order of texts.
    """
    if previous is None:
        return source_name
    base, number = split(previous)
    source_base, source_number = split(source_name)
    if number is None:
        return source_name if source_base != base else f"{base}.{1:0{_DIGITS}d}"
    continues = previous_at_source is not None and follows_closely(source_name, previous_at_source)
    taken = number if continues else number + RESERVED
    if source_number is None:
        following = taken + 1
    else:
        following = _raised_above(source_number, taken)
    digits = max(_DIGITS, len(previous) - len(base) - 1)
    if not continues and len(str(following)) > digits and digits < _WIDE_DIGITS:
        # Maxwell and canal compare names as texts, in which 1000006 comes before 900006. A wide number that begins with
        # a higher one keeps that order, and leaves room for many more changes of source.
        wide = _raised_above(following, (number + 1) * 10 ** (_WIDE_DIGITS - digits))
        following = wide if len(str(wide)) == _WIDE_DIGITS else following
    if following == source_number and base == source_base:
        return source_name
    return f"{base}.{following:0{digits}d}"


def _raised_above(number: int, limit: int) -> int:
    """Return `number` plus the smallest multiple of 100,000 that puts it above `limit`."""
    return number + max(0, (limit - number) // _SERIES + 1) * _SERIES
