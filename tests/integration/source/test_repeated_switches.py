"""A few switches in a row, under load, with leaders killed in between; `make switches` makes twenty."""

from __future__ import annotations

import pytest
from stress.switches import Switches
from support.servers.fixtures import Pool

from kingbus_node.binlog.constants import Flavor

SEED = 4


@pytest.mark.long
def test_repeated_source_switches_are_transparent_to_replicas(pool: Pool, flavor: Flavor) -> None:
    done: list[str] = []
    try:
        Switches(pool, flavor, SEED, done.append).run(3)
    except Exception as error:
        error.add_note(f"seed {SEED}, after: {'; '.join(done)}")
        raise
