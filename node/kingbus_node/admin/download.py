"""Rebuilds a binlog file as the source has it on disk, by removing the packet framing. Where the source skipped
transactions that the log already had, the gap is not padded, as with ``mysqlbinlog --raw``.
"""

import contextlib
from collections.abc import Iterator
from typing import Final

import numpy as np

from kingbus_node.binlog.constants import BINLOG_MAGIC, FIRST_POSITION
from kingbus_node.store.errors import NoEventError, PositionPastEndError, PurgedError, UnknownFileError
from kingbus_node.store.reader import LogReader
from kingbus_node.store.stored_events import strip_framing
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.problems import Message

_CHUNK: Final = 1 << 20


def binlog(reader: LogReader, name: str, position: int) -> Iterator[bytes]:
    """Return a file's header, then its visible events from `position` on, in chunks. Raises ``CommandRejected`` before
    the first chunk: 404 for an unknown file, 400 if no event starts at `position`.
    """
    visible = reader.visible_index
    file = reader.file_by_name(name)
    if file is None:
        raise CommandRejected(f"there is no binlog file {name!r}; GET /v1/binlogs lists them", Rejection.NOT_FOUND)
    try:
        index, offset = reader.locate(file.id, max(position, FIRST_POSITION))
    except (NoEventError, PositionPastEndError) as error:
        raise CommandRejected(Message(error), Rejection.MALFORMED) from error
    except (PurgedError, UnknownFileError) as error:
        raise CommandRejected(f"binlog file {name!r} has just been purged", Rejection.NOT_FOUND) from error
    return _chunks(reader, file.id, file.start_index, index, offset, visible)


def _chunks(reader: LogReader, file_id: int, start: int, index: int, offset: int, visible: int) -> Iterator[bytes]:
    yield BINLOG_MAGIC
    if (index, offset) != (start, 0):
        yield _first_event(reader, start)
    with contextlib.closing(reader.cursor(index, offset)) as cursor:
        while (block := cursor.read(_CHUNK)) is not None and block.file_id == file_id:
            entries = int(np.searchsorted(block.records["index"], visible, side="right"))
            chunk = strip_framing(block, int(block.bounds[entries]))
            if chunk:
                yield chunk
            if entries < len(block.records):
                return


def _first_event(reader: LogReader, start: int) -> bytes:
    """Return the FORMAT_DESCRIPTION event of the file that starts at entry `start`."""
    with contextlib.closing(reader.cursor(start)) as cursor:
        block = cursor.read(_CHUNK)
    if block is None:
        return b""
    return strip_framing(block, int(block.packets[1]) if len(block.packets) > 1 else int(block.bounds[-1]))
