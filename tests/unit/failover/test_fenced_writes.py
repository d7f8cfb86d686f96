"""When the leader holds the commits on a fenced MariaDB server."""

from dataclasses import replace

import pytest
from unit.failover.observations import DB2, FENCED, MARIADB, observation

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.failover.fenced_writes import FencedWrites
from kingbus_node.store.metadata import KnownSource, Metadata

WAS_SOURCE = Metadata.known_sources.to({"2": KnownSource(MARIADB.identity.key, str(DB2))})


@pytest.mark.parametrize(
    ("numbers", "metadata", "changes", "is_held"),
    [
        pytest.param([6, 7, 8, 9], WAS_SOURCE, {}, True, id="repeated writes"),
        pytest.param([6, 9, 9, 9], WAS_SOURCE, {}, False, id="one write"),
        pytest.param([6, 7, 8, 9], {}, {}, False, id="never the source"),
        pytest.param([6, 7, 8, 9], WAS_SOURCE, {"is_held": True}, False, id="a command is changing it"),
    ],
)
def test_commits_are_held_only_if_a_former_source_keeps_taking_writes(numbers, metadata, changes, is_held):
    writes = FencedWrites()
    answers = []
    for second, number in enumerate(numbers):
        status = replace(MARIADB, access=FENCED, gtids=ServerGtids(MariadbState.parse(f"0-2-{number}")), **changes)
        seen = observation({DB2: status}, metadata=metadata, log="0-2-5", flavor=Flavor.MARIADB)
        answers.append(writes.keep_coming(seen, DB2, second))
    assert answers == [False, False, False, is_held]
