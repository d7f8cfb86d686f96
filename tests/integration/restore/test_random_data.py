"""One seed of `make copies` on each release."""

import pytest
from stress.copies import NEXT_RELEASES, Copies

SEED = 1
OTHER_RELEASES = [pytest.param(name, marks=pytest.mark.long) for name in ("mysql-8.0", "mysql-9.7", "mariadb-11.8")]


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11", *OTHER_RELEASES])
def test_random_data_is_restored_exactly_and_only_changes_are_reported(pool, release):
    print(Copies(pool, release).check(SEED))


@pytest.mark.long
@pytest.mark.parametrize(("release", "newer"), NEXT_RELEASES.items())
def test_random_data_is_restored_exactly_into_a_newer_release(pool, release, newer):
    print(Copies(pool, release, newer).check(SEED))


@pytest.mark.long
def test_random_data_without_typed_json_is_restored_exactly_on_mysql_5_7(pool):
    print(Copies(pool, "mysql-5.7", without=["typed-json"]).check(SEED))
