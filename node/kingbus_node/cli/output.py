"""Output formats: styled tables on a terminal, plain aligned text in a pipe, or the response as JSON or YAML.

Plain text is never wrapped or truncated, so that scripts can split it into columns. On a narrow terminal, a table drops
its least important columns instead of breaking words.
"""

import datetime
import json
import re
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Literal

import click
from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.table import Table
from rich.text import Text
lazy import yaml

from kingbus_node.cli.typed import spelling
from kingbus_node.util import problems

Format = Literal["table", "json", "yaml"]

output_option = click.option(
    "-o",
    "--output",
    "form",
    type=click.Choice(["table", "json", "yaml"]),
    default="table",
    show_default=True,
    help="The output format.",
)

_STYLES: Mapping[str, str] = {
    "connected": "green", "yes": "green", "leader": "bold green", "connecting": "yellow", "no": "yellow",
    "stopped": "yellow", "refused": "bold red",
}  # fmt: skip


_DROP_ORDER = ("admin", "priority", "closed", "version", "user", "server id", "size", "node", "host", "position")
"""The columns to drop on a narrow terminal, in this order. After them, columns are dropped from the right."""
_GAP = 2
_AFTER_COMMA = re.compile(r",(?=\S)")
_BIDI_CONTROLS = (0x61C, 0x200E, 0x200F, *range(0x2028, 0x202F), *range(0x2066, 0x206A))
"""Bidirectional controls and Unicode line separators, with which one name could pose as another."""
_CONTROLS: Mapping[int, str] = {
    **{code: f"\\x{code:02x}" for code in (*range(0x20), *range(0x7F, 0xA0))},
    **{code: f"\\u{code:04x}" for code in _BIDI_CONTROLS},
}
_CONTROLS_BUT_LINES: Mapping[int, str] = {code: shown for code, shown in _CONTROLS.items() if code != ord("\n")}
_CONTROLS_IN_JSON: Mapping[int, str] = {
    code: f"\\u{code:04x}" for code in (*range(0x7F, 0xA0), *_BIDI_CONTROLS)
}  # json escapes the others


def escaped(value: str, *, lines: bool = False) -> str:
    """Escape control characters, so that a server cannot move the cursor or forge rows. `lines` keeps newlines."""
    return value.translate(_CONTROLS_BUT_LINES if lines else _CONTROLS)


def printable(message: problems.Text | problems.Problem | Exception, *, lines: bool = False) -> str:
    """Spell the commands of a message for this user, and escape it. The result may go into any other text."""
    if type(message) is str:  # unlike a `Message`, it has no commands. Most cells of a table take this short way
        return escaped(message, lines=lines)
    return escaped(problems.Message(message).render(spelling()), lines=lines)


def as_json(value: object, *, indent: int | None = None) -> str:
    """Return readable JSON in which all control characters are escaped."""
    return json.dumps(value, indent=indent, ensure_ascii=False).translate(_CONTROLS_IN_JSON)


def _as_yaml(value: object) -> str:
    """Return readable YAML in which all control characters are escaped. As in JSON, a message has its neutral form."""

    class Dumper(yaml.SafeDumper):
        """Takes the representer for messages, which would otherwise apply to all users of the library."""

    Dumper.add_representer(problems.Message, lambda dumper, message: dumper.represent_str(str(message)))
    printed: str = yaml.dump(value, Dumper=Dumper, sort_keys=False, allow_unicode=True)
    if escaped(printed, lines=True) != printed:  # YAML leaves some control characters unescaped
        printed = yaml.dump(value, Dumper=Dumper, sort_keys=False)
    return printed


class _FittedTable:
    def __init__(self, columns: Sequence[str], rows: Sequence[Sequence[str]], narrow: Sequence[Sequence[str]]) -> None:
        self._columns = columns
        self._rows = rows
        self._narrow = narrow

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        rows = self._rows
        if self._narrow and self._width(self._columns, rows) > options.max_width:
            rows = self._narrow
        shown = list(self._columns)
        dropped = list[str]()
        droppable = [name for name in _DROP_ORDER if name in shown]
        for name in (*droppable, *(name for name in self._columns[:0:-1] if name not in droppable)):
            if self._width(shown, rows) <= options.max_width:
                break
            shown.remove(name)
            dropped.append(name.upper())
        table = Table(box=None, pad_edge=False, padding=(0, _GAP, 0, 0), header_style="bold")
        for name in shown:
            table.add_column(name.upper(), overflow="fold")
        for row in rows:
            table.add_row(*(_styled(row[self._columns.index(name)]) for name in shown))
        yield table
        if dropped:
            yield Text(f"({', '.join(dropped)}: in a wider terminal, or with -o json)", style="dim")

    def _width(self, shown: Sequence[str], rows: Sequence[Sequence[str]]) -> int:
        positions = [self._columns.index(name) for name in shown]
        widths = (max(cell_len(row[at]) for row in (self._columns, *rows)) for at in positions)
        return sum(widths) + _GAP * (len(positions) - 1)


