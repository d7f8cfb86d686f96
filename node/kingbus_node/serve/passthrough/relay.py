"""Handles the commands of one pass-through session, by relaying each to the source or leaving it to the node.

The session connects to the source at login. If that fails, it is offline: it can still prepare and start a dump, and
any other query gets an error and ends the connection. It never connects later, because the source would lack the
settings that the client has made since.

A filtered user's session is offline too if its account can read the binlog at the source. Its queries are denied.
"""

from __future__ import annotations

import contextlib
import logging
import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from kingbus_node.dbserver.client.connection import ClientLogin
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.serve.channel import ClientChannel
from kingbus_node.serve.charsets import UTF8MB4_GENERAL_CI
from kingbus_node.serve.connection_info import SourceSession
from kingbus_node.serve.passthrough.binlog_access import ReadsBinlogError, check_account
from kingbus_node.serve.passthrough.connection_ids import kill_target
from kingbus_node.serve.passthrough.node_values import NodeValues
from kingbus_node.serve.passthrough.relay_connection import RelayConnection
from kingbus_node.serve.passthrough.route import Route, UnavailableError
from kingbus_node.serve.passthrough.scan import Syntax
from kingbus_node.serve.passthrough.settings import SessionSettings
from kingbus_node.serve.passthrough.statements import Evaluate, Kind, StatementPlan, plan
from kingbus_node.serve.sql.executor import SqlSession
from kingbus_node.serve.sql.lexer import Grammar
from kingbus_node.serve.sql.view import LogFile
from kingbus_node.serve.users import QueryAccount
from kingbus_node.store.reader import LogReader
from kingbus_node.util.control import CallError
from kingbus_node.util.sql_syntax import FLAGS, NOT_CODE
from kingbus_node.wire.capabilities import Capability, ServerStatus
from kingbus_node.wire.commands import Command, parse_query
from kingbus_node.wire.errors import ErrorCode, MalformedError, MySQLError, error, fatal_error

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


