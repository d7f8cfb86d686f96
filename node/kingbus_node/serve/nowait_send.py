"""A non-blocking send(2) that keeps the interpreter lock.

`socket.send` releases the lock. Next to a thread that serves a replica that is catching up, the shared send loop would
have to wait for it again after every socket, so its delay would be multiplied by the number of replicas.
"""

import ctypes
import socket
from typing import Final

_FLAGS: Final = int(socket.MSG_DONTWAIT | getattr(socket, "MSG_NOSIGNAL", 0))  # commands import this on macOS too
_SEND: Final = ctypes.PyDLL(None).send
_SEND.argtypes = (ctypes.c_int, ctypes.c_char_p, ctypes.c_size_t, ctypes.c_int)
_SEND.restype = ctypes.c_ssize_t


def send_holding_gil(fd: int, data: bytes) -> int:
    """Send without blocking or releasing the GIL. Return the bytes sent: 0 if the socket is full or has failed."""
    sent: int = _SEND(fd, data, len(data), _FLAGS)
    return sent if sent > 0 else 0
