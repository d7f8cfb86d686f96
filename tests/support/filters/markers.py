"""Markers: text that is written to one table only, so that the bytes that a user receives show whose data they hold."""

import re
from collections.abc import Iterable

from support.filters.model import Table

SECRET = "<never sent>"
"""The marker of what no filtered user may receive, such as a routine."""

_MARKER = re.compile(rb"<marker ([0-9a-f]+) ([0-9a-f]+)>")


def marker(table: Table) -> str:
    return f"<marker {table.database.encode().hex()} {table.name.encode().hex()}>"


def marked_tables(pieces: Iterable[bytes]) -> set[Table]:
    """Return the tables whose markers occur in `pieces`."""
    found = {parts for piece in pieces for parts in _MARKER.findall(piece)}
    return {Table(*(bytes.fromhex(part.decode()).decode() for part in parts)) for parts in found}


def occurring(texts: Iterable[bytes], pieces: Iterable[bytes]) -> set[bytes]:
    """Return those of `texts` that occur in `pieces`."""
    data = b"\0".join(pieces)
    return {one for one in texts if one in data}
