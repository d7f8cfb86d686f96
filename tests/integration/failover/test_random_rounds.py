"""Short forms of ``make failover``, with and without ``--random``."""

import pytest
from stress.drawn.run import RandomRun
from stress.rows.run import RowsRun
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0
from support.testbeds.long_runs import progress_printer


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_random_rounds_lose_nothing_and_end_healthy(release):
    run = RandomRun(release, progress_printer(), risks=False)
    run.run(seed=4, rounds=3)
    assert (run.failed, len(run.passed)) == ([], 3)


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL_8_0, MARIADB])
def test_prepared_servers_keep_the_same_rows_through_random_work_and_faults(release):
    run = RowsRun(release, progress_printer())
    run.run(seed=0, rounds=3)
    assert (run.failed, len(run.passed)) == ([], 3)
