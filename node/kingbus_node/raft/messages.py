"""Raft messages and their wire encoding.

Names and section numbers follow Ongaro's dissertation ("Consensus: Bridging Theory and Practice", 2014). The encoding
is explicit, little-endian and versioned; network data is never unpickled. A message is::

    type u8 | fixed fields | variable part

The variable part of `Append` is a table (``term u64, size u32, kind u8`` per entry) followed by the entries' bytes,
which are sent without copying. Indexes follow from `prev_index`. ``cluster.transport.frames`` frames the messages, and
``cluster.transport.hello`` defines the greeting that precedes them.

`Append` and `AppendReply` are named tuples, which are faster to create: every entry needs several of them.
"""

import enum
import struct
from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, NamedTuple

from kingbus_node.raft.errors import ProtocolError
from kingbus_node.store.durable import FileSlice

type Buffer = bytes | bytearray | memoryview
type Part = Buffer | FileSlice

MAX_ENTRIES = 65536
"""The maximum number of entries in one Append."""
MAX_NUMBER = 1 << 62
"""The greatest term or index accepted from a peer. It is unreachable in practice, and far from overflowing a u64."""


class Kind(enum.IntEnum):
    """The entry types that Raft distinguishes."""

    NOOP = 1
    """A leader's first entry (section 6.4). Committing it commits the entries of earlier terms."""
    DATA = 2
    """Any application entry."""
    CONFIGURATION = 3
    """A ``Configuration`` (section 4.1)."""


@dataclass(slots=True, unsafe_hash=True)  # never changed, but a frozen class is slower to create
class Entry:
    """A log entry: `parts`, concatenated, are its `size` bytes. They are opaque to Raft; the journal parses them."""

    index: int
    term: int
    kind: Kind
    parts: tuple[Part, ...]
    size: int


@dataclass(frozen=True, slots=True)
class PreVote:
    """A Pre-Vote request (9.6): would the receiver vote for the sender in `term`, its next? It changes no state."""

    term: int
    last_index: int
    last_term: int


@dataclass(frozen=True, slots=True)
class PreVoteReply:
    """The response to `PreVote`. `term` is the requested term if granted, otherwise the responder's own."""

    term: int
    granted: bool


@dataclass(frozen=True, slots=True)
class Vote:
    """RequestVote (3.4). In a leadership `transfer` (3.10), a live leader is no reason to refuse."""

    term: int
    last_index: int
    last_term: int
    transfer: bool


@dataclass(frozen=True, slots=True)
class VoteReply:
    """The response to `Vote`. `term` is the responder's term after processing the request."""

    term: int
    granted: bool


class Append(NamedTuple):
    """AppendEntries (section 3.5). Without entries it is a heartbeat, a probe or a commit notification.

    :param clock: the leader's clock in microseconds. The response echoes it, which dates the contact and measures the
        round trip. 0 in a commit notification, which needs no response
    :param prev_index: the index before `entries`; 0 skips the consistency check
    :param prev_term: the term at `prev_index`. In a heartbeat: the leader's last quorum contact, in microseconds of the
        *receiver's* clock; 1 if unknown
    :param commit: the leader's commit index
    """

    term: int
    clock: int
    prev_index: int
    prev_term: int
    commit: int
    entries: tuple[Entry, ...] = ()


class AppendReply(NamedTuple):
    """The response to `Append` and `Install`. It is sent once any new entries are durable.

    :param clock: the latest `clock` received from this term's leader
    :param match: the last entry that matches the leader's log *and is durable*
    :param received: the last entry that matches the leader's log, durable or not
    :param rejected: the `prev_index` that failed the consistency check, or 0
    :param hint_index: after a rejection, the last entry that could match, which the leader probes next. Otherwise the
        sender's clock in microseconds
    :param hint_term: after a rejection, the term at `hint_index`. Otherwise the sender's encoded ``pace.Pace``; 0 if
        it has none
    :param incarnation: the sender's incarnation
    :param admitted: the cluster has admitted that incarnation: see ``incarnation``
    :param full: the sender has no space for entries from the source, or cannot write at all
    """

    term: int
    clock: int
    match: int
    received: int
    rejected: int
    hint_index: int
    hint_term: int
    incarnation: int
    admitted: bool
    full: bool


@dataclass(frozen=True, slots=True)
class Install:
    """InstallSnapshot (section 5.1). It carries only the small derived state; the data follows as entries.

    :param index: the last entry that `state` replaces
    :param entry_term: the term of the entry at `index`
    :param configuration: the encoded configuration in effect at `index`
    :param state: the store's state at `index`, in the store's encoding
    """

    term: int
    clock: int
    index: int
    entry_term: int
    configuration: bytes
    state: bytes


@dataclass(frozen=True, slots=True)
class TimeoutNow:
    """The leader's request to campaign at once, for a leadership transfer (section 3.10)."""

    term: int


type Message = PreVote | PreVoteReply | Vote | VoteReply | Append | AppendReply | Install | TimeoutNow
FROM_LEADER = (Append, Install)


_PRE_VOTE = struct.Struct("<BQQQ")
_REPLY = struct.Struct("<BQ?")
_VOTE = struct.Struct("<BQQQ?")
_APPEND = struct.Struct("<BQQQQQI")
_ENTRY = struct.Struct("<QIB")
_APPEND_REPLY = struct.Struct("<BQQQQQQQQ??")
_INSTALL = struct.Struct("<BQQQQII")
_TERM = struct.Struct("<BQ")


class _Type(enum.IntEnum):
    PRE_VOTE = 1
    PRE_VOTE_REPLY = 2
    VOTE = 3
    VOTE_REPLY = 4
    APPEND = 5
    APPEND_REPLY = 6
    INSTALL = 7
    TIMEOUT_NOW = 8


