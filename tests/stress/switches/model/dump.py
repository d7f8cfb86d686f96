"""Reads the events of one dump, and asserts what a real replica guarantees for as long as that dump lasts.

1. Every event has a correct checksum, and the first format description also describes all later files.
2. A table id always has the same table and definition.
3. A file's PREVIOUS_GTIDS or GTID list has exactly the transactions before it. No transaction arrives twice.
4. File numbers and the times in their headers rise, and so do the positions within a file.
5. A heartbeat names the place that the reader has reached.
6. MariaDB's BINLOG_CHECKPOINT names the current file, or one shortly before it.

A real replica's files have no gaps either. A node's do, so a position may jump ahead before a file's first transaction.
"""

import struct
import zlib
from compression import zstd
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import NamedTuple

from stress.switches.model.gtids import MariadbGtids, MysqlGtids

_HEADER = struct.Struct("<IBIIIH")
_CHECKSUM_BYTES = 4
_TABLE_ID_BYTES = 6
_POST_HEADER_LENGTHS_OFFSET = 56  # in a format description, plus the event's type
_ARTIFICIAL = 0x20
_FIRST_POSITION = 4
_CHECKPOINT_LAG = 5  # files
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"


class Kind(IntEnum):
    ROTATE = 4
    FORMAT_DESCRIPTION = 15
    XID = 16
    TABLE_MAP = 19
    WRITE_ROWS_V1 = 23
    HEARTBEAT = 27
    WRITE_ROWS = 30
    GTID = 33
    PREVIOUS_GTIDS = 35
    TRANSACTION_PAYLOAD = 40
    BINLOG_CHECKPOINT = 161
    MARIADB_GTID = 162
    GTID_LIST = 163


class Header(NamedTuple):
    time: int
    kind: int
    server_id: int
    size: int
    end: int
    flags: int


@dataclass(frozen=True)
class Place:
    """A place in the log. After a start by position, `gtids` lacks the earlier transactions until a file begins."""

    file: str
    position: int
    gtids: MysqlGtids | MariadbGtids
    has_all_gtids: bool


class Boundary(NamedTuple):
    """A place at which a reader can resume: after a commit with these rows, or at the start of a file."""

    place: Place
    rows: list[dict]


