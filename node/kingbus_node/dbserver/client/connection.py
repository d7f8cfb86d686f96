"""A connection to a server, up to the start of a dump: TCP, handshake, TLS, login and statements.

PyMySQL speaks the protocol. This module chooses TLS and compression (`auth_plugins` decides which server gets the
password) and translates PyMySQL's errors. Only this module uses PyMySQL's internals: it supplies the socket, adds
compression, which PyMySQL lacks, reads the reply to COM_REGISTER_SLAVE, and takes the socket back for the dump.
Any release may change those internals, so pyproject.toml admits only the PyMySQL that the tests have checked.

The password file is read on every connect, so a new password needs no restart. The password never appears in an error
or a log line.
"""

import contextlib
import io
import os
import select
import socket
import ssl
import struct
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pymysql
from pymysql.connections import Connection
from pymysql.constants import CLIENT, COMMAND, CR, ER
from pymysql.protocol import MysqlPacket

from kingbus_node.config.schema import SourceSettings, SourceTls
from kingbus_node.dbserver.client.auth_plugins import CachingSha2, NotCachedError, Parsec, Sha256
from kingbus_node.dbserver.client.compression import FLAGS, LEVEL, CompressedStream, choose_algorithm
from kingbus_node.dbserver.client.link import DumpSocket
from kingbus_node.dbserver.client.raw_result import RawResult
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import (
    Disconnected,
    LoginRefused,
    QueryError,
    Refused,
    ServerError,
    Stopped,
    Unanswered,
)
from kingbus_node.dbserver.queries import Answer, Queries, Row
from kingbus_node.util import keepalive, pem, runtime, text_files
from kingbus_node.util.addresses import Address, PinnedAddress
from kingbus_node.util.name_lookup import look_up
from kingbus_node.util.server_text import cut_error
from kingbus_node.util.tls_errors import clear_tls_errors
from kingbus_node.util.wakeup import Wakeup
from kingbus_node.wire.capabilities import Capability
from kingbus_node.wire.compression import Algorithm

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

CONNECT_TIMEOUT: Final = 10.0
"""Timeout in seconds for the TCP connect, and for each reply during handshake and login."""
QUERY_TIMEOUT: Final = 120.0
"""Timeout in seconds for a statement. MariaDB's BINLOG_GTID_POS reads a whole binlog file before it returns."""
MAX_REPLY: Final = 32 << 20
"""Maximum bytes of a reply before the dump. Fits SHOW BINARY LOGS of 100,000 files, or a million GTID intervals."""
PACKET_COST: Final = 256
"""Bytes that each packet counts toward `MAX_REPLY` on top of its length: its minimum memory overhead."""

_RAW_READ: Final = 120 << 10  # bytes; the allocator would map fresh memory for each larger read
_ER_WRONG_COMPRESSION_ALGORITHM: Final = 3922
_NAME_MISMATCH: Final = (62, 64)
"""X509_V_ERR_HOSTNAME_MISMATCH and X509_V_ERR_IP_ADDRESS_MISMATCH."""
_HANDSHAKE_HEAD: Final = struct.Struct("<IIB")
"""The capabilities, packet size and collation id that start the handshake response and the TLS request."""
_TLS_REQUEST: Final = 32
"""Length of the TLS request, which is a prefix of the longer handshake response."""

_WAIT_INTERVAL: Final = 0.2  # seconds
_TIMEOUT_TOLERANCE: Final = 0.02  # seconds
_RESERVED_LENGTH: Final = 1024
"""The length to which the command after `ServerConnection.reserve_thread` is padded."""

OnConnect = Callable[[socket.socket], None]

ER_SPECIFIC_ACCESS_DENIED: Final = 1227

_PERMANENT_ERRORS: Final = frozenset(
    {
        1044,  # ER_DBACCESS_DENIED_ERROR
        1045,  # ER_ACCESS_DENIED_ERROR
        1129,  # ER_HOST_IS_BLOCKED
        1130,  # ER_HOST_NOT_PRIVILEGED
        ER_SPECIFIC_ACCESS_DENIED,
        1251,  # ER_NOT_SUPPORTED_AUTH_MODE
        1524,  # ER_PLUGIN_IS_NOT_LOADED
        1698,  # ER_ACCESS_DENIED_NO_PASSWORD_ERROR
        1820,  # ER_MUST_CHANGE_PASSWORD
        1862,  # ER_MUST_CHANGE_PASSWORD_LOGIN
        2026,  # CR_SSL_CONNECTION_ERROR
        2059,  # CR_AUTH_PLUGIN_CANNOT_LOAD
        3118,  # ER_ACCOUNT_HAS_BEEN_LOCKED
        3159,  # ER_SECURE_TRANSPORT_REQUIRED
        4151,  # MariaDB's ER_ACCOUNT_HAS_BEEN_LOCKED
    }
)


