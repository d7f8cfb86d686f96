"""Evaluates expressions, and answers SELECT with the column types of the real servers."""

import uuid
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, tzinfo
from decimal import Decimal
from typing import Final

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.serve.connection_info import UserValue
from kingbus_node.serve.memory import parse_lock
from kingbus_node.serve.sql.datetimes import to_unix_seconds
from kingbus_node.serve.sql.session_state import COUNT_VARIABLES, SessionState
from kingbus_node.serve.sql.statements import Call, Default, Expression, Literal, Select, SystemVariable, UserVariable
from kingbus_node.serve.sql.variables import format_value
from kingbus_node.store.source_variables import VariableValue
from kingbus_node.wire import limits
from kingbus_node.wire.errors import ErrorCode, MySQLError, error
from kingbus_node.wire.resultset import BINARY_CHARSET, Column, ColumnFlag, ColumnType, ResultSet, Value, integer_column


def select(session: SessionState, statement: Select) -> ResultSet:
    """Answer a SELECT without tables."""
    columns: list[Column] = []
    row: list[Value] = []
    for item in statement.items:
        column, value = _column(session, item.expression, item.name.encode("utf-8", "surrogateescape"))
        columns.append(column)
        row.append(value)
    return ResultSet(columns, session.apply_limit([row]) if statement.limit is None else [row][: statement.limit])


def evaluate(session: SessionState, expression: Expression) -> UserValue:
    return session.count_read(_value(session, expression))


def _column(session: SessionState, expression: Expression, label: bytes) -> tuple[Column, Value]:
    match expression:
        case UserVariable():
            known = session.info.user_variables
            null_type = ColumnType.VAR_STRING if expression.name not in known else ColumnType.MEDIUM_BLOB
            if session.view.mariadb:
                null_type = ColumnType.LONG_BLOB
            return _user_column(label, session.count_read(known.get(expression.name)), null_type)
        case SystemVariable() if expression.name.lower() in COUNT_VARIABLES:
            count = b"%d" % session.count_diagnostics(errors_only=expression.name.lower() == "error_count")
            return replace(integer_column("", nullable=True), name=label), count
        case SystemVariable():
            return _variable_column(
                label, session.count_read(session.variables.read(expression.name, expression.scope))
            )
        case Call() if expression.name.upper() == "BINLOG_GTID_POS":
            value = evaluate(session, expression)
            kind = ColumnType.LONG_BLOB
            return Column(label, kind, 67108864, 0, 39), value if isinstance(value, bytes) else None
        case Call():
            value = evaluate(session, expression)
            name = expression.name.upper()
            if name in _DATETIME_FUNCTIONS and isinstance(value, bytes):
                flags = ColumnFlag.BINARY | ColumnFlag.NOT_NULL
                return Column(label, ColumnType.DATETIME, 19, flags, 0, BINARY_CHARSET), value
            if name == "TIMEDIFF":
                return Column(label, ColumnType.TIME, 10, ColumnFlag.BINARY, 0, BINARY_CHARSET), _text_of(value)
            narrow = session.view.mariadb and name == "CONNECTION_ID"
            column, text = _literal(label, value, nullable=name != "VERSION", narrow=narrow)
            if name == "UNIX_TIMESTAMP" and session.view.mariadb:
                column = replace(column, flags=column.flags & ~ColumnFlag.NOT_NULL)
            return column, text
        case _:
            value = evaluate(session, expression)
            return _literal(label, value, narrow=session.view.mariadb and isinstance(value, int) and abs(value) < 10**9)


def _value(session: SessionState, expression: Expression) -> UserValue:
    match expression:
        case Literal():
            return expression.value
        case UserVariable():
            return session.info.user_variables.get(expression.name)
        case SystemVariable():
            value = session.variables.read(expression.name, expression.scope)
            if isinstance(value, float):
                return Decimal(format_value(value))
            if isinstance(value, bool):
                return int(value)
            return value.encode() if isinstance(value, str) else value
        case Call():
            return _call(session, expression)
        case Default():
            raise AssertionError("DEFAULT outside of SET")


def _call(session: SessionState, call: Call) -> UserValue:
    name = call.name.upper()
    if name == "BINLOG_GTID_POS" and session.view.mariadb:
        return _binlog_gtid_pos(session, call)
    if name in ("GTID_SUBSET", "GTID_SUBTRACT") and not session.view.mariadb:
        return _gtid_set_function(session, call, name)
    if name in _FUNCTIONS_WITH_ARGS:
        minimum, maximum, apply = _FUNCTIONS_WITH_ARGS[name]
        if not minimum <= len(call.arguments) <= maximum:
            raise _param_count_error(call.name)
        value_of = _string_argument if apply in (_concat, _concat_ws, _replace) else evaluate
        return apply(session, [value_of(session, argument) for argument in call.arguments])
    function = _FUNCTIONS.get(name)
    if function is None:
        if session.view.mariadb:
            raise error(ErrorCode.SP_DOES_NOT_EXIST, f"FUNCTION {call.name} does not exist")
        if session.database is None:
            raise error(ErrorCode.NO_DB, "No database selected")
        raise error(ErrorCode.SP_DOES_NOT_EXIST, f"FUNCTION {session.database}.{call.name} does not exist")
    if call.arguments:
        raise _param_count_error(call.name)
    return function(session)


