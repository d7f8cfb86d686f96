"""The variables and flags with which replicas and mysqlbinlog configure a dump: a node knows every one.

A server accepts any user variable, so one that a node does not read fails silently. The lists are from MariaDB's
sql/slave.cc, sql/semisync_slave.cc, client/mysqlbinlog.cc and sql/sql_repl.cc, and MySQL's sql/rpl_source.cc and
sql/rpl_binlog_sender.cc. They are checked against what each release sends, what a dump reads, and the manual.
"""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.binlogs.make import Maker
from support.clients.raw import environment, remote
from support.paths import ROOT
from support.testbeds.chain import Chain
from support.testbeds.proxy import CuttingProxy
from unit.serve.dumps import CAPABLE, ServedLog, by_position, with_positions

from clients.conftest import Chains
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Options, Server, text
from kingbus_node.demo.servers.releases import RELEASES, ensure
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status
from kingbus_node.demo.waiting import wait_until
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.wire.commands import Command, DumpFlag, parse_binlog_dump, parse_binlog_dump_gtid

EVERY_REPLICA = {"@master_binlog_checksum", "@master_heartbeat_period", "@rpl_semi_sync_slave"}
MYSQL_5 = EVERY_REPLICA | {"@slave_uuid"}
MYSQL = MYSQL_5 | {"@source_binlog_checksum", "@source_heartbeat_period", "@rpl_semi_sync_replica", "@replica_uuid"}
MARIADB_10 = EVERY_REPLICA | {
    "@mariadb_slave_capability",
    "@slave_connect_state",
    "@slave_gtid_strict_mode",
    "@slave_gtid_ignore_duplicates",
    "@slave_until_gtid",
    "skip_replication",
}
MARIADB = MARIADB_10 | {"@slave_gtid_until_before_gtids"}
SENT_BY = {"mysql-5.7": MYSQL_5, "mysql-9.7": MYSQL - {"@rpl_semi_sync_slave"}, "mariadb-10.11": MARIADB_10}
"""The releases that send only some of their flavour's variables."""
VARIABLES = {Flavor.MYSQL: MYSQL, Flavor.MARIADB: MARIADB}
REFUSED = {"skip_replication"}
FLAGS = {
    Flavor.MYSQL: DumpFlag.NON_BLOCK | DumpFlag.MYSQL_HEARTBEAT_V2 | DumpFlag.MYSQL_SKIP_TAGGED_GTIDS,
    Flavor.MARIADB: DumpFlag.NON_BLOCK | DumpFlag.MARIADB_ANNOTATE_ROWS,
}
NEWEST_MARIADB = "mariadb-11.8"
IN_MAKE_TEST = ("mysql-8.4", NEWEST_MARIADB)


def commands(sent: bytes) -> Iterator[bytes]:
    """Yield the whole commands in a client's bytes."""
    at = 0
    while at + 4 <= len(sent) and (end := at + 4 + int.from_bytes(sent[at : at + 3], "little")) <= len(sent):
        if sent[at + 3] == 0:
            yield sent[at + 4 : end]
        at = end


def dump_requests(proxy: CuttingProxy) -> list[tuple[set[str], int]]:
    """Return the variables that were SET, and the flags, of each dump through the proxy."""
    parsers = {Command.BINLOG_DUMP: parse_binlog_dump, Command.BINLOG_DUMP_GTID: parse_binlog_dump_gtid}
    requests = []
    for sent in list(proxy.received):
        names: set[str] = set()
        for command in commands(bytes(sent)):
            if command[0] in parsers:
                requests.append((names, parsers[command[0]](command[1:]).flags))
                break
            if command[0] == Command.QUERY and re.match(rb"(?i)\W*SET\b", command[1:]):
                names.update(re.findall(r"([@\w.]+)\s*=", command.decode().lower()))
    return requests


def replica_options(release: str) -> Options:
    """Return the options with which a replica sends all that it can."""
    if RELEASES[release].flavor is Flavor.MARIADB:
        return {"rpl-semi-sync-slave-enabled": "ON", "replicate-events-marked-for-skip": "FILTER_ON_MASTER"}
    word = "slave" if RELEASES[release].is_mysql_5 else "replica"
    return {"plugin-load-add": f"semisync_{word}.so", f"loose-rpl-semi-sync-{word}-enabled": "ON"}