@dataclass(frozen=True, slots=True)
class ClientLogin:
    """The login of a pass-through connection: that of a node's client, in place of the replication account."""

    user: str
    password: bytes = field(repr=False)
    flags: int
    """Capabilities that the client uses, and that the source must support."""
    collation: int


class _RefuseCleartext:
    """A replacement for PyMySQL's plugins that send the password unprotected. It refuses to log in."""

    def __init__(self, _connection: object) -> None:
        pass

    def authenticate(self, _packet: object) -> None:
        raise Refused(
            "the source asks for the password in clear text, which Kingbus does not send. Check that it is the right "
            "server, and that the account uses caching_sha2_password, mysql_native_password, ed25519 or PARSEC"
        )


_PLUGINS: Final[dict[str, Callable[[Any], object]]] = {
    **dict.fromkeys(("mysql_clear_password", "mysql_old_password", "dialog"), _RefuseCleartext),
    "caching_sha2_password": CachingSha2,
    "sha256_password": Sha256,
    "parsec": Parsec,
}
_ALTERNATIVE_PLUGINS: Final = (b"mysql_native_password", b"client_ed25519", b"parsec")
"""The plugins that a server may switch to after another has failed. None of them sends the password."""
_MAX_ALTERNATIVES: Final = 8


class _Decompressed(io.RawIOBase):
    """A file-like view of a compressed socket, for PyMySQL to read."""

    def __init__(self, sock: socket.socket, stream: CompressedStream) -> None:
        self._socket = sock
        self._stream = stream

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer) -> int | None:
        try:
            return self._stream.receive_into(memoryview(buffer), self._socket.recv_into)
        except BlockingIOError, ssl.SSLWantReadError:
            return None


