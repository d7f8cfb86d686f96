"""Read the statement of a QUERY event, and find the tables that it changes.

The server has executed the statement, so it is valid, and a few keywords are enough to find the names. The answer errs
towards too many tables: a multi-table UPDATE or DELETE counts for every table that it joins, every executable comment
counts as code, and a statement that is not understood may change `ANY_TABLE`. The text does not show what triggers,
stored functions, views and foreign keys change in turn.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from kingbus_node.binlog.collations import codec_of
from kingbus_node.binlog.constants import HEADER_LENGTH, EventFlag, EventType
from kingbus_node.binlog.statement_kind import DEFINING, TABLES, read_kind
from kingbus_node.binlog.statements import DATABASES, QUERY_HEADER, TIME_ZONE, status_variables
from kingbus_node.binlog.stream import Reader, unpack_zlib
from kingbus_node.binlog.table_names import ANY_TABLE, ChangeKind, TableName
from kingbus_node.binlog.tokens import NotUnderstoodError, Tokens

STATEMENT_EVENTS: Final = (EventType.QUERY, EventType.QUERY_COMPRESSED, EventType.EXECUTE_LOAD_QUERY)
MAX_STATEMENT: Final = 1 << 20  # the bytes of a statement that are read

_LOAD_HEADER: Final = 13  # what EXECUTE_LOAD_QUERY adds to the post-header
_SQL_MODE, _CHARSETS = 1, 4  # status variables

_INSERT, _UPDATE, _DELETE, _DDL = ChangeKind
_ANY_KIND: Final = (_UPDATE, _INSERT, _DELETE, _DDL)
_CHANGE_NO_TABLE: Final = frozenset(
    ["BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT", "RELEASE", "XA", "GRANT", "REVOKE", "FLUSH", "INSTALL", "UNINSTALL"]
)
_MODIFIERS: Final = ("LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "IGNORE")
_DATABASE_OPTIONS: Final = ("DEFAULT", "CHARACTER", "CHAR", "CHARSET", "COLLATE", "ENCRYPTION", "READ", "COMMENT")


class Statement(NamedTuple):
    """A statement, and the session's settings that decide how to read it."""

    data: bytes  # at most `MAX_STATEMENT` bytes
    database: str | None = None  # the default database
    collation: int | None = None
    sql_mode: int = 0
    truncated: bool = False
    schema: str = ""  # the event's database, which for ALTER DATABASE is not the default one
    error: int = 0  # with which it ended on the source
    databases: tuple[str, ...] = ()  # all that it used, also through triggers, views and functions; or none if unknown
    time_zone: str = ""  # the session's, if the statement has used it

    @classmethod
    def read(cls, event: Reader) -> Statement:
        """Read one of `STATEMENT_EVENTS`, from its header up to its checksum. Raises BinlogError."""
        header = event.read(HEADER_LENGTH)
        post = event.read(QUERY_HEADER)
        if header[4] == EventType.EXECUTE_LOAD_QUERY:
            event.read(_LOAD_HEADER)
        variables = status_variables(event.read(int.from_bytes(post[11:], "little")), until=DATABASES)
        database = event.read(post[8] + 1)[:-1].decode("utf-8", "replace")
        text = Reader(unpack_zlib(event)) if header[4] == EventType.QUERY_COMPRESSED else event
        data = text.read_up_to(MAX_STATEMENT)
        return cls(
            data,
            database if database and not header[17] & EventFlag.SUPPRESS_USE.value else None,
            int.from_bytes(variables.get(_CHARSETS, b"")[:2], "little") or None,
            int.from_bytes(variables.get(_SQL_MODE, b""), "little"),
            not text.at_end(),
            database,
            int.from_bytes(post[9:11], "little"),
            tuple(variables.get(DATABASES, b"").decode("utf-8", "replace").split("\0")[:-1]),
            variables.get(TIME_ZONE, b"").decode("utf-8", "replace"),
        )

    @property
    def text(self) -> str:
        return self.data.decode(codec_of(self.collation), "replace")

    @property
    def readings(self) -> list[str]:
        """The texts that it may be: the server writes DROP TABLE in UTF-8, whatever the session uses."""
        texts = [self.text]
        if not self.data.isascii():
            with suppress(UnicodeDecodeError):
                texts.append(self.data.decode())
        return list(dict.fromkeys(texts))


class TableChange(NamedTuple):
    table: TableName
    kinds: tuple[ChangeKind, ...]  # what the statement may do to the table, the most likely first


def changed_tables(statement: Statement) -> list[TableChange]:
    """Return the tables that a statement changes or may change."""
    changes: list[TableChange] = []
    for text in statement.readings:
        try:
            changes += ChangeParser(text, statement).changes()
        except NotUnderstoodError, RecursionError:
            changes.append(TableChange(ANY_TABLE, _ANY_KIND))
    return list(dict.fromkeys(changes))


