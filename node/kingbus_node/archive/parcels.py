"""The parcels of a log's archive, found by the entries that they hold.

A log may have been archived under several names one after the other: a cluster that went on from the log of another one
stores what is its own under a name of its own, and reads what was before under the old one. Each such part of the
archive counts from its first entry up to that of the next part, whatever else lies there: the old cluster may be well,
and write on.
"""

from __future__ import annotations

import threading
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from kingbus_node.archive.bucket import Bucket, ColdObjectError, NoObjectError
from kingbus_node.archive.names import Names
from kingbus_node.archive.parcel import (
    HEAD_SIZE,
    About,
    Keys,
    ParcelError,
    layout_of,
    name_of,
    read_about,
    read_entries,
)
from kingbus_node.store.catalogue import CatalogueReader, FileInfo
from kingbus_node.store.entry import Json
from kingbus_node.store.state import LogState

_HEAD: Final = 16 << 10
"""Bytes that are asked for to learn what a parcel says of itself. With many servers in its GTIDs it says more."""
_KEPT: Final = 128
_NO_END: Final = 1 << 62


class Part(NamedTuple):
    """A part of the archive: its name, and the first entry for which it counts."""

    name: str
    first: int

    @classmethod
    def all_of(cls, value: Json) -> list[Part]:
        """What `FACT_ARCHIVE` says."""
        told = value if isinstance(value, list) else []
        return [cls(str(one[0]), int(str(one[1]))) for one in told if isinstance(one, list)]


@dataclass(frozen=True, slots=True)
class Sizes:
    """Of what lies in an archive: parcels, and their bytes there."""

    parcels: int
    bytes: int


