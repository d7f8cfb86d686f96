"""Handles the commands of one pass-through session, by relaying each to the source or leaving it to the node.

While the session has no connection to the source (`source_link`), it is offline. The node then answers the statements
that precede a dump, and any other command waits for the source. A command that loses its connection is sent once more
if it can have changed nothing, and the client has received no part of its response.

A filtered user's session stays offline if its account can read the binlog at the source. Its queries are denied.
"""

import contextlib
import logging
import math
import re
import select
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final, NoReturn

from kingbus_node.dbserver.client.connection import ClientLogin
from kingbus_node.dbserver.errors import ServerError, StreamError
from kingbus_node.serve.channel import ClientChannel, PeerTimeoutError
from kingbus_node.serve.charsets import UTF8MB4_GENERAL_CI
from kingbus_node.serve.connection_info import SourceSession
from kingbus_node.serve.passthrough.binlog_access import ReadsBinlogError
from kingbus_node.serve.passthrough.connection_ids import kill_target
from kingbus_node.serve.passthrough.effects import REPLAYED, Effect, effect_of
from kingbus_node.serve.passthrough.outage import WAIT_SECONDS
from kingbus_node.serve.passthrough.positions import SourceAwayError
from kingbus_node.serve.passthrough.relay_connection import RelayConnection
from kingbus_node.serve.passthrough.scan import Syntax
from kingbus_node.serve.passthrough.source_link import (
    Attachment,
    SessionLogin,
    SessionLostError,
    SourceAccess,
    SourceLink,
)
from kingbus_node.serve.passthrough.statements import Evaluate, Kind, StatementPlan, plan
from kingbus_node.serve.sql.executor import SqlSession
from kingbus_node.serve.sql.lexer import Grammar
from kingbus_node.serve.sql.view import LogFile
from kingbus_node.serve.users import QueryAccount
from kingbus_node.util.sql_syntax import FLAGS, NOT_CODE
from kingbus_node.wire.capabilities import Capability, ServerStatus
from kingbus_node.wire.commands import Command, parse_query
from kingbus_node.wire.errors import ErrorCode, MalformedError, MySQLError, error, fatal_error
from kingbus_node.wire.response import split_payloads

logger = logging.getLogger(__name__)

_RELAYED_FLAGS: Final = (
    Capability.FOUND_ROWS
    | Capability.NO_SCHEMA
    | Capability.IGNORE_SPACE
    | Capability.INTERACTIVE
    | Capability.MULTI_STATEMENTS
    | Capability.MULTI_RESULTS
    | Capability.PS_MULTI_RESULTS
    | Capability.DEPRECATE_EOF
    | Capability.QUERY_ATTRIBUTES
)
"""Capabilities that change the meaning or format of relayed packets, so both connections must agree on them."""
_FIRST_LOGIN_FLAGS: Final = Capability.IGNORE_SPACE | Capability.INTERACTIVE
"""Capabilities that set sql_mode and wait_timeout, which MariaDB does not do again for COM_CHANGE_USER."""
_SOURCE_COMMANDS: Final = frozenset(
    (
        Command.FIELD_LIST,
        Command.REFRESH,
        Command.STMT_PREPARE,
        Command.STMT_EXECUTE,
        Command.STMT_SEND_LONG_DATA,
        Command.STMT_CLOSE,
        Command.STMT_RESET,
        Command.STMT_FETCH,
    )
)
_SHARED_COMMANDS: Final = {
    Command.PING: Effect.NONE,
    Command.INIT_DB: Effect.DATABASE,
    Command.SET_OPTION: Effect.SETTING,
    Command.RESET_CONNECTION: Effect.END,
}
"""The commands that both the source and the node execute."""
_REFRESH_MASTER: Final = 0x80  # the flag of COM_REFRESH that means RESET MASTER
_NEEDS_TIME_ZONE: Final = re.compile(rb"(?i)before")  # of PURGE
_OFFLINE_ALLOWED: Final = re.compile(
    rf"""(?: (?> \s | {NOT_CODE} ) )*+
    (?: set\b | show\s++(?:\w++\s++)?(?:variables|warnings|collation)\b | select\b.*?[@(] )""".encode(),
    FLAGS | re.IGNORECASE,
)
"""The statements of an offline session: those that precede a dump. ``SELECT 1`` fails, so that pools reconnect."""
_OFFLINE_REFUSED: Final = re.compile(rb"(?i)gtid_executed|gtid_(?:binlog|current)_pos|\b(?:super_)?read_only")
"""Variables that the node could answer, but not with the source's current value."""
_PRECEDES_DUMP: Final = re.compile(rb"(?i)binlog_|log_bin|gtid_|server_(?:id|uuid)|semi_sync|unix_timestamp|version\(")
"""The variables that clients read just before a dump. For any other, the node's value may not be the source's."""
_SETS_USER_VARIABLE: Final = re.compile(rb"(?i)\s*+set\s*+@\w")
_SEQUENCE: Final = 3  # its place in a packet's header
_RETRY_SECONDS: Final = 0.2
_IDLE_CHECK_SECONDS: Final = 1.0
_HELD_BYTES: Final = 1 << 20
_HELD_SECONDS: Final = 1.0
"""How much of a response is held back, and for how long, so that its statement can be repeated if the source fails."""


