"""The hello message between nodes: encoding, version negotiation, and errors for other protocols."""

import contextlib
import struct
import zlib
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus_node.cluster.transport import hello
from kingbus_node.cluster.transport.hello import PREAMBLE_SIZE, Hello, Purpose, Refusal, negotiate_version
from kingbus_node.raft.errors import ProtocolError
from kingbus_node.raft.incarnation import DurableProgress, PeerHistory

NUMBER = st.integers(0, 2**64 - 1)
TEXT = st.text(st.characters(codec="utf-8"), max_size=50)
HELLO = Hello(Purpose.CONTROL, 7, 8, "a:1", "b:2", "node-a", 3, "uuid", {"admin": "a:8080"})
HELLOS = st.builds(
    Hello,
    st.sampled_from(Purpose),
    st.integers(0, 2**64 - 1),
    st.integers(0, 2**64 - 1),
    TEXT,
    TEXT,
    TEXT,
    st.integers(-(2**15), 2**15 - 1),
    TEXT,
    st.dictionaries(TEXT, TEXT, max_size=3),
    st.integers(0, 2**16 - 1),
    st.integers(0, 2**16 - 1),
    st.builds(
        PeerHistory,
        st.lists(st.builds(DurableProgress, NUMBER, NUMBER, NUMBER, NUMBER), max_size=3).map(tuple),
        st.lists(NUMBER, max_size=3).map(tuple),
        NUMBER,
    ),
)


def decode(data: bytes) -> Hello | Refusal:
    length = hello.body_length(data[:PREAMBLE_SIZE])
    return hello.decode(data[:PREAMBLE_SIZE], data[PREAMBLE_SIZE : PREAMBLE_SIZE + length])


@pytest.mark.fuzz
@given(st.one_of(HELLOS, st.builds(Refusal, TEXT)))
def test_hello_round_trips(greeting: Hello | Refusal) -> None:
    assert decode(hello.encode(greeting)) == greeting


@pytest.mark.fuzz
@given(HELLOS, st.data())
def test_corrupt_hello_is_refused(greeting: Hello, data: st.DataObject) -> None:
    corrupt = bytearray(hello.encode(greeting))
    at = data.draw(st.integers(0, len(corrupt) - 1).filter(lambda at: at != 5))  # the reserved byte
    corrupt[at] ^= data.draw(st.integers(1, 255))
    if at == 4:
        return  # the checksum omits the kind: another kind is refused, or read as a `Refusal`
    with pytest.raises(ProtocolError):
        decode(bytes(corrupt))


@pytest.mark.fuzz
@given(st.binary(max_size=200), st.sampled_from([1, 2, 3]))
def test_random_hello_body_is_refused_or_harmless(body: bytes, kind: int) -> None:
    preamble = struct.pack("<4sBBHI", hello.MAGIC, kind, 0, len(body), zlib.crc32(body))
    with contextlib.suppress(ProtocolError):
        hello.decode(preamble, body)


@pytest.mark.parametrize(
    ("data", "told"),
    [
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\x00", "it uses TLS"),
        (b"GET / HTTP/1.1\r\n", "it speaks HTTP"),
        (b"\x00" * 12, "its greeting is unknown"),
        (b"KBRF\x01", "truncated after 5 bytes"),
    ],
)
def test_foreign_protocols_are_identified_by_their_first_bytes(data: bytes, told: str) -> None:
    with pytest.raises(ProtocolError, match=told):
        hello.body_length(data[:PREAMBLE_SIZE])


def test_malformed_nested_info_is_refused() -> None:
    sent = hello.encode(HELLO)
    info = b'{"admin": "a:8080"}'
    nested = b"[" * len(info)
    body = sent[PREAMBLE_SIZE:].replace(info, nested)
    preamble = struct.pack("<4sBBHI", hello.MAGIC, 1, 0, len(body), zlib.crc32(body))
    with pytest.raises(ProtocolError):
        hello.decode(preamble, body)


def test_trailing_bytes_of_a_later_version_are_ignored() -> None:
    sent = hello.encode(replace(HELLO, newest=9))
    body = sent[PREAMBLE_SIZE:] + b"what version 9 adds"
    preamble = struct.pack("<4sBBHI", hello.MAGIC, 1, 0, len(body), zlib.crc32(body))
    assert hello.decode(preamble, body) == replace(HELLO, newest=9)


def test_newest_common_version_is_negotiated() -> None:
    assert negotiate_version(replace(HELLO, oldest=1, newest=3), replace(HELLO, oldest=2, newest=5)) == 3
    assert negotiate_version(replace(HELLO, oldest=1, newest=1), replace(HELLO, oldest=1, newest=2)) == 1
    with pytest.raises(ProtocolError, match=r"a:1 speaks versions 3 to 4 .* upgrade one release at a time"):
        negotiate_version(replace(HELLO, sender="b:2", oldest=1, newest=2), replace(HELLO, oldest=3, newest=4))


def test_overlong_texts_are_refused_or_truncated() -> None:
    with pytest.raises(ValueError, match="4096 bytes"):
        hello.encode(replace(HELLO, info={"a": "x" * 5000}))
    refusal = decode(hello.encode(Refusal("x" * 5000)))
    assert isinstance(refusal, Refusal)
    assert len(refusal.reason) == hello.MAX_TEXT
