"""A dump at the end of the log: wake-ups, heartbeats while idle, and the ways in which it ends."""

import socket
import struct
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import replace
from pathlib import Path

import pytest
from support.binlogs.captured import MARIADB, events
from unit.serve.dumps import CAPABLE, CRC32, TIMEOUT, Client, ServedLog, by_gtid, by_position, with_positions
from unit.serve.growing_log import MAKER, GrowingLog, gtid_range
from unit.store.samples import append

from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.waiting import wait_until
from kingbus_node.serve.channel import ClientChannel, DisconnectedError, PeerTimeoutError
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.dump.dump import StopReason
from kingbus_node.serve.dump.live import LiveLoop
from kingbus_node.serve.dump.stream import run_dump
from kingbus_node.store import segments
from kingbus_node.store.entry import Entry, Kind, Meta
from kingbus_node.util.wakeup import Wakeup
from kingbus_node.wire.commands import DumpFlag
from kingbus_node.wire.errors import ErrorCode, MySQLError

_T = EventType
EOF = b"\xfe\0\0\x02\0"


@pytest.fixture
def log(tmp_path: Path) -> Iterator[GrowingLog]:
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        yield GrowingLog(served)


def caught_up(log: GrowingLog, client: Client, count: int) -> list[bytes]:
    """Return the next `count` events, once the dump has reached the end of the log."""
    taken = client.events(count)
    wait_until_idle(log, client)
    return taken


def wait_until_idle(log: GrowingLog, client: Client) -> None:
    wait_until(
        lambda: client.dump.index >= log.served.log.visible_index,
        TIMEOUT,
        "the dump to come to the end of the log",
        interval=0.001,
    )


def test_transactions_and_files_are_sent_as_they_are_committed(log: GrowingLog) -> None:
    first = log.transaction()
    with log.served.start(by_position(flags=0)) as client:
        assert client.events(5)[3:] == first
        for _ in range(20):
            assert log.transaction() == client.events(2)
        end = log.number
        head = log.file()
        rotate, artificial, *after = client.events(4)
        assert (rotate[4], artificial, after) == (_T.ROTATE, log.rotate(), head)
        assert log.transaction() == client.events(2)
        wait_until_idle(log, client)
        assert client.dump.gtid_sent() == f"{GtidSet.parse(gtid_range(1, end + 1))}"


def test_downstream_cluster_is_disconnected_when_upstream_changes(log: GrowingLog) -> None:
    """On reconnecting, the cluster checks again for a replication loop. Ordinary replicas stay connected."""
    variables = dict(CRC32, kingbus_clusters=b"")
    with (
        log.served.start(by_position(flags=0)) as replica,
        log.served.start(by_position(flags=0, server_id=6), variables) as cluster,
    ):
        replica.events(3)
        cluster.events(3)
        append(log.served.log, [Entry(Kind.STATE, meta=Meta(json={"source": {"clusters": "a,b"}}))], 1)
        head = log.file()
        assert replica.events(4)[2:] == head
        assert cluster.event()[4] == _T.ROTATE
        error = cluster.wait_end()
        assert isinstance(error, MySQLError)
        assert error.code == ErrorCode.SERVER_SHUTDOWN


def test_no_heartbeats_without_a_period(log: GrowingLog) -> None:
    with log.served.start(by_position(flags=0)) as client:
        client.events(3)
        assert client.is_quiet(0.5)


def heartbeats_on_time(client: Client, heartbeat: bytes) -> bool:
    """Return whether three heartbeats arrive within ten times their nominal time; the machine sometimes stalls."""
    start = time.monotonic()
    assert client.events(3) == [heartbeat] * 3
    return time.monotonic() - start < 3


