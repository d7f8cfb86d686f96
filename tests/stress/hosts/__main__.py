"""``make hosts``: follow the README on six hosts, and inject faults under an application that writes through HAProxy.

It needs root. Example: ``--rounds 20 --seed 7 --flavor mariadb``.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import shutil
import signal
import statistics
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from support.testbeds.long_runs import progress_printer

from kingbus_node.binlog.constants import Flavor
from stress.hosts.faults import FAULTS, Outcome
from stress.hosts.observers import Application, Monitor
from stress.hosts.rounds import Round
from stress.hosts.site import Site

_PACKAGES = {
    "debootstrap": "debootstrap",
    "systemd-nspawn": "systemd-container",
    "nft": "nftables",
    "ip": "iproute2",
    "mkfs.ext4": "e2fsprogs",
}
_SETTLING = 65
"""The seconds of commits after which Kingbus has stopped counting earlier failovers for stalls and crash loops."""


class Results:
    """The pauses of each fault, and the problems after which the run could go on."""

    def __init__(self) -> None:
        self.pauses: dict[str, list[float]] = defaultdict(list)
        self.problems: list[str] = []

    def show(self, flavor: Flavor) -> None:
        print("\n| fault | rounds | writes stopped: least, s | median, s | most, s | limit, s |\n|---|" + "---:|" * 5)
        for name, fault in FAULTS.items():
            if pauses := self.pauses[name]:
                figures = " | ".join(f"{of(pauses):.1f}" for of in (min, statistics.median, max))
                print(f"| {name} | {len(pauses)} | {figures} | {fault.limit_on(flavor)} |")
        print("", *self.problems, sep="\n", flush=True)


def _shuffled(names: Sequence[str], rng: random.Random) -> Iterator[str]:
    """Yield every name once before any comes again."""
    while True:
        yield from rng.sample(names, len(names))


def _play(this: Round, name: str, results: Results) -> None:
    """Inject a fault, heal, and check. A lost commit, or a cluster that does not recover, raises."""
    site, fault, ended = this.site, FAULTS[name], threading.Event()
    this.application.write_directly(this.source, ended)
    fault.inject(this)
    site.network.heal()
    site.boot()
    this.wait_healthy()
    ended.set()
    this.check_commits()
    pause, problems = this.application.longest_pause(this.began), list(this.check_status())
    if pause > (limit := fault.limit_on(site.flavor) + this.slack):
        problems.append(f"writes stopped for {pause:.1f} s, and the limit is {limit:g} s")
    if fault.outcome in (Outcome.UNNOTICED, Outcome.SOURCE_STAYS) and this.has_failed_over():
        problems.append("a working source was replaced")
    if fault.outcome is Outcome.UNNOTICED and this.dropped_sessions():
        problems.append(f"{this.dropped_sessions()} sessions were dropped")
    site.log(f"  FAILED: {'; '.join(problems)}" if problems else f"  writes stopped for {pause:.1f} s")
    results.pauses[name].append(pause)
    results.problems += [f"FAILED: {name}: {problem}" for problem in problems]


def _run_rounds(site: Site, args: argparse.Namespace, results: Results) -> None:
    rng, limited_failovers = random.Random(args.seed), 0
    names = itertools.islice(_shuffled(args.faults, rng), args.rounds or len(args.faults))
    with closing(Application()) as application, closing(Monitor(site)) as monitor:
        for number, name in enumerate(names, start=1):
            if FAULTS[name].outcome is Outcome.LIMITED_FAILOVER:
                if limited_failovers == 2:
                    site.log("letting the source take commits for a minute")
                    time.sleep(_SETTLING)
                    limited_failovers = 0
                limited_failovers += 1
            this = Round(site, application, monitor, rng, args.slack)
            roles = f"source {this.source.name}, leader {this.leader.name}"
            site.log(f"round {number} at {time.strftime('%T')}: {name} ({roles})")
            _play(this, name, results)
        site.log(f"none of {len(application.committed)} successful commits is missing")


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, help="default: each fault once")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, metavar="NAME", help="%(choices)s")
    parser.add_argument("--slack", type=float, default=0, help="seconds to add to each limit, for a busy machine")
    args = parser.parse_args()
    # A documented limit: MariaDB has no table or counter that shows statements failing for lack of space.
    args.faults = args.faults or [name for name in FAULTS if (name, args.flavor) != ("tablespace-full", Flavor.MARIADB)]
    return args


def main() -> None:
    """Run the command line."""
    args, log, results = _parse_arguments(), progress_printer(), Results()
    if os.geteuid() != 0:
        sys.exit("`make hosts` creates containers and network namespaces. Run it as root.")
    if missing := [package for program, package in _PACKAGES.items() if not shutil.which(program)]:
        sys.exit(f"Some programs are missing. On Debian: apt install {' '.join(missing)}")
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, signal.default_int_handler)  # so that the hosts end too
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="kingbus-hosts-", dir="/var/tmp")))
        logs = directory.with_name(f"{directory.name}-logs")
        logs.mkdir()
        log(f"seed {args.seed}, on {args.flavor}; the logs are in {logs}")
        site = Site(args.flavor, directory, logs, cleanup, log)
        site.set_up()
        cleanup.callback(results.show, args.flavor)
        _run_rounds(site, args, results)
    sys.exit(1 if results.problems else 0)


if __name__ == "__main__":
    main()
