"""Makes readers forget the table ids of an earlier source.

A row event names its table by an id, which a TABLE_MAP event before it defines. Each server assigns its own ids, and
assigns them again after a restart. Most readers take every TABLE_MAP as it comes. Two libraries cache them, and would
report rows under another table's name:

- python-mysql-replication clears its cache at a ROTATE that has a timestamp. Where the previous file's own ROTATE is
  missing, the artificial one gets a timestamp.
- ZongJi never clears its cache. Its dump ends with a retryable error, just as a server that restarts would drop it. The
  error follows the ROTATE to the new file, so that ZongJi resumes there.
"""

from __future__ import annotations

import threading
from enum import Enum, auto
from typing import Final, TypeAlias

from kingbus_node.binlog.constants import FIRST_POSITION, EventType
from kingbus_node.binlog.event import FormatDescription
from kingbus_node.serve.dump.client_kind import ClientKind
from kingbus_node.serve.dump.dump import Dump
from kingbus_node.serve.dump.file_series import continues_series
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.wire.commands import DumpRequest

_REMEMBERED_DISCONNECTS: Final = 1024
_RequestedStart: TypeAlias = tuple[DumpRequest, str | None]  # MariaDB's GTID position is not part of the request


class Disconnect(Enum):
    """Whether a reader that caches table ids is disconnected at the start of a file."""

    NO = auto()
    NOW = auto()
    AFTER_CHECKPOINT = auto()
    """After a pause, in which a reader that saves its position by a timer does so."""


class Disconnects:
    """Keeps readers that resume before a change of source from being disconnected there forever. Thread-safe.

    A reader that comes back to the same change gets time to save its position before it is disconnected again. If it
    then starts at the same position once more, nothing in between was of interest to it. ZongJi caches only the ids of
    tables that it reports, so that reader may pass.

    A reader that returns to the start of a file never passes. That is no position after a row, so it may have cached
    any table. It has a fixed start, or has saved the position 0 that newer MariaDB releases give their row events.
    """

    def __init__(self) -> None:
        # By user, server id and file id, oldest first: the start of the last dump that had time for a checkpoint.
        self._paused: dict[tuple[str, int, int], _RequestedStart | None] = {}
        self._lock = threading.Lock()

    def decide(self, dump: Dump, file_id: int) -> Disconnect:
        """Return what happens to a dump that has reached a file with old table ids."""
        key = (dump.info.user, dump.request.server_id, file_id)
        with self._lock:
            if key not in self._paused:
                if len(self._paused) == _REMEMBERED_DISCONNECTS:
                    del self._paused[next(iter(self._paused))]
                self._paused[key] = None
                return Disconnect.NOW
            is_checkpoint = dump.by_gtid or dump.request.position > FIRST_POSITION
            if is_checkpoint and self._paused[key] == _requested_start(dump):
                return Disconnect.NO
            return Disconnect.AFTER_CHECKPOINT

    def record_pause(self, dump: Dump, file_id: int) -> None:
        """Record that a reader has stayed for the whole pause. One that has left may have failed before any row."""
        key = (dump.info.user, dump.request.server_id, file_id)
        with self._lock:
            if key in self._paused:
                self._paused[key] = _requested_start(dump)


def _requested_start(dump: Dump) -> _RequestedStart:
    return dump.request, dump.info.text_variable("slave_connect_state")


class CachedTableIds:
    """Tracks whether one dump's client may hold table ids that the next file gives to other tables."""

    def __init__(self, dump: Dump, kind: ClientKind, disconnects: Disconnects) -> None:
        self._dump = dump
        self._kind = kind
        self._disconnects = disconnects
        self._has_ids = False
        self._rotated = False  # the last block has ended with the file's own ROTATE

    def record_block(self, view: BlockView) -> None:
        """Record a block that is being sent."""
        self._rotated = view.ends_file and view.types[-1] == EventType.ROTATE
        if self._kind is ClientKind.ZONGJI and not self._has_ids:
            self._has_ids = bool((view.types == EventType.TABLE_MAP).any())

    def record_live_transactions(self) -> None:
        """Record that the shared send loop has sent transactions."""
        self._has_ids = True

    def needs_timed_rotate(self, previous: FileInfo | None, *, is_newest: bool) -> bool:
        """Return whether the artificial ROTATE to a file needs a timestamp. `previous` is None for the first file."""
        if self._kind is not ClientKind.PYTHON_MYSQL_REPLICATION:
            return False
        if previous is None:
            # After a lost connection it goes back to the GTIDs that it was started with, and keeps its cache.
            return self._dump.by_gtid and not is_newest
        return previous.is_renamed or not self._rotated

    def disconnect_at(self, previous: FileInfo | None, file: FileInfo, format_event: bytes) -> Disconnect:
        """Return whether the dump must end at the start of `file`, which begins with `format_event`."""
        if self._kind is not ClientKind.ZONGJI or previous is None or not self._has_ids:
            return Disconnect.NO
        has_restarted = not self._rotated or FormatDescription.parse(format_event).create_timestamp != 0
        if continues_series(previous, file) and not has_restarted:
            return Disconnect.NO
        self._has_ids = False
        return self._disconnects.decide(self._dump, file.id)
