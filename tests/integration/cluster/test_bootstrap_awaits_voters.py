"""A new cluster starts leader work only once it has the expected voters, or once that number is lowered."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.clusters.lab import TIMEOUT, Lab, new_deadline

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import ChangeRefusedError


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as made:
        yield made


def test_repeated_bootstrap_lowers_expected_voters(lab: Lab) -> None:
    """Three voters were requested but only one can be scheduled. It must not wait for the others forever."""
    cluster = lab.add(lab.network.add_proxy()).start().cluster
    terms: list[LeaderTerm | None] = []
    cluster.add_term_listener(terms.append)

    bootstrapped = cluster.bootstrapper.bootstrap(cluster_id="a-cluster", voters=3, deadline=new_deadline())
    assert cluster.is_leader
    assert cluster.expected_voters == 3
    assert (
        cluster.bootstrapper.bootstrap(
            cluster_id="a-cluster", incarnation=bootstrapped.incarnation, voters=3, deadline=new_deadline()
        )
        == bootstrapped
    )
    with pytest.raises(ChangeRefusedError, match="was replaced"):
        cluster.bootstrapper.bootstrap(
            cluster_id="a-cluster", incarnation=bootstrapped.incarnation + 1, voters=1, deadline=new_deadline()
        )
    cluster.leader_term().barrier(new_deadline())
    assert terms == [None], "the work cannot begin yet"

    assert (
        cluster.bootstrapper.bootstrap(
            cluster_id="a-cluster", incarnation=bootstrapped.incarnation, voters=1, deadline=new_deadline()
        )
        == bootstrapped
    )
    assert cluster.expected_voters == 0
    wait_until(
        lambda: terms == [None, cluster.leader_term()],
        TIMEOUT,
        "who leads knows that the work can begin",
        interval=0.005,
    )
