"""Server greetings and client handshake responses, as captured from real servers and clients."""

import functools
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.wire.outcome import error_code

from kingbus_node.wire.capabilities import Capability, offered
from kingbus_node.wire.errors import ErrorCode, MalformedError
from kingbus_node.wire.fields import lenenc_bytes
from kingbus_node.wire.handshake import (
    HandshakeResponse,
    ServerGreeting,
    TlsRequest,
    advertised_version,
    parse_change_user,
    parse_handshake,
)

SCRAMBLE = bytes(range(1, 21))
MYSQL = offered(mariadb=False, tls=True)
MARIADB = offered(mariadb=True, tls=False)
ATTRIBUTES = {"_client_name": "libmysql", "_client_version": "9.7.4", "program_name": "mysqld"}


def response(
    flags: int,
    *,
    user: str = "repl",
    auth: bytes = b"a" * 32,
    plugin: str | None = "caching_sha2_password",
    database: str | None = None,
    attributes: dict[str, str] | None = None,
    charset: int = 255,
    filler: bytes = bytes(23),
    max_packet: int = 1073746023,
) -> bytes:
    """Build a handshake response as a client with these flags would."""
    out = struct.pack("<IIB", flags, max_packet, charset) + filler + user.encode() + b"\0"
    out += lenenc_bytes(auth) if flags & Capability.PLUGIN_AUTH_LENENC_CLIENT_DATA else bytes((len(auth),)) + auth
    if database is not None:
        out += database.encode() + b"\0"
    if plugin is not None:
        out += plugin.encode() + b"\0"
    if attributes is not None:
        block = b"".join(lenenc_bytes(k.encode()) + lenenc_bytes(v.encode()) for k, v in attributes.items())
        out += lenenc_bytes(block)
    return out


def test_the_greeting_has_the_layout_of_mysql() -> None:
    greeting = ServerGreeting(
        "9.7.4-2", 11, SCRAMBLE, MYSQL, "caching_sha2_password", mariadb=False, charset=255
    ).encode()
    assert greeting[:1] == b"\x0a"
    version, rest = greeting[1:].split(b"\0", 1)
    assert version == b"9.7.4-2"
    thread, first, zero, low, charset, status, high, length = struct.unpack_from("<I8sBHBHHB", rest)
    assert (thread, first, zero, charset, status, length) == (11, SCRAMBLE[:8], 0, 255, 2, 21)
    assert low | high << 16 == int(MYSQL)
    after = rest[struct.calcsize("<I8sBHBHHB") :]
    assert after == bytes(10) + SCRAMBLE[8:] + b"\0" + b"caching_sha2_password\0"


def test_only_mysql_greeting_sets_the_long_password_capability() -> None:
    assert MYSQL & Capability.LONG_PASSWORD
    assert not MARIADB & Capability.LONG_PASSWORD


def test_unsupported_capabilities_are_not_offered() -> None:
    for flag in (Capability.ZSTD_COMPRESSION, Capability.LOCAL_FILES, Capability.SESSION_TRACK):
        assert not MYSQL & flag
        assert not MARIADB & flag


def test_mariadb_before_11_advertises_the_5_5_5_version_prefix() -> None:
    assert advertised_version("10.11.19-MariaDB-log", mariadb=True) == "5.5.5-10.11.19-MariaDB-log"
    assert advertised_version("11.8.6-MariaDB", mariadb=True) == "11.8.6-MariaDB"
    assert advertised_version("9.7.4-2", mariadb=False) == "9.7.4-2"


def test_scramble_with_a_nul_raises_value_error() -> None:
    with pytest.raises(ValueError, match="scramble"):
        ServerGreeting("1", 1, bytes(20), MYSQL, "x", mariadb=False, charset=8).encode()


def test_parse_mysql_replica_handshake() -> None:
    parsed = parse_handshake(response(0x99B8A285, attributes=ATTRIBUTES), MYSQL)
    assert isinstance(parsed, HandshakeResponse)
    assert (parsed.user, parsed.plugin, parsed.database) == (b"repl", "caching_sha2_password", None)
    assert parsed.auth_data == b"a" * 32
    assert parsed.attributes == ATTRIBUTES
    assert parsed.charset == 255


def test_parse_mariadb_replica_handshake() -> None:
    parsed = parse_handshake(
        response(0x8038A205, auth=b"", plugin="mysql_native_password", attributes=ATTRIBUTES, charset=0), MYSQL
    )
    assert isinstance(parsed, HandshakeResponse)
    assert (parsed.auth_data, parsed.plugin, parsed.charset) == (b"", "mysql_native_password", 0)


def test_parse_handshake_with_mariadb_extended_capabilities() -> None:
    filler = bytes(19) + bytes.fromhex("1d000000")
    parsed = parse_handshake(
        response(0x00BEA284, auth=b"b" * 20, plugin="mysql_native_password", attributes={}, filler=filler), MARIADB
    )
    assert isinstance(parsed, HandshakeResponse)
    assert parsed.auth_data == b"b" * 20


