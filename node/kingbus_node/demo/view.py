"""The demo's display: a live table on a terminal, or a line every few seconds when piped."""

import re
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from rich.box import ROUNDED
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

_LINE_SECONDS = 2.0
_UUID = re.compile(r"([0-9a-f]{4})[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")


@dataclass(frozen=True, slots=True)
class Host:
    """A server or node in the display. ``executed`` is None while it does not respond."""

    name: str
    port: int
    role: str
    executed: str | None


@dataclass(frozen=True, slots=True)
class Snapshot:
    elapsed: float
    seconds: float
    rows: int
    rows_per_second: float
    transactions: int
    source: Host
    nodes: Sequence[Host]
    replica: Host
    lag: float
    """Replication lag: the age in seconds of the newest source timestamp on the replica, or 0 if none is newer."""


class View:
    """The demo's display of events and of each host's progress. ``title`` is shown above the table."""

    def __init__(self, console: Console, title: str) -> None:
        self._console = console
        self._title = title
        self._live: Live | None = None
        self._printed = 0.0

    @contextmanager
    def live(self) -> Iterator[None]:
        """Make ``show`` redraw a table in place inside the context. Events are printed above the table."""
        if not self._console.is_terminal:
            yield
            return
        with Live(console=self._console, auto_refresh=False, transient=False) as self._live:
            yield
        self._live = None

    def event(self, text: str, style: str = "bold") -> None:
        self._console.print(Text(text, style=style), soft_wrap=True)

    def show(self, state: Snapshot) -> None:
        if self._live is not None:
            self._live.update(self._table(state), refresh=True)
        elif time.monotonic() - self._printed >= _LINE_SECONDS:
            self._printed = time.monotonic()
            self._console.print(Text(_line(state)), soft_wrap=True)

    def _table(self, state: Snapshot) -> RenderableType:
        table = Table(box=ROUNDED)
        table.add_column("")
        table.add_column("port")
        table.add_column("role", min_width=9)
        table.add_column("executed GTIDs", min_width=40, overflow="fold")
        for host in (state.source, *state.nodes, state.replica):
            gtids = host.executed
            shown = Text("not responding", style="bold red") if gtids is None else Text(_shorten_uuids(gtids))
            style = "red" if gtids is None else "green" if gtids == state.source.executed else "yellow"
            role = Text(host.role, style="bold" if host.role == "leader" else "")
            table.add_row(Text(host.name, style=style), str(host.port), role, shown)
        summary = (
            f"{state.elapsed:5.1f} of {state.seconds:g} s   {state.rows} rows in {state.transactions} transactions"
            f"   {state.rows_per_second:.0f} rows/s   {_format_lag(state.lag)}"
        )
        return Group(Text(self._title, style="bold"), table, Text(summary))


def _line(state: Snapshot) -> str:
    nodes = "  ".join(
        f"{host.name}{'*' if host.role == 'leader' else ''} {_compact_gtids(host)}" for host in state.nodes
    )
    return (
        f"{state.elapsed:5.1f} s  {state.rows} rows, {state.rows_per_second:.0f}/s  source "
        f"{_compact_gtids(state.source)}  {nodes}  replica {_compact_gtids(state.replica)}  {_format_lag(state.lag)}"
    )


def _compact_gtids(host: Host) -> str:
    """Return a host's GTID set without UUIDs, to fit on one line."""
    if host.executed is None:
        return "down"
    return _UUID.sub("", host.executed).lstrip(":") or "empty"


def _format_lag(seconds: float) -> str:
    return f"lag {max(0.0, seconds):.2f} s"


def _shorten_uuids(gtids: str) -> str:
    """Return a GTID set with each UUID shortened to its first four digits."""
    return _UUID.sub(r"\1…", gtids) or "empty"
