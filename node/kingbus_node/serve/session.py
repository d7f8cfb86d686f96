"""One client connection: handshake, TLS, login and commands.

Each runs in its own thread on a blocking socket. This module moves packets between `wire` (encoding) and `sql`
(execution). A statement error leaves the connection open. A protocol violation closes it with an error message. A dump
takes over the connection until it ends.
"""

import logging
import os
import socket
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.serve.channel import ClientChannel, DisconnectedError, PeerTimeoutError
from kingbus_node.serve.charsets import decode_name, greeting_collation
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.keys import RsaPair
from kingbus_node.serve.login_throttle import LoginThrottle, RateLimitedLogger
from kingbus_node.serve.memory import ConnectionMemory, MemoryBudget
from kingbus_node.serve.sql.executor import SqlResult, SqlSession
from kingbus_node.serve.sql.logview import LogView
from kingbus_node.serve.sql.modes import greeting_flags
from kingbus_node.serve.sql.privileges import Privilege, check
from kingbus_node.serve.sql.variables import format_value
from kingbus_node.serve.sql.view import DUMP_STATE, NodeServices, Process, dump_command
from kingbus_node.serve.tls import ServerContext
from kingbus_node.serve.users import User, Users
from kingbus_node.store.errors import StoreError
from kingbus_node.wire import capabilities, limits
from kingbus_node.wire.auth import Account, Login, Outcome, Plugin, make_scramble
from kingbus_node.wire.capabilities import Capability
from kingbus_node.wire.commands import (
    Command,
    DumpRequest,
    parse_binlog_dump,
    parse_binlog_dump_gtid,
    parse_process_kill,
    parse_query,
    parse_register_slave,
    parse_set_option,
)
from kingbus_node.wire.compression import UNCOMPRESSED, ZSTD_LEVELS, Algorithm, Compression
from kingbus_node.wire.errors import (
    ErrorCode,
    MalformedError,
    MySQLError,
    access_denied,
    bad_handshake,
    error,
    too_large,
    unknown_command,
)
from kingbus_node.wire.handshake import (
    SCRAMBLE_LENGTH,
    HandshakeResponse,
    ServerGreeting,
    TlsRequest,
    parse_change_user,
    parse_handshake,
)
from kingbus_node.wire.resultset import Ok, eof_packet, err_packet, ok_packet, result_set_packets

if TYPE_CHECKING:
    from kingbus_node.serve.passthrough.relay import PassThrough

logger = logging.getLogger(__name__)

_RESULT_CHUNK: Final = 64 * 1024
_MAX_COMPRESSED_FRAME: Final = limits.DUMP_COMMAND + 64 * 1024  # a compressed packet: one command plus framing
# Measured memory use, in bytes per byte:
_COMMAND_FACTOR: Final = 4  # of a command: the packet, its arguments and their parsed form
_RESULT_FACTOR: Final = 3  # of a result: the values, the row and the packets
_GTID_SET_FACTOR: Final = 12  # of a dump's GTID set: the set and the filter's state
_COLUMN_BYTES: Final = 512  # bytes per column, regardless of its content


@dataclass(frozen=True, slots=True)
class Timeouts:
    """Connection timeouts, in seconds."""

    connect: float = 10.0  # for the whole login
    idle: float = 28800.0  # between commands
    write: float = 60.0  # for a client that reads nothing, or leaves a command unfinished


@dataclass(frozen=True, slots=True)
class WorkerContext:
    """The state that all connections of a worker share.

    tls: returns the context for a new connection, or None if TLS is not offered.
    unready_reason: returns why replicas cannot be served, if so. They then get ER_SERVER_SHUTDOWN and retry.
    dump: streams until the connection should close. Raises `MySQLError` to refuse.
    """

    view: LogView
    users: Users
    rsa: RsaPair
    tls: Callable[[], ServerContext | None]
    node: NodeServices
    unready_reason: Callable[[], str | None]
    dump: Callable[[DumpRequest, ConnectionInfo, ClientChannel], None]
    timeouts: Timeouts
    on_login: Callable[[ConnectionInfo, str | None], None]
    pass_through: Callable[[SqlSession, ClientChannel], PassThrough] | None = None
    throttle: LoginThrottle = field(default_factory=LoginThrottle)
    limited_log: RateLimitedLogger = field(default_factory=RateLimitedLogger)
    memory: MemoryBudget = field(default_factory=MemoryBudget)


