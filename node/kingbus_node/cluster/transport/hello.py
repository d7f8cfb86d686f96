"""The greeting that opens every connection between nodes, and its wire encoding.

Each side sends one greeting, the connecting side first. The response is a `Hello`, or a `Refusal` with the reason, so
that both nodes log the same. The format is ``magic "KBRF", kind u8, reserved u8, length u16, CRC-32 u32 of the body``,
then the body; all little-endian. It is short, and its first bytes identify it before any memory is allocated.

A `Hello` gives the range of protocol versions that its sender supports. Both sides use the newest common version, which
allows rolling upgrades; if there is none, the connection is refused. An older version ignores any fields that a newer
one appends.
"""

import enum
import json
import struct
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.raft.errors import ProtocolError
from kingbus_node.raft.incarnation import EMPTY_HISTORY, DurableProgress, PeerHistory
from kingbus_node.raft.messages import Buffer
from kingbus_node.util.crc import crc32

MAGIC: Final = b"KBRF"
OLDEST_VERSION: Final = 2
NEWEST_VERSION: Final = 2
PREAMBLE_SIZE: Final = 12
MAX_TEXT: Final = 4096
"""The maximum length of each string in a greeting, in bytes of UTF-8."""

_PREAMBLE = struct.Struct("<4sBBHI")
_HELLO = struct.Struct("<HHBQQhHHHHH")
_HISTORY = struct.Struct("<QHH")
_PROGRESS = struct.Struct("<4Q")
_HINTS = {
    b"\x16\x03": "it uses TLS, but raft.tls is not configured on this node",
    b"GET ": "it speaks HTTP",
    b"POST": "it speaks HTTP",
    b"HEAD": "it speaks HTTP",
}


class _Kind(enum.IntEnum):
    HELLO = 1
    REFUSAL = 2


class Purpose(enum.IntEnum):
    CONTROL = 1
    """A link's short messages, which must not wait behind entries."""
    BULK = 2
    """A link's entries and snapshots."""
    STREAM = 3
    """A stream outside Raft, which goes to a registered handler: see ``Cluster.serve_streams``."""


@dataclass(frozen=True, slots=True)
class Hello:
    """A node's introduction on a new connection.

    :param purpose: the purpose of the connection; the response repeats it
    :param link: a random number that pairs the two connections of a link
    :param incarnation: the sender's incarnation
    :param sender: the sender's address in the configuration
    :param receiver: the address of the node that the sender expects at the other end
    :param name: the sender's display name
    :param priority: the sender's configured priority
    :param cluster: the sender's cluster id; empty if it has none yet
    :param info: the sender's `ClusterOptions.info`, or the parameters of a stream
    :param history: the sender's knowledge of the receiver's incarnations
    """

    purpose: Purpose
    link: int
    incarnation: int
    sender: str
    receiver: str
    name: str
    priority: int = 0
    cluster: str = ""
    info: Mapping[str, str] = field(default_factory=dict)
    oldest: int = OLDEST_VERSION
    newest: int = NEWEST_VERSION
    history: PeerHistory = EMPTY_HISTORY


@dataclass(frozen=True, slots=True)
class Refusal:
    """The reason for refusing a connection, for the other side to log."""

    reason: str


def encode(greeting: Hello | Refusal) -> bytes:
    """Encode a greeting. Raises ValueError if a string is longer than `MAX_TEXT`."""
    if isinstance(greeting, Refusal):
        return _add_preamble(_Kind.REFUSAL, greeting.reason.encode()[:MAX_TEXT])
    g = greeting
    texts = [g.sender, g.receiver, g.name, g.cluster, json.dumps(dict(g.info), sort_keys=True)]
    encoded = [text.encode() for text in texts]
    if max(map(len, encoded)) > MAX_TEXT:
        raise ValueError(f"greeting fields are limited to {MAX_TEXT} bytes each, found {list(map(len, encoded))}")
    numbers = (g.oldest, g.newest, g.purpose, g.link, g.incarnation, g.priority, *map(len, encoded))
    return _add_preamble(_Kind.HELLO, _HELLO.pack(*numbers) + b"".join(encoded) + _encode_history(g.history))


