"""How commands print: for people on a terminal, plain aligned text when piped, or the raw answer as JSON or YAML.

Plain text never wraps and never shortens, so that it can be cut by columns. On a terminal that is too narrow for a
table, the columns go that matter least: half a word helps nobody.
"""

from __future__ import annotations

import datetime
import json
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Literal

import click
from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.table import Table
from rich.text import Text

Format = Literal["table", "json", "yaml"]

output_option = click.option(
    "-o",
    "--output",
    "form",
    type=click.Choice(["table", "json", "yaml"]),
    default="table",
    show_default=True,
    help="The form of the answer.",
)

_STYLES: Mapping[str, str] = {
    "connected": "green", "yes": "green", "leader": "bold green", "connecting": "yellow", "no": "yellow",
    "stopped": "yellow", "refused": "bold red",
}  # fmt: skip


_LEAST = ("admin", "priority", "closed", "version", "user", "server id", "size", "node", "host", "position")
"""Columns without which a table still says what it is for: the first goes first. After them the last ones go."""
_GAP = 2
_AFTER_COMMA = re.compile(r",(?=\S)")
_DIRECTIONS = (0x61C, 0x200E, 0x200F, *range(0x2028, 0x202F), *range(0x2066, 0x206A))
"""Marks that turn the text behind them round, and line ends: a name could show another one."""
_CONTROLS: Mapping[int, str] = {
    **{code: f"\\x{code:02x}" for code in (*range(0x20), *range(0x7F, 0xA0))},
    **{code: f"\\u{code:04x}" for code in _DIRECTIONS},
}
_CONTROLS_BUT_LINES: Mapping[int, str] = {code: shown for code, shown in _CONTROLS.items() if code != ord("\n")}
_CONTROLS_IN_JSON: Mapping[int, str] = {
    code: f"\\u{code:04x}" for code in (*range(0x7F, 0xA0), *_DIRECTIONS)
}  # json escapes the others


def visible(value: str, *, lines: bool = False) -> str:
    """The text with control characters shown as ``\\x1b``: what replicas and sources say of themselves moves no cursor
    and makes no row. `lines`: it may have several.
    """
    return value.translate(_CONTROLS_BUT_LINES if lines else _CONTROLS)


def as_json(value: object, *, indent: int | None = None) -> str:
    """The value as JSON that people can read, and that moves no cursor either."""
    return json.dumps(value, indent=indent, ensure_ascii=False).translate(_CONTROLS_IN_JSON)


class _Fitting:
    """A table as wide as the terminal allows."""

    def __init__(self, columns: Sequence[str], rows: Sequence[Sequence[str]], narrow: Sequence[Sequence[str]]) -> None:
        self._columns, self._rows, self._narrow = columns, rows, narrow

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        rows = self._rows
        if self._narrow and self._width(self._columns, rows) > options.max_width:
            rows = self._narrow
        shown, gone = list(self._columns), list[str]()
        least = [name for name in _LEAST if name in shown]
        for name in (*least, *(name for name in self._columns[:0:-1] if name not in least)):
            if self._width(shown, rows) <= options.max_width:
                break
            shown.remove(name)
            gone.append(name.upper())
        table = Table(box=None, pad_edge=False, padding=(0, _GAP, 0, 0), header_style="bold")
        for name in shown:
            table.add_column(name.upper(), overflow="fold")
        for row in rows:
            table.add_row(*(_styled(row[self._columns.index(name)]) for name in shown))
        yield table
        if gone:
            yield Text(f"({', '.join(gone)}: in a wider terminal, or with -o json)", style="dim")

    def _width(self, shown: Sequence[str], rows: Sequence[Sequence[str]]) -> int:
        places = [self._columns.index(name) for name in shown]
        widths = (max(cell_len(row[at]) for row in (self._columns, *rows)) for at in places)
        return sum(widths) + _GAP * (len(places) - 1)


