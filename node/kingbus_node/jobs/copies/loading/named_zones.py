"""Creates the events of a named time zone only after the time zone tables, which a dump may have after them.

A stand-in for the zone would not do, because a server keeps the rules that it has first read until it restarts.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from kingbus_node.jobs.copies.loading.pieces import DumpPiece, PieceKind

_NAMED_ZONE: Final = re.compile(rb"^(?:SET sql_mode = '[^']*',|/\*!50003 SET) time_zone += '(?!SYSTEM'|[+-])", re.M)
"""The statement before an event: Kingbus has it in a piece of its own, and the servers' tools in that of the event."""
_LAST_ZONE_TABLE: Final = ("mysql", "time_zone_transition_type")
_AROUND_EVENTS: Final = (PieceKind.SETTING, PieceKind.DATABASE)  # the latter sets the collation of their variables


def zones_before_events(pieces: Iterable[DumpPiece]) -> Iterator[DumpPiece]:
    """Move such events to the end of the dump, each with the statements that set its session up and put it back."""
    moved: list[DumpPiece] = []
    use: list[DumpPiece] = []
    around: list[DumpPiece] = []  # since the last table or program
    zone: DumpPiece | None = None  # the setting of a named zone, if that was the last piece
    has_zones = False
    is_after_moved = False
    for piece in pieces:
        kind = piece.kind
        setting, zone = zone, None
        if (piece.database, piece.table) == _LAST_ZONE_TABLE and kind is not PieceKind.CREATE_TABLE:
            has_zones = True  # a dump begins by creating the system tables that are missing, without their rows
        if not has_zones and kind is PieceKind.SETTING and _NAMED_ZONE.match(piece.text):
            zone = piece  # it is dropped if no event follows, as in a load of some tables
            yield _blank(piece)
        elif not has_zones and kind is PieceKind.PROGRAM and (setting or _NAMED_ZONE.search(piece.text)):
            moved += [*use, *around, *filter(None, [setting]), piece]
            around = []
            is_after_moved = True
            yield _blank(piece)
        else:
            if kind is PieceKind.USE:
                use = [piece]
            if kind in _AROUND_EVENTS and not piece.text.startswith((b"CREATE", b"DROP", b"/*!40000 DROP")):
                (moved if is_after_moved else around).append(piece)
            elif kind is PieceKind.COMMENT:
                is_after_moved = False
            elif kind is not PieceKind.OTHER:  # such as DROP EVENT
                around = []
                is_after_moved = False
            yield piece
    yield from moved


def _blank(piece: DumpPiece) -> DumpPiece:
    """Return the empty lines that keep the numbers of the later ones."""
    return DumpPiece(PieceKind.COMMENT, b"\n" * piece.text.count(b"\n"), piece.database)