@pytest.mark.parametrize("name", ["source_heartbeat_period", "master_heartbeat_period"])
@pytest.mark.parametrize("version", [1, 2])
def test_heartbeats_come_every_period_with_the_position(log: GrowingLog, version: int, name: str) -> None:
    flags = DumpFlag.MYSQL_HEARTBEAT_V2 if version == 2 else 0
    start = time.monotonic()
    with log.served.start(by_position(flags=flags), {**CRC32, name: 100_000_000}) as client:
        client.events(3)
        assert client.events(3) == [log.heartbeat(version)] * 3
        assert time.monotonic() - start > 0.25
        wait_until(lambda: heartbeats_on_time(client, log.heartbeat(version)), TIMEOUT, "heartbeats to come in time")
        written = log.transaction()
        heartbeat = _T.HEARTBEAT_V2 if version == 2 else _T.HEARTBEAT
        taken: list[bytes] = []
        while len(taken) < len(written):
            if (event := client.event())[4] != heartbeat:  # heartbeats may already be in flight
                taken.append(event)
        assert taken == written
        assert client.event() == log.heartbeat(version)


def test_heartbeat_period_is_at_least_one_millisecond(log: GrowingLog) -> None:
    """A real replica cannot set a shorter period. Without the limit, one client could saturate a serve process."""
    start = time.monotonic()
    with log.served.start(by_position(flags=0), {**CRC32, "source_heartbeat_period": 1}) as client:
        client.events(303)
        assert time.monotonic() - start > 0.29


@pytest.mark.parametrize("period", [4_294_967_000_000_000, 10**60])
def test_maximum_heartbeat_period_is_accepted(log: GrowingLog, period: int) -> None:
    """SOURCE_HEARTBEAT_PERIOD may be 4294967 s, which overflows poll's timeout in milliseconds."""
    with log.served.start(by_position(flags=0), {**CRC32, "source_heartbeat_period": period}) as client:
        client.events(3)
        for _ in range(2):
            written = log.transaction()
            assert client.events(len(written)) == written
            wait_until_idle(log, client)


def test_source_heartbeat_period_overrides_master_heartbeat_period(log: GrowingLog) -> None:
    both = {**CRC32, "source_heartbeat_period": 3_600_000_000_000, "master_heartbeat_period": 50_000_000}
    with log.served.start(by_position(flags=0), both) as client:
        client.events(3)
        assert client.is_quiet(0.4)


def test_skipped_transaction_advances_position_by_heartbeat(log: GrowingLog) -> None:
    log.transaction()
    with log.served.start(by_gtid(gtid_range(1, 3), flags=0)) as client:
        assert caught_up(log, client, 4)[3] == log.heartbeat()
        log.transaction()
        assert client.event() == log.heartbeat()
        wait_until_idle(log, client)
        # An event outside any transaction is sent, although the transaction before it was skipped.
        stop = log.append([MAKER.event(_T.IGNORABLE)])
        assert client.events(1) == stop


def test_a_long_skip_is_interrupted_by_heartbeats(tmp_path: Path) -> None:
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        log = GrowingLog(served)
        big = MAKER.event(_T.WRITE_ROWS, bytes(200_000))
        for number in range(1, 120):
            log.append([MAKER.gtid(number), MAKER.query(b"BEGIN"), big, MAKER.xid()])
        served.with_block(65536)
        variables = {**CRC32, "source_heartbeat_period": 1_000_000}
        answer = served.run(by_gtid(gtid_range(1, 200)), variables)
    kinds = answer.types
    assert kinds[:3] == [_T.ROTATE, _T.FORMAT_DESCRIPTION, _T.PREVIOUS_GTIDS]
    assert set(kinds[3:]) == {_T.HEARTBEAT}
    assert len(kinds[3:]) > 3
    positions = [struct.unpack_from("<I", event, 13)[0] for event in answer.events[3:]]
    assert positions == sorted(positions)
    assert positions[-1] == log.position


def test_client_disconnect_ends_its_dump(log: GrowingLog) -> None:
    client = log.served.start(by_position(flags=0))
    client.events(3)
    client.disconnect()
    assert isinstance(client.wait_end(), DisconnectedError)
    assert log.served.registry.dumps() == []


