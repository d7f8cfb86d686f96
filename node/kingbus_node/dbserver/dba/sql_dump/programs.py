"""Writes routines, triggers and events, each under the settings that it was created with."""

import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from kingbus_node.binlog.tokens import Tokens
from kingbus_node.dbserver.dba.databases import has_table
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.sql_dump.session import LOAD_SETTINGS, READ_MODE, DumpSession
from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.object_errors import is_unreadable

_SETTINGS: Final = ("sql_mode", "time_zone", "character_set_client", "collation_connection")
_LIBRARIES: Final = "SELECT LIBRARY_SCHEMA, 'LIBRARY', LIBRARY_NAME, '' FROM information_schema.LIBRARIES"
_LISTS: Final = (
    "SELECT ROUTINE_SCHEMA, ROUTINE_TYPE, ROUTINE_NAME, ROUTINE_COMMENT FROM information_schema.ROUTINES ORDER BY 2, 3",
    "SELECT TRIGGER_SCHEMA, 'TRIGGER', TRIGGER_NAME, '' FROM information_schema.TRIGGERS ORDER BY 1, ACTION_ORDER, 3",
    "SELECT EVENT_SCHEMA, 'EVENT', EVENT_NAME, EVENT_COMMENT FROM information_schema.EVENTS ORDER BY 1, 3",
)
_NAME: Final = r"""(?:`(?:[^`]|``)*`|"(?:[^"]|"")*"|[^\s(`"@]+)"""
_ACCOUNT: Final = rf"{_NAME}(?:@{_NAME})?"
_HEAD: Final = re.compile(rf"\ACREATE (?:DEFINER={_ACCOUNT} )?\w+ {_NAME}(?: \w+ \w+ ON {_NAME})?")
_DEFINER: Final = re.compile(rf"\ACREATE DEFINER={_ACCOUNT}")
_RETURNS: Final = re.compile(r"\) RETURNS [^\n]*")
_COMMENT: Final = re.compile(r" COMMENT '(?:[^'\\]|''|\\.)*'(?=\n| DO )")


class UnreadableProgramError(OperationError):
    """A program that the server cannot show. The dump can go on without it, with this message as a warning."""


class Program(NamedTuple):
    database: str
    kind: str  # as SHOW CREATE names it
    name: str
    comment: str

    @property
    def full_name(self) -> str:
        return f"{quote_name(self.database)}.{quote_name(self.name)}"


class Trigger(NamedTuple):
    name: str
    settings: str  # the SET under which `statement` means what it did
    statement: str  # for a session that uses its database
    database_collation: str  # which its variables have


def list_programs(session: DumpSession) -> list[Program]:
    """Return the programs of all databases, in an order in which they can be created. Raises ServerError."""
    lists = (_LIBRARIES, *_LISTS) if has_table(session, "information_schema.LIBRARIES") else _LISTS
    return [Program(*row) for query in lists for row in session.texts(query)]


def write_program(session: DumpSession, program: Program, database_collation: str) -> Iterator[str]:
    """Yield the SQL, for a session that uses the program's database. Raises OperationError and ServerError."""
    is_package = program.kind.startswith("PACKAGE")
    if is_package:
        session.query("SET SESSION sql_mode = 'ORACLE'")
    try:
        (shown,) = session.table(f"SHOW CREATE {program.kind} {program.full_name}")
    except QueryError as error:
        if not is_unreadable(error.code):
            raise
        raise UnreadableProgramError(
            f"The {program.kind.lower()} {program.database}.{program.name} cannot be read: {error}. The dump does not "
            "create it, so a copy may need --accept-differences. Drop it, or create it again.",
            Reason.COPY,
        ) from error
    finally:
        if is_package:
            session.query(READ_MODE)
    text = shown["SQL Original Statement" if program.kind == "TRIGGER" else f"Create {program.kind.title()}"]
    if not text:
        raise OperationError(
            f"the server hides the definition of the {program.kind.lower()} {program.database}.{program.name}",
            Reason.PRIVILEGES,
            advice="Use an account that has SELECT on *.*",
        )
    # Its variables have the collation that the database had when it was created.
    collation = shown.get("Database Collation") or database_collation
    alter = f"ALTER DATABASE {quote_name(program.database)} COLLATE "
    if collation != database_collation:
        yield f"{alter}{collation};\n"
    if is_package:
        yield "SET sql_mode = 'ORACLE';\n"
    yield f"DROP {program.kind} IF EXISTS {quote_name(program.name)};\n"
    yield as_created(_in_client_charset(session, program, text, shown.get("character_set_client") or ""), shown)
    if collation != database_collation:
        yield f"{alter}{database_collation};\n"