class _Client(Connection):
    """PyMySQL's connection, on a socket that the caller supplies. `stream` is set once compression has started."""

    _sock: socket.socket | None
    _rfile: io.BufferedReader | None
    _read_timeout: float | None
    _write_timeout: float | None
    _current_timeout: float | None
    _ssl_required: bool
    _auth_plugin_name: str
    server_version: str
    server_capabilities: int

    def __init__(
        self,
        host: str,
        user: str,
        password: bytes,
        settings: SourceSettings,
        timeout: float,
        login: ClientLogin | None,
    ) -> None:
        self._login = login
        self._handshake_sent = False
        self.has_begun_command = self.awaits_pong = False
        self.settings = settings
        tls = settings.tls
        context = tls_context(tls)
        self.stream: CompressedStream | None = None
        self.warnings: tuple[str, ...] = ()
        self._zstd_level: bytes | None = None
        self._left = 0
        self._deadline = 0.0
        super().__init__(
            host=host,
            user=user,
            password=password,
            ssl=context,
            ssl_disabled=context is None,
            autocommit=None,
            defer_connect=True,
            connect_timeout=timeout,
            read_timeout=timeout,
            write_timeout=timeout,
            program_name="kingbus",
            auth_plugin_map=_PLUGINS,
            conv={},  # values stay text
        )
        if tls.mode == "preferred":
            self._ssl_required = False
            self.client_flag &= ~CLIENT.SSL

    def connect(self, sock: socket.socket | None = None) -> None:
        self.reset_reply_limits()
        clear_tls_errors()  # left by an earlier connection in this thread
        super().connect(sock)

    def set_character_set(self, charset: str, collation: str | None = None) -> None:
        """Send SET NAMES, except on a pass-through connection, whose handshake carries the client's collation."""
        if self._login is None:
            super().set_character_set(charset, collation)

    def set_timeout(self, seconds: float) -> None:
        self._read_timeout = seconds

    @property
    def local_host(self) -> str:
        return "" if self._sock is None else str(self._sock.getsockname()[0])

    @property
    def tls_version(self) -> str | None:
        return self._sock.version() if isinstance(self._sock, ssl.SSLSocket) else None

    def _request_authentication(self) -> None:
        """Log in, and start compression after the OK packet if it was negotiated."""
        mode = self.settings.tls.mode
        if mode not in ("disabled", "preferred") and not self.server_capabilities & CLIENT.SSL:
            raise Refused(
                f"source.tls.mode is {mode}, but {self.host} offers no TLS. Set ssl_cert and ssl_key on the server, "
                "or allow an unencrypted connection with source.tls.mode: preferred"
            )
        if self._login is not None:
            if missing := Capability(self._login.flags & ~self.server_capabilities):
                raise Refused(f"{self.host} does not support {missing.name}, which the client uses")
            self.client_flag |= self._login.flags
        if self._auth_plugin_name == "sha256_password":
            self._auth_plugin_name = "caching_sha2_password"  # reveals no password; the server can switch back
        algorithm = choose_algorithm(self.settings.compression, self.server_capabilities)
        if algorithm is not None:
            self.client_flag |= FLAGS[algorithm]
        self._zstd_level = LEVEL if algorithm is Algorithm.ZSTD else None
        super()._request_authentication()  # type: ignore[misc]
        sock = self._sock
        reader = self._rfile
        if algorithm is not None and sock is not None and reader is not None:
            self.stream = CompressedStream(algorithm)
            self._rfile = io.BufferedReader(_Decompressed(sock, self.stream))
            reader.close()

    def _process_auth(self, plugin_name: bytes, auth_packet: MysqlPacket, handler: object = None) -> MysqlPacket:
        """Follow further plugin switches, which PyMySQL refuses: MariaDB's ``IDENTIFIED VIA a OR b`` tries each."""
        process = super()._process_auth  # type: ignore[misc]
        packet: MysqlPacket = process(plugin_name, auth_packet, handler)
        for _ in range(_MAX_ALTERNATIVES):
            if not packet.is_auth_switch_request():
                break
            packet.advance(1)
            name = packet.read_string()  # type: ignore[no-untyped-call]
            if name not in _ALTERNATIVE_PLUGINS:
                break
            packet = process(name, packet, self._get_auth_plugin_handler(name))  # type: ignore[attr-defined]
        return packet

    def exchange(self, response: bytes | None) -> MysqlPacket:
        if response is not None:
            self.write_packet(response)
        return self._read_packet()  # type: ignore[no-any-return,no-untyped-call]

    def write_packet(self, payload: bytes) -> None:
        """Send a packet. Puts a pass-through client's choices and the zstd level into the handshake response."""
        if self._login is not None and not self._handshake_sent:
            flags, max_packet, _ = _HANDSHAKE_HEAD.unpack_from(payload)
            flags &= self._login.flags | ~CLIENT.MULTI_RESULTS  # PyMySQL always sets it
            payload = _HANDSHAKE_HEAD.pack(flags, max_packet, self._login.collation) + payload[_HANDSHAKE_HEAD.size :]
            self._handshake_sent = len(payload) > _TLS_REQUEST
        if self._zstd_level is not None and len(payload) > _TLS_REQUEST:
            payload += self._zstd_level
            self._zstd_level = None
        super().write_packet(payload)

    def _write_bytes(self, data: bytes) -> None:
        super()._write_bytes(self.encode(data))  # type: ignore[misc]
        self.reset_reply_limits()

    def encode(self, packet: bytes) -> bytes:
        """Return the bytes to send for a packet: compressed, and without what `begin_command` has sent."""
        if self.has_begun_command:
            self.has_begun_command = False
            return self._fixed_length(packet[4:])[1:]
        return packet if self.stream is None else self.stream.command(packet)

    def _fixed_length(self, command: bytes) -> bytes:
        packet = _padded(command)
        return packet if self.stream is None else self.stream.uncompressed_command(packet)

    def begin_command(self) -> None:
        """Send the first byte of the next command. It is part of the length, so that command gets a fixed one."""
        super()._write_bytes(self._fixed_length(b"\0")[:1])  # type: ignore[misc]
        self.has_begun_command = True

    @property
    def open_socket(self) -> socket.socket | None:
        return self._sock

    def is_readable(self, timeout: float) -> bool:
        """Return whether data or the end of the connection arrives within `timeout` seconds."""
        if self._sock is None:
            return True
        poll = select.poll()
        poll.register(self._sock, select.POLLIN)
        return bool(poll.poll(timeout * 1000))

    def is_reset(self) -> bool:
        """Return whether a readable socket has been reset, rather than having data or an orderly end. Raises
        Disconnected if it has failed in another way, as by a timeout.
        """
        try:
            if self._sock is not None:
                socket.socket.recv(self._sock, 1, socket.MSG_PEEK)  # below TLS, which may report both ends alike
        except ConnectionResetError:
            return True
        except OSError as error:
            raise Disconnected("the connection is lost", cause=error) from error
        return False

    def read_reply(self) -> None:
        self.reset_reply_limits()
        self._read_packet()  # type: ignore[no-untyped-call]

    def ping_within(self, timeout: float) -> bool:
        is_new = not self.awaits_pong
        self.awaits_pong = True
        if is_new:
            self._execute_command(COMMAND.COM_PING, b"")  # type: ignore[attr-defined]
        if self.is_readable(timeout if is_new else 0):
            self.read_reply()
            self.awaits_pong = False
        return not self.awaits_pong

    def reset_reply_limits(self) -> None:
        self._left, self._deadline = MAX_REPLY, time.monotonic() + (self._read_timeout or QUERY_TIMEOUT)

    def _read_bytes(self, count: int) -> bytes:
        """Read part of a reply, within the size and time limits. PyMySQL alone would buffer an endless reply."""
        self._left -= count + PACKET_COST // 2  # PyMySQL reads twice per packet: header and payload
        if self._left < 0:
            self._force_close()  # type: ignore[attr-defined]
            raise Disconnected(f"{self.host} sent a reply of more than {MAX_REPLY >> 20} MiB")
        data = bytearray()
        while len(data) < count:
            piece = self._read_some(count - len(data))
            if not piece:
                raise self._lost()
            data += piece
        return bytes(data)

    def _read_some(self, limit: int) -> bytes:
        sock = self._sock
        reader = self._rfile
        if sock is None or reader is None:
            return b""
        try:
            left = max(0.001, self._deadline - time.monotonic())
            # Setting the timeout lets other threads run, and would do so twice for each row of a result.
            if not (timeout := sock.gettimeout()) or abs(timeout - left) > _TIMEOUT_TOLERANCE:
                self._current_timeout = None  # invalidate PyMySQL's cached timeout
                sock.settimeout(left)
            return reader.read1(limit)
        except OSError as error:
            raise self._lost(f" ({error})") from error

    def _lost(self, cause: str = "") -> pymysql.err.OperationalError:
        """Close the connection, and return PyMySQL's error for a lost one."""
        self._force_close()  # type: ignore[attr-defined]
        return pymysql.err.OperationalError(CR.CR_SERVER_LOST, f"Lost connection to MySQL server during query{cause}")

    def send_query(self, sql: bytes) -> None:
        self._write_timeout = self._read_timeout  # a long statement may take longer to send than a login
        self._execute_command(COMMAND.COM_QUERY, sql)  # type: ignore[attr-defined]

    def receive(self) -> bytes:
        """Wait for more of a reply that the caller parses. The timeout applies to each call."""
        self.reset_reply_limits()
        if data := self._read_some(_RAW_READ):
            return data
        raise self._lost()

    def interrupt(self) -> None:
        if (sock := self._sock) is not None:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)  # SSLSocket's would take TLS away under its reader

    def execute(self, command: bytes) -> None:
        self._execute_command(command[0], command[1:])  # type: ignore[attr-defined]
        self._read_packet()  # type: ignore[no-untyped-call]

    def detach(self) -> socket.socket:
        """Give the socket to the caller, and close this object. Raises Disconnected if unexpected data has arrived."""
        sock = self._sock
        reader = self._rfile
        if sock is None or reader is None:
            raise Disconnected("the connection to the source is closed")
        sock.setblocking(False)
        with contextlib.suppress(ssl.SSLWantReadError):
            if reader.peek(1):
                raise Disconnected("the source sent unexpected data; it may be shutting down")
        self._rfile = self._sock = None
        reader.close()
        return sock


