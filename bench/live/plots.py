"""Drawing results as SVG line charts."""

import math
import statistics
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from html import escape
from itertools import cycle
from pathlib import Path
from typing import Final

from bench.live.cases import MANY_READERS, Table
from bench.live.results import Results, Row

_WIDTH, _HEIGHT = 750, 340
_LEFT, _RIGHT, _TOP, _BOTTOM = 64, 490, 44, 290

# The Okabe-Ito palette, which colour-blind readers can tell apart.
_COLOURS: Final = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9")

_COMMIT_LABELS: Final = {
    "3-nodes": ("Kingbus, 3 nodes", "MySQL replica"),
    "1-node": ("Kingbus, 1 node", "MySQL replica"),
    "5-nodes": ("Kingbus, 5 nodes", "MySQL replica"),
    "tls": ("Kingbus, 3 nodes, TLS", "MySQL replica"),
    "sync-relay-log": ("MySQL replica, sync_relay_log=1", "MySQL replica"),
}
_LAG_LABELS: Final = {
    "1-node": ("Kingbus", "mysqld"),
    "tls": ("Kingbus, TLS", "mysqld, TLS"),
    MANY_READERS: ("Kingbus, 100 commits/s", "mysqld, 100 commits/s"),
}


@dataclass(frozen=True, slots=True)
class Series:
    """One line of a chart."""

    label: str
    points: Sequence[tuple[int, float]]
    colour: str
    dashed: bool


@dataclass(frozen=True, slots=True)
class _Axis:
    ticks: Sequence[float]
    start: int
    """Pixel of the first tick."""
    end: int
    logarithmic: bool

    def pixel(self, value: float) -> float:
        values = (self.ticks[0], self.ticks[-1], value)
        low, high, at = map(math.log, values) if self.logarithmic else values
        share = (at - low) / (high - low) if high > low else 0.5
        return round(self.start + share * (self.end - self.start), 1)


def write_plots(results: Results, directory: Path) -> list[Path]:
    """Write a chart for each table that has MySQL rows, and return the paths."""
    charts = {}
    if series := collect_series(results.of(Table.COMMITS), _COMMIT_LABELS):
        title = "Commits per second while the source waits for semi-sync"
        charts[directory / "live-commits.svg"] = _chart(title, "clients", series, logarithmic=False)
    if series := collect_series(results.of(Table.LAG), _LAG_LABELS):
        rates = [row.offered_rate for row in results.of(Table.LAG)]
        title = f"Median lag from commit to reader in ms, at {rates[0]} commits/s"
        charts[directory / "live-lag.svg"] = _chart(title, "readers", series, logarithmic=True)
    directory.mkdir(parents=True, exist_ok=True)
    for path, svg in charts.items():
        path.write_text(svg)
    return list(charts)


def collect_series(rows: Sequence[Row], labels: Mapping[str, tuple[str, str]]) -> list[Series]:
    """Group rows into lines. `labels` names the subject and the baseline of each set-up that is drawn.

    A baseline that was measured for several set-ups becomes one dashed line through its medians.
    """
    values: dict[str, dict[int, list[float]]] = defaultdict(lambda: defaultdict(list))
    colours: dict[str, str] = {}
    for (setup, names), colour in zip(labels.items(), cycle(_COLOURS)):
        for row in rows:
            for label, value in zip(names, (row.figure, row.baseline_figure), strict=True):
                if row.setup == setup and value is not None:
                    values[label][row.connections].append(value)
                    colours.setdefault(label, colour)
    baselines = {baseline for _, baseline in labels.values()}
    return [
        Series(
            label, sorted((x, statistics.median(ys)) for x, ys in points.items()), colours[label], label in baselines
        )
        for label, points in values.items()
    ]


def _linear_ticks(highest: float) -> list[float]:
    magnitude = 10.0 ** math.floor(math.log10(highest / 6))
    step = next(magnitude * factor for factor in (1, 2, 5, 10) if magnitude * factor * 6 >= highest)
    return [step * number for number in range(math.ceil(highest / step) + 1)]


def _logarithmic_ticks(lowest: float, highest: float) -> list[float]:
    return [10.0**power for power in range(math.floor(math.log10(lowest)), math.ceil(math.log10(highest)) + 1)]


def _chart(title: str, x_label: str, series: Sequence[Series], *, logarithmic: bool) -> str:
    ys = [y for line in series for _, y in line.points]
    y_ticks = _logarithmic_ticks(min(ys), max(ys)) if logarithmic else _linear_ticks(max(ys))
    x_axis = _Axis(sorted({x for line in series for x, _ in line.points}), _LEFT + 16, _RIGHT - 16, logarithmic=True)
    y_axis = _Axis(y_ticks, _BOTTOM, _TOP, logarithmic)
    size = f'width="{_WIDTH}" height="{_HEIGHT}" viewBox="0 0 {_WIDTH} {_HEIGHT}"'
    elements = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">',
        f'<rect width="{_WIDTH}" height="{_HEIGHT}" fill="white"/>',
        f'<text x="{_LEFT}" y="24" font-size="14" font-weight="bold">{escape(title)}</text>',
        _text((_LEFT + _RIGHT) / 2, _BOTTOM + 38, x_label, "middle"),
        *(_text(x_axis.pixel(tick), _BOTTOM + 18, f"{tick:,}", "middle") for tick in x_axis.ticks),
    ]
    for tick in y_ticks:
        y = y_axis.pixel(tick)
        elements += [f'<path d="M{_LEFT} {y}H{_RIGHT}" stroke="#ddd"/>', _text(_LEFT - 8, y + 4, f"{tick:,g}", "end")]
    for number, line in enumerate(series):
        elements += _draw_series(line, x_axis, y_axis, legend_y=_TOP + 8 + 22 * number)
    return "\n".join([*elements, "</svg>\n"])


def _draw_series(series: Series, x_axis: _Axis, y_axis: _Axis, legend_y: int) -> Iterator[str]:
    points = [(x_axis.pixel(x), y_axis.pixel(y)) for x, y in series.points]
    path = "M" + "L".join(f"{x} {y}" for x, y in points) + f"M{_RIGHT + 8} {legend_y}h24"
    dashes = ' stroke-dasharray="5 3"' if series.dashed else ""
    yield f'<path d="{path}" fill="none" stroke="{series.colour}" stroke-width="2"{dashes}/>'
    fill = "white" if series.dashed else series.colour
    for x, y in (*points, (_RIGHT + 20, legend_y)):
        yield f'<circle cx="{x}" cy="{y}" r="3" fill="{fill}" stroke="{series.colour}"/>'
    yield _text(_RIGHT + 38, legend_y + 4, series.label, "start")


def _text(x: float, y: float, content: str, anchor: str) -> str:
    return f'<text x="{x:g}" y="{y:g}" text-anchor="{anchor}">{escape(content)}</text>'
