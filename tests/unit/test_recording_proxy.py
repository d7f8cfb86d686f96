"""The proxy with which the tests of table filters cut dumps between two events."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from support.clients.raw import COM_BINLOG_DUMP
from support.filters.recording import RecordingProxy

from kingbus_node.binlog.constants import EventType
from kingbus_node.wire.clone import packet


def test_client_that_acknowledges_while_it_reads_gets_all_before_the_cut():
    request, acknowledgement = packet(bytes([COM_BINLOG_DUMP])), packet(b"\xef" + bytes(8))
    event = packet(bytes(5) + bytes([EventType.QUERY]) + bytes(1 << 20))
    with (
        ThreadPoolExecutor() as threads,
        socket.create_server(("127.0.0.1", 0)) as listener,
        closing(RecordingProxy(listener.getsockname()[1])) as proxy,
        socket.create_connection(("127.0.0.1", proxy.port), timeout=30) as client,
        listener.accept()[0] as server,
    ):
        proxy.cut_rate = 1
        client.sendall(request)
        assert server.recv(len(request), socket.MSG_WAITALL) == request
        threads.submit(server.sendall, event + packet(bytes(30)))
        received = b""
        while chunk := client.recv(16384):
            received += chunk
            client.sendall(acknowledgement)
    assert received == event
    assert proxy.cuts == 1
