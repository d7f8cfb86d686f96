"""Resolves the target of a point-in-time recovery, a time, a GTID or a position, to the entry where replay stops.

The search uses only the objects that are in the bucket. The newest object's file list is no guide, because much of it
may have been purged or deleted. There may be millions of objects, so they are bisected by entry index and metadata, and
only those near the target are downloaded. A missing or corrupt object matters only if the target may be in it. The same
holds for an object in cold storage: the search continues on both sides of it.

A time means the application's commit time (`binlog.commit_time`). If the source is a replica, those times need not
ascend, so the bisection uses the source's own times, which are never earlier, and a scan does the rest. A time is
refused unless one position separates the commits up to it from the later ones.

The log is a sequence of numbered entries, and an object holds a run of them. An entry has whole transactions, or a part
of a large one. An object's metadata has a snapshot of the log's state before its first entry, and the times at which
its entries arrived at the cluster. A reset of the log begins a new *history*, in which GTIDs can recur.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, pairwise, takewhile
from typing import Final, NamedTuple

import numpy as np

from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError, ObjectMetadata
from kingbus_node.archive.positions import boundary_row, entry_in, event_starts, starts_before
from kingbus_node.archive.verify import ArchiveGap, abandoned_in, arrival_time, format_time, replay, walk
from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.commit_time import SECOND, application_commit_time
from kingbus_node.binlog.constants import FIRST_POSITION, GTID_EVENTS, ChecksumAlgorithm, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import gtid_text
from kingbus_node.binlog.executed import ExecutedSet, parse_single_gtid
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import Events, event_of
from kingbus_node.binlog.transactions import TransactionTracker
from kingbus_node.source.imports import Import, imports_in
from kingbus_node.store.entry import OFFSET_MASK, Entry, Flag, Json, Kind, Meta, decode
from kingbus_node.store.errors import RestoreError
from kingbus_node.store.metadata import Metadata, StoredSource
from kingbus_node.store.state import LogState
from kingbus_node.util.crc import crc32
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import shell_words, suggest

_MAX_SKEW: Final = 60_000_000
"""Microseconds by which the source's clock may be ahead of the cluster's. Beyond that, neither is trusted."""
_MAX_TRANSIT: Final = 300_000
"""Microseconds that a commit may take to arrive, sampling included, before that counts as lag."""
_MAX_DELAY: Final = 3 * SECOND
"""How long after the start of its second a transaction without a commit time may arrive, and still count as prompt."""
_MAX_REORDERING: Final = 2 * SECOND
"""How far apart in time one server's transactions may be if a parallel replica commits them in another order."""
_NEVER: Final = 1 << 62
_MAX_UNREADABLE: Final = 8  # consecutive objects to skip; more suggest a missing encryption key
_MAX_COLD_RETRIES: Final = 16  # resumptions before a cold object; if all older ones are cold, each would be tried


class _EarlierError(Exception):
    """The target is, or may be, before the entries that were searched."""


class _LaterError(Exception):
    """The target is, or may be, after the entries that were searched."""


@dataclass(frozen=True, slots=True)
class RestoreTarget:
    """The target of a point-in-time recovery. By default, it is the end of the archive."""

    timestamp: int | None = None  # stop after everything committed by this time, in Unix microseconds
    gtid: str = ""  # stop after this transaction
    before: bool = False  # stop before it instead
    position: FilePosition | None = None  # stop here, between two transactions


class StopPosition(NamedTuple):
    """Where the restored log ends. `entry_index` is the first entry not served whole; `rest` is its served part."""

    entry_index: int
    rest: Entry | None


class _Break(NamedTuple):
    """A reset of the log or a forced source switch. The new source's older commits follow it."""

    entry_index: int
    time: int  # Unix microseconds


