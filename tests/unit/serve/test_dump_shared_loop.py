"""The shared send loop: dumps that have caught up get the same stream from it as from their own threads."""

import os
import socket
import struct
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from support.binlogs.make import UUID, Maker
from unit.serve.dumps import CAPABLE, CRC32, TIMEOUT, Client, ServedLog, by_gtid, by_position, with_positions
from unit.serve.growing_log import MAKER, GrowingLog, gtid_range
from unit.store.samples import append

from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.waiting import wait_until
from kingbus_node.serve.connection_info import UserValue
from kingbus_node.serve.dump.dump import Dump, StopReason
from kingbus_node.serve.dump.live import LiveDump, LiveLoop
from kingbus_node.store import tail
from kingbus_node.store.cursor import Cursor
from kingbus_node.store.entry import Entry, Kind
from kingbus_node.store.reader import LogReader
from kingbus_node.wire.commands import DumpFlag, DumpRequest
from kingbus_node.wire.errors import MySQLError

SEMI_SYNC: dict[str, UserValue] = {"rpl_semi_sync_replica": 1}
OTHER_UUID = "aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa"


@pytest.fixture
def log(tmp_path: Path) -> Iterator[GrowingLog]:
    with ServedLog(tmp_path, Flavor.MYSQL, segment_bytes=4096) as served:
        yield GrowingLog(served)


def wait_until_live(served: ServedLog, count: int = 1) -> list[Dump]:
    """Wait until `count` dumps are in the shared loop, at the end of the log."""

    def live() -> list[Dump]:
        return [dump for dump in served.registry.dumps() if dump.live and dump.index == served.log.visible_index]

    wait_until(lambda: len(live()) == count, TIMEOUT, "the dumps to join the shared loop", interval=0.001)
    return live()


