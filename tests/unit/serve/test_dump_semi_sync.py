"""A semi-sync replica gets the same events with the semi-sync header, and its acknowledgements are recorded."""

import struct
from pathlib import Path

import pytest
from support.binlogs.captured import MARIADB, MYSQL, events
from support.binlogs.make import UUID, Maker
from unit.serve.dumps import CAPABLE, CRC32, ServedLog, by_gtid, by_position, with_positions

from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.gtid import format_uuid
from kingbus_node.demo.waiting import wait_until
from kingbus_node.serve.connection_info import UserValue
from kingbus_node.serve.dump.dump import StopReason
from kingbus_node.serve.dump.semisync import (
    ENDS_TRANSACTION,
    Acknowledgements,
)
from kingbus_node.wire.commands import DumpFlag
from kingbus_node.wire.errors import MalformedError

LIMIT = 0xFFFFFF
_T = EventType


def semi_sync_variables(flavor: Flavor) -> dict[str, UserValue]:
    if flavor is Flavor.MYSQL:
        return CRC32 | {"rpl_semi_sync_replica": 1}
    return CAPABLE | {"rpl_semi_sync_slave": 1}


def stripped(payloads: list[bytes], sequences: list[int]) -> tuple[list[bytes], list[bytes]]:
    """Check headers and sequence numbers. Return the bare events, and those that request an acknowledgement."""
    out, need_ack = [], []
    numbers = iter(sequences)
    expected = 1
    for payload in payloads:
        if payload[0] == 0:
            assert payload[1] == 0xEF
            assert payload[2] in (0, 1)
            out.append(payload[3:])
        for _ in range(len(payload) // LIMIT + 1):
            assert next(numbers) == expected % 256
            expected += 1
        if payload[0] == 0 and payload[2]:
            need_ack.append(out[-1])
            expected = 1
    assert next(numbers, None) is None
    return out, need_ack


def run_semi_sync_dump(served: ServedLog) -> tuple[list[bytes], list[bytes]]:
    client = served.start(by_position(), semi_sync_variables(served.flavor))
    payloads = []
    with client:
        while (payload := client.packet()) is not None:
            payloads.append(payload)
        assert client.wait_end() is None
    assert payloads[-1][0] == 0xFE  # EOF has no semi-sync header
    return stripped(payloads, client.sequences)


@pytest.mark.parametrize("block", [65536, 1 << 20])
@pytest.mark.parametrize("target", [1, 300, 1 << 20])
@pytest.mark.parametrize("name", MYSQL + MARIADB)
def test_semi_sync_dump_sends_the_same_events(name: str, target: int, block: int, tmp_path: Path) -> None:
    flavor = Flavor.MYSQL if name in MYSQL else Flavor.MARIADB
    with ServedLog(tmp_path, flavor, target=target) as served:
        served.importer.events(name, events(name))
        served.with_block(block)
        found, need_ack = run_semi_sync_dump(served)
        assert found == served.run(by_position()).events
    assert {event[4] for event in need_ack} <= ENDS_TRANSACTION
    assert (need_ack[-1:] == found[-1:]) == (found[-1][4] in ENDS_TRANSACTION)


@pytest.mark.parametrize("block", [pytest.param(65536, marks=pytest.mark.long), 1 << 20])
@pytest.mark.parametrize("over", [-5, -4, -3, -2, -1, 0, 1, LIMIT - 4, LIMIT - 3, LIMIT - 2, LIMIT - 1, LIMIT])
def test_semi_sync_header_counts_when_splitting_large_events(over: int, block: int, tmp_path: Path) -> None:
    """`over`: the bytes by which the payload, without the semi-sync header, exceeds the maximum packet size."""
    maker = Maker()
    row = maker.event(_T.WRITE_ROWS, b"r" * (LIMIT + over - 1 - 19 - 4))
    assert len(row) + 1 == LIMIT + over
    group = [maker.gtid(1), maker.query(b"BEGIN"), maker.event(_T.TABLE_MAP, b"t"), row, maker.xid()]
    again = [maker.gtid(2), maker.query(b"DROP TABLE t")]
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        served.importer.events("binlog.000001", with_positions([maker.format_description(), *group, *again]))
        served.with_block(block)
        found, need_ack = run_semi_sync_dump(served)
        assert [event[4] for event in need_ack][-1:] == [_T.QUERY]
        assert found == served.run(by_position()).events


def test_semi_sync_gtid_dump_skips_transactions_the_replica_has(tmp_path: Path) -> None:
    maker = Maker()
    groups = [event for number in range(1, 400) for event in (maker.gtid(number), maker.query(b"DROP TABLE t"))]
    gtids = ":".join(str(number) for number in range(2, 400, 2))
    held = f"{format_uuid(UUID)}:{gtids}"
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        served.importer.events("binlog.000001", with_positions([maker.format_description(), *groups]))
        client = served.start(by_gtid(held), semi_sync_variables(Flavor.MYSQL))
        payloads = []
        with client:
            while (payload := client.packet()) is not None:
                payloads.append(payload)
        found, need_ack = stripped(payloads, client.sequences)
        assert found == served.run(by_gtid(held)).events
        assert len(need_ack) == 1


def test_acknowledgement_updates_count_and_position(tmp_path: Path) -> None:
    maker = Maker()
    group = [maker.gtid(1), maker.query(b"DROP TABLE t")]
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        served.importer.events("binlog.000001", with_positions([maker.format_description(), *group]))
        with served.start(by_position(flags=0), semi_sync_variables(Flavor.MYSQL)) as client:
            while client.packet()[2] != 1:  # type: ignore[index]
                pass
            dump = client.dump
            packet = b"\xef" + struct.pack("<Q", 777) + b"binlog.000001"
            client.sock.sendall(len(packet).to_bytes(3, "little") + b"\0" + packet)
            acks = dump.acknowledged  # updated field by field, the count first
            wait_until(
                lambda: (acks.count, acks.file, acks.position) == (1, "binlog.000001", 777), 60, "the acknowledgement"
            )
            dump.request_stop(StopReason.SHUTDOWN)
            end = client.packet()
            assert end is not None
            assert end[0] == 0xFE


@pytest.mark.parametrize("flags", [0, int(DumpFlag.NON_BLOCK)])
def test_packet_that_is_not_an_acknowledgement_is_malformed(flags: int) -> None:
    acks = Acknowledgements()
    good = b"\x0a\0\0\0\xef" + struct.pack("<Q", 4) + b"f"
    for byte in good * 3:
        acks.feed(bytes((byte,)))
    acks.feed(b"\x01\0\0\0\x01")  # COM_QUIT
    assert (acks.count, acks.position, acks.file) == (3, 4, "f")
    with pytest.raises(MalformedError):
        acks.feed(b"\x0a\0\0\0\x03SELECT 12" if flags else b"\0\0\x10\0")
