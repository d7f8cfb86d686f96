"""A pass-through session's connection to the source: send a command, and stream or collect the response."""

import contextlib
import logging
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.client.connection import ClientLogin, ServerConnection
from kingbus_node.dbserver.errors import UNKNOWN_LOGIN, Disconnected, QueryError, Refused, ServerError, StreamError
from kingbus_node.dbserver.queries import Queries, Row
from kingbus_node.dbserver.same_server import read_key_like
from kingbus_node.serve.connection_info import SourceSession
from kingbus_node.serve.passthrough.route import Route, UnavailableError, UnusableAccountError, reserved_user_message
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup
from kingbus_node.wire import limits
from kingbus_node.wire.capabilities import Capability, ServerStatus
from kingbus_node.wire.commands import Command
from kingbus_node.wire.errors import ErrorCode, MalformedError, MySQLError
from kingbus_node.wire.packet import frame
from kingbus_node.wire.response import (
    ERR,
    OK,
    Renumberer,
    ResponseScanner,
    encode_binary_row,
    parse_binary_row,
    parse_error,
    parse_row,
    split_payloads,
)
from kingbus_node.wire.resultset import Value, row_packet

logger = logging.getLogger(__name__)

_CONNECT_SECONDS: Final = 5.0
"""The timeout for the TCP connect and for each login step. Short, because the client's own login waits for it."""
_QUERY_SECONDS: Final = 20.0
"""The timeout for the statements that the node itself sends. Those of the client have no limit."""
_POLL_SECONDS: Final = 0.2
_BUFFER: Final = 128 << 10
"""Bytes relayed at a time. Scanning them holds the interpreter lock, which live dumps need too."""
_TLS_RECORD: Final = 16 << 10
_COLUMN_NAME: Final = 4  # its place among the strings of a column definition
_CLOSING_ERRORS: Final = (ErrorCode.SERVER_SHUTDOWN, ErrorCode.CONNECTION_KILLED, ErrorCode.CLIENT_INTERACTION_TIMEOUT)
_SESSION_FLAGS: Final = (
    ServerStatus.IN_TRANSACTION
    | ServerStatus.AUTOCOMMIT
    | ServerStatus.NO_BACKSLASH_ESCAPES
    | ServerStatus.IN_READ_ONLY_TRANSACTION
    | ServerStatus.ANSI_QUOTES
)


@dataclass(slots=True)
class RelayedResult:
    """A small result set from the source, whose rows may be edited before the client gets it."""

    head: list[bytes]
    rows: list[list[Value]]
    end: bytes
    binary: bool
    """Whether the rows use the binary protocol of prepared statements. If so: at most six columns, all of them text."""

    def packets(self) -> list[bytes]:
        return [*self.head, *map(encode_binary_row if self.binary else row_packet, self.rows), self.end]


