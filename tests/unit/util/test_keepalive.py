"""The silence of a peer's host, as real kernels report it."""

import socket

import pytest
from support.testbeds.packets import drop_packets, pass_packets

from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.keepalive import peer_silence, start_probes


@pytest.fixture
def connect():
    sockets = [listener := socket.create_server(("127.0.0.1", 0))]

    def connect():
        own = socket.create_connection(listener.getsockname())
        peer, _ = listener.accept()
        sockets.extend((own, peer))
        start_probes(own)
        return own, peer

    yield connect
    for sock in sockets:
        sock.close()


def test_only_a_peer_whose_packets_are_lost_is_silent(connect):
    idle, _ = connect()  # its peer never reads, like a process that hangs
    idle.sendall(b"unread")
    ended, ended_peer = connect()
    ended_peer.shutdown(socket.SHUT_WR)
    lost, lost_peer = connect()
    for peer in (ended_peer, lost_peer):
        drop_packets(peer)

    wait_until(lambda: peer_silence(lost) > 2, 30, "two probes to go unanswered", interval=0.05)
    assert peer_silence(idle) < 2
    assert peer_silence(ended) == 0

    pass_packets(lost_peer)
    wait_until(lambda: peer_silence(lost) == 0, 30, "a probe to be answered", interval=0.05)
    lost.close()
    assert peer_silence(lost) == 0
