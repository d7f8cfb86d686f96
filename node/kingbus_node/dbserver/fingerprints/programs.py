"""Reads the definitions of databases, views, routines, triggers and events. Functions raise ServerError.

A view comes from information_schema, which also shows one whose tables are gone. The text of a stored program comes
from SHOW CREATE, because information_schema drops the escapes in its strings, and prints emoji as question marks.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.fingerprints.model import Fingerprint, Kind, ObjectName, Part, Scope, digests
from kingbus_node.dbserver.fingerprints.snapshot import read_pages
from kingbus_node.dbserver.fingerprints.sql_text import (
    canonical_word,
    group_end,
    printed_tokens,
    typed_tokens,
    without_display_width,
)
from kingbus_node.dbserver.fingerprints.tables import user_databases
from kingbus_node.dbserver.queries import Queries

_Record = Mapping[str, str | None]
_Parts = Mapping[Part, object]
_Found = Iterator[tuple[ObjectName, _Parts]]

_SETTINGS: Final = "DEFINER, SQL_MODE, CHARACTER_SET_CLIENT, COLLATION_CONNECTION"
_RETURNS: Final = re.compile(r"(?<=\)) RETURNS? [^\n]*\n")  # the server prints this line, and not always alike
_GONE: Final = (1305, 1360, 1539)  # the errors for a routine, a trigger and an event that does not exist
_TEXT_COLUMNS: Final = {Kind.TRIGGER: "SQL Original Statement"}


def read_programs(server: Queries, scope: Scope) -> Iterator[tuple[ObjectName, Fingerprint]]:
    for database in user_databases(server):
        for read in (_database, _views):
            yield from ((name, Fingerprint(digests(parts))) for name, parts in read(server, database) if scope(name))
        for read in (_routines, _triggers, _events):
            for name, parts in read(server, database):
                if scope(name) and (text := _text(server, name)):
                    yield name, Fingerprint(digests({**parts, **text}))


def _select(server: Queries, table: str, schema_column: str, database: str, columns: str) -> Iterator[_Record]:
    """Yield a database's rows of an information_schema table. Some servers also match names in other letter case."""
    where = f"{schema_column} = {quote(database)}"
    rows = read_pages(server, f"SELECT {schema_column} AS db, {columns} FROM information_schema.{table} WHERE {where}")
    return (row for row in rows if row["db"] == database)


def _values(row: _Record, columns: str) -> list[str | None]:
    return [row[column] for column in columns.split(", ")]


def _database(server: Queries, database: str) -> _Found:
    for row in _select(server, "SCHEMATA", "SCHEMA_NAME", database, "DEFAULT_COLLATION_NAME"):
        collation = canonical_word(row["DEFAULT_COLLATION_NAME"] or "")
        yield ObjectName(Kind.DATABASE, database), {Part.COLLATIONS: collation}


def _views(server: Queries, database: str) -> _Found:
    options = "CHECK_OPTION, SECURITY_TYPE"
    for row in _select(server, "VIEWS", "TABLE_SCHEMA", database, f"TABLE_NAME, VIEW_DEFINITION, DEFINER, {options}"):
        parts = {
            Part.QUERY: printed_tokens(row["VIEW_DEFINITION"] or ""),
            Part.OPTIONS: _values(row, options),
            Part.DEFINER: row["DEFINER"],
        }
        yield ObjectName(Kind.VIEW, database, str(row["TABLE_NAME"])), parts


def _routines(server: Queries, database: str) -> _Found:
    columns = f"ROUTINE_TYPE, ROUTINE_NAME, DTD_IDENTIFIER, {_SETTINGS}"
    for row in _select(server, "ROUTINES", "ROUTINE_SCHEMA", database, columns):
        name = ObjectName(Kind(str(row["ROUTINE_TYPE"]).lower()), database, str(row["ROUTINE_NAME"]))
        yield name, {Part.RESULT: without_display_width(printed_tokens(row["DTD_IDENTIFIER"] or "")), **_settings(row)}


def _triggers(server: Queries, database: str) -> _Found:
    options = "ACTION_TIMING, EVENT_MANIPULATION, ACTION_ORDER"
    columns = f"TRIGGER_NAME, EVENT_OBJECT_TABLE, {options}, {_SETTINGS}"
    for row in _select(server, "TRIGGERS", "EVENT_OBJECT_SCHEMA", database, columns):
        name = ObjectName(Kind.TRIGGER, database, str(row["TRIGGER_NAME"]), str(row["EVENT_OBJECT_TABLE"]))
        yield name, {Part.OPTIONS: _values(row, options), **_settings(row)}


def _events(server: Queries, database: str) -> _Found:
    # Not the status: replication disables every event, and a server disables one that has run for the last time.
    schedule = "TIME_ZONE, EXECUTE_AT, INTERVAL_VALUE, INTERVAL_FIELD, STARTS, ENDS"
    options = "ON_COMPLETION, EVENT_COMMENT"
    for row in _select(server, "EVENTS", "EVENT_SCHEMA", database, f"EVENT_NAME, {schedule}, {options}, {_SETTINGS}"):
        parts = {Part.SCHEDULE: _values(row, schedule), Part.OPTIONS: _values(row, options), **_settings(row)}
        yield ObjectName(Kind.EVENT, database, str(row["EVENT_NAME"])), parts


def _settings(row: _Record) -> _Parts:
    # mysqldump 8 strips this mode, which MySQL 8 no longer has.
    modes = sorted(set((row["SQL_MODE"] or "").split(",")) - {"NO_AUTO_CREATE_USER", ""})
    charsets = [canonical_word(name or "") for name in _values(row, "CHARACTER_SET_CLIENT, COLLATION_CONNECTION")]
    return {Part.DEFINER: row["DEFINER"], Part.SETTINGS: [modes, charsets]}


def _text(server: Queries, name: ObjectName) -> _Parts | None:
    """Return the parts of a program that the server keeps as they were typed; None if the program has just gone."""
    try:
        row = server.table(f"SHOW CREATE {name.kind.upper()} {quote_name(name.database)}.{quote_name(name.name)}")[0]
    except QueryError as error:
        if error.code in _GONE:
            return None
        raise QueryError(error.code, f"cannot read {name.label}: {error.text}") from error
    statement = row[_TEXT_COLUMNS.get(name.kind, f"Create {name.kind.title()}")] or ""
    if name.kind is Kind.FUNCTION:
        statement = _RETURNS.sub(" ", statement, count=1)
    words = typed_tokens(statement, row["sql_mode"] or "")
    while words and words[-1] == ";":
        words.pop()
    match name.kind:
        case Kind.TRIGGER:
            body = _after(words, "for", "each", "row")
            return {Part.BODY: body[2:] if body and body[0].lower() in ("follows", "precedes") else body}
        case Kind.EVENT:
            return {Part.BODY: _after(words, "do")}
        case _:
            rest = _after(words, *name.kind.split())[1:]
            end = group_end(rest, 0) if "(" in rest[:1] else 0
            return {Part.PARAMETERS: rest[:end], Part.BODY: rest[end:]}


def _after(words: Sequence[str], *keywords: str) -> Sequence[str]:
    """Return the tokens after the first occurrence of the keywords; all if there is none."""
    for end in range(len(keywords), len(words)):
        if tuple(word.lower() for word in words[end - len(keywords) : end]) == keywords:
            return words[end:]
    return words