class _Transaction(NamedTuple):
    """A transaction in the archive."""

    entry: Entry  # the entry in which it starts
    row: int  # the number of its first event in that entry
    following: int  # the `row` of the next transaction in the same entry; 0 if there is none
    last: int  # the index of the entry in which it ends
    checksum: bool
    gtid: str  # '' if it has none
    time: int  # its commit time, in Unix microseconds; the latest possible one if the binlog has none
    uncertainty: str  # why that time is uncertain
    logged: int  # the later of `time` and the source's own commit time
    began: int | None  # if the binlog has no commit time: the second in which its last statement began
    relayed_since: int | None  # if the source got it from another server: its earliest possible commit time
    source: StoredSource  # from which it came
    start: FilePosition
    end: FilePosition
    arrived: int  # by when the cluster had it, in Unix microseconds; 0 if that is unknown

    @property
    def order(self) -> tuple[int, int]:
        return self.entry.index, self.row

    @property
    def name(self) -> str:
        return self.gtid or f"the transaction at {self.start}"

    @property
    def until_option(self) -> str:
        """The command-line option that stops after it."""
        return f"--until-gtid {shell_words(self.gtid)}" if self.gtid else f"--until-position {shell_words(self.end)}"

    @property
    def before_option(self) -> str:
        """The command-line option that stops before it."""
        return f"--before-gtid {shell_words(self.gtid)}" if self.gtid else f"--until-position {shell_words(self.start)}"

    @property
    def search_advice(self) -> Message:
        """The words that follow "find the transaction" in an error."""
        option = "--before-gtid" if self.gtid else "--until-position"
        return Message("with ", suggest("binlogs search"), f" and use {option}")

    def may_be_relayed_commit_by(self, timestamp: int) -> bool:
        """Return whether another server may have committed it by `timestamp`, whenever it arrived."""
        if self.relayed_since is None:  # the source itself has committed it
            return False
        if self.relayed_since == self.time:  # the binlog has its exact commit time
            return self.time <= timestamp
        # The binlog has only the time at which its last statement began. If it arrived long after `timestamp`, the
        # replica may have lagged, and the commit may have been in time.
        return self.relayed_since < timestamp < self.time - _MAX_TRANSIT


class _AroundTime(NamedTuple):
    """The transactions that a scan of the log has found around a target time.

    :ivar previous: the last commit or break up to that time
    :ivar following: the first transaction that was committed later; None if the searched entries end before one
    :ivar first_break: the first break between the two
    :ivar gap: the first gap between the two
    """

    previous: _Transaction | _Break | None
    following: _Transaction | None
    first_break: _Break | None
    gap: ArchiveGap | None


