"""Bulk copying of segment files from the leader, for a node whose log is empty or too old.

Copying is faster than replicating each entry, and produces the same files. Raft keeps running meanwhile: the node
responds to heartbeats, and reports itself as full so that it gets no entries. Once the copy is installed, normal
replication sends the rest. Copying is only an optimization: if it fails, replication sends everything.

A copy starts when the leader sends a snapshot (`Install`), which is held back meanwhile, or when this log is empty and
the leader's is long. No acknowledged entry can be lost: only committed entries are copied, and a copy never replaces a
longer log.

The protocol is lines of JSON on a "segments" stream (``Cluster.open_stream``). The requests and their responses are:

- ``{"op": "list", "ages": true}``: the available segments.
- ``{"op": "read", "first": n, "offset": o}``: a byte count, then the segment's bytes from that offset on.
- ``{"op": "entries", "first": n, "last": m}``: a byte count, then some of these entries, which must be committed.
- ``{"op": "state", "index": n}``: the log state after that entry. `repair` uses this and "entries".
- ``{"op": "look", "entry": n}``: no response. It reports corrupt data, which only the receiver has noticed.
"""

import contextlib
import json
import logging
import shutil
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import BinaryIO, Final

from kingbus_node.api.cluster import CopyProgress
from kingbus_node.cluster.journal import Journal
from kingbus_node.cluster.transport.hello import Hello
from kingbus_node.raft.errors import ProtocolError, RaftError
from kingbus_node.raft.messages import Append, Install, Message
from kingbus_node.store.entry import Json
from kingbus_node.store.errors import StoreError
from kingbus_node.store.install import INCOMING
from kingbus_node.store.log import Log
from kingbus_node.store.transfer import (
    CopyError,
    SegmentOffer,
    SegmentReader,
    SegmentReceiver,
    StagedLog,
    segment_offers,
)
from kingbus_node.util.files import exists

logger = logging.getLogger(__name__)

STREAM: Final = "segments"
_BLOCK: Final = 1 << 20
_MAX_LINE: Final = 16 << 20
_IDLE_SECONDS: Final = 30.0
_CONNECT_SECONDS: Final = 5.0
_RETRY_SECONDS: Final = 10.0
_ATTEMPTS: Final = 5

OpenStream = Callable[[str, str, float], AbstractContextManager[socket.socket]]


class Throttle:
    """A limit of `rate` bytes per second; 0 means unlimited. Setting `stopping` ends a wait at once."""

    def __init__(self, rate: int, stopping: threading.Event) -> None:
        self._rate = rate
        self._stopping = stopping
        self._due = time.monotonic()

    def consume(self, count: int) -> None:
        """Wait for as long as `count` bytes take at the allowed rate."""
        if not self._rate:
            return
        self._due = max(self._due, time.monotonic() - 0.1) + count / self._rate
        self._stopping.wait(max(0.0, self._due - time.monotonic()))


class SegmentServer:
    """Serves this node's segments to peers that copy or repair their log, at up to `rate` bytes per second each.

    `on_suspect` receives the index of an entry that a peer reports as corrupt. It must not block.
    """

    def __init__(self, log: Log, rate: int, on_suspect: Callable[[int], None]) -> None:
        self._log = log
        self._rate = rate
        self._on_suspect = on_suspect
        self._stopping = threading.Event()

    def close(self) -> None:
        """Ask running transfers to stop."""
        self._stopping.set()

    def serve(self, connection: socket.socket, peer: Hello) -> None:
        """Serve the requests on one stream, as a `StreamHandler`."""
        connection.settimeout(_IDLE_SECONDS)
        throttle = Throttle(self._rate, self._stopping)
        try:
            with connection.makefile("rb") as requests:
                while not self._stopping.is_set() and (request := receive_json(requests)) is not None:
                    self._handle(connection, request, throttle)
        except (OSError, RaftError, StoreError) as error:
            logger.info("stopped sending segments to %s: %s", peer.name, error)

    def _handle(self, connection: socket.socket, request: Json, throttle: Throttle) -> None:
        match request:
            case {"op": "list", **more}:
                send_json(connection, [offer.to_json(age="ages" in more) for offer in segment_offers(self._log)])
            case {"op": "read", "first": int(first), "offset": int(offset)} if first > 0 and offset >= 0:
                if not any(offer.first_index == first for offer in segment_offers(self._log)):
                    raise ProtocolError(f"no segment starting at entry {first} is available for copying")
                reader = SegmentReader(self._log.directory, first)
                offset = min(offset, reader.size)
                send_json(connection, reader.size - offset)
                while not self._stopping.is_set() and (data := reader.read(offset, _BLOCK)):
                    connection.sendall(data)
                    offset += len(data)
                    throttle.consume(len(data))
            case {"op": "entries", "first": int(first), "last": int(last)}:
                if not 0 < first <= last <= self._log.commit_index:
                    raise ProtocolError(f"entries {first} to {last} are not committed on this node")
                data = self._log.entry_bytes(first, last, _BLOCK)
                send_json(connection, len(data))
                connection.sendall(data)
                throttle.consume(len(data))
            case {"op": "state", "index": int(index)} if 0 <= index <= self._log.commit_index:
                send_json(connection, self._log.state_at(index).to_json())
            case {"op": "look", "entry": int(entry)}:
                logger.warning("a peer received a corrupt copy of entry %d from this node", entry)
                self._on_suspect(entry)
            case _:
                raise ProtocolError(f"invalid segment request {str(request)[:100]!r}")