class Interrupter:
    """Lets another thread interrupt a connection. Pass `wakeup` and `track` to `ServerConnection.open`."""

    def __init__(self) -> None:
        self.stopped = runtime.Event()
        self.wakeup = Wakeup()
        self._lock = threading.Lock()  # keeps a shutdown away from a descriptor that was closed and reused
        self._socket: socket.socket | None = None

    def track(self, sock: socket.socket) -> None:
        """Make `sock` the socket that `interrupt` shuts down. Raises Stopped after `stop`."""
        self.close()
        self._socket = socket.socket(fileno=os.dup(sock.fileno()))  # a TLS socket has no dup()
        if self.stopped.is_set():
            raise Stopped("stopped while connecting")

    def interrupt(self) -> None:
        """Shut down the socket, which interrupts any wait for the server."""
        with self._lock, contextlib.suppress(OSError):
            if self._socket is not None:
                self._socket.shutdown(socket.SHUT_RDWR)

    def stop(self) -> None:
        """Set `stopped` and `wakeup`, and interrupt the connection."""
        self.stopped.set()
        self.wakeup.set()
        self.interrupt()

    def close(self) -> None:
        """Close the duplicate socket. Call this when closing the connection."""
        with self._lock:
            if self._socket is not None:
                self._socket.close()
                self._socket = None


