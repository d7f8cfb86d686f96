"""The registry of one worker's dumps and their progress.

Each dump registers itself, and the worker reports the registry to the supervisor, which sees all workers. Dumps are
stopped through the registry: by KILL, by a shutdown, or by a newer connection of the same replica. A replica can
reconnect before its old connection is known to be dead; MySQL also ends such "zombie" dump threads.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum

from kingbus_node.serve.channel import Channel
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.dump.catch_up_limit import CatchUpLimiter
from kingbus_node.serve.dump.live import LiveLoop
from kingbus_node.serve.dump.semisync import Acknowledgements
from kingbus_node.serve.dump.sent_gtids import ReportedState
from kingbus_node.serve.progress_table import private_cell
from kingbus_node.util.wakeup import Wakeup
from kingbus_node.wire.commands import DumpKind, DumpRequest


class StopReason(StrEnum):
    """The reason for stopping a dump before its client disconnects."""

    DUPLICATE = "duplicate"
    """The same replica has connected again: ERR 1236 "A replica with the same server_uuid/server_id ..."."""
    INTERRUPTED = "interrupted"
    """KILL QUERY: send EOF and close the connection, as both flavors do. Replicas reconnect."""
    KILLED = "killed"
    """KILL, or the admin API: abort the connection."""
    SHUTDOWN = "shutdown"
    """The node is draining: send EOF, as a source does when it shuts down."""
    NOT_SERVING = "not serving"
    """The node has lost the quorum: ERR 1053, so that the replica tries elsewhere."""


@dataclass(slots=True, eq=False)
class Dump:
    """One client's binlog dump and its progress. Other threads only read it and call `request_stop`, unless `live`."""

    info: ConnectionInfo
    channel: Channel
    request: DumpRequest
    started: float  # Unix seconds
    wakeup: Wakeup = field(default_factory=Wakeup)
    file: str = ""  # of the last event sent
    position: int = 0  # likewise
    index_cell: memoryview = field(default_factory=private_cell)
    """Holds `index`. In a serve process it is a cell of the `ProgressTable`."""
    timestamp: int = 0  # of the last event sent, in Unix seconds; 0 before the first
    gtid_sent: Callable[[], str] = str  # returns the replica's current GTID set
    stop: StopReason | None = None
    semi_sync: bool = False  # the replica sends acknowledgements, which `acknowledged` records
    live: bool = False  # the dump is in the shared send loop, which then writes the progress fields
    acknowledged: Acknowledgements = field(default_factory=Acknowledgements)

    @property
    def id(self) -> int:
        return self.info.connection_id

    @property
    def index(self) -> int:
        """The log index of the last entry that was sent."""
        return self.index_cell[0]

    @index.setter
    def index(self, index: int) -> None:
        self.index_cell[0] = index

    @property
    def by_gtid(self) -> bool:
        """Whether the client connected by GTID rather than by file and position."""
        return self.request.kind is DumpKind.GTID or self.info.text_variable("slave_connect_state") is not None

    def request_stop(self, reason: StopReason) -> None:
        """Ask the dump to stop, from any thread. The first reason wins. KILLED also aborts a blocked send."""
        if self.stop is None:
            self.stop = reason
        self.wakeup.set()
        self.channel.interrupt_send()
        if reason is StopReason.KILLED:
            self.channel.abort()

    def is_same_replica(self, uuid: str | None, server_id: int) -> bool:
        """Return whether this dump serves the given replica. Like MySQL, match by UUID, else by nonzero server_id."""
        if uuid:
            return self.info.replica_uuid == uuid
        return server_id != 0 and not self.info.replica_uuid and self.request.server_id == server_id


class Registry:
    """The dumps of this process. Thread-safe.

    `on_add`, `on_remove` are called outside the lock, in the thread of the dump; they must not block.
    """

    def __init__(
        self, on_add: Callable[[Dump], None] | None = None, on_remove: Callable[[Dump], None] | None = None
    ) -> None:
        self.catch_up = CatchUpLimiter()
        self.live = LiveLoop()
        self.reported = ReportedState()
        self._dumps: dict[int, Dump] = {}
        self._lock = threading.Lock()
        self._on_add = on_add
        self._on_remove = on_remove
        self._closing: StopReason | None = None

    def add(self, dump: Dump) -> None:
        """Register a dump and stop older dumps of the same replica, here and (through `on_add`) in other workers."""
        with self._lock:  # atomic, so that one of two simultaneous dumps sees the other
            zombies = [
                other
                for other in self._dumps.values()
                if other.is_same_replica(dump.info.replica_uuid, dump.request.server_id)
            ]
            self._dumps[dump.id] = dump
            closing = self._closing
        for zombie in zombies:
            zombie.request_stop(StopReason.DUPLICATE)
        if closing is not None:
            dump.request_stop(closing)
        if self._on_add is not None:
            self._on_add(dump)

    def remove(self, dump: Dump) -> None:
        with self._lock:
            known = self._dumps.pop(dump.id, None) is not None
        dump.wakeup.close()
        if known and self._on_remove is not None:
            self._on_remove(dump)

    def dumps(self) -> list[Dump]:
        """Return all dumps, oldest first."""
        with self._lock:
            return list(self._dumps.values())

    def wake_all(self) -> None:
        """Send new entries to the dumps in the shared loop, in this thread, and wake all other dumps."""
        self.live.advance()
        for dump in self.dumps():
            if not dump.live:
                dump.wakeup.set()

    def stop_all(self, reason: StopReason, *, closing: bool = False) -> None:
        """Ask every dump to stop; with `closing`, also those that register from now on."""
        if closing:
            with self._lock:
                self._closing = reason
        for dump in self.dumps():
            dump.request_stop(reason)
