"""Misbehaving clients for a node's MySQL port."""

import contextlib
import random
import socket
import struct
from collections.abc import Callable
from contextlib import ExitStack
from types import TracebackType
from typing import Self

import pymysql
from support.clients.raw import COM_BINLOG_DUMP_GTID, file_command, gtid_command

from kingbus_node.binlog.constants import MAX_PACKET
from kingbus_node.dbserver.client.requests import semi_sync_ack
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, connect

UNPRIVILEGED = "nobody"
"""A user without any privilege, with the replicas' password."""
_QUERY = b"\x03"
_SERVER_ID = 4_000_000_000


class BadClient:
    """A client that keeps its connections open until the context ends."""

    def __init__(self, port: int, seed: int = 0) -> None:
        self.port = port
        self.random = random.Random(seed)
        self._held = ExitStack()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._held.close()

    def connect(self) -> socket.socket:
        """Open a connection and send nothing."""
        sock = self._held.enter_context(socket.create_connection(("127.0.0.1", self.port), timeout=30))
        sock.settimeout(1)
        return sock

    def log_in(self, user: str = REPLICATION_USER) -> socket.socket:
        """Log in and return the socket, retrying while the node is at its connection limit."""
        while True:
            with contextlib.suppress(pymysql.err.OperationalError):
                connection = connect(self.port, user=user, password=REPLICATION_PASSWORD)
                self._held.callback(connection._force_close)  # type: ignore[attr-defined]
                sock: socket.socket = connection._sock  # type: ignore[attr-defined]
                sock.settimeout(1)
                return sock

    def random_bytes(self, max_size: int) -> bytes:
        return self.random.randbytes(self.random.randint(0, max_size))


def send(sock: socket.socket, payload: bytes, sequence: int = 0, *, length: int | None = None) -> None:
    """Send a packet, or as much of it as the node accepts. `length` overrides the length in its header."""
    head = (len(payload) if length is None else length).to_bytes(3, "little") + bytes((sequence,))
    with contextlib.suppress(OSError):
        sock.sendall(head + payload)


def receive(sock: socket.socket) -> bytes:
    """Return up to 64 KiB that arrive within a second, or nothing if the node has disconnected."""
    with contextlib.suppress(OSError):
        return sock.recv(1 << 16)
    return b""


def idle_connections(client: BadClient) -> None:
    """Open more idle connections than the node allows."""
    for _ in range(1500):
        client.connect()


def truncated_login(client: BadClient) -> None:
    login = struct.pack("<IIB23x", 0x000FA285, 1 << 24, 45) + b"repl\0\x14" + bytes(20) + b"caching_sha2_password\0"
    for _ in range(100):
        sock = client.connect()
        receive(sock)
        cut = client.random.randrange(len(login))
        send(sock, login[:cut], 1, length=client.random.choice((len(login), cut, MAX_PACKET)))


def garbage_login(client: BadClient) -> None:
    for _ in range(100):
        sock = client.connect()
        receive(sock)
        send(sock, client.random_bytes(300), client.random.randrange(256))


def giant_packets(client: BadClient) -> None:
    """Send a login and a statement whose packets never end."""
    anonymous, user = client.connect(), client.log_in()
    for sock, begin, sequence in ((anonymous, b"", 1), (user, _QUERY, 0)):
        for number in range(8):
            send(sock, begin + bytes(MAX_PACKET - len(begin)), sequence + number)


def truncated_commands(client: BadClient) -> None:
    """Send every command code with truncated or random arguments."""
    for user in (UNPRIVILEGED, REPLICATION_USER):
        sock = client.log_in(user)
        for command in range(256):
            send(sock, bytes((command,)) + client.random_bytes(40))
            if not receive(sock):
                sock = client.log_in(user)