class Ending(Enum):
    """How a statement of `ServerConnection.watch_statement` has ended."""

    SUCCESS = auto()
    ERROR = auto()  # from the server
    CLOSE = auto()  # the other side has closed the connection in order, without a reply
    RESET = auto()


class ServerConnection(Queries):
    """A logged-in connection to a MySQL or MariaDB server, for running statements and starting a dump.

    `warnings`: messages for the user.
    `tls`, `compression`: the protocol version and the algorithm in use, or None.
    """

    def __init__(self, client: _Client, endpoint: Address, user: str) -> None:
        self._client = client
        self.endpoint = endpoint
        self.user = user
        self.dialect = Dialect.of(client.server_version)
        self.takes_batches = bool(client.client_flag & CLIENT.MULTI_STATEMENTS)
        self.timeout = QUERY_TIMEOUT
        self.tls = client.tls_version
        self.warnings = client.warnings
        self.compression = None if client.stream is None else client.stream.algorithm

    @classmethod
    def open(
        cls,
        endpoint: Address,
        settings: SourceSettings,
        wakeup: Wakeup,
        on_connect: OnConnect | None = None,
        timeout: float = CONNECT_TIMEOUT,
        login: ClientLogin | None = None,
        *,
        account: tuple[str, bytes] | None = None,
        takes_batches: bool = False,
    ) -> ServerConnection:
        """Connect and log in. Raises Disconnected, Refused, or Stopped if `wakeup` is set during the TCP connect.

        `on_connect`: receives each connected socket (up to five, see `NotCachedError`); a shutdown interrupts later
          waits.
        `timeout`: the timeout in seconds for the TCP connect and for each reply.
        `account`: a user and password, in place of those that `settings` names.
        `takes_batches`: `enable_multi_statements` within the login. Proxies and binlog servers may not support them.
        """
        if login is not None:
            account = login.user, login.password
        user, password = account or (read_user(settings), read_password(settings.password_file))

        def log_in(settings: SourceSettings) -> ServerConnection:
            client = _Client(endpoint.host, user, password, settings, timeout, login)
            if takes_batches:
                client.client_flag |= CLIENT.MULTI_STATEMENTS
            sock = _dial(endpoint, wakeup, timeout)
            try:
                if on_connect is not None:
                    on_connect(sock)
                client.connect(sock)
                client.set_timeout(QUERY_TIMEOUT)
            except pymysql.err.MySQLError as error:
                sock.close()
                what = f"cannot log in to {endpoint} as {user!r}"
                hint = text_files.password_hint(password)
                if _code(error) == ER.ACCESS_DENIED_ERROR and hint and login is None and settings.password_file:
                    what += f" (the password in {settings.password_file} {hint})"
                raise _translate_error(error, what, LoginRefused) from error
            except BaseException as error:
                sock.close()
                if isinstance(error, Exception) and not isinstance(error, ServerError):
                    raise Disconnected(f"{endpoint} does not speak the MySQL protocol: {error}") from error
                raise
            return cls(client, endpoint, user)

        refusal: Refused | None = None
        for _ in range(2):  # a change of the password empties the cache twice in quick succession
            with contextlib.suppress(NotCachedError):
                return log_in(settings)
            try:
                log_in(settings.model_copy(update={"tls": SourceTls(mode="disabled")})).close()
            except Refused as error:
                if error.code is None:
                    raise
                refusal = error  # perhaps refused only for lack of TLS
                break
        try:
            return log_in(settings)
        except NotCachedError as error:
            raise refusal or error from None

    @property
    def local_host(self) -> str:
        """The IP address of our end of the connection."""
        return self._client.local_host

    @property
    def local_port(self) -> int:
        """The TCP port of our end of the connection; 0 once it is closed."""
        sock = self._client.open_socket
        return 0 if sock is None else int(sock.getsockname()[1])

    def set_timeout(self, seconds: float) -> None:
        self.timeout = seconds
        self._client.set_timeout(seconds)

    def query(self, sql: str) -> Sequence[Row]:
        with self._cursor() as cursor:
            cursor.execute(sql)
            return tuple(map(_as_text, cursor.fetchall()))

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:
        return self.ask_batch([sql])[0].as_table()

    def ask_batch(self, queries: Sequence[str]) -> list[Answer]:
        """Replace bytes that are not UTF-8: SHOW quotes clients' statements as they came, and cuts them at any byte."""
        answers = []
        self._client.use_unicode = False
        try:
            with self._cursor() as cursor:
                cursor.execute("; ".join(queries))
                answers.append(_read_answer(cursor))
                for _ in queries[1:]:
                    self._client.reset_reply_limits()
                    if not cursor.nextset():
                        raise Disconnected(f"{self.endpoint} answered only {len(answers)} of {len(queries)} queries")
                    answers.append(_read_answer(cursor))
        except (QueryError, Refused) as error:
            answers.append(Answer(error=error))
        finally:
            self._client.use_unicode = True
        return answers

    def query_raw(self, sql: bytes) -> RawResult:
        """Run a statement whose result may have any size. A caller that stops early must close the connection."""

        def receive() -> bytes:
            try:
                return self._client.receive()
            except pymysql.err.MySQLError as error:
                raise _statement_error(error) from error

        try:
            self._client.send_query(sql)
        except pymysql.err.MySQLError as error:
            raise _statement_error(error) from error
        return RawResult(receive)

    def enable_multi_statements(self) -> None:
        """Enable multiple statements per query (COM_SET_OPTION), which `run` and `ask_batch` need."""
        self.execute(b"\x1b\0\0")
        self.takes_batches = True

    def run(self, statements: Sequence[str]) -> None:
        """Send statements together, stopping at the first error. Raises QueryError, Refused or Disconnected.
        Surrogate escapes stand for raw bytes, for a session whose character set is not UTF-8.
        """
        with self._cursor() as cursor:
            cursor.execute("; ".join(statements).encode(errors="surrogateescape"))  # type: ignore[call-overload]
            while cursor.nextset():
                pass

    @contextlib.contextmanager
    def _cursor(self) -> Iterator[pymysql.cursors.Cursor]:
        try:
            with self._client.cursor() as cursor:
                yield cursor
        except pymysql.err.MySQLError as error:
            whole_text = _text(error)
            translated = _statement_error(error)
            if isinstance(translated, Refused) or not self._client.open:
                raise translated from error
            raise QueryError(_code(error), whole_text) from error

    def execute(self, command: bytes) -> None:
        """Send a command that returns OK, such as COM_REGISTER_SLAVE."""
        try:
            self._client.execute(command)
        except pymysql.err.MySQLError as error:
            what = "a command failed"
            if command[0] == COMMAND.COM_REGISTER_SLAVE:
                what = "cannot register as a replica (source.user needs the REPLICATION SLAVE privilege)"
            raise _translate_error(error, what) from error

    def detach(self, wakeup: Wakeup) -> DumpSocket:
        """Hand the socket to the caller, which speaks the protocol itself from here on."""
        return DumpSocket(self._client.detach(), wakeup, self._client.stream)

    def detach_socket(self) -> socket.socket:
        """Like `detach`, for a connection without compression whose caller blocks in reads."""
        assert self._client.stream is None
        return self._client.detach()

    def start_dump(self, command: bytes, wakeup: Wakeup, connect_state: str | None = None) -> DumpSocket:
        """Send the command that starts a dump. The returned object owns the socket, and this connection is closed.
        `connect_state`: where a MariaDB dump by GTID starts, like a replica's gtid_slave_pos.
        """
        if connect_state is not None:
            self.query_all(
                f"SET @slave_connect_state='{connect_state}'",
                "SET @slave_gtid_strict_mode=0",
                "SET @slave_gtid_ignore_duplicates=0",
            )
        link = self.detach(wakeup)
        try:
            link.backlog = self._client.encode(_packet(command))
            link.drain()
        except BaseException:
            link.close()
            raise
        return link

    def reserve_thread(self, seconds: int) -> None:
        """Make a thread of MariaDB's pool wait this long for our next command, which then need not queue for one."""
        self.query(f"SET SESSION wait_timeout = {seconds}, SESSION net_read_timeout = {seconds}")
        try:
            self._client.begin_command()
        except pymysql.err.MySQLError as error:
            raise _translate_error(error, "a command failed") from error

    def watch_statement(self, sql: str, keep_waiting: Callable[[], bool]) -> Ending:
        """Run a statement that has no result, and return how it has ended. Meanwhile the first byte of the next
        command lies unread in the server's socket. Raises Stopped unless `keep_waiting`. There is no timeout.
        """
        client = self._client
        try:
            client.send_query(sql.encode())
            client.begin_command()
        except pymysql.err.MySQLError as error:
            raise _statement_error(error) from error
        while not client.is_readable(_WAIT_INTERVAL):
            if not keep_waiting():
                raise Stopped("stopped while waiting for a statement")
        if client.is_reset():
            return Ending.RESET
        try:
            client.read_reply()
        except pymysql.err.MySQLError as error:
            return Ending.CLOSE if getattr(error, "sqlstate", None) is None else Ending.ERROR
        return Ending.SUCCESS

    def probe_host(self) -> None:
        """Start the probes that `host_silence` needs."""
        if (sock := self._client.open_socket) is not None:
            keepalive.start_probes(sock)

    def host_silence(self) -> float:
        """Return the seconds for which the server's host has sent no packet: see `peer_silence`. Thread-safe."""
        sock = self._client.open_socket
        return 0.0 if sock is None else keepalive.peer_silence(sock)

    def ping(self, timeout: float) -> bool:
        """Return whether the server answers in time. If not, the connection stays open, and further calls only look
        for that answer. Nothing else may be sent until it has come.
        """
        try:
            return self._client.ping_within(timeout)
        except pymysql.err.MySQLError:
            self.close()
            return False

    def has_ended(self) -> bool:
        """Return whether the server has closed this idle connection, or has sent the error that precedes that."""
        if self._client.awaits_pong:
            self.ping(0)
            return not self._client.open
        return self._client.is_readable(0)

    def track(self, interrupter: Interrupter) -> None:
        """Let `interrupter` end a connection that was opened with another one. Raises Stopped."""
        if (sock := self._client.open_socket) is not None:
            interrupter.track(sock)

    def interrupt(self) -> None:
        """Make another thread's statement, and all later ones, raise Disconnected."""
        self._client.interrupt()

    def close(self) -> None:
        """Close the connection, with COM_QUIT unless the socket was detached."""
        with contextlib.suppress(pymysql.err.Error):
            self._client.close()