# Plain values for the two messages that every entry needs: looking up a member of an enum is slow.
_APPEND_TYPE, _APPEND_REPLY_TYPE = int(_Type.APPEND), int(_Type.APPEND_REPLY)
_KINDS = {int(kind): kind for kind in Kind}

_NUMBERS_OF: dict[type, Callable[[object], tuple[int, ...]]] = {
    PreVote: attrgetter("term", "last_index", "last_term"),
    PreVoteReply: attrgetter("term", "granted"),
    Vote: attrgetter("term", "last_index", "last_term"),
    VoteReply: attrgetter("term", "granted"),
    Append: attrgetter("term", "clock", "prev_index", "prev_term", "commit"),
    AppendReply: attrgetter("term", "clock", "match", "received", "rejected", "hint_index", "hint_term"),
    Install: attrgetter("term", "clock", "index", "entry_term"),
    TimeoutNow: attrgetter("term", "term"),
}


def encode(message: Message) -> list[Part]:
    """Encode a message as buffers to send in order. The entries' buffers are not copied."""
    match message:
        case Append():
            head = [_APPEND.pack(_APPEND_TYPE, *message[:5], len(message.entries))]
            tail: list[Part] = []
            for entry in message.entries:
                head.append(_ENTRY.pack(entry.term, entry.size, entry.kind))
                tail += entry.parts
            return [b"".join(head), *tail]
        case AppendReply():
            return [_APPEND_REPLY.pack(_APPEND_REPLY_TYPE, *message)]
        case PreVote(term, last_index, last_term):
            return [_PRE_VOTE.pack(_Type.PRE_VOTE, term, last_index, last_term)]
        case PreVoteReply(term, granted):
            return [_REPLY.pack(_Type.PRE_VOTE_REPLY, term, granted)]
        case Vote(term, last_index, last_term, transfer):
            return [_VOTE.pack(_Type.VOTE, term, last_index, last_term, transfer)]
        case VoteReply(term, granted):
            return [_REPLY.pack(_Type.VOTE_REPLY, term, granted)]
        case Install(term, clock, index, entry_term, configuration, state):
            fixed = _INSTALL.pack(_Type.INSTALL, term, clock, index, entry_term, len(configuration), len(state))
            return [fixed + configuration, state]
        case TimeoutNow(term):
            return [_TERM.pack(_Type.TIMEOUT_NOW, term)]


def decode(data: Buffer) -> Message:
    """Decode exactly one message, or raise ProtocolError. Its entries are views of `data`."""
    view = memoryview(data)
    try:
        if view[0] == _APPEND_REPLY_TYPE:
            message: Message = AppendReply(*_APPEND_REPLY.unpack(view)[1:])
        else:
            message = _decode_append(view) if view[0] == _APPEND_TYPE else _decode_rare(view)
    except (struct.error, ValueError, IndexError) as error:
        raise ProtocolError(f"cannot decode a Raft message of {len(view)} bytes: {error}") from error
    if max(_NUMBERS_OF[type(message)](message)) > MAX_NUMBER:
        raise ProtocolError(f"{type(message).__name__} message has a term or index above {MAX_NUMBER}")
    return message


def _decode_rare(view: memoryview) -> Message:
    match _Type(view[0]):
        case _Type.PRE_VOTE:
            return PreVote(*_unpack(_PRE_VOTE, view))
        case _Type.PRE_VOTE_REPLY:
            return PreVoteReply(*_unpack(_REPLY, view))
        case _Type.VOTE:
            return Vote(*_unpack(_VOTE, view))
        case _Type.VOTE_REPLY:
            return VoteReply(*_unpack(_REPLY, view))
        case _Type.INSTALL:
            _, term, clock, index, entry_term, first, second = _INSTALL.unpack_from(view)
            state_at = _INSTALL.size + first
            if state_at + second != len(view):
                raise ProtocolError(f"Raft message has {len(view)} bytes, expected {state_at + second}")
            return Install(
                term, clock, index, entry_term, bytes(view[_INSTALL.size : state_at]), bytes(view[state_at:])
            )
        case _Type.TIMEOUT_NOW:
            return TimeoutNow(*_unpack(_TERM, view))
        case other:
            raise ProtocolError(f"unexpected Raft message of type {other.name}")


def _unpack(layout: struct.Struct, view: memoryview) -> tuple[Any, ...]:
    return layout.unpack(view)[1:]


def _decode_append(view: memoryview) -> Append:
    _, term, clock, prev_index, prev_term, commit, count = _APPEND.unpack_from(view)
    if count > MAX_ENTRIES:
        raise ProtocolError(f"Append message has {count} entries, expected at most {MAX_ENTRIES}")
    at = _APPEND.size + count * _ENTRY.size
    entries: list[Entry] = []
    last_term = prev_term
    for i in range(count):
        entry_term, size, kind = _ENTRY.unpack_from(view, _APPEND.size + i * _ENTRY.size)
        if at + size > len(view):
            raise ProtocolError(f"Append message is truncated in entry {prev_index + 1 + i}")
        if not last_term <= entry_term <= term:
            raise ProtocolError(
                f"Append message of term {term} has an entry of term {entry_term} after one of term {last_term}"
            )
        last_term = entry_term
        entries.append(
            Entry(prev_index + 1 + i, entry_term, _KINDS.get(kind) or Kind(kind), (view[at : at + size],), size)
        )
        at += size
    if at != len(view):
        raise ProtocolError(f"Append message has {len(view) - at} trailing bytes")
    return Append(term, clock, prev_index, prev_term, commit, tuple(entries))
