"""``make failover``: inject every kind of source failure under load, and check that no successful commit is lost.

Example: ``--rounds 100 --flavor mariadb --seed 7 --only frozen``. The seed determines the faults and their order.
"""

from __future__ import annotations

import argparse
import random
import statistics
import time
from collections import Counter
from pathlib import Path

from support.failover.faults import FAULTS
from support.failover.testbed import FailoverEnv
from support.servers.chain import SOURCE
from support.servers.long_runs import progress_printer, temporary_pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger

_RECOVERY_APPENDS = 3
"""Appends by each client that count as recovery."""
_REJOIN_PAUSE = 1.0
"""Seconds between appends while servers rejoin. Without a pause, a rebuilt one never catches up on a busy machine."""
_ROUNDS = len(FAULTS)
"""Rounds with the same servers. A rebuilt server replays their whole history, which takes ever longer."""


def run_round(testbed: FailoverEnv, ledger: Ledger, name: str, rng: random.Random) -> float:
    """Inject one fault, and return the seconds until clients write again and all their commits are verified."""
    source = testbed.wait_source()
    started = time.monotonic()
    FAULTS[name](testbed, source, rng)
    _wait_writing(testbed, ledger)
    took = time.monotonic() - started
    current = testbed.wait_source()
    missing = ledger.lost_commits(current)
    assert not missing, f"{name}: {'; '.join(missing)}"
    pause, ledger.pause = ledger.pause, _REJOIN_PAUSE
    for server in testbed.servers:
        if server is not current:
            testbed.rejoin(server)
    testbed.wait_protected(400)
    ledger.pause = pause
    _wait_writing(testbed, ledger)
    return took


def _wait_writing(testbed: FailoverEnv, ledger: Ledger) -> None:
    now = ledger.progress
    wait_until(
        lambda: ledger.progress >= now + _RECOVERY_APPENDS,
        120,
        "all clients to write",
        found=lambda: str(testbed.view()),
    )


def main() -> int:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--release", choices=RELEASES, help="default: mysql-8.4 or mariadb-10.11, by --flavor")
    parser.add_argument("--only", default="", help="faults whose names hold this text")
    parser.add_argument("--pause", type=float, default=0.005, help="seconds between two commits of a client")
    args = parser.parse_args()
    release = args.release or SOURCE[args.flavor]
    log, rng = progress_printer(), random.Random(args.seed)
    names = [name for name in FAULTS if args.only in name]
    log(f"{args.rounds} rounds, seed {args.seed}, {release}")
    times: dict[str, list[float]] = {name: [] for name in names}
    evidence: Counter[str] = Counter()
    missing, pending = 0, list[str]()
    for first in range(0, args.rounds, _ROUNDS):
        with temporary_pool("failover") as pool:
            testbed = FailoverEnv.start(pool, release, Path(pool.directory) / "stage", servers=3)
            Ledger.create(testbed.wait_source())
            log("all is protected")
            direct = [server.port for server in testbed.servers]
            with Ledger(testbed.app_proxy.port, APPLICATION, direct=direct, pause=args.pause) as ledger:
                for number in range(first, min(first + _ROUNDS, args.rounds)):
                    pending = pending or rng.sample(names, len(names))
                    name = pending.pop()
                    took = run_round(testbed, ledger, name, rng)
                    times[name].append(took)
                    log(f"{number + 1:4}  {name:28} {took:5.1f} s until all clients wrote again")
            missing += len(ledger.lost_commits(testbed.wait_source()))
            evidence.update(ledger.evidence)
            testbed.close()
    for name, found in times.items():
        if found:
            log(f"{name:28} {len(found):4} times, median {statistics.median(found):.1f} s, worst {max(found):.1f} s")
    log(f"evidence: {', '.join(f'{count} by {kind}' for kind, count in evidence.items())}; missing: {missing}")
    return 1 if missing else 0


if __name__ == "__main__":
    raise SystemExit(main())
