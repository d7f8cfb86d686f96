"""Encodes what a replica sends: the commands that start a dump, and semi-sync acknowledgements.

The layouts were captured from replicas of MySQL 9.7.4 and MariaDB 10.11. All integers are little-endian.
`wire.commands` parses the same commands.
"""

import struct

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.wire.commands import Command, DumpFlag

SEMI_SYNC_MAGIC = 0xEF
"""First byte of a semi-sync prefix in an event's packet, and of an acknowledgement."""
MARIADB_CAPABILITY = 4
"""MARIA_SLAVE_CAPABILITY_GTID: send events unchanged, including checkpoints, GTIDs and GTID lists."""


def replica_flags(dialect: Dialect) -> int:
    """Return the flags of the dump that feeds the log."""
    if dialect.is_mariadb:
        return int(DumpFlag.MARIADB_ANNOTATE_ROWS)
    if dialect.has_tagged_gtids:
        return int(DumpFlag.MYSQL_HEARTBEAT_V2)
    return DumpFlag.MYSQL_HEARTBEAT_V2 | DumpFlag.MYSQL_SKIP_TAGGED_GTIDS


def binlog_dump(file: str, position: int, flags: int, server_id: int) -> bytes:
    """Encode COM_BINLOG_DUMP. `file` '' means the oldest file. Raises ValueError unless `position` fits 32 bits."""
    if not 4 <= position < 1 << 32:
        raise ValueError(f"expected a position from 4 to 2**32 - 1, found {position}")
    return struct.pack("<BIHI", Command.BINLOG_DUMP, position, flags, server_id) + file.encode()


def binlog_dump_gtid(file: str, position: int, flags: int, server_id: int, gtid_set: bytes) -> bytes:
    """Encode COM_BINLOG_DUMP_GTID. `gtid_set`: the encoded GTIDs to skip. With `file` '', the source starts at the
    newest file that is preceded only by GTIDs of the set. Otherwise it starts at `position` (64 bits) of that file, and
    still skips the set (observed with MySQL 9.7.4; Binlog_sender::check_start_file).
    """
    name = file.encode()
    head = struct.pack("<BHII", Command.BINLOG_DUMP_GTID, flags, server_id, len(name))
    return head + name + struct.pack("<QI", position, len(gtid_set)) + gtid_set


def register_slave(server_id: int, host: str, port: int) -> bytes:
    """Encode COM_REGISTER_SLAVE, for SHOW REPLICAS on the source. Like a replica, leave user and password empty."""
    name = host.encode()[:60]
    head = struct.pack("<BIB", Command.REGISTER_SLAVE, server_id, len(name))
    return head + name + struct.pack("<BBHII", 0, 0, port, 0, 0)


def semi_sync_ack(file: str, position: int) -> bytes:
    """Encode a whole packet, with header and sequence 0, that acknowledges `file` up to `position`."""
    name = file.encode()
    return struct.pack("<I", 9 + len(name))[:3] + struct.pack("<BBQ", 0, SEMI_SYNC_MAGIC, position) + name
