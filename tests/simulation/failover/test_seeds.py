"""No seed violates a check, and a seed repeats exactly."""

import os
import subprocess
import sys
from unittest.mock import patch

import pytest
from support.paths import ROOT

from kingbus_node.failover.external.end_of_writes import EndOfWrites
from kingbus_node.failover.external.external_watch import poll_external
from kingbus_node.failover.observation import Observation

from .scenario import run_seed


@pytest.mark.parametrize("first", range(0, 400, 50))
def test_fifty_seeds_violate_no_check(first):
    results = [run_seed(seed) for seed in range(first, first + 50)]
    for result in results:
        assert result.violation is None, str(result)
    assert sum(result.switches for result in results) >= 10


@pytest.mark.parametrize(
    ("rule_off", "seeds", "violation"),
    [
        pytest.param(
            (Observation, "has_stopped_undrained", False),
            range(400),
            "lacks db",
            id="undrained shutdown",
            marks=pytest.mark.long,
        ),
        pytest.param(
            (EndOfWrites, "_poll_afresh", lambda _, connection: poll_external(connection, in_takeover=True)),
            range(4, 400, 5),
            "both regions have a source",
            id="answer of a node that lags",
            marks=pytest.mark.long,
        ),
    ],
)
def test_seeds_find_the_fault_that_a_rule_prevents(rule_off, seeds, violation):
    with patch.object(*rule_off):
        assert violation in next(filter(None, (run_seed(seed).violation for seed in seeds)), "")


def test_seed_has_the_same_history_in_another_process():
    result = next(result for result in map(run_seed, range(1000)) if result.switches > 1)
    environment = os.environ | {"PYTHONPATH": str(ROOT / "tests"), "PYTHONHASHSEED": "1"}
    command = [sys.executable, "-m", "simulation.failover", f"--seed={result.seed}"]
    assert subprocess.check_output(command, env=environment, text=True) == f"{result}\n"
