"""The binlog dump: the event stream that follows COM_BINLOG_DUMP or COM_BINLOG_DUMP_GTID.

The order of events follows MySQL 9.7.4 and MariaDB 10.11.19:

1. An artificial ROTATE gives the file and position. The file's FORMAT_DESCRIPTION follows, even if the position is past
   it, and then the stored events from the position on.
2. A file ends with its own ROTATE, if it has one (after a crash it has none). Rule 1 then applies to the next file. If
   a file is served under another name than on its source, its ROTATE is omitted: it has the source's name for the next
   file, so a replica that disconnects right after it would resume in an old file of another source.
3. After a source switch, the new source skips what the log already has. Replicas count the bytes that they receive, so
   an artificial ROTATE moves them past the skipped range. The FORMAT_DESCRIPTION follows, which MariaDB forgets at a
   ROTATE. Other clients would take those events for the start of a file. mysqlbinlog, which also counts bytes, gets
   IGNORABLE events of the same size instead. The rest read positions from the events, and get nothing.
4. A filter skips what the replica has, and inserts events that update its position (`mysql_filter`, `mariadb_filter`).
5. At the end of the log the dump waits. If the client SET a heartbeat period, a HEARTBEAT is sent after each idle
   period. After a file's own ROTATE, it names the next file. A non-blocking dump ends with an EOF packet instead, if it
   need not wait for the source's end (`may_end`).
6. An error ends the stream. The caller sends the error packet.
7. At an accepted gap between two files (transactions that a new source had purged), only clients known to have those
   transactions continue. A client that uses file and position gets an error with the GTIDs and where to resume.
8. All data is verified against its entry's checksum before it is sent (`store/cursor.py`).
9. Near the end of the log a dump hands its socket to the worker's shared send loop (`live`), and its thread sleeps
   until a heartbeat is due, the client sends something, the dump is stopped or the loop drops it.
10. A user with a table filter or `uncompress_events` gets rewritten transactions (`rewriting`). If one, or an event
    of it, was longer than stored, an artificial ROTATE corrects a replica's count before a HEARTBEAT checks it.
11. Where the source has changed, every client but a replica and mysqlbinlog (`client_kind`) gets what a real replica
    would give it: new table ids (`table_ids`, `returning_reader`), and a file header with all earlier GTIDs
    (`header_gtids`) whose time does not go back (`file_series`).

`LogReader` exposes only complete, committed transactions, so a dump cannot send a partial one. A dump holds one block
in memory, whatever the event size. A client that does not read blocks only its own thread. Replicas may send semi-sync
acknowledgements (`semisync`), but nothing waits for them.
"""

import math
import select
import time
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.build import fix_format_description
from kingbus_node.binlog.constants import FIRST_POSITION, ChecksumAlgorithm, EventType, Flavor
from kingbus_node.binlog.event import EventHeader, FormatDescription, Heartbeat, Rotate
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.filtering.events import head_of
from kingbus_node.binlog.filtering.transactions import NoSuchPlaceError
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.serve.channel import ClientChannel
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.dump.artificial import ArtificialEvents
from kingbus_node.serve.dump.checkpoint_names import renamed_checkpoints
from kingbus_node.serve.dump.client_kind import ClientKind, client_kind
from kingbus_node.serve.dump.dump import Dump, StopReason
from kingbus_node.serve.dump.file_series import header_time, name_counted_back
from kingbus_node.serve.dump.filters import BlockPlan, Filter
from kingbus_node.serve.dump.header_gtids import completed_gtids
from kingbus_node.serve.dump.live import LiveDump
from kingbus_node.serve.dump.live_block import StreamFormat
from kingbus_node.serve.dump.mariadb_filter import MariadbFilter
from kingbus_node.serve.dump.mariadb_start import start_by_gtid_position
from kingbus_node.serve.dump.misplaced import misplaced_position
from kingbus_node.serve.dump.mysql_start import check_restore_target, decode_set, start_by_gtid_set
from kingbus_node.serve.dump.outgoing import Outgoing, Selection
from kingbus_node.serve.dump.refusals import (
    Coordinates,
    archive_unavailable,
    bogus_event,
    checksum_unknown,
    corrupt_entry,
    duplicate_replica_error,
    no_fresh_table_ids,
    purged_between,
    purged_gtids_error,
    retryable_error,
    same_identity_as_source,
    skipped_range,
    unknown_file,
    user_changed,
)
from kingbus_node.serve.dump.registry import Registry
from kingbus_node.serve.dump.replica_ahead import AskSource, ReplicaAheadPolicy
from kingbus_node.serve.dump.returning_reader import needs_timed_rotate, table_maps_before
from kingbus_node.serve.dump.rewrite_options import choose_rewriter
from kingbus_node.serve.dump.rewriting import Rewriting
from kingbus_node.serve.dump.semisync import ENDS_TRANSACTION, SemiSyncOutgoing
from kingbus_node.serve.dump.sent_gtids import SentGtids
from kingbus_node.serve.dump.start import MaybeLateError, Start, start_at_position
from kingbus_node.serve.dump.system_zone import replace_system_zone
from kingbus_node.serve.dump.table_ids import FreshTableIds
from kingbus_node.serve.sql.logview import CLUSTERS, cluster_chain
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.cursor import Block, Cursor
from kingbus_node.store.errors import (
    BeingReplacedError,
    CorruptLogError,
    PositionInsideEventError,
    PositionSkippedError,
    PurgedError,
    RetryLaterError,
    StoreError,
)
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import accepted_purged
from kingbus_node.wire.commands import DumpFlag, DumpKind, DumpRequest
from kingbus_node.wire.errors import MySQLError, shutting_down, unknown_command

