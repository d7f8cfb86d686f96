"""The connection phase: the server's greeting, the client's TLS request, and its handshake response.

Layouts: "Protocol::HandshakeV10", "Protocol::SSLRequest" and "Protocol::HandshakeResponse41" in MySQL's documentation,
and MariaDB's "Connecting" page. MariaDB's greeting differs in three ways. The first capability bit is clear. The last
four reserved bytes hold extended capabilities. Versions before 11 are prefixed with "5.5.5-", because old replicas
checked only the first digit.
"""

import struct
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.wire import limits
from kingbus_node.wire.capabilities import Capability, ServerStatus
from kingbus_node.wire.errors import ErrorCode, MalformedError, bad_handshake, fatal_error
from kingbus_node.wire.fields import FieldReader

PROTOCOL_VERSION: Final = 10
SCRAMBLE_LENGTH: Final = 20
_AUTH_DATA_LENGTH: Final = SCRAMBLE_LENGTH + 1
_FIRST_PART: Final = 8
_MARIADB_VERSION_PREFIX: Final = "5.5.5-"
_MARIADB_DEFAULT_PLUGIN: Final = b"mysql_native_password"
_SSL_REQUEST: Final = struct.Struct("<IIB23x")


@dataclass(frozen=True, slots=True)
class ServerGreeting:
    """The server's initial handshake packet.

    version: without MariaDB's prefix.
    connection_id: 32 bits.
    scramble: 20 bytes without NUL, the data for the authentication plugin `plugin`.
    charset: the low 8 bits of a collation id.
    """

    version: str
    connection_id: int
    scramble: bytes
    capabilities: Capability
    plugin: str
    mariadb: bool
    charset: int
    status: ServerStatus = ServerStatus.AUTOCOMMIT

    def encode(self) -> bytes:
        if len(self.scramble) != SCRAMBLE_LENGTH or 0 in self.scramble:
            raise ValueError(f"a scramble has {SCRAMBLE_LENGTH} bytes, none of them NUL")
        flags = int(self.capabilities)
        return b"".join(
            (
                bytes((PROTOCOL_VERSION,)),
                advertised_version(self.version, mariadb=self.mariadb).encode("ascii", "replace"),
                b"\0",
                struct.pack("<I", self.connection_id & 0xFFFFFFFF),
                self.scramble[:_FIRST_PART],
                b"\0",
                struct.pack("<HBHH", flags & 0xFFFF, self.charset & 0xFF, int(self.status), flags >> 16),
                bytes((_AUTH_DATA_LENGTH,)),
                bytes(10),  # with MariaDB the last four are extended capabilities: none are offered
                self.scramble[_FIRST_PART:],
                b"\0",
                self.plugin.encode("ascii"),
                b"\0",
            )
        )


def advertised_version(version: str, *, mariadb: bool) -> str:
    """Return the version for the greeting. MariaDB before 11 prefixes "5.5.5-" (captured from 10.11 and 11.8)."""
    major = version.split(".", 1)[0]
    if mariadb and major.isdecimal() and int(major) < 11:
        return _MARIADB_VERSION_PREFIX + version
    return version


@dataclass(frozen=True, slots=True)
class TlsRequest:
    """A request to start TLS. The handshake response follows over the encrypted connection."""


@dataclass(frozen=True, slots=True)
class HandshakeResponse:
    """The client's identity and first authentication data.

    capabilities: as sent; only those that were also offered apply.
    charset: a collation id. `user` and `database` are in its character set.
    plugin: the plugin that produced `auth_data`, in lower case. Empty if the client names none, and None if it does
        not support plugins.
    attributes: connection attributes, such as `_client_name`.
    zstd_level: the requested level; 0 if none.
    """

    capabilities: Capability
    charset: int
    user: bytes
    auth_data: bytes
    database: bytes | None
    plugin: str | None
    attributes: dict[str, str] = field(default_factory=dict)
    zstd_level: int = 0


def _text(raw: bytes) -> str:
    return raw.decode("utf-8", "replace")