def forbid_cursor_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make any dump that leaves the loop to read by itself fail."""
    monkeypatch.delattr(Cursor, "_read_run")


def commit_rows(log: GrowingLog, size: int, count: int = 1) -> list[bytes]:
    log.number += 1
    rows = [MAKER.event(EventType.WRITE_ROWS, os.urandom(size)) for _ in range(count)]
    return log.append([MAKER.gtid(log.number), MAKER.query(b"BEGIN"), *rows, MAKER.xid()])


def assert_consecutive(client: Client) -> None:
    assert client.sequences == [number & 0xFF for number in range(1, len(client.sequences) + 1)]


def test_commit_is_read_once_for_all_dumps_across_segments(log: GrowingLog, monkeypatch: pytest.MonkeyPatch) -> None:
    requests = [
        by_position(flags=0, server_id=7),
        by_position(log.position, log.name, flags=0, server_id=8),
        by_gtid("", flags=0),
    ]
    with ExitStack() as stack:
        clients = [stack.enter_context(log.served.start(request)) for request in requests]
        for client, head in zip(clients, (3, 2, 3), strict=True):
            client.events(head)
        wait_until_live(log.served, 3)
        forbid_cursor_reads(monkeypatch)
        checked: list[int] = []
        real = tail.crc32  # type: ignore[attr-defined]

        def crc32(data: bytes) -> int:
            checked.append(len(data))
            return real(data)

        monkeypatch.setattr(tail, "crc32", crc32)
        for rows in [1, 40] * 8:  # scalar and vectorised renumbering, past sequence number 255
            events = commit_rows(log, 20, rows)
            for client in clients:
                assert client.events(len(events)) == events
        assert len(checked) == 16
        assert len(log.served.log.segment_files()) > 2
        for client in clients:
            assert_consecutive(client)


def test_replica_with_errant_gtids_stays_in_the_loop(log: GrowingLog, monkeypatch: pytest.MonkeyPatch) -> None:
    with log.served.start(by_gtid(f"{OTHER_UUID}:1-5", flags=0)) as client:
        client.events(3)
        (dump,) = wait_until_live(log.served)
        forbid_cursor_reads(monkeypatch)
        assert log.transaction() == client.events(2)
        assert GtidSet.parse(dump.gtid_sent()) == GtidSet.parse(f"{OTHER_UUID}:1-5,{gtid_range(1, 1)}")


def test_transaction_that_the_replica_has_is_skipped_and_the_dump_rejoins(log: GrowingLog) -> None:
    with log.served.start(by_gtid(gtid_range(2, 2), flags=0)) as client:
        client.events(3)
        wait_until_live(log.served)
        assert log.transaction() == client.events(2)
        log.transaction()
        assert client.event() == log.heartbeat()
        wait_until_live(log.served)
        assert log.transaction() == client.events(2)
        assert_consecutive(client)


def test_anonymous_transaction_is_refused_to_a_live_gtid_dump(log: GrowingLog) -> None:
    with log.served.start(by_gtid("", flags=0)) as client:
        client.events(3)
        wait_until_live(log.served)
        log.append([MAKER.anonymous_gtid(), MAKER.query(b"DROP TABLE t")])
        assert client.packet() == b"\xff" + struct.pack("<H", 1236)


def test_slow_reader_leaves_loop_without_blocking_others_and_rejoins(log: GrowingLog) -> None:
    with log.served.start(by_position(flags=0)) as slow, log.served.start(by_position(flags=0, server_id=6)) as fast:
        slow.events(3)
        fast.events(3)
        dumps = {dump.request.server_id: dump for dump in wait_until_live(log.served, 2)}
        dumps[5].channel._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        events: list[bytes] = []
        for _ in range(5):
            events += commit_rows(log, 30_000)
            assert fast.events(4) == events[-4:]
        assert not dumps[5].live
        assert dumps[5].index < dumps[6].index
        assert slow.events(len(events)) == events
        wait_until_live(log.served, 2)
        assert log.transaction() == slow.events(2)
        assert_consecutive(slow)


def test_dumps_rejoin_after_a_large_transaction_and_a_new_file(log: GrowingLog) -> None:
    with log.served.start(by_position(flags=0)) as client:
        client.events(3)
        wait_until_live(log.served)
        assert commit_rows(log, tail.MAX_BYTES) == client.events(4)
        wait_until_live(log.served)
        assert log.file() == client.events(4)[2:]
        (dump,) = wait_until_live(log.served)
        assert log.transaction() == client.events(2)
        assert (dump.file, dump.position) == (log.name, log.position)
        assert_consecutive(client)


def test_dump_that_is_a_few_commits_behind_joins_from_recent_entries(
    log: GrowingLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    join = LiveLoop.join
    missed: list[bytes] = []

    def join_late(loop: LiveLoop, member: LiveDump, reader: LogReader) -> bool:
        monkeypatch.setattr(LiveLoop, "join", join)
        forbid_cursor_reads(monkeypatch)
        missed.extend(log.transaction() + log.transaction())
        return join(loop, member, reader)

    with log.served.start(by_position(flags=0)) as first:
        first.events(3)
        wait_until_live(log.served)
        monkeypatch.setattr(LiveLoop, "join", join_late)
        with log.served.start(by_position(flags=0, server_id=6)) as late:
            assert late.events(7)[3:] == first.events(4) == missed
            assert_consecutive(late)


def test_control_entry_moves_the_index_and_sends_nothing(log: GrowingLog) -> None:
    with log.served.start(by_position(flags=0)) as client:
        client.events(3)
        (dump,) = wait_until_live(log.served)
        log.served.log.commit(append(log.served.log, [Entry(Kind.NOOP)], 1))
        log.served.registry.wake_all()
        assert (dump.live, dump.index) == (True, log.served.log.visible_index)
        assert log.transaction() == client.events(2)


def test_corrupt_entry_is_never_sent_from_the_loop(log: GrowingLog, tmp_path: Path) -> None:
    with log.served.start(by_position(flags=0)) as client:
        client.events(3)
        wait_until_live(log.served)
        log.served.importer.append_events(
            with_positions([MAKER.gtid(1), MAKER.query(b"DROP TABLE marker")], log.position)
        )
        segment = max(tmp_path.glob("*.log"))
        with segment.open("r+b") as file:
            file.seek(file.read().index(b"marker"))
            file.write(b"M")
        log.served.registry.wake_all()
        assert (client.packet() or b"")[:1] == b"\xff"
        assert isinstance(client.wait_end(), MySQLError)


@pytest.mark.parametrize("reason", list(StopReason))
def test_stopped_dump_gets_no_more_events(log: GrowingLog, reason: StopReason) -> None:
    with log.served.start(by_position(flags=0)) as client:
        client.events(3)
        (dump,) = wait_until_live(log.served)
        dump.request_stop(reason)
        log.transaction()
        assert (client.packet() or b"")[:1] != b"\0"
        client.wait_end()
    assert log.served.registry.live._tail is None


def test_live_dumps_keep_no_purged_segment_open(log: GrowingLog, tmp_path: Path) -> None:
    with log.served.start(by_position(flags=0)) as client:
        client.events(3)
        wait_until_live(log.served)
        first = min(tmp_path.glob("*.log"))
        for _ in range(3):
            assert commit_rows(log, 5000) == client.events(4)
        log.served.reader._segments.close_purged(log.served.log.last_index)
        log.served.log._segments.close_purged(log.served.log.last_index)
        assert first not in {link.resolve() for link in Path("/proc/self/fd").iterdir()}


def test_acknowledgements_of_a_live_semi_sync_replica_are_counted(log: GrowingLog) -> None:
    with log.served.start(by_position(flags=0), CRC32 | SEMI_SYNC) as client:
        client.events(3)
        (dump,) = wait_until_live(log.served)
        for _ in range(3):
            first, last = log.transaction()
            assert client.events(2) == [b"\xef\0" + first, b"\xef\1" + last]
            ack = b"\xef" + struct.pack("<Q", log.position) + log.name.encode()
            client.sock.sendall(struct.pack("<I", len(ack)) + ack)
        wait_until(lambda: dump.acknowledged.count == 3, TIMEOUT, "the acknowledgements", interval=0.001)
        assert dump.acknowledged.position == log.position


def mariadb_stream(
    directory: Path, request: DumpRequest, variables: dict[str, UserValue], *, shared: bool
) -> tuple[list[bytes], list[int]]:
    """Return the events and sequence numbers that a dump gets while three transactions are committed."""
    maker = Maker()
    head = with_positions([maker.format_description("10.11.19-MariaDB"), maker.event(EventType.GTID_LIST, bytes(6))])
    position = 4 + sum(map(len, head))
    with ServedLog(directory, Flavor.MARIADB) as served, pytest.MonkeyPatch.context() as patch:
        served.importer.events("binlog.000001", head)
        if not shared:
            patch.setattr(LiveLoop, "join", lambda *_: False)
        with served.start(request, variables) as client:
            received = client.events(3)
            if shared:
                wait_until_live(served)
                forbid_cursor_reads(patch)
            for number in range(1, 4):
                annotation = maker.event(EventType.ANNOTATE_ROWS, b"INSERT")
                rows = maker.event(EventType.WRITE_ROWS, bytes(300))
                events = with_positions([maker.mariadb_gtid(0, 1, number), annotation, rows, maker.xid()], position)
                position += sum(map(len, events))
                served.importer.append_events(events)
                served.registry.wake_all()
                while not received[-1].endswith(events[-1]):
                    received.append(client.event())
            return received, client.sequences


@pytest.mark.parametrize("flags", [0, DumpFlag.MARIADB_ANNOTATE_ROWS])
@pytest.mark.parametrize("options", [{}, SEMI_SYNC, {"slave_connect_state": b""}, {"slave_connect_state": b"9-9-9"}])
def test_mariadb_stream_from_the_loop_equals_the_stream_from_a_thread(
    tmp_path: Path, flags: int, options: dict[str, UserValue]
) -> None:
    request, variables = by_position(flags=flags), CAPABLE | options
    shared = mariadb_stream(tmp_path / "shared", request, variables, shared=True)
    assert shared == mariadb_stream(tmp_path / "own", request, variables, shared=False)


def test_send_latency_has_one_sample_for_each_block(log: GrowingLog) -> None:
    with log.served.start(by_position(flags=0)) as first, log.served.start(by_position(flags=0, server_id=6)) as second:
        first.events(3)
        second.events(3)
        wait_until_live(log.served, 2)
        for _ in range(3):
            log.transaction()
        assert sum(log.served.registry.live.take_latency().counts) == 3
        assert not any(log.served.registry.live.take_latency().counts)


def test_send_latency_starts_at_the_commit_timestamp_of_mysql(log: GrowingLog) -> None:
    committed = int((time.time() - 100) * 1e6).to_bytes(7, "little")
    gtid = MAKER.event(EventType.GTID, b"\0" + UUID + struct.pack("<qBqq", 1, 2, 0, 1) + committed)
    with log.served.start(by_position(flags=0)) as client:
        client.events(3)
        wait_until_live(log.served)
        log.append([gtid, MAKER.query(b"DROP TABLE t")])
        assert 100 <= log.served.registry.live.take_latency().seconds < 100 + TIMEOUT


def test_dumps_of_one_report_share_the_gtid_set(log: GrowingLog, monkeypatch: pytest.MonkeyPatch) -> None:
    with log.served.start(by_position(flags=0, server_id=6)) as first, log.served.start(by_gtid("", flags=0)) as second:
        first.events(3)
        second.events(3)
        dumps = wait_until_live(log.served, 2)
        log.transaction()
        monkeypatch.delattr(LogReader, "state_after")
        with log.served.registry.reported.pin(log.served.reader.state()):
            log.transaction()
            assert dumps[0].gtid_sent() == gtid_range(1, 1).removesuffix("-1")
            assert dumps[0].gtid_sent() is dumps[1].gtid_sent()
