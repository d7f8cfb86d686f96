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
from support.failover.testbed import Stage
from support.servers.chain import SOURCE
from support.servers.running import own_pool, teller

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger

_MORE = 3
"""Appends by each client that count as recovery."""
_REST = 1.0
"""Seconds between appends while servers rejoin. Without a pause, a rebuilt one never catches up on a busy machine."""
_ROUNDS = len(FAULTS)
"""Rounds with the same servers. A rebuilt server replays their whole history, which takes ever longer."""


def play(stage: Stage, ledger: Ledger, name: str, rng: random.Random) -> float:
    """Inject one fault, and return the seconds until clients write again and all their commits are verified."""
    source = stage.wait_source()
    started = time.monotonic()
    FAULTS[name](stage, source, rng)
    _wait_writing(stage, ledger)
    took = time.monotonic() - started
    current = stage.wait_source()
    missing = ledger.missing(current)
    assert not missing, f"{name}: {'; '.join(missing)}"
    pause, ledger.pause = ledger.pause, _REST
    for server in stage.servers:
        if server is not current:
            stage.rejoin(server)
    stage.wait_protected(400)
    ledger.pause = pause
    _wait_writing(stage, ledger)
    return took


def _wait_writing(stage: Stage, ledger: Ledger) -> None:
    now = ledger.progress
    wait_until(lambda: ledger.progress >= now + _MORE, 120, "all clients to write", found=lambda: str(stage.view()))


def main() -> int:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--release", choices=RELEASES, help="default: mysql-8.4 or mariadb-10.11, by --flavor")
    parser.add_argument("--only", default="", help="faults whose names hold this text")
    parser.add_argument("--pause", type=float, default=0.005, help="seconds between two commits of a client")
    chosen = parser.parse_args()
    release = chosen.release or SOURCE[chosen.flavor]
    log, rng = teller(), random.Random(chosen.seed)
    names = [name for name in FAULTS if chosen.only in name]
    log(f"{chosen.rounds} rounds, seed {chosen.seed}, {release}")
    times: dict[str, list[float]] = {name: [] for name in names}
    evidence: Counter[str] = Counter()
    missing, deck = 0, list[str]()
    for first in range(0, chosen.rounds, _ROUNDS):
        with own_pool("failover") as pool:
            stage = Stage.start(pool, release, Path(pool.directory) / "stage", servers=3)
            Ledger.create(stage.wait_source())
            log("all is protected")
            direct = [server.port for server in stage.servers]
            with Ledger(stage.app_proxy.port, APPLICATION, direct=direct, pause=chosen.pause) as ledger:
                for number in range(first, min(first + _ROUNDS, chosen.rounds)):
                    deck = deck or rng.sample(names, len(names))
                    name = deck.pop()
                    took = play(stage, ledger, name, rng)
                    times[name].append(took)
                    log(f"{number + 1:4}  {name:28} {took:5.1f} s until all clients wrote again")
            missing += len(ledger.missing(stage.wait_source()))
            evidence.update(ledger.evidence)
            stage.close()
    for name, found in times.items():
        if found:
            log(f"{name:28} {len(found):4} times, median {statistics.median(found):.1f} s, worst {max(found):.1f} s")
    log(f"evidence: {', '.join(f'{count} by {kind}' for kind, count in evidence.items())}; missing: {missing}")
    return 1 if missing else 0


if __name__ == "__main__":
    raise SystemExit(main())
