"""Verifies an archive, and reports the ranges that are available for point-in-time recovery.

Each entry must match its checksum and be a valid successor of the previous one. Each object's initial state (GTIDs,
files and positions) must equal the result of all entries before it. This detects gaps and objects from another log.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import NamedTuple

from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError, ObjectMetadata, headers_in
from kingbus_node.archive.positions import file_position
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import Position
from kingbus_node.source.imports import import_recorded_by
from kingbus_node.store.entry import HEADER_SIZE, Flag, Kind, Meta, parse_header
from kingbus_node.store.errors import InvalidEntryError
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.state import LogState
from kingbus_node.util.crc import crc32


def _next_entry(obj: ObjectMetadata) -> int:
    return obj.last + 1


@dataclass(frozen=True, slots=True)
class ArchiveGap:
    """A place at which the archive lacks transactions, as when an object is missing or unreadable."""

    reason: str

    def __str__(self) -> str:
        return self.reason


def walk(
    catalog: ArchiveCatalog, index: int | None, step: Callable[[ObjectMetadata], int] = _next_entry
) -> Iterator[tuple[ObjectMetadata, bytes] | ArchiveGap]:
    """Yield the objects from entry `index` on, and the gaps between them. Raises BucketError.

    `step` returns the entry with which to continue after an object.
    """
    while index is not None:
        problem = ""
        try:
            found = catalog.entries(index)
        except ObjectError as error:
            found, problem = None, str(error)
        if found is not None:
            yield found
            index = step(found[0])
            continue
        following = catalog.first_from(index + bool(problem))
        if following == index:  # it was just uploaded, or is listed but deleted
            if catalog.lookup(index) is not None:
                continue
            following = catalog.first_from(index + 1)
        if problem:
            yield ArchiveGap(problem)
        elif following is not None:
            yield ArchiveGap(f"no object holds the entries {index} to {following - 1}")
        index = following


class ColdRun(NamedTuple):
    """Consecutive objects in cold storage."""

    first: ColdObjectError
    last: ColdObjectError
    objects: int

    def __str__(self) -> str:
        if self.objects == 1:
            return str(self.first)
        return (
            f"{self.objects} objects are in cold storage, {self.first.location} to {self.last.name}: "
            f"thaw them with `{self.first.thaw_command}`"
        )


def walk_past_cold(
    catalog: ArchiveCatalog,
    start: int,
    step: Callable[[ObjectMetadata], int] = _next_entry,
    on_cold: Callable[[str], None] | None = None,
) -> Iterator[tuple[ObjectMetadata, bytes] | ArchiveGap | ColdRun]:
    """Like `walk`, but yield one `ColdRun` for consecutive objects in cold storage. `on_cold` gets each one's URL."""
    index = catalog.first_from(start)
    run = None
    while index is not None:
        try:
            for found in walk(catalog, index, step):
                if run is not None:
                    yield run
                    run = None
                yield found
            index = None
        except ColdObjectError as cold:
            if on_cold is not None:
                on_cold(cold.location)
            run = ColdRun(cold, cold, 1) if run is None else ColdRun(run.first, cold, run.objects + 1)
            index = catalog.first_from(max(index or 0, cold.first) + 1)
    if run is not None:
        yield run


def format_time(milliseconds: int) -> str:
    """Format a Unix time in the form that ``--until`` accepts. 0 means that no time was recorded."""
    if not milliseconds:
        return "an unknown time"
    return datetime.fromtimestamp(milliseconds / 1000).astimezone().isoformat(" ", "milliseconds")


def abandoned_in(changes: Metadata) -> str:
    """Return the GTIDs that an entry abandons by forcing a switch to a source that lacks them; '' for other entries."""
    return changes.settings.accept_missing if Metadata.source.name in changes else ""


def describe_break(meta: Meta) -> str:
    """Return what happened if an entry ends a restorable range; else an empty string."""
    changes = Metadata(meta.json)
    if changes.reset_file:
        return "a source switch reset the log"
    causes = ["a source switch skipped transactions that the new source had purged"] if changes.accepted_purged else []
    if abandoned := abandoned_in(changes):
        causes.append(f"a forced source switch gave up {abandoned}, which the new source does not have")
    if (imported := import_recorded_by(changes)) is not None:
        causes.append(str(imported))
    return ", and ".join(causes)


class Point(NamedTuple):
    """A position in the archive: the log's state, and when the cluster committed it, in Unix milliseconds."""

    state: LogState
    at: int

    @property
    def executed(self) -> ExecutedSet | None:
        """The GTIDs that the source had at this point, logged or not."""
        executed = self.state.executed
        return None if executed is None else executed.union(self.state.unlogged)

    @property
    def position(self) -> Position | None:
        return file_position(self.state) if self.state.metadata.by_position else self.executed

    def __str__(self) -> str:
        return f"{str(self.position or '') or 'no transaction'} ({format_time(self.at)})"


