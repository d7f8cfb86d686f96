"""A proxy through which the nodes see a server's crash: its sessions are reset, and its port refuses connections."""

from __future__ import annotations

import socket
import struct
import threading
from contextlib import suppress

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.instance import Server
from support.testbeds.proxy import CuttingProxy

_POLL_INTERVAL = 0.02
_NO_LINGER = struct.pack("ii", 1, 0)  # makes close() send a reset


class CrashProxy(CuttingProxy):
    """Listens only while the server's process runs."""

    def __init__(self, server: Server) -> None:
        self._reserved = ReservedPort()  # a port that the kernel has chosen is lost when listening stops
        super().__init__(server.port, port=self._reserved.number)
        self._closed = threading.Event()
        self._follower = threading.Thread(target=self._follow, args=(server,), daemon=True)
        self._follower.start()

    def close(self) -> None:
        self._closed.set()
        self._follower.join()
        super().close()

    def _follow(self, server: Server) -> None:
        is_listening = True
        while not self._closed.wait(_POLL_INTERVAL):
            is_running = server.running
            if is_running and not is_listening:
                self._listener.listen()
                self._begin_accepting()
            elif is_listening and not is_running:
                self._listener.shutdown(socket.SHUT_RDWR)
            is_listening = is_running

    def _pass_on_reset(self, client: socket.socket) -> None:
        with suppress(OSError):  # the client has gone
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
            client.shutdown(socket.SHUT_RD)  # wakes the thread that reads from it, and sends no FIN