class _QuitError(Exception):
    """Raised to end a session normally: the client quit, or its dump ended."""


class ClientSession:
    """A client connection. `run` is for its own thread, and the other public methods are thread-safe."""

    def __init__(self, sock: socket.socket, peer: tuple[str, int], connection_id: int, server: WorkerContext) -> None:
        self.info = ConnectionInfo(connection_id, host=peer[0], port=peer[1])
        self._server = server
        self._memory = ConnectionMemory(server.memory)
        self._channel = ClientChannel(sock, timeout=server.timeouts.connect, on_buffered=self._memory.set_usage)
        self._sql = SqlSession(self.info, server.view, server.node)
        self._capabilities = Capability(0)
        self._collation = 0  # the id that the client named at its last login
        self._greeting: ServerGreeting
        self._command = "Connect"
        self._statement: str | None = None
        self._since = time.monotonic()
        self._scramble = b""
        self._handshake_done = False
        self._is_idle = False  # no part of the next command has arrived
        self._pass_through: PassThrough | None = None

    # -- for other threads

    def processlist_row(self) -> Process:
        """Return this connection's row for SHOW PROCESSLIST."""
        return Process(
            self.info.connection_id,
            self.info.user or "unauthenticated user",
            f"{self.info.host}:{self.info.port}",
            self._sql.database,
            self._command,
            int(time.monotonic() - self._since),
            DUMP_STATE[self._server.view.mariadb] if self.info.dumping else "",
            self._statement,
            self.info.source_session,
        )

    def interrupt(self) -> None:
        """Interrupt the running statement, if any, for KILL QUERY. For dumps, see `registry`."""
        self.info.interrupted = True

    def abort(self) -> None:
        """Abort the connection, so that `run` returns soon."""
        self._channel.abort()

    def leave_source(self) -> None:
        """Make a pass-through session give up its connection to a fenced or former source."""
        if (pass_through := self._pass_through) is not None:
            pass_through.leave_source()

    # -- lifecycle

    def run(self) -> None:
        """Serve the connection until it ends, then close it. No client behavior makes this raise."""
        error_sent = False
        try:
            self._connect()
            self._command_loop()
        except _QuitError:
            pass
        except DisconnectedError as disconnect:
            logger.debug("connection %d from %s ended: %s", self.info.connection_id, self._peer, disconnect)
        except PeerTimeoutError as timeout:
            self._log_error(logging.INFO, "connection %d from %s: %s", timeout)
            error_sent = (reply := self._timeout_error()) is not None and self._send_error(reply)
        except MySQLError as exc:
            level = logging.INFO if isinstance(exc, MalformedError) or not self.info.dumping else logging.WARNING
            if exc.code == ErrorCode.ACCESS_DENIED:
                level = logging.DEBUG  # `_record_failure` has already logged or rate-limited it
            self._log_error(level, "connection %d from %s refused: %s", exc)
            error_sent = self._send_error(exc)
        except Exception:
            # A bug in the node. Log it, but do not let it affect the other connections of the process.
            logger.exception("connection %d from %s failed", self.info.connection_id, self._peer)
            error_sent = self._send_error(error(ErrorCode.UNKNOWN_ERROR, "Internal error: see the log of the node"))
        finally:
            if error_sent:
                self._channel.close_after_error()
            else:
                self._channel.close()
            self._memory.close()
            self._close_pass_through()

    def _log_error(self, level: int, text: str, exc: Exception) -> None:
        values = self.info.connection_id, self._peer, exc
        if self.info.user or level == logging.DEBUG:
            logger.log(level, text, *values)
        else:
            self._server.limited_log.log(self.info.host, level, text, *values)

    @property
    def _peer(self) -> str:
        user = f"{self.info.user}@" if self.info.user else ""
        return f"{user}{self.info.host}:{self.info.port}"

    def _timeout_error(self) -> MySQLError | None:
        if self._is_idle:
            if not Dialect.of(self._server.view.version).reports_idle_timeout:
                return None
            self._channel.reset_compressed_sequence()
        if self._command == "Sleep":
            self._channel.sequence = 0 if self._is_idle else 1  # drivers take 0 for a lost connection, and reconnect
            return error(
                ErrorCode.CLIENT_INTERACTION_TIMEOUT,
                "The client was disconnected by the server because of inactivity. See wait_timeout and "
                "interactive_timeout for configuring this behavior.",
            )
        return error(ErrorCode.NET_READ_INTERRUPTED, "Got timeout reading communication packets")

    def _send_error(self, exc: MySQLError) -> bool:
        """Send a final error packet. Return False if the client is gone."""
        self._channel.set_deadline(self._server.timeouts.connect)
        try:
            self._channel.send_packet(err_packet(exc, sqlstate=self._handshake_done))
        except DisconnectedError, PeerTimeoutError:
            return False
        return True

    # -- handshake and login

    def _connect(self) -> None:
        self._channel.set_deadline(self._server.timeouts.connect)
        if (reason := self._server.unready_reason()) is not None:
            raise error(ErrorCode.SERVER_SHUTDOWN, f"Server shutdown in progress ({reason})")
        view = self._server.view
        context = self._server.tls()
        offered = capabilities.offered(
            mariadb=view.mariadb,
            tls=context is not None,
            compression=view.compression_algorithms,
            query_attributes=Dialect.of(view.version).has_query_attributes,
        )
        has_sha2 = not view.mariadb and Dialect.of(view.version).defaults_to_caching_sha2
        plugin = Plugin.CACHING_SHA2 if has_sha2 else Plugin.NATIVE
        self._scramble = _new_scramble()
        self._greeting = self._new_greeting(offered, plugin)
        self._channel.send_packet(self._greeting.encode())
        response = self._receive_response(offered)
        if isinstance(response, TlsRequest):
            if context is None:
                raise bad_handshake()
            self._channel.start_tls(context)
            self.info.tls = self._channel.tls_version
            self.info.tls_cipher = self._channel.tls_cipher
            response = self._receive_response(offered & ~Capability.SSL)
            if isinstance(response, TlsRequest):
                raise bad_handshake()
        self._handshake_done = True
        self._capabilities = response.capabilities & offered
        self._collation = response.charset
        self._record_client(response.attributes)
        if view.tls_required and not self.info.tls:
            raise error(
                ErrorCode.SECURE_TRANSPORT_REQUIRED,
                "Connections using insecure transport are prohibited while --require_secure_transport=ON.",
            )
        compression = self._choose_compression(response)
        self.info.compression = "" if compression is None else str(compression.algorithm)
        self.info.compression_level = 0 if compression is None else compression.level
        account, login = self._authenticate(response.user, response.plugin, response.auth_data, switch=False)
        self._channel.set_deadline(None)
        self._start_session(account, response.database, greeted=self._greeting.status)
        proof = (
            login.certificate_proof(context.fingerprint)
            if view.mariadb and self.info.tls and context is not None
            else b""
        )
        self._channel.send_packet(ok_packet(status=self._status, info=proof))
        if compression is not None:
            self._channel.compression = compression
            self._limit_compressed_frames()

    def _new_greeting(self, offered: Capability, plugin: Plugin) -> ServerGreeting:
        """Return the greeting, with the collation and modes that the source's has."""
        view = self._server.view
        read = self._sql.variables.read_or_default
        collation = greeting_collation(format_value(read("collation_server")))
        status = greeting_flags(
            format_value(read("sql_mode")), autocommit=bool(read("autocommit")), mariadb=view.mariadb
        )
        return ServerGreeting(
            view.version, self.info.connection_id, self._scramble, offered, plugin, view.mariadb, collation, status
        )

    def _start_session(self, account: User, database: bytes | None, *, greeted: int | None = None) -> None:
        """Give an authenticated user its database and, if it has `query_as`, a connection to the source."""
        self._sql.database, self._sql.passes_through = None, False
        self.info.source_session = None
        if database is not None:
            self._sql.use(decode_name(database, self._collation))
        self._server.on_login(self.info, self._sql.database)
        if account.query_as is not None and self._server.pass_through is not None:
            self._sql.passes_through = True
            self._pass_through = self._server.pass_through(self._sql, self._channel)
            self._pass_through.connect(account.query_as, self._capabilities, self._collation, database, greeted)

    def _limit_compressed_frames(self) -> None:
        """Let a compressed frame be as large as the current user's commands."""
        if (compression := self._channel.compression) is not None:
            compression.limit = _MAX_COMPRESSED_FRAME if self._pass_through is None else limits.PASS_THROUGH_FRAME

    def _close_pass_through(self) -> None:
        pass_through, self._pass_through = self._pass_through, None
        if pass_through is not None:
            pass_through.close()

    def _record_client(self, attributes: dict[str, str]) -> None:
        self.info.client_name = attributes.get("_client_name", "")[: limits.CLIENT_TEXT]
        self.info.client_version = attributes.get("_client_version", "")[: limits.CLIENT_TEXT]
        self.info.program_name = attributes.get("program_name", "")[: limits.CLIENT_TEXT]

    def _choose_compression(self, response: HandshakeResponse) -> Compression | None:
        """Choose the compression that both sides support, or None. Like MySQL, prefer zlib to zstd."""
        if self._capabilities & Capability.COMPRESS:
            return Compression(Algorithm.ZLIB)
        if self._capabilities & Capability.ZSTD_COMPRESSION:
            if response.zstd_level not in ZSTD_LEVELS:
                raise error(
                    ErrorCode.WRONG_COMPRESSION_LEVEL_CLIENT, "Invalid zstd compression level for algorithm 'zstd'."
                )
            return Compression(Algorithm.ZSTD, response.zstd_level)
        if UNCOMPRESSED not in self._server.view.compression_algorithms:
            raise error(
                ErrorCode.WRONG_COMPRESSION_ALGORITHM_CLIENT, f"Invalid compression algorithm '{UNCOMPRESSED}'."
            )
        return None

    def _receive_response(self, offered: Capability) -> TlsRequest | HandshakeResponse:
        return parse_handshake(self._channel.recv_packet(limits.LOGIN_PACKET), offered)

    def _decoy(self, user: str) -> Account:
        """Return a fake account for an unknown user. It is the same on all nodes, so comparing them reveals nothing."""
        cluster = self._server.view.clusters.partition(",")[0]
        return self._server.users.decoy(user, cluster.encode())

    def _authenticate(self, name: bytes, plugin: str | None, data: bytes, *, switch: bool) -> tuple[User, Login]:
        """Run the authentication exchange. Return only if the client is authenticated and allowed to connect."""
        user = decode_name(name, self._collation)
        account = self._server.users.find(user)
        login = Login(
            account or self._decoy(user),
            scramble=self._scramble,
            greeting_plugin=Plugin(self._greeting.plugin),
            secure=bool(self.info.tls),
            public_key=self._server.rsa.public_pem,
            decrypt=self._server.rsa.decrypt,
        )
        step = login.begin(plugin, data, switch=switch)
        # Limit the name in logs and errors: before login it is untrusted and may be long.
        short_name = user[: limits.CLIENT_TEXT]
        hint = "" if account is None else account.hint
        waited: float | None = None
        try:
            while True:
                if login.full_auth_requested and waited is None:
                    waited = self._server.throttle.next_delay(self.info.host)
                    self._channel.pause(waited)  # this response also reveals a wrong password: see below
                self._channel.send_packets(step.packets)
                if step.outcome is not Outcome.CONTINUE:
                    break
                step = login.proceed(self._channel.recv_packet(limits.LOGIN_PACKET))
        except DisconnectedError, PeerTimeoutError, MalformedError:
            # The client can already tell that the password was wrong, so count the failure.
            if login.full_auth_requested:
                reason = "; ".join(filter(None, ("the client did not finish the login", hint)))
                self._record_failure(access_denied(short_name, self.info.host, using_password=True), reason)
            raise
        unencrypted = account is not None and account.require_tls and not self.info.tls
        if step.outcome is Outcome.ACCEPTED and account is not None and not unencrypted:
            self.info.user = user
            self.info.credential = login.matched
            self.info.has_old_password = account.has_replaced(login.matched)
            self.info.privileges = account.privileges
            self.info.require_tls = account.require_tls
            self.info.tables, self.info.uncompress_events = account.tables, account.uncompress_events
            self._server.throttle.record_success(self.info.host)
            return account, login
        if step.outcome is Outcome.MALFORMED:
            raise bad_handshake()
        if step.outcome is Outcome.UNSUPPORTED:
            raise error(
                ErrorCode.NOT_SUPPORTED_AUTH_MODE,
                "Client does not support authentication protocol requested by server; consider upgrading MySQL client",
            )
        denied = access_denied(short_name, self.info.host, using_password=login.using_password)
        delay = self._record_failure(denied, "this user must use TLS" if unencrypted else hint)
        # Delay the response to slow down password guessing. Only this connection's thread waits.
        self._channel.pause(max(0.0, delay - (waited or 0.0)))
        raise denied

    def _record_failure(self, denied: MySQLError, reason: str) -> float:
        """Count a failed login and log it, subject to a rate limit. Return the seconds to delay the response."""
        penalty = self._server.throttle.record_failure(self.info.host)
        if penalty.log:
            detail = f": {reason}" if reason else ""
            logger.warning("connection %d: %s%s%s", self.info.connection_id, denied.message, detail, penalty.log_suffix)
        return penalty.delay

    # -- commands

    @property
    def _status(self) -> int:
        if self._pass_through is not None and self._pass_through.status is not None:
            return self._pass_through.status
        return self._sql.status

    def _command_loop(self) -> None:
        while True:
            self._set_command("Sleep")
            self._is_idle = True
            idle = self._sql.variables.read("wait_timeout")
            timeout = min(float(idle), self._server.timeouts.idle) if isinstance(idle, int) else None
            self._channel.set_timeout(timeout)
            if self._pass_through is not None:
                self._pass_through.wait_for_command(timeout)
            payload = self._channel.recv_packet(self._on_command_start, new_command=True)
            self._is_idle = False
            self._channel.set_timeout(self._server.timeouts.write)
            self._channel.set_write_timeout(self.info.write_timeout)
            self.info.interrupted = False
            if (account := self._server.users.find(self.info.user)) is not None:  # an old login keeps no old filter
                if self.info.tables not in (None, account.tables):  # nor privileges that only that filter made safe
                    self.info.privileges &= account.privileges
                self.info.tables, self.info.uncompress_events = account.tables, account.uncompress_events
                self.info.keep_table_ids = account.keep_table_ids
            try:
                self._memory.set_usage(_COMMAND_FACTOR * len(payload))
                self._dispatch(payload)
            except MalformedError:
                raise
            except MySQLError as exc:
                if self.info.dumping:
                    raise
                self._channel.send_packet(err_packet(exc))
            except StoreError as exc:
                if self.info.dumping:
                    raise
                # A file was purged while being listed, or the log is corrupt. Only this statement fails.
                logger.warning("connection %d: %s", self.info.connection_id, exc)
                self._channel.send_packet(err_packet(error(ErrorCode.UNKNOWN_ERROR, str(exc))))
            del payload  # it may be large, and the connection may now be idle for a long time
            self._memory.retained = self._sql.retained_bytes
            self._memory.set_usage()

    def _on_command_start(self, command: int) -> int:
        """Switch from the idle timeout to the read timeout as a command arrives. Return the command's size limit."""
        self._is_idle = False
        self._channel.set_timeout(self.info.read_timeout or self._server.timeouts.write)
        match command:
            case Command.QUERY | Command.STMT_PREPARE | Command.STMT_EXECUTE | Command.STMT_SEND_LONG_DATA if (
                self._pass_through is not None
            ):
                return limits.PASS_THROUGH_COMMAND
            case Command.QUERY:
                return limits.STATEMENT
            case Command.CHANGE_USER:
                return limits.LOGIN_PACKET
            case Command.BINLOG_DUMP_GTID if Privilege.REPLICATION_SLAVE in self.info.privileges:
                return limits.DUMP_COMMAND
            case _:
                return limits.COMMAND

    def _set_command(self, command: str, statement: str | None = None) -> None:
        self._command, self._statement, self._since = command, statement, time.monotonic()

    def _dispatch(self, payload: bytes) -> None:
        if not payload:
            raise unknown_command()
        if self._pass_through is not None:
            self._set_command("Query", self._statement_of(payload))
            if self._pass_through.handle(payload):
                return
        arguments = payload[1:]
        match payload[0]:
            case Command.QUERY:
                self._query(arguments)
            case Command.PING:
                self._send_ok()
            case Command.DEBUG:
                self._channel.send_packet(eof_packet(status=self._status))
            case Command.QUIT:
                raise _QuitError
            case Command.INIT_DB:
                self._sql.use(decode_name(arguments, self._collation), command=True)
                self._send_ok()
            case Command.STATISTICS:
                self._channel.send_packet(self._statistics())
            case Command.PROCESS_KILL:
                self._sql.kill(parse_process_kill(arguments))
                self._send_ok()
            case Command.SET_OPTION:
                self._set_option(parse_set_option(arguments))
            case Command.RESET_CONNECTION:
                self._reset()
                if self._pass_through is not None:
                    self._pass_through.reset()
                self._send_ok()
            case Command.CHANGE_USER:
                self._change_user(arguments)
            case Command.REGISTER_SLAVE:
                registration = parse_register_slave(arguments)
                if Privilege.REPLICATION_SLAVE not in self.info.privileges:  # real servers send error 1045 here
                    raise access_denied(self.info.user, "%", using_password=True)
                self.info.registration = registration
                self._send_ok()
            case Command.BINLOG_DUMP:
                self._dump(parse_binlog_dump(arguments))
            case Command.BINLOG_DUMP_GTID:
                self._dump(parse_binlog_dump_gtid(arguments))
            case _:
                raise unknown_command()

    def _statement_of(self, payload: bytes) -> str | None:
        """Return the start of a command's statement, for SHOW PROCESSLIST."""
        if payload[0] != Command.QUERY:
            return None
        statement = parse_query(payload[1:], attributes=bool(self._capabilities & Capability.QUERY_ATTRIBUTES))
        return statement[:1024].decode("utf-8", "replace")

    def _send_ok(self) -> None:
        self._channel.send_packet(ok_packet(status=self._status))

    def _set_option(self, option: int) -> None:
        """Answer COM_SET_OPTION. As on a server, its choice outlasts COM_CHANGE_USER."""
        self._capabilities &= ~Capability.MULTI_STATEMENTS
        if option == 0:
            self._capabilities |= Capability.MULTI_STATEMENTS
        end = ok_packet(status=self._status, eof=True)
        self._channel.send_packet(
            end if self._capabilities & Capability.DEPRECATE_EOF else eof_packet(status=self._status)
        )

    def _reset(self) -> None:
        self._sql.reset()
        self.info.registration = None

    def _query(self, arguments: bytes) -> None:
        statement = parse_query(arguments, attributes=bool(self._capabilities & Capability.QUERY_ATTRIBUTES))
        self._set_command("Query", statement[:1024].decode("utf-8", "replace"))
        if len(statement) > limits.STATEMENT:  # only a statement for the source may be longer
            raise too_large()
        try:
            result = self._sql.execute(statement)
        except MySQLError as exc:
            if self._pass_through is None or isinstance(exc, MalformedError):
                raise
            self._pass_through.node_refused(exc)
            return
        if self._pass_through is not None:
            self._pass_through.node_answered()
        self._memory.retained = self._sql.retained_bytes
        self._memory.set_usage(_COMMAND_FACTOR * len(arguments) + _result_memory(result))
        self._send_result(result)

    def _send_result(self, result: SqlResult) -> None:
        if isinstance(result, Ok):
            self._channel.send_packet(ok_packet(status=self._status, warnings=result.warnings))
            return
        collation = self._collation or self._greeting.charset
        packets = result_set_packets(result, self._capabilities, charset=collation, status=self._status)
        self._send_in_chunks(packets)

    def _send_in_chunks(self, packets: Iterable[bytes]) -> None:
        chunk: list[bytes] = []
        size = 0
        for packet in packets:
            chunk.append(packet)
            size += len(packet)
            if size >= _RESULT_CHUNK:
                self._channel.send_packets(chunk)
                chunk = []
                size = 0
        self._channel.send_packets(chunk)

    def _statistics(self) -> bytes:
        """Return the response to COM_STATISTICS, which mysqladmin status prints."""
        threads = len(self._server.node.processes())
        return f"Uptime: {self._server.view.uptime()}  Threads: {threads}  Questions: 0".encode()

    def _change_user(self, arguments: bytes) -> None:
        request = parse_change_user(arguments, self._capabilities)
        self._close_pass_through()
        self._channel.set_deadline(self._server.timeouts.connect)
        if request.plugin is not None and not self._server.view.mariadb:  # MariaDB clients reuse the first scramble
            self._scramble = _new_scramble()
        self._collation = self._collation if request.charset is None else request.charset
        switch = request.plugin is not None
        try:
            account, _ = self._authenticate(request.user, request.plugin, request.auth_data, switch=switch)
            self._channel.set_deadline(None)
            self._reset()
            self._start_session(account, request.database)
        except MySQLError as exc:
            # MySQL closes the connection if it refuses the new user or database.
            raise MalformedError(exc.code, exc.sqlstate, exc.message, encoded=exc.encoded) from exc
        self._limit_compressed_frames()
        if request.attributes:
            self._record_client(request.attributes)
        self._send_ok()

    def _dump(self, request: DumpRequest) -> None:
        check(self.info.privileges, "DUMP", mariadb=self._server.view.mariadb)
        self._set_command(dump_command(by_gtid=bool(request.gtid_set), mariadb=self._server.view.mariadb))
        self._memory.set_usage(_GTID_SET_FACTOR * len(request.gtid_set))
        if self._pass_through is not None:
            self._pass_through.copy_dump_variables()
        self._close_pass_through()
        self.info.dumping = True
        self._server.dump(request, self.info, self._channel)
        raise _QuitError


def _result_memory(result: SqlResult) -> int:
    """Return the memory that a result holds until it is sent. Lazily generated rows count as 0."""
    if isinstance(result, Ok) or not isinstance(result.rows, list):
        return 0
    values = sum(len(value) for row in result.rows for value in row if value is not None)
    return _RESULT_FACTOR * values + _COLUMN_BYTES * len(result.columns)


def _new_scramble() -> bytes:
    return make_scramble(os.urandom(SCRAMBLE_LENGTH))
