"""The protocol of MySQL's clone plugin (worklog 9210), as captured from MySQL 8.0, 8.4 and 9.7. Pages stay opaque.

1. The recipient logs in and sends COM_CLONE. After the OK, every packet has sequence number 0. The donor ends its
   answer to each command with COMPLETE, or with ERROR.
2. INIT is answered with the donor's plugins, collations and settings, and with the locator of its snapshot.
3. EXECUTE is answered with InnoDB's descriptors and data, in three stages: the files, the pages that changed
   meanwhile, and the redo log of the second stage.
4. At the end of each stage, the donor waits until its descriptor comes back in an ACK, on another connection. An ACK
   also carries the recipient's error.
5. EXIT returns a connection to the ordinary protocol.

The plugin's integers are little-endian, and InnoDB's big-endian. Functions raise MalformedError.
"""

import struct
from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from kingbus_node.wire.errors import ErrorCode, MySQLError, error, malformed
from kingbus_node.wire.fields import FieldReader

COM_CLONE: Final = b"\x20"
_PROTOCOL: Final = 0x102
_DESCRIPTOR_VERSION: Final = 100
_INNODB: Final = 12
_DDL_TIMEOUT: Final = 300  # seconds, as clone_ddl_timeout's default
_ALLOW_DDL: Final = 1 << 31
_HEAD: Final = struct.Struct(">III")  # of a descriptor: version, length and type
_LOCATOR, _STATE, _FILE = 1, 3, 4  # types of descriptors
_LOCATOR_LENGTH: Final = 34
_STATE_LENGTH: Final = 46
_ACKNOWLEDGED: Final = b"\0\2"  # the flags that end a state's descriptor
_NO_TABLESPACE: Final = 0xFFFFFFFF  # in place of a tablespace's flags
_ENCRYPTED: Final = 1 << 13
_RESUME_TIMEOUT: Final = "clone_donor_timeout_after_network_failure"


class Command(IntEnum):
    INIT = 1
    EXECUTE = 4
    ACK = 5
    EXIT = 6


class Answer(IntEnum):
    LOCATORS = 1
    DESCRIPTOR = 2
    DATA = 3
    SETTING = 5  # which the recipient compares with its own
    COLLATION = 6
    PLUGIN = 7
    OTHER_SETTING = 8
    COMPLETE = 99
    ERROR = 100


class Stage(IntEnum):
    INIT = 1
    FILES = 2
    PAGES = 3
    REDO = 4
    DONE = 5


@dataclass(frozen=True, slots=True)
class Offer:
    """A donor's answer to INIT."""

    collations: frozenset[str]
    locator: bytes


class Descriptor(NamedTuple):
    """The fields of a descriptor that a recorder needs."""

    stage: Stage | None = None  # that begins or ends
    ack: bytes = b""  # the command for which the donor now waits
    is_encrypted: bool = False  # it announces an encrypted tablespace


def packet(payload: bytes) -> bytes:
    """Frame a payload of less than 16 MiB."""
    return len(payload).to_bytes(3, "little") + b"\0" + payload


def init_command() -> bytes:
    locator = _HEAD.pack(_DESCRIPTOR_VERSION, _LOCATOR_LENGTH, _LOCATOR).ljust(_LOCATOR_LENGTH, b"\0")
    return struct.pack("<BIIB", Command.INIT, _PROTOCOL, _DDL_TIMEOUT | _ALLOW_DDL, _INNODB) + _sized(locator)


def check_init(command: bytes) -> None:
    """Refuse a recipient that cannot read a recording. One with a later protocol, as in 9.7, adopts the donor's."""
    fields = FieldReader(command[1:], "the clone's INIT")
    _expect("protocol version", min(fields.integer(4), _PROTOCOL), _PROTOCOL)
    fields.integer(4)  # the DDL timeout
    _check_locator(fields.rest())


def ack_error(command: bytes) -> int:
    """Return the error code that a recipient reports in an ACK, or 0."""
    return FieldReader(command[1:], "the clone's ACK").integer(4)


def error_answer(message: str) -> bytes:
    """Return an ERROR whose code, unlike that of a network error, does not make the recipient try again."""
    return struct.pack("<BI", Answer.ERROR, ErrorCode.UNKNOWN_ERROR) + message.encode(errors="replace")


def parse_error(payload: bytes) -> MySQLError:
    return error(int.from_bytes(payload[1:5], "little"), payload[5:].decode(errors="replace"))


def parse_offer(payloads: Iterable[bytes]) -> Offer:
    collations = set()
    locator = b""
    for payload in payloads:
        fields = FieldReader(payload, "the donor's answer")
        if (kind := fields.integer(1)) == Answer.COLLATION:
            collations.add(fields.fixed(fields.integer(4)).decode(errors="replace"))
        elif kind not in (Answer.PLUGIN, Answer.SETTING, Answer.OTHER_SETTING):
            _expect("answer", kind, Answer.LOCATORS)
            _expect("protocol version", fields.integer(4), _PROTOCOL)
            locator = fields.rest()
    _check_locator(locator)
    return Offer(frozenset(collations), locator)


def without_resuming(payload: bytes) -> bytes:
    """Return a packet of an offer, changed so that a recipient does not wait minutes for a donor that has gone."""
    setting = bytes([Answer.OTHER_SETTING]) + _sized(_RESUME_TIMEOUT.encode())
    return setting + _sized(b"0") if payload.startswith(setting) else payload


def parse_descriptor(payload: bytes, locator: bytes) -> Descriptor:
    """Parse a packet that answers EXECUTE, and is not `Answer.DATA`."""
    fields = FieldReader(payload, "a clone descriptor")
    _expect("answer", fields.integer(1), Answer.DESCRIPTOR)
    _expect("storage engine", fields.integer(1), _INNODB)
    fields.integer(1)  # the index of the locator
    version, length, kind = _HEAD.unpack(fields.fixed(_HEAD.size))
    _expect("descriptor version", version, _DESCRIPTOR_VERSION)
    if kind == _FILE:
        (flags,) = struct.unpack(">20xI", fields.fixed(24))
        return Descriptor(is_encrypted=flags != _NO_TABLESPACE and bool(flags & _ENCRYPTED))
    if kind != _STATE:
        return Descriptor()
    _expect("length of a state", length, _STATE_LENGTH)
    stage, flags = struct.unpack(">I28xH", fields.fixed(_STATE_LENGTH - _HEAD.size))
    if stage not in list(Stage):
        raise malformed(f"the clone has the unknown stage {stage}")
    ack = struct.pack("<BI", Command.ACK, 0) + locator + _sized(payload[3:-2] + _ACKNOWLEDGED)
    return Descriptor(Stage(stage), b"" if flags else ack)


def _check_locator(locator: bytes) -> None:
    fields = FieldReader(locator, "the clone's locator")
    _expect("storage engine", fields.integer(1), _INNODB)
    _expect("descriptor version", int.from_bytes(fields.fixed(fields.integer(4))[:4]), _DESCRIPTOR_VERSION)
    if fields.remaining:
        raise malformed("the clone has a storage engine besides InnoDB")


def _expect(what: str, found: int, known: int) -> None:
    if found != known:
        raise malformed(f"the clone's {what} is {found}, but this release of Kingbus knows only {known}")


def _sized(data: bytes) -> bytes:
    return len(data).to_bytes(4, "little") + data
