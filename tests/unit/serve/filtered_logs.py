"""Logs of row transactions for a filtered user, and a short notation for the events that it receives."""

import struct
import zlib
from compression import zstd
from contextlib import contextmanager

from support.binlogs.make import Maker
from unit.serve.dumps import ServedLog, with_positions
from unit.serve.growing_log import MAKER, GrowingLog

from kingbus_node.binlog.build import lenenc_int
from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.event import Query
from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.store.source_variables import SourceVariables

SECRET = b"SECRET"
SHOP = TableFilter(("shop.*",), ("shop.cards",))
FILTERED = {"tables": SHOP, "client_name": "pymysql", "user": "cdc"}
"""The `ConnectionInfo` of a CDC library whose user sees shop.orders and shop.items."""
REPLICA = {**FILTERED, "client_name": "libmysql", "replica": True}
INNER = Maker(checksum=False)
TABLES = ("shop.orders", "shop.items", "shop.cards", "hr.pay")
ALLOWED = TABLES[:2]
_VARIABLES = b"\0\0\0\0\4" + b"\1" + bytes(8) + b"\6\3std" + b"\4\xff\0\xff\0\xff\0"  # the least that MySQL writes


@contextmanager
def served_log(directory, flavor=Flavor.MYSQL, variables=None, **options):
    stored = SourceVariables({"lower_case_table_names": 0, **(variables or {})}, {}).to_metadata("")
    with ServedLog(directory, flavor, metadata=stored, **options) as served:
        yield served


def query(text, maker=MAKER):
    return maker.query(text.encode(), b"shop", _VARIABLES)


def table_map(name, maker=MAKER, number=None):
    names = b"".join(bytes([len(part)]) + part.encode() + b"\0" for part in name.split("."))
    number = TABLES.index(name) if number is None else number
    return maker.event(EventType.TABLE_MAP, number.to_bytes(8, "little") + names + b"\1\xfc\1\4\0")


def rows(name, maker=MAKER, *, end=False, size=10, number=None):
    number = TABLES.index(name) if number is None else number
    value = (b"public" if name in ALLOWED else SECRET).ljust(size, b".")
    return maker.event(EventType.WRITE_ROWS, number.to_bytes(6, "little") + bytes([end, 0]) + b"\2\0\1\1\0" + value)


def compressed_rows(name, size=10):
    """Return a MariaDB compressed row event that ends its statement, and the ordinary event that it stands for."""
    start, value = TABLES.index(name).to_bytes(6, "little") + b"\1\0\1\1", b"\0" + b"v" * size
    packed = b"\x84" + len(value).to_bytes(4, "big") + zlib.compress(value)
    return MAKER.event(EventType.WRITE_ROWS_COMPRESSED_V1, start + packed), MAKER.event(23, start + value)


def statement(*names, maker=MAKER, size=10, unchanged=()):
    """Return the events of a statement that changes these tables in turn, and maps those in `unchanged` too."""
    maps = [table_map(name, maker) for name in dict.fromkeys((*names, *unchanged))]
    changes = [rows(name, maker, end=number == len(names), size=size) for number, name in enumerate(names, 1)]
    return [maker.event(EventType.ROWS_QUERY, b"\6" + SECRET), *maps, *changes]


def payload(events, declared=None):
    data = b"".join(events)
    return payload_of(zstd.compress(data), len(data) if declared is None else declared)


def payload_of(packed, size):
    fields = ((2, lenenc_int(0)), (3, lenenc_int(size)), (1, lenenc_int(len(packed))))
    head = b"".join(bytes([key, len(value)]) + value for key, value in fields)
    return MAKER.event(EventType.TRANSACTION_PAYLOAD, head + b"\0" + packed)


class RowLog(GrowingLog):
    def commit(self, *events):
        """Append a GTID and these events."""
        self.number += 1
        return self.append([MAKER.gtid(self.number), *events])

    def rows(self, *statements, compressed=False, size=10):
        """Append a transaction. Each statement is a list of the tables that it changes."""
        maker = INNER if compressed else MAKER
        body = [event for names in statements for event in statement(*names, maker=maker, size=size)]
        events = [query("BEGIN", maker), *body, maker.xid()]
        return self.commit(*([payload(events)] if compressed else events))

    def prepare(self, xid, *names):
        identifier = f"X'{xid.encode().hex()}',X'',1"
        prepare = MAKER.event(EventType.XA_PREPARE, struct.pack("<BIII", 0, 1, len(xid), 0) + xid.encode())
        return self.commit(query(f"XA START {identifier}"), *statement(*names), query(f"XA END {identifier}"), prepare)

    def commit_xa(self, xid):
        return self.commit(query(f"XA COMMIT X'{xid.encode().hex()}',X'',1"))


def mariadb_file(served, events):
    head = [MAKER.format_description("10.11.18-MariaDB"), MAKER.event(EventType.GTID_LIST, bytes(6))]
    stored = with_positions([*head, *events])
    served.importer.events("binlog.000001", stored)
    return stored[2:]


def body(events):
    """Return the events without those that belong to no transaction."""
    between = (EventType.ROTATE, EventType.FORMAT_DESCRIPTION, EventType.PREVIOUS_GTIDS, EventType.GTID_LIST)
    return [event for event in events if event[4] not in (*between, EventType.HEARTBEAT)]


def notation(events):
    """Return a word for each event of a transaction, after checking its size and checksum, and that it is no secret."""
    for event in events:
        assert int.from_bytes(event[9:13], "little") == len(event)
        assert SECRET not in event
    assert all(map(has_valid_crc, body(events)))
    return [_word(event) for event in body(events)]


def _word(event):
    match event[4]:
        case EventType.QUERY:
            return Query.parse(event, True).statement.decode().rstrip()
        case EventType.TABLE_MAP:
            return f"map {TABLES[event[19]]}"
        case EventType.WRITE_ROWS | EventType.WRITE_ROWS_V1:
            return f"rows {TABLES[event[19]]}" + " end" * (event[25] & 1)
    return EventType(event[4]).name


def log_pos(event):
    return int.from_bytes(event[13:17], "little")
