"""The short form of `make switches`, with the clients that need no build."""

from __future__ import annotations

from collections import Counter

import pytest
from clients.followers import MysqlbinlogFollower, PythonFollower, SearchingPythonFollower
from stress.switches.draws import draw_rounds
from stress.switches.rounds import REUSED_NUMBERS, run_rounds

CLIENTS = [PythonFollower, SearchingPythonFollower, MysqlbinlogFollower]


@pytest.mark.long
@pytest.mark.parametrize(("release", "seed"), [("mariadb-10.11", 2), ("mysql-8.4", 3)], ids=["switch", "promotion"])
def test_clients_get_a_replicas_rows_across_changes_of_source(pool, release, seed):
    counts = Counter()
    run_rounds(pool, release, seed, draw_rounds(seed, CLIENTS)[:3], print, counts)
    assert counts[REUSED_NUMBERS] > 0, "no client could have mixed up two tables"
