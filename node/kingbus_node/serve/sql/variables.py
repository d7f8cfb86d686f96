"""System variables as one session sees them.

A node answers with the source's values, except for those that describe the node itself (`variable_tables.OWN`). A
session variable that changes what a node does is either honored or refused. The others concern tables, of which a node
has none: they can be set and read back.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.sql.logview import LogView
from kingbus_node.serve.sql.privileges import access_denied
from kingbus_node.serve.sql.variable_tables import DEFAULTS, OWN, Availability, Scope, Variable
from kingbus_node.store.source_variables import SourceVariables, VariableValue
from kingbus_node.wire import limits
from kingbus_node.wire.errors import ErrorCode, MySQLError, error

_OWN: Final = {variable.name: variable for variable in OWN}
_DEFAULTS: Final = {variable.name: variable for variable in DEFAULTS}
_VARIABLE_IS_READONLY: Final = 1621
_READ_ONLY_IN_SESSION: Final = ("max_allowed_packet", "net_buffer_length")
_SETTABLE_SESSION_ONLY: Final = ("gtid_next", "sql_log_bin")
"""The session-only variables that SET may change. Others, such as timestamp, would have to change a node's answers."""
_NULLABLE: Final = ("character_set_results", "session_track_system_variables")
_ALIASES: Final = (("transaction_isolation", "tx_isolation"), ("transaction_read_only", "tx_read_only"))
_CONNECTION_CHARSETS: Final = ("character_set_client", "character_set_connection", "character_set_results")
_WIDE_CHARSETS: Final = ("ucs2", "utf16", "utf16le", "utf32")
_CHARSETS: Final = frozenset(
    ("armscii8", "ascii", "big5", "binary", "cp1250", "cp1251", "cp1256", "cp1257", "cp850", "cp852", "cp866", "cp932",
     "dec8", "eucjpms", "euckr", "gb18030", "gb2312", "gbk", "geostd8", "greek", "hebrew", "hp8", "keybcs2", "koi8r",
     "koi8u", "latin1", "latin2", "latin5", "latin7", "macce", "macroman", "sjis", "swe7", "tis620", "ucs2", "ujis",
     "utf16", "utf16le", "utf32", "utf8", "utf8mb3", "utf8mb4")
)  # fmt: skip
_COLLATION_SUFFIXES: Final = {
    **dict.fromkeys(("big5", "gb18030", "gb2312", "gbk"), "_chinese_ci"),
    **dict.fromkeys(("cp932", "eucjpms", "sjis", "ujis"), "_japanese_ci"),
    **dict.fromkeys(("dec8", "latin1", "swe7"), "_swedish_ci"),
    "binary": "",
    "euckr": "_korean_ci",
    "hp8": "_english_ci",
    "latin5": "_turkish_ci",
    "tis620": "_thai_ci",
}
"""The endings of the default collations that do not end in _general_ci."""
_BOOLEANS: Final[dict[str, bool]] = {"on": True, "true": True, "1": True, "off": False, "false": False, "0": False}


@dataclass(slots=True)
class Changes:
    """The checked assignments of one SET statement."""

    values: dict[str, VariableValue] = field(default_factory=dict)
    defaults: set[str] = field(default_factory=set)
    warning: str | None = None  # set if a value was reduced to the node's limit