def invalid_gtid_sets(client: BadClient) -> None:
    """Send a GTID set of 100 MB, and invalid ones."""
    sock = client.log_in()
    huge = gtid_command(struct.pack("<Q", 1) + bytes(16) + struct.pack("<Q", 6_000_000) + bytes(100_000_000))
    for at in range(0, len(huge), MAX_PACKET):
        send(sock, huge[at : at + MAX_PACKET], at // MAX_PACKET)
    ends = 0, 1, 5, 1 << 32, (1 << 63) - 1, 1 << 63, (1 << 64) - 1
    for _ in range(40):
        count = client.random.choice((1, 2, 1 << 20, 1 << 61, (1 << 64) - 1))
        intervals = b"".join(struct.pack("<QQ", *client.random.choices(ends, k=2)) for _ in range(3))
        entries = client.random.choice((0, 1, 2, 1 << 40, 0x01_00_00_00_00_00_01_01))
        sock = client.log_in()
        send(
            sock,
            gtid_command(
                struct.pack("<Q", entries) + client.random.randbytes(16) + struct.pack("<Q", count) + intervals
            ),
        )
        receive(sock)


def invalid_dump_lengths(client: BadClient) -> None:
    """Send dump commands whose length fields exceed the data."""
    for size in (0, 1, 511, 1 << 20, (1 << 32) - 1):
        for command in (
            struct.pack("<BHII", COM_BINLOG_DUMP_GTID, 0, _SERVER_ID, size) + bytes(30),
            struct.pack("<BHII", COM_BINLOG_DUMP_GTID, 0, _SERVER_ID, 0) + struct.pack("<QI", 1 << 63, size),
            file_command("../" * (size % 1000), size, server_id=_SERVER_ID),
        ):
            sock = client.log_in()
            send(sock, command)
            receive(sock)


def never_reads(client: BadClient) -> None:
    """Request dumps and results repeatedly, and read nothing."""
    for number in range(30):
        sock = client.log_in()
        if number % 2:
            send(sock, file_command("", 4, 0, server_id=_SERVER_ID + number))
        else:
            for _ in range(2000):
                send(sock, _QUERY + b"SHOW GLOBAL VARIABLES")


def false_acknowledgements(client: BadClient) -> None:
    """Acknowledge positions that do not exist, as a semi-sync replica."""
    sock = client.log_in()
    for name in ("@rpl_semi_sync_replica", "@rpl_semi_sync_slave"):
        send(sock, _QUERY + f"SET {name} = 1".encode())
        receive(sock)
    send(sock, file_command("", 4, 0, server_id=_SERVER_ID))
    receive(sock)
    for file, position in (("binlog.000001", 1 << 62), ("binlog.999999", 4), ("x" * 10_000, 0), ("", 1 << 63)):
        with contextlib.suppress(OSError):
            sock.sendall(semi_sync_ack(file, position))
    for _ in range(1000):
        send(sock, client.random_bytes(50))


def wrong_sequence_numbers(client: BadClient) -> None:
    for number in range(1, 256, 17):
        sock = client.log_in()
        send(sock, _QUERY + b"SELECT 1", number)
        receive(sock)
        send(sock, _QUERY + b"SELECT 1", number)


def unprivileged_reads(client: BadClient) -> None:
    """Assert that a user without privileges can read no binlog data."""
    for command in (
        file_command(""),
        gtid_command(bytes(8)),
        _QUERY + b"SHOW BINLOG EVENTS",
        _QUERY + b"SHOW BINARY LOGS",
    ):
        sock = client.log_in(UNPRIVILEGED)
        send(sock, command)
        response = receive(sock)
        assert response[4:5] == b"\xff", f"{command!r} was answered with {response[:60]!r}"


Abuse = Callable[[BadClient], None]
ABUSES: tuple[Abuse, ...] = (
    idle_connections,
    truncated_login,
    garbage_login,
    giant_packets,
    truncated_commands,
    invalid_gtid_sets,
    invalid_dump_lengths,
    never_reads,
    false_acknowledgements,
    wrong_sequence_numbers,
    unprivileged_reads,
)