def test_database_is_read_with_connect_with_db_flag() -> None:
    parsed = parse_handshake(response(0x003AA20D, database="information_schema", attributes={}), MYSQL)
    assert isinstance(parsed, HandshakeResponse)
    assert parsed.database == b"information_schema"


def test_ssl_request_is_distinguished_from_a_handshake_response() -> None:
    request = struct.pack("<IIB23x", 0x99B8AA85, 1073746023, 255)
    assert isinstance(parse_handshake(request, MYSQL), TlsRequest)


def test_a_request_for_tls_that_was_not_offered_is_a_bad_handshake() -> None:
    with pytest.raises(MalformedError):
        parse_handshake(struct.pack("<IIB23x", 0x99B8AA85, 1073746023, 255), offered(mariadb=False, tls=False))


def test_parse_handshake_without_plugin_auth() -> None:
    flags = Capability.PROTOCOL_41 | Capability.SECURE_CONNECTION
    parsed = parse_handshake(response(int(flags), auth=b"c" * 20, plugin=None), MYSQL)
    assert isinstance(parsed, HandshakeResponse)
    assert parsed.plugin is None
    assert parsed.auth_data == b"c" * 20


@pytest.mark.parametrize(
    ("end", "on_mysql", "on_mariadb"),
    [
        (b"", "", "mysql_native_password"),
        (b"\0", "", ""),
        (b"Caching_SHA2_password\0", "caching_sha2_password", "caching_sha2_password"),
        (b"caching_sha2_password", "", "caching_sha2_password"),
    ],
)
def test_plugin_name_is_read_as_by_each_flavour(end: bytes, on_mysql: str, on_mariadb: str) -> None:
    packet = response(Capability.PROTOCOL_41 | Capability.SECURE_CONNECTION | Capability.PLUGIN_AUTH, plugin=None) + end
    assert [parse_handshake(packet, flags).plugin for flags in (MYSQL, MARIADB)] == [on_mysql, on_mariadb]


def test_response_has_a_length_without_the_secure_connection_flag() -> None:
    assert parse_handshake(response(Capability.PROTOCOL_41, plugin=None), MYSQL).auth_data == b"a" * 32


def test_invalid_connect_attribute_does_not_refuse_login() -> None:
    packet = response(0x99B8A285) + lenenc_bytes(b"\x01a\x01b\x01c\x7fcut short")
    assert parse_handshake(packet, MYSQL).attributes == {"a": "b"}


def test_change_user_without_plugin_name_is_an_unknown_command() -> None:
    arguments = b"other\0\x14" + b"d" * 20 + b"\0" + b"\x2d\0"
    assert error_code(lambda: parse_change_user(arguments, MYSQL)) == ErrorCode.UNKNOWN_COM
    assert parse_change_user(arguments, MYSQL & ~Capability.PLUGIN_AUTH).plugin is None


def test_pre_4_1_protocol_is_refused() -> None:
    with pytest.raises(MalformedError) as caught:
        parse_handshake(b"\x85\x24\0\0\0root\0hash", MYSQL)
    assert (caught.value.code, caught.value.message) == (ErrorCode.HANDSHAKE, "Bad handshake")


def test_excess_connect_attributes_are_dropped() -> None:
    many = {f"name{number}": "x" for number in range(1000)}
    parsed = parse_handshake(response(0x99B8A285, attributes=many), MYSQL)
    assert isinstance(parsed, HandshakeResponse)
    assert len(parsed.attributes) < 200


def test_parse_change_user() -> None:
    arguments = b"other\0\x14" + b"d" * 20 + b"\0" + b"\x2d\0" + b"mysql_native_password\0"
    parsed = parse_change_user(arguments, MYSQL)
    assert (parsed.user, parsed.auth_data, parsed.plugin, parsed.charset) == (
        b"other",
        b"d" * 20,
        "mysql_native_password",
        45,
    )


@pytest.mark.fuzz
@given(st.binary(max_size=300))
def test_arbitrary_bytes_parse_or_give_bad_handshake(data: bytes) -> None:
    for flags in (MYSQL, MARIADB, MYSQL & ~Capability.SSL):
        assert error_code(functools.partial(parse_handshake, data, flags)) in (None, ErrorCode.HANDSHAKE)


@pytest.mark.fuzz
@given(st.data())
def test_corrupted_handshake_parses_or_gives_bad_handshake(data: st.DataObject) -> None:
    whole = bytearray(response(0x99B8A285, attributes=ATTRIBUTES))
    for _ in range(data.draw(st.integers(1, 4))):
        whole[data.draw(st.integers(0, len(whole) - 1))] = data.draw(st.integers(0, 255))
    cut = bytes(whole[: data.draw(st.integers(0, len(whole)))])
    assert error_code(lambda: parse_handshake(cut, MYSQL)) in (None, ErrorCode.HANDSHAKE)


@pytest.mark.fuzz
@given(st.binary(max_size=200))
def test_arbitrary_change_user_parses_or_is_malformed(data: bytes) -> None:
    assert error_code(lambda: parse_change_user(data, MYSQL)) in (
        None,
        ErrorCode.MALFORMED_PACKET,
        ErrorCode.UNKNOWN_COM,
    )
