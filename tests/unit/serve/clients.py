"""An in-process server that runs sessions in threads behind a real port, and clients for it."""

import itertools
import socket
import ssl
import threading
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import pymysql
from pymysql.connections import Connection
from pymysql.cursors import Cursor
from unit.serve.fakes import FakeNeighbours, FakeView

from kingbus_node.serve.channel import ClientChannel
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.keys import SERVER_CERTIFICATE, SERVER_KEY, RsaPair, ensure_keys
from kingbus_node.serve.session import ClientSession, Timeouts, WorkerContext
from kingbus_node.serve.tls import TlsContext
from kingbus_node.serve.users import Users
from kingbus_node.wire.commands import DumpRequest

PASSWORD = "replpw"
# authentication_string of the password, as MySQL 9.7.4 stored it.
STORED = (
    "0x244124303041247E44552A72612515321C73795F4E19645E330118454D616153426E7949312E3533674E41335854583430644A7236587648"
    "696E6169446C554A43595A75552F"
)
USERS = f"""
- {{user: repl, password: {PASSWORD}, privileges: [ALL]}}
- {{user: copier, password: {PASSWORD}, privileges: [ALL], keep_table_ids: true}}
- {{user: native, password: {PASSWORD}, plugins: [mysql_native_password]}}
- {{user: sha2, password: {PASSWORD}, plugins: [caching_sha2_password]}}
- {{user: stored, auth_string: "{STORED}"}}
- {{user: empty, password: ""}}
- {{user: encrypted, password: {PASSWORD}, require_tls: true}}
- {{user: replica, password: {PASSWORD}, privileges: [REPLICATION SLAVE]}}
- {{user: watcher, password: {PASSWORD}, privileges: [REPLICATION CLIENT]}}
"""


# Long enough never to expire by chance. Idle connections are aborted when the server closes.
LONG_TIMEOUTS = Timeouts(connect=60, idle=60, write=60)


class Keys:
    """Keys, a certificate and a users file, shared by many tests."""

    def __init__(self, directory: Path) -> None:
        ensure_keys(directory, certificate=True)
        (directory / "users.yaml").write_text(USERS)
        self.directory = directory
        self.rsa = RsaPair(directory)
        self.tls = TlsContext(directory / SERVER_CERTIFICATE, directory / SERVER_KEY, None)


class TestServer:
    """A server with one thread per connection. Leaving the context waits for all of them."""

    __test__ = False

    def __init__(
        self,
        keys: Keys,
        *,
        mariadb: bool = False,
        tls: bool = True,
        require_tls: bool = False,
        unready: str | None = None,
        timeouts: Timeouts | None = None,
        dump: Callable[[DumpRequest, ConnectionInfo, ClientChannel], None] | None = None,
    ) -> None:
        self.view = FakeView.of_mariadb() if mariadb else FakeView()
        self.view.tls_required = require_tls
        self.neighbours = FakeNeighbours()
        self.dumps: list[tuple[DumpRequest, ConnectionInfo]] = []
        self.logins: list[str] = []
        self.sessions: list[ClientSession] = []
        self.threads: list[threading.Thread] = []
        self._server = WorkerContext(
            view=self.view,
            users=Users(keys.directory / "users.yaml"),
            rsa=keys.rsa,
            tls=keys.tls.get if tls else lambda: None,
            node=self.neighbours,
            unready_reason=lambda: unready,
            dump=dump or self._record_dump,
            timeouts=timeouts or LONG_TIMEOUTS,
            on_login=lambda state, _: self.logins.append(state.user),
        )
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._acceptor = threading.Thread(target=self._accept)
        self._acceptor.start()

    def __enter__(self) -> TestServer:
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._acceptor.join(10)
        self._listener.close()
        for session in self.sessions:
            session.abort()
        for thread in self.threads:
            thread.join(10)
            assert not thread.is_alive(), "a connection does not end"

    def _accept(self) -> None:
        for number in itertools.count(1):
            try:
                sock, peer = self._listener.accept()
            except OSError:
                return
            session = ClientSession(sock, peer, number, self._server)
            self.sessions.append(session)
            thread = threading.Thread(target=session.run)
            self.threads.append(thread)
            thread.start()

    def _record_dump(self, request: DumpRequest, state: ConnectionInfo, channel: ClientChannel) -> None:
        self.dumps.append((request, state))
        channel.send_packet(b"\0an event")
        channel.send_packet(b"\xfe\0\0\x02\0")

    def connect(
        self,
        user: str = "repl",
        password: str = PASSWORD,
        *,
        tls: bool = False,
        default_auth: str | None = None,
        database: str | None = None,
    ) -> Client:
        """Log in with PyMySQL. `default_auth`: the plugin that the client starts with, regardless of the greeting."""
        return Client(self.port, user, password, tls=tls, default_auth=default_auth, database=database)

    def raw(self) -> RawClient:
        """Connect and read the greeting."""
        return RawClient(socket.create_connection(("127.0.0.1", self.port), timeout=60))

    def use_long_timeouts(self) -> None:
        """Give new connections the long timeouts."""
        self._server = replace(self._server, timeouts=LONG_TIMEOUTS)