@contextlib.contextmanager
def brief_connection(endpoint: Address, settings: SourceSettings, timeout: float) -> Iterator[ServerConnection]:
    """Log in for one block. `timeout`, in seconds, applies to the login and to each statement. Raises ServerError."""
    with (
        contextlib.closing(Wakeup()) as wakeup,
        contextlib.closing(ServerConnection.open(endpoint, settings, wakeup, None, timeout)) as connection,
    ):
        connection.set_timeout(timeout)
        yield connection


def read_user(settings: SourceSettings, setting: str = "source.user_file") -> str:
    """Return the replication user's name, from ``user_file`` if that is set. Raises Refused about `setting`."""
    path = settings.user_file
    if path is None:
        return settings.user
    try:
        user = text_files.read_text(path).strip()
    except OSError as error:
        raise Refused(f"{setting} {str(path)!r}: expected a file with the user's name ({error})") from error
    if not user:
        raise Refused(f"{setting} {str(path)!r}: expected the user's name, found nothing")
    if "\n" in user:
        raise Refused(f"{setting} {str(path)!r}: expected only the user's name, found several lines")
    return user


def read_password(path: Path | None, setting: str = "source.password_file") -> bytes:
    """Return the file's contents without the line ending, or an empty password without a file. Raises Refused."""
    if path is None:
        return b""
    try:
        return text_files.read_password(path)
    except OSError as error:
        raise Refused(f"{setting} {str(path)!r}: expected a file that can be read ({error.strerror})") from error


