"""Reads a few events from a short dump of its own, beside the one that feeds the log."""

from __future__ import annotations

import itertools
import re
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus_node.binlog.constants import FIRST_POSITION, HEADER_LENGTH, ChecksumAlgorithm, EventType, Flavor
from kingbus_node.binlog.event import MariadbGtidEvent, Rotate
from kingbus_node.binlog.mariadb import MariadbGtid
from kingbus_node.binlog.scan import CONTINUATION, event_of, format_checksum
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client import requests
from kingbus_node.dbserver.client.connection import ER_SPECIFIC_ACCESS_DENIED, Interrupter, ServerConnection
from kingbus_node.dbserver.client.framing import Buffers, Framer
from kingbus_node.dbserver.client.link import DumpSocket
from kingbus_node.dbserver.errors import Disconnected, DumpError, QueryError, Refused, Stopped
from kingbus_node.source import checks
from kingbus_node.source.checks import ReplicaIdentity, SourceInfo
from kingbus_node.source.refusals import classify
from kingbus_node.util.addresses import Address

HEAD_EVENTS: Final = 5
"""The number of events to search for a file's first GTID, which follows FORMAT_DESCRIPTION, GTID_LIST, checkpoints."""
_TIMEOUT: Final = 30.0
_BLOCK: Final = 1 << 20
_FIRST_GTID = re.compile(r"(?:BEGIN )?GTID (\d+-\d+-\d+)")


@dataclass(frozen=True, slots=True)
class ExtraDumps:
    """Opens short dumps of one source, without semi-sync. Stopping `interrupter` ends them with Stopped."""

    endpoint: Address
    settings: SourceSettings
    replica: ReplicaIdentity
    flavor: Flavor
    interrupter: Interrupter = field(default_factory=Interrupter)

    @contextmanager
    def read(
        self, command: bytes, connect_state: str | None = None, *, has_checksum: bool = False
    ) -> Iterator[Iterator[tuple[memoryview, bool]]]:
        """Request a dump, and provide its events as `read_events` does. Raises ServerError."""
        settings, wakeup = self.settings.model_copy(update={"semi_sync": False}), self.interrupter.wakeup
        with closing(ServerConnection.open(self.endpoint, settings, wakeup)) as connection:
            checks.check_and_register(connection, settings, self.replica, _TIMEOUT, self.flavor)
            with closing(checks.start_dump(connection, command, connect_state, wakeup)) as link:
                yield read_events(link, self.interrupter.stopped, has_checksum=has_checksum)


def read_events(
    link: DumpSocket, stopping: threading.Event, *, has_checksum: bool = False, seconds: float = _TIMEOUT
) -> Iterator[tuple[memoryview, bool]]:
    """Yield each event, valid until the next, and whether it has a checksum. Ends after `seconds`.
    `has_checksum` applies before the first FORMAT_DESCRIPTION. Raises ServerError when the dump ends.
    """
    framer = Framer(semi_sync=False, buffers=Buffers(_BLOCK))
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if stopping.is_set():
            raise Stopped("stopped")
        count = link.receive_into(framer.free_space())
        framer.received(count)
        frame = framer.frame()
        for packet in frame.packets.tolist():
            event = event_of(framer.buffer, packet)
            if packet >= CONTINUATION or len(event) < HEADER_LENGTH:
                continue
            if event[4] == EventType.FORMAT_DESCRIPTION:
                has_checksum = format_checksum(event) is ChecksumAlgorithm.CRC32
            yield event, has_checksum
        framer.drop(0, frame.end)
        framer.check_end()
        if not count:
            link.wait(deadline - time.monotonic())


def with_purged(connection: ServerConnection, info: SourceInfo, dumps: ExtraDumps) -> SourceInfo:
    """Return `info` with the GTIDs that a MariaDB source has purged."""
    if info.flavor is Flavor.MYSQL:
        return info
    with checks.refusing_bad_replies(connection):
        # While two commits wait for a semi-sync acknowledgement, which the caller may be the one to send, MariaDB
        # blocks SHOW BINARY LOGS, SHOW BINLOG EVENTS and SHOW MASTER STATUS, even past max_statement_time.
        if info.semi_sync and not info.clusters:
            oldest, first = _read_oldest_file(dumps, info.checksum)
        else:
            oldest, first = _query_oldest_file(connection)
        before = checks.gtid_position(connection, oldest, FIRST_POSITION) if oldest else None
    # Without a position, the file was just purged.
    return info if before is None else replace(info, purged=before, first=first)


def _query_oldest_file(connection: ServerConnection) -> tuple[str, MariadbGtid | None]:
    """Return the oldest binlog file's name and first GTID; '' and None if the account lacks the privilege."""
    try:
        rows = connection.query("SHOW BINARY LOGS")
    except Refused as error:
        if error.code == ER_SPECIFIC_ACCESS_DENIED:
            return "", None
        raise
    oldest = rows[0][0] if rows and rows[0] else None
    if not oldest:
        return "", None
    try:
        events = connection.query(f"SHOW BINLOG EVENTS IN '{checks.escaped(oldest)}' LIMIT {HEAD_EVENTS}")
    except (QueryError, Refused):
        return oldest, None  # the first GTID is optional
    found = next((match for event in events if (match := _FIRST_GTID.match(event[-1] or ""))), None)
    return oldest, None if found is None else MariadbGtid.parse(found[1])


def _read_oldest_file(dumps: ExtraDumps, checksum: ChecksumAlgorithm) -> tuple[str, MariadbGtid | None]:
    """Return the name of a MariaDB server's oldest binlog file, and the GTID at its start if there is one.
    `checksum`: the server's binlog_checksum. Raises ServerError or BinlogError.
    """
    name = ""
    # With server id 0, a dump ends at the end of the binlog, and replaces no other dump.
    command = requests.binlog_dump("", FIRST_POSITION, 0, 0)
    with dumps.read(command, has_checksum=checksum is ChecksumAlgorithm.CRC32) as events:
        try:
            for event, has_checksum in itertools.islice(events, 1 + HEAD_EVENTS):
                if not name:
                    name = Rotate.parse(event, has_checksum).name
                elif event[4] == EventType.MARIADB_GTID:
                    return name, MariadbGtidEvent.parse(event, has_checksum).gtid
                elif event[4] == EventType.ROTATE:
                    break
        except (Disconnected, DumpError) as end:  # after the name, this is the end of a binlog without transactions
            if not name:
                raise (classify(end, by_position=False) if isinstance(end, DumpError) else end) from None
    if not name:
        raise Disconnected(f"the source did not start to send its oldest binlog file within {_TIMEOUT:g} s")
    return name, None