def _encode_history(history: PeerHistory) -> bytes:
    """Encode `both_voters_index` u64, two counts u16, four u64 per `incarnations` item, and one u64 per `retired`."""
    head = _HISTORY.pack(history.both_voters_index, len(history.incarnations), len(history.retired))
    rows = [_PROGRESS.pack(d.incarnation, d.term, d.committed, d.acknowledged) for d in history.incarnations]
    return b"".join([head, *rows, struct.pack(f"<{len(history.retired)}Q", *history.retired)])


def _decode_history(data: bytes) -> PeerHistory:
    index, count, retired = _HISTORY.unpack_from(data)
    at = _HISTORY.size + count * _PROGRESS.size
    known = tuple(DurableProgress(*numbers) for numbers in _PROGRESS.iter_unpack(data[_HISTORY.size : at]))
    return PeerHistory(known, struct.unpack_from(f"<{retired}Q", data, at), index)


def _add_preamble(kind: _Kind, body: bytes) -> bytes:
    return _PREAMBLE.pack(MAGIC, kind, 0, len(body), crc32(body)) + body


def body_length(preamble: Buffer) -> int:
    """Return the length of the body that follows. Raises ProtocolError unless `preamble` starts a greeting."""
    data = bytes(preamble)
    if data[: len(MAGIC)] != MAGIC:
        hint = next((hint for start, hint in _HINTS.items() if data.startswith(start)), "its greeting is unknown")
        raise ProtocolError(f"the peer does not speak Kingbus's Raft protocol: {hint}")
    if len(data) < PREAMBLE_SIZE:
        raise ProtocolError(f"the greeting is truncated after {len(data)} bytes")
    _, _, _, length, _ = _PREAMBLE.unpack_from(data)
    return int(length)


def decode(preamble: Buffer, body: Buffer) -> Hello | Refusal:
    """Decode a greeting. Raises ProtocolError if it is corrupt, or of a kind that this release does not know."""
    _, kind, _, length, crc = _PREAMBLE.unpack_from(preamble)
    if len(body) != length or crc32(body) != crc:
        raise ProtocolError("a greeting does not match its checksum")
    data = bytes(body)
    if kind == _Kind.REFUSAL:
        return Refusal(data.decode(errors="replace"))
    if kind != _Kind.HELLO:
        raise ProtocolError(f"unknown greeting type {kind}: the peer may run a newer release")
    try:
        return _decode_hello(data)
    except (struct.error, ValueError, RecursionError) as error:
        raise ProtocolError(f"cannot decode a greeting of {len(data)} bytes: {error}") from error


def _decode_hello(data: bytes) -> Hello:
    oldest, newest, purpose, link, incarnation, priority, *lengths = _HELLO.unpack_from(data)
    if max(lengths) > MAX_TEXT or _HELLO.size + sum(lengths) > len(data):
        raise ProtocolError(f"invalid field lengths {lengths} in a greeting of {len(data)} bytes")
    texts = []
    at = _HELLO.size
    for length in lengths:
        texts.append(data[at : at + length].decode())
        at += length
    sender, receiver, name, cluster, encoded = texts
    info = json.loads(encoded)
    if not isinstance(info, dict) or not all(isinstance(value, str) for value in info.values()):
        raise ProtocolError("the info field of a greeting is not a map of strings")
    history = _decode_history(data[at:])
    return Hello(
        Purpose(purpose), link, incarnation, sender, receiver, name, priority, cluster, info, oldest, newest, history
    )


def negotiate_version(local: Hello, remote: Hello) -> int:
    """Return the protocol version to use. Raises ProtocolError if there is no common one."""
    version = min(local.newest, remote.newest)
    if version < max(local.oldest, remote.oldest):
        raise ProtocolError(
            f"{remote.sender} speaks versions {remote.oldest} to {remote.newest} of the Raft protocol, {local.sender} "
            f"{local.oldest} to {local.newest}: upgrade one release at a time"
        )
    return version
