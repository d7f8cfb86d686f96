"""No seed violates a check, and a seed repeats exactly."""

import os
import subprocess
import sys

import pytest
from support.paths import ROOT

from .scenario import run_seed


@pytest.mark.parametrize("first", range(0, 400, 50))
def test_fifty_seeds_violate_no_check(first):
    results = [run_seed(seed) for seed in range(first, first + 50)]
    for result in results:
        assert result.violation is None, str(result)
    assert sum(result.switches for result in results) >= 10


def test_seed_has_the_same_history_in_another_process():
    result = next(result for result in map(run_seed, range(1000)) if result.switches > 1)
    environment = os.environ | {"PYTHONPATH": str(ROOT / "tests"), "PYTHONHASHSEED": "1"}
    command = [sys.executable, "-m", "simulation.failover", f"--seed={result.seed}"]
    assert subprocess.check_output(command, env=environment, text=True) == f"{result}\n"