class Range(NamedTuple):
    """An unbroken run of binlogs: a server that is anywhere in it can be taken to any later point in it."""

    since: Point
    until: Point

    def __str__(self) -> str:
        backup = f"a backup with {self.since} or more" if str(self.since.executed or "") else "any backup"
        if self.since.state.metadata.by_position:
            backup = f"a backup from {format_time(self.since.at)} or later"
        return f"{backup}, up to {self.until}"


@dataclass(slots=True)
class _Scan:
    """Says how far a verification has come in the log.

    :ivar state: the state that the next object must begin with; None at the start, and after a problem or cold objects
    :ivar since: the start of the restorable range that is open. If there is none, the next binlog file begins one
    :ivar until: the last point that was verified. It outlasts a problem, to tell what is missing after it
    :ivar follows_cold: the last range has ended at cold objects, and not at a problem or a break
    """

    state: LogState | None = None
    since: Point | None = None
    until: Point | None = None
    follows_cold: bool = False

    def is_past(self, stop: float) -> bool:
        """Return whether the scan is between two transactions, and after a commit later than a Unix time."""
        if self.state is None or self.until is None or self.state.open_index is not None:
            return False
        # By both clocks: the cluster may have lagged, and a client can set an event's time.
        return min(self.state.timestamp, self.until.at / 1000) > stop


@dataclass(slots=True)
class Verification:
    """One verification of an archive, with counts of what it has checked so far."""

    skip: Callable[[ObjectMetadata, bool], int] | None = None
    """Returns the next entry to read after an object, given whether a range is open. By default, all are read."""
    ranges: list[Range] = field(default_factory=list)  # oldest first
    cold: int = 0  # objects that were skipped because they are in cold storage
    read: int = 0  # bytes of entries verified
    last: int = 0  # the last entry verified
    problems: int = 0
    on_cold: Callable[[str], None] | None = None  # gets the URL of each object that `cold` counts

    def run(self, catalog: ArchiveCatalog, first: int = 1, stop: float = math.inf) -> Iterator[str]:
        """Yield the report's lines in order: restorable ranges, problems and gaps. Read from entry `first` up to the
        first commit after the Unix time `stop`. Raises BucketError.
        """
        scan = _Scan()

        def step(obj: ObjectMetadata) -> int:
            if self.skip is None or scan.state is None:
                return _next_entry(obj)
            return self.skip(obj, scan.since is not None)

        for found in walk_past_cold(catalog, first, step, self.on_cold):
            if isinstance(found, ColdRun):
                yield from self._take_cold(scan, found)
            elif isinstance(found, ArchiveGap):
                yield from self._take_problem(scan, found.reason)
            else:
                yield from self._take_object(scan, *found)
            if scan.is_past(stop):
                yield from self._end_range(scan.since, scan.until)
                return
        yield from self._end_range(scan.since, scan.until)
        if scan.state is None and scan.until is not None:
            yield f"Missing: everything after {scan.until}"
        elif scan.since is None and scan.follows_cold:
            self.problems += 1
            yield "Problem: the newest binlog begins in cold storage. Thaw it, and run this again"
        elif scan.since is None:
            self.problems += 1
            yield "Problem: cannot read the beginning of the newest binlog. Run FLUSH BINARY LOGS and take a new backup"

    def _take_cold(self, scan: _Scan, cold: ColdRun) -> Iterator[str]:
        """End the open range at objects in cold storage. They count neither as a problem nor as missing."""
        yield from self._end_range(scan.since, scan.until)
        yield f"Not checked: {cold}"
        self.cold += cold.objects
        scan.state = None
        scan.since = None
        scan.until = None
        scan.follows_cold = True

    def _take_problem(self, scan: _Scan, problem: str) -> Iterator[str]:
        """End the open range at a gap or a damaged object."""
        yield from self._end_range(scan.since, scan.until)
        yield f"Problem: {problem}"
        self.problems += 1
        scan.state = None
        scan.since = None
        scan.follows_cold = False

    def _take_object(self, scan: _Scan, obj: ObjectMetadata, entries: bytes) -> Iterator[str]:
        """Check the entries of one object, and move the scan to its end."""
        if scan.state is not None and scan.until is not None and obj.first > self.last + 1:
            scan.state = LogState.from_json(obj.snapshot)  # `skip` has vouched for the objects in between
            at = min(1000 * scan.state.timestamp, arrival_time(obj, 0))
            scan.until = Point(scan.state, max(scan.until.at, at))
        state, problem = _check_next(scan.state, obj, entries)
        if state is None:
            yield from self._take_problem(scan, problem)
            return
        if scan.state is None and scan.until is not None:  # the first intact object after a problem
            yield _describe_missing(scan.until, Point(LogState.from_json(obj.snapshot), arrival_time(obj, obj.first)))
        yield from self._take_boundaries(scan, obj, entries)
        events = [h.index for _, h in headers_in(entries) if h.kind == Kind.DATA and h.index <= obj.last]
        if events or scan.state is None or scan.until is None:
            scan.until = Point(state, arrival_time(obj, max(events, default=obj.first)))
        else:  # the object has only metadata, so no later time can be restored
            scan.until = Point(state, scan.until.at)
        scan.state = state
        self.read += obj.size
        self.last = obj.last

    def _take_boundaries(self, scan: _Scan, obj: ObjectMetadata, entries: bytes) -> Iterator[str]:
        """Open a range where a binlog file starts in an object, unless one is open, and end it at each break."""
        for index, meta in _boundaries(obj, entries):
            if meta is None:
                scan.since = scan.since or _point_before(obj, entries, index)
                continue
            end, start = _around_break(scan.since, _point_before(obj, entries, index), meta)
            yield from self._end_range(scan.since, end)
            yield f"Break: at {format_time(arrival_time(obj, index))} {describe_break(meta)}"
            scan.since = start
            scan.follows_cold = False

    def _end_range(self, since: Point | None, until: Point | None) -> Iterator[str]:
        if since is not None and until is not None:
            self.ranges.append(Range(since, until))
            yield f"Can be restored: {self.ranges[-1]}"