@pytest.mark.parametrize(
    "release", [pytest.param(name, marks=() if name in IN_MAKE_TEST else pytest.mark.long) for name in RELEASES]
)
def test_replica_and_mysqlbinlog_send_only_known_variables_and_flags(release: str, chains: Chains) -> None:
    binaries = ensure(release)
    flavor, mariadb = binaries.flavor, binaries.flavor is Flavor.MARIADB
    chain = chains(release)  # mysqlbinlog refuses a newer server
    chain.wait_node()
    proxy = chain.pool.proxy(chain.node.port)
    proxy.received = []

    first = chain.source.binary_logs()[0]
    by_gtid = [f"--start-position=0-{chain.source.server_id}-1"] if mariadb else []
    for tool in (remote(binaries, proxy.port), [*remote(binaries, proxy.port, gtid=True), *by_gtid]):
        subprocess.run([*tool, first], env=environment(), check=True, stdout=subprocess.DEVNULL, timeout=60)
    assert len(dump_requests(proxy)) == 2

    replica = chain.pool.server(release, replica_options(release))
    no_tls = ", MASTER_SSL = 0" if mariadb or binaries.release.is_mysql_5 else ", SOURCE_SSL = 0"
    replicate(replica, Upstream(proxy.port), options=no_tls)
    wait_until(lambda: len(dump_requests(proxy)) > 2, 60, "the replica's dump")
    if mariadb:
        replica.sql("STOP SLAVE", "START SLAVE UNTIL master_gtid_pos = '0-1-1000000'")
        wait_until(lambda: any("@slave_until_gtid" in names for names, _ in dump_requests(proxy)), 60, "its next dump")
    replica.kill()

    requests = dump_requests(proxy)
    assert set().union(*(names for names, _ in requests)) == SENT_BY.get(release, VARIABLES[flavor])
    assert [flags for _, flags in requests if flags | int(FLAGS[flavor]) != FLAGS[flavor]] == []


@pytest.mark.parametrize("flavor", Flavor)
def test_dump_reads_every_variable(flavor: Flavor, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    read: set[str] = set()
    for method in (ConnectionInfo.text_variable, ConnectionInfo.int_variable):

        def recording(info: ConnectionInfo, *names: str, method=method) -> object:
            read.update(f"@{name}" for name in names)
            return method(info, *names)

        monkeypatch.setattr(ConnectionInfo, method.__name__, recording)
    with ServedLog(tmp_path, flavor) as log:
        log.importer.events("binlog.000001", with_positions([Maker().format_description()]))
        variables = {**CAPABLE, "slave_connect_state": b"", "slave_until_gtid": b"0-1-1"}
        with log.start(by_position(flags=0), variables) as earlier:  # the replica's identity matters only beside one
            earlier.event()
            assert log.run(by_position(server_id=6), variables).events
    assert VARIABLES[flavor] - read <= REFUSED


def test_manual_lists_every_variable() -> None:
    section = (
        (ROOT / "docs/reference/replicas.md").read_text().partition("## Binlog stream options")[2].partition("\n## ")[0]
    )
    assert set(re.findall(r"`(@\w+|skip_replication)`", section)) == MYSQL | MARIADB


def replicas_of_source_and_node(chain: Chain, options: Options | None = None) -> list[Server]:
    """Start a replica of the source and one of the node, and stop them once they have the source's transactions."""
    replicas = []
    for port in (chain.source.port, chain.node.port):
        replicas.append(replica := chain.pool.server(NEWEST_MARIADB, options))
        replicate(replica, Upstream(port))
    chain.converge(*replicas)
    for replica in replicas:
        replica.sql("STOP SLAVE")
    return replicas


def test_mariadb_replica_stops_and_skips_as_behind_the_source(chains: Chains) -> None:
    """UNTIL SQL_BEFORE_GTIDS, in one domain and in two; and a marked transaction, which the replica filters itself."""
    chain = chains(NEWEST_MARIADB)
    source = chain.source
    source.sql("CREATE DATABASE until_test", "CREATE TABLE until_test.t (id INT PRIMARY KEY)")
    replicas = replicas_of_source_and_node(chain, replica_options(NEWEST_MARIADB))

    def write(statement: str, domain: int = 0, skip: int = 0) -> str:
        settings = f"SET gtid_domain_id = {domain}, skip_replication = {skip}"
        return text(source.sql(settings, statement, "SELECT @@last_gtid")[0][0])

    def rows_before(gtids: str) -> list[int]:
        seen = []
        for replica in replicas:
            replica.sql(f"START SLAVE UNTIL SQL_BEFORE_GTIDS = '{gtids}'")
            wait_until(lambda: has_stopped(replica), 60, f"{replica!r} to stop")  # noqa: B023
            rows = [row[0] for row in replica.sql("SELECT id FROM until_test.t ORDER BY id")]
            seen.append((rows, executed_gtids(replica), status(replica).broken))
        assert seen[1] == seen[0]
        return seen[1][0]

    insert = "INSERT INTO until_test.t VALUES ({})".format
    write(insert(1), skip=1)
    write(insert(2))
    third = write(insert(3))
    write(insert(4), domain=77)
    fifth = write(insert(5), domain=77)
    write(insert(6))
    drop = write("DROP TABLE until_test.t")
    chain.wait_node()
    assert rows_before(third) == [2]
    assert rows_before(f"{drop},{fifth}") == [2, 3, 4, 6]
    assert rows_before(f"{drop},{fifth}") == [2, 3, 4, 6]
    for replica in replicas:
        replica.kill()


def has_stopped(replica: Server) -> bool:
    now = status(replica)
    return now is not None and (now.io_running, now.sql_running) == ("No", "No")
