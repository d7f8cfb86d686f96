"""Finds archive objects by the entries that they hold.

A log's archive can consist of several parts, each under its own name. A cluster that continues another cluster's log
writes a new part, and reads older entries from the old one. A part is valid from its first entry up to the next part's
first entry. Anything beyond that is ignored, because the old cluster may still be running and writing.
"""

import threading
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus_node.archive.bucket import PAGE, Bucket, ColdObjectError, NoObjectError
from kingbus_node.archive.format import (
    HEAD_SIZE,
    Keys,
    ObjectError,
    ObjectMetadata,
    object_name,
    parse_layout,
    read_entries,
    read_metadata,
)
from kingbus_node.archive.listing import NO_END, DirectoryListing, ObjectListing
from kingbus_node.store.catalogue import CatalogueReader, FileInfo
from kingbus_node.store.metadata import Part as Part
from kingbus_node.store.state import LogState

_METADATA_READ: Final = 16 << 10  # bytes; a large GTID set needs a second request
_WHOLE_READ: Final = 17 << 20  # likewise for an object with a very large entry
_PROBES: Final = 8  # unreadable objects in a row, after which they are taken for old ones in cold storage
_CACHE_SIZE: Final = 128


@dataclass(frozen=True, slots=True)
class Sizes:
    """The number of objects in an archive, and their total size in the store."""

    objects: int
    bytes: int


