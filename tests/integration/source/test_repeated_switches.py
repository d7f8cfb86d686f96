"""The short form of `make switches`, with the clients that need no build."""

from collections import Counter

import pytest
from stress.switches.draws import CLIENTS, Change, draw_plan
from stress.switches.rounds import GAPS, REUSED_NUMBERS, run_rounds

READERS = [CLIENTS[name] for name in ("model", "model-named", "python", "python-search", "mysqlbinlog")]


@pytest.mark.long
@pytest.mark.parametrize(
    ("release", "seed", "covered"),
    [("mariadb-10.11", 0, GAPS), ("mysql-8.4", 1, f"change: {Change.AUTOMATIC_FAILOVER}")],
    ids=["switch", "failover"],
)
def test_clients_get_a_replicas_rows_across_changes_of_source(pool, release, seed, covered):
    counts = Counter()
    run_rounds(pool, draw_plan(seed, release, READERS, count=3), print, counts)
    assert counts[covered] > 0
    assert counts[REUSED_NUMBERS] > 0, "no client could have mixed up two tables"
