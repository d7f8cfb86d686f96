"""Formatting results as Markdown tables."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from bench.live.cases import Table
from bench.live.results import Measurement, Pause, Results, Row
from bench.live.targets import checks


@dataclass(frozen=True, slots=True)
class _Column:
    heading: str
    value: Callable[[Measurement], float | None]
    decimals: int = 2
    with_ratio: bool = True


@dataclass(frozen=True, slots=True)
class _Layout:
    title: str
    connections: str
    """Heading of the column with the number of connections."""
    columns: Sequence[_Column]


def _divide(value: float | None, divisor: float) -> float | None:
    return None if value is None else value / divisor


_LATENCY_AND_CPU: Final = (
    _Column("p50 ms", lambda m: m.p50_ms),
    _Column("p99 ms", lambda m: m.p99_ms),
    _Column("CPU ms/commit", lambda m: m.cpu_ms_per_commit),
    _Column("cores", lambda m: m.cores, with_ratio=False),
)
_SOURCE_CORES: Final = _Column("source cores", lambda m: m.source_cpu_seconds / m.seconds, with_ratio=False)
_COMMIT_COLUMNS: Final = (
    _Column("commits/s", lambda m: m.rate, decimals=0),
    *_LATENCY_AND_CPU,
    _Column("leader ms/commit", lambda m: _divide(m.leader_cpu_seconds, m.commits / 1000)),
    _SOURCE_CORES,
)
_LAG_COLUMNS: Final = (
    _Column("commits/s", lambda m: m.rate, decimals=0, with_ratio=False),
    *_LATENCY_AND_CPU,
    _SOURCE_CORES,
    _Column("reader cores", lambda m: _divide(m.reader_cpu_seconds, m.seconds), with_ratio=False),
    _Column("added MB", lambda m: m.added_memory_mb, decimals=0, with_ratio=False),
)
_LAYOUTS: Final[Mapping[Table, _Layout]] = {
    Table.COMMITS: _Layout(
        "Commits while the source waits for semi-sync. The baseline is a semi-sync replica (I/O thread only).\n"
        "In floor, it is the least that three Python processes must do (bench/live/floor.py). In group-replication,\n"
        "it is a group of three MySQL 8.4 servers, and Kingbus has one applying replica behind it.\n"
        "CPU is that of all Kingbus processes, or of the replica, the floor or the group's two secondaries.\n"
        "tls, mariadb, floor, group-replication and no-gtids have 3 nodes. The baseline of no-gtids is 3-nodes.",
        "clients",
        _COMMIT_COLUMNS,
    ),
    Table.LAG: _Layout(
        "Lag from commit to reader, one node. The baseline is the source serving the same readers;\n"
        "for filters, it is a node whose users have none.\n"
        "CPU and added memory (PSS without mapped files) are those of all Kingbus processes, or of the source,\n"
        "its own commits included. With MariaDB the lag counts from the start of the INSERT.",
        "readers",
        _LAG_COLUMNS,
    ),
    Table.GTID_SET: _Layout(
        "Semi-sync commits with a large executed GTID set, 3 nodes. The baseline is Kingbus with one UUID.",
        "clients",
        _COMMIT_COLUMNS,
    ),
    Table.REGION: _Layout(
        "Commits in a region with 1 ms round trips and syncs, on MySQL 8.4. Kingbus has 3 nodes, automatic failover\n"
        "and an archive, and each set-up names its baseline. All have a server that applies the commits, and all but\n"
        "the floor use TLS. Memory is the PSS of the largest node, without mapped files.",
        "clients",
        (*_COMMIT_COLUMNS, _Column("node MB", lambda m: m.node_memory_mb, decimals=0)),
    ),
}
_PAUSES_TITLE: Final = (
    "One client's commits in the region, when the leader changes or is in trouble. Each round is a row."
)
_PAUSE_HEADINGS: Final = ("event", "usual commit", "longest commit", "normal again after")


def format_report(results: Results) -> str:
    """Return the tables that have rows, followed by the targets."""
    sections = [", ".join(f"{name}: {value}" for name, value in results.environment.items())]
    for table, layout in _LAYOUTS.items():
        if rows := results.of(table):
            headings = ["set-up", layout.connections, *(column.heading for column in layout.columns)]
            sections += [layout.title, _markdown(headings, [line for row in rows for line in _lines(row, layout)])]
    if results.pauses:
        sections += [_PAUSES_TITLE, _markdown(_PAUSE_HEADINGS, [_pause_cells(pause) for pause in results.pauses])]
    targets = [
        [check.name, check.value, check.target, "met" if check.met else "MISSED"]
        for row in results.rows
        for check in checks(row)
    ]
    if targets:
        sections.append(_markdown(["target", "measured", "must reach", "result"], targets))
    return "\n\n".join(sections)


def format_progress(row: Row | Pause) -> str:
    """Return a one-line summary of a row."""
    if isinstance(row, Pause):
        return ", ".join(map(" ".join, zip(_PAUSE_HEADINGS, _pause_cells(row), strict=True)))
    subject = row.subject
    figures = (
        f"{subject.rate:.0f} commits/s, p50 {subject.p50_ms:.2f} ms, CPU {subject.cpu_ms_per_commit:.2f} ms/commit"
    )
    ratio = "" if row.ratio is None else f" ({row.ratio:.2f}x)"
    return f"{row.table} {row.setup}, {_LAYOUTS[row.table].connections}={row.load}{ratio}: {figures}"


def _pause_cells(pause: Pause) -> list[str]:
    normal = "never" if pause.normal_after_seconds is None else f"{pause.normal_after_seconds:.2f} s"
    return [pause.event, f"{pause.usual_ms:.1f} ms", f"{pause.longest_seconds:.2f} s", normal]


def _lines(row: Row, layout: _Layout) -> Iterator[list[str]]:
    yield [row.setup, row.load, *(_cell(column, row.subject, row.baseline) for column in layout.columns)]
    if row.baseline is not None:
        yield ["  baseline", row.load, *(_cell(column, row.baseline, None) for column in layout.columns)]


def _cell(column: _Column, measurement: Measurement, baseline: Measurement | None) -> str:
    value = column.value(measurement)
    if value is None:
        return ""
    reference = column.value(baseline) if baseline is not None and column.with_ratio else None
    return f"{value:,.{column.decimals}f}" + (f" ({value / reference:.2f}x)" if reference else "")


def _markdown(headings: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    widths = [max(map(len, column)) for column in zip(headings, *lines, strict=True)]
    rule = ["-" * width for width in widths]
    return "\n".join(
        "| " + " | ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)) + " |"
        for line in (headings, rule, *lines)
    )
