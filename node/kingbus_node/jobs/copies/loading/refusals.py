"""The objects and rows that a server has refused during a load, in words for the user."""

import re
import textwrap
import threading
from collections import Counter
from typing import Final

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.errors import QueryError

_MOST: Final = 50  # objects, and tables with rows, that are named
_ROWS_SHOWN: Final = 3  # of each table
_SQL_BYTES: Final = 4000
_ROW_BYTES: Final = 600
_SHORTEST_HASH: Final = 16
_LITERAL: Final = re.compile(r"""`[^`]*`|(['"])(?:(?!\1)[^\\]|\\.?|\1\1)*+\1?|\b0x\w+""", re.DOTALL)
_HAS_SECRET: Final = re.compile(
    r"""\b(?:IDENTIFIED|authentication_string)\b|(?:PASSWORD|CONNECTION)`?\s*(?:[=('"]|FOR\b)""", re.IGNORECASE
)
_HIDDEN: Final = "'...'"
NOT_CREATED: Final = " could not be created: "


class Refusals:
    """Those of one load, in bounded size and without secrets. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._objects: dict[str, str] = {}
        self._rows: dict[tuple[str, str], list[tuple[str, str]]] = {}
        self._row_counts: Counter[tuple[str, str]] = Counter()
        self._has_more = False

    def add_object(self, label: str, sql: bytes, error: QueryError, remark: str = "") -> None:
        """Record a statement, unless its object has an earlier one. `label` is as in ``view shop.latest``."""
        text = _shorten(sql, _SQL_BYTES)
        # The statement may have a password, as in CREATE USER or the CONNECTION of a FEDERATED table.
        if _HAS_SECRET.search(sql.decode(errors="replace")):
            text = _without_values(text, shortest=0)
        with self._lock:
            if label in self._objects or self._has_room():
                self._objects.setdefault(label, _entry(f"{label}{NOT_CREATED}{error}{remark}", text))

    def add_rows(self, table: tuple[str, str], sql: bytes, error: QueryError, count: int = 1) -> None:
        """Record `count` rows that a table has refused. Only the first few statements of each table are kept."""
        with self._lock:
            if table in self._rows or self._has_room():
                self._row_counts[table] += count
                if len(shown := self._rows.setdefault(table, [])) < _ROWS_SHOWN:
                    shown.append((str(error), _without_values(_shorten(sql, _ROW_BYTES), _SHORTEST_HASH)))

    def lines(self) -> list[str]:
        """Return a difference for each object: a line with its name and the server's error, and then its SQL."""
        with self._lock:
            found = []
            for table, shown in self._rows.items():
                count = self._row_counts[table]
                what = f"{count:,} {'row' if count == 1 else 'rows'} of table {TableName(*table)}"
                found.append(_entry(f"{what} could not be stored: {shown[0][0]}", "\n".join(sql for _, sql in shown)))
            more = ["the server has refused further objects or rows"] if self._has_more else []
            return [*found, *self._objects.values(), *more]

    def _has_room(self) -> bool:
        """Return whether one more object or table may be named. If not, remember that some were left out."""
        self._has_more = len(self._objects) + len(self._rows) >= _MOST
        return not self._has_more


def _shorten(sql: bytes, size: int) -> str:
    return sql[:size].decode(errors="replace").strip() + (" ..." if len(sql) > size else "")


def _without_values(sql: str, shortest: int) -> str:
    """Return a statement without its strings of at least `shortest` characters, which may be secret."""

    def hide(found: re.Match[str]) -> str:
        # A name in backticks is no secret.
        return found[0] if found[0][0] == "`" or len(found[0]) - 2 < shortest else _HIDDEN

    return _LITERAL.sub(hide, sql)


def _entry(headline: str, sql: str) -> str:
    text = f"{' '.join(headline.split())}\n{textwrap.indent(sql, '    ')}"
    return "".join(letter if letter.isprintable() or letter in "\n\t" else "?" for letter in text.replace("\r", ""))
