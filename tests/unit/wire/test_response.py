"""The end of a response is found wherever the network cuts the stream. Real responses: test_query_pass_through.py."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus_node.wire.capabilities import Capability
from kingbus_node.wire.errors import error
from kingbus_node.wire.packet import MAX_PACKET, frame
from kingbus_node.wire.response import ResponseScanner, parse_error, parse_row
from kingbus_node.wire.resultset import ResultSet, err_packet, ok_packet, result_set_packets, row_packet, text_column

VALUES = st.none() | st.binary(max_size=300) | st.sampled_from([b"\xfe\0\0\2\0", b"\5\0\0\1\xfe\0\0\2\0", b"\xff"])


def stream(rows, deprecate_eof):
    """Return a result set that announces another result, and then an OK."""
    result = ResultSet([text_column("a")], [[value] for value in rows])
    flags = Capability.DEPRECATE_EOF if deprecate_eof else Capability(0)
    packets = [*result_set_packets(result, flags, charset=8, status=8), ok_packet(status=3)]
    return b"".join(piece for packet in packets for piece in frame(packet, 0)[0])


def feed(response, pieces):
    held = bytearray()
    for piece in pieces:
        assert not response.done
        held += piece
        del held[: response.scan(held, len(held))]
    assert (response.done, response.status, held) == (True, 3, b"")


@given(st.lists(VALUES, max_size=8), st.booleans(), st.integers(1, 400))
def test_response_ends_at_its_last_byte(rows, deprecate_eof, size):
    data = stream(rows, deprecate_eof)
    feed(
        ResponseScanner(b"\3", deprecate_eof=deprecate_eof), (data[at : at + size] for at in range(0, len(data), size))
    )


@pytest.mark.parametrize("size", [MAX_PACKET - 5, MAX_PACKET - 4, MAX_PACKET - 3, MAX_PACKET + 1])
@pytest.mark.parametrize("filler", [b"\xfe", b"\xff"])
def test_continuation_of_a_long_row_is_not_taken_for_the_end(size, filler):
    data = stream([filler * size, b"next"], deprecate_eof=True)
    feed(ResponseScanner(b"\3", deprecate_eof=True), (data[at : at + 65536] for at in range(0, len(data), 65536)))


@given(st.lists(VALUES))
def test_row_round_trip(values):
    assert parse_row(row_packet(values)) == values


def test_error_round_trip():
    parsed = parse_error(err_packet(error(1146, "no such table")))
    assert (parsed.code, parsed.sqlstate, parsed.message) == (1146, "42S02", "no such table")
