"""Nodes in network namespaces are partitioned from each other, but not from the source and the replicas.

A node without quorum contact reports that and disconnects its replicas, a returning node does not depose the leader,
and nothing is lost. `make chaos` combines these faults with all others.
"""

import random
from collections.abc import Iterator

import pytest
from stress.chaos.faults import FAULTS, Effect, RoundContext
from stress.chaos.rounds import run_round
from stress.chaos.testbed import TIMEOUT, ChaosTestbed
from support.nodes.processes import NodeProcess
from support.sites.sites import Sites
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.timeout(600)]

# Long enough to avoid spurious elections on a busy machine, and short enough that isolation is soon reported.
RAFT_SETTINGS = {"election_timeout": "3s", "isolation_timeout": "4s"}
CUTS = [name for name, fault in FAULTS.items() if Effect.NETWORK in fault.effects]


@pytest.fixture(scope="module")
def stage(module_pool: Pool) -> Iterator[ChaosTestbed]:
    """Start three nodes, each in its own network namespace."""
    with Sites("abc") as sites:
        stage = ChaosTestbed(module_pool, Flavor.MYSQL, sites=sites, raft=RAFT_SETTINGS)
        yield stage
        stage.close()


@pytest.mark.parametrize("cut", CUTS)
def test_partition_loses_and_duplicates_nothing(stage: ChaosTestbed, cut: str) -> None:
    result = run_round(stage, [cut], CUTS.index(cut) + 1, random.Random(cut))
    assert result.failure == ""
    assert result.verdict.wrong == 0, result.verdict
    assert result.verdict.acknowledged > 20


def wait_stopped_serving(node: NodeProcess) -> None:
    """Wait until the node is not ready, has ended its dumps and is not the leader."""
    wait_until(lambda: "quorum" in node.unready_reasons(), TIMEOUT, f"{node!r} to be unready", found=node.log_tail)
    # An isolated node stops serving at once, but steps down in another thread.
    wait_until(
        lambda: (status := node.status(local=True))["replicas"] == [] and status["role"] != "leader",
        TIMEOUT, f"{node!r} to end its dumps and step down", found=lambda: str(node.status(local=True)),
    )  # fmt: skip


@pytest.mark.parametrize(
    "cut", ["the leader in a minority, cut off", "the leader hears nobody", "all cut off from all"]
)
@pytest.mark.long(but="the leader in a minority, cut off")
def test_isolated_node_is_unready_and_stops_serving(stage: ChaosTestbed, cut: str) -> None:
    context = RoundContext.capture(stage, random.Random(cut))
    with FAULTS[cut].inject(context):
        for node in context.nodes if "all" in cut else [context.leader]:
            wait_stopped_serving(node)
    stage.wait_healthy()


def test_returning_follower_does_not_depose_leader(stage: ChaosTestbed) -> None:
    context = RoundContext.capture(stage, random.Random(1))
    follower, term = context.followers[0], context.leader.status(local=True)["term"]
    with FAULTS["a follower cut off"].inject(context):
        wait_stopped_serving(follower)
    wait_until(follower.is_ready, TIMEOUT, f"{follower!r} to be ready again", found=follower.log_tail)
    now = context.leader.status(local=True)
    assert (now["role"], now["term"]) == ("leader", term)


def test_mariadb_confirms_no_commit_that_only_isolated_leader_has(pool: Pool) -> None:
    with Sites("abc") as sites:
        stage = ChaosTestbed(pool, Flavor.MARIADB, sites=sites, raft=RAFT_SETTINGS)
        result = run_round(stage, ["kill -9 of source and leader, cut off before"], 1, random.Random(1))
        stage.close()
    assert result.failure == ""
    assert result.verdict.wrong == 0, result.verdict
