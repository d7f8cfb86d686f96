"""Wraps events in packets, as the log stores them."""

from kingbus_node.binlog.constants import MAX_PACKET, Buffer


def packetize(event: Buffer) -> bytes:
    """Return an event's packets in stored form: sequence bytes of 0, and a status byte 0x00 before the event."""
    view = memoryview(event)
    out = bytearray()
    size = len(view) + 1
    at = 0
    while True:
        length = min(size - at, MAX_PACKET)
        out += length.to_bytes(3, "little") + b"\0"
        if at == 0:
            out += b"\0"
        out += view[max(at - 1, 0) : at + length - 1]
        at += length
        if length < MAX_PACKET:
            return bytes(out)
