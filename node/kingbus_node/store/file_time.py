"""The time from which the log holds a binlog file, for local and archived entries alike."""

from collections.abc import Iterable

import numpy as np

from kingbus_node.binlog.constants import GTID_EVENTS
from kingbus_node.binlog.scan import Events
from kingbus_node.store.entry import Entry, Flag, Kind
from kingbus_node.store.state import LogState


def start_time(created: int, before: LogState, entries: Iterable[Entry]) -> int:
    """Return the Unix time at which a file's content starts. `created` is the time in its header, `before` the state
    before its first entry, and `entries` yields the entries from that one on.

    A new source may have created its file long before the switch, and sent only the end of it. Such a file starts with
    its first transaction or, without one, no earlier than the end of the previous file.
    """
    switched = before.file is not None and before.metadata.source.since_file == before.file_id + 1
    if created >= before.timestamp and not switched:
        return created
    for entry in entries:
        if entry.kind is not Kind.DATA:
            continue
        if entry.file_id != before.file_id + 1:
            break
        if entry.flags & Flag.FIRST:
            events = Events.gather(entry.payload, entry.packets)
            times = events.timestamp[np.isin(events.type, GTID_EVENTS)]
            if len(times):
                return int(times[0])
    return max(created, before.timestamp)
