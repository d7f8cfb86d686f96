"""A client connection's socket: large sends, slow and disconnected peers, TLS, and unread input."""

import contextlib
import os
import select
import socket
import ssl
import threading
import time
import tracemalloc
import zlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from kingbus_node.serve.channel import ClientChannel, DisconnectedError, PeerTimeoutError
from kingbus_node.serve.keys import SERVER_CERTIFICATE, SERVER_KEY, ensure_keys
from kingbus_node.serve.tls import TlsContext
from kingbus_node.wire.compression import Algorithm, Compression
from kingbus_node.wire.errors import ErrorCode, MalformedError


@contextlib.contextmanager
def connected(timeout: float | None = 5.0) -> Iterator[tuple[ClientChannel, socket.socket]]:
    """Yield a channel and its peer's socket."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        peer = socket.create_connection(server.getsockname())
        ours, _ = server.accept()
    channel = ClientChannel(ours, timeout=timeout)
    peer.settimeout(10)
    try:
        yield channel, peer
    finally:
        channel.close()
        peer.close()


def read_exactly(sock: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size and (piece := sock.recv(size - len(data))):
        data += piece
    return bytes(data)


def test_sequence_number_continues_until_a_new_command() -> None:
    with connected() as (channel, peer):
        channel.send_packets([b"a", b"", b"bc"])
        assert read_exactly(peer, 15) == b"\x01\0\0\0a\0\0\0\x01\x02\0\0\x02bc"
        peer.sendall(b"\x02\0\0\x03xy")
        assert channel.recv_packet(10) == b"xy"
        assert channel.sequence == 4
        peer.sendall(b"\x01\0\0\0q")
        assert channel.recv_packet(10, new_command=True) == b"q"
        assert channel.sequence == 1


def test_many_and_large_buffers_arrive_in_order() -> None:
    with connected() as (channel, peer):
        buffers: list[bytes | memoryview] = [bytes((number % 256,)) * (1 + number % 7) for number in range(5000)]
        buffers += [memoryview(bytearray(b"z" * 30_000_000)), b"", b"end"]
        expected = b"".join(bytes(buffer) for buffer in buffers)
        received: list[bytes] = []
        thread = threading.Thread(target=lambda: received.append(read_exactly(peer, len(expected))))
        thread.start()
        channel.send(buffers)
        thread.join(30)
        assert received == [expected]
        assert channel.sent_bytes == len(expected)


def test_write_timeout_may_be_longer_than_the_default() -> None:
    with connected(timeout=0.05) as (channel, _):
        channel.set_write_timeout(0.6)
        started = time.monotonic()
        with pytest.raises(PeerTimeoutError):
            channel.send([bytes(30_000_000)])
        assert time.monotonic() - started >= 0.6


def test_send_times_out_when_peer_does_not_read() -> None:
    with connected(timeout=0.2) as (channel, _), pytest.raises(PeerTimeoutError):
        channel.send([bytes(50_000_000)])


def test_receive_times_out_when_peer_sends_nothing() -> None:
    with connected(timeout=0.1) as (channel, _), pytest.raises(PeerTimeoutError):
        channel.recv_packet(100)


def test_deadline_expires_while_peer_trickles_bytes() -> None:
    """Each byte restarts the socket timeout, but not the deadline."""
    with connected(timeout=5) as (channel, peer):
        stop = threading.Event()

        def trickle() -> None:
            with contextlib.suppress(OSError):
                peer.sendall(b"\xff\xff\0\0")
                while not stop.wait(0.02):
                    peer.sendall(b"x")

        thread = threading.Thread(target=trickle)
        thread.start()
        started = time.monotonic()
        channel.set_deadline(0.3)
        with pytest.raises(PeerTimeoutError):
            channel.recv_packet(100_000)
        assert time.monotonic() - started < 60  # at this pace the packet would take twenty minutes
        stop.set()
        thread.join(5)


def test_peer_disconnect_in_a_packet_is_detected() -> None:
    with connected() as (channel, peer):
        peer.sendall(b"\x05\0")
        peer.close()
        with pytest.raises(DisconnectedError):
            channel.recv_packet(100)


def test_abort_ends_a_blocked_send_from_another_thread() -> None:
    with connected(timeout=30) as (channel, _):
        timer = threading.Timer(0.1, channel.abort)
        timer.start()
        with pytest.raises(DisconnectedError):
            channel.send([bytes(100_000_000)])
        timer.join()
        channel.abort()


def test_reading_a_packet_does_not_copy_the_decompressed_buffer() -> None:
    """A few compressed KiB can hold millions of commands, so the remainder must not be copied for each one."""
    packets = b"\x01\0\0\0\x0e" * 3_000_000
    body = zlib.compress(packets)
    piece = len(body).to_bytes(3, "little") + b"\0" + len(packets).to_bytes(3, "little") + body
    with connected() as (channel, peer):
        channel.compression = Compression(Algorithm.ZLIB)
        peer.sendall(piece)
        assert channel.recv_packet(100, new_command=True) == b"\x0e"
        tracemalloc.start()
        try:
            assert [channel.recv_packet(100, new_command=True) for _ in range(100)] == [b"\x0e"] * 100
            assert tracemalloc.get_traced_memory()[1] < 1 << 20
        finally:
            tracemalloc.stop()


def test_oversized_packet_is_refused() -> None:
    with connected() as (channel, peer):
        peer.sendall(b"\xff\xff\xff\0")
        with pytest.raises(MalformedError) as caught:
            channel.recv_packet(1 << 20)
        assert caught.value.code == ErrorCode.NET_PACKET_TOO_LARGE


def received(channel: ClientChannel) -> bytes:
    """Return everything that the peer sends until it closes the connection."""
    data = b""
    deadline = time.monotonic() + 60
    with contextlib.suppress(DisconnectedError):
        while time.monotonic() < deadline:
            for part in channel.recv_pending():
                data += part
    return data


def test_recv_pending_does_not_block_and_detects_close() -> None:
    with connected() as (channel, peer):
        assert list(channel.recv_pending()) == []
        peer.sendall(b"whatever")
        select.select([channel], [], [], 60)  # loopback may deliver shortly after sendall returns
        assert list(channel.recv_pending()) == [b"whatever"]
        peer.sendall(b"more")
        peer.shutdown(socket.SHUT_WR)
        assert received(channel) == b"more"


def test_final_error_packet_arrives_despite_unread_input() -> None:
    with connected() as (channel, peer):
        peer.sendall(bytes(200_000))
        channel.send_packet(b"\xffgoodbye")
        thread = threading.Thread(target=channel.close_after_error)
        thread.start()
        assert read_exactly(peer, 12) == b"\x08\0\0\0\xffgoodbye"
        assert peer.recv(10) == b""
        peer.close()
        thread.join(5)
        assert not thread.is_alive()


@pytest.fixture(scope="module")
def context(tmp_path_factory: pytest.TempPathFactory) -> ssl.SSLContext:
    directory: Path = tmp_path_factory.mktemp("keys")
    ensure_keys(directory, certificate=True)
    return TlsContext(directory / SERVER_CERTIFICATE, directory / SERVER_KEY, None).get()


def client_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def test_send_and_receive_over_tls(context: ssl.SSLContext) -> None:
    with connected() as (channel, peer):
        channel._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 200_000)  # so that the send has to resume
        big = os.urandom(5_000_000)
        seen: list[bytes] = []

        def client() -> None:
            with client_context().wrap_socket(peer) as secure:
                secure.sendall(b"\x02\0\0\0hi")
                seen.append(read_exactly(secure, len(big) + 6 + 300))
                secure.sendall(b"more")

        thread = threading.Thread(target=client)
        thread.start()
        channel.start_tls(context)
        assert channel.tls_version == "TLSv1.3"
        assert channel.tls_cipher
        assert channel.recv_packet(10) == b"hi"
        channel.send([b"abc", b"def", memoryview(big), b"x" * 300])
        assert received(channel) == b"more"
        thread.join(10)
        assert seen == [b"abcdef" + big + b"x" * 300]
        assert channel.sent_bytes == len(seen[0])


@pytest.mark.parametrize("peer_leaves", [False, True])
def test_large_tls_send_fails_if_the_peer_stalls_or_leaves(context: ssl.SSLContext, peer_leaves: bool) -> None:
    with connected(timeout=60) as (channel, peer):
        handshake = threading.Thread(target=channel.start_tls, args=(context,))
        handshake.start()
        with client_context().wrap_socket(peer) as secure:
            handshake.join()

            def read_a_part() -> None:
                read_exactly(secure, 200_000)
                secure.close()

            reading = threading.Thread(target=read_a_part)
            if peer_leaves:
                reading.start()
            else:
                channel.set_timeout(0.2)
            with pytest.raises(DisconnectedError if peer_leaves else PeerTimeoutError):
                channel.send([bytes(50_000_000)])
            if peer_leaves:
                reading.join()


def test_client_hello_right_after_ssl_request_is_not_consumed(context: ssl.SSLContext) -> None:
    """The channel must not read past the packet: the TLS ClientHello may already be in the socket buffer."""
    with connected() as (channel, peer):
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        secure = client_context().wrap_bio(incoming, outgoing)
        with pytest.raises(ssl.SSLWantReadError):
            secure.do_handshake()
        peer.sendall(b"\x03\0\0\0ssl" + outgoing.read())
        assert channel.recv_packet(100) == b"ssl"
        thread = threading.Thread(target=channel.start_tls, args=(context,))
        thread.start()
        incoming.write(peer.recv(65536))
        while True:
            try:
                secure.do_handshake()
                break
            except ssl.SSLWantReadError:
                incoming.write(peer.recv(65536))
        peer.sendall(outgoing.read())
        thread.join(10)
        assert channel.tls_version


def test_non_tls_bytes_fail_the_tls_handshake(context: ssl.SSLContext) -> None:
    with connected() as (channel, peer):
        peer.sendall(b"this is no ClientHello, by no means at all")
        with pytest.raises(DisconnectedError, match="TLS handshake failed"):
            channel.start_tls(context)


def test_stalled_tls_handshake_times_out(context: ssl.SSLContext) -> None:
    with connected() as (channel, _):
        channel.set_deadline(0.2)
        with pytest.raises(PeerTimeoutError):
            channel.start_tls(context)


def test_abort_ends_a_tls_handshake_from_another_thread(context: ssl.SSLContext) -> None:
    with connected(timeout=60) as (channel, peer):
        ended: list[BaseException] = []

        def shake_hands() -> None:
            try:
                channel.start_tls(context)
            except (DisconnectedError, PeerTimeoutError) as error:
                ended.append(error)

        thread = threading.Thread(target=shake_hands)
        thread.start()
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        with pytest.raises(ssl.SSLWantReadError):
            client_context().wrap_bio(incoming, outgoing).do_handshake()
        peer.sendall(outgoing.read())
        assert peer.recv(1)  # the channel now waits for the client's reply
        channel.abort()
        thread.join(30)
        assert [type(error) for error in ended] == [DisconnectedError]


def test_tcp_keepalive_detects_dead_peer_within_two_minutes() -> None:
    with connected(timeout=None) as (channel, _):
        twin = socket.socket(fileno=os.dup(channel.fileno()))
        with twin:
            assert twin.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            idle, interval, probes = (
                twin.getsockopt(socket.IPPROTO_TCP, option)
                for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
            )
    assert idle + interval * probes <= 120


@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize("compress", [False, True])
def test_short_write_of_send_nowait_is_finished_by_send_rest(
    context: ssl.SSLContext, tls: bool, compress: bool
) -> None:
    with connected() as (channel, peer), contextlib.ExitStack() as stack:
        reader = peer
        if tls:
            handshake = threading.Thread(target=channel.start_tls, args=(context,))
            handshake.start()
            reader = stack.enter_context(client_context().wrap_socket(peer))
            handshake.join(10)
        if compress:
            channel.compression = Compression()
        channel._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65536)
        channel.set_blocking(False)
        blocks = [os.urandom(50_000)]
        while channel.send_nowait(bytearray(blocks[-1])):
            blocks.append(os.urandom(50_000))
        channel.set_blocking(True)
        sender = threading.Thread(target=channel.flush)
        sender.start()
        if compress:
            twin = Compression()
            blocks = [piece for block in blocks for piece in twin.deflate([block])]
        expected = b"".join(blocks)
        assert read_exactly(reader, len(expected)) == expected
        sender.join(10)
        assert channel.sent_bytes == len(expected)
