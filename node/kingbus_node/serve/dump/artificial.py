"""Artificial events, which give a replica its position when no stored event does.

They have the node's server_id and, except as `returning_reader` needs it, no timestamp. They have a checksum if the
current file has checksums or, before the first FORMAT_DESCRIPTION, if the client asked for checksums. As with MySQL
9.7.4 and MariaDB 10.11.19, a client that SET 'NONE' gets the first ROTATE without a checksum and all later events as
they are in the file.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.build import gtid_list_event, heartbeat_event, make_event, rotate_event
from kingbus_node.binlog.constants import CHECKSUM_LENGTH, FIRST_POSITION, HEADER_LENGTH, EventFlag, EventType
from kingbus_node.binlog.mariadb import MariadbState

_PADDING_BYTES: Final = 256 * 1024  # of one event; the last one may be up to twice as long


@dataclass(slots=True)
class ArtificialEvents:
    """The builder of one dump's artificial events."""

    server_id: int  # the node's own
    heartbeat_version: int  # 1 or 2
    checksum: bool  # whether events end in a CRC32
    file: str = ""  # the name of the file being sent
    next_file: str = ""  # the name in that file's own ROTATE, once that has been sent

    def rotate(self, position: int, timestamp: int = 0) -> bytes:
        """Return a ROTATE event that points to `position` of `file`."""
        return rotate_event(
            self.file, server_id=self.server_id, checksum=self.checksum, position=position, timestamp=timestamp
        )

    def heartbeat(self, position: int) -> bytes:
        """Return a HEARTBEAT event that moves the replica to `position`, unless it has moved on to the next file."""
        file, position = (self.next_file, FIRST_POSITION) if self.next_file else (self.file, position)
        return heartbeat_event(
            file, position, server_id=self.server_id, version=self.heartbeat_version, checksum=self.checksum
        )

    def padding(self, start: int, end: int) -> Iterator[bytes]:
        """Yield IGNORABLE events that take the place of the whole events from position `start` to `end`."""
        overhead = HEADER_LENGTH + (CHECKSUM_LENGTH if self.checksum else 0)
        while (remaining := end - start) >= overhead:
            size = remaining if remaining < 2 * _PADDING_BYTES else _PADDING_BYTES
            start += size
            yield make_event(
                EventType.IGNORABLE,
                bytes(size - overhead),
                server_id=self.server_id,
                checksum=self.checksum,
                log_pos=start,
                flags=EventFlag.IGNORABLE,
            )

    def gtid_list(self, state: MariadbState, position: int, *, until_reached: bool = False) -> bytes:
        """Return a GTID_LIST event with the GTIDs that were sent or skipped up to `position`."""
        return gtid_list_event(
            state, server_id=self.server_id, checksum=self.checksum, log_pos=position, until_reached=until_reached
        )
