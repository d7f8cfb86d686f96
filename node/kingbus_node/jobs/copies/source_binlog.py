"""Ties a copy of a source without GTIDs to the log, by the bytes of that server's binlog."""

from itertools import islice
from typing import Final

from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.positions import Anchor, file_position, find_entry
from kingbus_node.binlog.constants import FIRST_POSITION, EventType
from kingbus_node.binlog.event import EventHeader
from kingbus_node.binlog.format_event import is_same_format
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import CONTINUATION, event_of
from kingbus_node.dbserver.client.short_dump import short_dump
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.errors import DumpError
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.names import follows_closely, served_name
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.wire.errors import ErrorCode

_MAX_OFFSET: Final = 2**32 - 1  # that a dump can ask for


def refuse_unless_source(address: Address, server: ServerIdentity, state: LogState) -> None:
    """Raise OperationError unless the server is the one that wrote the log's last file."""
    if server.key != source_identity(state):
        raise OperationError(
            f"{address} is not the source. Without GTIDs, only a copy of the source itself has a position in the "
            "binlogs",
            Reason.POSITION,
            advice="give that with --from",
        )


def other_history(address: Address) -> OperationError:
    """Return the error for a server whose binlog is not the one that the cluster has read."""
    return OperationError(
        f"the binlog of {address} does not continue the cluster's",
        Reason.POSITION,
        cause="it was reset or restored, or has purged the file in which that ends",
        advice=Message("See ", suggest("status")),
    )


def served_position(at_source: FilePosition, earlier: LogState) -> FilePosition | None:
    """Return a position of the source under the cluster's name for its file, which need not have arrived yet. Return
    None if it cannot follow the `earlier` state of the log.
    """
    last = earlier.file
    # The log has no file yet, or the position is before its end, as after a reset of the source.
    if last is None or not at_source.reaches(last.source_end):
        return None
    if at_source.file == last.source_name:
        return at_source._replace(file=last.name)
    # The source has started a few further files since.
    if follows_closely(at_source.file, last.source_name):
        return at_source._replace(file=served_name(at_source.file, last.name, last.source_name))
    return None


def read_anchor(login: Login, address: Address, at_source: FilePosition, earlier: LogState) -> Anchor:
    """Return the anchor for a position that the source has had since the `earlier` state of the log was read. Raises
    OperationError and ServerError.
    """
    position = served_position(at_source, earlier)
    events = _first_events(login, address, at_source._replace(offset=FIRST_POSITION), 1)
    # The position does not continue the log, or the source cannot send the first event of that file.
    if position is None or not events or events[0][4] != EventType.FORMAT_DESCRIPTION:
        raise other_history(address)
    return Anchor(position, EventHeader.parse(events[0]).timestamp)


def check_archive_end(catalog: ArchiveCatalog, end: LogState, login: Login, address: Address) -> None:
    """Raise OperationError unless the server's binlog has the last event of the archive, which ends at `end`. Raises
    ServerError and StoreError.
    """
    position = file_position(end)
    entry = None if position is None else find_entry(catalog, position, catalog.first_from(1) or 1, end.index)
    # The archive has no last event, or a dump cannot ask for its offset, or it spans several packets.
    if end.file is None or entry is None or entry.end_pos > _MAX_OFFSET or entry.packets[-1] >= CONTINUATION:
        raise OperationError(
            f"cannot compare the end of the archive with {address}",
            Reason.BINLOGS,
            advice="Run FLUSH BINARY LOGS there, and try again after archive.interval",
        )
    event = bytes(event_of(memoryview(entry.payload), int(entry.packets[-1])))
    if not has_event(login, address, FilePosition(end.file.source_name, entry.end_pos - len(event)), event):
        raise other_history(address)


def has_event(login: Login, address: Address, at_source: FilePosition, event: bytes) -> bool:
    """Return whether a server's binlog has `event` at a position. Raises OperationError and ServerError."""
    # The first event is the FORMAT_DESCRIPTION, which a server does not always send with the same bytes.
    if at_source.offset == FIRST_POSITION:
        return any(is_same_format(found, event) for found in _first_events(login, address, at_source, 1))
    return _first_events(login, address, at_source, 2)[1:] == [event]


def _first_events(login: Login, address: Address, start: FilePosition, count: int) -> list[bytes]:
    """Return a dump's first events, of which one is the file's FORMAT_DESCRIPTION; none if it lacks the position."""
    try:
        with short_dump(login.connect(address), start) as dump:
            return [bytes(event) for event, _ in islice(dump.events(), 1, 1 + count)]  # after the artificial ROTATE
    except DumpError as error:
        # This is error 1236: the server has purged the file, or the file has no event at that position.
        if error.code == ErrorCode.MASTER_FATAL_ERROR_READING_BINLOG:
            return []
        raise OperationError(
            f"cannot read the binlog of {address}",
            Reason.PRIVILEGES,
            cause=error,
            advice=f"Without GTIDs, {login.user} needs REPLICATION SLAVE",
        ) from error
