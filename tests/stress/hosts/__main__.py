"""``make hosts``: follow the README on six hosts, and inject faults under an application that writes through HAProxy.

With ``--sites``, follow "Survive the loss of a site" on eight hosts in three sites, each with HAProxy and a writer, and
lose sites and the links between them. With ``--shared-hosts``, two of the nodes run on the database servers' hosts,
which are rebooted. It needs root. Example: ``--rounds 20 --seed 7 --flavor mariadb``.
"""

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
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from support.testbeds.long_runs import progress_printer

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.waiting import wait_until
from stress.hosts.faults import FAULTS, REBOOTS, Fault, Outcome
from stress.hosts.layouts import ONE_SITE, SHARED_HOSTS, THREE_SITES
from stress.hosts.observers import Application, Monitor
from stress.hosts.rounds import Round
from stress.hosts.site_faults import SITE_FAULTS
from stress.hosts.testbed import Testbed

_PACKAGES = {
    "debootstrap": "debootstrap",
    "systemd-nspawn": "systemd-container",
    "nft": "nftables",
    "ip": "iproute2",
    "mkfs.ext4": "e2fsprogs",
}
_ALL_FAULTS: Mapping[str, Fault] = {**FAULTS, **SITE_FAULTS}


class Results:
    """The pauses and failovers of each fault, and the problems after which the run could go on."""

    def __init__(self) -> None:
        self.pauses: dict[str, list[float]] = defaultdict(list)
        self.failovers = Counter[str]()
        self.problems: list[str] = []

    def show(self) -> None:
        print("\n| fault | rounds | failovers | writes stopped: least, s | median, s | most, s | limit, s |")
        print("|---|" + "---:|" * 6)
        for name, pauses in sorted(self.pauses.items()):
            figures = " | ".join(f"{of(pauses):.1f}" for of in (min, statistics.median, max))
            print(f"| {name} | {len(pauses)} | {self.failovers[name]} | {figures} | {_ALL_FAULTS[name].limit:g} |")
        rounds = sum(map(len, self.pauses.values()))
        print(f"\n{rounds} rounds ended healthy, {self.failovers.total()} of them with another source")
        print(*self.problems, sep="\n", flush=True)


def _shuffled(names: Sequence[str], rng: random.Random) -> Iterator[str]:
    """Yield every name once before any comes again."""
    while True:
        yield from rng.sample(names, len(names))


def _play(this: Round, name: str, results: Results) -> None:
    """Inject a fault, heal, and check. A lost commit, or a cluster that does not recover, raises."""
    testbed, fault, ended = this.testbed, _ALL_FAULTS[name], threading.Event()
    if testbed.layout.is_one_site:
        this.application.write_directly(this.source, ended)
    else:
        this.wait_zone_tolerance()
        for server in testbed.servers:
            this.application.write_directly(server, ended, reconnect=True)
    fault.inject(this)
    testbed.heal()
    testbed.boot()
    this.wait_healthy()
    ended.set()
    this.check_commits()
    pause, problems = this.longest_pause(), list(this.check_status())
    if pause > (limit := fault.limit + this.slack):
        problems.append(f"writes stopped for {pause:.1f} s, and the limit is {limit:g} s")
    if fault.outcome in (Outcome.UNNOTICED, Outcome.SOURCE_STAYS) and this.has_failed_over():
        problems.append("a working source was replaced")
    if fault.outcome is Outcome.UNNOTICED and this.dropped_sessions():
        problems.append(f"{this.dropped_sessions()} sessions were dropped")
    testbed.log(f"  FAILED: {'; '.join(problems)}" if problems else f"  writes stopped for {pause:.1f} s")
    results.pauses[name].append(pause)
    results.failovers[name] += this.has_failed_over()
    results.problems += [f"FAILED: {name}: {problem}" for problem in problems]


def _run_rounds(testbed: Testbed, args: argparse.Namespace, results: Results) -> None:
    rng = random.Random(args.seed)
    names = itertools.islice(_shuffled(args.faults, rng), args.rounds or len(args.faults))
    with closing(Application(testbed.apps)) as application, closing(Monitor(testbed)) as monitor:
        for number, name in enumerate(names, start=1):
            fault = _ALL_FAULTS[name]
            if (fault.outcome is Outcome.LIMITED_FAILOVER or fault.has_short_wait) and testbed.is_on_probation():
                testbed.log("letting the source take commits for a minute")
                wait_until(lambda: not testbed.is_on_probation(), 300, "the probation to end", interval=1)
            this = Round(testbed, application, monitor, rng, args.slack)
            roles = f"source {this.source.name}, leader {this.leader.name}"
            testbed.log(f"round {number} at {time.strftime('%T')}: {name} ({roles})")
            _play(this, name, results)
        testbed.log(f"none of {len(application.committed)} successful commits is missing, and there was no split brain")
    for node in testbed.nodes:
        if "Traceback (most recent call last)" in node.journal():
            results.problems.append(f"FAILED: {node.name} has logged a traceback")


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, help="default: each fault once")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    layouts = parser.add_mutually_exclusive_group()
    layouts.add_argument("--sites", action="store_true", help="three sites and their faults, instead of one")
    layouts.add_argument("--shared-hosts", action="store_true", help="a node beside each database server, and reboots")
    parser.add_argument("--round-trip", type=float, default=20, metavar="MS", help="between two sites; default: 20")
    parser.add_argument("--faults", nargs="+", choices=_ALL_FAULTS, metavar="NAME", help="%(choices)s")
    parser.add_argument("--slack", type=float, default=0, help="seconds to add to each limit, for a busy machine")
    args = parser.parse_args()
    args.layout, faults = ONE_SITE, FAULTS
    if args.sites:
        args.layout, faults = THREE_SITES, SITE_FAULTS
    elif args.shared_hosts:
        args.layout, faults = SHARED_HOSTS, REBOOTS
    if others := [name for name in args.faults or () if name not in faults]:
        parser.error(f"{others[0]} is not one of this layout's faults: {', '.join(faults)}")
    # A documented limit: MariaDB has no table or counter that shows statements failing for lack of space.
    args.faults = args.faults or [name for name in faults if (name, args.flavor) != ("tablespace-full", Flavor.MARIADB)]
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
        testbed = Testbed(args.flavor, args.layout, args.round_trip / 1000, directory, logs, cleanup, log)
        testbed.set_up()
        cleanup.callback(results.show)
        _run_rounds(testbed, args, results)
    sys.exit(1 if results.problems else 0)


if __name__ == "__main__":
    main()
