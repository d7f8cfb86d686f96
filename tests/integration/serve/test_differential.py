"""A client sees the same at a node as at its source: a short `make differential`."""

from functools import partial

import pytest
from stress.differential import dumps, heartbeats, idle_sessions, logins
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor

PARTS = {
    "dumps": partial(dumps.check, phases=1, requests=40),
    "logins": partial(logins.check, attempts=400),
    "idle_sessions": idle_sessions.check,
    "heartbeats": partial(heartbeats.check, kinds=1),
}


@pytest.mark.long
@pytest.mark.parametrize("part", PARTS)
def test_node_matches_source(pool: Pool, flavor: Flavor, part: str) -> None:
    findings = PARTS[part](pool, SOURCE[flavor], 4, lambda _: None)
    assert findings.compared
    assert not findings.differences, str(findings)