@contextlib.contextmanager
def segment_stream(peer: str, open_stream: OpenStream) -> Iterator[tuple[socket.socket, BinaryIO]]:
    with (
        open_stream(peer, STREAM, time.monotonic() + _CONNECT_SECONDS) as connection,
        connection.makefile("rb") as responses,
    ):
        connection.settimeout(_IDLE_SECONDS)
        yield connection, responses


def _list_segments(connection: socket.socket, responses: BinaryIO, peer: str) -> list[SegmentOffer]:
    send_json(connection, {"op": "list", "ages": True})
    listed = receive_json(responses)
    if not isinstance(listed, list):
        raise ProtocolError(f"{peer} sent {str(listed)[:100]!r}, expected a list of segments")
    return [SegmentOffer.from_json(offer) for offer in listed]


def _read(
    connection: socket.socket, responses: BinaryIO, receiver: SegmentReceiver, offer: SegmentOffer, offset: int
) -> Iterator[int]:
    """Receive a segment from `offset` on, yielding the size of each block."""
    send_json(connection, {"op": "read", "first": offer.first_index, "offset": offset})
    left = receive_json(responses)
    if left != offer.size - offset:
        raise CopyError(f"segment {offer.first_index} has {left} bytes after {offset}, expected {offer.size - offset}")
    while offset < offer.size:
        data = responses.read(min(_BLOCK, offer.size - offset))
        if not data:
            raise CopyError(f"the connection closed in the middle of segment {offer.first_index}")
        receiver.write(offer, offset, data)
        offset += len(data)
        yield len(data)
    try:
        receiver.finish(offer)
    except CopyError:
        send_json(connection, {"op": "look", "entry": offer.first_index})
        raise