class PassThrough:
    """Relays one client session's commands to the source. Other threads may call only `release_if_closed`."""

    def __init__(
        self,
        sql: SqlSession,
        channel: ClientChannel,
        reader: LogReader,
        *,
        admit: Callable[[], Route],
        release: Callable[[], None],
    ) -> None:
        """`sql` answers the statements that stay on the node. `admit` takes a slot among the node's connections to the
        source and returns the route, or raises `CallError`. `release` frees the slot.
        """
        self._sql = sql
        self._channel = channel
        self._reader = reader
        self._admit = admit
        self._release_slot = release
        self._grammar = Grammar.of(sql.view.version, mariadb=sql.view.mariadb)
        self._attributes = False
        self._upstream: RelayConnection | None = None
        self._node_values: NodeValues
        self._settings: SessionSettings
        self._prepared: dict[bytes, StatementPlan] = {}  # by statement id: those that need more than relaying
        self._has_slot = False
        self._offline_reason = ""
        self._checked_patterns: tuple[tuple[str, ...], ...] = ()  # the filter's include and exclude at the login
        self._denied = False  # it is offline because the account failed that check
        self._node_answered_last = False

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
        login = ClientLogin(account.user, account.password, flags, at_login)
        try:
            self._upstream = upstream = self._log_in(self._admit(), login)
        except (CallError, UnavailableError, MySQLError, ServerError, ReadsBinlogError) as problem:
            self._offline_reason, self._denied = str(problem), isinstance(problem, ReadsBinlogError)
            self._release()
            info = self._sql.info
            logger.warning("connection %d of %s cannot query the source: %s", info.connection_id, info.user, problem)
            return
        self._has_slot = True
        self._node_values = NodeValues(self._sql, upstream, self._reader, self._grammar)
        self._settings = SessionSettings(self._sql, upstream)
        self._sql.source = self
        self._sql.info.source_session = upstream.session
        with self._fatal_on_source_error():
            self._settings.start(None if at_login == collation else collation)
            if greeted is not None:
                self._settings.keep_greeted_modes(greeted)
            if database is not None:
                upstream.collect(bytes((Command.INIT_DB,)) + database, self._check_client)

    def _log_in(self, route: Route, login: ClientLogin) -> RelayConnection:
        if (tables := self._sql.info.tables) is None:
            return RelayConnection.connect(route, login)
        # The check needs a session of its own, and must come first: a session keeps the global privileges of its login.
        plain = ClientLogin(login.user, login.password, 0, UTF8MB4_GENERAL_CI)
        with contextlib.closing(RelayConnection.connect(route, plain)) as first:
            check_account(first)
        self._checked_patterns = tables.include, tables.exclude
        return RelayConnection(route, first.endpoint, login)

    def reset(self) -> None:
        """Finish COM_RESET_CONNECTION, after the source and the node have executed it."""
        self._prepared.clear()
        self._node_answered_last = False
        if self._upstream is not None:
            with self._fatal_on_source_error():
                self._settings.reset()

    def copy_dump_variables(self) -> None:
        """Give the node the user variables with which the client has configured its dump. Raises `MySQLError`."""
        if self._upstream is not None:
            with self._fatal_on_source_error():
                self._settings.copy_dump_variables()

    def kill_target(self, named_id: int) -> int:
        """Implement `SourceServices.kill_target`."""
        assert self._upstream is not None
        with self._fatal_on_source_error():
            return kill_target(named_id, self._sql.node.processes(), self._upstream.is_current)

    def current_session(self, connection_id: int) -> SourceSession | None:
        """Implement `SourceServices.current_session`."""
        assert self._upstream is not None
        sessions = {process.connection_id: process.source_session for process in self._sql.node.processes()}
        session = sessions.get(connection_id)
        with self._fatal_on_source_error():
            return session if session is not None and self._upstream.is_current(session) else None

    def interrupt(self, session: SourceSession) -> None:
        """Implement `SourceServices.interrupt`. The source refuses if the session has ended or has another account."""
        assert self._upstream is not None
        with self._fatal_on_source_error(), contextlib.suppress(MySQLError):
            self._upstream.fetch(f"KILL QUERY {session.connection_id}")

    def files_ahead(self) -> list[LogFile]:
        """Implement `SourceServices.files_ahead`."""
        return self._node_values.positions.files_ahead()

    def close(self) -> None:
        """Disconnect from the source, and interrupt a statement that still runs there."""
        upstream, self._upstream = self._upstream, None
        self._sql.source = None
        if upstream is not None:
            upstream.close()
            if upstream.busy:
                upstream.cancel()
            self._release()

    @property
    def status(self) -> int | None:
        """The status flags of the session at the source; None when offline."""
        return None if self._upstream is None else self._upstream.status

    def release_if_closed(self) -> None:
        """Free this session's connection slot if the source has closed the idle connection. Any thread may call it."""
        upstream = self._upstream
        if upstream is not None and self._has_slot and upstream.was_closed_by_source():
            self._release()

    def _release(self) -> None:
        self._has_slot = False
        self._release_slot()

    def handle(self, payload: bytes) -> bool:
        """Answer a command and return True, or return False if the caller must execute it on the node."""
        command = payload[0]
        upstream = self._upstream
        if upstream is None:
            if command in _SOURCE_COMMANDS or (command == Command.PING and not self._denied):
                raise self._offline_error()
            if command == Command.QUERY:
                self._check_offline(parse_query(payload[1:], attributes=self._attributes))
            return False
        # A session at the source keeps its global privileges, and those on its default database, after a REVOKE.
        if (tables := self._sql.info.tables) is not None and (tables.include, tables.exclude) != self._checked_patterns:
            raise _fatal_error("This user has been given a new table filter since it logged in; reconnect")
        if command == Command.REFRESH and int.from_bytes(payload[1:2], "little") & _REFRESH_MASTER:
            return False
        with self._fatal_on_source_error():
            if command == Command.QUERY:
                return self._query(upstream, payload)
            if command == Command.STMT_PREPARE:
                self._prepare(upstream, payload)
            elif command == Command.STMT_EXECUTE and payload[1:5] in self._prepared:
                self._run(upstream, payload, self._prepared[payload[1:5]])
            elif command in _SOURCE_COMMANDS:
                self._relay(upstream, payload)
            elif command in (Command.PING, Command.INIT_DB, Command.SET_OPTION, Command.RESET_CONNECTION):
                upstream.collect(payload, self._check_client)  # both sides execute these
        if command == Command.STMT_CLOSE:
            self._prepared.pop(payload[1:5], None)
        return command in _SOURCE_COMMANDS

    def explain(self, exc: MySQLError) -> MySQLError:
        """Return the error to send after the node refused a statement: `exc`, or that the source is unavailable."""
        is_final = self._node_answered_last or exc.code == ErrorCode.UNKNOWN_SYSTEM_VARIABLE  # replicas probe
        return exc if is_final else self._offline_error()

    def _check_offline(self, statement: bytes) -> None:
        escapes = ServerStatus.NO_BACKSLASH_ESCAPES not in self._sql.status
        planned = plan(statement, self._grammar, lambda _: None, backslash_escapes=escapes)
        self._node_answered_last = planned.kind in (Kind.NODE, Kind.PROCESSES)
        if not self._node_answered_last and (
            not _OFFLINE_ALLOWED.match(statement) or _OFFLINE_REFUSED.search(statement)
        ):
            raise self._offline_error()

    def _offline_error(self) -> MySQLError:
        if self._denied:
            text = f"Query denied to user '{self._sql.info.user}', which has a table filter: {self._offline_reason}"
            return error(ErrorCode.TABLEACCESS_DENIED, text)
        return _fatal_error(f"Kingbus could not connect this session to the source at login: {self._offline_reason}")

    @contextlib.contextmanager
    def _fatal_on_source_error(self) -> Iterator[None]:
        try:
            yield
        except ServerError as exc:
            if self._upstream is not None:
                self._upstream.busy = False  # there is nothing left to interrupt
            raise _fatal_error(f"Kingbus lost its query connection: {exc}. Reconnect to try again") from exc

    def _plan(self, upstream: RelayConnection, statement: bytes, evaluate: Evaluate) -> StatementPlan:
        def ask_syntax() -> Syntax:
            values = upstream.values("@@SESSION.character_set_client", "@@SESSION.sql_mode")
            return Syntax.of(*((value or b"").decode() for value in values))

        self._node_values.positions.check_statement(statement)
        self._settings.notice(statement)
        escapes = not upstream.status & ServerStatus.NO_BACKSLASH_ESCAPES
        return plan(statement, self._grammar, evaluate, backslash_escapes=escapes, ask_syntax=ask_syntax)

    def _query(self, upstream: RelayConnection, payload: bytes) -> bool:
        statement = parse_query(payload[1:], attributes=self._attributes)
        planned = self._plan(upstream, statement, self._node_values.evaluate)
        if planned.kind is Kind.NODE or (planned.kind is Kind.WARNINGS and self._node_answered_last):
            self._node_answered_last = True
            if _NEEDS_TIME_ZONE.search(statement):
                self._settings.copy_time_zone()
            return False
        if planned.kind is Kind.POSITION:
            planned = replace(planned, statement=self._node_values.position_query(planned.statement))
        self._run(upstream, payload[: len(payload) - len(statement)] + planned.statement, planned)
        return True

    def _run(self, upstream: RelayConnection, command: bytes, planned: StatementPlan) -> None:
        """Run COM_QUERY or COM_STMT_EXECUTE at the source."""
        self._node_answered_last = False
        if planned.kind in (Kind.SOURCE, Kind.WARNINGS):
            self._relay(upstream, command)
            if not upstream.failed:
                self._settings.apply_timeouts(dict(planned.timeouts))
            elif planned.several:
                self._settings.apply_timeouts({name: None for name, _ in planned.timeouts})
            return
        binary = command[0] == Command.STMT_EXECUTE
        if binary:  # without a cursor, so that the rows come at once, as for any statement that cannot have one
            command = command[:5] + bytes((int.from_bytes(command[5:6], "little") & ~1,)) + command[6:]
        result = upstream.result(upstream.collect(command, self._check_client), binary=binary)
        self._node_values.edit(planned.kind, result, None if binary else planned.statement)
        self._channel.send_packets(result.packets())

    def _prepare(self, upstream: RelayConnection, payload: bytes) -> None:
        def evaluate(expression: str) -> str | None:
            if "gtid" in expression.lower():  # the value would be frozen at the time of PREPARE
                raise _not_preparable_error()
            return self._node_values.evaluate(expression)

        planned = self._plan(upstream, payload[1:], evaluate)
        if planned.kind in (Kind.NODE, Kind.POSITION, Kind.PROCESSES):
            raise _not_preparable_error()
        if planned.kind is Kind.SOURCE and not planned.timeouts:
            self._relay(upstream, payload[:1] + planned.statement)
            return
        packets = upstream.collect(payload[:1] + planned.statement, self._check_client)
        self._prepared[packets[0][1:5]] = replace(planned, statement=b"")
        self._channel.send_packets(packets)

    def _relay(self, upstream: RelayConnection, command: bytes) -> None:
        self._node_answered_last = False
        started = False
        try:
            for chunk in upstream.stream(command, self._check_client):
                started = True
                self._channel.send((chunk,))
        except ServerError:
            if started:  # an error packet could land in the middle of a row
                self._channel.abort()
            raise

    def _check_client(self) -> None:
        """Raise if the client has disconnected or was killed. Forward a pending KILL QUERY to the source."""
        self._channel.pause(0)
        if self._sql.info.interrupted and self._upstream is not None:
            self._sql.info.interrupted = False
            self._upstream.cancel()


def _fatal_error(text: str) -> MalformedError:
    """Return an error that ends the connection. Its SQLSTATE makes pools discard it, and tools reconnect."""
    return fatal_error(ErrorCode.SERVER_SHUTDOWN, text)


def _not_preparable_error() -> MySQLError:
    """Return the error for a statement that cannot be prepared. It makes JDBC drivers fall back to COM_QUERY."""
    return error(ErrorCode.UNSUPPORTED_PS, "Kingbus answers this statement itself. Send it as text, without preparing")