class Parcels:
    """See the module. For any thread. BucketError and ParcelError from everything that has to look."""

    def __init__(self, bucket: Bucket, keys: Keys, parts: Sequence[Part]) -> None:
        self.bucket = bucket
        self.keys = keys
        self.parts = list(parts)
        """The oldest first."""
        self._names = [Names(bucket, part.name) for part in parts]
        self._lock = threading.Lock()
        self._known: OrderedDict[str, About] = OrderedDict()
        self._origin: Sizes | None = None  # what to add to that which the newest parcel counts

    def about(self, index: int) -> About | None:
        """The parcel that holds an entry; None if there is none, or none yet."""
        number = self._part_of(index)
        if number < 0:
            return None
        try:
            about = self._seen(number, index)
            if about is None or about.last < index:
                first = self._names[number].up_to(index)
                about = None if first is None else self.read(name_of(self.parts[number].name, first))
        except NoObjectError:
            self.forget()
            return None
        if about is None or about.last < index:
            return None
        end = self._end_of(number)
        return about if about.last < end else about.up_to(end - 1)

    def entries(self, index: int) -> tuple[About, bytes] | None:
        """The same, with what is in it: entries as they lie in a segment."""
        about = self.about(index)
        if about is None:
            return None
        name = name_of(self.parts[self._part_of(index)].name, about.first)
        try:
            data = self.bucket.read(name, about.length)
            return about, read_entries(data, about, layout_of(data, name), self.keys, name)
        except NoObjectError:
            self.forget()
            return None
        except ParcelError:
            self.forget()  # it may have been lost, and stored anew
            raise

    def following(self, about: About, count: int) -> list[int]:
        """The first entries of up to `count` parcels behind one, as far as the store need not be asked for that."""
        number = self._part_of(about.first)
        known = self._names[number].known_from(about.first)[1 : 1 + count]
        return [first for first in known if first < self._end_of(number)]

    def newest(self) -> About | None:
        """The last one of the newest part."""
        first = self._names[-1].up_to(_NO_END)
        return None if first is None else self.read(name_of(self.parts[-1].name, first))

    def first_behind(self, index: int) -> int | None:
        """The first entry of the oldest parcel that begins with entry `index` or later, where that part counts."""
        for number in range(max(0, self._part_of(index)), len(self.parts)):
            page = self._names[number].behind(max(index, self.parts[number].first) - 1)
            if page and page[0] < self._end_of(number):
                return page[0]
        return None

    def oldest(self, index: int) -> int | None:
        """The first entry from `index` on that is there now: somebody may have removed objects. None if there is
        nothing at all: then it is rather the wrong place.
        """
        self.forget()
        try:
            return index if self.about(index) is not None else self.first_behind(index)
        except ColdObjectError:
            return index

    def all(self, index: int) -> Iterator[About]:
        """What holds entry `index` and all behind it, in order, up to the first gap."""
        while (about := self.about(index)) is not None:
            yield about
            index = about.last + 1

    def files_before(self, index: int, oldest: int) -> Iterator[FileInfo]:
        """The source files before the one that begins with entry `index`, the newest first, down to number `oldest`."""
        while (about := self.about(index)) is not None:
            found = [file for file in about.files if file.start_index < index and file.id >= oldest]
            yield from reversed(found)
            if not found:
                return
            index = found[0].start_index

    def sizes(self, newest: About) -> Sizes:
        """From the oldest that is there up to that one. Each counts those before it, so few are looked at, and once."""
        origin = self._origin
        if origin is None:
            parcels = size = 0
            for number, part in enumerate(self.parts):
                end = self._end_of(number)
                if (page := self._names[number].behind(0)) and page[0] < end:
                    first = None
                    with suppress(ColdObjectError):  # then objects that have expired before it are counted too
                        first = self.read(name_of(part.name, page[0]))
                        parcels, size = parcels - first.number, size - first.offset
                    with suppress(ColdObjectError):
                        if end < _NO_END and (last := self.about(end - 1) or first) is not None:
                            parcels, size = parcels + last.number + 1, size + last.offset + last.length
            origin = self._origin = Sizes(parcels, size)
        return Sizes(origin.parcels + newest.number + 1, origin.bytes + newest.offset + newest.length)

    def forget(self) -> None:
        """Objects may have gone: all is looked at anew."""
        for names in self._names:
            names.forget()
        with self._lock:
            self._known.clear()
            self._origin = None

    def read(self, name: str) -> About:
        """What a parcel says of itself. NoObjectError."""
        with self._lock:
            known = self._known.get(name)
            if known is not None:
                self._known.move_to_end(name)
                return known
        data = self.bucket.read(name, _HEAD)
        layout = layout_of(data[:HEAD_SIZE], name)
        if layout.about_end > len(data):
            data = self.bucket.read(name, layout.about_end)
        about = read_about(data, layout, self.keys, name)
        if name_of(name.partition("/")[0], about.first) != name or about.last < about.first:
            raise ParcelError(f"{name} says that it holds the entries {about.first} to {about.last}")
        with self._lock:
            self._known[name] = about
            while len(self._known) > _KEPT:
                self._known.popitem(last=False)
        return about

    def _seen(self, number: int, index: int) -> About | None:
        """The last parcel of a part that begins with entry `index` or before, if no names have to be listed for it."""
        part = self.parts[number].name
        if firsts := self._names[number].known_from(index):
            return self.read(name_of(part, firsts[0]))
        with self._lock:
            holders = ((name, one) for name, one in self._known.items() if one.first <= index <= one.last)
            return next((one for name, one in holders if name == name_of(part, one.first)), None)

    def _part_of(self, index: int) -> int:
        """Its number; -1 before the first."""
        return bisect_right([part.first for part in self.parts], index) - 1

    def _end_of(self, number: int) -> int:
        return self.parts[number + 1].first if number + 1 < len(self.parts) else _NO_END


def unlisted(log: Path, state: LogState, before: Callable[[int, int], Iterable[FileInfo]]) -> list[FileInfo]:
    """The source files that a log holds and the catalogue in its folder `log` lacks, the oldest first: a disk that has
    got its log from elsewhere knows only of those that begin in there. As far back as `before` tells them: see
    `Parcels.files_before`.
    """
    known = CatalogueReader(log)
    if state.file is None or known.first_id <= state.oldest_file:
        return []
    oldest = known.get(known.first_id) if known.first_id <= known.last_id else FileInfo(*state.file)
    found = [] if oldest.id == known.first_id else [oldest]
    found += before(oldest.start_index, state.oldest_file)
    return found[::-1]
