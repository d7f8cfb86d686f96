"""Fan-out to the dumps that have caught up: each commit is read and verified once, then sent to every socket.

A dump's thread joins the loop and sleeps. While the dump is in the loop, only the holder of the loop's lock uses its
channel and its filter. The loop never waits for a socket. It drops a dump whose socket is full or whose filter has
work to do, and drops all dumps when the log needs a cursor (see `store.tail`). A dropped dump is woken, continues in
its own thread and joins again when it is near the end of the log.

The loop has no thread of its own: it runs in the thread that learns of a commit, which saves a hand-off.
"""

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.serve.dump.dump import Dump
from kingbus_node.serve.dump.live_block import LiveBlock, Packets, StreamFormat
from kingbus_node.serve.dump.table_ids import NO_ID
from kingbus_node.serve.latency import LatencyHistogram
from kingbus_node.store.reader import LogReader
from kingbus_node.store.tail import MAX_BYTES, MAX_ENTRIES, Tail, TailEntry

logger = logging.getLogger(__name__)

_MAX_COMPRESSED_BLOCK: Final = 32 * 1024  # bytes; compressing more would delay the other dumps


@dataclass(slots=True, eq=False)
class LiveDump:
    """A dump's state in the shared send loop. The dump's thread may read it at any time; it is final after `leave`."""

    dump: Dump
    stream_format: StreamFormat
    admit: Callable[[LiveBlock], bool] | None  # the filter's `admit`; None without a filter
    checksum: bool  # the events of the current source file end in a CRC32
    next_index: int  # the first entry that has not been handed to the channel
    position: int  # in the source file, before that entry
    last_sent: float  # when the channel was last given data, by time.monotonic
    last_block: LiveBlock | None = None
    highest_table_id: int = NO_ID  # that the loop has sent; only if the format has a `table_id_offset`


