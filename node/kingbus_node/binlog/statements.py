"""Classify the statements of QUERY events by their effect on transaction boundaries.

Both flavours log BEGIN, COMMIT and the like as QUERY events, among the user's statements. They are recognized as the
servers' replicas do it: see MySQL's Transaction_boundary_parser and MariaDB's Query_log_event::peek_is_commit_rollback.
Nearly all statements are BEGIN or COMMIT, or can be ruled out by their first letter, so numpy classifies them. Only the
rest are examined one by one.
"""

import zlib
from struct import Struct
from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, HEADER_LENGTH, Buffer, EventType, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.scan import Bools, Events, Ints, gather

STATEMENT: Final = 0
"""Any other statement: a transaction by itself, or part of one between BEGIN and COMMIT."""
BEGIN: Final = 1
"""MySQL's BEGIN or XA START: the transaction continues."""
COMMIT: Final = 2
"""COMMIT, ROLLBACK, or (MySQL) XA ROLLBACK: the transaction ends."""

XA: Final = b"XA "
"""The start of every XA statement, which the server writes itself."""

QUERY_HEADER: Final = 13
"""Bytes of a QUERY event's post-header; then status variables, schema, a NUL, the statement."""

_QUERY: Final = int(EventType.QUERY)
_MARIADB: Final = Flavor.MARIADB
_POST_HEADER = np.dtype(
    [("thread_id", "<u4"), ("seconds", "<u4"), ("schema", "u1"), ("error", "<u2"), ("status", "<u2")]
)
_LENGTHS = Struct("<8xB2xH")  # of the schema and of the status variables, in the post-header
_THREE = np.dtype([("text", "S3")])
_FIVE = np.dtype([("text", "S5")])
_SIX = np.dtype([("text", "S6")])
_EIGHT = np.dtype([("text", "S8")])
_FIRST = np.dtype([("first", "u1")])

_HEAD: Final = len(b"ROLLBACK TO ")
"""The most bytes at the start of a statement that decide its kind."""

_VARIABLE_SIZES: Final = {0: 4, 1: 8, 3: 4, 4: 6, 7: 2, 8: 2, 9: 8, 10: 4, 13: 3, 16: 1, 17: 8, 18: 2, 19: 1, 20: 1}
"""The sizes in bytes of a QUERY event's fixed-length status variables ("Query_event" in MySQL's documentation)."""
_STRINGS: Final = {2: (1, 1), 5: (1, 0), 6: (1, 0), 11: (2, 0)}
"""For status variables that hold strings: the number of length-prefixed strings, and of trailing bytes."""
TIME_ZONE: Final = 5
"""The status variable with the session's time zone, which only a statement that has used it has."""
DATABASES: Final = 12
"""MySQL's status variable with the databases that a statement has used, each name followed by a NUL."""
_TOO_MANY_DATABASES: Final = 254


def status_variables(variables: bytes, until: int) -> dict[int, bytes]:
    """Return a QUERY event's status variables by code, up to the code `until` or an unknown one.

    It returns those of a fixed length, `TIME_ZONE`, and `DATABASES` if that lists any.
    """
    found: dict[int, bytes] = {}
    at = 0
    while at < len(variables) and until not in found:
        code = variables[at]
        at += 1
        if code in _VARIABLE_SIZES:
            start, at = at, at + _VARIABLE_SIZES[code]
            if at <= len(variables):
                found[code] = variables[start:at]
        elif code in _STRINGS:
            count, trailing = _STRINGS[code]
            if code == TIME_ZONE and at < len(variables):
                found[code] = variables[at + 1 : at + 1 + variables[at]]
            for _ in range(count):
                at += 1 + (variables[at] if at < len(variables) else 0)
            at += trailing
        elif code == DATABASES:
            count = variables[at] if at < len(variables) else 0
            start = at = at + 1
            for _ in range(0 if count == _TOO_MANY_DATABASES else count):
                end = variables.find(b"\0", at)
                at = len(variables) if end < 0 else end + 1
            if at > start:
                found[code] = variables[start:at]
        else:
            break
    return found


def statement_offsets(buf: Buffer, start: Ints) -> Ints:
    """Return where the statement begins in each of the QUERY events at `start`, which have their whole post-header."""
    post = gather(buf, start + HEADER_LENGTH, _POST_HEADER)
    at: Ints = start + (HEADER_LENGTH + QUERY_HEADER + 1) + post["status"] + post["schema"]
    return at


def statement_offset(event: bytes) -> int:
    """The scalar form of `statement_offsets`. `statement_kind` saves the call, as it runs for every BEGIN."""
    schema, status = _LENGTHS.unpack_from(event, HEADER_LENGTH)
    return int(HEADER_LENGTH + QUERY_HEADER + 1 + status + schema)


def is_begin_or_commit(buf: Buffer, start: Ints, end: Ints) -> Bools:
    """Return which QUERY events, given by their offsets without the checksum, are exactly BEGIN or COMMIT."""
    kinds = np.full(len(start), STATEMENT, dtype=np.uint8)
    if (end - start >= HEADER_LENGTH + QUERY_HEADER).all():
        at = statement_offsets(buf, start)
        _mark_equal(buf, kinds, at, end - at == 5, _FIVE, b"BEGIN", BEGIN)
        _mark_equal(buf, kinds, at, end - at == 6, _SIX, b"COMMIT", COMMIT)
    return np.not_equal(kinds, STATEMENT)