def parse_handshake(payload: bytes, offered: Capability) -> TlsRequest | HandshakeResponse:
    """Parse a client's TLS request or handshake response. Raises `MalformedError` if it is invalid or predates 4.1."""
    try:
        return _parse_handshake(payload, offered)
    except MalformedError:
        raise bad_handshake() from None


def _parse_handshake(payload: bytes, offered: Capability) -> TlsRequest | HandshakeResponse:
    reader = FieldReader(payload, "the handshake response")
    head = reader.fixed(_SSL_REQUEST.size)
    flags, _, charset = _SSL_REQUEST.unpack(head)
    client = Capability(flags & 0x1FFFFFFF)  # the higher bits are internal to the client library
    if not client & Capability.PROTOCOL_41:
        raise bad_handshake()
    if reader.remaining == 0 and client & offered & Capability.SSL:
        return TlsRequest()
    agreed = client & offered
    user = reader.nul_terminated()
    # Like MySQL, ignore the obsolete flag SECURE_CONNECTION: every client of protocol 4.1 sends a length.
    is_length_encoded = agreed & Capability.PLUGIN_AUTH_LENENC_CLIENT_DATA
    auth_data = reader.fixed(reader.lenenc_int() if is_length_encoded else reader.integer(1))
    database = None
    if agreed & Capability.CONNECT_WITH_DB and reader.remaining:
        database = reader.nul_terminated() or None
    plugin = None
    if agreed & Capability.PLUGIN_AUTH:
        plugin = _plugin_name(reader, mariadb=not offered & Capability.LONG_PASSWORD)
    attributes: dict[str, str] = {}
    if agreed & Capability.CONNECT_ATTRS and reader.remaining:
        attributes = _parse_attributes(reader.lenenc_bytes())
    level = reader.integer(1) if agreed & Capability.ZSTD_COMPRESSION and reader.remaining else 0
    return HandshakeResponse(client, charset, user, auth_data, database, plugin, attributes, level)


def _plugin_name(reader: FieldReader, *, mariadb: bool = False) -> str:
    """Read a plugin's name, whose case does not matter.

    If no NUL follows, MySQL reads no name. MariaDB reads the rest of the packet, and has a default if that is empty.
    """
    try:
        return _text(reader.nul_terminated().lower())
    except MalformedError:
        return _text(reader.rest().lower() or _MARIADB_DEFAULT_PLUGIN) if mariadb else ""


def _parse_attributes(block: bytes) -> dict[str, str]:
    """Return the attributes up to the first invalid one, which is no reason for a server to refuse a login."""
    reader = FieldReader(block, "the connect attributes")
    attributes: dict[str, str] = {}
    with suppress(MalformedError):
        while reader.remaining and len(attributes) < limits.CONNECT_ATTRIBUTES:
            name = _text(reader.lenenc_bytes())
            attributes[name] = _text(reader.lenenc_bytes())
    return attributes


@dataclass(frozen=True, slots=True)
class ChangeUser:
    """COM_CHANGE_USER, a new login on the same connection. The fields are as in `HandshakeResponse`."""

    user: bytes
    auth_data: bytes
    database: bytes | None
    plugin: str | None
    charset: int | None
    attributes: dict[str, str] = field(default_factory=dict)


def parse_change_user(arguments: bytes, agreed: Capability) -> ChangeUser:
    """Read the arguments of COM_CHANGE_USER. Raises `MalformedError`."""
    reader = FieldReader(arguments, "COM_CHANGE_USER")
    user = reader.nul_terminated()
    auth_data = reader.fixed(reader.integer(1))
    database = (reader.nul_terminated() or None) if reader.remaining else None
    charset = reader.integer(2) if reader.remaining >= 2 else None
    plugin = None
    if agreed & Capability.PLUGIN_AUTH:
        if not reader.remaining:  # both flavours require the name here, unlike in the handshake response
            raise fatal_error(ErrorCode.UNKNOWN_COM, "Unknown command")
        plugin = _plugin_name(reader)
    attributes: dict[str, str] = {}
    if agreed & Capability.CONNECT_ATTRS and reader.remaining:
        attributes = _parse_attributes(reader.lenenc_bytes())
    return ChangeUser(user, auth_data, database, plugin, charset, attributes)