@pytest.mark.parametrize(("reason", "code"), [(StopReason.DUPLICATE, 1236), (StopReason.NOT_SERVING, 1053)])
def test_stopped_dump_reports_the_reason(log: GrowingLog, reason: StopReason, code: int) -> None:
    log.transaction()
    with log.served.start(by_position(file=log.name, flags=0)) as client:
        caught_up(log, client, 5)
        client.dump.request_stop(reason)
        error = client.wait_end()
    assert isinstance(error, MySQLError)
    assert error.code == code
    if reason is StopReason.DUPLICATE:
        assert error.message == (
            "A replica with the same server_uuid/server_id as this replica has connected to the source; the first "
            f"event '{log.name}' at 4, the last event read from './{log.name}' at {log.position}, the last byte read "
            f"from './{log.name}' at {log.position}."
        )


def test_mariadb_duplicate_replica_gets_error_4052(tmp_path: Path) -> None:
    with ServedLog(tmp_path, Flavor.MARIADB) as served:
        served.importer.events("binlog.000001", events(MARIADB[0]))
        wanted = DumpFlag.MARIADB_ANNOTATE_ROWS
        with served.start(by_position(flags=wanted), CAPABLE) as client:
            client.events(1 + len(events(MARIADB[0])))
            wait_until(lambda: client.dump.position, TIMEOUT, "the dump to know where it is", interval=0.001)
            client.dump.request_stop(StopReason.DUPLICATE)
            error = client.wait_end()
    end = 4 + sum(map(len, events(MARIADB[0])))
    last = end - len(events(MARIADB[0])[-1])
    assert isinstance(error, MySQLError)
    assert error.code == 4052
    assert error.message == (
        "A slave with the same server_uuid/server_id is already connected; the first event '.' at 4, the last event "
        f"read from 'binlog.000001' at {last}, the last byte read from 'binlog.000001' at {end}."
    )


def test_second_connection_of_a_replica_ends_the_first(log: GrowingLog) -> None:
    variables = {**CRC32, "replica_uuid": b"3091a0af-e696-11f1-9062-02fc00000001"}
    with log.served.start(by_position(flags=0), variables) as first:
        first.events(3)
        with log.served.start(by_position(flags=0), variables) as second:
            assert isinstance(first.wait_end(), MySQLError)
            second.events(3)
            assert log.transaction() == second.events(2)


def test_shutdown_ends_dump_with_eof(log: GrowingLog) -> None:
    with log.served.start(by_position(flags=0)) as client:
        client.events(3)
        log.served.registry.stop_all(StopReason.SHUTDOWN, closing=True)
        assert client.packet() == EOF
        assert client.packet() is None
        assert client.wait_end() is None


def test_stop_just_before_dump_waits_is_not_missed(log: GrowingLog, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LiveLoop, "join", lambda *_: False)  # the race is in the dump's own thread
    clear = Wakeup.clear

    def clear_late(wakeup: Wakeup) -> None:
        monkeypatch.setattr(Wakeup, "clear", clear)
        log.served.registry.stop_all(StopReason.SHUTDOWN)
        clear(wakeup)

    with log.served.start(by_position(flags=0)) as client:
        caught_up(log, client, 3)
        monkeypatch.setattr(Wakeup, "clear", clear_late)
        written = log.transaction()
        assert client.events(2) == written
        assert client.packet() == EOF
        assert client.packet() is None


def test_kill_ends_dump_whose_client_does_not_read(log: GrowingLog) -> None:
    log.append([MAKER.gtid(1), MAKER.query(b"BEGIN"), MAKER.event(_T.WRITE_ROWS, bytes(9_000_000)), MAKER.xid()])
    client = log.served.start(by_position(flags=0))
    client.events(3)
    client.dump.request_stop(StopReason.KILLED)
    ended = client.wait_end()  # None: it was not in the middle of sending
    assert ended is None or isinstance(ended, DisconnectedError)
    client.disconnect()


