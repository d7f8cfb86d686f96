"""Builds row events, and searches them."""

import struct

from support.binlogs.make import Maker

from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.table_names import TablePattern
from kingbus_node.jobs.recovery.search.model import Criteria, Gap, Match, Run
from kingbus_node.jobs.recovery.search.search import Search

FILE, PLAIN = Maker(), Maker(checksum=False)
MIB = 1 << 20


def table_map(name, maker=FILE, types=b"\xfc"):
    """Return the TABLE_MAP of d.`name`, with one LONGBLOB column. The table's id is its name."""
    return maker.event(EventType.TABLE_MAP, name.ljust(8, b"\0") + b"\1d\0\1" + name + b"\0\1" + types + b"\1\4\1")


def rows_start(name):
    return name.ljust(8, b"\0") + b"\2\0\1\1"


def rows(name, count, maker=FILE, kind=EventType.DELETE_ROWS):
    return maker.event(kind, rows_start(name) + b"\0\1\0\0\0x" * count)


def delete(number, name=b"t", count=1, second=None):
    gtid = FILE.gtid(number)
    if second is not None:
        gtid = PLAIN.event(EventType.MARIADB_GTID, struct.pack("<QIB6x", number, 0, 0))
        return [struct.pack("<I", second) + gtid[4:], table_map(name, PLAIN), rows(name, count, PLAIN), PLAIN.xid()]
    return [gtid, FILE.query(b"BEGIN"), table_map(name), rows(name, count), FILE.xid()]


def payload(packed, size):
    fields = b"\2\1\0" + b"\3\x09\xfe" + size.to_bytes(8, "little") + b"\0"
    return FILE.event(EventType.TRANSACTION_PAYLOAD, fields + packed)


def found(*parts, spool=None, **criteria):
    """Search lists of chunks and gaps. Return each match as (GTID number, table, rows), and gaps and notes as types."""
    binlogs = [part if isinstance(part, Gap) else Run("f", 4, iter(part)) for part in parts]
    out = []
    for each in Search(Criteria(**criteria), spool).run(binlogs):
        if isinstance(each, Match):
            number = int(each.gtid.replace("-", ":").rpartition(":")[2])
            out += [(number, str(change.table), change.rows) for change in each.changes]
        else:
            out.append(type(each))
    return out


def tables(*patterns):
    return [TablePattern.parse(pattern, ignore_case=True) for pattern in patterns]


def large_row(size):
    """Yield the rows of an event in chunks: one value of `size` bytes, and a NULL."""
    yield b"\0" + size.to_bytes(4, "little")
    yield from (bytes(MIB) for _ in range(size // MIB))
    yield b"\1"


def large_event(size):
    start = PLAIN.event(EventType.DELETE_ROWS, rows_start(b"t"))
    yield start[:9] + (len(start) + size + 6).to_bytes(4, "little") + start[13:]
    yield from large_row(size)
