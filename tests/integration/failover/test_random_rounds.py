"""A short form of ``make failover ARGS=--random``."""

from __future__ import annotations

import pytest
from stress.drawn.run import RandomRun
from support.failover.testbed import MARIADB, MYSQL
from support.testbeds.long_runs import progress_printer


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_random_rounds_lose_nothing_and_end_healthy(release):
    run = RandomRun(release, progress_printer(), risks=False)
    run.run(seed=4, rounds=3)
    assert (run.failed, len(run.passed)) == ([], 3)
