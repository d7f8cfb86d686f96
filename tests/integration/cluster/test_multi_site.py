"""Real nodes in three network namespaces, 60 and 150 ms apart, on 100 Mbit/s links with 0.1 % packet loss.

The near site is the preferred leader, then the next site. The far site is a witness.
"""

from collections.abc import Iterator

import pytest
from bench.sites import LINE, NAMES, ROUND_TRIPS, catch_up, commit_seconds, distant_sites, ensemble, members
from support.nodes.processes import NodeProcess
from support.sites.sites import Sites
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool

from kingbus_node.demo.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.timeout(600)]

TIMEOUT = 180.0
MEGABYTES = 24


@pytest.fixture(scope="module")
def sites() -> Iterator[Sites]:
    with distant_sites() as sites:
        yield sites


@pytest.fixture(scope="module")
def apart(module_pool: Pool, sites: Sites) -> ClusterChain:
    """Start a semi-sync source and one node in each site."""
    return ensemble(module_pool, sites)


def term(node: NodeProcess) -> int:
    return int(str(node.status(local=True)["term"]))


@pytest.mark.long
def test_leader_measures_round_trips_and_records_witness(apart: ClusterChain) -> None:
    near = apart.cluster.nodes[0]

    def measured() -> bool:
        known = {name: member["round_trip_seconds"] for name, member in members(near).items()}
        return all(
            isinstance(seconds := known.get(name), float) and seconds >= ROUND_TRIPS["near", name] for name in NAMES[1:]
        )

    wait_until(measured, TIMEOUT, "round trips to be measured", found=lambda: str(members(near)))
    # The witness role is part of the Raft configuration, which the leader updates after the member has reported it.
    wait_until(
        lambda: members(near)["far"]["role"] == "witness",
        TIMEOUT,
        "the leader to write down that the far site is a witness",
        found=lambda: str(members(near)),
    )


@pytest.mark.long
def test_a_commit_takes_a_round_trip_to_the_nearer_site(apart: ClusterChain) -> None:
    took: list[float] = []

    def quick() -> bool:
        """Use the fastest commit, because other processes compete for CPU and disk some of the time."""
        took.extend(commit_seconds(apart))
        return min(took) < ROUND_TRIPS["near", "far"]

    wait_until(quick, TIMEOUT, "a commit that needs no answer of the farther site", found=lambda: str(min(took)))
    assert ROUND_TRIPS["near", "next"] <= min(took)


@pytest.mark.long
def test_catch_up_fills_the_link_without_an_election(apart: ClusterChain, sites: Sites) -> None:
    near = apart.cluster.nodes[0]
    wait_until(lambda: apart.cluster.leader() is near, TIMEOUT, "the preferred site to lead", found=near.log_tail)
    before = term(near)
    for speed in catch_up(apart, sites, MEGABYTES):
        assert speed.in_flight > LINE.rate * ROUND_TRIPS["near", speed.site], f"{speed}: the line holds more"
    commit_seconds(apart)
    now = near.status(local=True)
    assert (now["role"], now["term"]) == ("leader", before), "lost packets are no reason to elect another leader"


@pytest.mark.long
def test_next_site_leads_until_preferred_site_returns(apart: ClusterChain) -> None:
    near, following, _ = apart.cluster.nodes
    replicas = [apart.replica(node) for node in apart.cluster.nodes]
    with apart.workload.in_background():
        near.kill()
        wait_until(
            lambda: apart.cluster.leader([following]) is following,
            TIMEOUT,
            "the next site to lead, the witness only meanwhile",
            found=following.log_tail,
        )
        apart.workload.random_transactions(seed=1, count=5)
        near.start(timeout=TIMEOUT)
        wait_until(
            lambda: apart.cluster.leader() is near, TIMEOUT, "the preferred site to lead again", found=near.log_tail
        )
        apart.workload.random_transactions(seed=2, count=5)
    apart.converge(*replicas)
