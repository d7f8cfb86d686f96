"""Atomically replaces the whole log with a snapshot.

The header block of the new log's only segment is written durably as ``<first index>.reset``; that is the commit point.
The old log's files are then removed and the new file is renamed; `Log.open` finishes this after a crash. The node's
term, vote and identity are not part of the log, and are kept.
"""

import os
from pathlib import Path

from kingbus_node.store.catalogue import CATALOGUE_NAME
from kingbus_node.store.durable import FileHandle, fsync_directory, write_atomically
from kingbus_node.store.marks import MARK_NAME
from kingbus_node.store.segment import SegmentHeader, index_path, list_segments, log_path, read_header

SUFFIX = ".reset"


def begin_reset(directory: Path, header: SegmentHeader) -> None:
    """Durably record that the log is to be replaced by an empty segment with this header."""
    write_atomically(log_path(directory, header.first_index).with_suffix(SUFFIX), header.encode())


def finish_reset(directory: Path) -> None:
    """Complete a pending reset, if there is one. A corrupt header raises before any removal."""
    for path in directory.glob("*" + SUFFIX):
        first = int(path.stem)
        read_header(FileHandle(path, os.O_RDONLY), first)
        for old in list_segments(directory):
            log_path(directory, old).unlink()
            index_path(directory, old).unlink(missing_ok=True)
        for name in (MARK_NAME, CATALOGUE_NAME):
            (directory / name).unlink(missing_ok=True)
        fsync_directory(directory)  # before the rename, so that no old file can reappear after a crash
        FileHandle(index_path(directory, first), os.O_RDWR | os.O_CREAT | os.O_TRUNC)
        path.rename(log_path(directory, first))
        fsync_directory(directory)
        return
