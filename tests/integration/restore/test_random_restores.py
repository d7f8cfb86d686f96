"""A few rounds of `make restores`."""

import pytest
from stress.restores import Restores
from support.object_stores.object_store import ObjectStore
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor


@pytest.mark.long
def test_killed_commands_restore_exactly_under_load(pool: Pool, store: ObjectStore, flavor: Flavor) -> None:
    Restores(pool, store, flavor, seed=1).run(3, print)
