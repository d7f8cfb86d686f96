"""Measure the chosen rows in the imitated region, and print each as soon as it is known."""

import argparse
import statistics
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Final

from bench.live.sysbench import Sysbench
from bench.pauses.cluster import KingbusSite
from bench.pauses.cores import reserve_core
from bench.pauses.group import GroupSite
from bench.pauses.measurement import Experiment, Run
from bench.pauses.rows import LEGEND, ROWS, Fault, GroupSettings, KingbusSettings, Row
from bench.pauses.site import Site
from support.tools import haproxy

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.releases import ServerBinaries, ensure

_RELEASES: Final = ("mysql-8.0", "mysql-8.4", "mariadb-10.11", "mariadb-11.8")
_DEFAULT_RELEASE: Final = {Flavor.MYSQL: "mysql-8.4", Flavor.MARIADB: "mariadb-10.11"}
_GROUP_RELEASE: Final = "mysql-8.4"
_COLUMNS: Final = "{:14} {:22} {:>4} {:>9} {:>8} {:>9} {:>8} {:>8}  {}"
_PROFILE_WIDTH: Final = 150


def add_arguments(parser: argparse.ArgumentParser) -> None:
    names = [row.name for row in ROWS]
    group = parser.add_argument_group("the table of pauses", f"The rows are {', '.join(names)}.\n\n{LEGEND}")
    group.add_argument("--rows", nargs="+", choices=names, default=names, metavar="ROW", help="default: all")
    group.add_argument("--releases", nargs="+", choices=_RELEASES, help="default: one release of --flavor")
    group.add_argument("--runs", type=int, default=1, help="failures for each row and release (default: 1)")
    group.add_argument("--load-seconds", type=float, default=30.0, help="before each failure (default: 30)")
    group.add_argument("--own-core", action="store_true", help="run the candidate alone on one core")
    group.add_argument("--profile", action="store_true", help="print the leader's log of each pause")


def print_pauses(args: argparse.Namespace) -> None:
    """Measure and print the table that the arguments of `add_arguments` select. Needs root."""
    rows = [row for row in ROWS if row.name in args.rows]
    # The region has no way out, so the programs are fetched first.
    Sysbench.find()
    haproxy.ensure()
    own_core = reserve_core() if args.own_core else None
    print("Seconds from the failure of the source to the next commit. Figures are medians unless named otherwise.")
    header = ("release", "row", "runs", "commits/s", "backlog", "estimate", "pause", "worst", "each pause")
    print(_COLUMNS.format(*header), flush=True)
    for release in args.releases or [_DEFAULT_RELEASE[args.flavor]]:
        binaries = ensure(release)
        own = [row for row in rows if isinstance(row.settings, KingbusSettings)]
        if binaries.flavor is Flavor.MARIADB:  # a silent MariaDB is replaced after stalled_after instead
            own = [row for row in own if row.fault is not Fault.FROZEN]
        if own:
            _measure(KingbusSite, binaries, own, args, own_core)
    if group_rows := [row for row in rows if isinstance(row.settings, GroupSettings)]:
        _measure(GroupSite, ensure(_GROUP_RELEASE), group_rows, args, own_core)


def _measure(
    start: Callable[[ServerBinaries, Path, ExitStack], Site],
    binaries: ServerBinaries,
    rows: Sequence[Row],
    args: argparse.Namespace,
    own_core: int | None,
) -> None:
    with closing(Experiment(partial(start, binaries), args.load_seconds, own_core)) as experiment:
        for row in rows:
            runs = []
            for _ in range(args.runs):
                runs.append(experiment.run(row))
                if args.profile:
                    _print_profile(row, runs[-1])
            print(format_row(binaries.release.name, row.name, runs), flush=True)


def format_row(release: str, name: str, runs: Sequence[Run]) -> str:
    """Return a line of the table."""
    pauses = [run.pause for run in runs]
    estimates = [run.estimate for run in runs if run.estimate is not None]
    return _COLUMNS.format(
        release,
        name,
        len(runs),
        round(statistics.median(run.rate for run in runs)),
        round(statistics.median(run.backlog for run in runs)),
        f"{statistics.median(estimates):.1f} s" if estimates else "-",
        f"{statistics.median(pauses):.2f} s",
        f"{max(pauses):.2f} s",
        " ".join(f"{pause:.2f}" for pause in pauses),
    )


def _print_profile(row: Row, run: Run) -> None:
    """Print each event with the seconds since the failure, and those until the next event."""
    events = [(0.0, f"{row.name}: {row.fault.value} with a backlog of {run.backlog}"), *run.profile]
    ends = [*(moment for moment, _ in run.profile), run.pause]
    for (moment, text), end in zip(events, ends, strict=True):
        print(f"  {moment:7.3f} {end - moment:+7.3f}  {text[:_PROFILE_WIDTH]}", flush=True)
