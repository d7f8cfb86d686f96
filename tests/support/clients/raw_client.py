"""A client that sends any command, with any capability flags and collation, and returns the response's packets."""

import socket
import struct

from kingbus_node.wire.auth import sha2_response
from kingbus_node.wire.capabilities import Capability
from kingbus_node.wire.commands import Command
from kingbus_node.wire.compression import Compression
from kingbus_node.wire.packet import frame
from kingbus_node.wire.response import ResponseScanner, split_payloads
from support.clients.passwords import native_response

_FLAGS = (
    Capability.LONG_PASSWORD
    | Capability.PROTOCOL_41
    | Capability.TRANSACTIONS
    | Capability.SECURE_CONNECTION
    | Capability.PLUGIN_AUTH
    | Capability.CONNECT_WITH_DB
)
_PROOFS = {b"mysql_native_password": native_response, b"caching_sha2_password": sha2_response}


class RawClient:
    """A connection without TLS. MySQL must have the account in its authentication cache.

    `greeting`: the collation id and the status flags that the server announced.
    """

    def __init__(self, port: int, flags: int = 0) -> None:
        """Connect, and read the greeting. Of `flags`, those are used that the server offers."""
        self.sock = socket.create_connection(("127.0.0.1", port), timeout=60)
        self._compression = None
        self._received = bytearray()
        self._sequence = 0
        rest = self._packet().split(b"\0", 1)[1]
        low, collation, status, high = struct.unpack_from("<HBHH", rest, 13)
        self.greeting = collation, status
        self.connection_id = int.from_bytes(rest[:4], "little")
        self.flags = (_FLAGS | flags) & (high << 16 | low | Capability.LONG_PASSWORD)
        self._scramble, self._plugin = rest[4:12] + rest[31:43], rest[44:].rstrip(b"\0")

    def log_in(self, user: bytes, password: str, collation: int = 45, database: bytes = b"") -> bytes:
        """Send the handshake response, and return the final OK or ERR packet."""
        head = struct.pack("<IIB23x", self.flags, 1 << 24, collation)
        self._send(head + self._credentials(user, password, database) + self._plugin + b"\0")
        outcome = self._authenticate(password)
        if self.flags & Capability.COMPRESS:
            self._compression = Compression()
        return outcome

    def change_user(self, user: bytes, password: str, collation: int, database: bytes = b"") -> bytes:
        """Send COM_CHANGE_USER, and return the final OK or ERR packet."""
        tail = struct.pack("<H", collation) + self._plugin + b"\0"
        self._start(bytes((Command.CHANGE_USER,)) + self._credentials(user, password, database) + tail)
        return self._authenticate(password)

    def command(self, payload: bytes) -> list[bytes]:
        """Send a command, and return the payloads of its response. Packets beyond its end go to the next command."""
        if payload[0] == Command.QUERY and self.flags & Capability.QUERY_ATTRIBUTES:
            payload = payload[:1] + b"\0\1" + payload[1:]
        self._start(payload)
        return self.response(payload)

    def response(self, payload: bytes) -> list[bytes]:
        """Return the payloads of the response to a command that has been sent."""
        scanner = ResponseScanner(payload, deprecate_eof=bool(self.flags & Capability.DEPRECATE_EOF))
        response = bytearray()
        while not scanner.done:
            consumed = scanner.scan(self._received, len(self._received))
            response += self._received[:consumed]
            del self._received[:consumed]
            if not scanner.done:
                self._receive()
        return list(split_payloads(bytes(response)))

    def query(self, statement: bytes) -> list[bytes]:
        return self.command(bytes((Command.QUERY,)) + statement)

    def close(self) -> None:
        self.sock.close()

    def _credentials(self, user: bytes, password: str, database: bytes) -> bytes:
        proof = _PROOFS[self._plugin](password.encode(), self._scramble)
        return user + b"\0" + bytes((len(proof),)) + proof + database + b"\0"

    def _authenticate(self, password: str) -> bytes:
        packet = self._packet()
        if packet[0] == 0xFE:  # an authentication switch request
            self._plugin, _, data = packet[1:].partition(b"\0")
            self._scramble = data[:20]
            self._send(_PROOFS[self._plugin](password.encode(), self._scramble))
            packet = self._packet()
        return self._packet() if packet == b"\1\3" else packet  # the fast path of caching_sha2_password

    def _start(self, payload: bytes) -> None:
        self._sequence = 0
        if self._compression is not None:
            self._compression.sequence = 0
        self._send(payload)

    def _send(self, payload: bytes) -> None:
        buffers = frame(payload, self._sequence)[0]
        self.sock.sendall(b"".join(buffers if self._compression is None else self._compression.deflate(buffers)))

    def _packet(self) -> bytes:
        while len(self._received) < (end := 4 + int.from_bytes(self._received[:3], "little")):
            self._receive()
        self._sequence, payload = self._received[3] + 1, bytes(self._received[4:end])
        del self._received[:end]
        return payload

    def _receive(self) -> None:
        data = self.sock.recv(1 << 16)
        assert data, "the server has closed the connection"
        if self._compression is None:
            self._received += data
            return
        while piece := self._compression.inflate(data):
            self._received += piece
            data = b""