def _string_argument(session: SessionState, expression: Expression) -> UserValue:
    """Evaluate an argument of a string function, in which MariaDB reads a Boolean variable as ON or OFF."""
    if session.view.mariadb and isinstance(expression, SystemVariable):
        value = session.variables.read(expression.name, expression.scope)
        if isinstance(value, bool):
            return format_value(value).encode()
    return evaluate(session, expression)


def _binlog_gtid_pos(session: SessionState, call: Call) -> UserValue:
    """Evaluate BINLOG_GTID_POS(file, position). The position may be a string, as mariadb-dump sends it."""
    if len(call.arguments) != 2:
        raise _param_count_error(call.name)
    file, position = (evaluate(session, argument) for argument in call.arguments)
    if file is None or position is None:
        return None
    name = file.decode("utf-8", "replace") if isinstance(file, bytes) else str(file)
    offset = _as_integer(position)
    if offset is None or offset < 0:
        return None
    result = session.view.gtid_position_at(name, offset)
    return None if result is None else result.encode()


def _gtid_set_function(session: SessionState, call: Call, name: str) -> UserValue:
    """Evaluate GTID_SUBSET or GTID_SUBTRACT. Debezium calls them before it resumes."""
    if len(call.arguments) != 2:
        raise _param_count_error(call.name)
    texts: list[str] = []
    for argument in call.arguments:
        value = evaluate(session, argument)
        if value is None:
            return None
        texts.append(value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value))
    with parse_lock(sum(map(len, texts))):
        left, right = map(_gtid_set, texts)
        return int(right >= left) if name == "GTID_SUBSET" else str(left - right).encode()


def _gtid_set(text: str) -> GtidSet:
    try:
        return GtidSet.parse(text)
    except BinlogError:
        message = f"Malformed GTID set specification '{text}'."
        raise error(ErrorCode.MALFORMED_GTID_SET_SPECIFICATION, message) from None


# -- functions ---------------------------------------------------------------------------------------------------------

_LOCAL_TIME: Final = ("NOW", "CURRENT_TIMESTAMP", "LOCALTIME", "LOCALTIMESTAMP", "SYSDATE")
_DATETIME_FUNCTIONS: Final = frozenset((*_LOCAL_TIME, "UTC_TIMESTAMP"))
_MAX_TIME: Final = 839 * 3600 - 1  # 838:59:59, the greatest value of the type


def _now(session: SessionState) -> UserValue:
    return _time_in(session, session.time_zone())


def _time_in(session: SessionState, zone: tzinfo) -> bytes:
    return datetime.fromtimestamp(session.started, zone).strftime("%Y-%m-%d %H:%M:%S").encode()


def _user(session: SessionState) -> UserValue:
    return f"{session.info.user}@{session.info.host}".encode()


def _current_user(session: SessionState) -> UserValue:
    return f"{session.info.user}@%".encode()


def _database(session: SessionState) -> UserValue:
    return None if session.database is None else session.database.encode()


def _version(session: SessionState) -> UserValue:
    return format_value(session.variables.read("version")).encode()


_FUNCTIONS: Final[dict[str, Callable[[SessionState], UserValue]]] = {
    **dict.fromkeys(_LOCAL_TIME, _now),
    "UTC_TIMESTAMP": lambda session: _time_in(session, UTC),
    **dict.fromkeys(("USER", "SESSION_USER", "SYSTEM_USER"), _user),
    "CURRENT_USER": _current_user,
    "DATABASE": _database,
    "SCHEMA": _database,
    "VERSION": _version,
    "CONNECTION_ID": lambda session: session.info.connection_id,
    "UNIX_TIMESTAMP": lambda session: int(session.started),
    "LAST_INSERT_ID": lambda _: 0,
    "ROW_COUNT": lambda _: 0,
    "UUID": lambda _: str(uuid.uuid1()).encode(),
}


def _texts(values: list[UserValue]) -> list[bytes]:
    """Return the values that are not NULL, as strings."""
    return [text for text in map(_text_of, values) if text is not None]


def _concat(_session: SessionState, values: list[UserValue]) -> UserValue:
    return None if None in values else b"".join(_texts(values))


def _concat_ws(session: SessionState, values: list[UserValue]) -> UserValue:
    if values[0] is None:
        return None
    separator, *parts = _texts(values)
    session.reserve(len(separator) * len(parts))
    return separator.join(parts)


