"""Give the source random settings, let another server take over, and compare an application's answers."""

import argparse
import random
import signal
import sys

from support.failover.testbed import MYSQL
from support.forking import client as forking
from support.testbeds.long_runs import progress_printer

from kingbus_node.demo.servers.releases import RELEASES
from stress.settings.rounds import SettingsRun


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--release", choices=RELEASES, default=MYSQL)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--only", default="", help="the kinds of takeover with this text, such as crash")
    parser.add_argument("--minutes", type=float, default=float("inf"), help="begin no round after this time")
    parser.add_argument("--accept-all", action="store_true", help="accept every difference, so that rounds must fail")
    args = parser.parse_args()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job would ignore it
    forking.forks_commands = True
    run = SettingsRun(args.release, progress_printer(), args.only, accepts_all=args.accept_all)
    sys.exit(0 if run.run(args.seed, args.rounds, args.minutes) else 1)


if __name__ == "__main__":
    main()
