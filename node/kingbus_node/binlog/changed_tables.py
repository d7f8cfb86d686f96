"""Read the statement of a QUERY event, and find the tables that it changes.

The server has executed the statement, so it is valid, and a few keywords are enough to find the names. The answer errs
towards too many tables: a multi-table UPDATE or DELETE counts for every table that it joins, every executable comment
counts as code, and a statement that is not understood may change `ANY_TABLE`. The text does not show what triggers,
stored functions, views and foreign keys change in turn.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from kingbus_node.binlog.collations import codec_of
from kingbus_node.binlog.constants import HEADER_LENGTH, EventFlag, EventType
from kingbus_node.binlog.statements import QUERY_HEADER, status_variables
from kingbus_node.binlog.stream import Reader, unpack_zlib
from kingbus_node.binlog.table_names import ANY_TABLE, ChangeKind, TableName

STATEMENT_EVENTS: Final = (EventType.QUERY, EventType.QUERY_COMPRESSED, EventType.EXECUTE_LOAD_QUERY)
MAX_STATEMENT: Final = 1 << 20  # the bytes of a statement that are read

_LOAD_HEADER: Final = 13  # what EXECUTE_LOAD_QUERY adds to the post-header
_SQL_MODE, _CHARSETS = 1, 4  # status variables
_ANSI_QUOTES, _NO_BACKSLASH_ESCAPES = 1 << 2, 1 << 20

_INSERT, _UPDATE, _DELETE, _DDL = ChangeKind
_ANY_KIND: Final = (_UPDATE, _INSERT, _DELETE, _DDL)
_CHANGE_NO_TABLE: Final = frozenset(
    ["BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT", "RELEASE", "XA", "GRANT", "REVOKE", "FLUSH", "INSTALL", "UNINSTALL"]
)
_MODIFIERS: Final = ("LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "IGNORE")
_TABLES: Final = ("TABLE", "TABLES", "VIEW", "SEQUENCE")
_OTHER_OBJECTS: Final = (
    "USER", "ROLE", "PROCEDURE", "FUNCTION", "PACKAGE", "EVENT", "SERVER", "TABLESPACE", "LOGFILE", "INSTANCE",
    "RESOURCE", "REFERENCE", "LIBRARY",
)  # fmt: skip


class Statement(NamedTuple):
    """A statement, and the session's settings that decide how to read it."""

    data: bytes  # at most `MAX_STATEMENT` bytes
    database: str | None = None  # the default database
    collation: int | None = None
    sql_mode: int = 0
    truncated: bool = False

    @classmethod
    def read(cls, event: Reader) -> Statement:
        """Read one of `STATEMENT_EVENTS`, from its header up to its checksum. Raises BinlogError."""
        header, post = event.read(HEADER_LENGTH), event.read(QUERY_HEADER)
        if header[4] == EventType.EXECUTE_LOAD_QUERY:
            event.read(_LOAD_HEADER)
        variables = status_variables(event.read(int.from_bytes(post[11:], "little")), until=_CHARSETS)
        database = event.read(post[8] + 1)[:-1].decode("utf-8", "replace")
        text = Reader(unpack_zlib(event)) if header[4] == EventType.QUERY_COMPRESSED else event
        data = text.read_up_to(MAX_STATEMENT)
        return cls(
            data,
            database if database and not header[17] & EventFlag.SUPPRESS_USE.value else None,
            int.from_bytes(variables.get(_CHARSETS, b"")[:2], "little") or None,
            int.from_bytes(variables.get(_SQL_MODE, b""), "little"),
            not text.at_end(),
        )

    @property
    def text(self) -> str:
        return self.data.decode(codec_of(self.collation), "replace")


class TableChange(NamedTuple):
    table: TableName
    kinds: tuple[ChangeKind, ...]  # what the statement may do to the table, the most likely first


def changed_tables(statement: Statement) -> list[TableChange]:
    """Return the tables that a statement changes or may change."""
    texts = [statement.text]
    if not statement.data.isascii():
        with suppress(UnicodeDecodeError):  # the server writes DROP TABLE in UTF-8, whatever the session uses
            texts.append(statement.data.decode())
    changes: list[TableChange] = []
    for text in dict.fromkeys(texts):
        try:
            changes += _Parser(text, statement).changes()
        except (_NotUnderstoodError, RecursionError):
            changes.append(TableChange(ANY_TABLE, _ANY_KIND))
    return list(dict.fromkeys(changes))


class _NotUnderstoodError(Exception):
    pass


