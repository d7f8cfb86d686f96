"""Reserves loopback ports for servers that start later, or restart on the same port.

Probing for a free port and then closing the probe is a race when several test runs share a machine. So the probe stays
bound, without listening, for as long as the port is needed. On Linux, sockets with SO_REUSEADDR may share a port as
long as none of them listens yet (socket(7)); a socket without it may not. Servers set the option before they bind. A
probe sets it only afterwards, so it admits the server but not another probe.
"""

import os
import random
import socket
import weakref

_RANGE = range(10_000, 32_000)
_TRIES = 1_000


class NoFreePort(Exception):
    """Every port that was tried is taken."""


class ReservedPort:
    """A TCP port on 127.0.0.1, below the ephemeral range, that is reserved for the lifetime of this object."""

    def __init__(self) -> None:
        for _ in range(_TRIES):
            number = random.choice(_RANGE)
            probe = socket.socket()
            try:
                probe.bind(("127.0.0.1", number))
            except OSError:
                probe.close()
                continue
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            weakref.finalize(self, os.close, probe.detach())
            self.number = number
            return
        raise NoFreePort(
            f"found no free port between {_RANGE.start} and {_RANGE.stop - 1} on 127.0.0.1 in {_TRIES} tries; "
            "stop some of the programs that use these ports"
        )
