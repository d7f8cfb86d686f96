"""Reading one file of the archive for an undo."""

import struct

from kingbus_node.binlog.constants import EventType
from kingbus_node.jobs.recovery.search.model import IncompleteError, Run
from kingbus_node.jobs.recovery.undo.log import _ArchivedFile


def event(code, start):
    return struct.pack("<IBIIIHx", 0, code, 1, 20, start + 20, 0)


def test_transaction_that_was_cancelled_and_sent_again_is_read_once():
    header = event(EventType.FORMAT_DESCRIPTION, 4)
    events = [event(EventType.MARIADB_GTID, 100), event(EventType.QUERY, 120), event(EventType.XID, 140)]

    def interrupted():
        yield from events[:2]
        raise IncompleteError

    runs = Run("b.1", 100, interrupted()), Run("b.1", 100, iter(events)), Run("b.2", 4, iter([header]))
    file = _ArchivedFile("b.1", iter([Run("b.1", 4, iter([header]))]), iter(runs))
    assert [block.data for block in file.read(100)] == [header, *events]