class SystemVariables:
    """The variables as one session sees them: the server's, and what the session has SET."""

    def __init__(self, view: LogView, info: ConnectionInfo) -> None:
        self._view = view
        self._info = info
        self._assigned: dict[str, VariableValue] = {}

    def find(self, name: str) -> Variable:
        """Look up a variable, ignoring case. Raises error 1193 if it does not exist."""
        variable = self._look_up(name.lower(), self._view.source_variables)
        if variable is None:  # replicas and drivers depend on this error number
            raise error(ErrorCode.UNKNOWN_SYSTEM_VARIABLE, f"Unknown system variable '{name}'")
        return variable

    def _look_up(self, name: str, source: SourceVariables | None) -> Variable | None:
        at_source = source is not None and (name in source.global_values or name in source.session_values)
        known = _OWN.get(name) or _DEFAULTS.get(name)
        if name in _OWN or source is None:
            flavor = Availability.MARIADB if self._view.mariadb else Availability.MYSQL
            return known if at_source or (known is not None and known.only in (Availability.EITHER, flavor)) else None
        if name in source.session_values:
            return Variable(name, Scope.SESSION, source.session_values[name])
        if not at_source:
            return None
        value = source.global_values[name]
        if value is None and name == "enforce_gtid_consistency":  # a leader of an older release does not store it
            return known
        return Variable(name, Scope.BOTH, value) if known is None else replace(known, value=value)

    def read(self, name: str, scope: str = "") -> VariableValue:
        """Return the value of ``@@[scope.]name``. `scope` is GLOBAL, SESSION or ''."""
        variable = self.find(name)
        if scope == "GLOBAL" and variable.scope is Scope.SESSION:
            raise error(ErrorCode.INCORRECT_GLOBAL_LOCAL_VAR, f"Variable '{variable.name}' is a SESSION variable")
        if scope == "SESSION" and variable.scope is Scope.GLOBAL and not self._view.mariadb:
            raise error(ErrorCode.INCORRECT_GLOBAL_LOCAL_VAR, f"Variable '{variable.name}' is a GLOBAL variable")
        return variable.read(self._view) if scope == "GLOBAL" else self._session_value(variable)

    def read_or_default(self, name: str) -> VariableValue:
        """Return the session's value of one of the `DEFAULTS`, even if the source does not list it."""
        return self._session_value(self._look_up(name, self._view.source_variables) or _DEFAULTS[name])

    def _session_value(self, variable: Variable) -> VariableValue:
        name = variable.name
        if name in self._assigned:
            return self._assigned[name]
        if name in _CONNECTION_CHARSETS:  # whatever the source's default is, a node answers in UTF-8
            return "utf8mb4"
        if name == "collation_connection":
            return self.default_collation("utf8mb4")
        return self._info.connection_id if name == "pseudo_thread_id" else variable.read(self._view)

    def default_collation(self, charset: str) -> str:
        """Return the collation that the source uses for a character set if none is named."""
        source = self._view.source_variables
        if source is None and charset == "utf8mb4":
            return format_value(_DEFAULTS["collation_connection"].read(self._view))
        values = {} if source is None else source.global_values
        for pair in format_value(values.get("character_set_collations")).split(","):  # MariaDB 11.2 and later
            if pair.startswith(f"{charset}="):
                return pair.partition("=")[2]
        configured = format_value(values.get(f"default_collation_for_{charset}"))
        return configured or charset + _COLLATION_SUFFIXES.get(charset, "_general_ci")

    def check_settable(self, name: str, scope: str) -> Variable:
        """Return the variable if a session may SET it. Otherwise raise the real server's error."""
        variable = self.find(name)
        if scope == "GLOBAL":
            raise access_denied("SUPER or SYSTEM_VARIABLES_ADMIN", "SUPER", mariadb=self._view.mariadb)
        if variable.scope is Scope.GLOBAL:
            raise error(
                ErrorCode.GLOBAL_VARIABLE,
                f"Variable '{variable.name}' is a GLOBAL variable and should be set with SET GLOBAL",
            )
        if variable.name in _READ_ONLY_IN_SESSION:
            message = f"SESSION variable '{variable.name}' is read-only. Use SET GLOBAL to assign the value"
            raise error(_VARIABLE_IS_READONLY, message)
        return variable

    def prepare(self, changes: Changes, variable: Variable, value: VariableValue) -> None:
        """Check an assignment and add it to `changes`."""
        name = variable.name
        current = variable.read(self._view)
        new = _convert(variable, value, current)
        if variable.scope is Scope.SESSION and name not in _SETTABLE_SESSION_ONLY and new != current:
            # After 1193, and only then, a MariaDB replica goes on and filters the marked events itself.
            code = ErrorCode.UNKNOWN_SYSTEM_VARIABLE if name == "skip_replication" else ErrorCode.NOT_SUPPORTED_YET
            raise error(code, f"Kingbus does not support setting the variable '{name}'")
        if name in _OWN and isinstance(value, int) and value > variable.maximum:
            changes.warning = f"Truncated incorrect {name} value: '{value}'"
        if name in _CONNECTION_CHARSETS and isinstance(new, str):
            new = _charset(name, new)
        elif name == "sql_mode":
            new = ",".join(dict.fromkeys(filter(None, format_value(new).upper().split(","))))
        for alias in _aliases(name):
            changes.values[alias] = new
        if name == "character_set_connection":
            changes.values["collation_connection"] = self.default_collation(format_value(new))

    def prepare_default(self, changes: Changes, variable: Variable) -> None:
        """Add ``variable = DEFAULT`` to `changes`."""
        for alias in _aliases(variable.name):
            changes.values.pop(alias, None)
            changes.defaults.add(alias)

    def prepare_names(self, changes: Changes, charset: str | None, collation: str | None) -> None:
        """Check SET NAMES and add it to `changes`. A `charset` of None is DEFAULT."""
        for name in _CONNECTION_CHARSETS:
            variable = self.find(name)
            self.prepare(changes, variable, variable.read(self._view) if charset is None else charset)
        if collation is not None:
            self.prepare(changes, self.find("collation_connection"), collation.lower())

    def apply(self, changes: Changes) -> None:
        """Store checked assignments."""
        kept = {name: value for name, value in self._assigned.items() if name not in changes.defaults}
        self._store(kept | changes.values)

    @contextmanager
    def temporarily(self, changes: Changes) -> Iterator[None]:
        """Apply `changes` for one statement."""
        names = changes.values.keys() | changes.defaults
        before = Changes({name: self._assigned[name] for name in names & self._assigned.keys()}, names)
        self.apply(changes)
        try:
            yield
        finally:
            self.apply(before)

    def reset(self) -> None:
        """Forget what the session has SET."""
        self._store({})

    def _store(self, assigned: dict[str, VariableValue]) -> None:
        self._assigned = assigned
        read = assigned.get("net_read_timeout")
        write = assigned.get("net_write_timeout")
        self._info.read_timeout = read if isinstance(read, int) else None
        self._info.write_timeout = write if isinstance(write, int) else None

    @property
    def size(self) -> int:
        """The total length of the strings that the session has SET."""
        return sum(len(value) for value in self._assigned.values() if isinstance(value, str))

    def rows(self, *, global_only: bool) -> Iterator[tuple[str, str]]:
        """Yield the names and values for SHOW VARIABLES, sorted by name."""
        source = self._view.source_variables
        others = _DEFAULTS if source is None else (*source.global_values, *source.session_values)
        for name in sorted({*_OWN, *others}):
            variable = self._look_up(name, source)
            if variable is None or (global_only and variable.scope is Scope.SESSION):
                continue
            yield name, format_value(variable.read(self._view) if global_only else self._session_value(variable))