class ArchiveCatalog:
    """The objects of an archive. Thread-safe. Methods that contact the store raise BucketError and ObjectError."""

    def __init__(self, bucket: Bucket, keys: Keys, parts: Sequence[Part], known: Iterable[ArchiveCatalog] = ()) -> None:
        """`known` are catalogs of the same bucket, whose listings are taken over."""
        self.bucket = bucket
        self.keys = keys
        self.parts = list(parts)  # oldest first
        listed = {item.directory: item for other in known for item in other._listings}  # noqa: SLF001
        self._listings: list[ObjectListing] = [listed.get(part.name) or self._new_listing(part.name) for part in parts]
        self._lock = threading.Lock()
        self._cache: OrderedDict[str, ObjectMetadata] = OrderedDict()
        self._origin: Sizes | None = None  # the correction to the newest object's running totals

    def lookup(self, index: int) -> ObjectMetadata | None:
        """Return the metadata of the object that holds an entry; None if there is no such object, or not yet."""
        number = self._part_of(index)
        if number < 0:
            return None
        try:
            obj = self._cached_object(number, index)
            if obj is None or obj.last < index:
                first = self._listings[number].up_to(index)
                obj = None if first is None else self.read(object_name(self.parts[number].name, first))
        except NoObjectError:
            self.clear_cache()
            return None
        if obj is None or obj.last < index:
            return None
        end = self._end_of(number)
        return obj if obj.last < end else obj.up_to(end - 1)

    def readable(self, index: int) -> ObjectMetadata | None:
        """Like `lookup`, but also return None if the object is corrupt or in cold storage."""
        with suppress(ObjectError, ColdObjectError):
            return self.lookup(index)
        return None

    def bisect(self, is_later: Callable[[LogState], bool], low: int, high: int, *, near_low: bool = False) -> int:
        """Return the first of the entries `low` to `high` whose object begins in a state that `is_later`, or else
        ``high + 1``. So the change is in the object of the entry before that. An unreadable object counts as earlier.
        `near_low` says where the change probably is.
        """

        def is_before(obj: ObjectMetadata) -> bool:
            return not is_later(LogState.from_json(obj.snapshot))

        return self._bisect(is_before, low, high, near_low=near_low)[1]

    def last_object(
        self, is_before: Callable[[ObjectMetadata], bool | None], low: int, high: int
    ) -> ObjectMetadata | None:
        """Return the last object among the entries `low` to `high` that was seen to be before a place. `is_before`
        returns None if an object does not tell. Such an object, or an unreadable one, can only make the result earlier.
        """
        return self._bisect(is_before, low, high, probes=_PROBES)[0]

    def _bisect(
        self,
        is_before: Callable[[ObjectMetadata], bool | None],
        low: int,
        high: int,
        *,
        near_low: bool = False,
        probes: int = 1,
    ) -> tuple[ObjectMetadata | None, int]:
        """Return the last object seen before a place, and the first entry seen after it. An object without a verdict
        gets that of the next one, and `probes` of them in a row count as earlier.
        """
        start = low
        last = None
        end = high + 1
        while low <= high:
            middle = self.midpoint(low, high)
            if near_low:
                middle = min(middle, low + 3 * (low - start))
            index = middle
            for _ in range(probes):
                if index > high:
                    high = middle - 1
                    break
                obj = self.readable(index)
                if obj is not None and (verdict := is_before(obj)) is not None:
                    if verdict:
                        last = obj
                        low = obj.last + 1
                    else:
                        end = max(low, obj.first)
                        high = min(middle, end) - 1
                    break
                index = next(self.starts_after(index), self._end_of(self._part_of(index)))
            else:
                low = index
        return last, end

    def midpoint(self, low: int, high: int) -> int:
        """Return the entry that a bisection tries next. Cached objects come first, because they cost no request."""
        with self._lock:
            known = sorted(obj.first for obj in self._cache.values() if low <= obj.first <= high)
        return known[len(known) // 2] if known else (low + high) // 2

    def starts_after(self, index: int) -> Iterator[int]:
        """Yield the first indexes of the objects after entry `index` in its part, from cached listings if possible."""
        if (number := self._part_of(index)) < 0:
            return
        listing = self._listings[number]
        end = self._end_of(number)
        while page := (cached := listing.cached_from(index)[1:]) or listing.list_after(index):
            yield from page[: bisect_right(page, end - 1)]
            if (index := page[-1]) >= end or (not cached and len(page) < PAGE):
                return

    def holders(self, first: int, last: int) -> Iterator[tuple[int, str]]:
        """Yield the first index and the name of each object that may hold the entries `first` to `last`, unread."""
        for number, part in enumerate(self.parts):
            low = max(first, part.first)
            high = min(last, self._end_of(number) - 1)
            if low > high:
                continue
            listing = self._listings[number]
            cached = listing.cached_from(low)
            if (start := cached[0] if cached else listing.up_to(low)) is not None:
                yield start, object_name(part.name, start)
            for start in self.starts_after(low):
                if start > high:
                    break
                yield start, object_name(part.name, start)

    def newest_start(self) -> int:
        """Return the first index of the newest object, without reading it; 0 if there is none."""
        return self._listings[-1].up_to(NO_END) or 0

    def entries(self, index: int) -> tuple[ObjectMetadata, bytes] | None:
        """Download the object that holds an entry, and return its metadata and its entries in segment format."""
        if (number := self._part_of(index)) < 0:
            return None
        part = self.parts[number].name
        data = b""
        try:
            name = object_name(part, index)
            if index in self._listings[number].cached_from(index)[:1] and name not in self._cache:
                data = self.bucket.read(name, _WHOLE_READ)  # saves a request for the metadata alone
                self._remember(name, data)
            if (obj := self.lookup(index)) is None:
                return None
            name = object_name(part, obj.first)
            if len(data) != obj.length:
                data = self.bucket.read(name, obj.length)
            return obj, read_entries(data, obj, parse_layout(data, name), self.keys, name)
        except NoObjectError:
            self.clear_cache()
            return None
        except ObjectError:
            self.clear_cache()  # it may have been deleted and uploaded again
            raise

    def next_objects(self, obj: ObjectMetadata, count: int) -> list[int]:
        """Return the first indexes of up to `count` objects after `obj`, for read-ahead. Uses cached listings only."""
        number = self._part_of(obj.first)
        known = self._listings[number].cached_from(obj.first)[1 : 1 + count]
        return [first for first in known if first < self._end_of(number)]

    def newest(self) -> ObjectMetadata | None:
        """Return the last object of the newest part."""
        first = self._listings[-1].up_to(NO_END)
        return None if first is None else self.read(object_name(self.parts[-1].name, first))

    def first_from(self, index: int) -> int | None:
        """Return the first index of the next object that starts at or after `index`, within its part's valid range."""
        for number in range(max(0, self._part_of(index)), len(self.parts)):
            page = self._listings[number].list_after(max(index, self.parts[number].first) - 1)
            if page and page[0] < self._end_of(number):
                return page[0]
        return None

    def oldest(self, index: int) -> int | None:
        """Return the lowest archived index from `index` on, bypassing the cache. None suggests a wrong location."""
        try:
            self._forget_objects()
            if self.lookup(index) is not None:  # it was just read, so no new listing is needed
                return index
            self.clear_cache()
            return index if self.lookup(index) is not None else self.first_from(index)
        except ColdObjectError:
            return index

    def files_before(self, index: int, oldest: int) -> Iterator[FileInfo]:
        """Yield the binlog files before the one that starts at entry `index`, newest first, down to the id `oldest`."""
        while (obj := self.lookup(index)) is not None:
            found = [file for file in obj.files if file.start_index < index and file.id >= oldest]
            yield from reversed(found)
            if not found:
                return
            index = found[0].start_index

    def sizes(self, newest: ObjectMetadata) -> Sizes:
        """Return the number and total size of the objects up to `newest`, from the running totals in their metadata."""
        origin = self._origin
        if origin is None:
            count = size = 0
            for number, part in enumerate(self.parts):
                end = self._end_of(number)
                if (page := self._listings[number].list_after(0)) and page[0] < end:
                    first = None
                    with suppress(ColdObjectError):  # then objects that have expired before it are counted too
                        first = self.read(object_name(part.name, page[0]))
                        count, size = count - first.number, size - first.offset
                    with suppress(ColdObjectError):
                        if end < NO_END and (last := self.lookup(end - 1) or first) is not None:
                            count, size = count + last.number + 1, size + last.offset + last.length
            origin = self._origin = Sizes(count, size)
        return Sizes(origin.objects + newest.number + 1, origin.bytes + newest.offset + newest.length)

    def clear_cache(self) -> None:
        """Drop all cached listings and metadata, because objects may have been deleted."""
        for listing in self._listings:
            listing.clear_cache()
        self._forget_objects()

    def _forget_objects(self) -> None:
        with self._lock:
            self._cache.clear()
            self._origin = None

    def read(self, name: str) -> ObjectMetadata:
        """Return the metadata of the named object. Raises NoObjectError."""
        with self._lock:
            known = self._cache.get(name)
            if known is not None:
                self._cache.move_to_end(name)
                return known
        return self._remember(name, self.bucket.read(name, _METADATA_READ))

    def _remember(self, name: str, data: bytes) -> ObjectMetadata:
        """Parse and cache the metadata of the object that begins with `data`."""
        layout = parse_layout(data[:HEAD_SIZE], name)
        if layout.metadata_end > len(data):
            data = self.bucket.read(name, layout.metadata_end)
        obj = read_metadata(data, layout, self.keys, name)
        if object_name(name.partition("/")[0], obj.first) != name or obj.last < obj.first:
            raise ObjectError(f"{name} has invalid metadata: it claims the entries {obj.first} to {obj.last}")
        with self._lock:
            self._cache[name] = obj
            while len(self._cache) > _CACHE_SIZE:
                self._cache.popitem(last=False)
        return obj

    def _new_listing(self, part: str) -> ObjectListing:
        def following(name: str) -> int | None:
            with suppress(ObjectError, NoObjectError):
                return self.read(name).last + 1
            return None

        root = self.bucket.path
        return (
            ObjectListing(self.bucket, part) if root is None else DirectoryListing(self.bucket, part, root, following)
        )

    def _cached_object(self, number: int, index: int) -> ObjectMetadata | None:
        """Return a part's last object that starts at or before entry `index`, if no listing is needed to find it."""
        part = self.parts[number].name
        if firsts := self._listings[number].cached_from(index):
            return self.read(object_name(part, firsts[0]))
        with self._lock:
            holders = ((name, cached) for name, cached in self._cache.items() if cached.first <= index <= cached.last)
            return next((cached for name, cached in holders if name == object_name(part, cached.first)), None)

    def _part_of(self, index: int) -> int:
        """Return the number of the part that holds an entry; -1 if it is before the first part."""
        return bisect_right([part.first for part in self.parts], index) - 1

    def _end_of(self, number: int) -> int:
        return self.parts[number + 1].first if number + 1 < len(self.parts) else NO_END


def unlisted_files(log: Path, state: LogState, before: Callable[[int, int], Iterable[FileInfo]]) -> list[FileInfo]:
    """Return the binlog files that the catalogue in the directory `log` lacks, oldest first. A log that was copied
    lists only the files that start in the copy. `before` lists the older ones, like `ArchiveCatalog.files_before`.
    """
    known = CatalogueReader(log)
    if state.file is None or known.first_id <= state.oldest_file:
        return []
    oldest = known.get(known.first_id) if known.first_id <= known.last_id else FileInfo(*state.file)
    found = [] if oldest.id == known.first_id else [oldest]
    found += before(oldest.start_index, state.oldest_file)
    return found[::-1]