@pytest.mark.parametrize(
    ("default", "net_write_timeout", "stop"), [(3600, 1, None), (0.2, 3600, StopReason.NOT_SERVING)]
)
def test_stalled_dump_ends_after_net_write_timeout_or_when_it_is_stopped(log, default, net_write_timeout, stop):
    log.append([MAKER.gtid(1), MAKER.query(b"BEGIN"), MAKER.event(_T.WRITE_ROWS, bytes(9_000_000)), MAKER.xid()])
    served, info = log.served, ConnectionInfo(1, user_variables=dict(CRC32), write_timeout=net_write_timeout)
    ours, theirs = socket.socketpair()
    channel = ClientChannel(ours, timeout=default)
    with ThreadPoolExecutor() as threads, ours, theirs:
        dump = threads.submit(
            run_dump, by_position(flags=0), info, channel, served.reader, served.settings, served.registry
        )
        if stop is not None:
            wait_until(lambda: channel.sent_bytes > 10_000, TIMEOUT, "the big event to begin")
            assert not wait([dump], timeout=1).done
            served.registry.stop_all(stop)
        assert isinstance(dump.exception(TIMEOUT), PeerTimeoutError)


def test_stalled_client_does_not_block_other_dumps(log: GrowingLog) -> None:
    log.append([MAKER.gtid(1), MAKER.query(b"BEGIN"), MAKER.event(_T.WRITE_ROWS, bytes(9_000_000)), MAKER.xid()])
    with log.served.start(by_position(flags=0)) as slow:
        slow.event()
        assert len(log.served.run(by_position(server_id=6)).events) == 7
        assert slow.thread.is_alive()


def test_dump_waits_for_position_or_file_not_yet_in_the_log(log: GrowingLog) -> None:
    log.served.settings = replace(log.served.settings, late_timeout=TIMEOUT)
    group = with_positions([MAKER.gtid(1), MAKER.query(b"DROP TABLE t")], log.position)
    later = log.position + sum(map(len, group))
    for request in (by_position(later, log.name, flags=0), by_position(file="binlog.000002", flags=0)):
        client = log.served.start(request)
        assert client.is_quiet(0.2)
        if request.file == log.name:
            log.transaction()
        else:
            log.file()
        assert client.events(2)[1][4] == _T.FORMAT_DESCRIPTION
        client.disconnect()


def test_disconnect_ends_the_wait_for_a_future_position(log: GrowingLog) -> None:
    log.served.settings = replace(log.served.settings, late_timeout=TIMEOUT)
    client = log.served.start(by_position(1 << 20, log.name))
    start = time.monotonic()
    client.disconnect()
    assert time.monotonic() - start < TIMEOUT / 2


def test_many_dumps_follow_a_log_that_grows(log: GrowingLog) -> None:
    clients = [log.served.start(by_position(flags=0, server_id=100 + number)) for number in range(20)]
    taken: list[list[bytes]] = [[] for _ in clients]

    def read(number: int) -> None:
        taken[number] = clients[number].events(3 + 200)

    threads = [threading.Thread(target=read, args=(number,)) for number in range(len(clients))]
    for thread in threads:
        thread.start()
    written = [event for _ in range(100) for event in log.transaction()]
    for thread in threads:
        thread.join(TIMEOUT)
    for events_ in taken:
        assert events_[3:] == written
    for client in clients:
        client.disconnect()


def test_slow_log_replacement_gives_retryable_error(log: GrowingLog, monkeypatch: pytest.MonkeyPatch) -> None:
    """Error 1236 stops a replica until an administrator acts; after 1053 it reconnects, perhaps to another node."""
    monkeypatch.setattr(segments, "_REPLACE_TIMEOUT", 0.1)
    with log.served.start(by_position(flags=0)) as client:
        client.events(3)
        log.served.log._watermark.bump_generation()
        log.transaction()
        assert client.packet() == b"\xff\x1d\x04"
    assert log.served.run(by_position()).end == b"\xff\x1d\x04"
