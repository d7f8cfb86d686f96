"""Prints the matches of ``kingbus binlogs search`` as they are found: there may be more than memory holds."""

from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Final, TextIO

from kingbus_node.binlog.commit_time import SECOND, CommitTime
from kingbus_node.binlog.values import Value
from kingbus_node.cli.output import as_json, escaped
from kingbus_node.jobs.recovery.search.model import Change, Match

_HEADING: Final = ("TIME", "GTID", "FILE", "POSITION", "TABLE", "KIND", "ROWS", "DETAILS")
_SPARE: Final = (0, 1, 0, 3, 4, 2, 2, 0)  # room for later lines, whose cells may be wider than those of the first
_STATEMENT_WIDTH: Final = 80

type Rows = Callable[[Match, Change], Iterator[dict[str, Value]]]


class TablePrinter:
    """Prints one line for each change. With `rows`, those follow as JSON, indented."""

    def __init__(self, out: TextIO, rows: Rows | None) -> None:
        self._out = out
        self._rows = rows
        self._widths: list[int] = []

    def print(self, match: Match) -> None:
        start = (_time(match.commit), escaped(match.name), escaped(match.file), str(match.position))
        for change in match.changes:
            rows = "?" if change.rows is None else str(change.rows)
            cells = (*start, escaped(str(change.table)), change.kind.value, rows, _details(match, change))
            if not self._widths:
                self._widths = [
                    max(len(a), len(b) + spare) for a, b, spare in zip(_HEADING, cells, _SPARE, strict=True)
                ]
                self._line(_HEADING)
            self._line(cells)
            for row in self._rows(match, change) if self._rows else ():
                self._out.write(f"    {as_json(row)}\n")

    def _line(self, cells: tuple[str, ...]) -> None:
        self._widths = list(map(max, self._widths, map(len, cells), strict=False))
        self._out.write("  ".join(map(str.ljust, cells, self._widths, strict=False)).rstrip() + "\n")

    def close(self) -> None:
        self._out.flush()


class JsonPrinter:
    """Prints one array, with an object for each change. With `rows`, the object has those in ``changes``."""

    def __init__(self, out: TextIO, rows: Rows | None) -> None:
        self._out = out
        self._rows = rows
        self._count = 0

    def print(self, match: Match) -> None:
        for change in match.changes:
            fields = {
                "time": match.commit.time / SECOND,
                "gtid": match.gtid,
                "file": match.file,
                "position": match.position,
                "table": str(change.table),
                "kind": change.kind.value,
                "rows": change.rows,
                "statement": change.statement,
                "xa_prepare": match.prepared,
                "note": change.note,
            }
            self._out.write(f"{',' if self._count else '['}\n  {as_json(fields).removesuffix('}')}")
            self._count += 1
            if self._rows:
                self._out.write(', "changes": [')
                for number, row in enumerate(self._rows(match, change)):
                    self._out.write(f"{',' if number else ''}\n    {as_json(row)}")
                self._out.write("\n  ]")
            self._out.write("}")

    def close(self) -> None:
        self._out.write("\n]\n" if self._count else "[]\n")
        self._out.flush()


def _time(commit: CommitTime) -> str:
    seconds, microseconds = divmod(commit.time, SECOND)
    whole = datetime.fromtimestamp(seconds, UTC).isoformat()[:19]
    return f"{whole}.{microseconds:06}Z" if commit.is_exact else f"{whole}Z"


def _details(match: Match, change: Change) -> str:
    statement = " ".join((change.statement or "").split())
    if len(statement) > _STATEMENT_WIDTH:
        statement = statement[: _STATEMENT_WIDTH - 1] + "…"
    return escaped("; ".join(filter(None, ("XA PREPARE" if match.prepared else "", statement, change.note))))
