"""Opens short dumps of the source beside the one that feeds the log, and finds out what MariaDB has purged."""

import itertools
import re
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus_node.binlog.constants import FIRST_POSITION, EventType
from kingbus_node.binlog.event import MariadbGtidEvent, Rotate
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbGtid
from kingbus_node.binlog.position import FilePosition
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ER_SPECIFIC_ACCESS_DENIED, Interrupter, ServerConnection
from kingbus_node.dbserver.client.short_dump import HEAD_EVENTS, OLDEST_FILE, ShortDump, short_dump
from kingbus_node.dbserver.errors import Disconnected, DumpError, QueryError, Refused
from kingbus_node.dbserver.facts.binlog_files import read_binlog_files, read_gtid_position, read_listed_events
from kingbus_node.source.checks import SourceInfo, refusing_bad_replies
from kingbus_node.source.refusals import classify
from kingbus_node.util.addresses import Address

_FIRST_GTID: Final = re.compile(r"(?:BEGIN )?GTID (\d+-\d+-\d+)")


@dataclass(frozen=True, slots=True)
class ExtraDumps:
    """Opens short dumps of one source with the nodes' account. Stopping `interrupter` ends them with Stopped."""

    endpoint: Address
    settings: SourceSettings
    interrupter: Interrupter = field(default_factory=Interrupter)

    def open(self, start: FilePosition | ExecutedSet) -> AbstractContextManager[ShortDump]:
        """Log in, and return the `short_dump` to enter. Raises ServerError."""
        connection = ServerConnection.open(self.endpoint, self.settings, self.interrupter.wakeup)
        return short_dump(connection, start, interrupter=self.interrupter)


def with_purged(connection: ServerConnection, info: SourceInfo, dumps: ExtraDumps) -> SourceInfo:
    """Return `info` with the GTIDs that the source has purged. Only a MariaDB source has not reported them yet."""
    if info.gtids.purged is not None:
        return info
    with refusing_bad_replies(connection):
        # Queries would block while commits wait for an acknowledgement, which the caller may be the one to send.
        if info.semi_sync and not info.clusters:
            oldest, first = _read_oldest_file(dumps)
        else:
            oldest, first = _query_oldest_file(connection)
        before = read_gtid_position(connection, oldest, FIRST_POSITION) if oldest else None
    # Without a position, the file was just purged.
    return info if before is None else replace(info, gtids=replace(info.gtids, purged=before, first=first))


def _query_oldest_file(connection: ServerConnection) -> tuple[str, MariadbGtid | None]:
    """Return the oldest binlog file's name and first GTID; '' and None if the account lacks the privilege."""
    try:
        files = read_binlog_files(connection)
    except Refused as error:
        if error.code == ER_SPECIFIC_ACCESS_DENIED:
            return "", None
        raise
    if not files:
        return "", None
    oldest = files[0].file
    try:
        events = read_listed_events(connection, oldest, HEAD_EVENTS)
    except QueryError, Refused:
        return oldest, None  # the first GTID is optional
    found = next((match for event in events if (match := _FIRST_GTID.match(event.info))), None)
    return oldest, None if found is None else MariadbGtid.parse(found[1])


def _read_oldest_file(dumps: ExtraDumps) -> tuple[str, MariadbGtid | None]:
    """Like `_query_oldest_file`, through a dump. Raises ServerError or BinlogError."""
    name = ""
    with dumps.open(OLDEST_FILE) as dump:
        try:
            for event, has_checksum in itertools.islice(dump.events(), 1 + HEAD_EVENTS):
                if not name:
                    name = Rotate.parse(event, has_checksum).name
                elif event[4] == EventType.MARIADB_GTID:
                    return name, MariadbGtidEvent.parse(event, has_checksum).gtid
                elif event[4] == EventType.ROTATE:
                    break
        except (Disconnected, DumpError) as end:  # the first GTID is optional
            if not name:
                raise (classify(end, by_position=False) if isinstance(end, DumpError) else end) from None
    if not name:
        raise Disconnected("the source ended the dump of its oldest binlog file before the first event")
    return name, None
