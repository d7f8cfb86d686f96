"""Reads the source's binlog in the Raft loop's own thread once the reader has caught up, for lower latency.

Waking another thread costs more than handling a small transaction. So once the source reader has caught up, it lends
its connection to the Raft loop and sleeps. The loop receives, proposes, syncs and acknowledges in one thread.

Nothing here may block. Whatever could (a big batch, a refused proposal, a full socket) or is unusual (a heartbeat, a
new file, an error) hands the connection back to the reader's thread, with every received byte still at hand.
"""

import threading
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final

from kingbus_node.dbserver.client.link import DumpSocket
from kingbus_node.source.acknowledger import Acknowledger
from kingbus_node.source.batch import Batcher
from kingbus_node.source.entry_builder import Batch
from kingbus_node.source.scalar import SCALAR_BYTES
from kingbus_node.store.entry import Entry

LIVE_BYTES: Final = 512 << 10
"""This many bytes without a pause between two transactions are a backlog or a big transaction, for the reader's thread.
They are counted across reads, because the socket's buffer may be smaller.
"""

type Lender = Callable[[LiveIngest], AbstractContextManager[None]]
"""A function that lends a dump to the Raft loop for a `with` block: `cluster.cluster.Cluster.attach_feed`."""


class LiveIngest:
    """One period in which the Raft loop drives a dump. Implements `cluster.driver.Feed`.

    `on_commit` updates the statistics, after the acknowledgement. `returned` is set when the reader's thread must take
    the connection back.
    """

    def __init__(
        self,
        link: DumpSocket,
        batcher: Batcher,
        acknowledger: Acknowledger,
        on_commit: Callable[[], None],
        returned: threading.Event,
    ) -> None:
        self._link = link
        self._batcher = batcher
        self._acknowledger = acknowledger
        self._on_commit = on_commit
        self._returned = returned
        self._buffer = memoryview(bytearray(SCALAR_BYTES))
        self._burst = 0  # bytes received since the source last paused between two transactions
        self.unparsed = b""
        """The received bytes that are in no batch yet. The reader's thread passes them to the framer."""
        self.handed_back = False
        """Whether this object asked to return the connection, as opposed to the Raft loop or the reader taking it."""
        self.unproposed: Batch | None = None
        """A batch that the log did not take at once. The reader's thread proposes it first."""
        self.error: Exception | None = None
        """The error that ended this period. The reader's thread raises it."""

    def fileno(self) -> int:
        return self._link.fileno()

    def committed(self, index: int) -> bool:
        """Send the semi-sync acknowledgement for entries up to `index`. Returns False to hand the connection back."""
        try:
            self._acknowledger.committed(index)
            self._on_commit()
            self.handed_back = bool(self._link.backlog)
        except Exception as error:  # noqa: BLE001 - the reader's thread raises it
            self.error = error
            self.handed_back = True
        return not self.handed_back

    def pull(self, offer: Callable[[Entry], int | None]) -> bool:
        """Read the socket and pass whole transactions to `offer`. Returns False to hand the connection back."""
        try:
            self.handed_back = not self._pull(offer)
        except Exception as error:  # noqa: BLE001 - the reader's thread raises it
            self.error = error
            self.handed_back = True
        return not self.handed_back

    def _pull(self, offer: Callable[[Entry], int | None]) -> bool:
        self._receive()
        if self._burst >= LIVE_BYTES:
            return False
        taken = self._batcher.take_small(self.unparsed)
        if taken is None:
            return False
        batch, self.unparsed = taken
        if not self.unparsed:
            self._burst = 0
        if batch.entries:
            self.unproposed = batch
            index = offer(batch.entries[0])
            if index is None:
                return False
            self.unproposed = None
            self._acknowledger.proposed(batch, index)
        return True

    def _receive(self) -> None:
        """Add the bytes that have arrived to `unparsed`, also if an error follows them."""
        parts = [self.unparsed]
        try:
            while self._burst < LIVE_BYTES and (count := self._link.receive_into(self._buffer)):
                parts.append(bytes(self._buffer[:count]))
                self._burst += count
                if count < len(self._buffer) and not self._link.has_next_record():
                    break  # whatever arrives from now on ends the loop's next poll
        finally:
            self.unparsed = b"".join(parts)

    def dropped(self) -> None:
        """Wake the reader's thread: the loop does not use the connection any longer."""
        self._returned.set()
