"""Measure semi-sync commits and replication lag at the end of the log, each beside MySQL or MariaDB alone.

examples:
  make bench-live ARGS="--must-reach"
  make bench-live ARGS="--setups 3-nodes --clients 1 --no-baseline"
  make bench-live ARGS="--setups floor --seconds 2 --rounds 3"
  make bench-live ARGS="--setups group-replication"
  make bench-live ARGS="--tables lag --setups 1-node --readers 100"
  make bench-live ARGS="--tables gtid-set"
  make bench-live ARGS="--tables region --seconds 2 --rounds 3"
  make bench-live ARGS="--tables pauses --setups transfer killed --rounds 5"
  make bench-live ARGS="--from-json live.json --plots docs/pictures"

The tables region and pauses imitate a cloud region, which needs root, cc and ip.
The exit code is 1 if a measurement fails. A missed target is reported but does not change the exit code.
"""

import argparse
import os
import platform
import resource
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from bench.live.cases import CASES, MANY_READERS, Case, Table
from bench.live.deployment import Environment, release_of
from bench.live.errors import BenchmarkError
from bench.live.plots import write_plots
from bench.live.report import format_progress, format_report
from bench.live.results import Results, Row
from bench.live.runner import run_cases
from bench.live.sysbench import Sysbench
from bench.live.targets import CASES_WITH_TARGETS
from pymysql import MySQLError

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import NodeFailed
from kingbus_node.demo.servers.instance import ServerFailed
from kingbus_node.demo.servers.releases import RELEASES, ServerMissing, ensure
from kingbus_node.demo.waiting import Timeout


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"expected a positive integer, got {text!r}")
    return int(text)


def _series(flavor: Flavor) -> list[str]:
    return [release.series for release in RELEASES.values() if release.flavor is flavor]


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m bench.live", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    setups = list(dict.fromkeys(case.name for case in CASES))
    tables = [table.value for table in Table]
    usual = [Table.COMMITS, Table.LAG, *([Table.REGION] if os.geteuid() == 0 else [])]
    add("--tables", nargs="+", choices=tables, default=usual, help="default: commits lag, and region for root")
    add("--setups", nargs="+", choices=setups, default=setups, help="default: all of the chosen tables")
    add("--must-reach", action="store_true", help="only the set-ups that have targets")
    add("--clients", nargs="+", type=_positive, metavar="N", help="sysbench clients (default: 1 8 64; gtid-set: 1)")
    sizes = sorted({case.row_bytes for case in CASES if case.row_bytes})
    add("--row-bytes", nargs="+", type=int, choices=sizes, default=sizes, help="in the region (default: all)")
    add("--readers", nargs="+", type=_positive, metavar="N", help=f"except in {MANY_READERS} (default: 1 16 100)")
    add("--rate", type=_positive, metavar="N", help=f"commits/s for lag, except in {MANY_READERS} (default: 500)")
    add("--seconds", type=_positive, default=5, metavar="N", help="length of each measurement (default: 5)")
    add("--rounds", type=_positive, default=1, metavar="N", help="measure each row N times and keep the median")
    add("--no-baseline", action="store_true", help="skip the baselines, and with them the ratios")
    add("--mysql", choices=_series(Flavor.MYSQL), default="9.7", help="default: 9.7; groups and the region use 8.4")
    add("--mariadb", choices=_series(Flavor.MARIADB), default="10.11", help="default: %(default)s")
    add("--directory", type=Path, metavar="DIR", help="existing parent for data directories (default: $TMPDIR)")
    add("--json", type=Path, metavar="FILE", help="save the results here, after every row")
    add("--from-json", type=Path, metavar="FILE", help="report saved results instead of measuring")
    add("--plots", type=Path, metavar="DIR", help="write live-commits.svg and live-lag.svg here")
    return parser


def _select_cases(options: argparse.Namespace) -> list[Case]:
    selected = []
    for case in CASES:
        if case.table not in options.tables or case.name not in options.setups:
            continue
        if case.row_bytes and case.row_bytes not in options.row_bytes:
            continue
        if options.must_reach and (case.table, case.name) not in CASES_WITH_TARGETS:
            continue
        if case.name == MANY_READERS:
            selected.append(case)
        elif case.table is Table.LAG:
            readers = tuple(sorted(options.readers or case.connections))
            selected.append(replace(case, connections=readers, rate=options.rate or case.rate))
        else:
            selected.append(replace(case, connections=tuple(options.clients or case.connections)))
    return selected


def _log(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def _measure(cases: Sequence[Case], options: argparse.Namespace) -> Results:
    started = time.monotonic()
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    releases = {Flavor.MYSQL: f"mysql-{options.mysql}", Flavor.MARIADB: f"mariadb-{options.mariadb}"}
    setups = dict.fromkeys(setup for case in cases for setup in (case.subject, case.baseline))
    servers = {setup: ensure(release_of(setup, releases), _log) for setup in setups}
    results = Results(
        {
            **{binaries.release.name: binaries.version for binaries in servers.values()},
            "Python": platform.python_version(),
            "CPUs": str(len(os.sched_getaffinity(0))),
            "load average at start": f"{os.getloadavg()[0]:.1f}",
            "seconds per measurement": str(options.seconds),
            "rounds": str(options.rounds),
        }
    )

    environment = Environment(servers, Sysbench.find(), options.directory)
    rows = run_cases(
        cases, environment, seconds=options.seconds, rounds=options.rounds, with_baseline=not options.no_baseline
    )
    with closing(rows):
        for row in rows:
            _log(f"[{time.monotonic() - started:3.0f} s] {format_progress(row)}")
            if isinstance(row, Row):
                results.rows.append(row)
            else:
                results.pauses.append(row)
            if options.json:
                options.json.write_text(results.to_json())
    return results


def _load(path: Path) -> Results:
    try:
        return Results.from_json(path.read_text())
    except (ValueError, KeyError, TypeError) as error:
        raise BenchmarkError(f"{path} is not a file written by --json: {error!r}") from error


def main() -> int:
    parser = _parser()
    options = parser.parse_args()
    cases = _select_cases(options)
    if not cases:
        parser.error("none of the chosen set-ups is in the chosen tables")
    # Servers and nodes run in their own sessions and miss these signals, so unwind to stop them.
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    try:
        results = _load(options.from_json) if options.from_json else _measure(cases, options)
        print(format_report(results))
        if options.plots:
            for path in write_plots(results, options.plots):
                _log(f"wrote {path}")
    except (BenchmarkError, NodeFailed, ServerFailed, ServerMissing, Timeout, MySQLError, OSError) as error:
        _log(f"bench-live failed: {error}")
        return 1
    except KeyboardInterrupt:
        _log("bench-live was interrupted")
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
