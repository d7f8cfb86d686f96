"""Kinds of clients, as the arguments of `ServedLog.start`, and the ways in which a log passes to another source."""

from unit.serve.binlogs import events_of
from unit.serve.dumps import CAPABLE
from unit.serve.growing_log import MAKER

from kingbus_node.binlog.constants import BINLOG_MAGIC, EventType
from kingbus_node.binlog.stream import Reader, unpack_payload

PYTHON = {"variables": CAPABLE, "client_name": "pymysql"}
CANAL = {"variables": {**CAPABLE, "slave_uuid": b"0b0e7e2e-0000-0000-0000-000000000001"}}
MYSQLBINLOG = {"client_name": "libmysql", "program_name": "mysqlbinlog"}
SERVER = {"replica": True, "client_name": "libmysql"}
KINGBUS = {"variables": CAPABLE, "client_name": "pymysql", "program_name": "kingbus"}
GO_MYSQL = {"replica": True, "client_name": "go-mysql"}
JAVA = {}
ROTATE = MAKER.event(EventType.ROTATE, bytes(8) + b"next")
STOP = MAKER.event(EventType.STOP)
CHANGES = {
    "shutdown": (STOP, 2, True),
    "crash": (None, 2, True),
    "crash during a rotation": (ROTATE, 2, True),
    "restart that a dump by GTID does not report": (STOP, 2, False),
    "switch": (None, 100_002, False),
    "switch after a rotation": (ROTATE, 100_002, False),
}
"""The last event of the first file, the number of the second, and whether its header tells of a server's start."""


def name_of(number):
    return f"binlog.{number:06}"


def unpacked(events):
    """Yield the events, with those inside each compressed transaction in its place."""
    for event in events:
        if event[4] == EventType.TRANSACTION_PAYLOAD:
            yield from events_of(BINLOG_MAGIC + b"".join(unpack_payload(Reader([event[:-4]]))))
        else:
            yield event
