"""Short dumps on every server release, with the replication account."""

from contextlib import closing

import pytest

from kingbus_node.binlog.constants import FIRST_POSITION, MAX_PACKET, EventType
from kingbus_node.binlog.event import Rotate, gtid_text
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import Events
from kingbus_node.dbserver.client.connection import Interrupter
from kingbus_node.dbserver.client.short_dump import OLDEST_FILE, short_dump
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.errors import DumpError, Stopped
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end, read_binlog_files
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.util.addresses import Address
from kingbus_node.wire.errors import ErrorCode

GTID_EVENTS = (EventType.GTID, EventType.MARIADB_GTID)


@pytest.fixture(scope="module", params=RELEASES)
def source(request, module_pool):
    server = module_pool.server(request.param, {"max-allowed-packet": "64M"})
    server.sql("CREATE DATABASE shop", "CREATE TABLE shop.notes (id INT PRIMARY KEY AUTO_INCREMENT, body LONGBLOB)")
    yield server
    server.kill()


def connect(server):
    return Login(REPLICATION_USER, REPLICATION_PASSWORD.encode()).connect(Address("127.0.0.1", server.port))


def ask(server, read):
    with closing(connect(server)) as connection:
        return read(connection)


def test_dump_by_gtid_sends_only_later_transactions(source):
    before = ask(source, read_gtids).executed
    source.sql("INSERT INTO shop.notes (body) VALUES ('later')")
    with short_dump(connect(source), before) as dump:
        gtids = [gtid_text(event, has_checksum) for event, has_checksum in dump.events() if event[4] in GTID_EVENTS]
    assert gtids == [str(ask(source, read_gtids).executed.beyond(before))]


def test_dump_by_position_sends_every_byte_up_to_the_end(source):
    start = ask(source, read_binlog_end)
    source.sql(f"INSERT INTO shop.notes (body) VALUES (REPEAT('x', {MAX_PACKET + 100}))")
    end = ask(source, read_binlog_end)
    with short_dump(connect(source), start) as dump:
        blocks = (Events.gather(buffer, packets) for buffer, packets in dump.blocks())
        sizes = [size for events in blocks for size in events.size.tolist()]
    assert sum(sizes[2:]) == end.offset - start.offset  # after the ROTATE and the FORMAT_DESCRIPTION
    assert max(sizes) > MAX_PACKET
    with short_dump(connect(source), start) as dump:
        assert [len(event) for event, _ in dump.events()] == [min(size, MAX_PACKET - 1) for size in sizes]


def test_dump_names_the_oldest_file(source):
    with short_dump(connect(source), OLDEST_FILE) as dump:
        assert Rotate.parse(*next(dump.events())).name == ask(source, read_binlog_files)[0].file


def test_dump_of_a_missing_file_raises_the_servers_error(source):
    start = FilePosition("absent.000009", FIRST_POSITION)
    with short_dump(connect(source), start) as dump, pytest.raises(DumpError) as raised:
        list(dump.events())
    assert raised.value.code == ErrorCode.MASTER_FATAL_ERROR_READING_BINLOG


def test_interrupter_stops_a_dump(source):
    interrupter = Interrupter()
    with short_dump(connect(source), OLDEST_FILE, interrupter=interrupter) as dump:
        interrupter.stop()
        with pytest.raises(Stopped):
            list(dump.events())


def test_a_kingbus_node_answers_like_its_source(chain):
    """A downstream cluster checks its source with short dumps, and that source is a node."""
    before = ask(chain.source, read_gtids).executed
    chain.workload.small(2)
    chain.wait_node()

    def later_gtids(server):
        with short_dump(connect(server), before) as dump:
            return [gtid_text(event, has_checksum) for event, has_checksum in dump.events() if event[4] in GTID_EVENTS]

    assert later_gtids(chain.node) == later_gtids(chain.source) != []
    assert ask(chain.node, read_binlog_end).file == ask(chain.source, read_binlog_end).file
    with short_dump(connect(chain.node), OLDEST_FILE) as dump:
        assert Rotate.parse(*next(dump.events())).name == ask(chain.node, read_binlog_files)[0].file
