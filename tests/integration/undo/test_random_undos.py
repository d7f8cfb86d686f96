"""One seed of `make undos` on each flavour, and more seeds on the other releases."""

import pytest
from stress.undo_application import APPENDING, HARMLESS, PLAIN, Accident
from stress.undo_twins import Scenario, Twins
from stress.undos import Undos
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor

SCENARIOS = (
    Scenario(Accident.RELEASE, "customers", transactions=2, migrations=HARMLESS[:3], by_search=True),
    Scenario(Accident.ORM, "items", "mixed", transactions=2),
    Scenario(Accident.CASCADE, "customers", "minimal", migrations=HARMLESS),
    Scenario(Accident.CASCADE, "orders", transactions=2, by_search=True),
    Scenario(Accident.DELETE, "items", migrations=[APPENDING], by_search=True),
    Scenario(Accident.UPDATE, PLAIN, transactions=2, has_conflict=True),
    Scenario(Accident.TRUNCATE, PLAIN, has_conflict=True),
    Scenario(Accident.DROP, "items", "mixed"),
)


@pytest.mark.long(but="mariadb")
def test_random_mistakes_are_undone_as_the_model_says(pool: Pool, flavor: Flavor) -> None:
    undos = Undos(pool, SOURCE[flavor], print)
    undos.check(seed=5 if flavor is Flavor.MYSQL else 1)
    assert undos.seen.keys() >= {"undone", "changed", "row_gone", "key_exists", "parent_gone"}


@pytest.mark.long
@pytest.mark.parametrize(("release", "seed"), [("mysql-8.0", 2), ("mysql-9.7", 3), ("mariadb-11.8", 4)])
def test_random_mistakes_on_other_releases(pool: Pool, release: str, seed: int) -> None:
    Undos(pool, release, print).check(seed)


@pytest.mark.long(but="mariadb")
def test_database_equals_its_twin_after_everyday_accidents(pool: Pool, flavor: Flavor) -> None:
    twins = Twins(pool, SOURCE[flavor], print)
    twins.check(1, SCENARIOS)
    assert twins.seen.keys() == {"with --spare", "conflicts", *(scenario.accident for scenario in SCENARIOS)}


@pytest.mark.long
def test_database_equals_its_twin_after_random_accidents_and_kills(pool: Pool, flavor: Flavor) -> None:
    Twins(pool, SOURCE[flavor], print).check(2, len(Accident))
