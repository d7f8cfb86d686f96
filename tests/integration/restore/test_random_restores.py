"""A few rounds of `make restores`."""

from __future__ import annotations

import pytest
from stress.restores import Restores
from support.servers.fixtures import Pool
from support.servers.object_store import ObjectStore

from kingbus_node.binlog.constants import Flavor


@pytest.mark.long(but="mysql")
def test_long_statements_and_set_timestamp_do_not_shift_target(pool: Pool, store: ObjectStore, flavor: Flavor) -> None:
    Restores(pool, store, flavor, seed=1).run(6, print)
