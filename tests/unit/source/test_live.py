"""The live path: what it reads from the socket, and when it acknowledges."""

import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import cast

import pytest
from support.clusters.certificates import Authority
from unit.source.harness import FakeSocket, max_chunks

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.gtid import MAX_NUMBER, GtidSet, encode_gtids
from kingbus_node.dbserver.client.link import DumpSocket
from kingbus_node.dbserver.client.requests import semi_sync_ack
from kingbus_node.source.acknowledger import Acknowledger
from kingbus_node.source.entry_builder import Batch, IngestCounters
from kingbus_node.store.entry import Entry, Kind
from kingbus_node.util.wakeup import Wakeup

A, B = b"a" * 16, b"b" * 16


def test_position_is_acknowledged_once_its_entry_commits_and_measured_afterwards() -> None:
    link, counters, sent_when_measured = FakeSocket(b"", max_chunks()), IngestCounters(), list[int]()
    acks = Acknowledger(cast("DumpSocket", link), counters, lambda _: sent_when_measured.append(len(link.sent)))
    data = Entry(Kind.DATA)
    acks.proposed(Batch([Entry(Kind.STATE), data, data, data], 1, ("file", 200)), 4)
    for index in (5, 6):
        acks.proposed(Batch([data], 0, ("file", 100 * index)), index)
    assert [acks.committed(index) for index in (2, 3, 4, 6, 9)] == [False, True, False, True, False]
    assert link.sent == [semi_sync_ack("file", 200), semi_sync_ack("file", 600)]
    assert (sent_when_measured, counters.acks) == ([1, 2], 2)


def test_tls_link_reports_the_records_that_one_read_leaves(tmp_path: Path) -> None:
    """Otherwise each transaction of a busy source would become an entry of its own."""
    files = Authority(tmp_path).issue("source", ["localhost"])
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    server.load_cert_chain(files.cert, files.key)
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
    ours, theirs = socket.socketpair()
    with ThreadPoolExecutor(1) as pool:
        accepted = pool.submit(server.wrap_socket, theirs, server_side=True)
        with client.wrap_socket(ours) as connection, accepted.result() as source:
            link, buffer = DumpSocket(connection, Wakeup()), memoryview(bytearray(100))
            source.sendall(b"one")
            source.sendall(b"three")
            assert [(link.receive_into(buffer), link.has_next_record()) for _ in range(2)] == [(3, True), (5, False)]


@pytest.mark.parametrize(
    "gtids",
    [
        [],
        [(A, 5, "")],
        [(A, 5, ""), (A, 6, ""), (A, 7, "")],
        [(A, 5, ""), (A, 7, "")],
        [(A, 6, ""), (A, 5, "")],
        [(A, 5, ""), (B, 6, "")],
        [(A, 5, ""), (A, 6, "tag")],
        [(A, MAX_NUMBER, "")],
    ],
)
def test_encoded_gtids_equal_the_encoded_set(gtids: list[tuple[bytes, int, str]]) -> None:
    expected = GtidSet()
    for gtid in gtids:
        expected.add(*gtid)
    assert encode_gtids(gtids) == expected.encode()


@pytest.mark.parametrize("number", [0, -1, MAX_NUMBER + 1])
def test_gtid_number_out_of_range_is_not_encoded(number: int) -> None:
    with pytest.raises(BinlogError):
        encode_gtids([(A, number, "")])
