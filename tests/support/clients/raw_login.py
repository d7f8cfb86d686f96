"""A client that logs in with any form of the handshake response or of COM_CHANGE_USER, and tells how that ended."""

import socket
import ssl
import struct
from dataclasses import dataclass
from enum import Enum, auto
from itertools import cycle

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding

from kingbus_node.wire.auth import Plugin, sha2_response
from kingbus_node.wire.capabilities import Capability
from kingbus_node.wire.commands import Command
from kingbus_node.wire.fields import lenenc_bytes
from support.clients.passwords import native_response
from support.clients.raw import read_packet

CLOSED = 2013
"""The error number that client libraries give a connection that ends without an answer."""
UNKNOWN_PLUGIN = 2059
"""Their number for a switch to a plugin that they do not have."""

_RESPONSES = {Plugin.NATIVE: native_response, Plugin.CACHING_SHA2: sha2_response}
_UTF8MB4 = 45
_OAEP = padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA1(), None)


class Length(Enum):
    """How the end of the first response is marked. COM_CHANGE_USER has no length-encoded form."""

    ENCODED = auto()
    BYTE = auto()
    BYTE_WITHOUT_FLAG = auto()  # without SECURE_CONNECTION


class Field(Enum):
    """The ways to leave out an optional field."""

    NO_FLAG = auto()
    FLAG_ONLY = auto()


@dataclass(frozen=True, slots=True)
class Form:
    """The contents of a login's first packet.

    `response`: the plugin that computes the first response from the password, or the bytes to send.
    `plugin`: the bytes of the name, with the NUL if it has one.
    `attributes`: the bytes after their total length.
    """

    user: str
    password: str
    response: Plugin | bytes
    plugin: bytes | Field
    length: Length = Length.BYTE
    database: bytes | Field = Field.NO_FLAG
    attributes: bytes | Field = Field.NO_FLAG
    tls: bool = False

    @property
    def flags(self) -> Capability:
        optional = {
            Capability.PLUGIN_AUTH: self.plugin is not Field.NO_FLAG,
            Capability.CONNECT_WITH_DB: self.database is not Field.NO_FLAG,
            Capability.CONNECT_ATTRS: self.attributes is not Field.NO_FLAG,
            Capability.PLUGIN_AUTH_LENENC_CLIENT_DATA: self.length is Length.ENCODED,
            Capability.SECURE_CONNECTION: self.length is not Length.BYTE_WITHOUT_FLAG,
            Capability.SSL: self.tls,
        }
        always = Capability.LONG_PASSWORD | Capability.PROTOCOL_41 | Capability.TRANSACTIONS
        return always | sum(flag for flag, is_set in optional.items() if is_set)


@dataclass(frozen=True, slots=True)
class Ending:
    """The error number that ended a login, or 0, and the plugin that the server asked for on the way."""

    code: int
    switched_to: str | None = None


class LoginClient:
    """A connection to a loopback port that has received the greeting."""

    def __init__(self, port: int) -> None:
        self._sock = socket.create_connection(("127.0.0.1", port), timeout=60)
        self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._sequence = 0
        greeting = self._receive()
        assert greeting[:1] == b"\x0a", greeting
        rest = greeting.split(b"\0", 1)[1]
        self._scramble = rest[4:12] + rest[31:43]

    def log_in(self, form: Form) -> Ending:
        """Send the handshake response, after starting TLS if the form has it."""
        head = struct.pack("<IIB23x", form.flags, 1 << 24, _UTF8MB4)
        if form.tls:
            self._send(head)
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            self._sock = context.wrap_socket(self._sock)
        response = self._first_response(form)
        response = lenenc_bytes(response) if form.length is Length.ENCODED else bytes((len(response),)) + response
        self._send(head + form.user.encode() + b"\0" + response + _terminated(form.database) + _tail(form))
        return self._authenticate(form)

    def change_user(self, form: Form) -> Ending:
        """Send COM_CHANGE_USER. The connection must have logged in with the form's flags."""
        response = self._first_response(form)
        credentials = form.user.encode() + b"\0" + bytes((len(response),)) + response
        database = _terminated(form.database) or b"\0"
        self._sequence = 0
        self._send(bytes((Command.CHANGE_USER,)) + credentials + database + struct.pack("<H", _UTF8MB4) + _tail(form))
        return self._authenticate(form)

    def identity(self) -> bytes:
        """Return the row of the session's user and database."""
        self._sequence = 0
        self._send(bytes((Command.QUERY,)) + b"SELECT USER(), DATABASE()")
        if (first := self._receive()) != b"\2":
            return first
        *_, row, _ = (self._receive() for _ in range(5))
        return row

    def close(self) -> None:
        self._sock.close()

    def _first_response(self, form: Form) -> bytes:
        if isinstance(form.response, bytes):
            return form.response
        return _RESPONSES[form.response](form.password.encode(), self._scramble)

    def _authenticate(self, form: Form) -> Ending:
        packet, plugin = self._receive(), None
        if packet[:1] == b"\xfe":
            name, _, data = packet[1:].partition(b"\0")
            plugin = name.decode()
            if plugin not in _RESPONSES:
                return Ending(UNKNOWN_PLUGIN, plugin)
            self._scramble = data[:20]
            self._send(_RESPONSES[Plugin(plugin)](form.password.encode(), self._scramble))
            packet = self._receive()
        if packet == b"\1\4":
            self._send_password(form)
        if packet[:1] == b"\1":
            packet = self._receive()
        if not packet:
            return Ending(CLOSED, plugin)
        assert packet[0] in (0, 0xFF), packet
        return Ending(int.from_bytes(packet[1:3], "little") if packet[0] else 0, plugin)

    def _send_password(self, form: Form) -> None:
        """Do the full authentication of caching_sha2_password."""
        password = form.password.encode() + b"\0"
        if not form.tls:
            self._send(b"\2")
            key = serialization.load_pem_public_key(self._receive()[1:])
            password = key.encrypt(bytes(a ^ b for a, b in zip(password, cycle(self._scramble))), _OAEP)
        self._send(password)

    def _send(self, payload: bytes) -> None:
        self._sock.sendall(len(payload).to_bytes(3, "little") + bytes((self._sequence,)) + payload)
        self._sequence += 1

    def _receive(self) -> bytes:
        """Return the next payload, which is empty if the connection has closed."""
        try:
            packet = read_packet(self._sock)
        except ConnectionError, ssl.SSLError:
            return b""
        if packet is None:
            return b""
        self._sequence = packet.sequences[-1] + 1
        return packet.payload


def _terminated(value: bytes | Field) -> bytes:
    return b"" if isinstance(value, Field) else value + b"\0"


def _tail(form: Form) -> bytes:
    """Return the plugin's name and the attributes."""
    name = b"" if isinstance(form.plugin, Field) else form.plugin
    return name if isinstance(form.attributes, Field) else name + lenenc_bytes(form.attributes)
