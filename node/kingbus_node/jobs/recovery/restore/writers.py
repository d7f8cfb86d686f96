"""Finds the server ids that a restored server must not have: a replica drops the events that carry its own."""

from collections.abc import Callable, Iterator
from contextlib import suppress

import numpy as np

from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError, headers_in
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.scan import Events
from kingbus_node.store.entry import Flag, Kind, decode
from kingbus_node.store.state import LogState


def reserved_server_ids(catalog: ArchiveCatalog, state: LogState, own_id: int) -> set[int]:
    """Return the ids of every source and writer up to the log's `state`, and `own_id`, with which Kingbus serves.

    Unreadable objects are left out, as no server can get them. So is a MySQL server's former id, if it was never a
    source under it: the dump itself refuses that one. Raises BucketError.
    """
    ids = {own_id}
    uuids = set()
    for earlier in _one_state_per_source(catalog, state):
        # The id is 0 in a state from before the cluster had reached any source.
        if (source := earlier.metadata.source).server_id:
            ids.add(source.server_id)
            uuids.add(source.server_uuid)
    # MariaDB's GTIDs have the server_id of each writer.
    if isinstance(state.executed, MariadbState):
        return ids | {gtid.server for gtid in state.executed}
    # Only its events tell the id of a server that wrote through a source. Those in purged files cannot be served.
    served = GtidSet.expect(state.executed).beyond(state.purged)
    holders = {
        _last_start_without(catalog, state.index, _has(served.written_by(uuid))) for uuid in served.writers() - uuids
    }
    for index in filter(None, holders):
        ids |= _ids_in_object(catalog, index, state.index)
    return ids


def _has(gtids: GtidSet) -> Callable[[LogState], bool]:
    """Return a test of whether the log has all these GTIDs."""
    return lambda state: not gtids.beyond(state.executed)


def _is_from(file: int) -> Callable[[LogState], bool]:
    """Return a test of whether the log's source is the one that began with this binlog file, or a later one."""
    return lambda state: state.metadata.source.since_file >= file


def _one_state_per_source(catalog: ArchiveCatalog, state: LogState) -> Iterator[LogState]:
    """Yield `state`, and for each earlier source the initial state of its last object."""
    found: LogState | None = state
    while found is not None:
        yield found
        since = found.metadata.source.since_file
        # `since` is the id of the first binlog file from this source. If that is the first of all, no source precedes
        # it.
        index = _last_start_without(catalog, found.index, _is_from(since)) if since > 1 else None
        found = None if index is None else _initial_state(catalog, index)


def _last_start_without(catalog: ArchiveCatalog, end: int, holds: Callable[[LogState], bool]) -> int | None:
    """Bisect the entries up to `end` for the last whose object starts before `holds` is true, or is unreadable."""
    newest = catalog.newest()  # a restore's log has entries of its own at the end
    end = min(end, 0 if newest is None else newest.last)
    return catalog.bisect(holds, 1, end) - 1 or None


def _initial_state(catalog: ArchiveCatalog, index: int) -> LogState | None:
    """Return the state before the object that holds entry `index`; None if that is missing or unreadable."""
    obj = catalog.readable(index)
    return None if obj is None else LogState.from_json(obj.snapshot)


def _ids_in_object(catalog: ArchiveCatalog, index: int, end: int) -> set[int]:
    """Return the server ids of the transactions that start, up to entry `end`, in the object that holds `index`."""
    ids: set[int] = set()
    with suppress(ObjectError, ColdObjectError):
        if (found := catalog.entries(index)) is not None:
            obj, entries = found
            for at, header in headers_in(entries):
                if header.kind == Kind.DATA and header.flags & Flag.FIRST and header.index <= min(end, obj.last):
                    entry, _ = decode(entries, at)
                    ids.update(np.unique(Events.gather(entry.payload, entry.packets).server_id).tolist())
    return ids
