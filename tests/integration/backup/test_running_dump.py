"""A dump reads one snapshot over several connections, and only DDL on its own objects stops it."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest import mock

import pytest
from support.errors import refused
from support.servers.backup_accounts import create_backup_account
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dba.errors import ContentionError, OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.sql_dump import readers
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end
from kingbus_node.dbserver.facts.logged_statements import read_logged_statements
from kingbus_node.dbserver.facts.sessions import read_binlog_readers
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity, describe_other_readers
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies.blocking import DumpGuard
from kingbus_node.jobs.copies.dump import Dump
from kingbus_node.jobs.copies.dump_gaps import has_replicated_temporary_tables
from kingbus_node.util.addresses import Address

SWAP = "RENAME TABLE shop.a TO shop.c, shop.b TO shop.a, shop.c TO shop.b"
KEYS = {
    "dense": ("k INT, PRIMARY KEY (k)", "n - 500"),
    "sparse": ("k BIGINT UNSIGNED, PRIMARY KEY (k)", "18446744073709551615 - n * n"),
    "falling": ("k INT, PRIMARY KEY (k DESC)", "n"),
    "words": ("k VARCHAR(40), PRIMARY KEY (k)", "CONCAT(ELT(n % 3 + 1, 'a', 'A', 'ä'), LEFT(SHA2(n, 256), 32))"),
    "days": ("k DATE, PRIMARY KEY (k, n)", "IF(n < 20, '2026-00-00', '2026-01-01' + INTERVAL n % 7 DAY)"),
}


@pytest.fixture(
    scope="module",
    params=[name if name in SOURCE.values() else pytest.param(name, marks=pytest.mark.long) for name in RELEASES],
)
def server(request, module_pool: Pool) -> Iterator[Server]:
    """Yield a server with the account `plain`, which may not read the binlog, and has three connections."""
    server = module_pool.server(request.param)
    create_backup_account(server)
    create_backup_account(server, "plain", minimal=True)
    server.sql(
        "ALTER USER plain WITH MAX_USER_CONNECTIONS 3",
        "CREATE DATABASE shop CHARACTER SET utf8mb4",
        "USE shop",
        "SET sql_mode = ''",
        *(f"CREATE TABLE {name} (n INT)" for name in ("a", "b", "cache")),
        "INSERT INTO a VALUES " + ", ".join(f"({n})" for n in range(1000)),
        *(f"CREATE TABLE {name} (n INT, v TEXT, {key})" for name, (key, _) in KEYS.items()),
        *(f"INSERT INTO {name} SELECT n, REPEAT('x', 200), {value} FROM a" for name, (_, value) in KEYS.items()),
    )
    yield server
    server.kill()


def dump_of(server: Server, user: str = "backup", connections: int = 0, **options) -> Dump:
    return Dump(Login(user), Address("127.0.0.1", server.port), connections=connections, **options)


def read(dump: Dump) -> bytes:
    return b"".join(dump.chunks(1 << 20))


def test_ranges_over_several_connections_have_the_rows_of_one_snapshot_in_order(server: Server, monkeypatch) -> None:
    monkeypatch.setattr(readers, "_AHEAD", 100_000)
    with dump_of(server, connections=1) as single:
        expected = read(single)
    with dump_of(server) as parallel:
        server.sql(*(f"UPDATE shop.{name} SET v = REPEAT('y', 200)" for name in KEYS))
        found = read(parallel)
    assert parallel.fingerprints == single.fingerprints
    for name in KEYS:
        inserts = re.compile(rf"INSERT INTO `{name}` VALUES (.*);".encode())
        assert len(inserts.findall(found)) > 10
        assert [b",".join(inserts.findall(found))] == inserts.findall(expected)


def test_dump_uses_fewer_connections_if_the_server_refuses_some(server: Server) -> None:
    with dump_of(server, "plain", 2) as dump:
        assert b"Dump completed" in read(dump)
    assert "with 1 of 2 connections" in dump.warnings[0]


def test_lost_connection_fails_the_dump(server: Server) -> None:
    with dump_of(server) as dump:
        server.sql(f"KILL {dump._sessions[2].value('SELECT CONNECTION_ID()')}")
        with pytest.raises((ServerError, OperationError)):
            read(dump)
    assert dump.fingerprints is None


@pytest.mark.parametrize("user", ["backup", "plain"])
def test_objects_created_after_the_snapshot_are_left_out(server: Server, user: str) -> None:
    with dump_of(server, user, 1) as dump:
        server.sql(
            f"CREATE DATABASE later_{user}",
            f"CREATE TABLE shop.later_{user} (n INT) ENGINE=MyISAM",
            "CREATE TABLE shop.scratch LIKE shop.a",
            "FLUSH BINARY LOGS",
            "DROP TABLE shop.scratch",
            "DROP VIEW IF EXISTS shop.nothing",
        )
        if user == "backup":
            server.sql(
                "USE shop",
                "CREATE TEMPORARY TABLE mine (n INT)",
                "ALTER TABLE mine ADD KEY (n)",
                "ALTER TABLE later_backup ADD m INT",
                "CREATE VIEW later_backup_view AS SELECT * FROM a",
                "CREATE TRIGGER later_backup BEFORE INSERT ON later_backup FOR EACH ROW SET @n = 1",
                "INSERT INTO cache VALUES (1)",
            )
        assert f"later_{user}".encode() not in read(dump)
    assert f"later_{user}" not in str(list(dump.fingerprints.objects))


def test_table_created_just_before_the_snapshot_is_dumped(server: Server, monkeypatch) -> None:
    block_commits = Dump._block_commits

    def create_first(dump: Dump, connection) -> bool:
        server.sql("CREATE TABLE IF NOT EXISTS shop.just_before (n INT)")
        return block_commits(dump, connection)

    monkeypatch.setattr(Dump, "_block_commits", create_first)
    with dump_of(server) as dump:
        server.sql("INSERT INTO shop.just_before VALUES (1)")
        assert b"CREATE TABLE `just_before`" in read(dump)


@pytest.mark.parametrize(
    ("user", "reason"),
    [("backup", r"was run: RENAME TABLE shop\.a\. "), ("plain", "RENAME TABLE was run|altered or replaced")],
)
def test_doomed_dump_stops_at_once(server: Server, user: str, reason: str, monkeypatch) -> None:
    monkeypatch.setattr("kingbus_node.jobs.copies.dump._WATCH_INTERVAL", 0)
    with dump_of(server, user, 1) as dump:
        dump._fingerprinting.result()
        server.sql(SWAP)
        with refused(Reason.COPY) as raised:
            next(dump.chunks(1))
        assert raised.match(reason)


def test_table_may_be_truncated_only_once_it_has_been_read(server: Server, monkeypatch) -> None:
    with dump_of(server) as dump:
        server.sql("TRUNCATE shop.cache")
        with refused(Reason.COPY, naming="TRUNCATE shop.cache"):
            read(dump)
    with dump_of(server) as dump:
        dump._fingerprinting.result()
        chunks = dump.chunks(10_000)
        assert any(b"INSERT INTO `dense`" in chunk for chunk in chunks)
        with monkeypatch.context() as patch:
            patch.setattr("kingbus_node.jobs.copies.dump._WATCH_INTERVAL", 0)
            assert any(("shop", "cache") in dump._watch.finished for _ in chunks)
        server.sql("TRUNCATE shop.cache")
        assert b"Dump completed" in b"".join(chunks)


def stall_in_dense_table(dump: Dump, monkeypatch) -> Iterator[bytes]:
    """Stop taking the output, as a slow store does, while the dump holds the table `dense`. Return the rest."""
    monkeypatch.setattr(readers, "_PLAN_AHEAD", 1)
    monkeypatch.setattr("kingbus_node.dbserver.dba.sql_dump.rows._STATEMENT", 10_000)
    dump._fingerprinting.result()
    chunks, seen = dump.chunks(1000), b""
    while b"INSERT INTO `dense`" not in seen:
        seen = seen[-100:] + next(chunks)
    return chunks


@pytest.mark.parametrize(
    ("user", "named"),
    [("backup", r"session \d+ of root@\S+ \(LOCK TABLES .*"), ("plain", "another session")],
    ids=["documented", "minimal"],
)
def test_stalled_dump_gives_way_to_a_session_that_waits_for_its_table(
    server: Server, user: str, named: str, monkeypatch
) -> None:
    with dump_of(server, user, 1, max_blocking_time=2) as dump:
        rest = stall_in_dense_table(dump, monkeypatch)
        server.sql("SET lock_wait_timeout = 30", "LOCK TABLES shop.dense WRITE")
        with pytest.raises(ContentionError, match=f"blocked {named} on the table `shop`.`dense`"):
            list(rest)


@pytest.mark.long(but="mysql-8.4")
def test_dump_goes_on_while_sessions_wait_for_somebody_else(server: Server, monkeypatch) -> None:
    with dump_of(server, connections=1, max_blocking_time=2) as dump, ThreadPoolExecutor(1) as thread:
        rest = stall_in_dense_table(dump, monkeypatch)
        with closing(server.connect()) as other:
            other.query("LOCK TABLES shop.a WRITE")  # the dump has read and released it
            waiter = thread.submit(server.sql, "SELECT COUNT(*) FROM shop.a")
            with mock.patch.object(DumpGuard, "_inspect", autospec=True, side_effect=DumpGuard._inspect) as checks:
                wait_until(lambda: checks.call_count > 6, 60, "the guard to look for longer than its limit")
        assert waiter.result()
        assert b"Dump completed" in b"".join(rest)
    assert dump.warnings == []


def test_minimal_account_never_keeps_a_finished_table_locked_against_others(server: Server, monkeypatch) -> None:
    with dump_of(server, "plain", 1) as dump:
        rest = stall_in_dense_table(dump, monkeypatch)
        server.sql("SET lock_wait_timeout = 30", "LOCK TABLES shop.a WRITE")
        if server.flavor is Flavor.MYSQL:
            assert b"Dump completed" in b"".join(rest)
        else:
            with pytest.raises(ContentionError, match=r"`shop`.`a` for more than 2 s.*GRANT BINLOG ADMIN"):
                list(rest)


def test_ddl_on_a_replica_that_does_not_log_it_fails_the_dump(server: Server, pool: Pool, request) -> None:
    replica = pool.server(request.node.callspec.params["server"], {"log-slave-updates": "OFF", "server-id": 77})
    replicate(replica, Upstream(server.port))
    wait_caught_up(server, replica)
    with dump_of(replica) as dump:
        server.sql("ALTER DATABASE shop COLLATE utf8mb4_bin")
        wait_caught_up(server, replica)
        with refused(Reason.COPY, naming=("ALTER DB", "_updates is off")):
            read(dump)


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", SOURCE.values())
def test_dump_waits_for_replicated_temporary_tables_or_records_the_gap(release: str, pool: Pool, monkeypatch) -> None:
    source = pool.server(release)
    replica = pool.server(release)
    replicate(replica, Upstream(source.port))
    with closing(source.connect()) as client:
        client.query("SET binlog_format = STATEMENT")
        client.query("CREATE DATABASE shop")
        client.query("CREATE TEMPORARY TABLE shop.cart (n INT)")
        wait_caught_up(source, replica)
        monkeypatch.setattr("kingbus_node.jobs.copies.dump._TEMPORARY_WAIT", 0)
        with dump_of(replica, "root") as dump:
            read(dump)
        assert "lacks the temporary tables" in dump.fingerprints.gaps[0].text

        def drop_once_seen(connection) -> bool:
            if is_open := has_replicated_temporary_tables(connection):
                client.query("DROP TEMPORARY TABLE shop.cart")
                wait_caught_up(source, replica)
            return is_open

        monkeypatch.setattr("kingbus_node.jobs.copies.dump._TEMPORARY_WAIT", 60)
        monkeypatch.setattr("kingbus_node.jobs.copies.dump.has_replicated_temporary_tables", drop_once_seen)
        with dump_of(replica, "root") as dump:
            read(dump)
        assert dump.fingerprints.gaps == ()


def test_dump_names_the_objects_in_sys_and_the_history_that_it_lacks(server: Server, monkeypatch) -> None:
    server.sql("CREATE DATABASE IF NOT EXISTS sys", "CREATE TABLE sys.notes (n INT)", "CREATE PROCEDURE sys.own() DO 1")
    expected = ["lacks sys.notes, sys.own ("]
    if server.flavor is Flavor.MARIADB:
        monkeypatch.setattr(Dialect, "can_load_history", False)  # as before 10.11
        server.sql("CREATE TABLE shop.prices (n INT) WITH SYSTEM VERSIONING")
        expected.insert(0, "shop.prices, but not its history")
    try:
        with dump_of(server) as dump:
            read(dump)
    finally:
        server.sql("DROP TABLE IF EXISTS sys.notes, shop.prices", "DROP PROCEDURE sys.own")
    for text, gap in zip(expected, dump.fingerprints.gaps, strict=True):
        assert text in gap.text


def test_dump_reads_no_binlog_unless_ddl_has_run(server: Server, monkeypatch) -> None:
    monkeypatch.delattr("kingbus_node.jobs.copies.dump_watch.read_logged_statements")
    with dump_of(server) as dump:
        server.sql("INSERT INTO shop.cache VALUES (1)")
        assert b"Dump completed" in read(dump)


@pytest.mark.parametrize("release", SOURCE.values())
def test_failover_does_not_take_the_search_for_ddl_for_another_replica(release: str, pool: Pool) -> None:
    server = pool.server(release)
    login, address = Login("root"), Address("127.0.0.1", server.port)
    with closing(login.connect(address)) as admin:
        start = read_binlog_end(admin)
        server.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (v LONGTEXT) ENGINE=MyISAM")
        server.sql(*["INSERT INTO shop.t VALUES (REPEAT('x', 2000000))"] * 24)  # more than the sockets hold
        with closing(read_logged_statements(login.connect(address), start, read_binlog_end(admin))) as statements:
            assert next(statements).text == "CREATE DATABASE shop"
            assert describe_other_readers(admin, ClusterIdentity()) == ()
            assert len(read_binlog_readers(admin)) == 1


def test_ddl_in_a_purged_binlog_fails_the_dump(pool: Pool) -> None:
    server = pool.server(SOURCE[Flavor.MARIADB])
    create_backup_account(server)
    server.sql("CREATE DATABASE shop")
    with dump_of(server) as dump:
        server.sql("ALTER DATABASE shop COLLATE utf8mb4_bin", "FLUSH BINARY LOGS")
        purge = "PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY"
        wait_until(lambda: len(server.sql(purge, "SHOW BINARY LOGS")) == 1, 60, "the purge")
        with refused(Reason.COPY, naming="ALTER DB"):
            read(dump)