@dataclass(frozen=True, slots=True)
class _Request:
    """A client's command. `statement` is its SQL text, if it has any."""

    payload: bytes
    statement: bytes
    effect: Effect


class PassThrough:
    """Relays one client session's commands to the source. Other threads may call only `leave_source`.

    Methods raise `SessionLostError` if the client's connection must be closed, as its source has closed the session.
    """

    def __init__(self, sql: SqlSession, channel: ClientChannel, access: SourceAccess) -> None:
        """`sql` answers the statements that stay on the node."""
        self._sql = sql
        self._channel = channel
        self._grammar = Grammar.of(sql.view.version, mariadb=sql.view.mariadb)
        self._attributes = False
        self._link = SourceLink(sql, self._grammar, access)
        self._prepared: dict[bytes, StatementPlan] = {}  # by statement id: those that need more than relaying
        self._node_answered_last = False
        self._offline_query: _Request | None = None  # the one that the node is answering in the source's place
        self._is_streaming = False  # the client has a part of a response

    def connect(
        self,
        account: QueryAccount,
        capabilities: Capability,
        collation: int,
        database: bytes | None,
        greeted: int | None,
    ) -> None:
        """Log in to the source, or stay offline. Raises `MySQLError` if the source refuses the database.

        `database` is in the character set of `collation`. `greeted`: the greeting's status flags, at the first login.
        """
        self._attributes = bool(capabilities & Capability.QUERY_ATTRIBUTES)
        flags = capabilities & _RELAYED_FLAGS
        if greeted is None and self._grammar.mariadb:
            flags &= ~_FIRST_LOGIN_FLAGS
        at_login = collation if collation <= 0xFF else 0  # a login has one byte for it, and 0 is the server's default
        if not account.user.isascii():  # the source reads the name in the login's character set
            at_login = UTF8MB4_GENERAL_CI
        login = SessionLogin(
            ClientLogin(account.user, account.password, flags, at_login),
            None if at_login == collation else collation,
            greeted,
        )
        link = self._link
        link.login = login
        if database is not None:
            link.state.finish(Effect.DATABASE, bytes((Command.INIT_DB,)) + database)
        if not link.connect():  # without waiting, because the client may only want a dump
            info = self._sql.info
            text = "connection %d of %s cannot query the source: %s"
            logger.warning(text, info.connection_id, info.user, link.problem)

    def reset(self) -> None:
        """Finish COM_RESET_CONNECTION, after the source and the node have executed it."""
        self._prepared.clear()
        self._node_answered_last = False
        with self._closing_if_lost():
            self._link.reset()

    def copy_dump_variables(self) -> None:
        """Give the node the user variables with which the client has configured its dump. Raises `MySQLError`."""
        with self._closing_if_lost():
            self._link.drop_if_stale()
            try:
                if self._link.current is not None:
                    self._link.current.settings.copy_dump_variables()
            except ServerError as exc:
                self._link.drop(exc)

    def kill_target(self, named_id: int) -> int:
        """Implement `SourceServices.kill_target`."""
        with self._closing_if_lost():
            return kill_target(named_id, self._sql.node.processes(), self._source.upstream.is_current)

    def current_session(self, connection_id: int) -> SourceSession | None:
        """Implement `SourceServices.current_session`."""
        sessions = {process.connection_id: process.source_session for process in self._sql.node.processes()}
        session = sessions.get(connection_id)
        with self._closing_if_lost():
            return session if session is not None and self._source.upstream.is_current(session) else None

    def interrupt(self, session: SourceSession) -> None:
        """Implement `SourceServices.interrupt`. The source refuses if the session has ended or has another account."""
        with self._closing_if_lost(), contextlib.suppress(MySQLError):
            self._source.upstream.fetch(f"KILL QUERY {session.connection_id}")

    def files_ahead(self) -> list[LogFile]:
        """Implement `SourceServices.files_ahead`."""
        return self._source.node_values.positions.files_ahead()

    def close(self) -> None:
        """Disconnect from the source, and interrupt a statement that still runs there."""
        self._sql.source = None
        self._link.close()

    @property
    def status(self) -> int | None:
        """The status flags of the session at the source; None when offline."""
        return None if self._link.current is None else self._link.current.upstream.status

    @property
    def _source(self) -> Attachment:
        assert self._link.current is not None
        return self._link.current

    def leave_source(self) -> None:
        """Make the session give up its connection to a fenced or former source. Any thread may call it."""
        self._link.misrouted.set()
        if self._link.state.obstacle or self._is_streaming:  # its own thread may be blocked by a slow client
            self._channel.abort()

    def wait_for_command(self, timeout: float | None) -> None:
        """Return once the client has sent something, and watch the source meanwhile. Raises `PeerTimeoutError`."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while not self._channel.has_buffered_input:
            poll = select.poll()
            poll.register(self._channel, select.POLLIN)
            if self._link.current is not None:
                poll.register(self._link.current.upstream, select.POLLIN)
            ready = dict(poll.poll(1000 * max(0.0, min(_IDLE_CHECK_SECONDS, deadline - time.monotonic()))))
            if self._channel.fileno() in ready:
                return
            if time.monotonic() >= deadline:
                raise PeerTimeoutError("timeout reading from the client")
            with self._closing_if_lost():
                if self._link.drop_if_stale():
                    self._reconnect()  # which also finds out whether the session was killed

    def handle(self, payload: bytes) -> bool:
        """Answer a command and return True, or return False if the caller must execute it on the node."""
        self._offline_query = None
        # A session at the source keeps its global privileges, and those on its default database, after a REVOKE.
        tables = self._sql.info.tables
        link = self._link
        if (
            link.current is not None
            and tables is not None
            and (tables.include, tables.exclude) != link.checked_patterns
        ):
            raise _fatal_error("This user has been given a new table filter since it logged in; reconnect")
        try:
            request = self._request(payload)
            return request is not None and self._handle(request, may_stay_offline=True)
        finally:
            self._sql.source = None if link.current is None else self

    def node_answered(self) -> None:
        """Record that the node has executed the query that `handle` left to it."""
        if (request := self._offline_query) is not None:
            state = self._link.state
            state.begin(request.effect)
            state.replace_diagnostics()
            state.finish(request.effect, request.payload, request.statement)

    def node_refused(self, exc: MySQLError) -> None:
        """Raise `exc`, with which the node has refused that query, unless the source must answer it instead."""
        request, self._offline_query = self._offline_query, None
        if request is None or exc.code == ErrorCode.UNKNOWN_SYSTEM_VARIABLE:  # replicas probe
            raise exc
        if not self._handle(request, may_stay_offline=False):
            raise exc

    def _request(self, payload: bytes) -> _Request | None:
        """Classify a command. Return None if it does not concern the source."""
        command = payload[0]
        if command in (Command.QUERY, Command.STMT_PREPARE):
            text = parse_query(payload[1:], attributes=self._attributes) if command == Command.QUERY else payload[1:]
            effect = effect_of(text, backslash_escapes=self._backslash_escapes)
            if command == Command.STMT_PREPARE and effect not in (Effect.NONE, Effect.READ):
                effect = Effect.UNKNOWN
            return _Request(payload, text, effect)
        if command == Command.REFRESH:
            resets_binlog = int.from_bytes(payload[1:2], "little") & _REFRESH_MASTER
            return None if resets_binlog else _Request(payload, b"", Effect.UNKNOWN)
        if command in _SOURCE_COMMANDS:
            return _Request(payload, b"", Effect.READ)
        return _Request(payload, b"", _SHARED_COMMANDS[Command(command)]) if command in _SHARED_COMMANDS else None

    @property
    def _backslash_escapes(self) -> bool:
        status = self._sql.status if self.status is None else self.status
        return not status & ServerStatus.NO_BACKSLASH_ESCAPES.value

    def _handle(self, request: _Request, *, may_stay_offline: bool) -> bool:
        link = self._link
        deadline = math.inf
        was_repeated = False
        sent_before = self._channel.sent_bytes
        with self._closing_if_lost():
            while True:
                link.drop_if_stale()
                self._check_state(request)
                if link.current is None:
                    if may_stay_offline and self._stays_offline(request):
                        return False
                    deadline = min(deadline, time.monotonic() + WAIT_SECONDS)
                    self._wait_for_source(deadline)
                try:
                    return self._send(request)
                except SourceAwayError:
                    deadline = min(deadline, time.monotonic() + WAIT_SECONDS)
                    if link.state.obstacle or time.monotonic() >= deadline:  # it may hold a global read lock
                        raise
                    self._pause()
                except StreamError:
                    raise
                except ServerError as exc:
                    if self._channel.sent_bytes != sent_before:  # an error packet could land in the middle of a row
                        raise SessionLostError(f"{exc}, during a response") from exc
                    link.drop(exc)
                    if was_repeated:  # the statement itself may be what brings servers down
                        link.give_up(exc)
                    was_repeated = True

    def _check_state(self, request: _Request) -> None:
        """End the session if a command needs what was lost with an earlier connection."""
        link = self._link
        if link.state.has_lost_snapshot and link.current is not None:
            link.state.has_lost_snapshot = link.current.upstream.may_be_in_transaction
        if missing := link.state.missing_for(request.effect, request.statement):
            link.give_up(f"it has lost {missing}")

    def _stays_offline(self, request: _Request) -> bool:
        """Return whether to leave a command to the node, because that can answer it and the source is still away."""
        link = self._link
        command = request.payload[0]
        is_own = command == Command.QUERY and self._is_nodes_own(request.statement)
        if not is_own and not self._can_node_answer(request):
            return False
        if link.may_recover and link.is_retry_due and not link.state.obstacle and self._reconnect():
            return False
        self._node_answered_last = is_own
        if command != Command.QUERY:
            link.state.finish(request.effect, request.payload)
        elif not is_own:
            self._offline_query = request
        return True

    def _is_nodes_own(self, statement: bytes) -> bool:
        planned = plan(statement, self._grammar, lambda _: None, backslash_escapes=self._backslash_escapes)
        return planned.kind in (Kind.NODE, Kind.PROCESSES)

    def _can_node_answer(self, request: _Request) -> bool:
        link = self._link
        command = request.payload[0]
        statement = request.statement
        is_new = link.previous is None  # one that has queried the source gets only what a dump needs from the node
        if command == Command.PING:
            return isinstance(link.problem, ReadsBinlogError)
        if command != Command.QUERY:
            return is_new and command in _SHARED_COMMANDS
        if not link.node_has_settings or not _OFFLINE_ALLOWED.match(statement) or _OFFLINE_REFUSED.search(statement):
            return False
        if is_new or request.effect in REPLAYED or _SETS_USER_VARIABLE.match(statement):
            return True
        return request.effect is Effect.NONE and bool(_PRECEDES_DUMP.search(statement))

    def _wait_for_source(self, deadline: float) -> None:
        link = self._link
        if link.state.obstacle or isinstance(link.problem, ReadsBinlogError):
            self._fail_offline(link.problem)
        while link.current is None and not self._reconnect():
            if not link.is_worth_waiting or time.monotonic() >= deadline:
                self._fail_offline(link.problem)
            self._pause()

    def _reconnect(self) -> bool:
        try:
            return self._link.connect()
        except MySQLError as exc:
            self._fail_offline(exc)

    def _pause(self) -> None:
        self._channel.pause(_RETRY_SECONDS)
        if self._sql.info.interrupted:
            raise error(ErrorCode.QUERY_INTERRUPTED, "Query execution was interrupted")

    def _fail_offline(self, problem: Exception | None) -> NoReturn:
        if self._link.previous is not None:
            self._link.give_up(problem)
        if isinstance(problem, ReadsBinlogError):
            text = f"Query denied to user '{self._sql.info.user}', which has a table filter: {problem}"
            raise error(ErrorCode.TABLEACCESS_DENIED, text)
        raise _fatal_error(f"Kingbus could not connect this session to the source: {problem}")

    @contextlib.contextmanager
    def _closing_if_lost(self) -> Iterator[None]:
        """Show the client what the source has shown the node: a closed connection, perhaps after an error packet."""
        try:
            yield
        except StreamError as exc:
            raise _fatal_error(f"Kingbus lost its query connection: {exc}. Reconnect to try again") from exc
        except ServerError as exc:
            self._source.upstream.busy = False  # there is nothing left to interrupt
            self._log_loss(exc)
            raise SessionLostError(str(exc)) from exc
        except SessionLostError as lost:
            self._log_loss(lost)
            if lost.closing_packet:
                if lost.closing_packet[_SEQUENCE] == 0:  # it answers no command
                    self._channel.reset_compressed_sequence()
                self._channel.send((lost.closing_packet,))
            raise

    def _log_loss(self, reason: Exception) -> None:
        logger.info("closing pass-through connection %d: %s", self._sql.info.connection_id, reason)

    def _send(self, request: _Request) -> bool:
        """Run a command at the source. Return whether the client has its response."""
        payload, command = request.payload, request.payload[0]
        state = self._link.state
        self._sql.source = self
        if command == Command.QUERY:
            return self._query(request)
        state.begin(request.effect)
        if command in _SHARED_COMMANDS:
            self._source.upstream.collect(payload, self._check_client)
            state.finish(request.effect, payload)
            return False
        if command == Command.STMT_PREPARE:
            self._prepare(payload)
        elif command == Command.STMT_EXECUTE and payload[1:5] in self._prepared:
            self._run(payload, self._prepared[payload[1:5]])
        else:
            self._relay(payload)
        if command == Command.STMT_CLOSE:
            self._prepared.pop(payload[1:5], None)
            state.prepared.discard(payload[1:5])
        return True

    def _plan(self, statement: bytes, evaluate: Evaluate) -> StatementPlan:
        source = self._source

        def ask_syntax() -> Syntax:
            values = source.upstream.values("@@SESSION.character_set_client", "@@SESSION.sql_mode")
            return Syntax.of(*((value or b"").decode() for value in values))

        source.node_values.positions.check_statement(statement)
        source.settings.notice(statement)
        escapes = self._backslash_escapes
        return plan(statement, self._grammar, evaluate, backslash_escapes=escapes, ask_syntax=ask_syntax)

    def _query(self, request: _Request) -> bool:
        source, state = self._source, self._link.state
        payload, statement = request.payload, request.statement
        planned = self._plan(statement, source.node_values.evaluate)
        if planned.kind is Kind.NODE or (planned.kind is Kind.WARNINGS and self._node_answered_last):
            self._node_answered_last = True
            if _NEEDS_TIME_ZONE.search(statement):
                source.settings.copy_time_zone()
            return False
        if planned.kind is Kind.POSITION:
            planned = replace(planned, statement=source.node_values.position_query(planned.statement))
        state.begin(request.effect)
        state.replace_diagnostics()
        self._run(payload[: len(payload) - len(statement)] + planned.statement, planned)
        if not source.upstream.failed:
            state.finish(request.effect, payload, statement)
        return True

    def _run(self, command: bytes, planned: StatementPlan) -> None:
        """Run COM_QUERY or COM_STMT_EXECUTE at the source."""
        upstream, settings = self._source.upstream, self._source.settings
        self._node_answered_last = False
        if planned.kind in (Kind.SOURCE, Kind.WARNINGS):
            self._relay(command)
            if not upstream.failed:
                settings.apply_timeouts(dict(planned.timeouts))
            elif planned.several:
                settings.apply_timeouts({name: None for name, _ in planned.timeouts})
            return
        binary = command[0] == Command.STMT_EXECUTE
        if binary:  # without a cursor, so that the rows come at once, as for any statement that cannot have one
            command = command[:5] + bytes((int.from_bytes(command[5:6], "little") & ~1,)) + command[6:]
        result = upstream.result(upstream.collect(command, self._check_client), binary=binary)
        self._source.node_values.edit(planned.kind, result, None if binary else planned.statement)
        self._channel.send_packets(result.packets())

    def _prepare(self, payload: bytes) -> None:
        def evaluate(expression: str) -> str | None:
            if "gtid" in expression.lower():  # the value would be frozen at the time of PREPARE
                raise _not_preparable_error()
            return self._source.node_values.evaluate(expression)

        planned = self._plan(payload[1:], evaluate)
        if planned.kind in (Kind.NODE, Kind.POSITION, Kind.PROCESSES):
            raise _not_preparable_error()
        self._node_answered_last = False
        packets = self._source.upstream.collect(payload[:1] + planned.statement, self._check_client)
        number = packets[0][1:5]
        self._link.state.prepared.add(number)
        if planned.kind is not Kind.SOURCE or planned.timeouts:
            self._prepared[number] = replace(planned, statement=b"")
        self._channel.send_packets(packets)

    def _relay(self, command: bytes) -> None:
        self._node_answered_last = False
        upstream = self._source.upstream
        chunks = upstream.stream(command, self._check_client)
        held = b"" if self._link.state.obstacle else _hold_back(upstream, chunks)
        self._is_streaming = upstream.busy
        try:
            if held:
                self._channel.send((held,))
            for chunk in chunks:
                self._channel.send((chunk,))
        except StreamError as exc:  # an error packet could land in the middle of a row
            raise SessionLostError(str(exc)) from exc
        self._is_streaming = False

    def _check_client(self) -> None:
        """Raise if the client has gone, or the source has changed. Forward a pending KILL QUERY to the source."""
        self._channel.pause(0)
        self._link.check_route()
        if self._sql.info.interrupted:
            self._sql.info.interrupted = False
            self._source.upstream.cancel()


def _hold_back(upstream: RelayConnection, chunks: Iterator[memoryview]) -> bytearray:
    """Take the start of a response from `chunks`. Raises `Disconnected` if the source ends the session with it."""
    held = bytearray()
    deadline = math.inf
    for chunk in chunks:
        held += chunk
        deadline = min(deadline, time.monotonic() + _HELD_SECONDS)
        if len(held) >= _HELD_BYTES or time.monotonic() >= deadline:
            return held
    if upstream.failed:
        *_, last = split_payloads(bytes(held))
        upstream.check_error(last)
    return held


def _fatal_error(text: str) -> MalformedError:
    """Return an error that ends the connection. Its SQLSTATE makes pools discard it, and tools reconnect."""
    return fatal_error(ErrorCode.SERVER_SHUTDOWN, text)


def _not_preparable_error() -> MySQLError:
    """Return the error for a statement that cannot be prepared. It makes JDBC drivers fall back to COM_QUERY."""
    return error(ErrorCode.UNSUPPORTED_PS, "Kingbus answers this statement itself. Send it as text, without preparing")
