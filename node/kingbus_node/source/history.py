"""Checks that a server's binlog is still the one that the log copies.

A reset or a restore gives a server a new history under the old identity, file names and even GTIDs. A running dump does
not notice that while the server is idle, and there is no dump while replication is stopped.
"""

from __future__ import annotations

import threading
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, FIRST_POSITION, HEADER_LENGTH, EventType
from kingbus_node.binlog.position import FilePosition
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client import requests
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.client.link import DumpSocket
from kingbus_node.dbserver.errors import Disconnected, DumpError, QueryError, Refused
from kingbus_node.dbserver.facts.identity import IDENTITY_VARIABLES
from kingbus_node.source.checks import MARIADB_CAPABILITY
from kingbus_node.source.errors import Diverged
from kingbus_node.source.extra_dump import HEAD_EVENTS, read_events
from kingbus_node.source.refusals import FATAL_READING_BINLOG
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup
from kingbus_node.wire.commands import DumpFlag

FORMAT_CREATED: Final = slice(HEADER_LENGTH + 52, HEADER_LENGTH + 56)
LOG_POS: Final = 13
_TIMEOUT: Final = 5.0
_NO_SERVER_ID: Final = 0  # a dump with this id ends no other dump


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
    command = requests.binlog_dump(wanted.file, position, int(DumpFlag.NON_BLOCK), _NO_SERVER_ID)
    with (
        closing(Wakeup()) as wakeup,
        closing(ServerConnection.open(endpoint, settings, wakeup, timeout=_TIMEOUT)) as connection,
    ):
        connection.set_timeout(_TIMEOUT)
        check_identity(connection, identity)
        connection.query(
            "SET @master_binlog_checksum = @@GLOBAL.binlog_checksum, "
            f"@source_binlog_checksum = @@GLOBAL.binlog_checksum, @mariadb_slave_capability = {MARIADB_CAPABILITY}"
        )
        with closing(connection.start_dump(command, wakeup)) as link:
            if not _sends(link, wanted, only_format=position == FIRST_POSITION):
                raise Diverged(f"its {wanted.file} is missing, or differs from the copy in the log")


def _sends(link: DumpSocket, wanted: Fingerprint, *, only_format: bool) -> bool:
    """Return whether a dump begins with the events of `wanted`."""
    try:
        for count, (event, _) in enumerate(read_events(link, threading.Event(), seconds=_TIMEOUT)):
            if event[4] == EventType.FORMAT_DESCRIPTION:
                is_same = is_same_format(bytes(event), wanted.format)
                if only_format or not is_same:
                    return is_same
            elif event[: len(wanted.event)] == wanted.event:
                return True
            elif count == HEAD_EVENTS:
                return False
    except DumpError as error:
        if error.code != FATAL_READING_BINLOG:
            raise
        return False
    raise Disconnected(f"the source did not send {wanted.file} within {_TIMEOUT:g} s")


def is_same_format(event: bytes, other: bytes) -> bool:
    """Return whether two FORMAT_DESCRIPTION events are equal, apart from the fields that a dump changes."""
    return _stable_fields(event) == _stable_fields(other)


def _stable_fields(event: bytes) -> bytes:
    changed = bytearray(event[:-CHECKSUM_LENGTH])
    changed[LOG_POS:HEADER_LENGTH] = bytes(6)  # log_pos and the flags after it
    changed[FORMAT_CREATED] = bytes(4)
    return bytes(changed)


def check_identity(connection: ServerConnection, identity: str) -> None:
    """Raise Refused unless `connection` leads to the server with this `SourceInfo.identity`."""
    found = server_identity(connection)
    if identity != found:
        raise Refused(f"{connection.endpoint} leads to several servers: expected {identity}, found {found}")


def server_identity(connection: ServerConnection) -> str:
    """Return the `SourceInfo.identity` of the server that `connection` leads to."""
    kind = "uuid" if connection.dialect.has_server_uuid else "server_id"
    return f"{kind}:{connection.query(f'SELECT LOWER(@@GLOBAL.{IDENTITY_VARIABLES[kind]})')[0][0]}"


def binlog_end(connection: ServerConnection) -> FilePosition:
    """Return the position at which the server's binlog ends. The account needs REPLICATION CLIENT."""
    try:
        rows = connection.query("SHOW BINARY LOG STATUS")
    except QueryError:  # MariaDB, and MySQL before 8.2
        rows = connection.query("SHOW MASTER STATUS")
    if not rows:
        raise Refused("the source has binary logging disabled")
    name, position, *_ = rows[0]
    return FilePosition(str(name), int(position or 0))
