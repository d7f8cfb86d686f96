"""A proxy through which the nodes see a server's crash: its sessions are reset, and its port refuses connections."""

import socket
import struct
import threading
from contextlib import suppress

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.instance import Server
from support.testbeds.packets import drop_packets
from support.testbeds.proxy import CuttingProxy

_POLL_INTERVAL = 0.02
NAT_HOST = "127.0.0.2"  # the client itself has that port on 127.0.0.1
_NO_LINGER = struct.pack("ii", 1, 0)  # makes close() send a reset


class CrashProxy(CuttingProxy):
    """Listens only while the server's process runs. Like NAT, it keeps each client's port, so the nodes cannot tell it
    from a direct connection.
    """

    def __init__(self, server: Server) -> None:
        root = f"root@'{NAT_HOST}'"
        server.sql("SET sql_log_bin = 0", f"CREATE USER {root}", f"GRANT ALL ON *.* TO {root} WITH GRANT OPTION")
        self._reserved = ReservedPort()  # a port that the kernel has chosen is lost when listening stops
        super().__init__(server.port, port=self._reserved.number)
        self._closed = threading.Event()
        self._follower = threading.Thread(target=self._follow, args=(server,), daemon=True)
        self._follower.start()

    def close(self) -> None:
        self._closed.set()
        self._follower.join()
        super().close()

    def lose_host(self) -> None:
        """Let no packet pass any more, as if the server's host had lost power. It does not return."""
        with self._lock:
            for sock in (self._listener, *self._open):
                drop_packets(sock)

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

    def _connect(self, client: socket.socket) -> socket.socket:
        server = socket.socket()
        try:
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.settimeout(10)
            server.bind((NAT_HOST, client.getpeername()[1]))
            server.connect(("127.0.0.1", self.target_port))
        except OSError:  # the port is taken, or the server is down
            server.close()
            return super()._connect(client)
        return server

    def _pass_on_reset(self, client: socket.socket) -> None:
        with suppress(OSError):  # the client has gone
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
            client.shutdown(socket.SHUT_RD)  # wakes the thread that reads from it, and sends no FIN