class Dump:
    """The state of one dump from `start`. It reports the rows of `tables`, and ignores all other table ids."""

    def __init__(self, start, tables, *, by_gtid):
        self._place = replace(start, file="", position=0) if by_gtid else start
        self._requested = start.gtids if by_gtid else type(start.gtids)()
        self._by_gtid = by_gtid
        self._tables = tables
        self._format = b""
        self._file_time = 0
        self._is_at_file_head = False
        self._definitions = {}
        self._uncommitted = []

    def take(self, event):
        """Check an event, and return the boundary that follows it, if any."""
        header = Header(*_HEADER.unpack_from(event))
        content, checksum = event[:-_CHECKSUM_BYTES], int.from_bytes(event[-_CHECKSUM_BYTES:], "little")
        self._expect(header.size == len(event), f"{header} has {len(event)} bytes")
        self._expect(zlib.crc32(content) == checksum, f"{header} has a wrong checksum")
        body = content[_HEADER.size :]
        if header.kind == Kind.ROTATE:
            return self._rotate(body[8:].decode(), int.from_bytes(body[:8], "little"))
        if header.kind == Kind.HEARTBEAT:
            return self._check_heartbeat(body.decode(), header.end)
        if header.kind == Kind.FORMAT_DESCRIPTION:
            self._describe_format(header, body)
        if header.end:  # a repeated format description has none
            self._advance(header)
        return self._take_content(header, body)

    def _expect(self, condition, fault):
        assert condition, f"at {self._place.file}:{self._place.position}, {fault}"

    def _rotate(self, file, position):
        old = self._place
        is_ahead = (_number(file), position) >= (_number(old.file), old.position)
        self._expect(is_ahead, f"a ROTATE leads back to {file}:{position}")
        self._place = replace(old, file=file, position=position)
        self._is_at_file_head = position == _FIRST_POSITION
        return Boundary(self._place, []) if self._is_at_file_head and file != old.file else None

    def _check_heartbeat(self, file, position):
        place = self._place
        may_skip = self._by_gtid or self._is_at_file_head
        is_reached = position >= place.position if may_skip else position == place.position
        self._expect(file == place.file and is_reached, f"a heartbeat names {file}:{position}")
        self._place = replace(place, position=position)

    def _describe_format(self, header, body):
        self._format = self._format or body
        self._expect(header.time >= self._file_time, "the file is older than the one before it")
        self._file_time = header.time

    def _advance(self, header):
        if not header.flags & _ARTIFICIAL:
            self._expect(header.end > self._place.position, f"the next event is {header}")
        self._place = replace(self._place, position=header.end)

    def _take_content(self, header, body):
        gtids = self._place.gtids
        match header.kind:
            case Kind.PREVIOUS_GTIDS | Kind.GTID_LIST:
                self._take_earlier_gtids(gtids.of_file_head(body))
            case Kind.BINLOG_CHECKPOINT:
                self._check_checkpoint(body[4:].decode())
            case Kind.GTID | Kind.MARIADB_GTID:
                self._begin(gtids.of_transaction(body, header.server_id))
            case Kind.TABLE_MAP:
                self._map_table(body[:_TABLE_ID_BYTES], body[self._post_header_length(header) :])
            case Kind.WRITE_ROWS | Kind.WRITE_ROWS_V1:
                self._take_rows(body[:_TABLE_ID_BYTES], body[self._post_header_length(header) :])
            case Kind.TRANSACTION_PAYLOAD:
                return self._take_payload(zstd.decompress(body[body.index(_ZSTD_MAGIC) :]))
            case Kind.XID:
                return Boundary(self._place, self._uncommitted)
        return None

    def _post_header_length(self, header):
        return self._format[_POST_HEADER_LENGTHS_OFFSET + header.kind]

    def _take_earlier_gtids(self, listed):
        place = self._place
        computed = listed | self._requested  # a dump by GTID may begin before the requested set ends
        expected = place.gtids if place.has_all_gtids else place.gtids | computed
        self._expect(computed == expected, f"the file's earlier GTIDs are {listed}, but {expected} have been executed")
        self._place = replace(place, gtids=computed, has_all_gtids=True)

    def _check_checkpoint(self, file):
        lag = _number(self._place.file) - _number(file)
        self._expect(0 <= lag <= _CHECKPOINT_LAG, f"a BINLOG_CHECKPOINT names {file}")

    def _begin(self, gtid):
        place = self._place
        executed = place.gtids | gtid
        self._expect(executed != place.gtids, f"{gtid} arrives, which is part of {place.gtids}")
        self._place = replace(place, gtids=executed)
        self._is_at_file_head = False
        self._uncommitted = []

    def _map_table(self, table_id, definition):
        known = self._definitions.setdefault(table_id, definition)
        number = int.from_bytes(table_id, "little")
        self._expect(known == definition, f"table id {number} was {_name(known)}, and now is {_name(definition)}")

    def _take_rows(self, table_id, data):
        database, _, table = _name(self._definitions[table_id]).partition(".")
        if database == "shop" and table in self._tables:
            self._uncommitted += [{"table": table, "data": row} for row in _decode_rows(data)]

    def _take_payload(self, events):
        """Take the events of a compressed transaction, which have neither checksums nor positions."""
        boundary = None
        while events:
            header = Header(*_HEADER.unpack_from(events))
            boundary = self._take_content(header, events[_HEADER.size : header.size])
            events = events[header.size :]
        return boundary


def _number(file):
    return int(file.rpartition(".")[2] or 0)


def _name(definition):
    """Return `database.table`. A table map has each name between its length and a zero byte."""
    database, table, _ = definition.split(b"\0", 2)
    return f"{database[1:].decode()}.{table[1:].decode()}"


def _decode_rows(data):
    """Yield the rows of a table with an INT, a short VARCHAR and a BIGINT, none of which is NULL."""
    offset = 2  # the number of columns, and their bitmap
    while offset < len(data):
        layout = struct.Struct(f"<xix{data[offset + 5]}sq")
        key, label, written = layout.unpack_from(data, offset)
        yield {"id": key, "label": label.decode(), "written": written}
        offset += layout.size
