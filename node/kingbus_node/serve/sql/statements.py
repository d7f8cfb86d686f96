"""The statements that a node supports, and their parser.

The parser is small and hand-written, because replicas and tools send only a few kinds of statement. Any other gets the
error that a real server would send. Both master/slave and source/replica keywords are accepted in either flavor.
"""

from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Final

from kingbus_node.serve.sql.datetimes import UNIT_SECONDS
from kingbus_node.serve.sql.lexer import Grammar, Token, TokenKind, syntax_error, tokenize
from kingbus_node.serve.sql.privileges import access_denied
from kingbus_node.wire import limits
from kingbus_node.wire.errors import ErrorCode, MySQLError, error

# -- expressions -------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Literal:
    """A string (bytes), a number, or NULL. A bare word as in ``SET x = ON`` is a string too."""

    value: bytes | int | Decimal | None


@dataclass(frozen=True, slots=True)
class UserVariable:
    """``@name``; the name in lower case."""

    name: str


@dataclass(frozen=True, slots=True)
class SystemVariable:
    """``@@[scope.]name``. `scope` is GLOBAL, SESSION, or '' if omitted. `name` is as written."""

    scope: str
    name: str


@dataclass(frozen=True, slots=True)
class Call:
    """A function call; the name as written."""

    name: str
    arguments: tuple[Expression, ...]


@dataclass(frozen=True, slots=True)
class Default:
    """``DEFAULT``, in SET."""


Expression = Literal | UserVariable | SystemVariable | Call | Default

# -- conditions of SHOW ... LIKE / WHERE -------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Comparison:
    """``column operator values``, with ``=``, ``LIKE`` or ``IN``. The column and the values are in lower case."""

    column: str
    operator: str
    values: tuple[str, ...]
    negated: bool = False


@dataclass(frozen=True, slots=True)
class Negated:
    """``NOT`` of a condition."""

    part: Condition


@dataclass(frozen=True, slots=True)
class Combined:
    """``AND`` or ``OR`` of conditions."""

    operator: str
    parts: tuple[Condition, ...]


Condition = Comparison | Combined | Negated

# -- statements --------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Item:
    """One column of a SELECT. name: the alias, or the expression's text as written."""

    expression: Expression
    name: str


@dataclass(frozen=True, slots=True)
class Select:
    """``SELECT item, ...`` without a table. It has one row, unless `limit` is 0."""

    items: tuple[Item, ...]
    limit: int | None = None


@dataclass(frozen=True, slots=True)
class Assignment:
    """One assignment of a SET. target: a user or a system variable."""

    target: UserVariable | SystemVariable
    value: Expression


@dataclass(frozen=True, slots=True)
class SetVariables:
    """``SET a = b, ...``."""

    assignments: tuple[Assignment | SetNames, ...]


@dataclass(frozen=True, slots=True)
class SetStatement:
    """MariaDB's ``SET STATEMENT a = b, ... FOR statement``."""

    variables: SetVariables
    statement: Statement


@dataclass(frozen=True, slots=True)
class SetNames:
    """``SET NAMES charset [COLLATE c]`` and ``SET CHARACTER SET charset``; None is DEFAULT."""

    charset: str | None
    collation: str | None = None


@dataclass(frozen=True, slots=True)
class ShowVariables:
    """``SHOW VARIABLES`` or ``SHOW STATUS``."""

    status: bool
    is_global: bool
    condition: Condition | None


@dataclass(frozen=True, slots=True)
class ShowBinlogEvents:
    """``SHOW BINLOG EVENTS [IN file] [FROM position] [LIMIT [offset,] count]``."""

    file: str | None
    position: int
    offset: int
    count: int | None


@dataclass(frozen=True, slots=True)
class ShowWarnings:
    """``SHOW WARNINGS``, ``SHOW ERRORS``; count_only: ``SHOW COUNT(*) WARNINGS``."""

    errors_only: bool
    count_only: bool


@dataclass(frozen=True, slots=True)
class ShowGrants:
    """``SHOW GRANTS [FOR user[@host]]``. `user` is None for the current user; `host` is None if omitted."""

    user: str | None = None
    host: str | None = None


