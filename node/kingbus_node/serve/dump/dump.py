"""The state of one binlog dump, which its thread shares with the registry and the send loop."""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum

from kingbus_node.serve.channel import ClientChannel
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.dump.semisync import Acknowledgements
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
    USER_CHANGED = "user changed"
    """The user's `tables` or `uncompress_events` has changed: ERR 1053 after the current transaction."""


@dataclass(slots=True, eq=False)
class Dump:
    """One client's binlog dump and its progress. Other threads only read it and call `request_stop`, unless `live`."""

    info: ConnectionInfo
    channel: ClientChannel
    request: DumpRequest
    started: float  # Unix seconds
    wakeup: Wakeup = field(default_factory=Wakeup)
    file: str = ""  # of the last event sent
    position: int = 0  # likewise
    index_cell: memoryview = field(default_factory=private_cell)
    """Holds `index`. In a serve process it is a cell of the `ProgressTable`."""
    timestamp: int = 0  # of the last event sent, in Unix seconds; 0 before the first
    gtid_sent: Callable[[], str] = str  # returns the replica's current GTID set
    racing: bool = False  # for the reporting thread: the dump catches up so fast that `gtid_sent` may trail it
    saved_bytes: int = 0  # of events, which the user's table filter kept from being sent
    overrun: bool = False  # the client has received more bytes than its position accounts for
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

    def count_rewritten(self, stored: int, sent: int, has_longer_event: bool) -> None:
        """Record that `stored` bytes of events were sent as `sent` bytes.

        A MariaDB replica moves its count forward at each gap, so hidden events do not make up for a longer one.
        """
        self.saved_bytes += max(0, stored - sent)
        self.overrun |= sent > stored or has_longer_event

    def request_stop(self, reason: StopReason) -> None:
        """Ask the dump to stop, from any thread. KILLED also aborts a blocked send.

        The first reason wins, except USER_CHANGED, which may take long.
        """
        if self.stop in (None, StopReason.USER_CHANGED):
            self.stop = reason
        self.wakeup.set()
        if reason is not StopReason.USER_CHANGED:
            self.channel.interrupt_send()
        if reason is StopReason.KILLED:
            self.channel.abort()

    def is_same_replica(self, uuid: str | None, server_id: int) -> bool:
        """Return whether this dump serves the given replica. Like MySQL, match by UUID, else by nonzero server_id."""
        if uuid:
            return self.info.replica_uuid == uuid
        return server_id != 0 and not self.info.replica_uuid and self.request.server_id == server_id
