"""Where in an archive a moment or a transaction is: the first transaction behind the end that somebody wants.

Only what the bucket holds is asked, from parcel to parcel, and not what the newest one says of those before it: much of
that may have been purged since, or be gone. There may be millions, so they are bisected by the numbers of entries and
by what they say of themselves; whole ones are read near the end alone. Those that are missing or damaged matter only
where the end may be in them. The same holds for objects in cold storage: the search goes on to either side of one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Final, NamedTuple

import numpy as np

from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.checking import break_in, given_up_in, history_of, walk, when
from kingbus_node.archive.parcel import About, ParcelError
from kingbus_node.archive.parcels import Parcels
from kingbus_node.binlog.constants import GTID_EVENTS, ChecksumAlgorithm, EventType, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import Gtid, gtid_in
from kingbus_node.binlog.executed import one_gtid
from kingbus_node.binlog.scan import Events, event_of
from kingbus_node.binlog.transactions import TransactionTracker
from kingbus_node.store.entry import OFFSET_MASK, Entry, Flag, Kind, Meta, decode
from kingbus_node.store.errors import StoreError
from kingbus_node.store.state import FACT_ACCEPTED_PURGED, FACT_ANEW, FACT_SOURCE, LogState
from kingbus_node.util.crc import crc32

_WRONG: Final = 60_000_000
"""Microseconds by which the source's clock may be ahead of the cluster's. If it is more, neither is believed."""
_NEVER: Final = 1 << 62
_UNREADABLE: Final = 8
"""Parcels in a row that are passed over. More are rather sealed by a key that is not here."""
_COLD_DETOURS: Final = 16
"""How often the search goes on before a cold object. If all older objects are cold, it would try every one."""


class RestoreError(StoreError):
    """It can't be restored to there; the text says why."""


class _EarlierError(Exception):
    """The end is before the entries that were searched, or may be."""


class _LaterError(Exception):
    """The end is after the entries that were searched, or may be."""


@dataclass(frozen=True, slots=True)
class Until:
    """Where to end: behind all that was committed by a moment (Unix microseconds), or behind or before a transaction;
    with neither, behind all that there is.
    """

    moment: int | None = None
    gtid: str = ""
    before: bool = False


class End(NamedTuple):
    """Entry `place` is the first that is not served as a whole; `rest` is what is served of it."""

    place: int
    rest: Entry | None


class _Begun(NamedTuple):
    """A transaction that begins with event `row` of an entry, and ends in entry `last`. following: the row of the next
    one in the same entry, else 0. moment: when it was committed, Unix microseconds; doubt: why that is not sure.
    Without a GTID it is where the log begins anew, or a switch by force gives something up.
    """

    entry: Entry
    row: int
    following: int
    last: int
    checksum: bool
    gtid: str
    moment: int
    doubt: str


