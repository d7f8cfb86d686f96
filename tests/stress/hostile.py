"""Repeat the security tests in random order: ``make hostile MINUTES=30 ARGS="--seed 7"``.

Each seed runs a malicious source against one node and malicious clients against another. Some seeds also search a
cluster for leaked secrets. The summary has the counts, a node's peak memory, and an honest client's longest wait.
"""

import argparse
import time
from collections import Counter
from itertools import count
from pathlib import Path
from random import Random, randrange
from tempfile import TemporaryDirectory

from security.bad_clients import ABUSES
from security.client_checks import run_abuse, start_chain
from security.leak_checks import exercise_and_scan
from security.source_checks import inject_fault, start_proxied_chain
from security.source_faults import FAULTS, noise
from support.nodes.usage import peak_memory
from support.testbeds.compare_files import assert_files_equal
from support.testbeds.long_runs import Report, progress_printer, temporary_pool

from kingbus_node.binlog.constants import Flavor

_NOISES = 50
_SECRETS_EVERY = 4


class Run:
    """The counters and the deadline of a run."""

    def __init__(self, minutes: float, log: Report) -> None:
        self.done: Counter[str] = Counter()
        self.memory = 0
        self.longest = 0.0
        self._log = log
        self._end = time.monotonic() + minutes * 60

    @property
    def is_over(self) -> bool:
        return time.monotonic() >= self._end

    def source(self, seed: int, flavor: Flavor) -> None:
        """Send every malformed stream in `FAULTS`, and random noise, from a fake source."""
        random = Random(seed)
        lies = [*FAULTS, *(noise(random.randrange(1 << 32)) for _ in range(_NOISES))]
        with temporary_pool("hostile") as pool:
            chain, forger = start_proxied_chain(pool, flavor)
            with forger:
                for lie in random.sample(lies, len(lies)):
                    if self.is_over:
                        break
                    try:
                        inject_fault(chain, forger, lie)
                    except BaseException:
                        self._log(f"seed {seed}, {flavor}: {lie.name}")
                        raise
                    self.memory = max(self.memory, *peak_memory(chain.node).values())
                    self.done["lies"] += 1
                assert_files_equal(chain)

    def clients(self, seed: int, flavor: Flavor) -> None:
        """Run every misbehaving client in `ABUSES` three times."""
        random = Random(seed)
        with temporary_pool("hostile") as pool, TemporaryDirectory() as directory:
            chain = start_chain(pool, flavor, Path(directory))
            for harm in random.sample(ABUSES, len(ABUSES)) * 3:
                if self.is_over:
                    break
                try:
                    self.longest = max(self.longest, run_abuse(chain, harm, random.randrange(1 << 32)))
                except BaseException:
                    self._log(f"seed {seed}, {flavor}: {harm.__name__}")
                    raise
                self.memory = max(self.memory, *peak_memory(chain.node).values())
                self.done["harms"] += 1

    def secrets(self, flavor: Flavor) -> None:
        """Search a cluster for leaked secrets. See `exercise_and_scan`."""
        with temporary_pool("hostile") as pool, TemporaryDirectory() as directory:
            exercise_and_scan(pool, flavor, Path(directory))
        self.done["searches for secrets"] += 1

    def summary(self) -> str:
        done = ", ".join(f"{number} {what}" for what, number in self.done.items())
        return f"{done}; {self.memory >> 20} MiB at most; an honest client waited {self.longest:.1f} s at most"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--seed", type=int, default=randrange(1 << 20))
    args = parser.parse_args()
    log = progress_printer()
    run = Run(args.minutes, log)
    for seed in count(args.seed):
        flavor = list(Flavor)[seed % 2]
        log(f"seed {seed}, {flavor}")
        run.clients(seed, flavor)
        run.source(seed, flavor)
        if not run.is_over and (seed - args.seed) % _SECRETS_EVERY == 1:
            run.secrets(flavor)
        log(run.summary())
        if run.is_over:
            return


if __name__ == "__main__":
    main()
