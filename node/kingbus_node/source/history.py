"""Checks that a server's binlog is still the one that the log copies.

A reset or a restore gives a server a new history under the old identity, file names and even GTIDs. A running dump does
not notice that while the server is idle, and there is no dump while replication is stopped.
"""

from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.constants import FIRST_POSITION, EventType
from kingbus_node.binlog.format_event import is_same_format
from kingbus_node.binlog.position import FilePosition
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import brief_connection
from kingbus_node.dbserver.client.short_dump import HEAD_EVENTS, ShortDump, short_dump
from kingbus_node.dbserver.errors import Disconnected, DumpError
from kingbus_node.dbserver.same_server import check_identity
from kingbus_node.source.errors import Diverged
from kingbus_node.util.addresses import Address
from kingbus_node.wire.errors import ErrorCode

_TIMEOUT: Final = 5.0


@dataclass(frozen=True, slots=True)
class Fingerprint:
    """The bytes that identify a binlog file of the source, up to one of its events."""

    file: str  # as the source calls it
    format: bytes  # its FORMAT_DESCRIPTION event, which holds the file's creation time
    position: int
    event: bytes  # the event at `position`, or its beginning


def check_fingerprint(endpoint: Address, settings: SourceSettings, identity: str, wanted: Fingerprint) -> None:
    """Fetch the events of `wanted` from the server `identity`, and raise Diverged unless it has the same bytes.
    Raises another `ServerError` if it cannot be asked.
    """
    # COM_BINLOG_DUMP has 32 bits for the position. Beyond those, the FORMAT_DESCRIPTION must do.
    position = wanted.position if wanted.position < 1 << 32 else FIRST_POSITION
    with brief_connection(endpoint, settings, _TIMEOUT) as connection:
        check_identity(connection, identity)
        with short_dump(connection, FilePosition(wanted.file, position), timeout=_TIMEOUT) as dump:
            if not _sends(dump, wanted, only_format=position == FIRST_POSITION):
                raise Diverged(f"its {wanted.file} is missing, or differs from the copy in the log")


def _sends(dump: ShortDump, wanted: Fingerprint, *, only_format: bool) -> bool:
    """Return whether a dump begins with the events of `wanted`."""
    try:
        for count, (event, _) in enumerate(dump.events()):
            if event[4] == EventType.FORMAT_DESCRIPTION:
                is_same = is_same_format(bytes(event), wanted.format)
                if only_format or not is_same:
                    return is_same
            elif event[: len(wanted.event)] == wanted.event:
                return True
            elif count == HEAD_EVENTS:
                return False
    except DumpError as error:
        if error.code != ErrorCode.MASTER_FATAL_ERROR_READING_BINLOG:
            raise
        return False
    raise Disconnected(f"the source ended the dump of {wanted.file} early; it may be shutting down")