class LiveLoop:
    """The shared send loop of a serve process: sends each new commit to all dumps that have caught up. Thread-safe."""

    def __init__(self) -> None:
        self._latency = LatencyHistogram()
        self._lock = threading.Lock()
        self._dumps: dict[LiveDump, None] = {}  # an ordered set
        self._tail: Tail | None = None  # open only while the loop has dumps
        # The entries before `_tail.next_index`. Without them a dump could join only at the exact end of the log, which
        # its slower thread may never reach while commits keep coming.
        self._recent: deque[TailEntry] = deque()
        self._recent_bytes = 0

    @property
    def dump_count(self) -> int:
        return len(self._dumps)

    def join(self, live_dump: LiveDump, reader: LogReader) -> bool:
        """Take over a dump whose channel is non-blocking and has nothing pending.

        Return False, with nothing sent, if the dump has to read on by itself. After True, call `leave` before using the
        channel again.
        """
        if reader.visible_index - live_dump.next_index >= MAX_ENTRIES:
            return False
        # Opening a segment may wait, so it is done outside the lock.
        tail = reader.tail(live_dump.next_index, live_dump.position) if self._tail is None else None
        with self._lock:
            self._tail = self._tail or tail
            self._advance()
            if self._tail is None:
                return False
            missing = self._tail.next_index - live_dump.next_index
            if not 0 <= missing <= len(self._recent):
                self._close_if_empty()
                return False
            self._dumps[live_dump] = None
            live_dump.dump.live = True
            if missing:
                entries = list(islice(self._recent, len(self._recent) - missing, None))
                self._deliver(entries, self._tail.next_index, [live_dump])
            return True

    def leave(self, live_dump: LiveDump) -> None:
        """Remove a dump from the loop, so that its own thread may use the channel again. It may be dropped already."""
        with self._lock:
            self._dumps.pop(live_dump, None)
            live_dump.dump.live = False
            self._close_if_empty()

    def advance(self) -> None:
        """Send all newly committed entries to the dumps in the loop."""
        with self._lock:
            self._advance()

    def take_latency(self) -> LatencyHistogram:
        """Return the samples since the last call: for each block, the time from commit until all dumps had it."""
        with self._lock:
            latency, self._latency = self._latency, LatencyHistogram()
        return latency

    def _advance(self) -> None:
        tail = self._tail
        if tail is None:
            return
        first_index = tail.next_index
        entries = tail.read()
        if entries is None:
            self._drop(list(self._dumps))
        elif entries:
            block = self._deliver(entries, tail.next_index, self._dumps) if self._dumps else None
            if block is not None:
                self._record_latency(block, tail, first_index)
            if self._tail is not None:
                self._add_recent(entries)

    def _deliver(
        self, entries: Sequence[TailEntry], next_index: int, live_dumps: Iterable[LiveDump]
    ) -> LiveBlock | None:
        """Send `entries`, which end before `next_index`. Return them as a block if any dump is still in the loop."""
        live_dumps = list(live_dumps)
        with_events = [entry for entry in entries if entry.packets]
        if not with_events:
            for live_dump in live_dumps:
                live_dump.next_index = next_index
                live_dump.dump.index = next_index - 1
            return None
        try:
            block = LiveBlock(with_events, checksum=live_dumps[0].checksum)
            dropped = _send(block, next_index, live_dumps)
        except Exception:  # the calling thread serves the whole process; each dump's own thread reports its error
            logger.warning("the shared send loop failed; the dumps continue in their own threads", exc_info=True)
            self._drop(live_dumps)
            return None
        if dropped:
            self._drop(dropped)
        return block if len(dropped) < len(live_dumps) else None

    def _record_latency(self, block: LiveBlock, tail: Tail, first_index: int) -> None:
        try:
            committed = block.first_commit_time()
        except BinlogError:  # a metric is no reason to fail
            return
        if committed is None:
            return
        seconds = time.time() - committed if committed else tail.seconds_visible(first_index)
        if seconds is not None:
            self._latency.observe(seconds)

    def _add_recent(self, entries: Sequence[TailEntry]) -> None:
        recent = self._recent
        for entry in entries:
            recent.append(entry)
            self._recent_bytes += len(entry.payload)
        while len(recent) > MAX_ENTRIES or self._recent_bytes > MAX_BYTES:
            self._recent_bytes -= len(recent.popleft().payload)

    def _drop(self, live_dumps: Iterable[LiveDump]) -> None:
        for live_dump in live_dumps:
            del self._dumps[live_dump]
            live_dump.dump.live = False
            live_dump.dump.wakeup.set()
        self._close_if_empty()

    def _close_if_empty(self) -> None:
        if not self._dumps:
            self._tail = None
            self._recent.clear()
            self._recent_bytes = 0


def _send(block: LiveBlock, next_index: int, live_dumps: Iterable[LiveDump]) -> list[LiveDump]:
    """Send a block to each of the given dumps, and return those that have to leave the loop."""
    dropped: list[LiveDump] = []
    encoded: dict[StreamFormat, Packets | None] = {}
    start_pos = block.start_pos
    end_pos = block.end_pos
    timestamp = block.timestamp
    index = next_index - 1
    slow_to_compress = block.size > _MAX_COMPRESSED_BLOCK
    now = time.monotonic()
    for live_dump in live_dumps:
        dump = live_dump.dump
        channel = dump.channel
        packets = encoded.get(live_dump.stream_format)
        if packets is None and live_dump.stream_format not in encoded:
            packets = encoded[live_dump.stream_format] = block.encode(live_dump.stream_format)
        if (
            packets is None
            or dump.stop is not None
            or live_dump.position != start_pos
            or (slow_to_compress and channel.compression is not None)
            or (live_dump.admit is not None and not live_dump.admit(block))  # last: it changes the filter's state
        ):
            dropped.append(live_dump)
            continue
        channel.sequence = packets.renumber(channel.sequence)
        complete = channel.send_nowait(packets.data)
        if packets.requests_ack:
            channel.reset_compressed_sequence()
        if packets.rewritten is not None:
            dump.count_rewritten(*packets.rewritten)
        if packets.highest_table_id > live_dump.highest_table_id:
            live_dump.highest_table_id = packets.highest_table_id
        live_dump.next_index = next_index
        live_dump.position = end_pos
        live_dump.last_sent = now
        live_dump.last_block = block
        if complete:
            dump.index_cell[0] = index
            dump.position = end_pos
            dump.timestamp = timestamp or dump.timestamp
        else:
            dropped.append(live_dump)
    return dropped