@functools.cache
def _token_pattern(sql_mode: int) -> re.Pattern[str]:
    def quoted(quote: str, *, escapes: bool) -> str:
        plain = rf"[^{quote}\\]++|\\." if escapes else f"[^{quote}]++"
        return f"{quote}(?:{plain}|{quote}{quote})*+{quote}"

    escapes = not sql_mode & _NO_BACKSLASH_ESCAPES
    double = quoted('"', escapes=escapes and not sql_mode & _ANSI_QUOTES)
    return re.compile(
        rf"""
        (?: \s++ | \#[^\n]*+ | --(?=[\x00-\x20]|\Z)[^\n]*+ | /\*M?!\d*+ | /\*.*?\*/ | \*/(?!\*) )*+
        (?: (?P<word> [\w$\x80-\U0010ffff]++ )
          | (?P<quoted> {quoted("`", escapes=False)} | {double} )
          | (?P<other> {quoted("'", escapes=escapes)} | @[\w$.%-]*+ | . )
          | (?P<end> \Z ) )
        """,
        re.VERBOSE | re.DOTALL | re.ASCII,
    )


class _Parser:
    """A parser that reads a statement only as far as it names changed tables."""

    def __init__(self, text: str, statement: Statement) -> None:
        self._statement = statement
        self._text = text
        self._pattern = _token_pattern(statement.sql_mode & (_ANSI_QUOTES | _NO_BACKSLASH_ESCAPES))
        self._end = 0  # of the current token
        self._group = self._raw = ""
        self._token = ""  # the current token: a word in upper case, or "" at the end
        self._advance()

    def changes(self) -> list[TableChange]:
        verb = self._advance()
        match verb:
            case "INSERT" | "REPLACE":
                self._skip(*_MODIFIERS, "INTO")
                table = self._name()
                if verb == "REPLACE":
                    return [TableChange(table, (_INSERT, _UPDATE, _DELETE))]
                # A search of the text is much faster than reading all the values.
                updates = self._statement.truncated or "DUPLICATE" in self._text.upper()
                return [TableChange(table, (_INSERT, _UPDATE) if updates else (_INSERT,))]
            case "LOAD":
                replaces = self._find("REPLACE", "INTO") == "REPLACE"
                self._find("TABLE")
                return [TableChange(self._name(), (_INSERT, _UPDATE, _DELETE) if replaces else (_INSERT,))]
            case "UPDATE":
                self._skip(*_MODIFIERS)
                return [TableChange(table, (_UPDATE,)) for table in self._joined_tables("SET")]
            case "DELETE":
                return [TableChange(table, (_DELETE,)) for table in self._deleted_tables()]
            case "WITH":
                self._find("UPDATE", "DELETE", "SELECT", consume=False)
                return self.changes()
            case "SET":  # MariaDB's SET STATEMENT … FOR; the others set passwords and roles
                return self.changes() if self._skip("STATEMENT") and self._find("FOR") else []
            case "CREATE" | "ALTER" | "DROP" | "RENAME":
                return self._definition(verb)
            case "TRUNCATE":
                self._skip("TABLE")
                return [TableChange(self._name(), (_DDL,))]
            case "OPTIMIZE" | "REPAIR" | "ANALYZE":
                if self._find(*_TABLES, "UPDATE", "DELETE", "INSERT", "REPLACE", consume=False) not in _TABLES:
                    return self.changes()  # MariaDB's ANALYZE executes the statement
                self._advance()
                return [TableChange(table, (_DDL,)) for table in self._names()]
            case _ if not verb or verb in _CHANGE_NO_TABLE:
                return []
        raise _NotUnderstoodError  # such as the SELECT that the server logs for a stored function that changes data

    def _definition(self, verb: str) -> list[TableChange]:
        replaces = self._skip("OR", "REPLACE")
        kind = self._find(*_TABLES, "DATABASE", "SCHEMA", "INDEX", "TRIGGER", *_OTHER_OBJECTS)
        if not kind:
            raise _NotUnderstoodError
        if self._skip("IF"):
            self._skip("NOT", "EXISTS")
        tables: list[TableName] = []
        if kind in ("DATABASE", "SCHEMA"):
            tables = [TableName(self._identifier(), None)] if verb == "DROP" or replaces else []
        elif kind == "INDEX" or (kind == "TRIGGER" and verb == "CREATE"):
            trigger = self._name() if kind == "TRIGGER" else ANY_TABLE
            self._find("ON")
            tables = [self._name(trigger.database)]
        elif kind in _TABLES and verb == "RENAME":
            tables = [self._name()]
            while self._find("TO", ","):
                tables.append(self._name())
        elif kind in _TABLES and verb == "DROP":
            tables = self._names()
        elif kind in _TABLES:
            tables = [self._name()]
            if kind == "TABLE" and verb == "ALTER":
                tables += self._other_altered_tables()
            elif kind == "TABLE" and self._has("SELECT"):
                return [TableChange(tables[0], (_DDL, _INSERT))]
        return [TableChange(table, (_DDL,)) for table in tables]

    def _other_altered_tables(self) -> Iterator[TableName]:
        """Yield the new name of a RENAME, and the table that a partition is exchanged with or converted to or from."""
        while word := self._find("RENAME", "TABLE"):
            if word == "TABLE" or self._token not in ("COLUMN", "INDEX", "KEY"):
                self._skip("TO", "AS", "=")
                yield self._name()

    def _deleted_tables(self) -> list[TableName]:
        """Read ``DELETE [aliases] FROM tables [USING tables]``. With USING, the first tables are aliases."""
        ends = ("WHERE", "ORDER", "LIMIT", "RETURNING")
        self._find("FROM")
        tables = self._joined_tables("USING", *ends)
        if self._skip("USING"):
            joined = self._token == "(" and self._has_join_before()
            return (tables if joined else []) + self._joined_tables(*ends, expect_name=not joined)
        return tables

    def _has_join_before(self) -> bool:
        """Return whether USING ( may belong to a join, and so lists columns."""
        return "JOIN" in self._text[: self._end].upper()

    def _joined_tables(self, *ends: str, expect_name: bool = True) -> list[TableName]:
        """Read table references up to one of the words `ends`, and return their tables, except those of subqueries."""
        tables = []
        while self._token and (expect_name or self._token not in ends):
            if not expect_name:
                expect_name = self._token in (",", "JOIN", "STRAIGHT_JOIN")
                if self._skip_one() == "FOR":  # an index hint: FOR JOIN, FOR ORDER BY
                    self._advance()
            elif self._token == "(":
                self._advance()
                if self._token in ("SELECT", "WITH", "VALUES", "TABLE"):
                    self._find(")")
                else:
                    tables += self._joined_tables(")")
                    self._advance()
                expect_name = False
            elif self._skip("{"):  # ODBC's { OJ … }
                self._advance()
            else:
                table, expect_name = self._name(), False
                if self._token != "(":  # not JSON_TABLE(…) or LATERAL (…)
                    tables.append(table)
        return tables

    def _names(self) -> list[TableName]:
        tables = [self._name()]
        while self._skip(","):
            tables.append(self._name())
        return tables

    def _name(self, database: str | None = None) -> TableName:
        self._skip(".")
        first = self._identifier()
        if self._skip("."):
            return TableName(first, None if self._skip("*") else self._identifier())
        return TableName(database or self._statement.database, first)

    def _identifier(self) -> str:
        group, raw = self._group, self._raw
        if group not in ("word", "quoted"):
            raise _NotUnderstoodError
        self._advance()
        return raw if group == "word" else raw[1:-1].replace(raw[0] * 2, raw[0])

    def _advance(self) -> str:
        """Move to the next token, and return the one that was current."""
        previous = self._token
        match = self._pattern.match(self._text, self._end)
        assert match is not None
        assert match.lastgroup is not None
        self._end, self._group, self._raw = match.end(), match.lastgroup, match[match.lastgroup]
        if self._statement.truncated and (self._end == len(self._text) or self._raw in ("'", '"', "`")):
            raise _NotUnderstoodError  # the part that was not read may name more tables
        self._token = self._raw.upper() if self._group == "word" else self._raw
        if previous == "." and self._group == "word":
            self._token = f"`{self._raw}`"  # after a dot, even a reserved word is a name
        return previous

    def _skip(self, *tokens: str) -> bool:
        """Move past any of `tokens`, and return whether there was one."""
        found = self._token in tokens
        while self._token in tokens:
            self._advance()
        return found

    def _skip_one(self) -> str:
        """Move past a token, or past everything in parentheses, and return the first token."""
        first = self._advance()
        depth = int(first == "(")
        while depth and self._token:
            depth += {"(": 1, ")": -1}.get(self._advance(), 0)
        return first

    def _find(self, *tokens: str, consume: bool = True) -> str:
        """Move to the first of `tokens` outside parentheses, and return it; "" if there is none."""
        while self._token and self._token not in tokens:
            self._skip_one()
        return self._advance() if consume else self._token

    def _has(self, word: str) -> bool:
        """Return whether `word` follows, in parentheses or not."""
        while self._token and self._token != word:
            self._advance()
        return bool(self._token)
