"""Atomically replaces the local log with one that was copied from another node.

The copy is complete and durable in the directory ``incoming``. Writing the file ``adopt`` durably is the commit point.
The old log's files are then removed and the new ones moved into place; `Log.open` finishes this after a crash. A file
that was already moved is no longer in ``incoming``, which distinguishes it from an old file of the same name. Term and
vote are kept. So is the identity, unless the new log comes with one.
"""

import json
import shutil
from collections.abc import Sequence
from pathlib import Path

from kingbus_node.store.catalogue import CATALOGUE_NAME
from kingbus_node.store.durable import fsync_directory, write_atomically
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.marks import MARK_NAME
from kingbus_node.store.segment import index_path, list_segments, log_path
from kingbus_node.util.files import exists

INCOMING = "incoming"
MARKER_NAME = "adopt"
IDENTITY_NAME = "identity"


def begin_install(directory: Path, first_indexes: Sequence[int]) -> None:
    """Durably record that the log in ``incoming``, whose segments start at `first_indexes`, replaces this one."""
    fsync_directory(directory / INCOMING)
    write_atomically(directory / MARKER_NAME, json.dumps(list(first_indexes)).encode())


def finish_install(directory: Path) -> None:
    """Complete a pending replacement, if there is one. Raises OSError or CorruptLogError."""
    marker = directory / MARKER_NAME
    incoming = directory / INCOMING
    if not exists(marker):
        if exists(incoming) and not any(path.suffix in (".log", ".part") for path in incoming.iterdir()):
            shutil.rmtree(incoming)  # left over from a completed replacement
        return
    try:
        first_indexes = {int(first) for first in json.loads(marker.read_bytes())}
    except (ValueError, TypeError) as error:
        raise CorruptLogError(marker, 0, f"expected a JSON list of segments: {error}") from error
    for old in list_segments(directory):
        if old not in first_indexes:
            log_path(directory, old).unlink()
            index_path(directory, old).unlink(missing_ok=True)
    names = [MARK_NAME, CATALOGUE_NAME, IDENTITY_NAME]
    for first in sorted(first_indexes):
        names += [index_path(directory, first).name, log_path(directory, first).name]
    for name in names:
        if exists(incoming / name):
            (incoming / name).replace(directory / name)
    fsync_directory(directory)
    marker.unlink()
    fsync_directory(directory)
    shutil.rmtree(incoming, ignore_errors=True)
