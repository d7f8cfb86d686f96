"""GTID state changes that appear in no binlog affect what a source sends to replicas. A node behaves the same way."""

import struct

from support.clients.raw import Dump, dump, file_command, gtid_command
from support.servers.domains import try_delete_domain, write_in_domain
from support.servers.switching import follow, promote, start_candidate
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import HEADER_LENGTH, EventType, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until

ELSEWHERE = "8a94f357-aab4-11df-86ab-c80aa9429562:1-100"


def dump_mysql(port: int, held: str) -> Dump:
    return dump(port, gtid_command(GtidSet.parse(held).encode()), ["SET @source_binlog_checksum = 'CRC32'"])


def final_packet(port: int) -> bytes:
    """Return the final packet of a dump for an empty MySQL replica."""
    end = dump_mysql(port, "").end
    return b"" if end is None else end.payload


def test_replica_must_have_unlogged_gtid_purged_transactions(pool: Pool) -> None:
    """This happens after loading a dump into the source. Otherwise a new replica would silently lack that data."""
    chain = Chain.start(pool, Flavor.MYSQL)
    chain.workload.small(3)
    chain.wait_node()
    assert dump_mysql(chain.node.port, "").events
    chain.source.sql(f"SET GLOBAL gtid_purged = '+{ELSEWHERE}'")
    chain.workload.small(1)
    refusal = dump_mysql(chain.source.port, "").end
    assert refusal is not None
    assert ELSEWHERE.encode() in refusal.payload
    assert final_packet(chain.node.port) == refusal.payload
    assert dump_mysql(chain.node.port, ELSEWHERE).events
    chain.source.kill()
    assert final_packet(chain.node.port) == refusal.payload, "the log remembers it"


def gtids_from(port: int, position: str) -> list[str]:
    """Return the GTIDs that a MariaDB replica at `position` receives. Raise BinlogError if it is refused."""
    state = f"SET @slave_connect_state = '{position}'"
    capable = ["SET @master_binlog_checksum = 'CRC32'", "SET @mariadb_slave_capability = 4"]
    answer = dump(port, file_command("", 4), [*capable, state])
    if answer.end is None or answer.end.payload[:1] != b"\xfe":
        raise BinlogError(f"{position!r}: {answer.end}")
    out = []
    for event in (packet.payload for packet in answer.events):
        if event[4] == EventType.MARIADB_GTID:
            sequence, domain = struct.unpack_from("<QI", event, HEADER_LENGTH)
            out.append(f"{domain}-{struct.unpack_from('<I', event, 5)[0]}-{sequence}")
    return out


def test_deleted_domain_is_not_sent_again(pool: Pool) -> None:
    """The source's positions omit the deleted domain. Resending its old rows would overwrite later changes."""
    chain = Chain.start(pool, Flavor.MARIADB)
    source, node = chain.source, chain.node
    write_in_domain(source, 7, ["CREATE TABLE w.seven (id INT PRIMARY KEY)", "INSERT INTO w.seven VALUES (1)"])
    chain.workload.small(3)
    chain.wait_node()
    wait_until(lambda: try_delete_domain(source, 7), 60, "the source to forget domain 7")
    assert_answers_alike(chain)
    assert any(gtid.startswith("7-") for gtid in gtids_from(node.port, "")), "an empty replica lacks all of it"
    node.command("POST", "/v1/binlogs/purge", {"to": source.binary_logs()[-1]})
    assert_answers_alike(chain)


def test_domain_unknown_to_source_from_backup_is_not_sent_again(pool: Pool) -> None:
    """The new source's binlog starts after the domain's last transaction, so its positions omit that domain."""
    chain = Chain.start(pool, Flavor.MARIADB)
    write_in_domain(chain.source, 7, ["CREATE TABLE w.seven (id INT PRIMARY KEY)", "INSERT INTO w.seven VALUES (1)"])
    second = pool.server(SOURCE[Flavor.MARIADB])
    replicate(second, Upstream(chain.source.port))
    wait_caught_up(chain.source, second)
    second.sql("STOP SLAVE", "RESET MASTER", "START SLAVE")
    chain.workload.small(3)
    chain.wait_node()
    wait_caught_up(chain.source, second)
    second.sql("STOP SLAVE", "RESET SLAVE ALL")
    endpoint = f"127.0.0.1:{second.port}"
    chain.node.command("POST", "/v1/source/switch", {"endpoints": [endpoint], "force": True})
    edge = ",".join(gtid for gtid in chain.node.executed_gtids().split(",") if not gtid.startswith("7-"))
    assert any(gtid.startswith("7-") for gtid in gtids_from(chain.node.port, edge)), "who was cut off there may lack it"
    assert_answers_alike(Chain(pool, chain.workload.at(second), chain.node))


def test_dropped_domain_is_sent_once_a_later_source_has_it(pool: Pool) -> None:
    """A replica that followed the source without the domain has none of its rows."""
    chain = Chain.start(pool, Flavor.MARIADB)
    first, second, node = chain.source, start_candidate(chain), chain.node
    chain.workload.small(1)
    wait_caught_up(first, second)
    promote(second)
    write_in_domain(first, 7, ["CREATE TABLE w.seven (id INT PRIMARY KEY)", "INSERT INTO w.seven VALUES (1)"])
    chain.wait_node()
    node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{second.port}"], "force": True})
    assert_answers_alike(Chain(pool, chain.workload.at(second), node))
    position = executed_gtids(second)
    follow(first, second)
    wait_caught_up(second, first)
    promote(first)
    node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{first.port}"]})
    chain.workload.small(2)
    chain.wait_node()
    expected = gtids_from(first.port, position)
    assert any(gtid.startswith("7-") for gtid in expected)
    assert sorted(gtids_from(node.port, position)) == sorted(expected)


def assert_answers_alike(chain: Chain) -> None:
    """Assert that a replica built from a fresh dump of the source gets the same GTIDs from node and source."""
    chain.workload.small(1)
    position = executed_gtids(chain.source)
    assert "7-" not in position
    chain.workload.small(2)
    expected = gtids_from(chain.source.port, position)
    assert expected
    last = chain.node.executed_gtids
    wait_until(lambda: expected[-1] in last(), 60, f"the node to have {expected[-1]}", found=last)
    assert gtids_from(chain.node.port, position) == expected
