"""Reads the definitions of databases, views, routines, triggers and events. Functions raise ServerError.

A stored program's text comes from SHOW CREATE, because information_schema drops the escapes in its strings, and prints
emoji as question marks.

A view is read both ways, and is equal if either way is. information_schema has the text of its first parsing, which a
copy may spell otherwise once the tables have changed. SHOW CREATE parses it again, but then depends on whether the
privileges of its definer are in effect.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.errors import ER_VIEW_INVALID, NAMES_ARE_GONE, UNUSABLE_VIEW, QueryError, Refused
from kingbus_node.dbserver.fingerprints.model import Fingerprint, Kind, ObjectName, Part, Scope, digests
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.dbserver.fingerprints.spelling import AS_STORED, Spelling, common_expression
from kingbus_node.dbserver.fingerprints.tables import user_databases
from kingbus_node.dbserver.object_errors import GONE, READ_ONLY_TRANSACTION, is_about_object, is_unreadable
from kingbus_node.dbserver.queries import Queries, read_pages
from kingbus_node.dbserver.sql_words import (
    canonical_word,
    group_end,
    printed_tokens,
    typed_tokens,
    without_display_width,
)

_Record = Mapping[str, str | None]
_Parts = Mapping[Part, object]
_Found = Iterator[tuple[ObjectName, _Parts]]

_SETTINGS: Final = "DEFINER, SQL_MODE, CHARACTER_SET_CLIENT, COLLATION_CONNECTION"
_RETURNS: Final = re.compile(r"(?<=\)) RETURNS? [^\n]*\n")  # the server prints this line, and not always alike
_BEYOND_UTF8MB3: Final = re.compile(r"[\U00010000-\U0010ffff]")
_TEXT_COLUMNS: Final = {Kind.TRIGGER: "SQL Original Statement"}


def read_programs(
    snapshot: Snapshot, scope: Scope, spelling: Spelling = AS_STORED
) -> Iterator[tuple[ObjectName, Fingerprint]]:
    view_text = partial(_view_text, spelling=spelling)
    for database in user_databases(snapshot):
        for name, parts in _database(snapshot, database):
            if scope(name):
                yield name, Fingerprint(digests(parts))
        for read, show in ((_views, view_text), (_routines, _text), (_triggers, _text), (_events, _text)):
            for name, parts in read(snapshot, database):
                if scope(name) and (text := _unless_gone(snapshot, name, show)):
                    yield name, Fingerprint(digests({**parts, **text}))


def _unless_gone(snapshot: Snapshot, name: ObjectName, show: Callable[[Queries, ObjectName], _Parts]) -> _Parts | None:
    def read(server: Queries) -> _Parts:
        try:
            return show(server, name)
        except QueryError as error:
            if error.code != READ_ONLY_TRANSACTION:
                raise
        # To show a view, the server opens the tables of the functions that it calls, as those would.
        with snapshot.separate_session() as other:
            return show(other, name)

    try:
        return snapshot.wait(snapshot.start(read))
    except QueryError as error:
        if error.code in GONE:  # such as an event that has run for the last time
            return None
        raise QueryError(error.code, error.whole_text, f"cannot read {name.label}") from error


def _show_create(server: Queries, name: ObjectName) -> _Record:
    server.query(f"USE {quote_name(name.database)}")  # MySQL 5.7 fails to show some views without it
    return server.table(f"SHOW CREATE {name.kind.upper()} {quote_name(name.name)}")[0]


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
    for name, _ in server.query(f"SHOW FULL TABLES FROM {quote_name(database)} WHERE Table_type = 'VIEW'"):
        yield ObjectName(Kind.VIEW, database, str(name)), {}


def _view_text(server: Queries, name: ObjectName, spelling: Spelling) -> _Parts:
    """Return all parts of a view; none if it has just been dropped."""
    options = "CHECK_OPTION, SECURITY_TYPE"
    rows = server.table(
        f"SELECT TABLE_NAME, VIEW_DEFINITION, DEFINER, {options} FROM information_schema.VIEWS "
        f"WHERE TABLE_SCHEMA = {quote(name.database)} AND TABLE_NAME = {quote(name.name)}"
    )
    row = next((row for row in rows if row["TABLE_NAME"] == name.name), None)
    if row is None:
        return {}
    query = row["VIEW_DEFINITION"] or ""
    words = _plain_query(printed_tokens(query))
    stored = {
        Part.QUERY: common_expression(words) if spelling.is_evened else words,
        Part.OPTIONS: _values(row, options),
    }
    return {**stored, Part.DEFINER: row["DEFINER"], **_parsed_view(server, name, query)}


def _plain_query(words: Sequence[str]) -> list[str]:
    """Drop what a second parsing changes in a query: parentheses around joins, and the letter case of columns."""
    kept: list[str] = []
    groups: list[tuple[int, set[str]]] = []  # the place of each open parenthesis, and the words directly in it
    for word in words:
        if word == "(":
            groups.append((len(kept), set()))
        elif word == ")" and groups:
            start, inside = groups.pop()
            if inside & {"join", "straight_join"} and "select" not in inside:
                del kept[start]
                continue
        elif groups:
            groups[-1][1].add(word)
        kept.append(word.lower() if kept[-1:] == ["."] else word)
    return kept


def _parsed_view(server: Queries, name: ObjectName, query: str) -> _Parts:
    """Return the view as the server parses it now, and what information_schema lacks of it."""
    try:
        statement = _show_create(server, name)["Create View"] or ""
    except QueryError as error:
        if error.code in GONE or not is_about_object(error.code):
            raise
        return {Part.PARSED: "stale"} if error.code in UNUSABLE_VIEW else {}
    # No server can create a view of a table, column or function that is gone, so a copy has a stand-in for it.
    is_stale = any(code == str(ER_VIEW_INVALID) for _, code, _ in server.query("SHOW WARNINGS"))
    try:  # that warning is not reliable if the definer is missing or lacks privileges, so try with our own
        server.query("SET SESSION TRANSACTION READ ONLY")  # a server may call a function while it prepares
        server.query(f"PREPARE kingbus_view FROM {quote(query)}")
        # MariaDB loses the characters of a name that the view's character set lacks, but not in information_schema.
        is_stale = is_stale and statement.count("?") > query.count("?")
    except (QueryError, Refused) as error:
        is_stale = is_stale or error.code in NAMES_ARE_GONE
    words = printed_tokens(statement)
    return {
        Part.PARSED: "stale" if is_stale else words,
        Part.ALGORITHM: _after(words, "algorithm", "=")[:1],
        Part.COLUMNS: words[words.index("view") : words.index("as")],
        Part.BODY: sorted(set(_BEYOND_UTF8MB3.findall(statement))),
    }


def _routines(server: Queries, database: str) -> _Found:
    columns = f"ROUTINE_TYPE, ROUTINE_NAME, DTD_IDENTIFIER, {_SETTINGS}"
    for row in _select(server, "ROUTINES", "ROUTINE_SCHEMA", database, columns):
        # Letter case means nothing in these names, and MySQL 5.7 may show a routine by the name of its last call.
        name = ObjectName(Kind(str(row["ROUTINE_TYPE"]).lower()), database, str(row["ROUTINE_NAME"]).lower())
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


def _text(server: Queries, name: ObjectName) -> _Parts:
    """Return the parts of a stored program that the server keeps as they were typed."""
    try:
        row = _show_create(server, name)
    except QueryError as error:
        if not is_unreadable(error.code):
            raise
        return {Part.BODY: ["unreadable", _listed_body(server, name)]}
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


def _listed_body(server: Queries, name: ObjectName) -> str:
    """Return the text that information_schema has of a stored program."""
    kind = name.kind.upper() if name.kind in (Kind.TRIGGER, Kind.EVENT) else "ROUTINE"
    body = "ACTION_STATEMENT" if name.kind is Kind.TRIGGER else f"{kind}_DEFINITION"
    where = f"{kind}_SCHEMA = {quote(name.database)} AND {kind}_NAME = {quote(name.name)}"
    of_type = f" AND ROUTINE_TYPE = {quote(name.kind.upper())}" if kind == "ROUTINE" else ""
    return server.value(f"SELECT {body} FROM information_schema.{kind}S WHERE {where}{of_type}")


def _after(words: Sequence[str], *keywords: str) -> Sequence[str]:
    """Return the tokens after the first occurrence of the keywords; all if there is none."""
    for end in range(len(keywords), len(words)):
        if tuple(word.lower() for word in words[end - len(keywords) : end]) == keywords:
            return words[end:]
    return words
