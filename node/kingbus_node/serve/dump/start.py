"""Resolves a dump request to a binlog file and position, or refuses it.

A client asks by file and position (either flavor), by GTID set (MySQL), or by GTID position (MariaDB's
@slave_connect_state, which overrides the file and position).
"""

from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, FIRST_POSITION, HEADER_LENGTH, EventType, Flavor
from kingbus_node.binlog.event import Rotate
from kingbus_node.serve.dump.filters import Filter
from kingbus_node.serve.dump.refusals import impossible_position, position_before_first, position_past_end, unknown_file
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.errors import NoEventError
from kingbus_node.store.reader import LogReader
from kingbus_node.wire.errors import MySQLError

_BLOCK: Final = 65536
_ROTATE_POSITION: Final = 8


class MaybeLateError(Exception):
    """The requested data is missing but may still arrive, because this node may lag behind the client's last server.

    `error` is the error to send if it does not arrive.
    """

    def __init__(self, error: MySQLError) -> None:
        super().__init__(str(error))
        self.error = error


@dataclass(frozen=True, slots=True)
class Start:
    """The file and position at which a dump starts, and its filter."""

    file: FileInfo
    position: int  # of the first event to read
    filter: Filter | None = None
    # A dump by position starts mid-file, so the FORMAT_DESCRIPTION is sent without its position and creation time.
    mid_file: bool = False


def find_file(reader: LogReader, name: str) -> FileInfo:
    """Return the named file, or the oldest for ''. Raises `MySQLError` if it was purged, else `MaybeLateError`."""
    file = reader.file_by_name(name) if name else reader.oldest_file()
    if file is None:
        current = reader.current_file()
        if current is not None and _is_before(name, current.name):
            raise unknown_file()
        raise MaybeLateError(unknown_file())
    return file


def _is_before(name: str, current: str) -> bool:
    """Return whether `name` has the same base name as `current` and a lower number."""
    (base, _, number), (other_base, _, other_number) = name.rpartition("."), current.rpartition(".")
    return base == other_base and number.isdecimal() and other_number.isdecimal() and int(number) < int(other_number)


def check_position(flavor: Flavor, file: FileInfo, requested: str, position: int) -> None:
    """Raise an error unless `position` is within the file. `requested` is the file name that the client sent."""
    mariadb = flavor is Flavor.MARIADB
    if position < FIRST_POSITION:
        raise impossible_position(requested, position) if mariadb else position_before_first()
    if position > file.end_pos:
        error = impossible_position(requested, position) if mariadb else position_past_end()
        raise error if file.closed else MaybeLateError(error)


def _file_rotating_to(reader: LogReader, name: str) -> FileInfo | None:
    """Return the file that ends with a ROTATE to `name`, if the source went away before that file arrived.

    A replica that received the ROTATE asks for `name`. It continues with the next file, whatever its name.
    """
    base, _, number = name.rpartition(".")
    if reader.file_by_name(name) is not None or not number.isdecimal():
        return None
    previous = reader.file_by_name(f"{base}.{int(number) - 1:0{len(number)}d}")
    if previous is None or not previous.closed:
        return None
    for checksum in (CHECKSUM_LENGTH, 0):
        size = HEADER_LENGTH + _ROTATE_POSITION + len(name.encode()) + checksum
        with (
            suppress(NoEventError),
            closing(reader.cursor(*reader.locate(previous.id, previous.end_pos - size))) as cursor,
        ):
            block = cursor.read(_BLOCK)
            event = b"" if block is None else BlockView.of(block).event(0)
            if event[4] == EventType.ROTATE and Rotate.parse(event, bool(checksum)).name == name:
                return previous
    return None


def start_at_position(
    reader: LogReader, flavor: Flavor, requested: str, position: int, filter_: Filter | None
) -> Start:
    """Return the start of a dump by file and position."""
    if position == FIRST_POSITION and (previous := _file_rotating_to(reader, requested)) is not None:
        return Start(previous, previous.end_pos, filter_, mid_file=True)
    file = find_file(reader, requested)
    check_position(flavor, file, requested, position)
    return Start(file, position, filter_, mid_file=position > FIRST_POSITION)
