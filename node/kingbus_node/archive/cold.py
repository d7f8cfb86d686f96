"""Finds all the objects that must be thawed for a job, because each round of thawing takes hours.

A listing does not say whether an object has been thawed, so each one is asked for its first byte. A lifecycle rule may
move only the large objects, so one object says nothing about its neighbours.

The metadata of a cold binlog object is unreadable too. A place in the log is therefore known only to lie between two
readable objects, and everything between those counts as needed.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from kingbus_node.archive.bucket import Bucket, ColdObjectError, NoObjectError, thaw_command
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectMetadata
from kingbus_node.archive.patient_bucket import in_parallel
from kingbus_node.store.errors import RestoreError
from kingbus_node.store.state import LogState
from kingbus_node.util.listing import counted

_THREADS: Final = 16
_MAX_BATCH: Final = 256  # objects that are asked at once in the search for a readable one


class ThawNeededError(RestoreError):
    """A job needs objects that are in cold storage. The CLI prints their `locations`, one on each line."""

    def __init__(self, url: str, names: Sequence[str]) -> None:
        self.url = url
        self.names = names
        super().__init__(
            f"this needs {counted(len(names), 'object')} in cold storage, listed above. Thaw each with "
            f"`{thaw_command(url)}`, and run this again. See docs/reference/archive.md#cold-storage"
        )

    @property
    def locations(self) -> Iterator[str]:
        return (f"{self.url.rstrip('/')}/{name}" for name in self.names)


def cold_cause(error: BaseException | None) -> ColdObjectError | None:
    """Return the read of a cold object that has led to an error, if there is one."""
    while error is not None and not isinstance(error, ColdObjectError):
        error = error.__cause__
    return error


def find_cold(bucket: Bucket, names: Iterable[str], tick: Callable[[], None] = lambda: None) -> list[str]:
    """Return those of the objects that are in cold storage, with a `tick` for each request. Raises BucketError."""

    def name_if_cold(name: str) -> str | None:
        try:
            with suppress(NoObjectError):
                bucket.read(name, 1)
        except ColdObjectError:
            return name
        return None

    if not bucket.has_cold_classes:
        return []
    cold = []
    for name in in_parallel(bucket, (partial(name_if_cold, name) for name in names), _THREADS):
        tick()
        if name is not None:
            cold.append(name)
    return cold


class Neighbours(NamedTuple):
    """The nearest readable objects that begin before and after a place in the log."""

    before: ObjectMetadata | None
    after: ObjectMetadata | None


class ColdSurvey:
    """The search for one job's cold objects. It asks for each of them once. Methods raise StoreError and OSError."""

    def __init__(self, catalog: ArchiveCatalog, tick: Callable[[], None]) -> None:
        self.catalog = catalog
        self._tick = tick
        self._cold: set[str] = set()

    def require_readable(self, names: Iterable[str]) -> None:
        """Raise ThawNeededError with those of the objects that are cold, if there are any."""
        if cold := self.cold_among(names):
            raise ThawNeededError(self.catalog.bucket.url, cold)

    def cold_among(self, names: Iterable[str]) -> list[str]:
        """Return the cold ones of these objects, sorted."""
        cold = set()

        def unknown() -> Iterator[str]:
            for name in names:
                if name in self._cold:
                    cold.add(name)
                else:
                    yield name

        cold.update(find_cold(self.catalog.bucket, unknown(), self._tick))
        self._cold |= cold
        return sorted(cold)

    def has_cold(self, names: Iterator[str]) -> bool:
        while batch := [*islice(names, _MAX_BATCH)]:
            if self.cold_among(batch):
                return True
        return False

    def binlogs(self, first: int, last: int) -> Iterator[str]:
        """Yield the names of the objects that hold the entries `first` to `last`."""
        return (name for _, name in self.catalog.holders(first, last))

    def file_start(self, is_later: Callable[[LogState], bool], first: int, last: int) -> int:
        """Return an entry at or before the start of the binlog file that has a place. See `neighbours`."""
        before = self.neighbours(is_later, first, last).before
        if before is None:
            return first
        file = LogState.from_json(before.snapshot).file
        return before.first if file is None else file.start_index

    def neighbours(self, is_later: Callable[[LogState], bool], first: int, last: int) -> Neighbours:
        """Bisect the entries `first` to `last` for the place from which the log's state `is_later`."""
        before = after = None
        while first <= last:
            middle = (first + last) // 2
            obj = self._first_readable(middle, last)
            if obj is None:
                last = middle - 1
            elif is_later(LogState.from_json(obj.snapshot)):
                after = obj
                last = min(middle, obj.first) - 1
            else:
                before = obj
                first = obj.last + 1
        return Neighbours(before, after)

    def _first_readable(self, first: int, last: int) -> ObjectMetadata | None:
        holders = self.catalog.holders(first, last)
        size = 1
        while batch := [*islice(holders, size)]:
            cold = self.cold_among(name for _, name in batch)
            for index, name in batch:
                if name not in cold and (obj := self.catalog.readable(max(index, first))) is not None:
                    return obj
            size = min(2 * size, _MAX_BATCH)
        return None