_EOF: Final = b"\xfe\0\0\x02\0"  # no warnings; status: autocommit
_HEARTBEATS: Final = (EventType.HEARTBEAT, EventType.HEARTBEAT_V2)
_HEAD_BLOCK: Final = 65536
_CATCH_UP_BYTES: Final = 128 * 1024  # a dump that reads a block this large is catching up
_MAX_PURGE_RACES: Final = 5
_UNLOGGED_TIMEOUT: Final = 1.0  # seconds to wait for the source's unlogged GTIDs
_MIN_PERIOD: Final = 0.001  # seconds; also a replica's minimum SOURCE_HEARTBEAT_PERIOD
_MAX_POLL_MS: Final = 2**31 - 1  # a heartbeat period can be longer: up to 4294967 s
_INPUT_INTERVAL: Final = 0.2  # seconds between reads of a live dump's acknowledgements, which only the status uses
_END_INTERVAL: Final = 0.25  # seconds between calls of `may_end` while the log does not grow
_MAX_SHARED_LEVEL: Final = 6  # of zstd; higher levels are slow enough to delay the other dumps of the shared loop


@dataclass(frozen=True, slots=True)
class DumpSettings:
    """The node's settings for dumps.

    server_id: used in artificial events.
    block_bytes: bytes read and held at a time while many dumps catch up (none while idle). At least 65536.
    large_block_bytes: the same while few dumps catch up. It fits a 4 MiB entry, which in pieces is read twice.
    late_timeout: seconds to wait for a missing position or GTID, as a replica from another node may be slightly ahead.
    finite: the log will never grow, as in a restore. A server that is ahead of it or wrote part of it is refused.
    system_zone: in a restore, the UTC offset that statements get in place of the time zone SYSTEM.
    """

    server_id: int
    block_bytes: int = 1280 * 1024
    large_block_bytes: int = 4400 * 1024
    late_timeout: float = 2.0
    finite: bool = False
    system_zone: str | None = None


def run_dump(
    request: DumpRequest,
    info: ConnectionInfo,
    channel: ClientChannel,
    reader: LogReader,
    settings: DumpSettings,
    registry: Registry,
    source: AskSource | None = None,
    may_end: Callable[[int], bool] | None = None,
) -> None:
    """Stream events until the client disconnects or the dump is stopped. The connection cannot be reused.

    Raises `MySQLError` for an error to send to the client (in packet number `channel.sequence`), `DisconnectedError` or
    `PeerTimeoutError` if the client is gone, and `StoreError` if the log cannot be read. `source` is asked about data
    that is not in the log. `may_end` tells whether a non-blocking dump is complete after the entry with a given index.
    """
    channel.set_write_timeout(info.write_timeout)
    dump = Dump(info, channel, request, time.time())
    registry.add(dump)
    try:
        _Stream(dump, reader, settings, source, registry, may_end).run()
    except RetryLaterError:
        raise shutting_down() from None
    except CorruptLogError as exc:
        raise corrupt_entry() from exc
    finally:
        registry.remove(dump)


class _StoppedError(Exception):
    """Raised to end a dump that obeys a stop request in the middle of a block."""


