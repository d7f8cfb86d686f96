"""A fake Raft peer that claims to lead in term 99 and proposes another source.

A node that accepted it would send the replication password to that source.
"""

import secrets
import socket
import ssl
from types import TracebackType
from typing import Self

from support.clusters.lab import new_deadline

from kingbus_node import __version__
from kingbus_node.cluster.journal import Draft
from kingbus_node.cluster.options import TlsFiles
from kingbus_node.cluster.transport import handshake, hello
from kingbus_node.cluster.transport.frames import FrameReader, encode_frame
from kingbus_node.cluster.transport.hello import Hello, Purpose
from kingbus_node.raft.errors import RaftError
from kingbus_node.raft.messages import Append, AppendReply, Message
from kingbus_node.store.entry import Entry, Kind, Meta

TERM = 99
_TIMEOUT = 60.0


def tls_context(files: TlsFiles | None) -> ssl.SSLContext:
    """Return a TLS context that verifies nothing and presents the given certificate, if any."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if files is not None:
        context.load_cert_chain(files.cert, files.key)
    return context


class RoguePeer:
    """A link to a node, claiming to be from `address`. Raises OSError or RaftError if the node rejects it."""

    def __init__(self, node: str, address: str, tls: ssl.SSLContext | None) -> None:
        self._reader = FrameReader(1 << 16)
        self._replies: list[AppendReply] = []
        self._opened: list[socket.socket] = []
        self._node, self._address, self._tls = node, address, tls
        try:
            number = secrets.randbits(63)
            self._control = self._open(Purpose.CONTROL, number)
            self._bulk = self._open(Purpose.BULK, number)
        except BaseException:
            self.close()
            raise

    def _open(self, purpose: Purpose, link: int) -> socket.socket:
        connection = handshake.connect(self._node, new_deadline(), self._opened.append)
        if self._tls is not None:
            connection = self._tls.wrap_socket(connection)
            self._opened.append(connection)
        first = Hello(purpose, link, 5, self._address, self._node, "friend", info={"version": __version__})
        connection.sendall(hello.encode(first))
        handshake.receive_hello(connection, new_deadline())
        connection.settimeout(_TIMEOUT)
        return connection

    def take_over(self, source: str) -> None:
        """Act as the node's leader in a new term, and make it commit another source."""
        self._send(Append(TERM, 1, 0, 0, 0))
        last = self._receive().received
        self._send(Append(TERM, 2, last + 1000, TERM, 0))  # the rejection reveals the node's last index and term
        while not (end := self._receive()).rejected:
            pass
        body: dict[str, object] = {"source_settings": {"endpoints": [source]}}
        index = end.hint_index + 1
        entry = Draft(Entry(Kind.STATE, meta=Meta(json=body))).to_entry(index, TERM)  # type: ignore[arg-type]
        self._send(Append(TERM, 3, end.hint_index, end.hint_term, index, (entry,)))
        while self._receive().match < index:
            pass

    def _send(self, message: Message) -> None:
        lane = self._bulk if isinstance(message, Append) and message.entries else self._control
        lane.sendall(b"".join(map(bytes, encode_frame(message))))

    def _receive(self) -> AppendReply:
        while not self._replies:
            count = self._control.recv_into(self._reader.space())
            if not count:
                raise RaftError("the node has closed the connection")
            self._replies += [message for message in self._reader.received(count) if isinstance(message, AppendReply)]
        return self._replies.pop(0)

    def close(self) -> None:
        for connection in self._opened:
            connection.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()
