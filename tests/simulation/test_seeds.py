"""Random fault schedules and scripted cases. None may violate an invariant."""

import os
import subprocess
import sys

import pytest
from support.paths import ROOT

from .__main__ import run_seed
from .cases import CASES
from .seeded_run import SeededRun
from .world import Rules


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seeds", [range(25), range(25, 200)], ids=["0-24", "25-199"])
@pytest.mark.long(but="0-24")
def test_no_seed_violates_an_invariant(seeds) -> None:
    results = [run_seed(seed) for seed in seeds]
    failed = [result for result in results if result.violation is not None]
    report = [
        line
        for result in failed[:3]
        for line in (
            f"seed {result.seed}: {result.violation}",
            *result.schedule,
            f"replay: python -m tests.simulation --seed {result.seed}",
        )
    ]
    assert not failed, "\n".join([f"{len(failed)} of {len(seeds)} seeds fail", *report])
    hardly = "hardly anything was committed: the seeds test nothing"
    assert sum(result.entries for result in results) > 50 * len(seeds), hardly
    assert sum(result.transactions for result in results) > 10 * len(seeds), hardly
    assert sum(result.cancelled for result in results) > len(seeds), "hardly a transaction was cut"


@pytest.mark.parametrize("name", CASES)
def test_scripted_case_has_no_violation(name: str) -> None:
    CASES[name](Rules())


def test_seed_replays_exactly() -> None:
    first: list[str] = []
    second: list[str] = []
    SeededRun(7, trace=first.append).run()
    SeededRun(7, trace=second.append).run()
    assert first == second


def test_seed_does_not_depend_on_the_hash_seed() -> None:
    def steps(hash_seed: str) -> bytes:
        command = [sys.executable, "-m", "tests.simulation", "--seed", "3"]
        environment = os.environ | {"PYTHONHASHSEED": hash_seed}
        return subprocess.run(command, cwd=ROOT, env=environment, check=True, capture_output=True).stdout

    one, other = steps("1"), steps("2")
    assert len(one.splitlines()) > 500
    assert one == other
