"""Finds where binlog files start in the archive, with their times and GTIDs, without using the node's cache."""

from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError, ObjectMetadata, headers_in
from kingbus_node.archive.verify import replay
from kingbus_node.binlog.constants import HEADER_LENGTH
from kingbus_node.binlog.event import EventHeader
from kingbus_node.binlog.scan import EVENT_AT
from kingbus_node.store.entry import Entry, Flag, Kind, decode
from kingbus_node.store.file_time import start_time
from kingbus_node.store.state import LogState


class FileStart(NamedTuple):
    name: str
    time: int  # see `start_time`; Unix seconds by the source's clock
    before: LogState  # the state at the end of the previous file


def file_start(catalog: ArchiveCatalog, index: int) -> FileStart | None:
    """Return the first start of a binlog file at or after entry `index`, in the object that holds that entry. Return
    None if there is none or the object is unreadable. Raises BucketError.
    """
    try:
        found = catalog.entries(index)
    except ObjectError, ColdObjectError:
        return None
    if found is None:
        return None
    obj, entries = found
    for offset, header in headers_in(entries):
        if index <= header.index <= obj.last and header.kind == Kind.DATA and header.flags & Flag.FILE_START:
            before, _ = replay(obj.up_to(header.index - 1), entries)
            entry, _ = decode(entries, offset)
            if before is None or entry.meta.file is None:
                return None
            event = EventHeader.parse(bytes(entry.payload[EVENT_AT : EVENT_AT + HEADER_LENGTH]))
            time = start_time(event.timestamp, before, _entries_from(catalog, header.index, found))
            return FileStart(entry.meta.file.name, time, before)
    return None


def _entries_from(catalog: ArchiveCatalog, index: int, found: tuple[ObjectMetadata, bytes] | None) -> Iterator[Entry]:
    """Yield the entries from `index` on, up to the first missing or unreadable object. `found` holds that entry."""
    with suppress(ObjectError, ColdObjectError):
        while found is not None and found[0].first <= index <= found[0].last:
            obj, entries = found
            for offset, header in headers_in(entries):
                if index <= header.index <= obj.last:
                    yield decode(entries, offset)[0]
            index = obj.last + 1
            found = catalog.entries(index)


def oldest_file_object(catalog: ArchiveCatalog) -> tuple[int | None, bool]:
    """Find where the earliest restore can begin: the oldest readable object in which a binlog file can start. Return
    its first index, and whether an older object is in cold storage. Raises BucketError, ObjectError.
    """
    first = catalog.first_from(1)
    newest = catalog.newest()
    if first is None or newest is None:
        return None, False
    cold = False

    def readable(index: int) -> ObjectMetadata | None:
        nonlocal cold
        try:
            return catalog.lookup(index)
        except ColdObjectError:
            cold = True
        except ObjectError:
            pass
        return None

    def first_readable(low: int) -> ObjectMetadata | None:
        found = None
        high = newest.last
        while low <= high:
            middle = (low + high) // 2
            if (obj := readable(middle)) is None:
                low = middle + 1
            else:
                found = obj
                high = obj.first - 1
        return found

    oldest = readable(first) or first_readable(first) or newest
    index = catalog.bisect(
        lambda state: _current_file_start(state) >= oldest.first, oldest.last + 1, newest.last, near_low=True
    )
    after = readable(index) if index <= newest.last else None
    holder = newest if after is None else readable(_current_file_start(LogState.from_json(after.snapshot)))
    return None if holder is None else holder.first, cold


def _current_file_start(state: LogState) -> int:
    return 0 if state.file is None else state.file.start_index