class RelayConnection(Queries):
    """A connection that is logged in to the current source. Network failures raise `ServerError`.

    The client chooses the session's character set, so the methods deal in bytes, except for those of `Queries`.
    """

    def __init__(self, route: Route, endpoint: Address, login: ClientLogin) -> None:
        """Log in, and check that the server is the one whose binlog the cluster reads."""
        self.route = route
        self.status: int = ServerStatus.AUTOCOMMIT  # the status flags of the session at the source
        self.busy = False  # a command has been sent and its response is incomplete
        self.failed = False  # the last response ended with an error
        self.closing_packet = b""  # the framed error with which the source has closed the connection, if any
        self.endpoint = endpoint
        self._login = login
        self._buffer = bytearray(_BUFFER)
        self._wakeup = Wakeup()
        connection = ServerConnection.open(
            endpoint, route.settings, self._wakeup, timeout=_CONNECT_SECONDS, login=login
        )
        self.dialect = connection.dialect
        self._compressed = connection.compression is not None
        self._link = connection.detach(self._wakeup)
        try:
            identity = read_key_like(self, route.identity)
            if identity != route.identity:
                raise Refused(f"{endpoint} is not the source: expected {route.identity}, found {identity}")
            opened = time.monotonic()
            connection_id = int(self.required_value("SELECT CONNECTION_ID()"))
            self.session = SourceSession(route.identity, connection_id, opened)
        except BaseException:
            self.close()
            raise

    @classmethod
    def connect(cls, route: Route, login: ClientLogin) -> RelayConnection:
        """Connect to the first endpoint that leads to the source. Raises `UnavailableError`."""
        if login.user in route.reserved_users:
            raise UnusableAccountError(reserved_user_message(login.user))
        errors: list[Exception] = []
        for endpoint in route.settings.endpoints:
            try:
                return cls(route, endpoint, login)
            except (ServerError, MySQLError) as exc:
                errors.append(exc)
        is_denied = all(isinstance(exc, Refused) and exc.code in UNKNOWN_LOGIN for exc in errors)
        raise (UnusableAccountError if is_denied else UnavailableError)("; ".join(map(str, errors)))

    def stream(self, command: bytes, on_wait: Callable[[], None]) -> Iterator[memoryview]:
        """Send a command and yield its framed response in chunks, each valid until the next.

        `on_wait` is called between chunks and while the source is silent; it may raise to give up.
        """
        response = ResponseScanner(command, deprecate_eof=bool(self._login.flags & Capability.DEPRECATE_EOF))
        self.busy = True
        self._link.send(b"".join(frame(command, 0)[0]))
        view = memoryview(self._buffer)
        buffered = 0
        renumberer = Renumberer() if self._compressed else None
        while not response.done:
            on_wait()
            received = self._receive(view[buffered:])
            if not received:
                self._link.has_data(_POLL_SECONDS)
                continue
            buffered += received
            try:
                consumed = response.scan(self._buffer, buffered)
            except MalformedError as exc:
                raise StreamError(f"the source sent an invalid response: {exc.message}") from exc
            if consumed:
                if renumberer is not None:
                    renumberer.apply(self._buffer, consumed)
                yield view[:consumed]
                buffered -= consumed
                view[:buffered] = view[consumed : consumed + buffered]
        self.busy, self.failed = False, response.failed
        if response.status is not None:
            self.status = response.status & _SESSION_FLAGS

    def _receive(self, buffer: memoryview) -> int:
        """Fill `buffer` with what has arrived, without waiting, and return the byte count.
        It reads repeatedly, because TLS returns one record at a time, which is too little to relay efficiently.
        """
        total = last = self._link.receive_into(buffer)
        with contextlib.suppress(Disconnected):  # the next call raises it, after these bytes are relayed
            while last >= _TLS_RECORD and total < len(buffer):
                last = self._link.receive_into(buffer[total:])
                total += last
        return total

    def collect(self, command: bytes, on_wait: Callable[[], None]) -> list[bytes]:
        """Send a command and return the payloads of its response. An ERR packet is raised as `MySQLError`."""
        response = bytearray()
        for chunk in self.stream(command, on_wait):
            response += chunk
            if len(response) > limits.EDITED_RESULT:
                raise StreamError(f"the source's response is longer than {limits.EDITED_RESULT >> 20} MiB")
        packets = list(split_payloads(bytes(response)))
        if packets[-1][0] == ERR:
            self.check_error(packets[-1])
            raise parse_error(packets[-1])
        return packets

    def check_error(self, payload: bytes) -> None:
        """Raise `Disconnected` if this ERR packet ends the session, and not only a statement."""
        if (closing := parse_error(payload)).code in _CLOSING_ERRORS:
            self.closing_packet = b"".join(frame(payload, 1)[0])
            raise Disconnected(f"the source closed the connection with error {closing.code}")

    def result(self, packets: list[bytes], *, binary: bool = False) -> RelayedResult:
        """Decode what `collect` returned for a statement with one result set of at most 250 columns."""
        rows = 1 + packets[0][0] + (0 if self._login.flags & Capability.DEPRECATE_EOF else 1)
        values = [parse_binary_row(row, packets[0][0]) if binary else parse_row(row) for row in packets[rows:-1]]
        return RelayedResult(packets[:rows], values, packets[-1], binary)

    def fetch(self, sql: str) -> list[list[Value]]:
        """Run a short statement at the source for the node's own use, and return its rows. Raises `MySQLError`."""
        return self._select(sql).rows

    def run(self, command: bytes) -> list[bytes]:
        """Like `collect`, for a short command that the node sends by itself."""
        deadline = time.monotonic() + _QUERY_SECONDS

        def on_wait() -> None:
            if time.monotonic() > deadline:
                raise Disconnected(f"the source at {self.endpoint} did not answer within {_QUERY_SECONDS:g} s")

        return self.collect(command, on_wait)

    def _select(self, sql: str) -> RelayedResult:
        no_attributes = b"\0\1" if self._login.flags & Capability.QUERY_ATTRIBUTES else b""
        packets = self.run(bytes((Command.QUERY,)) + no_attributes + sql.encode())
        return RelayedResult([], [], packets[0], binary=False) if packets[0][0] == OK else self.result(packets)

    def values(self, *expressions: str) -> list[Value]:
        """Return the values of at most 250 expressions, unconverted. This resets the session's ROW_COUNT()."""
        return self.fetch(f"SELECT {', '.join(f'CAST({one} AS BINARY)' for one in expressions)} LIMIT 1")[0]

    def query(self, sql: str) -> Sequence[Row]:
        return self._run_as_text(sql)[1]

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:
        definitions, rows = self._run_as_text(sql)
        names = [_text(parse_row(definition)[_COLUMN_NAME]) or "" for definition in definitions]
        return [dict(zip(names, row, strict=True)) for row in rows]

    def required_value(self, sql: str) -> str:
        """Return a query's only value, whatever the session's character_set_results and sql_select_limit."""
        return super().required_value(f"SELECT CAST(({sql}) AS BINARY) LIMIT 1")

    def _run_as_text(self, sql: str) -> tuple[list[bytes], list[Row]]:
        """Return the column definitions of a query's result, and its rows as text. Raises `QueryError`."""
        try:
            result = self._select(sql)
        except MySQLError as exc:
            raise QueryError(exc.code, exc.message) from exc
        columns = len(result.rows[0]) if result.rows else 0
        return result.head[1 : 1 + columns], [tuple(map(_text, row)) for row in result.rows]

    def fileno(self) -> int:
        return self._link.fileno()

    def check_idle(self) -> None:
        """Raise `Disconnected` if the source has closed this idle connection. It sends nothing else unasked."""
        if size := self._link.receive_into(memoryview(self._buffer)):
            self.closing_packet = bytes(self._buffer[:size])
            raise Disconnected("the source closed the connection")

    @property
    def may_be_in_transaction(self) -> bool:
        """Whether a transaction may be open. An error has no status flags, and its statement may have begun one."""
        is_open = ServerStatus.IN_TRANSACTION & self.status
        return bool(is_open or (self.failed and not ServerStatus.AUTOCOMMIT & self.status))

    def is_current(self, session: SourceSession) -> bool:
        """Return whether this server is known to have opened `session` since its last start. If not, its id may now
        belong to another session. Raises `MySQLError`.
        """
        if session.identity != self.route.identity:
            return False
        age = int(time.monotonic() - session.opened)
        rows = self.fetch("SHOW GLOBAL STATUS LIKE 'Uptime'")
        uptime = rows[0][1] if rows else None
        return uptime is not None and uptime.isdigit() and int(uptime) + 1 >= age

    def cancel(self) -> None:
        """Interrupt the running statement, over a second connection. A failure is logged."""
        connection_id = self.session.connection_id
        try:
            with contextlib.closing(RelayConnection(self.route, self.endpoint, self._login)) as other:
                if other.is_current(self.session):
                    other.fetch(f"KILL QUERY {connection_id}")
        except (ServerError, MySQLError, ValueError, IndexError) as exc:
            logger.info("could not interrupt the statement of connection %d at the source: %s", connection_id, exc)

    def close(self) -> None:
        """Disconnect. COM_QUIT keeps the source from counting an aborted client."""
        if not self.busy:
            with contextlib.suppress(ServerError):
                self._link.send_nowait(b"".join(frame(bytes((Command.QUIT,)), 0)[0]))
        self._link.close()
        self._wakeup.close()


def _text(value: Value) -> str | None:
    return None if value is None else value.decode("utf-8", "replace")
