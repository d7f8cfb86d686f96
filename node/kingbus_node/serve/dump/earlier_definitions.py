"""Reads the DDL before a dump's position from the log, to learn which objects its user's filter has withheld."""

from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Final

import numpy as np

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import CHECKSUM_LENGTH, FIRST_POSITION, HEADER_LENGTH, EventType, MariadbGtidFlag
from kingbus_node.binlog.filtering.events import content_of
from kingbus_node.binlog.filtering.transactions import Rewriter, Role
from kingbus_node.binlog.filtering.withheld import Withheld
from kingbus_node.binlog.scan import EVENT_AT
from kingbus_node.binlog.statements import is_begin_or_commit
from kingbus_node.serve.dump.plain_rows import ROLE_OF_TYPE
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.errors import PurgedError
from kingbus_node.store.reader import LogReader
from kingbus_node.store.stored_events import events_from

_MAX_SEARCH: Final = 1 << 30  # bytes before a position; the search begins at the start of that file
_BLOCK: Final = 1 << 20
_MARIADB_FLAGS_AT: Final = EVENT_AT + HEADER_LENGTH + 12

_Place = tuple[int, int]  # a file's id and a position in it


class EarlierDefinitions:
    """The DDL that one dump has passed or started after. It is read only when asked for, and then only once."""

    def __init__(self, reader: LogReader, rewriter: Rewriter, on_block: Callable[[], None]) -> None:
        self._reader = reader
        self._allowed = rewriter.allowed
        self._on_block = on_block
        self._known: tuple[_Place, Withheld] | None = None

    def withheld_before(self, file_id: int, position: int) -> Withheld:
        """Return what was withheld before the transaction at a position, as far as the retained files show."""
        assert self._allowed is not None
        end = (file_id, position)
        start = (self._first_file(file_id, position), FIRST_POSITION)
        withheld = Withheld(self._allowed)
        if self._known is not None and start <= self._known[0] <= end:
            start, withheld = self._known
        for number in range(start[0], file_id + 1):
            with suppress(PurgedError):  # meanwhile
                stop = position if number == file_id else self._reader.file(number).end_pos
                for statement in self._statements(number, start[1] if number == start[0] else FIRST_POSITION, stop):
                    withheld.note(statement)
        self._known = end, withheld
        return withheld

    def _first_file(self, file_id: int, position: int) -> int:
        oldest = self._reader.oldest_file()
        searched = position
        with suppress(PurgedError):
            while oldest is not None and file_id > oldest.id and searched < _MAX_SEARCH:
                searched += self._reader.file(file_id - 1).end_pos
                file_id -= 1
        return file_id

    def _statements(self, file_id: int, start: int, stop: int) -> Iterator[Statement]:
        """Yield the statements between two positions of a file that may be transactions by themselves."""
        if start >= stop:
            return
        with closing(self._reader.cursor(*self._reader.locate(file_id, start))) as cursor:
            while (block := cursor.read(_BLOCK)) is not None and block.file_id == file_id and block.position < stop:
                view = BlockView.of(block)
                for row in _standalone_rows(view):
                    position = view.end_position(row) - view.size(row)
                    if position >= stop:
                        return
                    place = None if view.is_whole(row) else self._reader.locate(file_id, position)
                    event = view.event(row) if place is None else next(events_from(self._reader, *place))
                    if isinstance(event, bytes):  # a longer one is not understood
                        yield Statement.read(content_of(event, has_valid_crc(event)))
                self._on_block()


def _standalone_rows(view: BlockView) -> list[int]:
    """Return the rows of the statements that are not plainly BEGIN, or part of a longer transaction."""
    rows = np.flatnonzero((view.types == EventType.QUERY) | (view.types == EventType.QUERY_COMPRESSED))
    # The first row's predecessor is in another block, and the last row may end in one.
    inner = rows[(rows > 0) & (rows < len(view) - 1)]
    before = view.types[inner - 1]
    follows_mariadb_gtid = before == EventType.MARIADB_GTID
    skip = ROLE_OF_TYPE[before] != Role.GTID
    flags = view.data[view.starts[inner[follows_mariadb_gtid] - 1] + _MARIADB_FLAGS_AT]
    skip[follows_mariadb_gtid] = flags & MariadbGtidFlag.STANDALONE == 0
    for trailer in (0, CHECKSUM_LENGTH):
        skip |= is_begin_or_commit(view.block.data, view.starts[inner] + EVENT_AT, view.starts[inner + 1] - trailer)
    found: list[int] = np.setdiff1d(rows, inner[skip]).tolist()
    return found
