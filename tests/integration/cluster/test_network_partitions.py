"""Nodes that are cut off from one another, in network namespaces, while source and replicas still reach them: whoever
has lost touch says so and lets its replicas go, whoever comes back deposes nobody, and nothing is lost. `make chaos`
plays the same with all other faults.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest
from stress.chaos.faults import FAULTS, Effect, RoundContext
from stress.chaos.rounds import run_round
from stress.chaos.testbed import TIMEOUT, ChaosTestbed
from support.servers.fixtures import Pool
from support.sites.sites import Sites

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import NodeProcess
from kingbus_node.demo.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.timeout(600)]

# No election but those that a test is about, on a busy machine; and not long until a node that is cut off says so.
CALM = {"election_timeout": "3s", "isolation_timeout": "4s"}
CUTS = [name for name, fault in FAULTS.items() if Effect.NETWORK in fault.effects]


@pytest.fixture(scope="module")
def stage(module_pool: Pool) -> Iterator[ChaosTestbed]:
    """Three nodes, each in a namespace of its own."""
    with Sites("abc") as sites:
        stage = ChaosTestbed(module_pool, Flavor.MYSQL, sites=sites, raft=CALM)
        yield stage
        stage.close()


@pytest.mark.parametrize("cut", CUTS)
def test_nothing_is_lost_and_nothing_comes_twice(stage: ChaosTestbed, cut: str) -> None:
    result = run_round(stage, [cut], CUTS.index(cut) + 1, random.Random(cut))
    assert result.failure == ""
    assert result.verdict.wrong == 0, result.verdict
    assert result.verdict.acknowledged > 20


def is_late_and_says_so(node: NodeProcess) -> None:
    """Promise 9: it is not ready, its dumps are over, and it does not lead."""
    wait_until(lambda: "quorum" in node.reasons(), TIMEOUT, f"{node!r} to be unready", found=node.log_tail)
    # Who has lost touch serves nothing at once, but steps down in another thread.
    wait_until(
        lambda: (status := node.status(local=True))["replicas"] == [] and status["role"] != "leader",
        TIMEOUT, f"{node!r} to end its dumps and step down", found=lambda: str(node.status(local=True)),
    )  # fmt: skip


@pytest.mark.parametrize(
    "cut", ["the leader in a minority, cut off", "the leader hears nobody", "all cut off from all"]
)
@pytest.mark.long(but="the leader in a minority, cut off")
def test_who_has_lost_touch_is_late_and_says_so(stage: ChaosTestbed, cut: str) -> None:
    scene = RoundContext.capture(stage, random.Random(cut))
    with FAULTS[cut].inject(scene):
        for node in scene.nodes if "all" in cut else [scene.leader]:
            is_late_and_says_so(node)
    stage.wait_healthy()


def test_a_follower_that_returns_deposes_nobody(stage: ChaosTestbed) -> None:
    scene = RoundContext.capture(stage, random.Random(1))
    follower, term = scene.followers[0], scene.leader.status(local=True)["term"]
    with FAULTS["a follower cut off"].inject(scene):
        is_late_and_says_so(follower)
    wait_until(follower.is_ready, TIMEOUT, f"{follower!r} to be ready again", found=follower.log_tail)
    now = scene.leader.status(local=True)
    assert (now["role"], now["term"]) == ("leader", term)


def test_a_mariadb_too_tells_clients_nothing_that_a_leader_cut_off_has_alone(pool: Pool) -> None:
    with Sites("abc") as sites:
        stage = ChaosTestbed(pool, Flavor.MARIADB, sites=sites, raft=CALM)
        result = run_round(stage, ["kill -9 of source and leader, cut off before"], 1, random.Random(1))
        stage.close()
    assert result.failure == ""
    assert result.verdict.wrong == 0, result.verdict