class _Stream:
    """Sends the events of one binlog dump, from finding its start to its end. Used by the connection's thread only."""

    def __init__(
        self,
        dump: Dump,
        reader: LogReader,
        settings: DumpSettings,
        source: AskSource | None,
        registry: Registry,
        may_end: Callable[[int], bool] | None,
    ) -> None:
        request = dump.request
        info = dump.info
        flavor = reader.state().flavor
        if flavor is None:
            raise shutting_down()
        if flavor is Flavor.MARIADB and request.kind is DumpKind.GTID:
            raise unknown_command()
        if settings.finite:
            check_restore_target(request, info, reader.state())
        self._dump = dump
        self._reader = reader
        self._settings = settings
        self._source = source
        self._registry = registry
        self._may_end = may_end
        self._client = client_kind(info)
        gets_source_bytes = self._client.gets_source_bytes or info.keep_table_ids
        self._table_ids = None if gets_source_bytes else FreshTableIds(reader)
        self._catching_up = False
        self._flavor = flavor
        period = max(info.int_variable("source_heartbeat_period", "master_heartbeat_period") or 0, 0) / 1e9
        self._period = max(period, _MIN_PERIOD) if period else 0.0
        checksum = info.text_variable("source_binlog_checksum", "master_binlog_checksum")
        self._checksum_known = checksum is not None
        heartbeat_v2 = flavor is Flavor.MYSQL and bool(request.flags & DumpFlag.MYSQL_HEARTBEAT_V2)
        wants_checksum = checksum is not None and checksum.upper() == "CRC32"
        self._artificial = ArtificialEvents(settings.server_id, 2 if heartbeat_v2 else 1, wants_checksum)
        self._at = Coordinates(flavor, request.file, request.position)
        self._filter: Filter | None = None
        self._rewriting: Rewriting | None = None
        self._in_transaction = False  # the cursor is, or may be, within a transaction
        self._position = FIRST_POSITION  # the end of the data sent from the current file
        self._format = b""  # the current file's FORMAT_DESCRIPTION
        self._file: FileInfo | None = None  # the current file, as it was when the dump entered it
        self._event_left = 0  # remaining bytes of the event being sent
        self._next_input = 0.0  # when a live dump may next be woken by input, by time.monotonic
        self._last_size = 0  # of the last event that was sent
        self._start_file_id = 0  # the id of the file in which the dump started
        self._known_gaps: frozenset[int] = frozenset()  # the gaps that existed when the dump started: see `_check_gap`
        dump.semi_sync = bool(info.int_variable("rpl_semi_sync_replica", "rpl_semi_sync_slave"))
        self._out = SemiSyncOutgoing(dump.channel) if dump.semi_sync else Outgoing(dump.channel)
        self._last_sent = time.monotonic()
        self._poll = select.poll()
        self._poll.register(dump.channel.fileno(), select.POLLIN | select.POLLRDHUP)
        self._poll.register(dump.wakeup.fileno(), select.POLLIN)

    def run(self) -> None:
        try:
            self._stream()
        except _StoppedError:
            pass
        except BeingReplacedError:
            raise
        except RetryLaterError:
            if not self._artificial.file:
                self._send_initial_rotate()
            raise archive_unavailable() from None
        except PurgedError:
            raise self._purged_error() from None

    def _stream(self) -> None:
        start = self._find_start()
        if start is None:
            return
        cursor = self._begin(start)
        cursor.shared = self._registry.shared_runs
        try:
            while self._step(cursor):
                pass
        except PurgedError:
            self._check_log_reset()
            raise self._purged_error() from None
        finally:
            cursor.close()

    # -- start ---------------------------------------------------------------------------------------------------------

    def _find_start(self) -> Start | None:
        """Return the start of the dump, or None if the dump is stopped first."""
        self._refresh_unlogged_gtids()
        policy = ReplicaAheadPolicy(self._settings.late_timeout, self._source)
        purges = 0
        while True:
            self._dump.wakeup.clear()
            if self._handle_stop_request():
                return None
            seen = self._reader.visible_index
            self._known_gaps = frozenset(self._gaps())
            try:
                return self._resolve_start()
            except MaybeLateError as late:
                if self._settings.finite or self._reader.current_file() is None:
                    raise late.error from None
                wait = policy.next_delay(late, seen)
                if wait is None:
                    self._send_initial_rotate()
                    raise retryable_error(late.error) from None
                if wait > 0:
                    self._wait(wait)
            except PurgedError:
                # A purge ran between two checks. The next attempt sees what remains and reports what is missing.
                purges += 1
                if purges == _MAX_PURGE_RACES:
                    raise (shutting_down() if self._reader.has_remote_entries else unknown_file()) from None

    def _refresh_unlogged_gtids(self) -> None:
        """Before a GTID dump, wait until the log records the source's current unlogged GTIDs.
        On a timeout, continue with those already recorded.
        """
        if self._source is None or not self._dump.by_gtid:
            return
        deadline = time.monotonic() + _UNLOGGED_TIMEOUT
        index = self._source("untold", _UNLOGGED_TIMEOUT) or 0
        while self._reader.visible_index < index and (remaining := deadline - time.monotonic()) > 0:
            self._dump.wakeup.clear()
            if self._reader.visible_index < index and not self._wait(remaining):
                return

    def _send_initial_rotate(self) -> None:
        """Send a ROTATE before a retryable error, so that the replica does not give up: see `replica_ahead`."""
        request = self._dump.request
        current = self._reader.current_file()
        self._artificial.file = request.file or ("" if current is None else current.name)
        if self._artificial.file:
            self._out.add_event(self._artificial.rotate(request.position))
            self._flush()

    def _resolve_start(self) -> Start:
        request = self._dump.request
        info = self._dump.info
        if self._reader.current_file() is None:
            raise MaybeLateError(shutting_down())
        is_cluster = info.text_variable(CLUSTERS) is not None
        if rewriter := choose_rewriter(self._dump, self._flavor, self._reader.metadata(), is_cluster=is_cluster):
            zone = self._settings.system_zone
            self._rewriting = Rewriting(
                rewriter, self._dump, self._reader, self._out, self._artificial, self._pause, zone, self._table_ids
            )
        name = request.file
        if self._client is ClientKind.CANAL_SEARCH and request.position == FIRST_POSITION:
            name = name_counted_back(self._reader, name)
        if self._flavor is Flavor.MYSQL:
            if request.kind is DumpKind.GTID:
                return start_by_gtid_set(self._reader, request, self._artificial)
            return start_at_position(self._reader, self._flavor, name, request.position, None)
        annotate = bool(request.flags & DumpFlag.MARIADB_ANNOTATE_ROWS)
        connect_state = info.text_variable("slave_connect_state")
        if connect_state is not None:
            return start_by_gtid_position(self._reader, info, self._artificial, connect_state, annotate=annotate)
        capability = info.int_variable("mariadb_slave_capability") or 0
        filter_ = MariadbFilter(self._artificial, annotate=annotate, capability=capability)
        return start_at_position(self._reader, self._flavor, name, request.position, filter_)

    def _begin(self, start: Start) -> Cursor:
        """Send the events that precede the first requested one, and return a cursor at that event."""
        self._filter = start.filter
        self._start_file_id = start.file.id
        dump = self._dump
        initial = decode_set(dump.request.gtid_set) if dump.request.kind is DumpKind.GTID else None
        sent = SentGtids(self._reader, self._registry.reported, initial)
        dump.index = start.file.start_index - 1
        dump.gtid_sent = lambda: sent.text(dump.index, exact=not dump.racing)
        if start.position == FIRST_POSITION:
            return self._reader.cursor(start.file.start_index)
        head = self._reader.cursor(start.file.start_index)
        try:
            block = head.read(_HEAD_BLOCK)
            if block is None or not block.starts_file:
                raise PurgedError(f"the start of binlog file {start.file.id} was purged")
            self._enter_file(start.file, start.position, BlockView.of(block).event(0), mid_file=start.mid_file)
        except PurgedError:
            raise self._purged_error() from None
        finally:
            head.close()
        return self._cursor_at(start.file, start.position)

    def _cursor_at(self, file: FileInfo, position: int) -> Cursor:
        """Return a cursor at the event that a position names. With a rewriter, that may be within a stored event."""
        event_start = position
        try:
            index, offset = self._reader.locate(file.id, position)
        except PositionInsideEventError as exc:
            self._flush()
            if self._rewriting is None or not self._rewriting.may_start_inside(file.id, exc.event_start):
                raise misplaced_position(self._reader, file, exc.event_start, position, self._at) from None
            event_start = exc.event_start
            index, offset = self._reader.locate(file.id, event_start)
        except PositionSkippedError as gap:
            self._flush()
            raise skipped_range(self._flavor, file.name, position, gap.before) from None
        self._record_progress(index - 1, event_start, 0)
        if self._table_ids is not None and position == event_start:
            self._repeat_table_maps(self._table_ids, file, position)
        if self._rewriting is not None:
            try:
                self._in_transaction = self._rewriting.resume(file.id, position, event_start)
            except NoSuchPlaceError:  # always the same error: that of `misplaced_position` tells of hidden bytes
                self._flush()
                raise bogus_event(self._at) from None
        return self._reader.cursor(index, offset)

    def _repeat_table_maps(self, table_ids: FreshTableIds, file: FileInfo, position: int) -> None:
        """Send the table maps of a statement in whose middle the dump starts, if the client's own may be wrong."""
        checksum = self._artificial.checksum
        for event in table_maps_before(self._reader, file, position, checksum):
            if self._rewriting is None or self._rewriting.rewriter.may_show(event, checksum):
                self._out.add_event(head_of(table_ids.for_event(event, checksum)))

    def _purged_error(self) -> MySQLError:
        """Return the error for binlogs that were purged during the dump. It is retryable if the archive has entries."""
        return shutting_down() if self._reader.has_remote_entries else self._at.fatal_error("could not find next log")

    def _enter_file(self, file: FileInfo, position: int, format_event: bytes, *, mid_file: bool) -> None:
        """Make `file` the current file, and send its ROTATE and FORMAT_DESCRIPTION."""
        timestamp = 0
        if needs_timed_rotate(self._reader, file, self._client, by_gtid=self._dump.by_gtid, is_first=not self._file):
            timestamp = header_time(self._reader, file, EventHeader.parse(format_event).timestamp, self._client)
        self._artificial.file = self._at.file = self._dump.file = file.name
        self._artificial.next_file = ""
        self._dump.position = position
        self._file = file
        self._send_rotate(position, timestamp)
        self._send_format(file, format_event, mid_file=mid_file)

    def _send_rotate(self, position: int, timestamp: int = 0) -> None:
        """Send an artificial ROTATE with the position of the next event."""
        self._position = position
        self._out.add_event(self._artificial.rotate(position, timestamp))
        if self._filter is not None:
            self._filter.start_file()

    def _skip_to(self, position: int) -> None:
        """Move the client past a range that a new source skipped because the log already had it (rule 3)."""
        if self._client.may_be_server:
            self._send_rotate(position)
            self._repeat_format()
        elif self._client is ClientKind.MYSQLBINLOG:
            for event in self._artificial.padding(self._position, position):
                self._out.add_event(event)
                self._flush()
        self._position = position

    def _repeat_format(self) -> None:
        if self._dump.info.registration is not None:
            self._out.add_event(fix_format_description(self._format, zero_log_pos=True, zero_create_timestamp=True))

    def _add_artificial(self, event: bytes) -> None:
        """Queue an event that gives the client its position (rule 10)."""
        dump = self._dump
        if dump.overrun and self._client.may_be_server and event[4] in _HEARTBEATS:
            dump.overrun = False
            self._out.add_event(self._artificial.rotate(Heartbeat.parse(event, self._artificial.checksum).position))
            self._repeat_format()
        self._out.add_event(event)

    def _send_format(self, file: FileInfo, event: bytes, *, mid_file: bool) -> None:
        """Send a file's FORMAT_DESCRIPTION."""
        description = FormatDescription.parse(event)
        end = FIRST_POSITION + len(event)
        self._at.before = FIRST_POSITION if self._flavor is Flavor.MARIADB else end
        self._at.last = end
        has_checksum = description.checksum is ChecksumAlgorithm.CRC32
        if has_checksum and not self._checksum_known:
            self._flush()
            raise checksum_unknown(self._at)
        self._artificial.checksum = has_checksum
        clears_created = mid_file or (self._filter is not None and self._filter.clears_created)
        timestamp = description.header.timestamp
        if not self._dump.info.keep_table_ids:
            timestamp = header_time(self._reader, file, timestamp, self._client)
        self._format = fix_format_description(
            event, zero_log_pos=mid_file, zero_create_timestamp=clears_created, timestamp=timestamp
        )
        self._out.add_event(self._format)

    # -- streaming -----------------------------------------------------------------------------------------------------

    def _step(self, cursor: Cursor) -> bool:
        """Send a block or wait for one. Return False when the stream has ended."""
        if self._handle_stop_request():
            return False
        with self._registry.catch_up_slot(cursor) if self._catching_up or cursor.is_far_behind else nullcontext():
            block = self._read(cursor)
            if block is None:
                self._dump.wakeup.clear()
                if self._handle_stop_request():  # a cleared wakeup meant either a stop or new data, so check both
                    return False
                block = self._read(cursor)
            more = block is not None and self._queue(block)
        if block is None:
            cursor.release_buffers()
            self._dump.index = cursor.next_index - 1  # includes entries without events
            return self._wait_at_end(cursor)
        self._flush()
        cursor.recycle_block()
        if block.complete:
            record = block.records[-1]
            self._record_progress(block.last_index, int(record["end_pos"]), int(record["timestamp"]))
            if more and not self._catching_up:
                self._go_live(cursor)
        return more

    def _read(self, cursor: Cursor) -> Block | None:
        """Read the next block. On a failure in the middle of an event, abort the connection.
        The client would take an error packet there for part of the event.
        """
        settings = self._settings
        try:
            block = cursor.read(self._registry.block_bytes(settings.block_bytes, settings.large_block_bytes))
        except Exception:
            if self._event_left:
                self._dump.channel.abort()
            raise
        self._catching_up = block is not None and len(block.data) >= _CATCH_UP_BYTES
        return block

    def _wait_at_end(self, cursor: Cursor) -> bool:
        """Update the client's position and wait at the end of the log. Return False when the stream has ended."""
        event = None if self._filter is None else self._filter.at_end()
        if event is not None:
            self._add_artificial(event)
        if self._dump.request.non_block:
            return self._finish_if_complete()
        self._flush()
        if self._go_live(cursor):
            return True
        if not self._period:
            self._wait(None)
            return True
        remaining = self._last_sent + self._period - time.monotonic()
        if remaining > 0 and self._wait(remaining):
            return True
        self._heartbeat_if_due(self._position)
        return True

    def _finish_if_complete(self) -> bool:
        """End a non-blocking dump and return False, or wait a moment for the events that it still lacks."""
        if self._may_end is None:
            return self._finish()
        self._flush()
        if self._may_end(self._dump.index):
            return self._finish()
        self._wait(_END_INTERVAL)
        self._heartbeat_if_due(self._position)
        return True

    def _heartbeat_if_due(self, position: int) -> None:
        if self._period and self._last_sent + self._period <= time.monotonic():
            self._add_artificial(self._artificial.heartbeat(position))
            self._flush()

    def _pause(self, position: int | None = None) -> None:
        """Implement `rewriting.Pause`."""
        self._flush()
        if self._handle_stop_request():
            raise _StoppedError
        if position is not None:
            self._heartbeat_if_due(position)

    def _may_go_live(self) -> bool:
        compression = self._dump.channel.compression
        return (
            not (self._dump.request.non_block or self._settings.finite or self._in_transaction)
            and (self._rewriting is None or self._rewriting.shareable)
            and (self._filter is None or self._filter.shareable)
            and (compression is None or compression.level <= _MAX_SHARED_LEVEL)
        )

    def _go_live(self, cursor: Cursor) -> bool:
        """Join the shared send loop and sleep until this thread is needed again. Return False if it cannot join."""
        if not self._may_go_live():
            return False
        dump = self._dump
        filter_ = self._filter
        live = self._registry.live
        rewriter = None if self._rewriting is None else self._rewriting.rewriter
        table_ids = self._table_ids
        id_offset = None if table_ids is None else table_ids.offset
        live_dump = LiveDump(
            dump,
            StreamFormat(dump.semi_sync, filter_ is not None and filter_.omits_annotations, rewriter, id_offset),
            None if filter_ is None else filter_.admit,
            self._artificial.checksum,
            cursor.next_index,
            self._position,
            self._last_sent,
        )
        dump.channel.set_blocking(False)
        try:
            if not live.join(live_dump, self._reader):
                return False
            cursor.seek(cursor.next_index)  # a sleeping cursor must not keep a purged segment open
            has_input = self._sleep_while_live(live_dump)
        finally:
            live.leave(live_dump)
            dump.channel.set_blocking(True)
        cursor.seek(live_dump.next_index)
        dump.channel.flush()
        if table_ids is not None:
            table_ids.highest = max(table_ids.highest, live_dump.highest_table_id)
        if (block := live_dump.last_block) is not None:
            self._last_sent, self._last_size = live_dump.last_sent, block.last_event_size
            self._record_progress(live_dump.next_index - 1, block.end_pos, block.timestamp)
        if has_input:
            self._next_input = time.monotonic() + _INPUT_INTERVAL
            self._read_input()
        if live_dump.next_index > self._reader.visible_index:
            self._heartbeat_if_due(self._position)
        return True

    def _sleep_while_live(self, live_dump: LiveDump) -> bool:
        """Sleep until the dump is dropped or stopped, a heartbeat is due or there is input. Return True for input."""
        socket_fd = self._dump.channel.fileno()
        poll = select.poll()
        poll.register(self._dump.wakeup.fileno(), select.POLLIN)
        while self._dump.live and self._dump.stop is None:
            now = time.monotonic()
            seconds = live_dump.last_sent + self._period - now if self._period else math.inf
            if seconds <= 0:
                break
            if now < self._next_input:  # a semi-sync replica would wake this thread for every commit
                poll.register(socket_fd, select.POLLRDHUP)
                seconds = min(seconds, self._next_input - now)
            else:
                poll.register(socket_fd, select.POLLRDHUP | select.POLLIN)
            ready = poll.poll(math.ceil(min(_MAX_POLL_MS, seconds * 1000)))
            if any(fd == socket_fd for fd, _ in ready):
                return True
            if ready:
                self._dump.wakeup.clear()
                self._registry.live.advance()  # a commit signalled while joining is no reason to leave
        return False

    def _queue(self, block: Block) -> bool:
        """Queue a block for sending. Return False if the stream ends with it."""
        view = BlockView.of(block)
        continues, self._in_transaction = self._in_transaction, True
        more = self._queue_events(view, continues)
        self._in_transaction = view.ends_in_transaction
        if view.ends_with_rotate and not self._omits_rotate:
            self._artificial.next_file = Rotate.parse(view.event(len(view) - 1), self._artificial.checksum).name
            self._dump.overrun = False
        return more

    @property
    def _omits_rotate(self) -> bool:
        """Whether the current file is sent without its own ROTATE (rule 2)."""
        return self._file is not None and self._file.is_renamed

    def _queue_events(self, view: BlockView, continues: bool) -> bool:
        """`continues`: the block begins within a transaction."""
        block = view.block
        if len(view):
            self._last_size = view.size(len(view) - 1)
        self._event_left = view.remaining_bytes(self._event_left)
        if block.starts_file:
            self._start_file(self._reader.file(block.file_id), view.event(0))
        elif not block.payload_start and block.position != self._position:
            self._skip_to(block.position)
        if (zone := self._settings.system_zone) is not None and not replace_system_zone(view, zone):
            self._flush()
            raise self._at.fatal_error(
                "a statement is too long to be given the source's time zone. Restart the server with that zone in TZ"
            )
        plan = None if self._filter is None else self._filter.plan(view)
        if self._filter is not None and self._filter.done:
            self._filter = None
        if self._settings.finite:
            self._check_own_server_id(view, plan)
        if view.ends_with_rotate and self._omits_rotate:
            plan = plan or BlockPlan.for_all(view)
            plan.keep[-1] = False
        if self._table_ids is not None and self._file is not None:
            plan = self._plan_file_events(self._file, view, plan)
        if self._rewriting is not None:
            plan = plan or BlockPlan.for_all(view)
            plan.keep[:1] &= not block.starts_file  # sent already
            self._rewriting.narrow(view, plan, in_transaction=continues)
        if self._table_ids is not None:
            plan = self._raise_table_ids(self._table_ids, view, plan, continues)
        if plan is not None:
            return self._apply_plan(plan, view)
        packets = view.packets
        start = 0
        if block.starts_file:  # the first packet is sent already
            packets = packets[1:]
            start = int(packets[0]) if len(packets) else len(block.data)
        if start < len(block.data):
            whole = Selection(block.data, view.data, view.starts, packets, [start], [len(block.data)])
            self._out.add_stored(whole, request_ack=self._wants_ack(view))
        return True

    def _plan_file_events(self, file: FileInfo, view: BlockView, plan: BlockPlan | None) -> BlockPlan | None:
        """Replace the events that describe the file as its source has it, and not as it is served (rule 11)."""
        checksum = self._artificial.checksum
        replacements = list(completed_gtids(self._reader, view, checksum))
        if self._flavor is Flavor.MARIADB:
            replacements += renamed_checkpoints(file, view, checksum)
        for row, event in replacements:
            plan = plan or BlockPlan.for_all(view)
            if plan.keep[row]:
                plan.replace(row, event)
                self._dump.overrun |= len(event) > view.size(row)
        return plan

    def _raise_table_ids(
        self, table_ids: FreshTableIds, view: BlockView, plan: BlockPlan | None, continues: bool
    ) -> BlockPlan | None:
        """Change the ids in the block, and end the dump before a transaction in which that fails (rule 11)."""

        def keep_alive() -> None:
            if not continues and not view.block.starts_file:  # the client is then exactly at `_position`
                self._pause(self._position)

        try:
            row = table_ids.for_block(view, None if plan is None else plan.keep, self._artificial.checksum, keep_alive)
        except StoreError:
            if continues:  # the client may take an error packet for part of an event
                self._dump.channel.abort()
            raise
        if row is None:
            return plan
        plan = plan or BlockPlan.for_all(view)
        plan.fail_at(row, no_fresh_table_ids(self._artificial.file, view.end_position(row) - view.size(row)))
        return plan

    def _start_file(self, file: FileInfo, format_event: bytes) -> None:
        """Check that the client may go on to `file`, and send its ROTATE and FORMAT_DESCRIPTION."""
        self._check_log_reset()
        self._check_gap(file)
        state = self._reader.state()
        chain = self._dump.info.text_variable(CLUSTERS)
        if chain is not None and chain != cluster_chain(state.metadata):
            self._flush()
            raise shutting_down()  # the client is another cluster, and must repeat its check for a replication loop
        self._enter_file(file, FIRST_POSITION, format_event, mid_file=False)
        if self._table_ids is not None and not self._table_ids.enter_file(file):
            self._flush()
            raise no_fresh_table_ids(file.name, FIRST_POSITION)

    def _check_own_server_id(self, view: BlockView, plan: BlockPlan | None) -> None:
        """Fail if an event to send has the client's own server_id, because the client would silently skip it."""
        own = view.server_ids() == self._dump.request.server_id
        if (own if plan is None else own & plan.keep).any():
            self._flush()
            raise same_identity_as_source(str(self._dump.request.server_id))

    def _check_log_reset(self) -> None:
        """Disconnect the client if the log was reset during the dump: its transactions may have been discarded."""
        if self._start_file_id < self._reader.metadata().reset_file:
            self._flush()
            raise shutting_down()

    def _check_gap(self, file: FileInfo) -> None:
        """Fail if the client may lack transactions before `file` that a new source had already purged (rule 7)."""
        gap = self._gaps().get(file.id)
        if gap is None or file.id == self._start_file_id:
            return
        self._flush()
        if self._dump.by_gtid:
            if file.id not in self._known_gaps:
                raise shutting_down()  # the client's GTIDs are checked against the gap when it reconnects
            request = self._dump.request
            if request.kind is DumpKind.GTID and not (gtids := decode_set(request.gtid_set)).covers(gap):
                # It also named a file, so its set was not checked at the start.
                raise purged_gtids_error(gtids, GtidSet.expect(gap) - gtids)
            return
        raise purged_between(self._flavor, gap, file.name)

    def _gaps(self) -> dict[int, ExecutedSet]:
        return accepted_purged(self._flavor, self._reader.metadata())

    def _apply_plan(self, plan: BlockPlan, view: BlockView) -> bool:
        stop = len(view) if plan.stop is None else plan.stop
        error = plan.error
        if error is not None and (plan.stop is None or error[0] < plan.stop):
            stop = error[0]
        else:
            error = None  # it concerns events after the client's stop position
        if view.block.starts_file:
            plan.keep[0] = False  # sent already
        row = 0
        for before, event in plan.inserts:
            if before > stop:
                break
            self._send_rows(plan, view, row, before)
            self._add_artificial(event)
            row = before
        self._send_rows(plan, view, row, stop)
        if error is not None:
            self._flush()
            raise self._error_at(view, *error)
        if plan.stop is not None:
            return self._finish()
        if self._filter is not None and self._period and time.monotonic() >= self._last_sent + self._period:
            event_due = self._filter.overdue_event()
            if event_due is not None:
                self._add_artificial(event_due)
        return True

    def _error_at(self, view: BlockView, row: int, error: MySQLError | str) -> MySQLError:
        """Return the error that ends the stream before event `row`. Text gets that event's coordinates."""
        if isinstance(error, MySQLError):
            return error
        self._at.last = view.end_position(row)
        self._at.before = self._at.last - view.size(row)
        return self._at.fatal_error(error)

    def _send_rows(self, plan: BlockPlan, view: BlockView, first: int, stop: int) -> None:
        packets, starts, ends = view.select(plan.keep, first, stop, carried=plan.carried)
        if len(starts):
            parts = Selection(view.block.data, view.data, view.starts, packets, starts.tolist(), ends.tolist())
            last = stop == len(view) and bool(plan.keep[-1:].all())
            self._out.add_stored(parts, request_ack=last and self._wants_ack(view))
        if self._rewriting is not None:
            self._rewriting.send(view, first, stop)

    def _wants_ack(self, view: BlockView) -> bool:
        """Return whether to request a semi-sync acknowledgement for the block's last event."""
        if not self._dump.semi_sync:
            return False
        return len(view) > 0 and not view.ends_in_transaction and int(view.types[-1]) in ENDS_TRANSACTION

    def _flush(self) -> None:
        if self._out.flush():
            self._last_sent = time.monotonic()
            if self._dump.semi_sync:
                self._read_input()

    def _read_input(self) -> None:
        """Read the client's input and ignore all but acknowledgements. Raises `DisconnectedError` at EOF."""
        for data in self._dump.channel.recv_pending():
            if self._dump.semi_sync:
                self._dump.acknowledged.feed(data)

    def _record_progress(self, index: int, position: int, timestamp: int) -> None:
        """Record the dump's progress for status reports, once per block."""
        self._position = self._at.before = self._at.last = position
        if self._flavor is Flavor.MARIADB:
            self._at.before -= self._last_size
        dump = self._dump
        dump.index = index
        dump.position = position
        if timestamp:
            dump.timestamp = timestamp

    # -- waiting and ending --------------------------------------------------------------------------------------------

    def _wait(self, seconds: float | None) -> bool:
        """Wait until the log grows, the dump is stopped or the client disconnects (`DisconnectedError`).
        Return False on a timeout. One call waits at most 24 days.
        """
        ready = self._poll.poll(None if seconds is None else max(1, min(_MAX_POLL_MS, int(seconds * 1000 + 0.999))))
        if any(fd == self._dump.channel.fileno() for fd, _ in ready):
            self._read_input()
        return bool(ready)

    def _handle_stop_request(self) -> bool:
        """Handle a stop request. Return whether the dump has to end."""
        match self._dump.stop:
            case None:
                return False
            case StopReason.NOT_SERVING if self._event_left:
                pass  # the client would take an error for part of the event, so close the connection now
            case StopReason.DUPLICATE | StopReason.SHUTDOWN | StopReason.INTERRUPTED if self._event_left:
                return False  # stop after the event has been sent
            case StopReason.USER_CHANGED if self._in_transaction:
                return False
            case StopReason.USER_CHANGED:
                raise user_changed()
            case StopReason.DUPLICATE:
                raise duplicate_replica_error(self._at)
            case StopReason.NOT_SERVING:
                raise shutting_down()
            case StopReason.SHUTDOWN | StopReason.INTERRUPTED if self._may_end is not None:
                raise shutting_down()  # EOF would say that the dump is complete
            case StopReason.SHUTDOWN | StopReason.INTERRUPTED:
                self._finish()
            case StopReason.KILLED:
                pass
        return True

    def _finish(self) -> bool:
        """End the stream with an EOF packet."""
        self._out.add_packet(_EOF)
        self._flush()
        return False
