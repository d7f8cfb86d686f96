"""Finds the transaction with which the archive came to have a set of GTIDs, such as a backup's."""

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np

from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError, ObjectMetadata, headers_in
from kingbus_node.archive.positions import event_starts, file_position
from kingbus_node.archive.verify import arrival_time, replay
from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.commit_time import SECOND, application_commit_time
from kingbus_node.binlog.constants import GTID_EVENTS
from kingbus_node.binlog.event import gtid_text
from kingbus_node.binlog.executed import ExecutedSet, executed_from_json
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import Events, event_of
from kingbus_node.dbserver.comparison.base import LogGtids
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.store.entry import HEADER_SIZE, Entry, Kind, Meta, decode
from kingbus_node.store.state import LogState
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

_VERIFY_ADVICE: Final = Message("run ", suggest("archive verify"))


class Arrival(NamedTuple):
    """The first point at which the log has a set of GTIDs."""

    position: FilePosition
    transaction: ExecutedSet | None = None  # the GTID that ends there; None if the source gained it without a binlog
    committed: float = 0.0  # when that was committed, in Unix seconds


def find_arrival(catalog: ArchiveCatalog, gtids: ExecutedSet, first: int, last: int) -> Arrival:
    """Search the entries `first` to `last`: the log lacks some of `gtids` before them, and none after them. Raises
    StoreError.
    """
    later = catalog.bisect(lambda state: state.index >= first and _includes(state, gtids), first, last, near_low=True)
    obj, entries = _download(catalog, later - 1)
    state = LogState.from_json(obj.snapshot)
    for at, header in headers_in(entries):
        opened = state.open_index or header.index
        state.apply(header, Meta.decode(entries[at + HEADER_SIZE : at + HEADER_SIZE + header.meta_len]))
        if header.index >= first and _includes(state, gtids) and (end := file_position(state)) is not None:
            if header.kind != Kind.DATA:
                return Arrival(end)
            holder = (obj, entries) if opened >= obj.first else _download(catalog, opened)
            return _arrival_in(*holder, opened, gtids, end, arrival_time(obj, header.index) / 1000)
    raise ObjectError(f"cannot find {gtids} in the archive", advice=_VERIFY_ADVICE)


def _arrival_in(
    obj: ObjectMetadata, entries: bytes, index: int, gtids: ExecutedSet, end: FilePosition, arrived: float
) -> Arrival:
    """Search the transactions that start in entry `index`. They stop at `end`, and the cluster had them by `arrived`,
    in Unix seconds, or 0 if that is unknown.
    """
    before, problem = replay(obj.up_to(index - 1), entries)
    if before is None:
        raise ObjectError(problem)
    entry = next(decode(entries, at)[0] for at, header in headers_in(entries) if header.index == index)
    executed = before.executed
    for event, stop in _transactions(entry, end.offset):
        has_checksum = has_valid_crc(event)
        transaction = executed_from_json(gtids.flavor, gtid_text(event, has_checksum) or "")
        executed = transaction if executed is None else executed.union(transaction)
        if _includes(LogGtids(executed, before.unlogged), gtids):
            logged = application_commit_time(event, has_checksum).time / SECOND  # SET TIMESTAMP can make it later
            return Arrival(end._replace(offset=stop), transaction, min(logged, arrived or logged))
    return Arrival(end)


def _transactions(entry: Entry, end: int) -> Iterator[tuple[bytes, int]]:
    """Yield the GTID event of each transaction that starts in an entry, and the offset at which it ends."""
    events = Events.gather(entry.payload, entry.packets)
    rows = np.flatnonzero(np.isin(events.type, GTID_EVENTS))
    ends = [*event_starts(entry, events)[rows[1:]].tolist(), end]
    for row, stop in zip(rows.tolist(), ends, strict=False):
        yield bytes(event_of(memoryview(entry.payload), int(entry.packets[int(events.packet[row])]))), stop


def _download(catalog: ArchiveCatalog, index: int) -> tuple[ObjectMetadata, bytes]:
    if (found := catalog.entries(index)) is None:
        raise ObjectError(f"no object holds entry {index}, so the archive is incomplete", advice=_VERIFY_ADVICE)
    return found


def _includes(log: LogState | LogGtids, gtids: ExecutedSet) -> bool:
    return not compare(gtids, log).errant()
