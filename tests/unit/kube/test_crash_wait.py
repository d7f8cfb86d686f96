"""The sources whose address a Service may keep for a moment after a crash."""

from types import SimpleNamespace

import pytest

from kingbus_node.config.schema import Failover
from kingbus_node.failover.faults import crash_wait_with_kept_address
from kingbus_node.store.metadata import Metadata, Probation
from kingbus_node.util.addresses import Address

DB1, DB2 = Address("db1", 3306), Address("db2", 3306)


@pytest.mark.parametrize(
    ("mode", "crashed_after", "starts_fenced", "wait"),
    [("automatic", 1, DB1, 1), ("automatic", 1, DB2, None), ("automatic", None, DB1, None), ("manual", 1, DB1, None)],
)
def test_address_is_kept_only_for_a_quick_failover_of_a_source_that_starts_fenced(
    mode, crashed_after, starts_fenced, wait
):
    failover = Failover(mode=mode, crashed_after=crashed_after, candidates=[str(DB2)])
    config = SimpleNamespace(source=SimpleNamespace(failover=failover))
    metadata = Metadata(Metadata.starts_fenced.to([str(starts_fenced)]))
    assert crash_wait_with_kept_address(config, metadata, DB1) == wait


def test_third_crash_in_a_row_has_the_long_wait():
    failover = Failover(mode="automatic", crashed_after=1, after=10, candidates=[str(DB2)])
    config = SimpleNamespace(source=SimpleNamespace(failover=failover))
    metadata = Metadata(Metadata.starts_fenced.to([str(DB1)]) | Metadata.probation.to(Probation(2, 60)))
    assert crash_wait_with_kept_address(config, metadata, DB1) == 10
