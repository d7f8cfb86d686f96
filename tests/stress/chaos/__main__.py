"""Inject faults into a real cluster under load, one or two at a time, and check after each that no data was harmed.

Example: ``make chaos ARGS="--minutes 30 --seed 7 --flavor mariadb"``. The seed decides the faults, their order and
their targets; timing depends on the machine. In each round clients write, faults start and end, and the cluster
recovers. Then the clients' commit results are compared with a replica's rows, all tables with the source's, and every
node's binlog files with the source's, byte for byte.
"""

import argparse
import itertools
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

from support.sites.sites import Sites
from support.testbeds.long_runs import Report, progress_printer, temporary_pool

from kingbus_node.binlog.constants import Flavor
from stress.chaos.faults import FAULTS
from stress.chaos.report import Round, Run, table, write_into
from stress.chaos.rounds import run_round, schedule, select
from stress.chaos.testbed import ChaosTestbed

_ROUNDS_PER_CLUSTER = 40  # then start a new cluster, because comparing ever longer binlogs gets slow


def main() -> int:
    """Run the command line. Return 1 if any round failed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--no-gtids", action="store_true", help="a MySQL source with gtid_mode = OFF")
    parser.add_argument("--nodes", type=int, choices=(3, 5), default=3)
    parser.add_argument("--only", default="", help="only faults whose names contain this text, and no pairs")
    parser.add_argument("--rounds", type=int, help="inject each fault this many times, instead of for --minutes")
    parser.add_argument("--kills", action="store_true", help="only kills, pauses and partitions, and no pairs")
    parser.add_argument("--report", type=Path, help="a file for the results, as JSON")
    parser.add_argument("--write", type=Path, help="run nothing: write the figures of REPORTS into this document")
    parser.add_argument("reports", type=Path, nargs="*")
    args = parser.parse_args()
    if args.write:
        write_into(args.write, [Run.read(path) for path in args.reports], list(FAULTS))
        return 0
    if args.no_gtids and args.flavor is not Flavor.MYSQL:
        parser.error("MariaDB always has GTIDs")
    root = os.geteuid() == 0
    names = select(args.only, kills=args.kills, root=root)
    if not names:
        parser.error(f"no fault has {args.only!r} in its name; the faults are: {'; '.join(FAULTS)}")
    arguments = f"--minutes {args.minutes:g}" if args.rounds is None else f"--rounds {args.rounds}"
    arguments += f" --seed {args.seed} --flavor {args.flavor} --nodes {args.nodes}"
    arguments += " --no-gtids" if args.no_gtids else ""
    arguments += " --kills" if args.kills else ""
    arguments += f' --only "{args.only}"' if args.only else ""
    started_at = datetime.now(UTC).strftime("%Y-%m-%d %H:%M")
    run = Run(f"make chaos ARGS='{arguments}'", started_at, str(args.flavor), args.nodes, args.seed)
    log = progress_printer()
    log(run.command)
    for number in (signal.SIGTERM, signal.SIGINT):  # unwind, which stops the servers and nodes
        signal.signal(number, signal.default_int_handler)
    start = time.monotonic()
    rng = random.Random(args.seed)
    if not root:
        log("skipping network partitions: only root can create network namespaces")
    plan = schedule(rng, names, pairs=not (args.only or args.kills or args.rounds))

    def is_over() -> bool:
        if args.rounds is None:
            return time.monotonic() >= start + args.minutes * 60
        return len(run.rounds) >= args.rounds * len(names)

    while not is_over():
        for result in _rounds(plan, rng, args, log, is_over):
            run.rounds.append(result)
            run.seconds = time.monotonic() - start
            if args.report:
                run.write(args.report)
    print(table([run], list(FAULTS)))
    return int(any(result.failure or result.verdict.wrong for result in run.rounds))


def _rounds(
    plan: Iterator[list[str]], rng: random.Random, args: argparse.Namespace, log: Report, is_over: Callable[[], bool]
) -> Iterator[Round]:
    """Yield the rounds of one cluster, up to the first that fails."""
    with ExitStack() as stack:
        pool = stack.enter_context(temporary_pool("chaos"))
        sites = stack.enter_context(Sites("abcdefg"[: args.nodes])) if os.geteuid() == 0 else None
        seed, gtids = rng.randrange(1 << 30), not args.no_gtids
        testbed = ChaosTestbed(pool, args.flavor, args.nodes, seed=seed, log=log, sites=sites, gtids=gtids)
        stack.callback(testbed.close)
        for number, names in enumerate(itertools.islice(plan, _ROUNDS_PER_CLUSTER), 1):
            log(" + ".join(names))
            result = run_round(testbed, names, number, rng)
            counts = result.verdict
            log(
                f"    {counts.acknowledged} acknowledged, {counts.unknown} unknown, {counts.refused} refused;"
                f" {counts.lost} lost, {counts.repeated} repeated, {counts.differing} differing;"
                f" waits {result.usual_wait:.3f} s, at most {result.longest_wait:.2f} s"
            )
            yield result
            if result.failure or counts.wrong:
                log("\n".join([result.failure, *counts.examples]))
                _keep_files(testbed, args.report, log)
                return
            if is_over():
                return


def _keep_files(testbed: ChaosTestbed, report: Path | None, log: Report) -> None:
    """Keep the files of all nodes and servers for debugging."""
    kept = Path(tempfile.mkdtemp(prefix="failed-", dir=report.parent if report else None))
    shutil.copytree(
        testbed.ensemble.source.directory.parent, kept, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.sock")
    )
    log(f"all files are in {kept}")


if __name__ == "__main__":
    sys.exit(main())