def _packet(command: bytes) -> bytes:
    return len(command).to_bytes(3, "little") + b"\0" + command


def _padded(command: bytes) -> bytes:
    """Return a packet of the reserved length. A query ignores spaces at its end, and a file name ends at a NUL."""
    if len(command) > _RESERVED_LENGTH:
        raise Disconnected(f"a command of {len(command)} bytes is too long for a reserved thread")
    return _packet(command.ljust(_RESERVED_LENGTH, b" " if command[0] == COMMAND.COM_QUERY else b"\0"))


def _read_answer(cursor: pymysql.cursors.Cursor) -> Answer:
    names = [column[0] for column in cursor.description or ()]
    return Answer(names, tuple(tuple(map(_decode, row)) for row in cursor.fetchall()))


def _decode(value: bytes | None) -> str | None:
    return None if value is None else value.decode(errors="replace")


def _as_text(row: Sequence[object]) -> Row:
    return tuple(None if value is None else str(value) for value in row)


def tls_context(tls: SourceTls) -> ssl.SSLContext | None:
    """Build the TLS context for `source.tls` (like ``--ssl-mode``); None if disabled. Raises Refused for bad files."""
    if tls.mode == "disabled":
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = tls.mode == "verify-identity"
    context.verify_mode = ssl.CERT_REQUIRED if tls.mode.startswith("verify") else ssl.CERT_NONE
    try:
        if tls.ca is not None:
            pem.load_ca(context, tls.ca)
        if tls.cert is not None:
            pem.load_certificate(context, tls.cert, tls.key)
    except OSError as error:  # ssl.SSLError is one
        files = ", ".join(str(path) for path in (tls.ca, tls.cert, tls.key) if path is not None)
        raise Refused(f"source.tls: expected certificates and keys in PEM form in {files}: {error}") from error
    return context