class ChangeParser(Tokens):
    """A parser that reads one of a statement's `readings` only as far as it names changed tables."""

    def __init__(self, text: str, statement: Statement) -> None:
        super().__init__(text, statement.database, statement.sql_mode, truncated=statement.truncated)
        self._statement = statement
        # `changes` fills in the rest.
        self.verb = ""
        self.kind = ""  # of the object that CREATE, ALTER, DROP or RENAME names, such as TABLE or USER
        self.subject = ANY_TABLE  # that database or trigger
        self.like: TableName | None = None  # in CREATE TABLE … LIKE
        self.temporary = self.if_exists = self.replaces = False

    def changes(self) -> list[TableChange]:
        self.verb, self.kind, self.replaces, self.temporary = read_kind(self)
        match verb := self.verb:
            case "INSERT" | "REPLACE":
                self.skip(*_MODIFIERS, "INTO")
                table = self.name()
                if verb == "REPLACE":
                    return [TableChange(table, (_INSERT, _UPDATE, _DELETE))]
                # A search of the text is much faster than reading all the values.
                updates = self._statement.truncated or "DUPLICATE" in self._text.upper()
                return [TableChange(table, (_INSERT, _UPDATE) if updates else (_INSERT,))]
            case "LOAD":
                replaces = self.find("REPLACE", "INTO") == "REPLACE"
                self.find("TABLE")
                return [TableChange(self.name(), (_INSERT, _UPDATE, _DELETE) if replaces else (_INSERT,))]
            case "UPDATE":
                self.skip(*_MODIFIERS)
                return [TableChange(table, (_UPDATE,)) for table in self._joined_tables("SET")]
            case "DELETE":
                return [TableChange(table, (_DELETE,)) for table in self._deleted_tables()]
            case _ if verb in DEFINING:
                return self._definition(verb)
            case "TRUNCATE":
                self.skip("TABLE")
                return [TableChange(self.name(), (_DDL,))]
            case "OPTIMIZE" | "REPAIR" | "ANALYZE":
                if self.find(*TABLES, "UPDATE", "DELETE", "INSERT", "REPLACE", consume=False) not in TABLES:
                    return self.changes()  # MariaDB's ANALYZE executes the statement
                self.advance()
                return [TableChange(table, (_DDL,)) for table in self.names()]
            case _ if verb in ("", "SET") or verb in _CHANGE_NO_TABLE:  # the logged SETs are of passwords and roles
                return []
        raise NotUnderstoodError  # such as the SELECT that the server logs for a stored function that changes data

    def _definition(self, verb: str) -> list[TableChange]:
        if not (kind := self.kind):
            raise NotUnderstoodError
        self.if_exists = self.skip("IF") and self.skip("NOT", "EXISTS")
        tables: list[TableName] = []
        if kind in ("DATABASE", "SCHEMA"):
            unnamed = verb == "ALTER" and self.token in _DATABASE_OPTIONS
            self.subject = TableName(self._statement.schema if unnamed else self.identifier(), None)
            tables = [self.subject] if verb == "DROP" or self.replaces else []
        elif kind in ("INDEX", "TRIGGER"):
            self.subject = self.name() if kind == "TRIGGER" else ANY_TABLE
            tables = [self.name(self.subject.database)] if self.find("ON") else []
        elif kind in TABLES and verb == "RENAME":
            tables = [self.name()]
            while self.find("TO", ","):
                tables.append(self.name())
        elif kind in TABLES and verb == "DROP":
            tables = self.names()
        elif kind in TABLES:
            tables = [self.name()]
            if kind == "TABLE" and verb == "ALTER":
                tables += self._other_altered_tables()
            elif kind == "TABLE" and (self.skip("LIKE") or (self.skip("(") and self.skip("LIKE"))):
                self.like = self.name()
            elif kind == "TABLE" and self.has("SELECT"):
                return [TableChange(tables[0], (_DDL, _INSERT))]
        return [TableChange(table, (_DDL,)) for table in tables]

    def _other_altered_tables(self) -> Iterator[TableName]:
        """Yield the new name of a RENAME, and the table that a partition is exchanged with or converted to or from."""
        while word := self.find("RENAME", "TABLE"):
            if word == "TABLE" or self.token not in ("COLUMN", "INDEX", "KEY"):
                self.skip("TO", "AS", "=")
                yield self.name()

    def _deleted_tables(self) -> list[TableName]:
        """Read ``DELETE [aliases] FROM tables [USING tables]``. With USING, the first tables are aliases."""
        ends = ("WHERE", "ORDER", "LIMIT", "RETURNING")
        self.find("FROM")
        tables = self._joined_tables("USING", *ends)
        if self.skip("USING"):
            joined = self.token == "(" and self._has_join_before()
            return (tables if joined else []) + self._joined_tables(*ends, expect_name=not joined)
        return tables

    def _has_join_before(self) -> bool:
        """Return whether USING ( may belong to a join, and so lists columns."""
        return "JOIN" in self.text_so_far.upper()

    def _joined_tables(self, *ends: str, expect_name: bool = True) -> list[TableName]:
        """Read table references up to one of the words `ends`, and return their tables, except those of subqueries."""
        tables = []
        while self.token and (expect_name or self.token not in ends):
            if not expect_name:
                expect_name = self.token in (",", "JOIN", "STRAIGHT_JOIN")
                if self.skip_one() == "FOR":  # an index hint: FOR JOIN, FOR ORDER BY
                    self.advance()
            elif self.token == "(":
                self.advance()
                if self.token in ("SELECT", "WITH", "VALUES", "TABLE"):
                    self.find(")")
                else:
                    tables += self._joined_tables(")")
                    self.advance()
                expect_name = False
            elif self.skip("{"):  # ODBC's { OJ … }
                self.advance()
            else:
                table = self.name()
                expect_name = False
                if self.token != "(":  # not JSON_TABLE(…) or LATERAL (…)
                    tables.append(table)
        return tables
