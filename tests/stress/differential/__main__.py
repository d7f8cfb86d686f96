"""Compare what clients see at a real source and at a node, for one seed after another.

Example: ``make differential MINUTES=30 ARGS="--seed 7 --flavor mariadb --only logins,heartbeats"``.
"""

import argparse
import sys
import time
from itertools import count, product
from random import randrange

from support.testbeds.chain import SOURCE
from support.testbeds.long_runs import progress_printer, temporary_pool

from kingbus_node.binlog.constants import Flavor
from stress.differential import dumps, heartbeats, idle_sessions, logins

PARTS = {"dumps": dumps.check, "logins": logins.check, "idle": idle_sessions.check, "heartbeats": heartbeats.check}


def _parts(text: str) -> list[str]:
    names = text.split(",")
    if not set(names) <= set(PARTS):
        raise argparse.ArgumentTypeError(f"expected some of {','.join(PARTS)}")
    return names


def main() -> None:
    parser = argparse.ArgumentParser(prog="make differential", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0, help="no further seed begins after this time")
    parser.add_argument("--seed", type=int, default=randrange(1 << 20))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor))
    parser.add_argument("--only", type=_parts, default=list(PARTS), metavar=",".join(PARTS))
    args = parser.parse_args()
    started, log = time.monotonic(), progress_printer()

    has_failed = False
    for seed in count(args.seed):
        for flavor, part in product([args.flavor] if args.flavor else Flavor, args.only):
            log(f"seed {seed}, {flavor}, {part}")
            with temporary_pool("differential", lean=True) as pool:
                findings = PARTS[part](pool, SOURCE[flavor], seed, log)
            log(str(findings))
            has_failed |= bool(findings.differences)
        if time.monotonic() - started > args.minutes * 60:
            break
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