def _replace(session: SessionState, values: list[UserValue]) -> UserValue:
    if None in values:
        return None
    text, old, new = _texts(values)
    if not old:
        return text
    session.reserve(len(new) * text.count(old))
    return text.replace(old, new)


def _coalesce(_session: SessionState, values: list[UserValue]) -> UserValue:
    return next((value for value in values if value is not None), None)


def _timediff(_session: SessionState, values: list[UserValue]) -> UserValue:
    """Subtract two DATETIME values, to the second."""
    end, start = map(to_unix_seconds, values)
    if end is None or start is None:
        return None
    minutes, seconds = divmod(min(int(abs(end - start)), _MAX_TIME), 60)
    return b"%s%02d:%02d:%02d" % (b"-" if end < start else b"", *divmod(minutes, 60), seconds)


_FUNCTIONS_WITH_ARGS: Final[dict[str, tuple[int, int, Callable[[SessionState, list[UserValue]], UserValue]]]] = {
    "COALESCE": (1, limits.TOKENS, _coalesce),
    "CONCAT": (1, limits.TOKENS, _concat),
    "CONCAT_WS": (2, limits.TOKENS, _concat_ws),
    "IFNULL": (2, 2, _coalesce),
    "REPLACE": (3, 3, _replace),
    "TIMEDIFF": (2, 2, _timediff),
}
"""For each function: the minimum and maximum number of arguments, and the implementation."""


def _param_count_error(name: str) -> MySQLError:
    return error(ErrorCode.WRONG_PARAMCOUNT, f"Incorrect parameter count in the call to native function '{name}'")


def _as_integer(value: bytes | int | Decimal) -> int | None:
    if isinstance(value, bytes):
        return int(value) if value.isdigit() and len(value) <= 20 else None
    return int(value)


# -- columns -----------------------------------------------------------------------------------------------------------


def _text_of(value: UserValue) -> Value:
    return value if value is None or isinstance(value, bytes) else str(value).encode()


def _user_column(label: bytes, value: UserValue, null_type: ColumnType) -> tuple[Column, Value]:
    """Return the column and value of a user variable. As on a real server, text is a LONG_BLOB."""
    text = _text_of(value)
    match value:
        case bytes():
            return Column(label, ColumnType.LONG_BLOB, 268435440, 0, 31), text
        case int():
            return Column(label, ColumnType.LONGLONG, 21, ColumnFlag.BINARY, 0, BINARY_CHARSET), text
        case Decimal():
            return Column(label, ColumnType.NEWDECIMAL, 67, ColumnFlag.BINARY, 30, BINARY_CHARSET), text
        case None:
            length = 65532 if null_type is ColumnType.VAR_STRING else 16777216
            return Column(label, null_type, length, ColumnFlag.BINARY, 31, BINARY_CHARSET), None


def _variable_column(label: bytes, value: VariableValue) -> tuple[Column, Value]:
    if isinstance(value, bool):
        return Column(label, ColumnType.LONGLONG, 1, ColumnFlag.BINARY, 0, BINARY_CHARSET), b"%d" % value
    if isinstance(value, int):
        flags = ColumnFlag.BINARY if value < 0 else ColumnFlag.BINARY | ColumnFlag.UNSIGNED
        return Column(label, ColumnType.LONGLONG, 21, flags, 0, BINARY_CHARSET), b"%d" % value
    if isinstance(value, float):
        return Column(label, ColumnType.DOUBLE, 21, ColumnFlag.BINARY, 6, BINARY_CHARSET), format_value(value).encode()
    return Column(label, ColumnType.VAR_STRING, 87380, 0, 31), None if value is None else value.encode()


def _literal(label: bytes, value: UserValue, *, narrow: bool, nullable: bool = False) -> tuple[Column, Value]:
    """Return the column and value of a constant. MariaDB uses a 32-bit (`narrow`) column for small integers."""
    text = _text_of(value)
    not_null = 0 if nullable else ColumnFlag.NOT_NULL
    match value:
        case bytes():
            return Column(label, ColumnType.VAR_STRING, max(4 * len(value), 256), not_null, 31), text
        case int():
            kind, length = (ColumnType.LONG, 11) if narrow else (ColumnType.LONGLONG, 21)
            return Column(label, kind, length, ColumnFlag.BINARY | ColumnFlag.NOT_NULL, 0, BINARY_CHARSET), text
        case Decimal():
            exponent = value.as_tuple().exponent
            places = -exponent if isinstance(exponent, int) and exponent < 0 else 0
            flags = ColumnFlag.BINARY | ColumnFlag.NOT_NULL
            return Column(label, ColumnType.NEWDECIMAL, 67, flags, places, BINARY_CHARSET), text
        case None:
            if nullable:
                return Column(label, ColumnType.VAR_STRING, 256, 0, 31), None
            return Column(label, ColumnType.NULL, 0, ColumnFlag.BINARY, 0, BINARY_CHARSET), None
