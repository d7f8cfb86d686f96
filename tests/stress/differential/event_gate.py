"""A proxy to a source that holds a dump back wherever a log can end, until it is released."""

import socket
import threading
from collections import deque
from contextlib import suppress

from support.clients.raw import COM_BINLOG_DUMP, COM_BINLOG_DUMP_GTID, read_packet
from support.testbeds.proxy import CuttingProxy

from kingbus_node.binlog.constants import EventType

_BEGINS_A_PART = frozenset((
    EventType.GTID, EventType.GTID_TAGGED, EventType.MARIADB_GTID, EventType.ROTATE, EventType.STOP,
    EventType.FORMAT_DESCRIPTION, EventType.PREVIOUS_GTIDS, EventType.GTID_LIST, EventType.BINLOG_CHECKPOINT,
))  # fmt: skip
"""The events that begin a transaction, or that are outside of any."""
_NON_BLOCK = 0x01


class EventGate(CuttingProxy):
    """A proxy for connections without TLS, compression, semi-sync or packets of 16 MiB.

    While `is_shut`, each blocking dump stops before each event in `_BEGINS_A_PART`, and before an XID. The latter
    leaves half a transaction.
    """

    def __init__(self, target_port: int) -> None:
        self.is_shut = False
        self._held: deque[threading.Event] = deque()
        super().__init__(target_port)

    @property
    def is_holding(self) -> bool:
        return bool(self._held)

    def release(self) -> None:
        """Let the dump that has waited longest go on to its next stop."""
        self._held.popleft().set()

    def close(self) -> None:
        self.is_shut = False
        super().close()
        while self.is_holding:
            self.release()

    def _serve(self, client: socket.socket, _cuts: deque[int]) -> None:
        with suppress(OSError), client, self._connect(client) as server:
            server.settimeout(None)
            is_dump = threading.Event()
            threading.Thread(target=_forward_commands, args=(client, server, is_dump), daemon=True).start()
            while (packet := read_packet(server)) is not None:
                payload = packet.payload
                if (
                    self.is_shut
                    and is_dump.is_set()
                    and payload[0] == 0
                    and payload[5] in (*_BEGINS_A_PART, EventType.XID)
                ):
                    self._held.append(released := threading.Event())
                    released.wait()
                client.sendall(len(payload).to_bytes(3, "little") + bytes(packet.sequences) + payload)
            client.shutdown(socket.SHUT_RDWR)


def _forward_commands(client: socket.socket, server: socket.socket, is_dump: threading.Event) -> None:
    with suppress(OSError):
        while (packet := read_packet(client)) is not None:
            payload = packet.payload
            if packet.sequences == (0,) and _is_blocking_dump(payload):
                is_dump.set()
            server.sendall(len(payload).to_bytes(3, "little") + bytes(packet.sequences) + payload)
        server.shutdown(socket.SHUT_RDWR)


def _is_blocking_dump(command: bytes) -> bool:
    flags_at = {COM_BINLOG_DUMP: 5, COM_BINLOG_DUMP_GTID: 1}.get(command[0])
    return flags_at is not None and not command[flags_at] & _NON_BLOCK
