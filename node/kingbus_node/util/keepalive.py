"""Measures for how long the host at the other end of a TCP connection has sent no packet. Linux only.

Both kernels do all the work: ours sends a keepalive probe each second, and the other one answers it. So the result
depends neither on the process at the other end, which may hang, nor on how busy this one is. New connections could not
tell as much, because a kernel ignores them once the backlog of a process that hangs is full.
"""

import socket
import struct
from typing import Final

PROBE_INTERVAL: Final = 1
"""Seconds. Linux accepts no less."""
_MAX_PROBES: Final = 30
_TCP_INFO: Final = struct.Struct("=BxBB52xI")
"""Of Linux's ``struct tcp_info``: tcpi_state, tcpi_retransmits, tcpi_probes and tcpi_last_ack_recv."""
_ESTABLISHED: Final = 1


def start_probes(sock: socket.socket) -> None:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, PROBE_INTERVAL)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, PROBE_INTERVAL)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, _MAX_PROBES)


def peer_silence(sock: socket.socket) -> float:
    """Return the seconds since the peer's last packet, if a probe or a segment has gone unanswered. Return 0 otherwise,
    and once the connection has ended.
    """
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    except OSError:
        return 0.0
    state, retransmits, probes, milliseconds = _TCP_INFO.unpack(info)
    attempts: int = retransmits + probes
    if state != _ESTABLISHED or not attempts:
        return 0.0
    seconds: float = milliseconds / 1000
    # If this machine was suspended, it has sent nothing in that time, and its first probe is still on the way.
    return seconds if attempts > 1 else min(seconds, 1.9 * PROBE_INTERVAL)