def _check_next(before: LogState | None, obj: ObjectMetadata, entries: bytes) -> tuple[LogState | None, str]:
    if before is not None and before.to_json() != obj.snapshot:
        return None, f"the object that starts at entry {obj.first} does not continue the previous one"
    return replay(obj, entries)


def arrival_time(obj: ObjectMetadata, index: int) -> int:
    """Return the time by which the cluster had committed an entry, in Unix milliseconds; 0 if unknown."""
    return next((at for last, at in obj.times if last >= index and at), 0)


def _boundaries(obj: ObjectMetadata, entries: bytes) -> Iterator[tuple[int, Meta | None]]:
    """Yield (index, None) where a binlog file starts, and (index, the entry's meta) where a restorable range ends."""
    for offset, header in headers_in(entries):
        at = offset + HEADER_SIZE
        if header.index > obj.last:
            return
        if header.kind == Kind.DATA and header.flags & Flag.FILE_START:
            yield header.index, None
        elif header.kind == Kind.STATE and describe_break(meta := Meta.decode(entries[at : at + header.meta_len])):
            yield header.index, meta


def _around_break(since: Point | None, before: Point, meta: Meta) -> tuple[Point | None, Point | None]:
    """Return the end of the range that a break ends, and the start of the next one unless that needs a new file.
    `before` is the point before the entry that records the break. An import happened a little earlier than that.
    """
    imported = import_recorded_by(Metadata(meta.json))
    if imported is None or since is None or since.state.executed is None:
        return before, None
    first = GtidSet.expect(since.state.executed)  # only MySQL has imports
    executed, at = imported.since if imported.since.at else (GtidSet.expect(before.state.executed), before.at)

    def point(unlogged: GtidSet, at: int) -> Point:
        metadata = before.state.metadata | Metadata.unlogged.to(str(unlogged))
        return Point(replace(before.state, executed=executed | first, metadata=metadata), at)

    end = point(imported.before | before.state.unlogged, max(at, since.at))
    return end if executed >= first else None, point(imported.after, before.at)


def _point_before(obj: ObjectMetadata, entries: bytes, index: int) -> Point:
    state, _ = replay(obj.up_to(index - 1), entries)
    assert state is not None  # the whole object was replayed before
    return Point(state, arrival_time(obj, index))


def _describe_missing(begin: Point, end: Point) -> str:
    first = begin.position
    last = end.position
    is_one_era = begin.state.metadata.gtids_after_anonymous == end.state.metadata.gtids_after_anonymous
    if isinstance(first, GtidSet) and isinstance(last, GtidSet) and is_one_era:
        what = str(last - first) or "no transaction"
        return f"Missing: {what}, between {format_time(begin.at)} and {format_time(end.at)}"
    return f"Missing: everything after {begin}, up to {end}"


def replay(obj: ObjectMetadata, entries: bytes) -> tuple[LogState | None, str]:
    """Apply an object's entries to its initial state. Return the final state, or None and the problem."""
    state = LogState.from_json(obj.snapshot)
    view = memoryview(entries)
    at = 0
    while state.index < obj.last:
        header = parse_header(view, at)
        if isinstance(header, str):
            return None, f"entry {state.index + 1}: {header}"
        body = view[at + HEADER_SIZE : at + header.size]
        if crc32(body) != header.body_crc:
            return None, f"the body of entry {header.index} does not match its checksum"
        try:
            state.apply(header, Meta.decode(body[: header.meta_len]))
        except InvalidEntryError as error:
            return None, str(error)
        at += header.size
    return state, ""