class Copier:
    """Copies the leader's segments to this node. Only the Raft loop may call its methods.

    `on_end` is called in the copy's thread once `result` is ready. ``progress`` may be read from any thread.
    An empty log is filled by copying if the leader has committed at least `min_entries` entries.
    """

    def __init__(
        self, log: Log, journal: Journal, open_stream: OpenStream, on_end: Callable[[], None], *, min_entries: int
    ) -> None:
        self._log = log
        self._journal = journal
        self._open_stream = open_stream
        self._on_end = on_end
        self._min_entries = min_entries
        self._stopping = threading.Event()
        self._abandoned = threading.Event()
        self._connection: socket.socket | None = None
        self._thread: threading.Thread | None = None
        self._staged: StagedLog | None = None
        self._held_snapshot: tuple[str, Install] | None = None
        self._not_before = 0.0
        self.progress: CopyProgress | None = None  # of the running copy
        self._has_leftovers = exists(log.directory / INCOMING)  # whether an incomplete copy has left files behind
        self._clearing: threading.Thread | None = None

    def close(self) -> None:
        """Stop the copy. The received data is kept, so that the next copy can resume."""
        self._stopping.set()
        for thread in (self._thread, self._clearing):
            if thread is not None:
                thread.join()

    def intercept(self, peer: str, message: Message) -> bool:
        """Inspect a message before the core does, and start a copy if one is due. Return True to hold it back."""
        if self._thread is not None:
            if isinstance(message, Append | Install) and self.progress is not None and peer != self.progress.peer:
                self._interrupt()  # the leader has changed, and cannot replicate to this node during a copy
            if isinstance(message, Install):
                self._held_snapshot = (peer, message)
                return True
            return False
        if isinstance(message, Install) and message.index > self._log.commit_index:
            if not self._start(peer):
                return False
            self._held_snapshot = (peer, message)
            return True
        if isinstance(message, Append):
            if not self._log.last_index:
                if message.commit >= self._min_entries:
                    self._start(peer)
            elif self._has_leftovers and message.entries:
                self._delete_leftovers()
        return False

    def _interrupt(self) -> None:
        """Abort the running copy, even if it is blocked on an unresponsive peer."""
        self._abandoned.set()
        connection = self._connection
        if connection is not None:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(connection, socket.SHUT_RDWR)  # SSLSocket.shutdown is not thread-safe

    def _delete_leftovers(self) -> None:
        """Delete the files of an incomplete copy. Normal replication has taken over, so they only waste space."""
        directory = self._log.directory / INCOMING
        clearing = threading.Thread(
            target=shutil.rmtree, args=(directory,), kwargs={"ignore_errors": True}, name="clear-copy", daemon=True
        )
        with contextlib.suppress(RuntimeError):  # thread limit; the next message tries again
            clearing.start()
            self._has_leftovers = False
            self._clearing = clearing

    def _start(self, peer: str) -> bool:
        if time.monotonic() < self._not_before or (self._clearing is not None and self._clearing.is_alive()):
            return False
        logger.info("copying the log from %s", peer)
        self._journal.copying = True
        self._abandoned.clear()
        self.progress = CopyProgress(peer, 0, 0)
        thread = threading.Thread(target=self._run, args=(peer,), name="copy-segments", daemon=True)
        try:
            thread.start()
        except RuntimeError as error:  # the thread limit is temporary
            logger.warning("cannot copy the log from %s yet: %s", peer, error)
            self._journal.copying, self.progress = False, None
            return False
        self._thread = thread
        return True

    def result(self) -> tuple[StagedLog | None, tuple[str, Install] | None]:
        """Return the copied log and the held-back (peer, snapshot), either may be None, and reset for the next copy."""
        found = self._staged, self._held_snapshot
        self._has_leftovers = exists(self._log.directory / INCOMING)
        self._staged = self._held_snapshot = self._thread = self.progress = None
        self._not_before = time.monotonic() + _RETRY_SECONDS
        self._journal.copying = False
        return found

    # In the copy's thread

    def _run(self, peer: str) -> None:
        try:
            for attempt in range(1, _ATTEMPTS + 1):
                try:
                    self._staged = self._copy(peer)
                    return
                except (OSError, RaftError, StoreError, ValueError) as error:
                    logger.warning(
                        "cannot copy the log from %s (attempt %d of %d): %s", peer, attempt, _ATTEMPTS, error
                    )
                if self._abandoned.is_set() or self._stopping.wait(0.2 * attempt):
                    return
        finally:
            self._on_end()

    def _copy(self, peer: str) -> StagedLog | None:
        with segment_stream(peer, self._open_stream) as (connection, responses):
            self._connection = connection
            wanted = _list_segments(connection, responses, peer)
            if not wanted or wanted[-1].last_index <= self._log.last_index:
                shutil.rmtree(self._log.directory / INCOMING, ignore_errors=True)
                return None
            return self._fetch(SegmentReceiver(self._log.directory, wanted), connection, responses, peer)

    def _fetch(
        self, receiver: SegmentReceiver, connection: socket.socket, responses: BinaryIO, peer: str
    ) -> StagedLog | None:
        done = receiver.done_bytes
        total = receiver.total_bytes
        self.progress = CopyProgress(peer, done, total)  # before the space check, so that retention sees the need
        self._journal.check_free_space(total - done)
        started = time.monotonic()
        before = done
        logged = time.monotonic()
        while (needed := receiver.next()) is not None:
            for count in _read(connection, responses, receiver, *needed):
                if self._stopping.is_set() or self._abandoned.is_set():
                    return None
                done += count
                self.progress = CopyProgress(peer, done, total)
                if time.monotonic() - logged > 5:
                    logged = time.monotonic()
                    logger.info("copied %d of %d MiB of the log", done >> 20, total >> 20)
        staged = receiver.complete(self._log.segment_bytes)
        seconds = time.monotonic() - started
        logger.info("copied %d bytes of the log from %s in %.1f s", done - before, peer, seconds)
        return staged


def send_json(connection: socket.socket, value: object) -> None:
    connection.sendall(json.dumps(value, separators=(",", ":")).encode() + b"\n")


def receive_json(lines: BinaryIO) -> Json:
    """Read the next line of JSON; None at the end of the stream."""
    line = lines.readline(_MAX_LINE)
    if not line:
        return None
    try:
        value: Json = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise ProtocolError(f"invalid JSON on a segment stream: {line[:100]!r}") from error
    return value