class Report:
    """Lines of ``name  value`` and tables, in order, shown by ``show``."""

    def __init__(self) -> None:
        self._parts: list[tuple[RenderableType, str]] = []

    def pairs(self, values: Mapping[str, str]) -> None:
        """Facts, one in a line."""
        values = {name: visible(value, lines=True) for name, value in values.items()}
        grid = Table.grid(padding=(0, 2))
        grid.add_column(style="bold")
        grid.add_column(overflow="fold")
        for name, value in values.items():
            grid.add_row(name, _styled(_AFTER_COMMA.sub(", ", value)))  # a GTID set may go on in the next line there
        self._parts.append((grid, _aligned([[name, value] for name, value in values.items()])))

    def table(
        self,
        columns: Sequence[str],
        rows: Sequence[Sequence[str]],
        *,
        narrow: Sequence[Sequence[str]] = (),
    ) -> None:
        """Rows under column names. `narrow`: the same rows in shorter words, for terminals that are too narrow."""
        rows, narrow = ([[visible(value) for value in row] for row in some] for some in (rows, narrow))
        self._parts.append((_Fitting(columns, rows, narrow), _aligned([[column.upper() for column in columns], *rows])))

    @property
    def renderable(self) -> RenderableType:
        """For rich: the report as people see it."""
        return Group(*(part for part, _ in self._parts))

    @property
    def plain(self) -> str:
        """For pipes: the report as aligned text."""
        return "\n".join(text for _, text in self._parts)


def show(answer: object, form: Format, report: Callable[[object], Report]) -> None:
    """Print ``answer`` in the form that was asked for; ``report`` makes the one for people of it."""
    if form == "json":
        click.echo(as_json(answer, indent=2))
    elif form == "yaml":
        import yaml

        printed = yaml.safe_dump(answer, sort_keys=False, allow_unicode=True)
        if visible(printed, lines=True) != printed:  # YAML takes some marks for text
            printed = yaml.safe_dump(answer, sort_keys=False)
        click.echo(printed, nl=False)
    else:
        console = Console(highlight=False)
        if console.is_terminal:
            console.print(report(answer).renderable)
        else:
            click.echo(report(answer).plain)


def tell(answer: object, form: Format, sentence: str) -> None:
    """Print an answer that is one sentence to people. `sentence`: as `visible`."""
    if form == "table":
        click.echo(sentence)
    else:
        show(answer, form, lambda _: Report())


def _styled(value: str) -> Text:
    return Text(value, style=_STYLES.get(value, ""))


def _aligned(rows: Sequence[Sequence[str]]) -> str:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in rows)


def field(value: object, *path: str) -> object:
    """``value[path[0]][path[1]]…`` of parsed JSON; None when something on the way is missing."""
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def items(value: object) -> list[object]:
    """A list of parsed JSON; empty when it is something else."""
    return value if isinstance(value, list) else []


def text(value: object) -> str:
    """A value of parsed JSON for people (see `visible`): ``-`` for what is not known."""
    if value is None or value == "":
        return "-"
    return ("yes" if value else "no") if isinstance(value, bool) else visible(str(value), lines=True)


def size(value: object) -> str:
    """Bytes for people: ``1.5 GiB``."""
    if not isinstance(value, int):
        return "-"
    amount, unit = float(value), "B"
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if abs(amount) < 1024 or unit == "TiB":
            break
        amount /= 1024
    return f"{amount:.0f} {unit}" if unit == "B" else f"{amount:.1f} {unit}"


def utc(value: object) -> str:
    """Unix time as people, and ``--time``, read it: ``2026-12-22T14:03:10Z``."""
    if not isinstance(value, int | float):
        return "-"
    return f"{datetime.datetime.fromtimestamp(value, datetime.UTC):%Y-%m-%dT%H:%M:%SZ}"


def seconds(value: object) -> str:
    """A duration for people: ``0.3 s``, ``12 min``, ``3.5 h``."""
    if not isinstance(value, int | float):
        return "-"
    for limit, unit, divisor in ((120, "s", 1), (7200, "min", 60), (172800, "h", 3600)):
        if value < limit:
            return f"{value / divisor:.1f} {unit}"
    return f"{value / 86400:.1f} d"