@dataclass(frozen=True, slots=True)
class Show:
    """A SHOW statement other than SHOW VARIABLES, STATUS, BINLOG EVENTS, WARNINGS, ERRORS and GRANTS.

    subject: BINARY LOGS, BINARY LOG STATUS, REPLICAS, REPLICA STATUS, PROCESSLIST, DATABASES or COLLATION.
    new_keywords: written with source/replica keywords, which selects the column names.
    full: ``SHOW FULL PROCESSLIST``.
    channel: ``FOR CHANNEL name``.
    all_channels: MariaDB's ``SHOW ALL SLAVES STATUS``.
    """

    subject: str
    new_keywords: bool = True
    full: bool = False
    channel: str = ""
    all_channels: bool = False


@dataclass(frozen=True, slots=True)
class Kill:
    """``KILL [CONNECTION | QUERY] id``."""

    connection_id: int
    query_only: bool


@dataclass(frozen=True, slots=True)
class Use:
    """``USE database``."""

    database: str


@dataclass(frozen=True, slots=True)
class PurgeLogs:
    """``PURGE BINARY LOGS TO file`` or ``BEFORE time``. `interval`: seconds to add to the time."""

    to_file: str | None
    before: Expression | None = None
    interval: float = 0.0


@dataclass(frozen=True, slots=True)
class NoOp:
    """A statement that has no effect on a node, such as BEGIN or UNLOCK TABLES."""


Statement = (
    Select
    | SetVariables
    | SetStatement
    | ShowVariables
    | ShowBinlogEvents
    | ShowWarnings
    | ShowGrants
    | Show
    | Kill
    | Use
    | PurgeLogs
    | NoOp
)

# Statements that change data or definitions. A node rejects them with the error of a read-only server.
_READ_ONLY: Final = frozenset(
    (
        "ALTER",
        "ANALYZE",
        "CALL",
        "CREATE",
        "DELETE",
        "DROP",
        "GRANT",
        "INSERT",
        "INSTALL",
        "LOAD",
        "OPTIMIZE",
        "RENAME",
        "REPAIR",
        "REPLACE",
        "RESTORE",
        "REVOKE",
        "TRUNCATE",
        "UNINSTALL",
        "UPDATE",
        "XA",
    )
)
_SLAVE_ADMIN: Final = ("SUPER or REPLICATION_SLAVE_ADMIN", "SUPER, REPLICATION SLAVE ADMIN")
_ADMINISTRATION: Final = {
    "CHANGE": _SLAVE_ADMIN,
    "CLONE": ("BACKUP_ADMIN", "SUPER"),
    "FLUSH": ("RELOAD", "RELOAD"),
    "RESET": ("RELOAD", "RELOAD"),
    "RESTART": ("SHUTDOWN", "SHUTDOWN"),
    "SHUTDOWN": ("SHUTDOWN", "SHUTDOWN"),
    "START": _SLAVE_ADMIN,
    "STOP": _SLAVE_ADMIN,
}
"""Statements that no user may run, with the privilege that MySQL's and MariaDB's errors name."""
_NAMED_TWICE: Final = (
    "Incorrect arguments to CONNECTION_NAME AND FOR CHANNEL CAN NOT BE SPECIFIED AT THE SAME TIME)"  # sic
)
_SCOPES: Final = frozenset(["GLOBAL", "SESSION", "LOCAL", "PERSIST", "PERSIST_ONLY"])
_BARE_FUNCTIONS: Final = frozenset(
    ["CURRENT_USER", "CURRENT_TIMESTAMP", "LOCALTIME", "LOCALTIMESTAMP", "UTC_TIMESTAMP"]
)
_AFTER_ITEM: Final = ("FROM", "LIMIT", "INTO", "WHERE", "ORDER", "GROUP", "HAVING", "UNION", "FOR", "LOCK")


def read_only_error(grammar: Grammar) -> MySQLError:
    """Return ER_OPTION_PREVENTS_STATEMENT as a server with read_only sends it."""
    return error(
        ErrorCode.OPTION_PREVENTS_STATEMENT,
        f"The {grammar.product} server is running with the --read-only option so it cannot execute this statement",
    )