class Finder:
    """For one thread. BucketError, ParcelError and RestoreError from everything."""

    def __init__(self, parcels: Parcels, flavor: Flavor, last: int, history: int = 0) -> None:
        """`last`: the archive's last entry. `history`: see `history_of`, there."""
        self._history = history
        self._unnoted = (0, 0, 0)  # entries of which nobody has noted when they came, and the next moment that was
        self._parcels = parcels
        self._flavor = flavor
        self._archive_end = last
        self._first, self._last = 1, last  # the entries being searched: narrowed to avoid cold objects
        self._earliest = _NEVER  # the earliest arrival time seen among them, Unix microseconds
        self._passed: list[ColdObjectError] = []  # cold objects that the end is in or before, the newest first

    def find(self, until: Until) -> End | None:
        """None: it is where the archive ends."""
        if until.moment is None and not until.gtid:
            return None
        try:
            return self._search(until, 1, self._archive_end)
        except (_EarlierError, _LaterError):
            raise RestoreError(
                f"cannot find the end of the restore: {self._passed[0]}. Thaw any other cold objects between the "
                "backup and the end too: `kingbus archive verify` lists them"
            ) from None

    def _search(self, until: Until, first: int, last: int) -> End | None:
        """Find the end among the entries `first` to `last`; at a cold object, look after it and then before it."""
        self._first, self._last, self._earliest, self._unnoted = first, last, _NEVER, (0, 0, 0)
        try:
            if until.moment is not None:
                return self._of_moment(until.moment)
            return self._of_gtid(until.gtid, before=until.before)
        except ColdObjectError as error:
            if not first <= error.first <= last:
                raise
            cold = error
        following = self._parcels.first_behind(cold.first + 1)
        if following is not None and following <= last:
            with suppress(_EarlierError):
                return self._search(until, following, last)
        self._passed.append(cold)
        if len(self._passed) > _COLD_DETOURS or self._parcels.first_behind(first) == cold.first:
            raise _EarlierError
        try:
            return self._search(until, first, cold.first - 1)
        except _LaterError:
            if cold in self._passed[-1:]:  # everything before it was read, so the end is in it or just after
                self._passed = [cold]
            raise

    def _of_moment(self, moment: int) -> End | None:
        near = self._near(moment)
        if self._first > 1 and self._earliest > moment:
            raise _EarlierError  # commit times alone prove nothing: a new source may begin with old transactions
        last: _Begun | None = None
        anew: _Begun | None = None  # later than the moment; what the new source had committed before follows it
        hole = ""
        begin = self._parcels.first_behind(self._first) or 1 if near is None else max(self._first, _begins(near))
        for one in self._transactions(begin):
            if isinstance(one, str):
                hole = hole or one
            elif one.moment <= moment:
                last, anew, hole = one, None, ""
            elif not one.gtid:
                anew = anew or one
            elif hole or anew is not None:
                break
            elif one.doubt:
                raise RestoreError(
                    f"whether {one.gtid} was committed by then is not known: {one.doubt}. If time and zone are right, "
                    "look for the transaction with `kingbus binlogs events`, and say --before-gtid"
                )
            elif near is None and last is None:
                if self._first > 1:
                    raise _EarlierError
                raise RestoreError(f"the archive begins later, with {one.gtid} of {when(one.moment // 1000)}")
            else:
                return self._cut(one, one.row)
        else:
            if self._last < self._archive_end:
                raise _LaterError
        if hole:
            way = "" if last is None else f"--until-gtid {last.gtid} ends before that, at {when(last.moment // 1000)}. "
            raise RestoreError(
                f"what was committed by then is not known: {hole}. {way}`kingbus archive verify` tells what is missing"
            )
        return None if anew is None else End(anew.entry.index, None)

    def _near(self, moment: int) -> About | None:
        """The last parcel before which all was committed by then. When the cluster had it says how early that is at
        most: it may have been behind its source. From there on times rise only up to the next source, which may begin
        with old transactions of its own.
        """
        surely = moment - _WRONG * (self._flavor is Flavor.MYSQL)
        changes = _NEVER  # the source, in the parcel that begins with this entry

        def begins_before(about: About) -> bool:
            return next(
                (
                    one.moment <= moment and one.last < changes
                    for one in self._transactions(about.first)
                    if not isinstance(one, str) and one.gtid
                ),
                False,
            )

        found = self._last_where(
            lambda about: 0 < max((at for _, at in about.times), default=0) * 1000 <= surely, self._first, self._last
        )
        if found is not None and not begins_before(found):  # its clock may have been wrong
            found = None
        if self._flavor is Flavor.MYSQL:
            changes = self._next_source(found or self._from(self._first))
        low, step = (self._first, self._last) if found is None else (found.last + 1, found.last + 1 - found.first)
        while (about := self._from(low + step)) is not None and begins_before(about):
            found, low, step = about, about.last + 1, 2 * step
        return self._last_where(begins_before, low, min(low + step, self._last)) or found

    def _next_source(self, about: About | None) -> int:
        """The first entry of the parcel, from that one on, in which another source may begin."""
        if about is None:
            return _NEVER
        source = _source_of(about)
        return (self._last_where(lambda one: _source_of(one) == source, about.first, self._last) or about).first

    def _of_gtid(self, text: str, *, before: bool) -> End:
        try:
            wanted, holds = one_gtid(self._flavor, text)
        except BinlogError as error:
            raise RestoreError(str(error)) from error

        def lacks(about: About) -> bool:
            executed = LogState.from_json(about.snapshot).executed
            return executed is None or not holds(executed)

        places = {about.first: about for about in self._places(lacks) if about is not None}
        if not places and self._first > 1:
            raise _EarlierError
        if not places:
            raise RestoreError(f"{wanted} was executed before the archive begins")
        why, found = "if it is new, try again after archive.interval. `kingbus archive verify` tells which it has", []
        for about in places.values():
            for one in self._transactions(max(self._first, _begins(about))):
                if isinstance(one, str):
                    why = f"{one}. `kingbus archive verify` tells what is missing"
                elif one.last > about.last:
                    break
                elif one.gtid == wanted:
                    found.append(one)
        if not found and self._first > 1 and (self._history or min(map(_begins, places.values())) < self._first):
            raise _EarlierError
        if not found and self._last < self._archive_end:
            raise _LaterError
        if not found:
            raise RestoreError(f"there is no transaction {wanted} in the archive: {why}")
        if len(found) > 1:
            times = " and at ".join(when(0 if one.doubt else one.moment // 1000) for one in found)
            raise RestoreError(f"{wanted} was used more than once, at {times}: say --until")
        (one,) = found
        if before:
            return self._cut(one, one.row)
        return self._cut(one, one.following) if one.following else End(one.last + 1, None)

    def _places(self, lacks: Callable[[About], bool]) -> Iterator[About | None]:
        """Of each history the parcel in which it begins, and the last one before which a transaction is lacking."""
        history, high = self._history, self._last

        def is_older(about: About) -> bool:
            return history_of(LogState.from_json(about.snapshot)) < history

        while history and (begins := self._last_where(is_older, self._first, high)) is not None:
            yield begins
            yield self._last_where(lacks, begins.last + 1, high)
            history, high = history_of(LogState.from_json(begins.snapshot)), begins.last
        yield self._last_where(lacks, self._first, high)

    def _last_where(self, fits: Callable[[About], bool], low: int, high: int) -> About | None:
        """The last parcel with any of the entries `low` to `high` that fits; all before one that does are to fit."""
        found = None
        while low <= high:
            middle = (low + high) // 2
            about = self._from(middle)
            if about is not None and about.first <= high and fits(about):
                found, low = about, about.last + 1
            else:
                high = (middle if about is None else min(middle, about.first)) - 1
        return found

    def _from(self, index: int | None) -> About | None:
        """The parcel with that entry, or the next one that can be read."""
        unreadable = 0
        while index is not None and index <= self._last:
            try:
                if (about := self._parcels.about(index)) is not None:
                    self._earliest = min([self._earliest, *(at * 1000 for _, at in about.times if at)])
                    return about
            except ParcelError:
                unreadable += 1
                if unreadable > _UNREADABLE:
                    raise
            index = self._parcels.first_behind(index + 1)
        return None

    def _transactions(self, index: int) -> Iterator[_Begun | str]:
        """Those that begin in entry `index` or behind it, but for what never came to its end. Texts: see `walk`."""
        opened: Entry | None = None
        for found in walk(self._parcels, index):
            if isinstance(found, str):
                opened = None
                yield found
                continue
            about, data = found
            at = 0
            for _ in range(about.first, about.last + 1):
                entry, header = decode(data, at)
                at += header.size
                broken = break_in(entry.meta) if entry.index >= index else None
                if broken == FACT_ACCEPTED_PURGED:
                    yield "the cluster has accepted a source that had purged transactions"
                elif broken == FACT_ANEW or (entry.index >= index and given_up_in(entry.meta)):
                    yield _Begun(entry, 0, 0, entry.index, False, "", *self._moment_of(about, entry, 0))
                elif entry.kind is Kind.DATA and entry.index >= index:
                    opened = entry if entry.flags & Flag.FIRST else opened
                    if entry.flags & Flag.LAST and opened is not None:
                        yield from self._begun_in(opened, about, entry)
            if about.last >= self._last:
                return

    def _begun_in(self, entry: Entry, about: About, last: Entry) -> Iterator[_Begun]:
        """`last`: where they end, in the parcel `about`."""
        events = Events.gather(entry.payload, entry.packets)
        for row, following in pairwise([*np.flatnonzero(np.isin(events.type, GTID_EVENTS)).tolist(), 0]):
            event = event_of(memoryview(entry.payload), int(entry.packets[int(events.packet[row])]))
            checksum = crc32(event[:-4]) == int.from_bytes(event[-4:], "little")  # its file's head may be far, or gone
            said = 0 if event[4] == EventType.MARIADB_GTID else Gtid.parse(event, checksum).immediate_commit_timestamp
            gtid, moment = gtid_in(event, checksum) or "", self._moment_of(about, last, said)
            yield _Begun(entry, row, following, last.index, checksum, gtid, *moment)

    def _moment_of(self, about: About, entry: Entry, said: int) -> tuple[int, str]:
        """And the doubt. `said`: what a MySQL says of it. A MariaDB says when the statement began, or what its client
        wished: so it is when the cluster had it, and where nobody noted that, no later than the next that was noted.
        """
        came = next((at * 1000 for index, at in about.times if index >= entry.index), 0)
        if said:
            return said, "the clocks of source and cluster were more than a minute apart" * (0 < came < said - _WRONG)
        if came:
            return came, ""
        if not self._unnoted[0] <= entry.index <= self._unnoted[1]:
            following: About | None = about
            end = None
            while following is not None and end is None:
                end = next(((index, at * 1000) for index, at in following.times if at and index >= entry.index), None)
                following = self._from(following.last + 1)
            self._unnoted = (entry.index, *(end or (self._last, _NEVER)))
        return self._unnoted[2], "it came before there was an archive, or just around the restart of a node"

    def _cut(self, begun: _Begun, row: int) -> End:
        """Before that event of the entry in which a transaction begins."""
        entry = begun.entry
        if not row:
            return End(entry.index, None)
        events = Events.gather(entry.payload, entry.packets)
        packet = int(events.packet[row])
        end = int(entry.packets[packet]) & OFFSET_MASK
        payload, packets = bytes(memoryview(entry.payload)[:end]), entry.packets[:packet]
        kept = Events.gather(payload, packets)
        checksum = ChecksumAlgorithm.CRC32 if begun.checksum else ChecksumAlgorithm.NONE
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
        return End(entry.index, rest)


def _source_of(about: About) -> object:
    """The first file of the source that was read when a parcel began."""
    fact = LogState.from_json(about.snapshot).facts.get(FACT_SOURCE)
    return fact.get("since_file") if isinstance(fact, dict) else 1


def _begins(about: About) -> int:
    """The entry from which on the transactions begin that end in a parcel."""
    return LogState.from_json(about.snapshot).open_index or about.first