def _dial(endpoint: Address, wakeup: Wakeup, timeout: float) -> socket.socket:
    """Resolve the endpoint, without caching, and connect to the first address that responds."""
    host = endpoint.ip if isinstance(endpoint, PinnedAddress) else endpoint.host
    try:
        addresses = look_up(host, endpoint.port)
    except OSError as error:
        raise Disconnected(f"cannot resolve the server's name {endpoint.host!r}: {error}") from error
    problem = "no address"
    cause = None
    for family, kind, protocol, _, address in addresses:
        try:
            sock = socket.socket(family, kind, protocol)
        except OSError as error:  # such as an IPv6 address on a kernel without IPv6
            problem = str(error)
            continue
        try:
            _connect(sock, address, wakeup, timeout)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            return sock
        except OSError as error:
            sock.close()
            problem = error.strerror or str(error)
            cause = error
        except BaseException:
            sock.close()
            raise
    raise Disconnected(f"cannot connect to the server at {endpoint}: {problem}") from cause


def _connect(sock: socket.socket, address: tuple[object, ...], wakeup: Wakeup, timeout: float) -> None:
    """Connect with a timeout. Raises Stopped if `wakeup` is set, and leaves it set."""
    sock.setblocking(False)
    with contextlib.suppress(BlockingIOError):
        sock.connect(address)
    poll = select.poll()
    poll.register(sock, select.POLLOUT)
    poll.register(wakeup, select.POLLIN)
    deadline = time.monotonic() + timeout
    while True:
        ready = dict(poll.poll(max(0.0, deadline - time.monotonic()) * 1000))
        if sock.fileno() in ready:
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if code:
                raise OSError(code, os.strerror(code))
            return
        if ready:
            raise Stopped("stopped while connecting")
        if time.monotonic() >= deadline:
            raise TimeoutError(f"no answer within {timeout:g} s")


def _code(error: pymysql.err.MySQLError) -> int:
    return error.args[0] if error.args and isinstance(error.args[0], int) else 0


def _text(error: pymysql.err.MySQLError) -> str:
    return str(error.args[-1]) if error.args else type(error).__name__


def _statement_error(error: pymysql.err.MySQLError) -> ServerError:
    """Translate the error of a statement. A server's message is also cut in `error`, which a traceback would show."""
    if getattr(error, "sqlstate", None) is not None:  # PyMySQL's own errors have none
        error.args = _code(error), cut_error(_code(error), _text(error))
    return _translate_error(error, "a statement failed")


def _translate_error(error: pymysql.err.MySQLError, what: str, refusal: type[Refused] = Refused) -> ServerError:
    """Translate a PyMySQL error: `refusal` if an administrator must act, Disconnected if a retry may help."""
    code = _code(error)
    text = _text(error)
    cause = getattr(error, "original_exception", None)
    if isinstance(cause, ssl.SSLCertVerificationError):
        mismatch = cause.verify_code in _NAME_MISMATCH
        advice = "use the certificate's host name in source.endpoints" if mismatch else "check source.tls.ca"
        return refusal(f"{what}: certificate verification failed: {cause.verify_message} ({advice})", code=code)
    if code == _ER_WRONG_COMPRESSION_ALGORITHM:
        return refusal(
            f"{what}: {text} (error {code}). Set source.compression to one of the server's "
            "protocol_compression_algorithms",
            code=code,
        )
    if code in _PERMANENT_ERRORS:
        return refusal(f"{what}: {text} (error {code})", code=code)
    kind = Unanswered if isinstance(error.__cause__, TimeoutError) else Disconnected
    return kind(f"{what}: {text}" + (f" (error {code})" if code else ""), code=code)
