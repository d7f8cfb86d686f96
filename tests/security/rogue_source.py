"""A fake source that tries to obtain the password of the account that logs in."""

import contextlib
import itertools
import socket
import ssl
import threading
from enum import Enum
from functools import cache
from pathlib import Path

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from support.clusters.certificates import Authority

from kingbus_node.cluster.options import TlsFiles
from kingbus_node.util.addresses import Address
from kingbus_node.wire.auth import FULL_AUTH, auth_switch, more_data
from kingbus_node.wire.capabilities import Capability
from kingbus_node.wire.handshake import ServerGreeting

SCRAMBLE = b"abcdefghijklmnopqrst"
_KEY_REQUESTS = (b"\x01", b"\x02")
_OAEP = padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA1(), None)
_DENIED = b"\xff\x15\x04#28000Access denied for a reason of mine"


class AuthFlow(Enum):
    """An authentication exchange: the plugin in the greeting, and the one that the server switches to."""

    CACHING = "caching_sha2_password", ""
    SHA256 = "sha256_password", ""
    THEN_CACHING = "mysql_native_password", "caching_sha2_password"
    THEN_SHA256 = "caching_sha2_password", "sha256_password"
    THEN_CLEAR = "caching_sha2_password", "mysql_clear_password"
    THEN_DIALOG = "mysql_native_password", "dialog"
    THEN_OLD = "mysql_native_password", "mysql_old_password"


@cache
def _own_key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, 2048)


class RogueSource:
    """The fake source on a free loopback port, as a context manager.

    `tls`: a certificate, or a directory in which to create one. With either, the server offers TLS.
    `public_key`: the public key to present instead of its own.
    `received`: the packets that it received, decrypted where possible.
    """

    def __init__(self, flow: AuthFlow, tls: Path | TlsFiles | None = None, public_key: bytes | None = None) -> None:
        self.flow = flow
        self.received: list[bytes] = []
        self.logins = 0
        self._key = _own_key()
        self._public_key = public_key or self._key.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        self._tls: ssl.SSLContext | None = None
        if tls is not None:
            files = Authority(tls, "his own CA").issue("thief", ["127.0.0.1"]) if isinstance(tls, Path) else tls
            self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            self._tls.load_cert_chain(files.cert, files.key)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._thread = threading.Thread(target=self._accept, daemon=True)

    @property
    def endpoint(self) -> Address:
        return Address("127.0.0.1", self._listener.getsockname()[1])

    def has_password(self, password: str) -> bool:
        return any(password.encode() in packet for packet in self.received)

    def __enter__(self) -> RogueSource:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join(30)
        self._listener.close()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            connection.settimeout(30)
            with contextlib.suppress(OSError, EOFError), contextlib.closing(_Connection(connection)) as peer:
                self._handshake(peer)

    def _handshake(self, peer: _Connection) -> None:
        self.logins += 1
        first, then = self.flow.value
        flags = Capability.PROTOCOL_41 | Capability.SECURE_CONNECTION | Capability.PLUGIN_AUTH
        if self._tls is not None:
            flags |= Capability.SSL
        peer.write(ServerGreeting("9.7.4", 7, SCRAMBLE, flags, first, mariadb=False, charset=255).encode())
        response = peer.read()
        if len(response) == 32 and self._tls is not None:
            peer.encrypt(self._tls)
            response = peer.read()
        self._record(response)
        plugin = then or first
        if plugin.encode() not in response:  # the client started with another plugin
            peer.write(auth_switch(plugin, SCRAMBLE))
            response = self._record(peer.read())
        if plugin == "caching_sha2_password":
            peer.write(more_data(bytes((FULL_AUTH,))))
            response = self._record(peer.read())
        if response in _KEY_REQUESTS:
            peer.write(more_data(self._public_key))
            self._record(peer.read())
        peer.write(_DENIED)

    def _record(self, packet: bytes) -> bytes:
        self.received.append(packet)
        with contextlib.suppress(ValueError):
            clear = self._key.decrypt(packet, _OAEP)
            self.received.append(bytes(a ^ b for a, b in zip(clear, itertools.cycle(SCRAMBLE), strict=False)))
        return packet


class _Connection:
    """Packets over a socket."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._next = 0

    def encrypt(self, context: ssl.SSLContext) -> None:
        self._socket = context.wrap_socket(self._socket, server_side=True)

    def write(self, payload: bytes) -> None:
        self._socket.sendall(len(payload).to_bytes(3, "little") + bytes((self._next,)) + payload)

    def read(self) -> bytes:
        head = self._exactly(4)
        self._next = head[3] + 1
        return self._exactly(int.from_bytes(head[:3], "little"))

    def close(self) -> None:
        self._socket.close()

    def _exactly(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            piece = self._socket.recv(size - len(data))
            if not piece:
                raise EOFError
            data += piece
        return data
