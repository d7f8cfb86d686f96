"""A node that follows a live source answers random dump requests like the source: a short `make differential`."""

from __future__ import annotations

import pytest
from stress.differential import check
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor


@pytest.mark.long
def test_random_dumps_match_source(pool: Pool, flavor: Flavor) -> None:
    check(pool, flavor, 4, lambda _: None, phases=1, requests=40)