def write_stand_in(routine: Program) -> str:
    """Return the SQL for a procedure or function that only fails. A replayed GRANT needs its name."""
    fail = "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'the copy lacks this routine of its provider'"
    body = f"RETURNS INT NO SQL BEGIN {fail}; RETURN 0; END" if routine.kind == "FUNCTION" else fail
    name = quote_name(routine.name)
    statement = f"CREATE {routine.kind} {name}() {body}"
    return f"DROP {routine.kind} IF EXISTS {name};\n{as_created(statement, {'sql_mode': ''})}"


def read_trigger(session: DumpSession, program: Program, table: str) -> Trigger:
    """Return a trigger as it is created on another `table` of its database. Raises ServerError."""
    (shown,) = session.table(f"SHOW CREATE TRIGGER {program.full_name}")
    charset = shown["character_set_client"] or ""
    text = _in_client_charset(session, program, shown["SQL Original Statement"] or "", charset)
    tokens = Tokens(text, None, 0, truncated=False)
    tokens.find("ON")
    start = tokens.span[0]
    tokens.name()
    statement = f"{text[:start]}{_converted(session, quote_name(table), charset)} {text[tokens.span[0] :]}"
    return Trigger(program.name, _settings(shown), statement, shown["Database Collation"] or "")


def _converted(session: DumpSession, text: str, charset: str) -> str:
    try:
        printed = text.encode()
    except UnicodeEncodeError:  # it is not UTF-8, so this server has kept the client's bytes
        return text
    converted = session.value(f"SELECT HEX(CONVERT(_utf8mb4 X'{printed.hex()}' USING {quote_name(charset)}))")
    return bytes.fromhex(converted).decode(errors="surrogateescape")


def _in_client_charset(session: DumpSession, program: Program, statement: str, charset: str) -> str:
    """Return a program's statement wholly in the character set of the client that created it.

    SHOW CREATE has the parameters and the body as that client sent them, but may print the rest in UTF-8.
    """
    if charset in ("", "binary") or charset.startswith("utf8"):
        return statement

    def convert(part: re.Match[str]) -> str:
        return _converted(session, part[0], charset)

    # MariaDB keeps a trigger's names as they were sent too, and those bytes may happen to be valid UTF-8.
    head = _DEFINER if program.kind == "TRIGGER" and session.dialect.is_mariadb else _HEAD
    statement = head.sub(convert, statement)
    if program.kind == "FUNCTION":
        statement = _RETURNS.sub(convert, statement, count=1)
    return _COMMENT.sub(convert, statement, count=1) if program.comment else statement


def _settings(shown: Mapping[str, str | None]) -> str:
    return "SET " + ", ".join(f"{name} = {quote(shown[name] or '')}" for name in _SETTINGS if name in shown)


def as_created(statement: str, shown: Mapping[str, str | None]) -> str:
    """Return SQL that runs a statement under the settings in a row of SHOW CREATE."""
    delimiter = ";;"
    while delimiter in statement:
        delimiter += "$"
    # The delimiter has a line of its own, because the statement may end in a comment.
    return f"{_settings(shown)};\nDELIMITER {delimiter}\n{statement}\n{delimiter}\nDELIMITER ;\n{LOAD_SETTINGS}"
