"""`RawResult` reads the same values however the network cuts a reply, and whatever the length of a row."""

import io
from collections.abc import Sequence

import pytest

from kingbus_node.binlog.constants import MAX_PACKET
from kingbus_node.dbserver.client.raw_result import RawResult
from kingbus_node.dbserver.errors import QueryError

EOF = b"\xfe\0\0\2\0"
Values = Sequence[bytes | None]


def encoded(value: bytes | None) -> bytes:
    if value is None:
        return b"\xfb"
    if len(value) < 251:
        return bytes([len(value)]) + value
    first, size = (b"\xfc", 2) if len(value) < 1 << 16 else (b"\xfd", 3) if len(value) < 1 << 24 else (b"\xfe", 8)
    return first + len(value).to_bytes(size, "little") + value


def reply(rows: Sequence[Values], read_size: int, last: bytes = EOF) -> RawResult:
    columns = [b"".join(map(encoded, (b"def", b"", b"", b"", name, b""))) for name in (b"a", b"b")]
    stream = io.BytesIO()
    for payload in (b"\2", *columns, EOF, *(b"".join(map(encoded, row)) for row in rows), last):
        for start in range(0, len(payload) + 1, MAX_PACKET):
            piece = payload[start : start + MAX_PACKET]
            stream.write(len(piece).to_bytes(3, "little") + b"\0" + piece)
    stream.seek(0)
    return RawResult(lambda: stream.read(read_size) or pytest.fail("read beyond the reply"))


def read_all(result: RawResult) -> list[Values]:
    rows: list[Values] = []
    while True:
        rows += ([value, None] for value in result.read_short_rows())
        if not result.next_row():
            return rows
        rows.append([result.read_value(), result.read_value()])


@pytest.mark.parametrize("read_size", [1, 2, 7, 300, 1 << 20])
def test_rows_do_not_depend_on_how_they_arrive(read_size):
    firsts = [b"", b"x", None, b"\xfb" * 250, b"\xfe" * 251, b"\xff" * 700]
    rows = [[first, second] for second in (None, b"", b"y", None) for first in firsts]
    result = reply(rows, read_size)
    assert (result.names, read_all(result)) == (["a", "b"], rows)


@pytest.mark.parametrize("length", [MAX_PACKET - 6, MAX_PACKET - 5, MAX_PACKET - 4, MAX_PACKET + 1])
def test_row_may_fill_or_exceed_a_packet(length):
    rows = [[b"x" * length, None], [b"next", None]]
    assert read_all(reply(rows, 1 << 20)) == rows


def test_error_after_some_rows_is_raised():
    result = reply([[b"x", None]], 100, last=b"\xff\x25\x05#70100Query execution was interrupted")
    with pytest.raises(QueryError, match=r"^Query execution was interrupted \(error 1317\)"):
        read_all(result)
