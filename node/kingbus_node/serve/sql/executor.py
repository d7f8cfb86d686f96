"""Executes SQL statements.

`SqlSession` holds a connection's state (user variables, session variables, the default database). For each statement it
returns OK or a result set, or raises the error that a real server would send. Column names and types match MySQL 9.7.4
and MariaDB 10.11.19, because clients convert values by type and look them up by name.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from decimal import Decimal
from typing import Final

from kingbus_node.serve.connection_info import UserValue
from kingbus_node.serve.memory import parse_lock
from kingbus_node.serve.sql.datetimes import to_unix_seconds
from kingbus_node.serve.sql.expressions import evaluate, select
from kingbus_node.serve.sql.lexer import Grammar
from kingbus_node.serve.sql.privileges import Privilege
from kingbus_node.serve.sql.session_state import (
    COUNT_VARIABLES,
    INTERRUPTED,
    Diagnostic,
    SessionState,
    interrupted_error,
    printable,
    size_of,
)
from kingbus_node.serve.sql.show import show_events, show_grants, show_other, show_variables, show_warnings
from kingbus_node.serve.sql.statements import (
    Assignment,
    Default,
    Item,
    Kill,
    NoOp,
    PurgeLogs,
    Select,
    SetNames,
    SetStatement,
    SetVariables,
    Show,
    ShowBinlogEvents,
    ShowGrants,
    ShowVariables,
    ShowWarnings,
    SystemVariable,
    Use,
    UserVariable,
    parse,
)
from kingbus_node.serve.sql.variables import Changes
from kingbus_node.serve.sql.view import KillOutcome
from kingbus_node.store.source_variables import VariableValue
from kingbus_node.util.audit import AuditEntry, Result, audited
from kingbus_node.wire import limits
from kingbus_node.wire.capabilities import ServerStatus
from kingbus_node.wire.errors import ErrorCode, MySQLError, error, fatal_error
from kingbus_node.wire.resultset import Ok, ResultSet

SqlResult = Ok | ResultSet
_TRUNCATED_WRONG_VALUE: Final = 1292
_AUDIT_RESULTS: Final[dict[int, Result]] = {
    ErrorCode.SPECIFIC_ACCESS_DENIED: Result.DENIED,
    ErrorCode.KILL_DENIED: Result.DENIED,
    ErrorCode.UNKNOWN_ERROR: Result.UNKNOWN,  # also sent after a timeout, or the loss of the leader
}


class SqlSession(SessionState):
    """The SQL layer of one connection. Used only by the connection's thread."""

    def execute(self, statement: bytes) -> SqlResult:
        """Execute one statement. Raises `MySQLError`, after which the connection is still usable."""
        view = self.view
        self.begin_statement()
        escapes = ServerStatus.NO_BACKSLASH_ESCAPES not in self.status
        try:
            with parse_lock(len(statement)):
                parsed = parse(statement, Grammar.of(view.version, mariadb=view.mariadb, backslash_escapes=escapes))
            if isinstance(parsed, ShowWarnings):
                return show_warnings(self, parsed)
            if not (isinstance(parsed, Select) and (view.mariadb or all(map(_is_diagnostic_count, parsed.items)))):
                self.diagnostic = None  # MariaDB keeps it while no table is read
            return self._dispatch(parsed)
        except MySQLError as exc:
            self.diagnostic = Diagnostic("Error", exc.code, exc.message)
            raise

    def _dispatch(self, parsed: object) -> SqlResult:
        match parsed:
            case Select():
                return select(self, parsed)
            case SetVariables():
                return self._set(parsed)
            case SetStatement():
                with self.variables.temporarily(self._prepare(parsed.variables)[0]):
                    return self._dispatch(parsed.statement)
            case ShowWarnings():
                return show_warnings(self, parsed)
            case ShowVariables():
                return show_variables(self, parsed)
            case Show():
                return show_other(self, parsed)
            case ShowBinlogEvents():
                with self._audited("SHOW BINLOG EVENTS", name=parsed.file, position=parsed.position):
                    return show_events(self, parsed)
            case ShowGrants():
                return show_grants(self, parsed)
            case Kill():
                self.kill(parsed.connection_id, query_only=parsed.query_only)
                return Ok()
            case Use():
                self.use(parsed.database)
                return Ok()
            case PurgeLogs():
                with self._audited("PURGE BINARY LOGS", to=parsed.to_file) as entry:
                    return self._purge(parsed, entry)
            case NoOp():
                return Ok()
            case _:
                raise AssertionError(f"a statement without an answer: {parsed!r}")

    @contextmanager
    def _audited(self, action: str, **arguments: object) -> Iterator[AuditEntry]:
        entry = AuditEntry(action, self.info.host, self.info.user)
        entry.add_arguments(arguments)
        with audited(entry):
            try:
                yield entry
            except MySQLError as exc:
                entry.result = _AUDIT_RESULTS.get(exc.code, Result.FAILED)
                entry.code = exc.code
                raise
            entry.result = Result.OK

    def kill(self, connection_id: int, *, query_only: bool = False) -> None:
        """Execute KILL or COM_PROCESS_KILL. Killing another user's connection needs CONNECTION ADMIN."""
        target = connection_id if self.source is None else self.source.kill_target(connection_id)
        if target == self.info.connection_id:
            if query_only:
                raise interrupted_error()
            code = ErrorCode.CONNECTION_KILLED if self.view.mariadb else ErrorCode.QUERY_INTERRUPTED
            text = "Connection was killed" if self.view.mariadb else INTERRUPTED
            raise fatal_error(code, text)
        with self._audited("KILL QUERY" if query_only else "KILL", id=connection_id):
            self._kill_other(connection_id, target, query_only=query_only)

    def _kill_other(self, connection_id: int, target: int, *, query_only: bool) -> None:
        """End this node's connection `target`, which the client has named `connection_id`."""
        owner = None if Privilege.CONNECTION_ADMIN in self.info.privileges else self.info.user
        at_source = None if self.source is None else self.source.current_session(target)
        match self.node.kill(target, owner, query_only=query_only):
            case KillOutcome.DENIED:
                raise error(ErrorCode.KILL_DENIED, f"You are not owner of thread {connection_id}")
            case KillOutcome.UNKNOWN:
                raise error(ErrorCode.NO_SUCH_THREAD, f"Unknown thread id: {connection_id}")
            case KillOutcome.ENDED:
                # The killed session does this too, but later. By then the client may have released a lock for which
                # the statement was waiting, and the statement would commit.
                if self.source is not None and at_source is not None:
                    self.source.interrupt(at_source)

    def _purge(self, statement: PurgeLogs, entry: AuditEntry) -> Ok:
        self.check_privilege("PURGE")
        before: float | None = None
        if statement.before is not None:
            before = to_unix_seconds(evaluate(self, statement.before), statement.interval, self.time_zone())
            if before is None:
                raise error(ErrorCode.WRONG_ARGUMENTS, "Incorrect arguments to PURGE LOGS BEFORE")
            entry.add_arguments({"before": before})
        outcome = self.node.purge(statement.to_file, before)
        if outcome is None or not outcome.held or self.view.mariadb:  # MariaDB keeps files in use without a warning
            return Ok()
        message = (
            f"file ./{outcome.oldest} was not purged because it was being read by {max(1, outcome.readers)} thread(s), "
            f"purged only {outcome.purged} out of {outcome.purged + outcome.held} files."
        )
        self.diagnostic = Diagnostic("Warning", ErrorCode.WARN_PURGE_LOG_IN_USE, message)
        return Ok(warnings=1)

    def _set(self, statement: SetVariables) -> Ok:
        """Execute SET atomically: compute and check all values before storing any."""
        changes, users = self._prepare(statement)
        self._check_user_variables(users)
        self.variables.apply(changes)
        self.info.user_variables.update(users)
        if changes.warning is None:
            return Ok()
        self.diagnostic = Diagnostic("Warning", _TRUNCATED_WRONG_VALUE, changes.warning)
        return Ok(warnings=1)

    def _prepare(self, statement: SetVariables) -> tuple[Changes, dict[str, UserValue]]:
        """Return the checked new values of system variables and of user variables."""
        changes = Changes()
        users: dict[str, UserValue] = {}
        for assignment in statement.assignments:
            match assignment:
                case SetNames(charset, collation):
                    self.variables.prepare_names(changes, charset, collation and printable(collation))
                case Assignment(SystemVariable(scope, name), Default()):
                    self.variables.prepare_default(changes, self.variables.check_settable(name, scope))
                case Assignment(SystemVariable(scope, name), value):
                    variable = self.variables.check_settable(name, scope)
                    self.variables.prepare(changes, variable, _to_variable_value(evaluate(self, value)))
                case Assignment(UserVariable(name), value):
                    if isinstance(value, Default):
                        raise error(ErrorCode.WRONG_VALUE_FOR_VAR, f"User variable '@{name}' has no DEFAULT")
                    if len(name) > limits.USER_VARIABLE_NAME and not self.view.mariadb:
                        raise error(ErrorCode.ILLEGAL_USER_VAR, f"User variable name '{name}' is illegal")
                    users[name] = evaluate(self, value)
        return changes, users

    def _check_user_variables(self, new: dict[str, UserValue]) -> None:
        merged = self.info.user_variables | new
        if len(merged) > limits.USER_VARIABLES or size_of(merged) > limits.USER_VARIABLE_BYTES:
            raise error(
                ErrorCode.OUT_OF_RESOURCES,
                f"Out of memory: a session may hold {limits.USER_VARIABLES} user variables "
                f"of {limits.USER_VARIABLE_BYTES} bytes together",
            )


def _is_diagnostic_count(item: Item) -> bool:
    """Return whether the item is ``@@error_count`` or ``@@warning_count``, which do not clear the diagnostics."""
    return isinstance(item.expression, SystemVariable) and item.expression.name.lower() in COUNT_VARIABLES


def _to_variable_value(value: UserValue) -> VariableValue:
    if isinstance(value, bytes):
        return value.decode("utf-8", "replace")
    if isinstance(value, Decimal):
        return int(value) if value == int(value) else float(value)
    return value
