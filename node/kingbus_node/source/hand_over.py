"""Keeps a finished dump's connection to MySQL open until the next dump has replaced it.

One thread of the source reads all acknowledgements. It notices a new reader only when one of the old readers' sockets
wakes it, or after a second. If the old reader just closed its socket, every commit would wait for that second. So the
old reader keeps waking the thread, with a packet that acknowledges nothing. The source ends the old dump when the new
one starts, because both have the cluster's UUID.
"""

import contextlib
import time
from typing import Final

from kingbus_node.dbserver.client.link import DumpSocket
from kingbus_node.dbserver.client.requests import semi_sync_ack
from kingbus_node.dbserver.errors import Disconnected

MAX_HAND_OVER: Final = 2.0
"""Seconds to wait for the next dump."""
WAKE_UP: Final = semi_sync_ack("", 0)
"""Acknowledges a position that precedes every binlog file, also after the source has reset its binlog."""
_INTERVAL: Final = 0.01


def hand_over(link: DumpSocket) -> None:
    """Discard what arrives until the source ends the dump, or for `MAX_HAND_OVER` seconds. Then close `link`."""
    deadline = time.monotonic() + MAX_HAND_OVER
    discarded = memoryview(bytearray(64 << 10))
    with contextlib.closing(link), contextlib.suppress(Disconnected):
        while (now := time.monotonic()) < deadline:
            link.send_nowait(WAKE_UP)
            while (left := now + _INTERVAL - time.monotonic()) > 0 and link.has_data(left):
                link.receive_into(discarded)
