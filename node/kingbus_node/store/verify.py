"""Verifies a whole log, to find out whether the disk still holds what was written.

For every committed entry, in order, it checks:

1. Checksums: of the segment header, the entry's header and body, and each event whose source file has CRC32s.
2. Consistency: entries are numbered without gaps, each can follow its predecessor (`state.LogState.apply`), and the
   snapshot in each segment header matches the entries before it.
3. GTIDs: none appears twice. Gaps in a MySQL GTID set are only reported, because the source may have them too.

A read error (EIO) counts as corruption: it is the most common symptom of a failing disk.

The log may be in use. Entries committed after the start are ignored, and purged segments are skipped. Verification is
heavy on CPU and disk, so a node runs it in a separate process::

    python -m kingbus_node.store.verify DIRECTORY [BYTES_PER_SECOND]

This prints one JSON object per line: ``{"checked": bytes, "total": bytes}`` periodically, and finally the `Report`.
"""

import dataclasses
import errno
import itertools
import json
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import numpy as np

from kingbus_node.api.verification import Corruption, Report
from kingbus_node.binlog.checksum import BlockVerifier
from kingbus_node.binlog.constants import ChecksumAlgorithm, EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet, executed_set
from kingbus_node.binlog.gtid import GtidSet, format_uuid
from kingbus_node.binlog.scan import EVENT_AT, event_of, format_checksum
from kingbus_node.store.durable import FileHandle, read_at
from kingbus_node.store.entry import HEADER_SIZE, Flag, Kind, Meta
from kingbus_node.store.errors import CorruptLogError, FormatVersionError, InvalidEntryError
from kingbus_node.store.segment import Located, list_segments, log_path, read_header, walk
from kingbus_node.store.segments import header_state
from kingbus_node.store.state import LogState
from kingbus_node.store.watermark import Watermark
from kingbus_node.util.crc import crc32
from kingbus_node.util.files import exists

Progress = Callable[[int, int], None]

MAX_CORRUPTIONS: Final = 100
"""The most problems that a report lists. With that many, the disk is broken."""
_PROGRESS_STEP: Final = 32 << 20
_MIN_PAUSE: Final = 0.01
_TYPE_AT: Final = EVENT_AT + 4


def verify(directory: Path, progress: Progress | None = None, rate: int = 0) -> Report:
    """Verify a log at up to `rate` bytes per second (0: unlimited). `progress` gets the bytes read and the total."""
    return _Verifier(directory, progress, rate).run()


