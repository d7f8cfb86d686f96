"""Writes views so that each can be created.

A view needs the views that it selects from. The server also looks up the definers of those, and of the functions that
it calls, but a dump's accounts take effect only after the load. So these objects are SQL SECURITY INVOKER at first.
"""

import re
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.dbserver.dba.sql_dump.programs import as_created
from kingbus_node.dbserver.dba.sql_dump.session import DumpSession, to_bytes
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.errors import ER_VIEW_INVALID, NAMES_ARE_GONE, UNUSABLE_VIEW, QueryError
from kingbus_node.dbserver.facts.table_lists import read_view_texts
from kingbus_node.dbserver.object_errors import is_unreadable
from kingbus_node.util.sql_syntax import NAME, STRING

_REFERENCE: Final = re.compile(rf"{STRING}|({NAME})(?:\.({NAME}))?(\(?)", re.DOTALL)
_AS_DEFINER: Final = re.compile(rf"((?:{NAME}|[^`])*? SQL SECURITY )DEFINER ")
_PARTS: Final = re.compile(rf"((?:{NAME}|[^`])*? VIEW (?:{NAME}\.?)+ AS )(.*?)((?: WITH \w+ CHECK OPTION)?)", re.DOTALL)
_LOST_POSITION: Final = re.compile(r"(?: by |,)''(?![^ ,)])")
_QUERY_SHOWN: Final = 500  # characters
_GONE: Final = "`kingbus_stale_view`"


@dataclass(frozen=True, slots=True)
class View:
    database: str
    name: str
    shown: Mapping[str, str | None]  # its row of SHOW CREATE VIEW
    query: str  # in UTF-8, and with each table's database
    is_stale: bool  # it names a table, column or function that is gone, so no server would create it
    error: str = ""  # why the server cannot show it, if for another reason. It then counts as stale

    @property
    def warning(self) -> str:
        """The sentences for the user about a stale view."""
        if self.error:
            query = textwrap.shorten(to_bytes(self.query).decode(errors="replace"), _QUERY_SHOWN)
            return (
                f"The view {self.database}.{self.name} cannot be read: {self.error}. The dump has its query as a "
                "comment, and a stand-in that fails, so a copy will need --accept-differences. Drop it, or repair it "
                f"with CREATE OR REPLACE VIEW. Its query is: {query}"
            )
        return (
            f"The view {self.database}.{self.name} names a table, column or function that is gone, so no server can "
            "create it. The dump has its definition as a comment, and a stand-in that fails alike. Drop it, or "
            "repair it with CREATE OR REPLACE VIEW: a stand-in stays broken even if what it names comes back."
        )

    @property
    def full_name(self) -> str:
        return f"{quote_name(self.database)}.{quote_name(self.name)}"

    @property
    def statement(self) -> str:
        return self.shown.get("Create View") or self.query

    def references(self) -> tuple[set[str], set[str]]:
        """Return the full names, in lower case, of all that it may select from, and of all that it may call."""
        tables: set[str] = set()
        functions: set[str] = set()
        for first, second, call in _REFERENCE.findall(f"{self.query} {self.statement}"):
            name = f"{first}.{second}" if second else f"{quote_name(self.database)}.{first}"
            if call or second:
                (functions if call else tables).add(name.lower())
        return tables, functions


def read_views(session: DumpSession, database: str, names: Sequence[str]) -> list[View]:
    """Read views of one database. Raises ServerError."""
    if not names:
        return []
    queries = {view.table: query for view, query in read_view_texts(session, database).items()}
    session.query(f"USE {quote_name(database)}")  # a server fails to show some views without it
    views = [_read_view(session, database, name, queries.get(name, "")) for name in names]
    session.query("USE information_schema")  # SHOW CREATE leaves out the current database's name
    return views


def _read_view(session: DumpSession, database: str, name: str, query: str) -> View:
    try:
        (shown,) = session.table(f"SHOW CREATE VIEW {quote_name(name)}")
        is_stale = any(code == str(ER_VIEW_INVALID) for _, code, _ in session.query("SHOW WARNINGS"))
    except QueryError as error:
        if not is_unreadable(error.code):
            raise
        session.release_tables()
        return View(database, name, {}, query, is_stale=True, error="" if error.code in UNUSABLE_VIEW else str(error))
    shown = _with_positions(shown, query)
    # That warning is not reliable if the definer is missing or lacks privileges, so try the query with our own.
    if found := _PARTS.fullmatch(shown["Create View"] or ""):
        text = f"CONVERT(X'{to_bytes(found[2]).hex()}' USING {shown['character_set_client']})"
        try:
            session.query(f"SET @kingbus_query = {text}")
            session.query("PREPARE kingbus_view FROM @kingbus_query")
            is_stale = False
        except QueryError as error:
            is_stale = is_stale or error.code in NAMES_ARE_GONE
    session.release_tables()
    return View(database, name, shown, query, is_stale)


