"""Connects a pass-through session to the source, and again after a restart or a change of the source.

A new connection continues the session only if all of this holds. Otherwise the client's connection is closed.

1. The session has no state that would be lost (`session_state`).
2. The source did not end the session on purpose, by KILL or a timeout. It did if it still runs, and is not fenced.
3. The new connection starts with the same settings as the old one did.
4. The source has the whole log, and every position that the session was told. Nobody has accepted a loss since.
"""

import contextlib
import logging
import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NoReturn

from kingbus_node.dbserver.client.connection import ClientLogin
from kingbus_node.dbserver.errors import Disconnected, ServerError
from kingbus_node.serve.channel import DisconnectedError
from kingbus_node.serve.charsets import UTF8MB4_GENERAL_CI
from kingbus_node.serve.passthrough.binlog_access import ReadsBinlogError, check_account
from kingbus_node.serve.passthrough.effects import Effect
from kingbus_node.serve.passthrough.node_values import NodeValues
from kingbus_node.serve.passthrough.outage import Outage
from kingbus_node.serve.passthrough.positions import SourceAwayError
from kingbus_node.serve.passthrough.relay_connection import RelayConnection
from kingbus_node.serve.passthrough.route import Route, UnavailableError, UnusableAccountError
from kingbus_node.serve.passthrough.scan import TIMEOUTS
from kingbus_node.serve.passthrough.session_state import SessionState
from kingbus_node.serve.passthrough.settings import SessionSettings
from kingbus_node.serve.sql.executor import SqlSession
from kingbus_node.serve.sql.lexer import Grammar
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.reader import LogReader
from kingbus_node.util.control import CallError
from kingbus_node.wire.commands import Command
from kingbus_node.wire.errors import ErrorCode, MySQLError
from kingbus_node.wire.resultset import Value

logger = logging.getLogger(__name__)

_RETRY_SECONDS: Final = 2.0
"""The pause between attempts while the node can answer. An attempt may take seconds, and a dump must not wait."""


class SessionLostError(DisconnectedError):
    """The session at the source has ended, and cannot be continued. `closing_packet` is the source's last word."""

    def __init__(self, reason: str, closing_packet: bytes = b"") -> None:
        super().__init__(reason)
        self.closing_packet = closing_packet


@dataclass(frozen=True, slots=True)
class SourceAccess:
    """The parts of a serve process that a session needs in order to reach the source."""

    reader: LogReader
    outage: Outage
    admit: Callable[[], Route]  # takes a slot among the node's connections to the source, or raises `CallError`
    release: Callable[[], None]  # frees the slot
    on_connect: Callable[[], None]  # publishes `ConnectionInfo.source_session`


@dataclass(frozen=True, slots=True)
class SessionLogin:
    """How a client's session logs in to the source."""

    login: ClientLogin
    collation: int | None  # the client's, if the login cannot carry it
    greeted: int | None  # the greeting's status flags, at the client's first login


@dataclass(frozen=True, slots=True)
class Attachment:
    """One connection to the source, and the objects that use it."""

    upstream: RelayConnection
    node_values: NodeValues
    settings: SessionSettings
    accepted_losses: object  # before it was made


