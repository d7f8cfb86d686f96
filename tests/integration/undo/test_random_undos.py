"""One seed of `make undos` on each flavour, and more seeds on the other releases."""

from __future__ import annotations

import pytest
from stress.undos import Undos
from support.servers.chain import SOURCE
from support.servers.fixtures import Pool

from kingbus_node.binlog.constants import Flavor


@pytest.mark.long(but="mariadb")
def test_random_mistakes_are_undone_as_the_model_says(pool: Pool, flavor: Flavor) -> None:
    undos = Undos(pool, SOURCE[flavor], print)
    undos.check(seed=5 if flavor is Flavor.MYSQL else 1)
    assert undos.seen.keys() >= {"undone", "changed", "row_gone", "key_exists", "parent_gone"}


@pytest.mark.long
@pytest.mark.parametrize(("release", "seed"), [("mysql-8.0", 2), ("mysql-9.7", 3), ("mariadb-11.8", 4)])
def test_random_mistakes_on_other_releases(pool: Pool, release: str, seed: int) -> None:
    Undos(pool, release, print).check(seed)