def parse(statement: bytes, grammar: Grammar) -> Statement:
    """Parse one statement, with an optional semicolon. Raises `MySQLError` if it is invalid or unsupported."""
    text = statement.decode("utf-8", "surrogateescape")
    return _Parser(text, tokenize(text, grammar), grammar).statement()


def to_bytes(text: str) -> bytes:
    """Return the original bytes of a string from a statement."""
    return text.encode("utf-8", "surrogateescape")


class _Parser:
    def __init__(self, text: str, tokens: list[Token], grammar: Grammar) -> None:
        self._text = text
        self._tokens = tokens
        self._grammar = grammar
        self._at = 0
        self._depth = 0

    # -- tokens

    @property
    def _token(self) -> Token:
        return self._tokens[self._at]

    def _next(self) -> Token:
        token = self._tokens[self._at]
        if token.kind is not TokenKind.END:
            self._at += 1
        return token

    def _error(self) -> MySQLError:
        return syntax_error(self._text, self._token.start, self._grammar)

    def _is(self, kind: TokenKind) -> bool:
        return self._token.kind is kind

    def _take(self, *keywords: str) -> str | None:
        """Consume the next token if it is one of `keywords`, and return it in upper case."""
        if self._token.is_word(*keywords):
            return self._next().value.upper()
        return None

    def _take_operator(self, *operators: str) -> bool:
        if self._token.is_operator(*operators):
            self._at += 1
            return True
        return False

    def _expect(self, *keywords: str) -> str:
        taken = self._take(*keywords)
        if taken is None:
            raise self._error()
        return taken

    def _expect_operator(self, *operators: str) -> None:
        if not self._take_operator(*operators):
            raise self._error()

    def _name(self) -> str:
        if self._token.kind not in (TokenKind.WORD, TokenKind.QUOTED):
            raise self._error()
        return self._next().value

    def _string(self) -> str:
        if not self._is(TokenKind.STRING):
            raise self._error()
        value = self._next().value
        while self._is(TokenKind.STRING):  # adjacent strings are concatenated
            value += self._next().value
        return value

    def _name_or_string(self) -> str:
        return self._string() if self._is(TokenKind.STRING) else self._name()

    def _integer(self) -> int:
        if self._token.kind is not TokenKind.NUMBER or not self._token.value.isdecimal():
            raise self._error()
        return int(self._next().value)

    def _list[T](self, item: Callable[[], T]) -> tuple[T, ...]:
        """Parse one or more items with commas between them."""
        items = [item()]
        while self._take_operator(","):
            items.append(item())
        return tuple(items)

    def _end(self) -> None:
        while self._take_operator(";"):
            pass
        if self._token.kind is not TokenKind.END:
            raise self._error()

    # -- statements

    def statement(self) -> Statement:
        while self._take_operator(";"):
            pass
        if self._token.kind is TokenKind.END:
            if self._text.strip(" \t\r\n;"):
                return NoOp()  # a comment
            raise error(ErrorCode.EMPTY_QUERY, "Query was empty")
        if not self._is(TokenKind.WORD):
            raise self._error()
        start = self._next()
        match start.value.upper():
            case "SELECT":
                parsed: Statement = self._select()
            case "SET":
                parsed = self._set()
            case "SHOW":
                parsed = self._show()
            case "KILL":
                parsed = self._kill()
            case "USE":
                parsed = Use(self._name())
            case "PURGE":
                parsed = self._purge()
            case "BEGIN" | "COMMIT" | "ROLLBACK" | "UNLOCK" | "SAVEPOINT" | "RELEASE":
                return NoOp()
            case "START" if self._take("TRANSACTION"):
                return NoOp()
            case word if word in _READ_ONLY:
                raise read_only_error(self._grammar)
            case word if word in _ADMINISTRATION:
                raise access_denied(*_ADMINISTRATION[word], mariadb=self._grammar.mariadb)
            case _:
                raise syntax_error(self._text, start.start, self._grammar)
        self._end()
        return parsed

    def _select(self) -> Statement:
        items = [self._item()]
        while self._take_operator(","):
            if len(items) == limits.COLUMNS:
                raise error(ErrorCode.TOO_MANY_FIELDS, "Too many columns")
            items.append(self._item())
        if self._take("FROM") and not self._take("DUAL"):
            raise self._no_such_table()
        limit = None
        if self._take("LIMIT"):
            limit = self._integer()
            if self._take_operator(",") or self._take("OFFSET"):
                limit = self._integer()
        return Select(tuple(items), limit)

    def _no_such_table(self) -> MySQLError:
        """Parse a table name, and return the error that it does not exist. A node has no tables."""
        schema: str | None = None
        name = self._name()
        if self._take_operator("."):
            schema, name = name, self._name()
        if schema is None:
            return error(ErrorCode.NO_DB, "No database selected")
        if schema.lower() == "information_schema":
            return error(ErrorCode.UNKNOWN_TABLE, f"Unknown table '{name.upper()}' in information_schema")
        return error(ErrorCode.NO_SUCH_TABLE, f"Table '{schema}.{name}' doesn't exist")

    def _item(self) -> Item:
        if self._take_operator("*"):
            if self._take("FROM"):
                raise self._no_such_table()
            raise error(ErrorCode.NO_TABLES_USED, "No tables used")
        first = self._token
        expression = self._expression()
        name = (
            first.value if first.kind is TokenKind.STRING else self._text[first.start : self._tokens[self._at - 1].end]
        )
        if self._take("AS"):
            name = self._name_or_string()
        elif self._token.kind in (TokenKind.QUOTED, TokenKind.STRING) or (
            self._token.kind is TokenKind.WORD and not self._token.is_word(*_AFTER_ITEM)
        ):
            name = self._next().value
        return Item(expression, name[: limits.COLUMN_NAME])

    def _set(self) -> Statement:
        if self._grammar.mariadb and self._take("STATEMENT"):
            return self._set_statement()
        scope = self._token
        if scope.is_word(*_SCOPES) and self._tokens[self._at + 1].is_word("TRANSACTION"):
            self._next()
        if self._token.is_word("TRANSACTION"):
            if scope.is_word("GLOBAL"):
                raise access_denied("SUPER or SYSTEM_VARIABLES_ADMIN", "SUPER", mariadb=self._grammar.mariadb)
            characteristics = self._set_transaction()
            return characteristics if scope.is_word("SESSION", "LOCAL") else NoOp()
        if self._token.is_word("PASSWORD", "ROLE", "DEFAULT", "RESOURCE"):
            raise read_only_error(self._grammar)
        return SetVariables(self._list(lambda: self._names() or self._assignment()))

    def _names(self) -> SetNames | None:
        """Parse ``NAMES`` or ``CHARACTER SET``, if that comes next."""
        match self._take("NAMES", "CHARACTER", "CHARSET"):
            case None:
                return None
            case "NAMES":
                return SetNames(self._charset(), self._charset() if self._take("COLLATE") else None)
            case "CHARACTER":
                self._expect("SET")
        return SetNames(self._charset())

    def _set_statement(self) -> Statement:
        assignments: list[Assignment] = []
        while not assignments or self._take_operator(","):
            if self._token.kind not in (TokenKind.WORD, TokenKind.QUOTED) or self._token.is_word(*_SCOPES):
                raise self._error()
            assignments.append(self._assignment())
        self._expect("FOR")
        if not self._is(TokenKind.WORD):
            raise self._error()
        statement = self._nested(self.statement)
        self._at = len(self._tokens) - 1  # the inner statement has checked its own end
        return SetStatement(SetVariables(tuple(assignments)), statement)

    def _set_transaction(self) -> SetVariables:
        """Parse ``TRANSACTION characteristic, ...`` into assignments to the variables that report them."""
        self._next()
        prefix = "tx" if self._grammar.mariadb else "transaction"
        assignments: list[Assignment] = []
        while not assignments or self._take_operator(","):
            if self._expect("ISOLATION", "READ") == "READ":
                name = "read_only"
                value = "ON" if self._expect("ONLY", "WRITE") == "ONLY" else "OFF"
            else:
                self._expect("LEVEL")
                name = "isolation"
                value = self._expect("SERIALIZABLE", "REPEATABLE", "READ")
                if value != "SERIALIZABLE":
                    value += "-" + self._expect(*(("COMMITTED", "UNCOMMITTED") if value == "READ" else ("READ",)))
            assignments.append(Assignment(SystemVariable("SESSION", f"{prefix}_{name}"), Literal(value.encode())))
        return SetVariables(tuple(assignments))

    def _charset(self) -> str | None:
        if self._take("DEFAULT"):
            return None
        return self._name_or_string()

    def _assignment(self) -> Assignment:
        target: UserVariable | SystemVariable
        if self._token.kind is TokenKind.USER_VARIABLE:
            target = UserVariable(self._next().value.lower())
        elif self._take_operator("@@"):
            target = self._system_variable()
        elif scope := self._take(*_SCOPES):
            target = SystemVariable(_scope(scope), self._name())
        else:
            target = SystemVariable("SESSION", self._name())
        self._expect_operator("=", ":=")
        if self._take("DEFAULT"):
            return Assignment(target, Default())
        return Assignment(target, self._expression(words_are_values=isinstance(target, SystemVariable)))

    def _system_variable(self) -> SystemVariable:
        """Parse the variable name after ``@@``."""
        name = self._name()
        if self._take_operator("."):
            scope = name.upper()
            if scope in _SCOPES:
                return SystemVariable(_scope(scope), self._name())
            return SystemVariable("", f"{name}.{self._name()}")
        return SystemVariable("", name)

    def _kill(self) -> Statement:
        self._take("HARD", "SOFT")
        query_only = self._take("CONNECTION", "QUERY") == "QUERY"
        return Kill(self._integer(), query_only)

    def _purge(self) -> Statement:
        self._expect("BINARY", "MASTER")
        self._expect("LOGS")
        if self._expect("TO", "BEFORE") == "TO":
            return PurgeLogs(self._string())
        sign = {"DATE_SUB": -1, "SUBDATE": -1, "DATE_ADD": 1, "ADDDATE": 1}.get(self._token.value.upper(), 0)
        if sign and self._tokens[self._at + 1].is_operator("("):
            self._next()
            self._expect_operator("(")
            when = self._expression()
            self._expect_operator(",")
            interval = sign * self._interval()
            self._expect_operator(")")
        else:
            when = self._expression()
            interval = 0.0
        while self._token.is_operator("+", "-"):
            sign = -1 if self._next().value == "-" else 1
            interval += sign * self._interval()
        return PurgeLogs(None, when, interval)

    def _interval(self) -> float:
        """Parse ``INTERVAL number unit``, and return its length in seconds."""
        self._expect("INTERVAL")
        try:
            number = float(self._text_value())
        except ValueError:
            raise self._error() from None
        return number * UNIT_SECONDS[self._expect(*UNIT_SECONDS)]

    # -- SHOW

    def _show(self) -> Statement:
        scope = self._take("GLOBAL", "SESSION", "LOCAL")
        if word := self._take("VARIABLES", "STATUS"):
            return ShowVariables(word == "STATUS", scope == "GLOBAL", self._filter())
        if scope is not None:
            raise self._error()
        if self._take("COUNT"):
            for operator in "(*)":
                self._expect_operator(operator)
            return ShowWarnings(self._expect("WARNINGS", "ERRORS") == "ERRORS", count_only=True)
        match self._take(
            "BINARY", "BINLOG", "MASTER", "REPLICAS", "REPLICA", "SLAVE", "ALL", "FULL", "PROCESSLIST", "WARNINGS",
            "ERRORS", "DATABASES", "SCHEMAS", "GRANTS", "COLLATION",
        ):  # fmt: skip
            case "BINARY":
                if self._expect("LOG", "LOGS") == "LOGS":
                    return Show("BINARY LOGS")
                self._expect("STATUS")
                return Show("BINARY LOG STATUS")
            case "MASTER":
                return Show("BINARY LOGS" if self._expect("LOGS", "STATUS") == "LOGS" else "BINARY LOG STATUS")
            case "BINLOG":
                if self._expect("EVENTS", "STATUS") == "EVENTS":
                    return self._show_events()
                return Show("BINARY LOG STATUS")
            case "REPLICAS":
                return Show("REPLICAS")
            case "REPLICA":
                return self._show_replica(new_keywords=True)
            case "SLAVE":
                return self._show_replica(new_keywords=False)
            case "ALL":
                words = self._expect("SLAVES", "REPLICAS") == "REPLICAS"
                self._expect("STATUS")
                return Show("REPLICA STATUS", new_keywords=words, all_channels=True)
            case "FULL":
                self._expect("PROCESSLIST")
                return Show("PROCESSLIST", full=True)
            case "PROCESSLIST":
                return Show("PROCESSLIST")
            case "WARNINGS" | "ERRORS" as word:
                self._skip_limit()
                return ShowWarnings(word == "ERRORS", count_only=False)
            case "DATABASES" | "SCHEMAS":
                return Show("DATABASES")
            case "COLLATION":
                return Show("COLLATION")
            case "GRANTS":
                return self._show_grants()
            case _:
                raise self._error()

    def _show_grants(self) -> Statement:
        if not self._take("FOR"):
            return ShowGrants()
        if self._take("CURRENT_USER"):
            if self._take_operator("("):
                self._expect_operator(")")
            return ShowGrants()
        user = self._name_or_string()
        if self._token.kind is TokenKind.USER_VARIABLE:  # the lexer reads @host as a user variable
            return ShowGrants(user, self._next().value)
        return ShowGrants(user, "" if self._take_operator("@") else None)

    def _show_replica(self, *, new_keywords: bool) -> Statement:
        """Parse the rest of SHOW REPLICA or SHOW SLAVE. MariaDB also accepts a connection name before STATUS."""
        named = self._grammar.mariadb and self._token.kind is TokenKind.STRING
        channel = self._string() if named else ""
        if self._expect("STATUS", "HOSTS") == "HOSTS":
            if named:
                self._at -= 1
                raise self._error()
            return Show("REPLICAS", new_keywords=new_keywords)
        if self._take("FOR"):
            if named:
                raise error(ErrorCode.WRONG_ARGUMENTS, _NAMED_TWICE)
            self._expect("CHANNEL")
            channel = self._name_or_string()
        return Show("REPLICA STATUS", new_keywords=new_keywords, channel=channel)

    def _show_events(self) -> Statement:
        file = self._string() if self._take("IN") else None
        position = self._integer() if self._take("FROM") else 4
        offset = 0
        count = None
        if self._take("LIMIT"):
            count = self._integer()
            if self._take_operator(","):
                offset, count = count, self._integer()
            elif self._take("OFFSET"):
                offset = self._integer()
            if count == 0:  # LIMIT 0 returns all events on MySQL and one on MariaDB
                count = 1 if self._grammar.mariadb else None
        return ShowBinlogEvents(file, position, offset, count)

    def _skip_limit(self) -> None:
        if self._take("LIMIT"):
            self._integer()
            if self._take_operator(","):
                self._integer()

    def _filter(self) -> Condition | None:
        if self._take("LIKE"):
            return Comparison("variable_name", "LIKE", (self._string().lower(),))
        if self._take("WHERE"):
            return self._condition()
        return None

    def _condition(self) -> Condition:
        parts = [self._conjunction()]
        while self._take("OR") or self._take_operator("||"):
            parts.append(self._conjunction())
        return parts[0] if len(parts) == 1 else Combined("OR", tuple(parts))

    def _conjunction(self) -> Condition:
        parts = [self._comparison()]
        while self._take("AND") or self._take_operator("&&"):
            parts.append(self._comparison())
        return parts[0] if len(parts) == 1 else Combined("AND", tuple(parts))

    def _comparison(self) -> Condition:
        if self._take("NOT") or self._take_operator("!"):
            return Negated(self._nested(self._comparison))
        if self._take_operator("("):
            inner = self._nested(self._condition)
            self._expect_operator(")")
            return inner
        column = self._name().lower()
        if column not in ("variable_name", "value"):
            raise error(ErrorCode.BAD_FIELD, f"Unknown column '{column}' in '{self._clause('where clause', 'WHERE')}'")
        if self._take_operator("="):
            return Comparison(column, "=", (self._text_value().lower(),))
        if self._take_operator("!=", "<>"):
            return Comparison(column, "=", (self._text_value().lower(),), negated=True)
        negated = self._take("NOT") is not None
        if self._expect("LIKE", "IN") == "LIKE":
            return Comparison(column, "LIKE", (self._text_value().lower(),), negated)
        self._expect_operator("(")
        values = self._list(lambda: self._text_value().lower())
        self._expect_operator(")")
        return Comparison(column, "IN", values, negated)

    def _text_value(self) -> str:
        if self._token.kind is TokenKind.NUMBER:
            return self._next().value
        return self._string()

    # -- expressions

    def _nested[T](self, part: Callable[[], T]) -> T:
        """Parse a part that may contain others, up to `limits.DEPTH` levels deep."""
        self._depth += 1
        if self._depth > limits.DEPTH:
            raise self._error()
        parsed = part()
        self._depth -= 1
        return parsed

    def _expression(self, *, words_are_values: bool = False) -> Expression:
        return self._nested(lambda: self._operand(words_are_values))

    def _operand(self, words_are_values: bool) -> Expression:
        token = self._token
        match token.kind:
            case TokenKind.STRING:
                return Literal(to_bytes(self._string()))
            case TokenKind.NUMBER:
                return Literal(_number(self._next().value))
            case TokenKind.USER_VARIABLE:
                return UserVariable(self._next().value.lower())
            case TokenKind.WORD:
                return self._word(words_are_values)
            case TokenKind.QUOTED if words_are_values:
                return Literal(to_bytes(self._next().value))
            case TokenKind.OPERATOR:
                if self._take_operator("@@"):
                    return self._system_variable()
                if self._take_operator("("):
                    if self._take("SELECT"):  # a subquery has the value of its expression
                        inner = self._item().expression
                    else:
                        inner = self._expression(words_are_values=words_are_values)
                    self._expect_operator(")")
                    return inner
                if token.value in "+-" and self._tokens[self._at + 1].kind is TokenKind.NUMBER:
                    self._next()
                    number = _number(self._next().value)
                    return Literal(-number if token.value == "-" else number)
            case _:
                pass
        raise self._error()

    def _word(self, words_are_values: bool) -> Expression:
        token = self._next()
        upper = token.value.upper()
        if self._take_operator("("):
            arguments = () if self._token.is_operator(")") else self._list(self._expression)
            self._expect_operator(")")
            return Call(token.value, arguments)
        if upper == "NULL":
            return Literal(None)
        if upper in _BARE_FUNCTIONS:
            return Call(token.value, ())
        if words_are_values:
            return Literal(to_bytes(token.value))
        if upper in ("TRUE", "FALSE"):
            return Literal(int(upper == "TRUE"))
        if upper.startswith("_") and self._token.kind is TokenKind.STRING:  # a charset introducer, _utf8mb4'x'
            return Literal(to_bytes(self._string()))
        if upper in _AFTER_ITEM or (token.value.startswith("$") and not self._grammar.mariadb):
            self._at -= 1  # $ starts a dollar-quoted string in MySQL 9; either error quotes from this word on
            raise self._error()
        raise error(ErrorCode.BAD_FIELD, f"Unknown column '{token.value}' in '{self._clause('field list', 'SELECT')}'")

    def _clause(self, mysql: str, mariadb: str) -> str:
        """Return the flavor's name for the clause in an "Unknown column" error."""
        return mariadb if self._grammar.mariadb else mysql


def _scope(word: str) -> str:
    """Normalize a scope keyword to SESSION or GLOBAL. PERSIST counts as GLOBAL."""
    return "SESSION" if word.upper() in ("SESSION", "LOCAL") else "GLOBAL"


def _number(text: str) -> int | Decimal:
    return int(text) if text.isdecimal() else Decimal(text)
