"""Reads the definitions of databases, views, routines, triggers and events. Functions raise ServerError.

They come from information_schema, which also shows a view whose tables are gone.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Final

from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.fingerprints.model import Fingerprint, Kind, ObjectName, Part, Scope, digests
from kingbus_node.dbserver.fingerprints.sql_text import canonical_word, printed_tokens, tokens, without_display_width
from kingbus_node.dbserver.fingerprints.tables import user_databases
from kingbus_node.dbserver.queries import Queries

_Record = Mapping[str, str | None]
_Parts = Mapping[Part, object]
_SETTINGS: Final = "DEFINER, SQL_MODE, CHARACTER_SET_CLIENT, COLLATION_CONNECTION"


def read_programs(server: Queries, scope: Scope) -> Iterator[tuple[ObjectName, Fingerprint]]:
    for database in user_databases(server):
        for read in (_database, _views, _routines, _triggers, _events):
            for name, parts in read(server, database):
                if scope(name):
                    yield name, Fingerprint(digests(parts))


def _select(server: Queries, table: str, schema_column: str, database: str, columns: str) -> Iterator[_Record]:
    """Yield a database's rows of an information_schema table. Some servers also match names in other letter case."""
    where = f"{schema_column} = {quote(database)}"
    rows = server.table(f"SELECT {schema_column} AS db, {columns} FROM information_schema.{table} WHERE {where}")
    return (row for row in rows if row["db"] == database)


def _values(row: _Record, columns: str) -> list[str | None]:
    return [row[column] for column in columns.split(", ")]


def _database(server: Queries, database: str) -> Iterator[tuple[ObjectName, _Parts]]:
    for row in _select(server, "SCHEMATA", "SCHEMA_NAME", database, "DEFAULT_COLLATION_NAME"):
        collation = canonical_word(row["DEFAULT_COLLATION_NAME"] or "")
        yield ObjectName(Kind.DATABASE, database), {Part.COLLATIONS: collation}


def _views(server: Queries, database: str) -> Iterator[tuple[ObjectName, _Parts]]:
    options = "CHECK_OPTION, SECURITY_TYPE"
    for row in _select(server, "VIEWS", "TABLE_SCHEMA", database, f"TABLE_NAME, VIEW_DEFINITION, DEFINER, {options}"):
        parts = {
            Part.QUERY: printed_tokens(row["VIEW_DEFINITION"] or ""),
            Part.OPTIONS: _values(row, options),
            Part.DEFINER: row["DEFINER"],
        }
        yield ObjectName(Kind.VIEW, database, str(row["TABLE_NAME"])), parts


def _routines(server: Queries, database: str) -> Iterator[tuple[ObjectName, _Parts]]:
    options = "IS_DETERMINISTIC, SQL_DATA_ACCESS, SECURITY_TYPE, ROUTINE_COMMENT"
    columns = f"ROUTINE_TYPE, ROUTINE_NAME, ROUTINE_DEFINITION, {options}, {_SETTINGS}"
    routines = list(_select(server, "ROUTINES", "ROUTINE_SCHEMA", database, columns))
    parameters = _parameters(server, database) if routines else {}
    for row in routines:
        kind, name = str(row["ROUTINE_TYPE"]), str(row["ROUTINE_NAME"])
        parts = {Part.PARAMETERS: parameters.get((kind, name)), Part.OPTIONS: _values(row, options)}
        yield ObjectName(Kind(kind.lower()), database, name), {**parts, **_program(row, "ROUTINE_DEFINITION")}


def _parameters(server: Queries, database: str) -> Mapping[tuple[str, str], object]:
    """Return the parameters of each routine, by its type and name. A function's first one is its result."""
    columns = "ROUTINE_TYPE, SPECIFIC_NAME, ORDINAL_POSITION, PARAMETER_MODE, PARAMETER_NAME, DTD_IDENTIFIER"
    rows = _select(server, "PARAMETERS", "SPECIFIC_SCHEMA", database, columns)
    found = defaultdict(list)
    for row in sorted(rows, key=lambda row: int(row["ORDINAL_POSITION"] or 0)):
        data_type = without_display_width(printed_tokens(row["DTD_IDENTIFIER"] or ""))
        routine = str(row["ROUTINE_TYPE"]), str(row["SPECIFIC_NAME"])
        found[routine].append([row["PARAMETER_MODE"], row["PARAMETER_NAME"], data_type])
    return found


def _triggers(server: Queries, database: str) -> Iterator[tuple[ObjectName, _Parts]]:
    options = "ACTION_TIMING, EVENT_MANIPULATION, ACTION_ORDER"
    columns = f"TRIGGER_NAME, EVENT_OBJECT_TABLE, ACTION_STATEMENT, {options}, {_SETTINGS}"
    for row in _select(server, "TRIGGERS", "EVENT_OBJECT_SCHEMA", database, columns):
        name = ObjectName(Kind.TRIGGER, database, str(row["TRIGGER_NAME"]), str(row["EVENT_OBJECT_TABLE"]))
        yield name, {Part.OPTIONS: _values(row, options), **_program(row, "ACTION_STATEMENT")}


def _events(server: Queries, database: str) -> Iterator[tuple[ObjectName, _Parts]]:
    # Not the status: replication disables every event, and a server disables one that has run for the last time.
    schedule = "TIME_ZONE, EXECUTE_AT, INTERVAL_VALUE, INTERVAL_FIELD, STARTS, ENDS"
    options = "ON_COMPLETION, EVENT_COMMENT"
    columns = f"EVENT_NAME, EVENT_DEFINITION, {schedule}, {options}, {_SETTINGS}"
    for row in _select(server, "EVENTS", "EVENT_SCHEMA", database, columns):
        parts = {Part.SCHEDULE: _values(row, schedule), Part.OPTIONS: _values(row, options)}
        yield ObjectName(Kind.EVENT, database, str(row["EVENT_NAME"])), {**parts, **_program(row, "EVENT_DEFINITION")}


def _program(row: _Record, body_column: str) -> _Parts:
    # Client programs strip comments, and mysqldump 8 strips this mode, which MySQL 8 no longer has.
    body = tokens(row[body_column] or "")
    while body and body[-1] == ";":
        body.pop()
    modes = sorted(set((row["SQL_MODE"] or "").split(",")) - {"NO_AUTO_CREATE_USER", ""})
    charsets = [canonical_word(name or "") for name in _values(row, "CHARACTER_SET_CLIENT, COLLATION_CONNECTION")]
    return {Part.BODY: body, Part.DEFINER: row["DEFINER"], Part.SETTINGS: [modes, charsets]}
