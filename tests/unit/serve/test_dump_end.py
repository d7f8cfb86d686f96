"""When a pass-through user's non-blocking dump may end, in virtual time."""

from types import SimpleNamespace

import pytest
from unit.serve.fakes import SOURCE_UUID

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.serve.passthrough.route import Route
from kingbus_node.serve.passthrough.source_end import DumpEnd, SourceEnd
from kingbus_node.wire.errors import ErrorCode, MySQLError

FILE = "binlog.000001"
END = SourceEnd(Route(None, "source", 1, ()), FilePosition(FILE, 900), f"{SOURCE_UUID}:1-9")


class Log:
    """A log with one entry and 100 bytes for each transaction. It has 5 of the source's 9."""

    def __init__(self):
        self.now = 0.0
        self.file_id = 1
        self.unlogged = GtidSet.parse("")
        self.metadata = SimpleNamespace(source=SimpleNamespace(key="source", since_file=1))
        self.dump = DumpEnd(lambda: self, [END].pop, lambda: self.now)  # the source answers only once
        self.grow_to(5)

    def grow_to(self, count):
        self.visible_index = count
        self.end_pos = 100 * count
        self.position = GtidSet.parse(f"{SOURCE_UUID}:1-{count}")
        self.file = SimpleNamespace(source_end=FilePosition(FILE, self.end_pos))


def assert_fails(log):
    with pytest.raises(MySQLError) as raised:
        log.dump.is_reached(log.visible_index)
    assert raised.value.code == ErrorCode.SERVER_SHUTDOWN


def test_dump_waits_while_the_log_grows_and_ends_after_it_has_sent_the_sources_end():
    log = Log()
    for count in range(5, 10):
        log.now += 20
        log.grow_to(count)
        assert not log.dump.is_reached(count - 1)
    log.grow_to(12)
    assert log.dump.is_reached(9)


def test_dump_fails_if_the_log_stops_growing():
    log = Log()
    assert not log.dump.is_reached(5)
    log.now += 30
    assert_fails(log)


def test_position_of_another_source_does_not_complete_a_dump():
    log = Log()
    log.metadata.source.since_file = log.file_id = 2
    log.grow_to(12)
    assert_fails(log)


def test_gtids_complete_a_dump_only_once_the_log_is_idle():
    log = Log()
    log.unlogged = GtidSet.parse(f"{SOURCE_UUID}:6-9")
    assert not log.dump.is_reached(5)
    log.now += 1
    assert log.dump.is_reached(5)
