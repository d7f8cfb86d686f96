"""A cluster that is to have several voters begins its work when it has them; or when its owner wants fewer."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.clusters.lab import Lab, soon, until

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.raft.errors import ChangeRefusedError


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as made:
        yield made


def test_an_order_that_is_given_again_with_fewer_voters_is_obeyed(lab: Lab) -> None:
    """Three were wanted, and there is room for one: it must not wait for the others for ever."""
    cluster = lab.add(lab.network.add_proxy()).start().cluster
    heard: list[LeaderTerm | None] = []
    cluster.add_term_listener(heard.append)

    born = cluster.bootstrap(cluster_id="a-cluster", voters=3, deadline=soon())
    assert cluster.is_leader
    assert cluster.expected_voters == 3
    assert cluster.bootstrap(cluster_id="a-cluster", incarnation=born.disk, voters=3, deadline=soon()) == born
    with pytest.raises(ChangeRefusedError, match="was replaced"):
        cluster.bootstrap(cluster_id="a-cluster", incarnation=born.disk + 1, voters=1, deadline=soon())
    cluster.leader_term().barrier(soon())
    assert heard == [None], "the work cannot begin yet"

    assert cluster.bootstrap(cluster_id="a-cluster", incarnation=born.disk, voters=1, deadline=soon()) == born
    assert cluster.expected_voters == 0
    until(lambda: heard == [None, cluster.leader_term()], "who leads knows that the work can begin")
