"""A log imported from a real server's binlog files answers any dump request with the same packets as the server.

Requests are generated from a seed (`support.clients.dump_requests`). Permitted differences:

1. The order of the domains in an artificial GTID_LIST: MariaDB uses the order of an in-memory hash table.
2. A position inside an event whose bytes look like another event: the server sends them, and Kingbus refuses. Such
   requests are left out.
"""

import itertools
import struct
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from support.clients.dump_requests import (
    Request,
    mariadb_by_gtid,
    mariadb_by_position,
    mysql_by_gtid,
    mysql_by_position,
    sort_gtid_list,
)
from support.clients.raw import Dump, Packet, dump
from support.testbeds.fixtures import Pool
from support.workloads.workload import PACKET_LIMIT, Workload
from unit.serve.binlogs import events_of
from unit.serve.dumps import ServedLog

from kingbus_node.binlog.constants import HEADER_LENGTH, EventType, Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.store.entry import Json
from kingbus_node.wire.commands import parse_binlog_dump, parse_binlog_dump_gtid
from kingbus_node.wire.errors import MySQLError

SEED = 1
TARGETS = (2_000, 1 << 20)
CLUSTER_UUID = "11111111-2222-3333-4444-555555555555"


class Origin:
    """A real server, and logs imported from its binlog files."""

    def __init__(self, server: Server, directory: Path) -> None:
        self.server = server
        self.names = server.binary_logs()
        self.files = {name: list(events_of((server.data / name).read_bytes())) for name in self.names}
        self.positions = {
            name: list(itertools.accumulate(map(len, events), initial=4)) for name, events in self.files.items()
        }
        self.purged = ""
        metadata: dict[str, Json] = {}
        if server.flavor is Flavor.MYSQL:
            self.purged = text(server.value("SELECT @@gtid_purged")).replace("\n", "")
            source: Json = {"server_uuid": text(server.value("SELECT @@server_uuid"))}
            metadata = {"cluster_uuid": CLUSTER_UUID, "source": source, "purged": self.purged}
        self.logs = [
            ServedLog(directory / str(target), server.flavor, target=target, metadata=metadata) for target in TARGETS
        ]
        for log in self.logs:
            log.settings = replace(log.settings, server_id=server.server_id)
            for name in self.names:
                log.importer.file(server.data / name)

    def check(self, requests: Iterator[Request]) -> None:
        """Assert that the server and every log respond identically to each request."""
        found = []
        for request in requests:
            theirs = _canonical(dump(self.server.port, request.command, request.statements()))
            differ = [log for log in self.logs if _canonical(_dump_log(log, request)) != theirs]
            found += [str(request)] * bool(differ)
        assert not found, f"seed {SEED}, {len(found)} answers differ:\n" + "\n".join(found[:20])


def _dump_log(log: ServedLog, request: Request) -> Dump:
    parse = parse_binlog_dump if request.command[0] == 0x12 else parse_binlog_dump_gtid
    answer = log.run(parse(request.command[1:]), request.variables, keep_table_ids=True)
    sequences = iter(answer.sequences)
    events = []
    for event in answer.events:
        count = (len(event) + 1) // PACKET_LIMIT + 1
        events.append(Packet(tuple(next(sequences) for _ in range(count)), event))
    end = None if answer.end is None else Packet(tuple(sequences), answer.end)
    return Dump(tuple(events), _error(end, answer.error))


def _error(end: Packet | None, error: MySQLError | None) -> Packet | None:
    if end is None or error is None:
        return end
    text = f"#{error.sqlstate}{error.message}"
    return Packet(end.sequences, b"\xff" + struct.pack("<H", error.code) + text.encode())


def _canonical(answer: Dump) -> Dump:
    return Dump(tuple(replace(event, payload=sort_gtid_list(event.payload)) for event in answer.events), answer.end)


def _filled(pool: Pool, release: str) -> Server:
    server = pool.server(release)
    workload = Workload(server).create()
    workload.event_sizes((PACKET_LIMIT - 1, PACKET_LIMIT))
    workload.flush_logs()
    for _ in range(2):
        workload.everything()
    server.stop()
    server.start()
    workload.everything()
    server.kill()
    server.start()
    workload.small(5)
    return server


@pytest.fixture(scope="module")
def mysql(module_pool: Pool, module_directory) -> Origin:
    server = _filled(module_pool, "mysql-8.4")
    server.sql(f"PURGE BINARY LOGS TO '{server.binary_logs()[2]}'")
    return Origin(server, module_directory("mysql"))


@pytest.fixture(scope="module")
def mariadb(module_pool: Pool, module_directory) -> Origin:
    return Origin(_filled(module_pool, "mariadb-10.11"), module_directory("mariadb"))


@pytest.mark.long
def test_random_mysql_gtid_requests_match_source(mysql: Origin) -> None:
    random = Random(SEED)
    everything, purged = GtidSet.parse(executed_gtids(mysql.server)), GtidSet.parse(mysql.purged)
    mysql.check(mysql_by_gtid(random, everything, purged, mysql.positions) for _ in range(150))


@pytest.mark.long
def test_random_mysql_position_requests_match_source(mysql: Origin) -> None:
    random = Random(SEED)
    mysql.check(mysql_by_position(random, mysql.positions) for _ in range(150))


def _mariadb_gtids(origin: Origin) -> list[str]:
    """Return all GTIDs in the binlog files."""
    out = []
    for events in origin.files.values():
        for event in events:
            if event[4] == EventType.MARIADB_GTID:
                sequence, domain = struct.unpack_from("<QI", event, HEADER_LENGTH)
                (server,) = struct.unpack_from("<I", event, 5)
                out.append(f"{domain}-{server}-{sequence}")
    return out


@pytest.mark.parametrize("count", [125, 250])
@pytest.mark.long
def test_random_mariadb_gtid_requests_match_source(mariadb: Origin, count: int) -> None:
    random = Random(SEED)
    gtids = _mariadb_gtids(mariadb)
    mariadb.check(mariadb_by_gtid(random, gtids) for _ in range(count))


@pytest.mark.parametrize("count", [75, 150])
@pytest.mark.long
def test_random_mariadb_position_requests_match_source(mariadb: Origin, count: int) -> None:
    random = Random(SEED)
    mariadb.check(mariadb_by_position(random, mariadb.positions) for _ in range(count))
