"""A few rounds of `make chaos`: faults injected into a real cluster under load lose and duplicate nothing, and the
checker would detect it if they did.
"""

import random
from collections.abc import Iterator

import pytest
from stress.chaos.clients import rows_of
from stress.chaos.record import compare
from stress.chaos.rounds import run_round
from stress.chaos.testbed import ChaosTestbed
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor

ROUNDS = (
    ["kill -9 of source and leader at once"],
    ["kill -9 of all nodes", "connections to the source cut at random bytes"],
    ["the leader hangs (SIGSTOP)", "kill -9 of the source"],
    ["a disk rolled back to a copy", "leadership handed over again and again"],
)


@pytest.fixture
def stage(pool: Pool, flavor: Flavor) -> Iterator[ChaosTestbed]:
    """Start a chaos testbed for each flavor."""
    stage = ChaosTestbed(pool, flavor)
    yield stage
    stage.close()


@pytest.mark.timeout(900)
@pytest.mark.long
def test_chaos_rounds_lose_and_duplicate_nothing(stage: ChaosTestbed) -> None:
    for number, faults in enumerate(ROUNDS, 1):
        result = run_round(stage, faults, number, random.Random(number))
        assert result.failure == "", faults
        assert result.verdict.wrong == 0, (faults, result.verdict)
        assert result.verdict.acknowledged > 30
    _assert_checker_detects_tampering(stage)


def _assert_checker_detects_tampering(stage: ChaosTestbed) -> None:
    """Check the checker: on the replica, delete one transaction, duplicate one, change one and invent one."""
    record, clients = stage.clients.record, stage.clients.numbers
    one, other, third = (
        {row.number for row in rows_of(stage.replica, clients) if row.client == client}.pop() for client in clients
    )
    first, second, last = clients
    stage.replica.sql(
        "USE chaos", "SET sql_log_bin = 0",
        f"DELETE FROM told WHERE client = {first} AND number = {one}",
        f"INSERT INTO told SELECT * FROM told WHERE client = {second} AND number = {other}",
        f"UPDATE told SET t = 'other' WHERE client = {last} AND number = {third} AND part = 0",
        f"INSERT INTO told VALUES ({first}, 1000000, 0, 'nobody')",
    )  # fmt: skip
    verdict = compare(record, rows_of(stage.replica, clients))
    assert (verdict.lost, verdict.repeated, verdict.differing) == (1, 1, 2), verdict