class Report:
    """A sequence of ``name  value`` lines and tables, which ``show`` prints. Calls can be chained."""

    def __init__(self) -> None:
        self._parts: list[tuple[RenderableType, str]] = []

    def pairs(self, values: Mapping[str, problems.Text]) -> Report:
        """Add one ``name  value`` line for each item. No value can start another line."""
        cells = {name: _one_line(value) for name, value in values.items()}
        grid = Table.grid(padding=(0, 2))
        grid.add_column(style="bold")
        grid.add_column(overflow="fold")
        for name, cell in cells.items():
            grid.add_row(name, _styled(_with_wrapping_points(cell)))
        self._parts.append((grid, _aligned([[name, cell] for name, cell in cells.items()])))
        return self

    def table(
        self, columns: Sequence[str], rows: Sequence[Sequence[problems.Text]], *, narrow: Sequence[Sequence[str]] = ()
    ) -> Report:
        """Add a table. `narrow` has the same rows in a shorter form, for narrow terminals."""
        cells = [[printable(value) for value in row] for row in rows]
        narrow_cells = [[printable(value) for value in row] for row in narrow]
        self._parts.append(
            (_FittedTable(columns, cells, narrow_cells), _aligned([[column.upper() for column in columns], *cells]))
        )
        return self

    @property
    def renderable(self) -> RenderableType:
        return Group(*(part for part, _ in self._parts))

    @property
    def plain(self) -> str:
        return "\n".join(text for _, text in self._parts)


def print_data(response: object, form: Format) -> None:
    """Print `response` as JSON or YAML. For the table format, print nothing."""
    if form == "json":
        click.echo(as_json(response, indent=2))
    elif form == "yaml":
        click.echo(_as_yaml(response), nl=False)


def show(response: object, form: Format, report: Report) -> None:
    """Print `report` for the table format, or else `response`."""
    if form != "table":
        print_data(response, form)
    elif (console := Console(highlight=False)).is_terminal:
        console.print(report.renderable)
    else:
        click.echo(report.plain)


def print_result(response: object, form: Format, message: str) -> None:
    """Print `message` for the table format, or else `response`. The caller must escape `message` with `printable`."""
    if form == "table":
        click.echo(message)
    else:
        print_data(response, form)


def print_outcome(fields: Mapping[str, object], lines: Iterable[problems.Text], form: Format, *, dry_run: bool) -> None:
    """Print `fields` as JSON or YAML, or else `lines`. A dry run adds the lines to its SQL script, as comments."""
    if form != "table" and not dry_run:
        print_data(fields, form)
        return
    for line in lines:
        click.echo(f"-- {printable(line)}" if dry_run else printable(line))


def _one_line(value: problems.Text) -> str:
    """Render a value for a row. MySQL writes a GTID set with a line break after each comma, which is left out."""
    return printable(problems.Message(value).edit_text(lambda part: part.replace(",\n", ",")))


def _with_wrapping_points(value: str) -> str:
    """Add a space after each comma, so that a long GTID set wraps there. In a command, that would split a word."""
    may_have_command = "`" in value or " --" in value
    return value if may_have_command else _AFTER_COMMA.sub(", ", value)


def _styled(value: str) -> Text:
    return Text(value, style=_STYLES.get(value, ""))


def _aligned(rows: Sequence[Sequence[str]]) -> str:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows)


def text(value: object) -> str:
    """Format any value, escaped with `printable`. An unknown or empty value becomes ``-``."""
    if value is None or value == "":
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, problems.Message):
        return printable(value, lines=True)
    return printable(str(value), lines=True)


def size(value: int | None) -> str:
    """Format a number of bytes, such as ``1.5 GiB``."""
    if value is None:
        return "-"
    amount = float(value)
    unit = "B"
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if abs(amount) < 1024 or unit == "TiB":
            break
        amount /= 1024
    return f"{amount:.0f} {unit}" if unit == "B" else f"{amount:.1f} {unit}"


def utc(value: float | None) -> str:
    """Format a Unix time in a form that ``--time`` accepts, such as ``2026-12-22T14:03:10Z``."""
    if value is None:
        return "-"
    return f"{datetime.datetime.fromtimestamp(value, datetime.UTC):%Y-%m-%dT%H:%M:%SZ}"


def exact_utc(when: float | None) -> str:
    """Format a Unix time like `utc`, but with its fraction of a second, if any."""
    if when is None or not when % 1:
        return utc(when)
    return f"{datetime.datetime.fromtimestamp(when, datetime.UTC):%Y-%m-%dT%H:%M:%S.%fZ}"


def seconds(value: float | None) -> str:
    """Format a duration, such as ``0.3 s``, ``12.0 min`` or ``3.5 h``."""
    if value is None:
        return "-"
    for limit, unit, divisor in ((120, "s", 1), (7200, "min", 60), (172800, "h", 3600)):
        if value < limit:
            return f"{value / divisor:.1f} {unit}"
    return f"{value / 86400:.1f} d"


def ago(when: float) -> str:
    """Format the age of a Unix time, such as ``12.0 min ago``."""
    return f"{seconds(max(0.0, time.time() - when))} ago"


def numbered(label: str, values: Iterable[problems.Text]) -> dict[str, problems.Text]:
    """Return the values for `Report.pairs`, under names such as ``Warning 1``."""
    return {f"{label} {number}": value for number, value in enumerate(values, 1)}