class TargetResolver:
    """Finds a restore target in the archive. Not thread-safe. Raises BucketError, ObjectError and RestoreError."""

    def __init__(self, catalog: ArchiveCatalog, flavor: Flavor, last: int, history: int = 0) -> None:
        """`last` is the archive's last log index; `history` the binlog file id of the last log reset, or 0 if none."""
        self._history = history
        self._untimed = (0, 0, 0)  # a range of entries without arrival times, and the next recorded time
        self._catalog = catalog
        self._flavor = flavor
        self._archive_end = last
        self._first = 1  # the first and the last entry being searched: narrowed to avoid cold objects
        self._last = last
        self._earliest = _NEVER  # the earliest arrival time seen among them, Unix microseconds
        self._cold: list[ColdObjectError] = []  # cold objects that the target is in or before, newest first
        self.ends_relayed = False
        """The archive has no commit after the target time, and the source got its last one from another server."""

    def find(self, target: RestoreTarget, until: int | None = None) -> StopPosition | None:
        """Return the stop position for a target; None for the end of the archive. If cold objects hide the target, the
        search is repeated without the objects after that of entry `until`.
        """
        if target.timestamp is None and not target.gtid and target.position is None:
            return None
        try:
            return self._search(target, 1, self._archive_end)
        except _EarlierError, _LaterError:
            # Only a search that has met an object in cold storage raises these.
            cold = self._cold[0]
        # `until` is the caller's estimate of an entry after the target, for its second attempt.
        if until is not None and (last := self._catalog.readable(until)) is not None:
            self._cold = []
            with suppress(_EarlierError, _LaterError):
                return self._search(target, 1, last.last)
        advice = Message(
            "Thaw any other cold objects between the backup and the target too: ",
            suggest("archive verify --list-cold"),
            " lists them",
        )
        raise RestoreError("cannot find the restore target", cause=cold, advice=advice) from cold

    def scan_start(self, timestamp: int) -> int:
        """Return an entry before which every transaction was committed by `timestamp`. Raises BucketError.

        If no later one can be proven, that is the archive's oldest entry.
        """
        first: int | None = 1
        while first is not None:
            self._first = first
            self._last = self._archive_end
            self._earliest = _NEVER
            try:
                near = self._lower_bound(timestamp)
            except ColdObjectError as cold:  # old objects are often cold, and the time is probably later
                first = self._catalog.first_from(max(first, cold.first) + 1)
                continue
            except ObjectError:
                # Too many objects in a row are unreadable, so scan from the archive's beginning.
                break
            # After cold objects were skipped, the result counts only if an entry that follows them had arrived by then.
            if near is not None and (first == 1 or self._earliest <= timestamp):
                return _first_start(near)
            break
        return self._catalog.first_from(1) or 1

    def _search(self, target: RestoreTarget, first: int, last: int) -> StopPosition | None:
        """Find the target in entries `first` to `last`. At an object in cold storage, search after it, then before.

        Raises _EarlierError or _LaterError if the target may be outside the entries that could be read.
        """
        self._first = first
        self._last = last
        self._earliest = _NEVER
        self._untimed = (0, 0, 0)
        try:
            if target.timestamp is not None:
                return self._find_time(target.timestamp)
            if target.position is not None:
                return self._find_position(target.position)
            return self._find_gtid(target.gtid, before=target.before)
        except ColdObjectError as error:
            # The cold object is outside the searched entries, so narrowing them cannot avoid it.
            if not first <= error.first <= last:
                raise
            cold = error
        following = self._catalog.first_from(cold.first + 1)
        if following is not None and following <= last:
            with suppress(_EarlierError):
                return self._search(target, following, last)
        self._cold.append(cold)
        # Give up after too many cold objects, or if no object precedes this one among the searched entries.
        if len(self._cold) > _MAX_COLD_RETRIES or self._catalog.first_from(first) == cold.first:
            raise _EarlierError
        try:
            return self._search(target, first, cold.first - 1)
        except _LaterError:
            if cold in self._cold[-1:]:  # everything before it was read, so the target is in it or just after
                self._cold = [cold]
            raise

    def _find_time(self, timestamp: int) -> StopPosition | None:
        """Return the position after all commits up to `timestamp`; None if the archive has no later commit."""
        near = self._lower_bound(timestamp)
        # `_first` is above 1 only if the search has skipped a cold object. Then the target may be in or before that.
        if self._first > 1 and self._earliest > timestamp:
            raise _EarlierError  # commit times alone prove nothing: a new source may begin with old transactions
        # No object is known to begin before that time, so the scan starts with the first one.
        if near is None:
            begin = self._catalog.first_from(self._first) or 1
        else:
            begin = max(self._first, _first_start(near))
        previous, following, first_break, gap = self._scan_to_time(begin, timestamp)
        last = previous if isinstance(previous, _Transaction) else None
        # The search has ended before a cold object, and the next commit may be in that or after it.
        if following is None and self._last < self._archive_end:
            raise _LaterError
        if gap is not None:
            raise _gap_at_time(gap, last)
        # The archive has no later commit, so all of it is restored. Or it stops before a break that comes first.
        if following is None or first_break is not None:
            self._refuse_clock_step(last, timestamp)
            self.ends_relayed = last is not None and last.relayed_since is not None
            return None if first_break is None else StopPosition(first_break.entry_index, None)
        if following.uncertainty:
            raise RestoreError(
                f"cannot tell whether {following.name} was committed by that time",
                cause=following.uncertainty,
                advice=Message("If the time and time zone are right, find the transaction ", following.search_advice),
            )
        if near is None and previous is None:  # the searched entries have no commit up to that time
            if self._first > 1:
                raise _EarlierError
            self._refuse_late_commits(following, timestamp)
            raise RestoreError(
                f"the archive begins after that time, with {following.name} at {format_time(following.time // 1000)}"
            )
        self._refuse_late_commits(following, timestamp)
        self._refuse_late_arrivals(following, timestamp)
        self._refuse_clock_step(last, timestamp)
        return self._stop_before(following.entry, following.row, following.checksum)

    def _scan_to_time(self, begin: int, timestamp: int) -> _AroundTime:
        """Read the transactions from entry `begin` up to the first that was committed after `timestamp`."""
        previous: _Transaction | _Break | None = None
        first_break: _Break | None = None
        gap: ArchiveGap | None = None
        for found in self._scan(begin):
            if isinstance(found, ArchiveGap):
                gap = gap or found
            elif found.time <= timestamp:  # so any gap or break that came before it does not matter
                previous = found
                first_break = None
                gap = None
            elif isinstance(found, _Break):
                first_break = first_break or found
            else:
                return _AroundTime(previous, found, first_break, gap)
        return _AroundTime(previous, None, first_break, gap)

    def _refuse_clock_step(self, last: _Transaction | None, timestamp: int) -> None:
        """Raise RestoreError if `last` seems to precede `timestamp` only because the source's clock was set back.

        A commit that arrived after that time may also just have lagged. Then the commits that arrived around that time
        are older than it, whereas after a step of the clock they are newer.
        """
        # There is no commit up to that time, or the cluster had it by then, or its arrival time is unknown.
        if last is None or last.arrived <= timestamp:
            return
        # A corrupt or cold object ends this check, and does not prevent the restore.
        with suppress(ObjectError, ColdObjectError):
            near = self._last_arrived_by(timestamp)
            objects = filter(None, (near, self._object_at(self._first if near is None else near.last + 1)))
            around = chain.from_iterable(map(self._transactions_of, objects))
            newest: _Transaction | None = None  # the one with the latest commit time so far, of the same source
            for txn in chain(takewhile(lambda txn: txn.order < last.order, around), [last]):
                if txn.relayed_since is not None:  # its time may be by another clock
                    continue
                if newest is None or newest.source != txn.source or txn.time > newest.time:
                    newest = txn
                elif _steps_back_over(timestamp, newest, txn):
                    raise RestoreError(
                        "that time is ambiguous, because the source's clock was set back",
                        cause=f"{newest.name} has the commit time {format_time(newest.time // 1000)}, and the later "
                        f"{txn.gtid or txn.start} has {format_time(txn.time // 1000)}",
                        advice=Message("Find the transaction ", txn.search_advice),
                    )

    def _last_arrived_by(self, time: int) -> ObjectMetadata | None:
        """Return the last object all of whose entries had reached the cluster by a time in Unix microseconds."""
        return self._last_where(
            lambda obj: 0 < max((at for _, at in obj.times), default=0) * 1000 <= time, self._first, self._last
        )

    def _refuse_late_commits(self, stop: _Transaction, timestamp: int) -> None:
        """Raise RestoreError if stopping before `stop` may lose a commit up to `timestamp` that came late."""
        # A corrupt or cold object ends this check, and does not prevent the restore.
        with suppress(ObjectError, ColdObjectError):
            for txn in self._earliest_relayed(stop, timestamp):
                if not txn.may_be_relayed_commit_by(timestamp):
                    continue
                # Either its commit is certain to be in time, or else the binlog lacks the time that would tell.
                if txn.time <= timestamp:
                    raise RestoreError(
                        f"no position matches that time: {txn.name} was committed by then, but the source, a replica, "
                        f"logged it after the later {stop.gtid or stop.start}. Use {txn.until_option} to have both, or "
                        f"{stop.before_option} to have neither"
                    )
                raise RestoreError(
                    f"cannot tell whether {txn.name} was committed by that time",
                    cause=f"it began at {format_time((txn.relayed_since or 0) // 1000)}, arrived through a replica at "
                    f"{format_time(txn.time // 1000)}, and its binlog has no commit times",
                    advice=Message("Find the transaction ", txn.search_advice),
                )

    def _refuse_late_arrivals(self, stop: _Transaction, timestamp: int) -> None:
        """Raise RestoreError if `stop` or a later transaction may have been committed by `timestamp`, and arrived late.

        That is for binlogs without commit times. Whatever has held a transaction up, such as an outage, a backlog or a
        change of leader, it has begun well before it arrived. So has a long statement, which cannot be told from that.
        """
        doubtful = None
        with suppress(ObjectError, ColdObjectError):
            for txn in self._scan(stop.entry.index):
                if not isinstance(txn, _Transaction) or txn.began is None:
                    break
                if txn.order < stop.order or txn.began > txn.time + _MAX_SKEW:  # a client has dated that one ahead
                    continue
                is_prompt = txn.time - txn.began <= _MAX_DELAY
                # A binlog is in the order of the commits, so all the following ones are after that time too.
                if txn.began >= timestamp or (is_prompt and txn.began + SECOND > timestamp):
                    return
                is_overdue = txn.time > timestamp + _MAX_TRANSIT
                # One that arrived just after that time is no error, but may be the head of a backlog.
                doubtful = txn if is_overdue or not is_prompt else None
                if is_overdue:
                    break
        if doubtful is not None:
            raise RestoreError(
                f"cannot tell whether {doubtful.name} was committed by that time",
                cause=f"it began at {format_time((doubtful.began or 0) // 1000)}, reached the cluster at "
                f"{format_time(doubtful.time // 1000)}, and its binlog has no commit times",
                advice=Message("Find the transaction ", doubtful.search_advice),
            )

    def _earliest_relayed(self, stop: _Transaction, timestamp: int) -> Iterator[_Transaction]:
        """Yield transactions from `stop` on, among them the earliest of each server that the source replicates from."""
        obj = self._object_at(stop.last)
        # Without the source's server_id, relayed transactions cannot be told from its own.
        if obj is None or not stop.source.server_id:
            return
        start = LogState.from_json(obj.snapshot)
        end = self._end_of_history(obj)
        if stop.gtid and not any(_next_gtids(start.executed, end, stop.source)):
            return  # only the source itself writes from here on
        # Read on until the transactions are clearly later than the target.
        while obj is not None:
            is_past = False
            for txn in self._transactions_of(obj):
                if txn.order >= stop.order:
                    yield txn
                    is_past = (txn.relayed_since or txn.time) > timestamp + _MAX_REORDERING
            obj = self._object_at(obj.last + 1)
            if is_past:
                break
        if obj is None:
            return
        # A server that lags may send an older transaction much later, so look up the next one of each.
        for gtid in _next_gtids(LogState.from_json(obj.snapshot).executed, end, stop.source):
            _, holds = parse_single_gtid(self._flavor, gtid)
            if holder := self._last_where(partial(_lacks, holds), obj.first, self._last):
                yield from self._transactions_of(holder)

    def _end_of_history(self, obj: ObjectMetadata) -> ExecutedSet | None:
        """Return the GTIDs at the end of the search range, or in the last snapshot before the next log reset."""
        history = _metadata_of(obj).reset_file
        last = self._last_where(lambda other: _metadata_of(other).reset_file == history, obj.first, self._last)
        found = self._catalog.entries((last or obj).first)
        state = None if found is None else replay(*found)[0]
        # The last object is gone or invalid, or the reset is within it. So take the state before it.
        if state is None or state.metadata.reset_file != history:
            state = LogState.from_json((last or obj).snapshot)
        return state.executed

    def _transactions_of(self, obj: ObjectMetadata) -> Iterator[_Transaction]:
        """Yield the transactions that end in an object."""
        for txn in self._scan(max(self._first, _first_start(obj)), obj.last):
            if isinstance(txn, _Transaction) and txn.last >= obj.first:
                yield txn

    def _lower_bound(self, timestamp: int) -> ObjectMetadata | None:
        """Return the object at which the scan for `timestamp` starts: the last before which everything was committed by
        then. Arrival times give only a lower bound, because the cluster may have lagged. From there, commit times
        ascend only until the next source, which may start with old transactions of its own.
        """
        # MySQL's commit times are by the source's clock, which may be ahead. For MariaDB, the arrival times stand in
        # for commit times, so they ascend even across a change of source.
        latest = timestamp - _MAX_SKEW if self._flavor is Flavor.MYSQL else timestamp
        changes = _NEVER  # the first entry of the object in which the source changes

        def begins_before(obj: ObjectMetadata) -> bool:
            starts = (txn for txn in self._scan(obj.first) if isinstance(txn, _Transaction))
            return next((txn.logged <= timestamp and txn.last < changes for txn in starts), False)

        found = self._last_arrived_by(latest)
        if found is not None and not begins_before(found):  # the cluster's clock may have been wrong
            found = None
        if self._flavor is Flavor.MYSQL:
            changes = self._next_source(found or self._object_at(self._first))
        if found is None:
            # Arrival times give no bound, so all entries are bisected.
            low = self._first
            step = self._last
        else:
            low = found.last + 1
            step = low - found.first
        # Go forward in steps that double, and then bisect the last step.
        while (obj := self._object_at(low + step)) is not None and begins_before(obj):
            found = obj
            low = obj.last + 1
            step = 2 * step
        return self._last_where(begins_before, low, min(low + step, self._last)) or found

    def _next_source(self, obj: ObjectMetadata | None) -> int:
        """Return the first entry of the earliest object, from `obj` on, in which the source may change."""
        if obj is None:
            return _NEVER
        source = _source_of(obj)
        return (self._last_where(lambda other: _source_of(other) == source, obj.first, self._last) or obj).first

    def _find_gtid(self, text: str, *, before: bool) -> StopPosition:
        """Return the position after the transaction with this GTID, or the one `before` it."""
        txn = self._transaction_with(text)
        if before:
            return self._stop_before(txn.entry, txn.row, txn.checksum)
        if txn.following:
            # Another transaction begins in the same log entry, so only a part of that entry is served.
            return self._stop_before(txn.entry, txn.following, txn.checksum)
        return StopPosition(txn.last + 1, None)

    def _transaction_with(self, text: str) -> _Transaction:
        """Return the transaction with a GTID, or refuse the GTID unless the archive has it exactly once."""
        try:
            wanted, holds = parse_single_gtid(self._flavor, text)
        except BinlogError as error:
            raise RestoreError(str(error)) from error
        candidates = {obj.first: obj for obj in self._candidates(partial(_lacks, holds)) if obj is not None}
        # Even the first searched object begins with that GTID executed. Cold objects may have been skipped before it.
        if not candidates:
            if self._first > 1:
                raise _EarlierError
            raise RestoreError(f"{wanted} was executed before the archive begins")
        found, gap = self._scan_for_gtid(wanted, candidates.values())
        if not found:
            raise self._missing_gtid(wanted, candidates.values(), gap)
        # A GTID can recur after a reset of the log.
        if len(found) > 1:
            times = " and at ".join(format_time(0 if txn.uncertainty else txn.time // 1000) for txn in found)
            raise RestoreError(f"{wanted} was used more than once, at {times}", advice="use --until instead")
        return found[0]

    def _scan_for_gtid(
        self, wanted: str, objects: Iterable[ObjectMetadata]
    ) -> tuple[list[_Transaction], ArchiveGap | None]:
        """Return the transactions with a GTID that end in these objects, and the last gap that the scan has met."""
        matches = []
        gap = None
        for obj in objects:
            for found in self._scan(max(self._first, _first_start(obj))):
                if isinstance(found, ArchiveGap):
                    gap = found
                elif isinstance(found, _Break):
                    if found.entry_index > obj.last:
                        break
                elif found.last > obj.last:
                    break
                elif found.gtid == wanted:
                    matches.append(found)
        return matches, gap

    def _missing_gtid(self, wanted: str, scanned: Iterable[ObjectMetadata], gap: ArchiveGap | None) -> Exception:
        """Return the error for a GTID that the `scanned` objects lack. It may be outside the searched entries."""
        # It may belong to an earlier history, or begin before the first searched entry.
        if self._first > 1 and (self._history or min(map(_first_start, scanned)) < self._first):
            return _EarlierError()
        if self._last < self._archive_end:  # the search has ended before a cold object
            return _LaterError()
        summary = f"there is no transaction {wanted} in the archive"
        verify = suggest("archive verify")
        if gap is not None:
            return RestoreError(summary, cause=gap.reason, advice=Message(verify, " lists the gaps"))
        return RestoreError(
            summary, advice=Message("if it is recent, retry after archive.interval. ", verify, " lists the GTIDs")
        )

    def _find_position(self, position: FilePosition) -> StopPosition:
        """Return the stop at a binlog position, or refuse a position that is not between two transactions."""
        obj = self._last_where(partial(starts_before, position), self._first, self._last)
        if obj is None and self._first > 1:
            # The position may be in or before the cold object that the search has skipped.
            raise _EarlierError
        found = None if obj is None else self._catalog.entries(obj.first)
        entry = None if found is None else entry_in(*found, position)
        # The last searched object does not have the position, and the search has ended before a cold one.
        if entry is None and obj is not None and obj.last >= self._last and self._last < self._archive_end:
            raise _LaterError
        # The position is at the end of an entry, so all of that entry is served.
        if entry is not None and entry.end_pos == position.offset:
            return StopPosition(entry.index + 1, None)
        # The archive lacks the position, or it is within a transaction or an event.
        if entry is None or (row := boundary_row(entry, position.offset)) is None:
            advice = Message(
                "Use a position that ",
                suggest("binlogs search"),
                " prints. If it is recent, retry after archive.interval",
            )
            raise RestoreError(f"no transaction in the archive starts or ends at {position}", advice=advice)
        if position.offset == FIRST_POSITION:  # keep the file's header: the log may have no earlier file
            # The header, a FORMAT_DESCRIPTION event, is all that the entry has.
            if entry.event_count == 1:
                return StopPosition(entry.index + 1, None)
            row = 1
        packet = int(Events.gather(entry.payload, entry.packets).packet[row])
        event = event_of(memoryview(entry.payload), int(entry.packets[packet]))
        return self._stop_before(entry, row, has_valid_crc(bytes(event)))

    def _candidates(self, lacks: Callable[[ObjectMetadata], bool]) -> Iterator[ObjectMetadata | None]:
        """Yield the objects that may hold a GTID, which can recur after a log reset: each object with a reset, and
        between resets the last object whose initial state `lacks` the GTID.
        """
        history = self._history
        high = self._last

        def is_older(obj: ObjectMetadata) -> bool:
            return _metadata_of(obj).reset_file < history

        while history and (begins := self._last_where(is_older, self._first, high)) is not None:
            yield begins
            yield self._last_where(lacks, begins.last + 1, high)
            history = _metadata_of(begins).reset_file
            high = begins.last
        yield self._last_where(lacks, self._first, high)

    def _last_where(self, fits: Callable[[ObjectMetadata], bool], low: int, high: int) -> ObjectMetadata | None:
        """Bisect the entries `low` to `high` for the last object that fits. All objects before it must fit too."""
        found = None
        while low <= high:
            middle = self._catalog.midpoint(low, high)
            obj = self._object_at(middle)
            if obj is not None and obj.first <= high and fits(obj):
                found = obj
                low = obj.last + 1
            else:
                high = (middle if obj is None else min(middle, obj.first)) - 1
        return found

    def _object_at(self, index: int | None) -> ObjectMetadata | None:
        """Return the object that holds entry `index`, or the next readable one; None after the searched entries.

        Missing objects and a few corrupt ones are passed over. A cold one raises ColdObjectError.
        """
        unreadable = 0
        while index is not None and index <= self._last:
            try:
                if (obj := self._catalog.lookup(index)) is not None:
                    self._earliest = min([self._earliest, *(at * 1000 for _, at in obj.times if at)])
                    return obj
            except ObjectError:
                unreadable += 1
                if unreadable > _MAX_UNREADABLE:
                    raise
            index = self._catalog.first_from(index + 1)
        return None

    def _scan(self, index: int, end: int = _NEVER) -> Iterator[_Transaction | _Break | ArchiveGap]:
        """Yield the complete transactions that start at or after entry `index`, and the breaks and gaps between them.
        Stop after the object that holds entry `end`.
        """
        opened: Entry | None = None  # the entry in which the current transaction starts
        for found in walk(self._catalog, index):
            if isinstance(found, ArchiveGap):
                opened = None
                yield found
                continue
            obj, data = found
            state = LogState.from_json(obj.snapshot)
            at = 0
            metadata = state.metadata
            file = "" if state.file is None else state.file.name
            for _ in range(obj.first, obj.last + 1):
                entry, header = decode(data, at)
                at += header.size
                if entry.meta.file is not None:
                    file = entry.meta.file.name
                if entry.kind is Kind.STATE:
                    metadata |= entry.meta.json or {}
                if entry.index < index:
                    continue
                if entry.kind is Kind.STATE:
                    yield from self._source_switch_in(obj, entry)
                elif entry.kind is Kind.DATA:
                    if entry.flags & Flag.FIRST:
                        opened = entry
                    if entry.flags & Flag.LAST and opened is not None:
                        yield from self._transactions_in(opened, obj, entry, metadata.source, file)
            if obj.last >= min(end, self._last):
                return

    def _source_switch_in(self, obj: ObjectMetadata, entry: Entry) -> Iterator[_Break | ArchiveGap]:
        """Yield a gap if a metadata entry skips transactions, or a break if it resets the log or forces a switch."""
        changes = Metadata(entry.meta.json)
        # With a reset, the skipped transactions are no gap: the new history only begins after them.
        if changes.accepted_purged and not changes.reset_file:
            yield ArchiveGap("a source switch skipped transactions that the new source had purged")
        elif changes.reset_file or abandoned_in(changes):
            time, _ = self._commit_time(obj, entry, 0)
            yield _Break(entry.index, time)

    def _transactions_in(
        self, entry: Entry, obj: ObjectMetadata, last: Entry, source: StoredSource, file: str
    ) -> Iterator[_Transaction]:
        """Yield the transactions that start in `entry` and end in `last`, which is in the object `obj`."""
        events = Events.gather(entry.payload, entry.packets)
        starts = event_starts(entry, events).tolist()
        arrived = 1000 * arrival_time(obj, last.index)
        for row, following in pairwise([*np.flatnonzero(np.isin(events.type, GTID_EVENTS)).tolist(), 0]):
            event = event_of(memoryview(entry.payload), int(entry.packets[int(events.packet[row])]))
            checksum = crc32(event[:-4]) == int.from_bytes(event[-4:], "little")  # the file's header may be unavailable
            commit = application_commit_time(event, checksum)
            # Without the original commit time, take that of the source, which is 0 on MariaDB and MySQL 5.7.
            time, uncertainty = self._commit_time(obj, last, commit.time if commit.is_exact else commit.logged)
            is_relayed = bool(source.server_id) and int(events.server_id[row]) != source.server_id
            yield _Transaction(
                entry=entry,
                row=row,
                following=following,
                last=last.index,
                checksum=checksum,
                gtid=gtid_text(event, checksum) or "",
                time=time,
                uncertainty=uncertainty,
                logged=max(time, commit.logged),
                began=None if commit.is_exact or commit.logged else commit.time,
                relayed_since=commit.time if is_relayed else None,
                source=source,
                start=FilePosition(file, starts[row]),
                end=FilePosition(file, starts[following] if following else last.end_pos),
                arrived=arrived,
            )

    def _commit_time(self, obj: ObjectMetadata, entry: Entry, logged: int) -> tuple[int, str]:
        """Return a transaction's commit time, and why it is uncertain ("" if it is not). `logged` is MySQL's commit
        timestamp. MariaDB and 5.7 log none, so the time of arrival at the cluster is used, or the next recorded one.
        """
        arrived = next((at * 1000 for index, at in obj.times if index >= entry.index), 0)
        if 0 < arrived < logged - _MAX_SKEW:
            return logged, "the clocks of source and cluster were more than a minute apart"
        if logged:
            return logged, ""
        if arrived:
            return arrived, ""
        latest = self._next_recorded_time(obj, entry.index)
        return latest, "no time was recorded for it, as archiving was not set up yet or a node was restarting"

    def _next_recorded_time(self, obj: ObjectMetadata, index: int) -> int:
        """Return the first arrival time that was recorded from an entry of `obj` on; `_NEVER` if there is none."""
        first, last, time = self._untimed
        if first <= index <= last:  # the previous call has found the answer for this entry too
            return time
        following: ObjectMetadata | None = obj
        found = None
        while following is not None and found is None:
            found = next(((timed, at * 1000) for timed, at in following.times if at and timed >= index), None)
            following = self._object_at(following.last + 1)
        last, time = found or (self._last, _NEVER)
        self._untimed = (index, last, time)
        return time

    def _stop_before(self, entry: Entry, row: int, has_checksum: bool) -> StopPosition:
        """Return the stop position before event `row` of an entry in which a transaction starts."""
        if not row:
            # The transaction begins the entry, so none of the entry is served.
            return StopPosition(entry.index, None)
        events = Events.gather(entry.payload, entry.packets)
        packet = int(events.packet[row])
        end = int(entry.packets[packet]) & OFFSET_MASK
        payload = bytes(memoryview(entry.payload)[:end])
        packets = entry.packets[:packet]
        kept = Events.gather(payload, packets)
        checksum = ChecksumAlgorithm.CRC32 if has_checksum else ChecksumAlgorithm.NONE
        found = TransactionTracker(self._flavor, checksum).feed(payload, kept)
        rest = replace(
            entry,
            flags=entry.flags & ~Flag.FILE_END | Flag.LAST,
            timestamp=int(kept.timestamp[-1]),
            end_pos=entry.start_pos + int(kept.size.sum()),
            meta=Meta(found.delta(0, len(found)) if len(found) else b"", entry.meta.file),
            packets=packets,
            payload=payload,
            event_count=row,
            transaction_count=len(found),
        )
        return StopPosition(entry.index, rest)


def imports_at(target: RestoreTarget, state: LogState, end: LogState) -> dict[str, Json]:
    """Return the metadata that makes a restore's log demand the GTIDs that the source may have imported by `target`.

    `state` is the log's at the stop position, and `end` at the end of the archive. `state` alone would not do: an
    import is recorded up to a poll later, and on an idle source the stop position can be long after the target time.
    """
    # Only MySQL has imports: GTIDs that the source gained through gtid_purged, without a binlog.
    if not isinstance(executed := state.executed, GtidSet):
        return {}

    def is_after_target(change: Import) -> bool:
        """Return whether an import began only after the target. None does if the target is the archive's end.

        `since` is the last moment at which the source was seen without the import, with the log's GTIDs at that moment.
        """
        if target.timestamp is not None:
            return target.timestamp <= change.since.at * 1000
        if target.before:
            return parse_single_gtid(Flavor.MYSQL, target.gtid)[1](change.since.executed)
        return bool(target.gtid or target.position) and change.since.executed >= executed

    unlogged = state.unlogged
    known = imports_in(state.metadata)
    latest = GtidSet()
    for change in [*known, *(change for change in imports_in(end.metadata) if change not in known)]:
        # The import belongs to another history than the target: a reset of the log lies between them.
        if change.history != state.metadata.reset_file:
            continue
        if not is_after_target(change):
            # The change counts. With a new source, it can also have taken unlogged GTIDs away.
            unlogged = unlogged - (change.before - change.after)
            latest = change.after
        elif change in known:
            # The log has recorded it before the stop position, but it happened after the target, so it is taken back.
            unlogged -= change.after - change.before
    return Metadata.unlogged.to(str((unlogged | latest) - executed))


def _gap_at_time(gap: ArchiveGap, last: _Transaction | None) -> RestoreError:
    """Return the error for a target time in a gap of the archive. `last` is the last transaction before the gap."""
    hint = ""
    if last is not None:
        hint = f"{last.until_option} stops earlier, at {format_time(last.time // 1000)}. "
    advice = Message(hint, suggest("archive verify"), " lists the gaps")
    return RestoreError("the archive has a gap around that time", cause=gap.reason, advice=advice)


def _steps_back_over(timestamp: int, earlier: _Transaction, later: _Transaction) -> bool:
    """Return whether the source's clock was set back between two transactions, in a way that makes a time ambiguous."""
    # The later one follows the time anyway, or is so little out of order that a parallel replica explains it.
    if later.time > min(timestamp, earlier.time - _MAX_REORDERING):
        return False
    # The later one seems to precede the time. But the earlier one follows it, or it lies between their arrivals.
    return earlier.time > timestamp or earlier.arrived <= timestamp < later.arrived


def _source_of(obj: ObjectMetadata) -> int:
    """Identify the source at the start of an object, by the first binlog file that was read from it."""
    return _metadata_of(obj).source.since_file or 1


def _metadata_of(obj: ObjectMetadata) -> Metadata:
    return LogState.from_json(obj.snapshot).metadata


def _lacks(holds: Callable[[ExecutedSet], bool], obj: ObjectMetadata) -> bool:
    """Return whether the GTID that `holds` tests for was not executed before an object."""
    executed = LogState.from_json(obj.snapshot).executed
    return executed is None or not holds(executed)


def _next_gtids(before: ExecutedSet | None, after: ExecutedSet | None, source: StoredSource) -> Iterator[str]:
    """Yield, for each server but `source` that wrote between two states, the lowest GTID that it can have used."""
    if after is not None:
        own = (source.server_uuid, str(source.server_id))
        yield from (gtid for writer, gtid in after.first_beyond(before) if writer not in own)


def _first_start(obj: ObjectMetadata) -> int:
    """Return the entry in which the first transaction that ends in this object starts."""
    return LogState.from_json(obj.snapshot).open_index or obj.first
