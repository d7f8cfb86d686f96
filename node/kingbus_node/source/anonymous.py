"""Transactions without a GTID: records where the log has them, and finds them on a source."""

import contextlib
from collections.abc import Iterable, Iterator

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.binlog_files import read_binlog_files, read_listed_events
from kingbus_node.store.entry import Entry, Kind, Meta
from kingbus_node.store.metadata import Metadata


class AnonymousMarker:
    """Keeps `Metadata.gtids_after_anonymous` true for the entries of one dump of a MySQL source."""

    def __init__(self, *, is_anonymous: bool) -> None:
        self.is_anonymous = is_anonymous
        """Whether the last entry with transactions has one without a GTID."""

    def mark(self, entries: Iterable[Entry]) -> Iterator[Entry]:
        """Yield the entries, with a STATE entry wherever the kind of transaction changes.

        It goes before the first anonymous transaction and after the first GTID, so that any prefix of the log errs
        towards anonymous.
        """
        for entry in entries:
            gtids = GtidSet.decode(entry.meta.gtids) if entry.meta.gtids else GtidSet()
            has_anonymous = gtids.count < entry.transaction_count
            if has_anonymous and not self.is_anonymous:
                yield self._change("")
            yield entry
            if self.is_anonymous and gtids and not has_anonymous:
                yield self._change(str(gtids))

    def _change(self, gtids: str) -> Entry:
        self.is_anonymous = not gtids
        return Entry(Kind.STATE, meta=Meta(json=Metadata.gtids_after_anonymous.to(gtids)))


def has_anonymous_after(connection: ServerConnection, end: FilePosition) -> bool:
    """Return whether a MySQL source still has a transaction without a GTID after `end`, which a dump by GTID may skip.

    Only the start of each file is checked, because a change of gtid_mode starts a new file.
    """
    names: list[str] = []
    with contextlib.suppress(QueryError, Refused):  # the account may lack the privilege
        names = [file.file for file in read_binlog_files(connection)]
    for name in names:
        if name == end.file or FilePosition(name, 0).reaches(end):
            offset = end.offset if name == end.file else None
            with contextlib.suppress(QueryError, Refused):  # or there may be no event after that position
                events = read_listed_events(connection, name, 4, offset)
                if any(event.type == "Anonymous_Gtid" for event in events):
                    return True
    return False
