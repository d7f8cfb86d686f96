"""No seed violates a check, a seed repeats exactly, and every rule is needed by some seed."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from support.paths import ROOT

from .mutations import MUTATIONS, without
from .scenario import run_seed


@pytest.mark.parametrize("first", range(0, 500, 50))
def test_fifty_seeds_violate_no_check(first):
    results = [run_seed(seed) for seed in range(first, first + 50)]
    for result in results:
        assert result.violation is None, str(result)
    assert sum(result.switches for result in results) >= 10


def test_seed_has_the_same_history_in_another_process():
    result = next(result for result in map(run_seed, range(100)) if result.switches > 1)
    environment = os.environ | {"PYTHONPATH": str(ROOT / "tests"), "PYTHONHASHSEED": "1"}
    command = [sys.executable, "-m", "simulation.failover", f"--seed={result.seed}"]
    assert subprocess.check_output(command, env=environment, text=True) == f"{result}\n"


@pytest.mark.parametrize("name", MUTATIONS)
def test_seed_fails_only_without_the_rule(name):
    seed, expected, _ = MUTATIONS[name]
    assert run_seed(seed).violation is None
    with without(name):
        violation = run_seed(seed).violation or ""
    assert expected in violation, 'a change has shifted the schedules. Get new seeds: make soak-failover ARGS="--rules"'
