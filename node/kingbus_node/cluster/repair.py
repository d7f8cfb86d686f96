"""Background repair of corruption in this node's log.

Readers, the scrub, and peers that received corrupt data report suspect segments here. One thread verifies each segment
and repairs it from another node, retrying with backoff until that succeeds.
"""

import logging
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import BinaryIO, Final

from kingbus_node.cluster.journal import Journal
from kingbus_node.cluster.log_transfer import OpenStream, receive_json, segment_stream, send_json
from kingbus_node.cluster.loop import Loop
from kingbus_node.cluster.members import MemberTable
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import RaftError
from kingbus_node.store.entry import HEADER_SIZE, MAX_META, MAX_PAYLOAD, Json
from kingbus_node.store.errors import CorruptLogError, PurgedError, StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.repair import find_corrupt_tail, find_corruption, repair_segment
from kingbus_node.store.transfer import CopyError
from kingbus_node.util.backoff import Backoff
from kingbus_node.util.problems import Message

logger = logging.getLogger(__name__)

CATALOGUE: Final = 0
"""A pseudo entry index for the list of source files, which is repaired by rebuilding it from the log."""
_MAX_ENTRIES: Final = HEADER_SIZE + MAX_META + 2 * MAX_PAYLOAD
"""The size of the largest entry in bytes, with a packet table as long as its payload."""
_FIRST_WAIT: Final = 2.0
_LONGEST_WAIT: Final = 300.0


@dataclass(slots=True)
class _Suspect:
    """A suspect segment. `corrupt`: the corruption is confirmed. `last_error`: why the last repair failed."""

    due: float = 0.0
    corrupt: bool = False
    last_error: str = ""
    backoff: Backoff = field(default_factory=lambda: Backoff(_FIRST_WAIT, _LONGEST_WAIT))


class _PeerEntries:
    """A `store.repair.RepairSource` that reads from a peer's `SegmentServer`."""

    def __init__(self, connection: socket.socket, responses: BinaryIO, peer: str) -> None:
        self._connection = connection
        self._responses = responses
        self._peer = peer

    def entries(self, first: int, last: int) -> bytes:
        send_json(self._connection, {"op": "entries", "first": first, "last": last})
        size = receive_json(self._responses)
        if not isinstance(size, int) or not 0 < size <= _MAX_ENTRIES:
            raise CopyError(f"{self._peer} has no entry {first}")
        data = self._responses.read(size)
        if len(data) < size:
            raise CopyError(f"the connection to {self._peer} closed while reading from entry {first}")
        return data

    def state(self, index: int) -> dict[str, Json]:
        send_json(self._connection, {"op": "state", "index": index})
        state = receive_json(self._responses)
        if not isinstance(state, dict):
            raise CopyError(f"{self._peer} has no state after entry {index}")
        return state


