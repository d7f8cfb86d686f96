"""Parsers for the commands that a client sends after login.

The first byte of the payload is the command, and the rest are its little-endian arguments. Statements and GTID sets are
left for the caller to parse. Layouts: "Command Phase" in the protocol documentation; COM_REGISTER_SLAVE,
COM_BINLOG_DUMP and COM_BINLOG_DUMP_GTID as captured from MySQL 9.7.4 and MariaDB 10.11.
"""

from dataclasses import dataclass
from enum import IntEnum, IntFlag, StrEnum
from typing import Final

from kingbus_node.wire import limits
from kingbus_node.wire.errors import malformed
from kingbus_node.wire.fields import FieldReader


class Command(IntEnum):
    """Command bytes that a node executes or passes through; all others get ER_UNKNOWN_COM_ERROR."""

    QUIT = 0x01
    INIT_DB = 0x02
    QUERY = 0x03
    FIELD_LIST = 0x04
    REFRESH = 0x07
    STATISTICS = 0x09
    PROCESS_KILL = 0x0C
    DEBUG = 0x0D
    PING = 0x0E
    CHANGE_USER = 0x11
    BINLOG_DUMP = 0x12
    REGISTER_SLAVE = 0x15
    STMT_PREPARE = 0x16
    STMT_EXECUTE = 0x17
    STMT_SEND_LONG_DATA = 0x18
    STMT_CLOSE = 0x19
    STMT_RESET = 0x1A
    SET_OPTION = 0x1B
    STMT_FETCH = 0x1C
    BINLOG_DUMP_GTID = 0x1E
    RESET_CONNECTION = 0x1F


class DumpKind(StrEnum):
    """The way a dump request gives its start position."""

    FILE = "file"
    GTID = "gtid"


class DumpFlag(IntFlag):
    """The flags of a dump command. 0x02 has different meanings in MySQL and MariaDB.

    0x04 means SKIP_TAGGED_GTIDS only from a MySQL replica connected to a server older than 8.3.
    python-mysql-replication sets it in COM_BINLOG_DUMP_GTID as MySQL 5.6's BINLOG_THROUGH_GTID, which servers ignore.
    """

    NON_BLOCK = 0x01
    MYSQL_HEARTBEAT_V2 = 0x02
    MARIADB_ANNOTATE_ROWS = 0x02
    MYSQL_SKIP_TAGGED_GTIDS = 0x04


@dataclass(frozen=True, slots=True)
class DumpRequest:
    """COM_BINLOG_DUMP or COM_BINLOG_DUMP_GTID.

    `flags`: the 16 bits as sent; see `DumpFlag`.
    `server_id`: the replica's; 0 makes the dump non-blocking.
    `file`: up to the first NUL; '' for the first file. Invalid UTF-8 is replaced, and so matches no file.
    `position`: in bytes; 32 bits in a FILE dump, 64 in a GTID dump.
    `gtid_set`: still encoded; b'' in a FILE dump.
    """

    kind: DumpKind
    flags: int
    server_id: int
    file: str
    position: int
    gtid_set: bytes = b""

    @property
    def non_block(self) -> bool:
        """Whether the dump sends EOF at the log's end instead of waiting. Server id 0 implies it (captured)."""
        return bool(self.flags & DumpFlag.NON_BLOCK) or self.server_id == 0


@dataclass(frozen=True, slots=True)
class Registration:
    """COM_REGISTER_SLAVE, for SHOW REPLICAS. `host` and `user` are report_host and report_user; no password is kept."""

    server_id: int
    host: str
    user: str
    port: int
    rank: int
    source_id: int


def _decode_name(raw: bytes) -> str:
    return raw.split(b"\0", 1)[0].decode("utf-8", "replace")


def parse_binlog_dump(arguments: bytes) -> DumpRequest:
    """Parse COM_BINLOG_DUMP: position u32, flags u16, server_id u32, then the file name to the end of the packet."""
    reader = FieldReader(arguments, "COM_BINLOG_DUMP")
    position = reader.integer(4)
    flags = reader.integer(2)
    server_id = reader.integer(4)
    name = reader.rest()[: limits.FILE_NAME]
    return DumpRequest(DumpKind.FILE, flags, server_id, _decode_name(name), position)


def parse_binlog_dump_gtid(arguments: bytes) -> DumpRequest:
    """Parse COM_BINLOG_DUMP_GTID: flags u16, server_id u32, name length u32, name, position u64, length u32, set."""
    reader = FieldReader(arguments, "COM_BINLOG_DUMP_GTID")
    flags = reader.integer(2)
    server_id = reader.integer(4)
    name_length = reader.integer(4)
    if name_length > limits.FILE_NAME:
        raise malformed(f"COM_BINLOG_DUMP_GTID has a file name of {name_length} bytes; the limit is {limits.FILE_NAME}")
    name = _decode_name(reader.fixed(name_length))
    position = reader.integer(8)
    return DumpRequest(DumpKind.GTID, flags, server_id, name, position, reader.fixed(reader.integer(4)))


def parse_register_slave(arguments: bytes) -> Registration:
    """Parse COM_REGISTER_SLAVE: server_id u32; host, user, password (length byte each); port u16, rank u32, id u32."""
    reader = FieldReader(arguments, "COM_REGISTER_SLAVE")
    server_id = reader.integer(4)
    host, user, _ = (reader.fixed(reader.integer(1)).decode("utf-8", "replace") for _ in range(3))
    return Registration(server_id, host, user, reader.integer(2), reader.integer(4), reader.integer(4))


# Value sizes by parameter type, for query attributes ("Binary Protocol Value"). Dates and times have a length byte, and
# all other types are length-encoded strings.
_FIXED_PARAMETERS: Final = {0x01: 1, 0x02: 2, 0x0D: 2, 0x03: 4, 0x09: 4, 0x04: 4, 0x05: 8, 0x08: 8, 0x06: 0, 0xF4: 1}
_TEMPORAL_PARAMETERS: Final = frozenset((0x07, 0x0A, 0x0B, 0x0C))


def parse_query(arguments: bytes, *, attributes: bool) -> bytes:
    """Return the statement of COM_QUERY. If `attributes` were negotiated, skip the query attributes before it."""
    if not attributes:
        return arguments
    reader = FieldReader(arguments, "COM_QUERY")
    count = reader.lenenc_int()
    reader.lenenc_int()  # the number of parameter sets: always 1
    if count == 0:
        return reader.rest()
    if count > limits.QUERY_ATTRIBUTES:
        raise malformed(f"COM_QUERY announces {count} query attributes")
    nulls = reader.fixed((count + 7) // 8)
    reader.integer(1)  # "new parameters bound": always 1
    types: list[int] = []
    for _ in range(count):
        types.append(reader.integer(2) & 0xFF)  # the high byte is the unsigned flag
        reader.lenenc_bytes()  # its name
    for number, kind in enumerate(types):
        if nulls[number // 8] >> (number % 8) & 1:
            continue
        if kind in _FIXED_PARAMETERS:
            reader.fixed(_FIXED_PARAMETERS[kind])
        elif kind in _TEMPORAL_PARAMETERS:
            reader.fixed(reader.integer(1))
        else:
            reader.lenenc_bytes()
    return reader.rest()


def parse_process_kill(arguments: bytes) -> int:
    return FieldReader(arguments, "COM_PROCESS_KILL").integer(4)


def parse_set_option(arguments: bytes) -> int:
    """Return the option of COM_SET_OPTION: 0 turns multi-statement queries on, 1 turns them off."""
    return FieldReader(arguments, "COM_SET_OPTION").integer(2)