def format_value(value: VariableValue) -> str:
    """Format a value as SHOW VARIABLES prints it."""
    if isinstance(value, bool):
        return "ON" if value else "OFF"
    if isinstance(value, float):
        return f"{value:.6f}"
    return "" if value is None else str(value)


def _aliases(name: str) -> tuple[str, ...]:
    return next((names for names in _ALIASES if name in names), (name,))


def _charset(variable: str, name: str) -> str:
    charset = name.lower()
    if charset not in _CHARSETS:
        raise error(ErrorCode.UNKNOWN_CHARACTER_SET, f"Unknown character set: '{name}'")
    if charset in _WIDE_CHARSETS and variable != "character_set_connection":  # a node does not convert text
        raise _wrong_value(variable, charset)
    return "utf8mb3" if charset == "utf8" else charset


def _wrong_value(name: str, value: VariableValue) -> MySQLError:
    text = "NULL" if value is None else str(value)[:64]
    return error(ErrorCode.WRONG_VALUE_FOR_VAR, f"Variable '{name}' can't be set to the value of '{text}'")


def _convert(variable: Variable, value: VariableValue, current: VariableValue) -> VariableValue:
    """Convert `value` to the type of `current`. A number is clamped to the variable's range, as on real servers."""
    if isinstance(current, bool):
        flag = _BOOLEANS.get(str(value).lower())
        if flag is None:
            raise _wrong_value(variable.name, value)
        return flag
    if isinstance(current, int | float):
        if not isinstance(value, int | float) or (isinstance(value, float) and isinstance(current, int)):
            raise error(ErrorCode.WRONG_TYPE_FOR_VAR, f"Incorrect argument type to variable '{variable.name}'")
        return type(current)(min(max(value, min(current, variable.minimum)), variable.maximum))
    if value is None and (current is None or variable.name in _NULLABLE):
        return None
    if value is None or len(str(value)) > limits.SYSTEM_VARIABLE:
        raise _wrong_value(variable.name, value)
    return str(value)
