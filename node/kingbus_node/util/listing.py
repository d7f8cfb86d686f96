"""Counts and lists things in a message, without letting it grow with their number."""

from collections.abc import Sequence


def counted(count: int, noun: str) -> str:
    """Format a count, such as ``1 file`` or ``2 files``."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def list_some(texts: Sequence[str], limit: int = 10, separator: str = ", ") -> str:
    """Return the first `limit` texts, and the number of the others: "a, b and 3 more", or "a; b; and 3 more"."""
    shown = separator.join(texts[:limit])
    if len(texts) <= limit:
        return shown
    return f"{shown}{' ' if separator == ', ' else separator}and {len(texts) - limit:,} more"