def is_commit_or_xa(buf: Buffer, start: Ints, end: Ints) -> Bools:
    """Return which valid QUERY events, given by their offsets without the checksum, are COMMIT or an XA statement."""
    kinds = np.full(len(start), STATEMENT, dtype=np.uint8)
    at = statement_offsets(buf, start)
    _mark_equal(buf, kinds, at, end - at == 6, _SIX, b"COMMIT", COMMIT)
    _mark_equal(buf, kinds, at, end - at >= len(XA), _THREE, XA, COMMIT)
    return np.not_equal(kinds, STATEMENT)


def statement_kinds(
    buf: Buffer, events: Events, rows: Ints, checksummed: Bools, flavor: Flavor
) -> npt.NDArray[np.uint8]:
    """Return STATEMENT, BEGIN or COMMIT for each QUERY or QUERY_COMPRESSED event at `rows` of `events`.

    Raises BinlogError if an event is shorter than its length fields require.
    """
    out = np.full(len(rows), STATEMENT, dtype=np.uint8)
    if not len(rows):
        return out
    start = events.start[rows]
    end = start + events.size[rows] - CHECKSUM_LENGTH * checksummed[rows]
    short = end - start < HEADER_LENGTH + QUERY_HEADER
    if short.any():
        raise BinlogError(
            "expected a QUERY event with its post-header, found a shorter one", _first_offset(start, short)
        )
    at = statement_offsets(buf, start)
    length = end - at
    if (length < 0).any():
        raise BinlogError(
            "expected a QUERY event with a statement, found a truncated one", _first_offset(start, length < 0)
        )
    plain = events.type[rows] == _QUERY
    _mark_equal(buf, out, at, plain & (length == 5), _FIVE, b"BEGIN", BEGIN if flavor is Flavor.MYSQL else STATEMENT)
    _mark_equal(buf, out, at, plain & (length == 6), _SIX, b"COMMIT", COMMIT)
    if flavor is Flavor.MARIADB:
        _mark_equal(buf, out, at, plain & (length == 8), _EIGHT, b"ROLLBACK", COMMIT)
        for i in np.flatnonzero(~plain & (length > 2)).tolist():
            out[i] = _compressed_kind(memoryview(buf)[int(at[i]) : int(end[i])])
        return out
    undecided = (plain & (length >= 8)).nonzero()[0]
    if not len(undecided):
        return out
    letter = gather(buf, at[undecided], _FIRST)["first"] | 0x20
    for i in undecided[(letter == ord("r")) | (letter == ord("x"))].tolist():
        low = int(at[i])
        out[i] = _mysql_kind(bytes(buf[low : min(low + _HEAD, int(end[i]))]))
    return out


def statement_kind(event: bytes, end: int, flavor: Flavor) -> int:
    """Return STATEMENT, BEGIN or COMMIT for one QUERY event whose statement ends at byte `end`.

    The scalar form of `statement_kinds`. Raises BinlogError if the event is too short for its own lengths.
    """
    if end < HEADER_LENGTH + QUERY_HEADER:
        raise BinlogError("expected a QUERY event with its post-header, found a shorter one")
    schema, status = _LENGTHS.unpack_from(event, HEADER_LENGTH)
    at = HEADER_LENGTH + QUERY_HEADER + 1 + status + schema
    if at > end:
        raise BinlogError("expected a QUERY event with a statement, found a truncated one")
    text = event[at:end]
    if text == b"COMMIT":
        return COMMIT
    if flavor is _MARIADB:
        return COMMIT if text == b"ROLLBACK" else STATEMENT
    return BEGIN if text == b"BEGIN" else _mysql_kind(text[:_HEAD])


def _mysql_kind(head: bytes) -> int:
    """Classify a MySQL statement other than BEGIN and COMMIT by its first `_HEAD` bytes.

    The server writes these statements itself, in one spelling. Text that a user wrote, such as a routine's body or a
    comment, never marks a boundary. CREATE TABLE ... START TRANSACTION is no exception: a BEGIN precedes it.
    """
    if head.startswith(b"XA START"):
        return BEGIN
    upper = head.upper()
    if upper.startswith((b"ROLLBACK", b"XA ROLLBACK")) and upper != b"ROLLBACK TO ":
        return COMMIT
    return STATEMENT


def _compressed_kind(statement: memoryview) -> int:
    """Classify a MariaDB compressed statement: 0x80 | width of the length, the length (big endian), a zlib stream.

    MariaDB compresses only statements of 10 bytes or more, so this is just a safeguard.
    """
    width = statement[0] & 7
    if int.from_bytes(statement[1 : 1 + width], "big") not in (len(b"COMMIT"), len(b"ROLLBACK")):
        return STATEMENT
    try:
        text = zlib.decompressobj().decompress(statement[1 + width :], 16)
    except zlib.error as error:
        raise BinlogError(f"expected a compressed statement, found {error}") from None
    return COMMIT if text in (b"COMMIT", b"ROLLBACK") else STATEMENT


def _mark_equal(
    buf: Buffer,
    out: npt.NDArray[np.uint8],
    at: Ints,
    candidates: Bools,
    dtype: np.dtype[np.void],
    text: bytes,
    kind: int,
) -> None:
    """Set `kind` for the statements that equal `text`, among `candidates`, which have the right length."""
    rows = candidates.nonzero()[0]
    if not len(rows):
        return
    out[rows[gather(buf, at[rows], dtype)["text"] == text]] = kind


def _first_offset(start: Ints, wrong: Bools) -> int:
    return int(start[int(np.argmax(wrong))])