class Repairer:
    """The repair thread. Start and close it once. Thread-safe. `on_corruption` is called once per corrupt segment."""

    def __init__(
        self,
        log: Log,
        journal: Journal,
        loop: Loop,
        table: MemberTable,
        open_stream: OpenStream,
        on_corruption: Callable[[], None],
    ) -> None:
        self._log = log
        self._journal = journal
        self._loop = loop
        self._table = table
        self._open_stream = open_stream
        self._on_corruption = on_corruption
        self._suspects = {first: _Suspect() for first in log.corrupt_segments}
        self._changed = threading.Condition()
        self._closing = False
        self._thread = threading.Thread(target=self._run, name="repair", daemon=True)

    def start(self) -> None:
        """Start the thread, which first repairs the corruption that was found when the log was opened."""
        self._thread.start()

    def close(self) -> None:
        """Stop the thread. Close the transport first, which aborts any running repair."""
        with self._changed:
            self._closing = True
            self._changed.notify_all()
        if self._thread.ident is not None:
            self._thread.join()

    @property
    def corrupt_count(self) -> int:
        """The number of segments that are known to be corrupt."""
        with self._changed:
            return sum(suspect.corrupt for suspect in self._suspects.values())

    def report(self, entry: int, *, known: bool = False) -> None:
        """Queue the segment that holds `entry` (or `CATALOGUE`) for repair, without blocking. `known`: it is
        corrupt.
        """
        try:
            first = self._segment_start(entry)
        except PurgedError:
            return
        with self._changed:
            self._suspects.setdefault(first, _Suspect(corrupt=known))
            self._changed.notify_all()

    def wait_repaired(self, entry: int, seconds: float) -> bool:
        """Like `report`, but wait until the segment is intact. Return False if the repair fails or times out."""
        self.report(entry)
        try:
            first = self._segment_start(entry)
        except PurgedError:
            return False
        with self._changed:
            self._changed.wait_for(
                lambda: first not in self._suspects or self._suspects[first].last_error or self._closing, seconds
            )
            return first not in self._suspects

    def repair_segment(self, first_index: int) -> str:
        """Repair the segment that starts at `first_index` from another member, and return that member's name.

        Blocks, so never call it in the loop's thread. Raises CopyError, or StoreError if there is no such segment.
        """
        if len(self._table.members()) < 2:
            raise CopyError(
                "this cluster has no other node to repair from. Purge the binlogs in the corrupt segment, or read them "
                "from the source again with an empty data directory"
            )
        problems = []
        for member in self._table.members():
            if member.address == self._loop.address or not member.reachable:
                continue
            try:
                self._repair_from(member.address, first_index)
            except (CopyError, OSError, RaftError) as error:
                problems.append(Message(member.name, ": ", error))
            else:
                self._journal.clear_read_cache()
                return member.name
        cause = Message.join("; ", problems) or "no other member is connected"
        raise CopyError("no member has an intact copy", cause=cause)

    def _repair_from(self, peer: str, first_index: int) -> None:
        with segment_stream(peer, self._open_stream) as (connection, responses):
            try:
                repair_segment(self._log, first_index, _PeerEntries(connection, responses, peer))
            except CopyError:
                send_json(connection, {"op": "look", "entry": first_index})
                raise

    def _discard_tail(self, index: int | None) -> bool:
        """Discard the corrupt uncommitted tail from `index` on if that is safe, and return whether it is gone.

        Otherwise this node must not lead, because it could not replicate those entries. None: the tail is intact.
        """

        def discard(raft: Raft) -> bool:
            self._journal.clear_read_cache()
            discarded = index is None or raft.discard_from(index, time.monotonic())
            self._journal.corrupt_tail = 0 if discarded or index is None else index
            return discarded

        return self._loop.call(discard)

    def on_read_error(self, corruption: CorruptLogError) -> bool:
        """Schedule a repair, as the `Log.on_corruption` callback. Returns False: the reader retries by itself."""
        self.report(corruption.segment or 0)
        return False

    def notify_peer(self, address: str, entry: int) -> None:
        """Ask a peer, in the background, to verify an entry that arrived corrupt from it."""

        def notify() -> None:
            try:
                with segment_stream(address, self._open_stream) as (connection, _):
                    send_json(connection, {"op": "look", "entry": entry})
            except (OSError, RaftError) as error:
                logger.info("cannot notify %s that its entry %d is corrupt: %s", address, entry, error)

        try:
            threading.Thread(target=notify, name="report-suspect", daemon=True).start()
        except RuntimeError as error:  # thread limit; the peer will detect the corruption by itself
            logger.info("cannot notify %s that its entry %d is corrupt: %s", address, entry, error)

    def _segment_start(self, entry: int) -> int:
        return CATALOGUE if entry == CATALOGUE else self._log.segment_of(entry)

    def _run(self) -> None:
        while (first := self._wait_for_suspect()) is not None:
            suspect = self._suspects[first]
            try:
                last_error = self._repair(first, suspect)
            except PurgedError:
                last_error = ""
            except (OSError, RaftError, StoreError) as error:
                last_error = str(error)
            if last_error and last_error != suspect.last_error:
                what = "the list of source files" if first == CATALOGUE else f"{first:020d}.log"
                logger.error("cannot repair %s yet, and its corrupt data is not served: %s", what, last_error)
            with self._changed:
                suspect.last_error, suspect.due = last_error, time.monotonic() + suspect.backoff.next()
                if not last_error:
                    del self._suspects[first]
                self._changed.notify_all()

    def _wait_for_suspect(self) -> int | None:
        """Wait for the next segment that is due, and return its first index; None when closing."""
        with self._changed:
            while not self._closing:
                first = min(self._suspects, key=lambda index: self._suspects[index].due, default=None)
                left = None if first is None else self._suspects[first].due - time.monotonic()
                if left is not None and left <= 0:
                    return first
                self._changed.wait(left)
            return None

    def _repair(self, first: int, suspect: _Suspect) -> str:
        """Verify a segment, and repair it if necessary. Return why it is still corrupt, or an empty string."""
        if first == CATALOGUE:
            self._log.rebuild_catalogue()
            return ""
        if first != self._log.segment_of(first):
            return ""  # the log has been replaced
        corruption = find_corruption(self._log, first)
        if corruption is None:
            return self._check_tail(suspect)
        self._confirm(suspect, str(corruption))
        logger.warning("%s is intact again: repaired from %s", corruption.path, self.repair_segment(first))
        return ""

    def _check_tail(self, suspect: _Suspect) -> str:
        """Verify the uncommitted tail, and discard it if corrupt and safe. Return the remaining problem, if any.

        It cannot be repaired: peers may lack those entries, or have different ones.
        """
        index = find_corrupt_tail(self._log)
        if index is None:
            self._discard_tail(None)
            return ""
        self._confirm(suspect, f"uncommitted entry {index} does not match its checksum")
        if self._discard_tail(index):
            logger.warning("removed corrupt entry %d: its events will be read from the source again", index)
            return ""
        return (
            f"entry {index} was written by an earlier leader, which may have acknowledged it. The cluster resumes "
            "when another node that has it returns. If there is none, bootstrap from a node other than this one: "
            "see docs/tasks/recover-from-lost-quorum.md"
        )

    def _confirm(self, suspect: _Suspect, corruption: str) -> None:
        if not suspect.corrupt:
            suspect.corrupt = True
            logger.error("%s", corruption)
            self._on_corruption()
