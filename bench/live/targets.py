"""The figures that the live path must reach."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from bench.live.cases import (
    FILTERS,
    FLOOR,
    GROUP_REPLICATION,
    LAG_RATE,
    MANY_READERS,
    ONE_NODE,
    SMALL_ROW,
    THREE_NODES,
    Table,
)
from bench.live.results import Row

_MIN_RATE_RATIO_BY_CLIENTS: Final = {
    (Table.COMMITS, THREE_NODES): {1: 0.45, 8: 0.55, 64: 0.70},
    (Table.COMMITS, FLOOR): {1: 0.85, 8: 0.85, 64: 0.85},
    (Table.COMMITS, GROUP_REPLICATION): {1: 0.8, 8: 1.3, 64: 1.6},
}
_MIN_REGION_RATIO_SMALL_ROWS: Final = 0.85
_MIN_REGION_RATIO_LARGE_ROWS: Final = 0.75
CASES_WITH_TARGETS: Final = {
    (Table.REGION, FLOOR),
    *_MIN_RATE_RATIO_BY_CLIENTS,
    *((Table.LAG, name) for name in (ONE_NODE, MANY_READERS, FILTERS)),
}

_MAX_LAG_RATIO_BY_READERS: Final = {1: 2.5, 16: 3.0, 100: 1.5}
_MAX_LAG_RATIO_WITH_FILTERS: Final = 1.5
_READERS_WITH_CPU_TARGET: Final = 100
_MAX_ADDED_MEMORY_MB: Final = 100

# Leaves room for the random gaps between sysbench's commits.
_MIN_SHARE_OF_OFFERED_RATE: Final = 0.85


@dataclass(frozen=True, slots=True)
class Check:
    """A measured value compared with its target."""

    name: str
    value: str
    target: str
    met: bool


def checks(row: Row) -> Iterator[Check]:
    """Compare a row with each target that applies to it. Ratios are skipped if there is no baseline."""
    case, count = (row.table, row.setup), row.connections
    if case == (Table.LAG, MANY_READERS) and (added := row.subject.added_memory_mb) is not None:
        limit = _MAX_ADDED_MEMORY_MB
        yield Check(f"added memory, readers={count}", f"{added:.0f} MB", f"<= {limit} MB", added <= limit)
    if row.baseline is None or (ratio := row.ratio) is None:
        return
    if least := _MIN_RATE_RATIO_BY_CLIENTS.get(case, {}).get(count):
        yield Check(f"commit rate, {row.setup}, clients={count}", f"{ratio:.3f}x", f">= {least:.2f}x", ratio >= least)
    if case == (Table.REGION, FLOOR):
        least = _MIN_REGION_RATIO_SMALL_ROWS if row.row_bytes == SMALL_ROW else _MIN_REGION_RATIO_LARGE_ROWS
        yield Check(f"commit rate, region, clients={row.load}", f"{ratio:.3f}x", f">= {least:.2f}x", ratio >= least)
    if case == (Table.LAG, FILTERS):
        bound = _MAX_LAG_RATIO_WITH_FILTERS
        yield Check(f"median lag, filters, readers={count}", f"{ratio:.2f}x", f"<= {bound:g}x", ratio <= bound)
    if case == (Table.LAG, ONE_NODE) and row.offered_rate == LAG_RATE:
        slowest = min(row.subject.rate, row.baseline.rate)
        if slowest < (needed := _MIN_SHARE_OF_OFFERED_RATE * LAG_RATE):
            yield Check(f"load sustained, readers={count}", f"{slowest:.0f}/s", f">= {needed:.0f}/s", met=False)
        if most := _MAX_LAG_RATIO_BY_READERS.get(count):
            yield Check(f"median lag, readers={count}", f"{ratio:.2f}x", f"<= {most:g}x", ratio <= most)
        if count == _READERS_WITH_CPU_TARGET:
            cpu = row.subject.cpu_ms_per_commit / row.baseline.cpu_ms_per_commit
            yield Check(f"CPU per commit, readers={count}", f"{cpu:.2f}x", "< 1x", cpu < 1)