class SourceLink:
    """A session's successive connections to the source. Methods may raise `SessionLostError`."""

    def __init__(self, sql: SqlSession, grammar: Grammar, access: SourceAccess) -> None:
        self.login: SessionLogin  # to be set before `connect`
        self.state = SessionState()
        self.current: Attachment | None = None
        self.previous: Attachment | None = None  # the last one that was lost
        self.problem: Exception | None = None  # why the last attempt to connect failed
        self.checked_patterns: tuple[tuple[str, ...], ...] = ()  # the filter's include and exclude at the login
        self.node_has_settings = True  # while there is no connection
        self.misrouted = threading.Event()  # the core process has found that the server is no longer the source
        self._sql = sql
        self._grammar = grammar
        self._access = access
        self._defaults: list[Value] | None = None  # as `SessionSettings.read_defaults` gave them to the client
        self._may_be_killed = False  # the source has closed `previous`, and was not found to be away since
        self._failed_at = -math.inf

    def connect(self) -> bool:
        """Try once to connect, and return whether that worked. Raises `MySQLError` if the source refuses a setting."""
        self.misrouted.clear()
        try:
            with contextlib.ExitStack() as undo:
                undo.callback(self._access.release)
                upstream = undo.enter_context(contextlib.closing(self._log_in(self._access.admit())))
                self.current = self._set_up(upstream)
                undo.pop_all()
        except (CallError, UnavailableError, ServerError, SourceAwayError, ReadsBinlogError) as problem:
            self.problem, self._failed_at, self._may_be_killed = problem, time.monotonic(), False
            if self.may_recover:
                self._access.outage.record_failure()
            return False
        self._access.outage.record_success()
        self._sql.info.source_session = upstream.session
        self._access.on_connect()
        return True

    @property
    def may_recover(self) -> bool:
        """Whether the last attempt failed only because the source is away."""
        is_full = isinstance(self.problem, CallError) and self.problem.code == ErrorCode.CON_COUNT
        return not is_full and not isinstance(self.problem, UnusableAccountError | ReadsBinlogError)

    @property
    def is_worth_waiting(self) -> bool:
        return self.may_recover and not self._access.outage.is_long

    @property
    def is_retry_due(self) -> bool:
        return time.monotonic() >= self._failed_at + _RETRY_SECONDS

    def _log_in(self, route: Route) -> RelayConnection:
        login = self.login.login
        if (tables := self._sql.info.tables) is None:
            return RelayConnection.connect(route, login)
        # The check needs a session of its own, and must come first: a session keeps the global privileges of its login.
        plain = ClientLogin(login.user, login.password, 0, UTF8MB4_GENERAL_CI)
        with contextlib.closing(RelayConnection.connect(route, plain)) as first:
            check_account(first)
        self.checked_patterns = tables.include, tables.exclude
        try:
            return RelayConnection(route, first.endpoint, login)
        except MySQLError as exc:
            raise UnavailableError(str(exc)) from exc

    def _set_up(self, upstream: RelayConnection) -> Attachment:
        reader = self._access.reader
        settings = SessionSettings(self._sql, upstream)
        node_values = NodeValues(self._sql, upstream, reader, self._grammar)
        new = Attachment(upstream, node_values, settings, _accepted_losses(reader.metadata()))
        if self.previous is not None:
            self._check_continues(self.previous, new)
        settings.start(self.login.collation)
        if self.login.greeted is not None:
            settings.keep_greeted_modes(self.login.greeted)
        if self.state.was_reset:
            upstream.run(bytes((Command.RESET_CONNECTION,)))
            settings.reset()
        defaults = settings.read_defaults(self._grammar)
        if self._defaults not in (None, defaults):
            raise SessionLostError("the source now has another release or other default settings")
        for setting in self.state.settings:
            settings.notice(setting.statement)
            upstream.run(setting.command)
        if self.state.has_lost_snapshot:
            upstream.fetch("START TRANSACTION")  # so that the status flags show when the client ends it
        if self.previous is not None or self.problem is not None:
            self._take_settings_from_node(settings)
        self._defaults = defaults
        return new

    def _check_continues(self, old: Attachment, new: Attachment) -> None:
        writable = self._access.reader.metadata().writable
        is_fenced = writable is False or (writable is not None and writable.closing)
        session = old.upstream.session
        has_later_id = new.upstream.session.connection_id > session.connection_id  # Uptime misses a quick restart
        if self._may_be_killed and not is_fenced and has_later_id and new.upstream.is_current(session):
            raise SessionLostError("the source has closed its session", old.upstream.closing_packet)
        if old.accepted_losses != new.accepted_losses:
            raise SessionLostError("transactions may have been given up")
        new.node_values.positions.continue_from(old.node_values.positions)

    def _take_settings_from_node(self, settings: SessionSettings) -> None:
        """Leave the node only the timeouts. It will not see later changes of the other settings."""
        self._sql.reset()
        try:
            settings.apply_timeouts(dict.fromkeys(TIMEOUTS))
        except ServerError:
            self._give_settings_to_node()
            raise

    def _give_settings_to_node(self) -> None:
        """Let the node answer the statements that precede a dump, and serve that dump."""
        self._sql.reset()
        self.node_has_settings = True
        for setting in self.state.settings:
            try:
                if setting.statement:
                    self._sql.execute(setting.statement)
            except MySQLError as exc:
                if setting.effect is Effect.DERIVED_SETTING:
                    raise SessionLostError(f"the node cannot keep its variables: {exc}") from exc
                self.node_has_settings = False

    def reset(self) -> None:
        """Follow COM_RESET_CONNECTION. Raises `ServerError`."""
        self.state.reset()
        self._defaults, self.node_has_settings = None, True
        if self.current is not None:
            self.current.settings.reset()
            self._defaults = self.current.settings.read_defaults(self._grammar)

    def check_route(self) -> None:
        """Raise `Disconnected` if the core process has withdrawn the route."""
        if self.misrouted.is_set():
            raise Disconnected("its server is fenced, or no longer known to be the source")

    def drop_if_stale(self) -> bool:
        """Drop the idle connection if it is closed, or no longer leads to the source. Return whether it did."""
        if self.current is None:
            return False
        upstream = self.current.upstream
        if self._access.reader.metadata().source.since_file > upstream.route.since_file:  # a dump may be there already
            self.misrouted.set()
        try:
            self.check_route()
            upstream.check_idle()
        except Disconnected as exc:
            self.drop(exc)
            return True
        return False

    def drop(self, cause: ServerError) -> None:
        """Give up the connection. Returns only if another one may continue the session."""
        assert self.current is not None
        upstream = self.current.upstream
        self._may_be_killed = not self.misrouted.is_set()
        if self._may_be_killed:
            upstream.busy = False  # there is nothing left to interrupt
        is_locking = upstream.may_be_in_transaction and b"SERIALIZABLE" in (self._defaults or ())
        if obstacle := self.state.obstacle or ("row locks" if is_locking else ""):
            raise SessionLostError(f"{cause}, and the session had {obstacle}", upstream.closing_packet) from cause
        logger.info("connection %d has lost its session at the source: %s", self._sql.info.connection_id, cause)
        self.previous, self._failed_at = self.current, -math.inf
        self.close()
        self.state.lose_connection(in_transaction=upstream.may_be_in_transaction)
        self._give_settings_to_node()

    def give_up(self, reason: object) -> NoReturn:
        """End a session that has had a connection, as its source has."""
        assert self.previous is not None
        raise SessionLostError(str(reason), self.previous.upstream.closing_packet)

    def close(self) -> None:
        """Disconnect from the source, and interrupt a statement that still runs there."""
        attachment, self.current = self.current, None
        if attachment is None:
            return
        upstream = attachment.upstream
        upstream.close()
        if upstream.busy and self.misrouted.is_set():  # a former source may hang, and the session must not wait for it
            threading.Thread(target=upstream.cancel, name="cancel", daemon=True).start()
        elif upstream.busy:
            upstream.cancel()
        self._access.release()


def _accepted_losses(metadata: Metadata) -> object:
    """Return a value that changes when a switch or promotion gives up transactions, or may do so."""
    return (
        metadata.settings.forced,
        metadata.settings.accept_missing,
        metadata.reset_file,
        metadata.last_lossy_promotion,
    )
