"""Restart and replace the source at random, while clients read from three nodes and from a replica."""

import argparse
import random
import signal
import sys
import traceback
from collections import Counter

from support.forking import client as forking
from support.testbeds.long_runs import progress_printer, temporary_pool

from kingbus_node.binlog.constants import Flavor
from stress.switches.draws import CLIENTS, ROUNDS_PER_SEED, draw_plan
from stress.switches.rounds import run_rounds

_RELEASES = {Flavor.MYSQL: "mysql-8.0", Flavor.MARIADB: "mariadb-10.11"}
"""The releases that most clients can read."""


def _parse_arguments():
    parser = argparse.ArgumentParser(prog="make switches", description=__doc__)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20), help="that of the first cluster")
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--release", help="such as mysql-8.4, instead of --flavor")
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=list(CLIENTS))
    args = parser.parse_args()
    args.release = args.release or _RELEASES[args.flavor]
    args.clients = [name for name in args.clients if args.release.startswith(CLIENTS[name].releases)]
    if not args.clients:
        parser.error(f"none of these clients can read {args.release}")
    return args


def main():
    args = _parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers end too
    forking.forks_commands = True
    log = progress_printer()
    options = f"--release {args.release} --clients {' '.join(args.clients)}"
    log(f"--seed {args.seed} --rounds {args.rounds} {options}")
    counts = Counter()
    failures = []
    for seed, done in enumerate(range(0, args.rounds, ROUNDS_PER_SEED), args.seed):
        plan = draw_plan(seed, args.release, [CLIENTS[name] for name in args.clients], args.rounds - done)
        try:
            with temporary_pool("switches", lean=True) as pool:
                run_rounds(pool, plan, log, counts)
        except Exception as error:  # noqa: BLE001 - the next seed has its own cluster
            log(traceback.format_exc())
            summary = str(error).partition("\n")[0]
            command = f'make switches ARGS="--seed {seed} --rounds {len(plan.rounds)} {options}"'
            failures.append(f"FAILED: {summary}\n  {command}")
    for name, count in sorted(counts.items()):
        print(f"{count:9,}  {name}")
    log("\n".join(failures) or "every client got the same rows from a node as from the replica")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