class _Verifier:
    def __init__(self, directory: Path, progress: Progress | None, rate: int) -> None:
        self._directory = directory
        self._progress = progress
        self._rate = rate
        self._started = time.monotonic()
        self._report = Report()
        self._last = Watermark.open(directory).visible_index
        self._newest = max(list_segments(directory), default=0)
        self._state: LogState | None = None  # after the last entry read; None after corruption
        self._final: LogState | None = None
        self._checksums = False  # whether the current source file's events have checksums
        self._events = BlockVerifier()
        self._total = 0
        self._reported_bytes = 0

    def run(self) -> Report:
        segments = [first for first in list_segments(self._directory) if first <= self._last]
        paths = [log_path(self._directory, first) for first in segments]
        self._total = sum(path.stat().st_size for path in paths if exists(path))
        for first, path in zip(segments, paths, strict=True):
            try:
                file = FileHandle(path, os.O_RDONLY)
            except FileNotFoundError:
                self._state = None  # purged meanwhile
                continue
            try:
                self._drop_page_cache(file)
                self._verify_segment(first, file)
            except OSError as error:
                self._read_failed(error, path, 0, 0, f"the data after entry {self._index}")
                self._state = None
            self._drop_page_cache(file)
            if len(self._report.damages) >= MAX_CORRUPTIONS:
                break
        if self._final is not None:
            self._report.gaps = _gtid_gaps(self._final)
        return self._report

    def _drop_page_cache(self, file: FileHandle) -> None:
        """Evict the file from the page cache: before a read, to test the disk; after it, to leave the cache free."""
        os.posix_fadvise(file.fd, 0, 0, os.POSIX_FADV_DONTNEED)

    def _verify_segment(self, first: int, file: FileHandle) -> None:
        self._report.segments += 1
        try:
            header = read_header(file, first)
            snapshot = header_state(header, file.path)
        except (CorruptLogError, FormatVersionError) as error:
            self._record(file.path, 0, 0, str(error))
            self._state = None
            self._count_bytes(file.size())
            return
        before = self._state
        if before is not None and (before.index != snapshot.index or before.to_json() != snapshot.to_json()):
            self._record(file.path, 64, 0, "the snapshot in the header does not match the preceding entries")
        self._state = snapshot
        self._count_bytes(header.data_start)
        index = first - 1
        for located in walk(file, header.data_start, first, file.size()):
            if isinstance(located, str):
                if index >= self._last and first == self._newest:
                    break  # padding, or an entry that is half written
                self._record(file.path, header.data_start, 0, f"after entry {self._index}: {located}")
                self._state = None
                break
            index = located.header.index
            if index > self._last:
                break
            self._verify_entry(file, located)
            self._count_bytes(located.header.size)

    def _verify_entry(self, file: FileHandle, located: Located) -> None:
        header = located.header
        self._report.entries += 1
        try:
            body = bytearray(read_at(file.fd, header.body_len, located.offset + HEADER_SIZE))
        except OSError as error:
            self._read_failed(error, file.path, located.offset, header.index, "the body")
            self._events.reset()
        else:
            self._verify_body(file.path, located, body)
        state = self._state
        if state is None:
            return
        try:
            meta = Meta.decode(located.meta)
            duplicates = _duplicate_gtids(state, meta)
            state.apply(header, meta)
        except (InvalidEntryError, BinlogError) as error:
            self._record(file.path, located.offset, header.index, str(error))
            self._state = None
            return
        self._final = state
        self._report.transactions += header.transaction_count
        if duplicates:
            self._record(file.path, located.offset, header.index, f"duplicate GTIDs: {duplicates}")

    def _verify_body(self, path: Path, located: Located, body: bytearray) -> None:
        header = located.header
        actual = crc32(body)
        if len(body) < header.body_len or actual != header.body_crc:
            problem = f"the body's checksum is {actual:#010x}, expected {header.body_crc:#010x}"
            self._record(path, located.offset, header.index, problem)
            self._events.reset()
        elif header.kind == Kind.DATA:
            self._verify_events(path, located, body)
        elif header.kind == Kind.CANCEL:
            self._events.reset()

    def _verify_events(self, path: Path, located: Located, body: bytearray) -> None:
        header = located.header
        payload_at = header.meta_len + 4 * header.packet_count
        packets = np.frombuffer(bytes(body[header.meta_len : payload_at]), "<u4")
        payload = memoryview(body)[payload_at:]
        if header.flags & Flag.FIRST:
            self._events.reset()
        try:
            if header.flags & Flag.FILE_START:
                self._checksums = _has_checksums(payload)
            bad_offset = self._events.verify(payload, packets) if self._checksums else None
        except (BinlogError, ValueError) as error:
            self._record(path, located.offset, header.index, f"cannot parse the entry's events: {error}")
            return
        if bad_offset is not None:
            at = located.offset + HEADER_SIZE + payload_at + bad_offset
            self._record(path, at, header.index, "a binlog event does not match its checksum")

    @property
    def _index(self) -> int:
        return 0 if self._state is None else self._state.index

    def _read_failed(self, error: OSError, path: Path, offset: int, entry: int, what: str) -> None:
        if error.errno != errno.EIO:
            raise error
        self._record(path, offset, entry, f"{what} cannot be read: {error.strerror}")

    def _record(self, path: Path, offset: int, entry: int, problem: str) -> None:
        if len(self._report.damages) < MAX_CORRUPTIONS:
            self._report.damages.append(Corruption(path.name, offset, entry, problem))

    def _count_bytes(self, count: int) -> None:
        self._report.bytes += count
        if self._rate:
            early = self._started + self._report.bytes / self._rate - time.monotonic()
            if early > _MIN_PAUSE:
                time.sleep(early)
        if self._progress is not None and self._report.bytes - self._reported_bytes >= _PROGRESS_STEP:
            self._reported_bytes = self._report.bytes
            self._progress(self._reported_bytes, self._total)


def _has_checksums(payload: memoryview) -> bool:
    """Return whether the source file that begins with `payload` has event checksums, according to its first event."""
    if len(payload) <= _TYPE_AT or payload[_TYPE_AT] != EventType.FORMAT_DESCRIPTION:
        return False
    return format_checksum(event_of(payload, 0)) is ChecksumAlgorithm.CRC32


def _duplicate_gtids(state: LogState, meta: Meta) -> str:
    """Return the entry's GTIDs that `state` already contains, or '' if there are none."""
    if not meta.gtids or state.executed is None or state.flavor is None:
        return ""
    new: ExecutedSet = executed_set(state.flavor)
    new.apply_delta(meta.gtids)
    return new.common(state.executed).to_json()


def _gtid_gaps(state: LogState) -> str:
    """Return the gaps in a MySQL executed set. Return '' for MariaDB, where sequence numbers may jump."""
    executed = state.executed
    if not isinstance(executed, GtidSet):
        return ""
    gaps: list[str] = []
    for (uuid, tag), intervals in executed.sources():
        pairs = list(intervals)
        for (_, end), (start, _) in itertools.pairwise(pairs):
            name = format_uuid(uuid) + (f":{tag}" if tag else "")
            gaps.append(f"{name}:{end}" + (f"-{start - 1}" if start - 1 > end else ""))
    return ",".join(gaps)


def main() -> None:
    directory = Path(sys.argv[1])
    rate = int(sys.argv[2]) if len(sys.argv) > 2 else 0
    os.nice(19 if rate else 10)  # serving and Raft come first; the rate-limited scrub comes last

    def print_progress(checked: int, total: int) -> None:
        sys.stdout.write(json.dumps({"checked": checked, "total": total}) + "\n")
        sys.stdout.flush()

    report = verify(directory, print_progress, rate)
    sys.stdout.write(json.dumps(dataclasses.asdict(report)) + "\n")


if __name__ == "__main__":
    main()