if TYPE_CHECKING:
    _Connection = Connection[Cursor]
else:
    _Connection = Connection  # generic for type checkers only


class Client(_Connection):
    """A PyMySQL connection that exposes its private methods for commands and packets."""

    def __init__(
        self,
        port: int,
        user: str,
        password: str,
        *,
        tls: bool = False,
        default_auth: str | None = None,
        database: str | None = None,
    ) -> None:
        self._untyped = cast("Any", self)
        super().__init__(
            host="127.0.0.1",
            port=port,
            user=user,
            password=password,
            database=database,
            ssl=client_context() if tls else None,
            ssl_disabled=not tls,
            connect_timeout=60,
            read_timeout=60,
            defer_connect=True,
        )
        if default_auth is not None:
            read_greeting = self._untyped._get_server_information

            def override_plugin() -> None:
                read_greeting()
                self._untyped._auth_plugin_name = default_auth

            self._untyped._get_server_information = override_plugin
        self.connect()

    @property
    def version(self) -> str:
        """The server version in the greeting."""
        return str(self._untyped.server_version)

    @property
    def offered(self) -> int:
        """The server's capabilities."""
        return int(self._untyped.server_capabilities)

    @property
    def id(self) -> int:
        """The connection id in the greeting."""
        return int(self._untyped.thread_id())

    def read_error(self) -> tuple[int, str]:
        """Read until the server sends an error, and return its code and message."""
        try:
            while True:
                self.receive()
        except pymysql.MySQLError as error:
            code, text = error.args
            return code, text

    @property
    def sock(self) -> socket.socket:
        """The connection's socket."""
        sock = self._untyped._sock
        assert isinstance(sock, socket.socket)
        return sock

    def command(self, code: int, arguments: bytes = b"") -> None:
        """Send a command."""
        self._untyped._execute_command(code, arguments)

    def start_command(self, code: int, size: int, arguments: bytes = b"") -> None:
        """Send the beginning of a command that is to have `size` bytes."""
        self.sock.sendall(size.to_bytes(3, "little") + bytes((0, code)) + arguments)
        self._untyped._next_seq_id = 1

    def receive(self) -> bytes:
        """Return the next packet's payload. Raises for an ERR packet."""
        data = self._untyped._read_packet().get_all_data()
        assert isinstance(data, bytes)
        return data

    def reply(self, payload: bytes) -> None:
        """Send authentication data, continuing the packet sequence."""
        self._untyped.write_packet(payload)

    def kill_connection(self, connection_id: int) -> None:
        """Kill a connection."""
        self._untyped.kill(connection_id)


class RawClient:
    """A client that sends arbitrary packets, well-formed or not."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self.greeting = self.packet()

    def __enter__(self) -> RawClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.sock.close()

    def exactly(self, size: int) -> bytes:
        data = bytearray()
        while len(data) < size:
            piece = self.sock.recv(size - len(data))
            if not piece:
                raise EOFError
            data += piece
        return bytes(data)

    def packet(self) -> bytes:
        """Return the next packet's payload."""
        return self.exactly(int.from_bytes(self.exactly(4)[:3], "little"))

    def send(self, payload: bytes, sequence: int) -> None:
        self.sock.sendall(len(payload).to_bytes(3, "little") + bytes((sequence,)) + payload)

    @property
    def is_closed(self) -> bool:
        """The server has closed the connection."""
        try:
            return self.sock.recv(1) == b""
        except ConnectionResetError:
            return True


def client_context() -> ssl.SSLContext:
    """Return a TLS context that does not verify the certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
