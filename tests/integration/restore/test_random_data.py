"""A few seeds of `make copies`."""

from __future__ import annotations

import pytest
from stress.copies import Copies
from support.servers.restoring_into import RELEASES

SEEDS = (1, 2)


@pytest.mark.parametrize("release", RELEASES)
def test_random_data_is_restored_exactly_and_only_changes_are_reported(pool, release):
    copies = Copies(pool, release)
    for seed in SEEDS:
        print(copies.check(seed))


@pytest.mark.long
@pytest.mark.parametrize(("release", "newer"), [("mysql-8.0", "mysql-8.4"), ("mariadb-10.11", "mariadb-11.8")])
def test_random_data_is_restored_exactly_into_a_newer_release(pool, release, newer):
    print(Copies(pool, release, newer).check(SEEDS[0]))