def _with_positions(shown: Mapping[str, str | None], query: str) -> Mapping[str, str | None]:
    """Take the query from information_schema if MariaDB has printed ORDER BY 1 as ORDER BY '', for such a definer."""
    found = _PARTS.fullmatch(shown["Create View"] or "")
    if found is None or len(_LOST_POSITION.findall(found[2])) <= len(_LOST_POSITION.findall(query)):
        return shown
    return {**shown, "Create View": f"{found[1]}{query}{found[3]}", "character_set_client": "utf8mb4"}


def spread_staleness(views: Sequence[View]) -> list[View]:
    """Return the views, of which those that select from a stale one are stale too."""
    stale: set[str] = set()
    for view in _in_order(views)[0]:
        if view.is_stale or not stale.isdisjoint(view.references()[0]):
            stale.add(view.full_name.lower())
    return [replace(view, is_stale=view.is_stale or not stale.isdisjoint(view.references()[0])) for view in views]


def write_views(session: DumpSession, views: Sequence[View], databases: Sequence[str]) -> Iterator[str]:
    """Yield the SQL, for a server that has the tables and functions of these `databases`. Raises ServerError."""
    ordered, inner = _in_order([view for view in views if not view.is_stale])
    called = {name for view in ordered for name in view.references()[1]}
    functions = [
        full_name
        for database, name in session.texts(
            "SELECT ROUTINE_SCHEMA, ROUTINE_NAME FROM information_schema.ROUTINES "
            "WHERE ROUTINE_TYPE = 'FUNCTION' AND SECURITY_TYPE = 'DEFINER'"
        )
        if database in databases and (full_name := f"{quote_name(database)}.{quote_name(name)}").lower() in called
    ]
    yield from (f"ALTER FUNCTION {name} SQL SECURITY INVOKER;\n" for name in functions)
    provisional = []
    for view in ordered:
        statement = view.statement
        if view.full_name in inner and (found := _AS_DEFINER.match(statement)):
            statement = f"{found[1]}INVOKER {statement[found.end() :]}"
            provisional.append(view)
        yield _create(view, statement)
    yield from (_create(view, view.statement) for view in reversed(provisional))
    yield from (f"ALTER FUNCTION {name} SQL SECURITY DEFINER;\n" for name in functions)
    yield from (_stand_in(view) for view in views if view.is_stale)


def _create(view: View, statement: str) -> str:
    replacing = statement.replace("CREATE ", "CREATE OR REPLACE ", 1)
    return f"USE {quote_name(view.database)};\n{as_created(replacing, view.shown)}"


def _stand_in(view: View) -> str:
    """Return SQL for a view that fails as the stale one does. A replayed DROP VIEW or ALTER VIEW needs its name."""
    comment = "".join(f"-- {line}\n" for line in view.statement.splitlines())
    return (
        f"-- This view was stale:\n{comment}USE {quote_name(view.database)};\n"
        f"CREATE TABLE {_GONE} (id INT PRIMARY KEY);\n"
        f"CREATE OR REPLACE VIEW {quote_name(view.name)} AS SELECT id FROM {_GONE};\nDROP TABLE {_GONE};\n"
    )


def _in_order(views: Sequence[View]) -> tuple[list[View], set[str]]:
    """Return the views, each after those that it selects from, and the full names of the latter."""
    by_name: dict[str, list[View]] = {}
    for view in views:
        by_name.setdefault(view.full_name.lower(), []).append(view)
    ordered: list[View] = []
    seen: set[str] = set()
    inner: set[str] = set()

    def visit(view: View) -> None:
        if view.full_name in seen:
            return
        seen.add(view.full_name)
        for name in sorted(view.references()[0]):
            for used in by_name.get(name, ()):
                if used is not view:
                    inner.add(used.full_name)
                    visit(used)
        ordered.append(view)

    for view in views:
        visit(view)
    return ordered, inner
