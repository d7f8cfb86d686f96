"""For a tool, a file's header and its transactions add up to all that was executed, also if the file has a gap."""

import pytest
from support.binlogs.make import Maker
from unit.serve.dumps import CAPABLE, ServedLog, by_position, with_positions
from unit.serve.growing_log import gtid_range
from unit.serve.source_changes import KINGBUS, MYSQLBINLOG, ROTATE, SERVER, name_of

from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.event import parse_checkpoint, parse_gtid_list, parse_previous_gtids
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState

MAKER = Maker()


class Switched:
    """A log whose first source has committed three transactions."""

    def __init__(self, served):
        self.served = served
        self.is_mariadb = served.flavor is Flavor.MARIADB
        self.add(1, 0, 1, 2, 3)

    def up_to(self, number):
        if self.is_mariadb:
            return MariadbState.parse(f"0-1-{number}" if number else "")
        return GtidSet.parse(gtid_range(1, number) if number else "")

    def add(self, number, previous, *transactions, skip=0, end=()):
        """Add a file whose header names the GTIDs up to `previous`. Return that event."""
        kind = EventType.GTID_LIST if self.is_mariadb else EventType.PREVIOUS_GTIDS
        head = with_positions([MAKER.format_description(), MAKER.event(kind, self.up_to(previous).encode())])
        self.served.importer.events(name_of(number), head, name_of(number % 100_000))
        self.served.importer.skip(skip)
        events = []
        for gtid in transactions:
            begin = [MAKER.mariadb_gtid(0, 1, gtid)] if self.is_mariadb else [MAKER.gtid(gtid), MAKER.query(b"BEGIN")]
            events += [*begin, MAKER.xid()]
        if events or end:
            self.served.importer.append_events(with_positions([*events, *end], 4 + sum(map(len, head)) + skip))
        return head[1]

    def header(self, number, **client):
        return self.served.run(by_position(4, name_of(number)), **{"variables": CAPABLE, **client}).events[2]

    def gtids_in(self, event):
        assert has_valid_crc(event)
        return parse_gtid_list(event, True) if self.is_mariadb else parse_previous_gtids(event, True)


@pytest.fixture(params=Flavor)
def log(tmp_path, request):
    with ServedLog(tmp_path, request.param) as served:
        yield Switched(served)


@pytest.mark.parametrize("client", [{}, {"replica": True}, {"uncompress_events": True}])
@pytest.mark.parametrize("transactions", [(), (4,)], ids=["before the gap is known", "after it"])
def test_header_of_a_file_with_a_gap_has_the_transactions_that_were_left_out(log, client, transactions):
    stored = log.add(100_001, 0, *transactions, skip=500)
    sent = log.header(100_001, **client)
    assert log.gtids_in(sent) == log.up_to(3)
    assert (sent[:9], sent[13:19]) == (stored[:9], stored[13:19])


def test_source_that_is_behind_the_log_gets_a_complete_header_in_its_next_file_too(log):
    log.add(100_001, 0, skip=500, end=[ROTATE])
    log.add(100_002, 2)
    assert log.gtids_in(log.header(100_002)) == log.up_to(3)


@pytest.mark.parametrize("client", [SERVER, KINGBUS, MYSQLBINLOG, {"keep_table_ids": True}])
def test_replicas_and_copiers_get_the_stored_header(log, client):
    stored = log.add(100_001, 1, 4, skip=500)
    assert log.header(100_001, **client) == stored


def test_mariadb_client_without_gtid_support_gets_a_substitute_for_the_header(tmp_path):
    with ServedLog(tmp_path, Flavor.MARIADB) as served:
        log = Switched(served)
        log.add(100_001, 1, skip=500)
        assert log.header(100_001, variables={"master_binlog_checksum": b"CRC32"})[4] == EventType.QUERY


@pytest.mark.parametrize(("client", "number"), [({}, 1_000_001), ({"uncompress_events": True}, 1_000_001), (SERVER, 1)])
def test_checkpoint_in_a_renamed_file_has_the_new_name_for_tools(tmp_path, client, number):
    checkpoint = MAKER.event(EventType.BINLOG_CHECKPOINT, b"\x0d\0\0\0" + name_of(1).encode())
    with ServedLog(tmp_path, Flavor.MARIADB) as served:
        Switched(served).add(1_000_001, 3, 4, end=[checkpoint])
        sent = served.run(by_position(4, name_of(1_000_001)), variables=CAPABLE, **client).events[-1]
    assert has_valid_crc(sent)
    assert parse_checkpoint(sent, True) == name_of(number)


@pytest.mark.parametrize("previous", [3, 5])
def test_header_that_lacks_nothing_is_sent_as_it_is(log, previous):
    stored = log.add(100_001, previous, previous + 1)
    assert log.header(100_001) == stored
