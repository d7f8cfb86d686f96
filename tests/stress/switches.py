"""Switch the source repeatedly between three servers under load, and kill leaders during the switches. `make switches`
runs many rounds, and the tests run a few.

Each switch is one command, sent to a follower. A replica of the cluster is never reconfigured: it must not stop, and
must have the source's tables after each switch.
"""

from __future__ import annotations

import argparse
import random
import threading
from collections.abc import Callable
from contextlib import ExitStack

from support.commands import kingbus
from support.servers.chain import SOURCE
from support.servers.cluster_chain import ClusterChain
from support.servers.fixtures import Pool
from support.servers.long_runs import progress_printer, temporary_pool
from support.servers.switching import promote

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import Upstream, replicate, status, wait_caught_up

WRITERS = 3


class Switches:
    """A cluster, three servers of which one is its source, and a replica."""

    def __init__(self, pool: Pool, flavor: Flavor, seed: int, log: Callable[[str], object]) -> None:
        self._rng = random.Random(seed)
        self._log = log
        self.ensemble = ClusterChain.start(pool, flavor)
        self._servers = [self.ensemble.source]
        for _ in range(2):
            copy = pool.server(SOURCE[flavor])
            replicate(copy, Upstream(self.ensemble.source.port))
            self._servers.append(copy)
        self.replica = self.ensemble.replica(self.ensemble.follower)

    def run(self, rounds: int) -> None:
        """Run `rounds` switches. Raise AssertionError or Timeout if the replica is affected."""
        for number in range(1, rounds + 1):
            old = self.ensemble.source
            new = self._rng.choice([server for server in self._servers if server is not old])
            kills = self._rng.random() < 0.5
            self._log(f"{number}: from {old.port} to {new.port}{', and the leader is killed' if kills else ''}")
            with self._load():
                self.ensemble.workload.random_transactions(seed=self._rng.randrange(1 << 30), count=20)
            self._promote(old, new)
            with self._load():
                self._switch(new, kills=kills)
                self.ensemble.workload.random_transactions(seed=self._rng.randrange(1 << 30), count=20)
            self.ensemble.converge(self.replica)
            now = status(self.replica)
            assert now is not None
            assert not now.broken, now.broken

    def _load(self) -> ExitStack:
        """Start concurrent writers."""
        with ExitStack() as writers:
            for _ in range(WRITERS):
                writers.enter_context(self.ensemble.workload.in_background(pause=0.005))
            return writers.pop_all()

    def _promote(self, old: Server, new: Server) -> None:
        """Promote `new` as an administrator would: wait until it has caught up, then repoint the others to it."""
        wait_caught_up(old, new, 90)
        promote(new)
        for server in self._servers:
            if server is not new:
                replicate(server, Upstream(new.port))
        ensemble = self.ensemble
        self.ensemble = ClusterChain(ensemble.pool, ensemble.workload.at(new), ensemble.cluster)

    def _switch(self, new: Server, *, kills: bool) -> None:
        leader = self.ensemble.leader
        follower = self._rng.choice(self.ensemble.cluster.followers(leader))
        killer = threading.Timer(self._rng.uniform(0.3, 1.5), leader.kill)
        if kills:
            killer.start()
        command = "source", "switch", f"127.0.0.1:{new.port}"
        done = kingbus(follower, *command, check=False)
        if kills:
            killer.join()
            leader.launch()
            if "the leader was lost while" in done.stderr:  # by design, only the administrator repeats a command
                done = kingbus(follower, *command, check=False)
        assert done.returncode == 0, done.stderr


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    args = parser.parse_args()
    log = progress_printer()
    log(f"seed {args.seed}, {args.flavor}, {args.rounds} switches")
    with temporary_pool("switches") as pool:
        Switches(pool, args.flavor, args.seed, log).run(args.rounds)
    log("all is equal")


if __name__ == "__main__":
    main()
