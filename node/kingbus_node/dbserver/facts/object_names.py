"""The names of a server's databases, tables, views and stored programs."""

import unicodedata
from collections.abc import Iterable
from typing import Final

from kingbus_node.dbserver.queries import Queries

_LISTS: Final = (
    ("SCHEMATA", "'database'", "SCHEMA_NAME", "''"),
    ("TABLES", "'table'", "TABLE_SCHEMA", "TABLE_NAME"),
    ("ROUTINES", "ROUTINE_TYPE", "ROUTINE_SCHEMA", "ROUTINE_NAME"),
    ("TRIGGERS", "'trigger'", "TRIGGER_SCHEMA", "TRIGGER_NAME"),
    ("EVENTS", "'event'", "EVENT_SCHEMA", "EVENT_NAME"),
)
"""The tables of information_schema, with the SQL for an object's kind, database and name. No user's table is opened."""
_KINDS: Final = frozenset({"database", "table", "procedure", "function", "package", "package body", "trigger", "event"})

_Name = tuple[str, str, str]


class ObjectNames:
    """`exact` has each object's kind, database and name. Views and sequences count as tables."""

    def __init__(self, names: Iterable[_Name]) -> None:
        self.exact = frozenset(names)
        self._folded = {_fold(*name) for name in self.exact}

    def may_have(self, kind: str, database: str, name: str = "") -> bool:
        """Return False only if the server had no such object, however it treats letter case and accents."""
        folded = _fold("table" if kind == "view" else kind, database, name)
        return folded[0] not in _KINDS or folded in self._folded


def read_object_names(server: Queries) -> ObjectNames:
    """Raises ServerError."""
    names = []
    for table, *columns in _LISTS:
        # A comparison in information_schema may ignore the case, and so leave out a user's database Sys.
        others = f"CAST({columns[1]} AS BINARY) NOT IN ('sys', 'information_schema', 'performance_schema')"
        for row in server.query(f"SELECT {', '.join(columns)} FROM information_schema.{table} WHERE {others}"):
            kind, database, name = map(str, row)
            names.append((kind.lower(), database, name))
    return ObjectNames(names)


def _fold(kind: str, database: str, name: str) -> _Name:
    def plain(text: str) -> str:
        if not text.isascii():
            text = "".join(one for one in unicodedata.normalize("NFD", text) if not unicodedata.combining(one))
        return text.casefold()

    return kind.lower(), plain(database), plain(name)
