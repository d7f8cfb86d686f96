"""A node that lives with its source answers random dump requests as the source does: a slice of `make differential`."""

from __future__ import annotations

import pytest
from stress.differential import check
from support.servers.fixtures import Pool

from kingbus_node.binlog.constants import Flavor


@pytest.mark.long(but="mariadb")
def test_whoever_asks_the_answers_are_those_of_the_source(pool: Pool, flavor: Flavor) -> None:
    check(pool, flavor, 4, lambda _: None, phases=1, requests=40)
