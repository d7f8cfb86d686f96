"""Remove each guard of kingbus_node.failover in turn, and list those without which no test or seed fails."""

import argparse
import gc
import importlib
import json
import pkgutil
import re
import sys
from collections import Counter
from functools import partial

import pytest
from _pytest.runner import runtestprotocol
from support.paths import ROOT

from .syntax import Switches
from .trials import Verdict, judge, measure

PACKAGE = "kingbus_node.failover"
TESTS = ("unit/failover", "unit/healing/test_rejoin_decisions.py", "simulation/failover")
SEED_TESTS = ROOT / "tests/simulation/failover/test_seeds.py"  # left out, because the seeds run one by one here
RESULTS = ROOT / "build/guards.json"
HARMLESS = {
    "observation.py for_status: if not any((poll.outdated for poll in self.polls.values()))": "a fast path",
    "history.py open_rejoins: if running is None and last is None": "a fast path",
    "drain.py _make_durable: if not status.has_lossy_flush and (not must_sync_binlog)": "a fast path",
    "leader_mover.py _run_round: if not source_zone(self._topology.config, self._topology.metadata)": "a fast path",
    "shutdown_witnesses.py observe: if seen.crashed_for is not None or not seen.is_protected": "a fast path",
    "fence_watch.py check: if runtime.monotonic() < self._due_at or status.unfinished": "saves queries",
    "controller.py _run_promotion: if promotion is None": "narrows a type",
    "promotion.py _has_recovered: if failed is None or self._topology.is_standby": "narrows a type, and a fast path",
}
"""The early returns that change no result. They are reported, but do not fail the run."""


def _test_passes(item):
    return not any(report.failed for report in runtestprotocol(item, log=False))


def _seed_passes(seed):
    from simulation.failover.scenario import run_seed  # it imports the package, which must get its switches first

    return run_seed(seed).violation is None


class _Run:
    """Takes over from pytest once that has collected the tests."""

    def __init__(self, switches, options):
        self._switches = switches
        self._options = options
        self._results = json.loads(RESULTS.read_text()) if RESULTS.exists() else {}

    def pytest_runtestloop(self, session):
        if session.testsfailed:
            raise session.Interrupted("the tests cannot be collected")
        trials = list(self._measure(session))
        gc.freeze()  # or each child would copy the whole heap
        guards = [guard for guard in self._switches.guards if re.search(self._options.only, guard.name)]
        verdicts = {guard.name: self._judge(guard, trials) for guard in guards}
        counts = Counter(verdicts.values())
        print(f"{len(guards)} guards. " + ", ".join(f"{verdict}: {counts[verdict]}" for verdict in Verdict))
        session.testsfailed += sum(not (verdict.is_noticed or name in HARMLESS) for name, verdict in verdicts.items())
        return True

    def _measure(self, session):
        tests = {item.nodeid: partial(_test_passes, item) for item in session.items}
        seeds = {f"seed {seed}": partial(_seed_passes, seed) for seed in range(self._options.seeds)}
        for name, passes in (tests | seeds).items():
            if trial := measure(self._switches, name, passes):
                yield trial
            else:
                print(f"left out, because it fails with all guards on: {name}", flush=True)
                session.testsfailed += 1

    def _judge(self, guard, trials):
        last_verdict, last_trial = self._results.get(guard.name, (None, ""))
        if self._options.unnoticed and last_trial:
            return Verdict(last_verdict)
        seconds = 1 if guard.name in HARMLESS else self._options.seconds  # no test is expected to fail without those
        verdict, trial = judge(self._switches, guard, trials, seconds, last_trial)
        self._results[guard.name] = verdict, trial
        RESULTS.write_text(json.dumps(self._results, indent=1))
        if not verdict.is_noticed:
            print(f"{guard.name}  (line {guard.line}, {HARMLESS.get(guard.name, verdict)})", flush=True)
        return verdict


def main():
    parser = argparse.ArgumentParser(prog="python -m simulation.guards", description=__doc__)
    parser.add_argument("--only", default="", metavar="REGEX", help="select guards by their file, function or code")
    parser.add_argument("--unnoticed", action="store_true", help="skip the guards that an earlier run has noticed")
    parser.add_argument("--seeds", type=int, default=300, help="number of seeds")
    parser.add_argument("--seconds", type=float, default=120, help="most CPU time to spend on one guard")
    options = parser.parse_args()
    switches = Switches(PACKAGE)
    sys.meta_path.insert(0, switches)
    for module in pkgutil.walk_packages(importlib.import_module(PACKAGE).__path__, f"{PACKAGE}."):
        importlib.import_module(module.name)
    RESULTS.parent.mkdir(exist_ok=True)
    paths = [str(ROOT / "tests" / path) for path in TESTS]
    return pytest.main(
        [*paths, f"--ignore={SEED_TESTS}", "-k", "not without_its_rule", "-qq", "--tb=native"],
        [_Run(switches, options)],
    )


if __name__ == "__main__":
    sys.exit(main())
