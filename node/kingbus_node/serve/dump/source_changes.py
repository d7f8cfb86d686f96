"""Finds the files at which the log passes to another server, or to the same server after a restart."""

from contextlib import closing, suppress
from typing import Final

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, HEADER_LENGTH
from kingbus_node.binlog.event import FormatDescription
from kingbus_node.serve.dump.file_series import continues_series
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.errors import NoEventError, PurgedError, RetryLaterError
from kingbus_node.store.reader import LogReader

_BLOCK: Final = 65536
_FILES_SEARCHED: Final = 32
_STOP_SIZES: Final = (HEADER_LENGTH, HEADER_LENGTH + CHECKSUM_LENGTH)  # a ROTATE is longer


def begins_with_change(reader: LogReader, file: FileInfo) -> bool:
    """Return False only if a server has gone from the file before to `file` by an ordinary rotation."""
    try:
        previous = reader.file(file.id - 1)
        return not (
            continues_series(previous, file) and _ends_with_rotate(reader, previous) and not _tells_start(reader, file)
        )
    except PurgedError, RetryLaterError:
        return True


def may_follow_change(reader: LogReader, file: FileInfo) -> bool:
    """Return False only if the log is known to have no change of source up to `file`. The archive is not read."""
    if file.id > _FILES_SEARCHED or reader.has_remote_entries:
        return True
    try:
        return any(begins_with_change(reader, reader.file(file_id)) for file_id in range(file.id, 1, -1))
    except PurgedError, RetryLaterError:
        return True


def _ends_with_rotate(reader: LogReader, file: FileInfo) -> bool:
    """A server that shuts down ends its file with a STOP, and one that crashes does not end it."""
    if not file.closed:
        return False
    for size in _STOP_SIZES:
        with suppress(NoEventError):
            reader.locate(file.id, file.end_pos - size)
            return False
    return True


def _tells_start(reader: LogReader, file: FileInfo) -> bool:
    """A server's first file has a creation time, although a source may clear it in a dump by GTID."""
    with closing(reader.cursor(file.start_index)) as cursor:
        block = cursor.read(_BLOCK)
    return block is None or FormatDescription.parse(BlockView.of(block).event(0)).create_timestamp != 0
