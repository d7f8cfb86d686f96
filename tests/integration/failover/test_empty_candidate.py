"""A server with every GTID, but without the data from before them, is no candidate."""

import pytest
from support.failover.testbed import MARIADB, MYSQL, CommandRefused, follow_advice, supervised, wait_unprotected_reason

from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.workload.ledger import TABLE


@pytest.mark.parametrize("release", [MYSQL, MARIADB])
@pytest.mark.long
def test_candidate_without_the_databases_is_promotable_only_after_a_rebuild(begin, release):
    stage = begin(release, nodes=1)
    source, candidate = stage.servers
    wait_caught_up(source, candidate)
    if release == MYSQL:
        candidate.sql("SET GLOBAL super_read_only = OFF")
    candidate.sql("SET sql_log_bin = 0", f"DROP DATABASE {TABLE.partition('.')[0]}")
    wait_unprotected_reason(stage, "differs from the source")
    with pytest.raises(CommandRefused, match="differs from the source"):
        stage.promote(candidate)
    with supervised(candidate):
        follow_advice(stage, "differs from the source")
    stage.wait_protected()
    assert differences(source, candidate) == []
