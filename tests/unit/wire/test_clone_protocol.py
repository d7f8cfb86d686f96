"""The clone protocol, with packets of MySQL 8.4."""

import pytest

from kingbus_node.wire import clone
from kingbus_node.wire.errors import MalformedError

LOCATORS = bytes.fromhex(
    "01 02010000 0c 22000000 00000064 00000022 00000001 0000000000000001 0000000000000002"
) + bytes(6)
END_OF_FILES = bytes.fromhex("020c00 00000064 0000002e 00000003 00000002 00000000 00000007 00000007") + bytes(18)


def changed(packet: bytes, at: int, value: int) -> bytes:
    return packet[:at] + bytes([value]) + packet[at + 1 :]


def test_only_the_end_of_a_stage_is_acknowledged() -> None:
    locator = clone.parse_offer([LOCATORS]).locator
    ack = b"\5\0\0\0\0" + LOCATORS[5:] + b"\x2e\0\0\0" + END_OF_FILES[3:-1] + b"\2"
    assert clone.parse_descriptor(END_OF_FILES, locator) == clone.Descriptor(clone.Stage.FILES, ack)
    assert clone.parse_descriptor(END_OF_FILES[:-1] + b"\1", locator) == clone.Descriptor(clone.Stage.FILES)


@pytest.mark.parametrize(("at", "named"), [(0, "answer"), (1, "protocol"), (5, "engine"), (13, "descriptor version")])
def test_unknown_offer_is_refused(at: int, named: str) -> None:
    with pytest.raises(MalformedError, match=named):
        clone.parse_offer([changed(LOCATORS, at, 101)])


@pytest.mark.parametrize(("at", "named"), [(0, "answer"), (1, "engine"), (6, "version"), (10, "length"), (18, "stage")])
def test_unknown_descriptor_is_refused(at: int, named: str) -> None:
    with pytest.raises(MalformedError, match=named):
        clone.parse_descriptor(changed(END_OF_FILES, at, 101), b"")


def test_truncated_descriptor_is_refused() -> None:
    for length in range(len(END_OF_FILES)):
        with pytest.raises(MalformedError):
            clone.parse_descriptor(END_OF_FILES[:length], b"")


def test_recipient_may_offer_a_later_protocol_but_no_earlier_one() -> None:
    clone.check_init(changed(clone.init_command(), 1, 3))
    with pytest.raises(MalformedError, match="protocol version"):
        clone.check_init(changed(clone.init_command(), 1, 1))
