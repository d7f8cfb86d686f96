"""A node that the operator has assigned to a cluster takes part in no other.

This applies as soon as its data directory belongs to another cluster, and no message suggests bootstrapping a second
cluster on it.
"""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.clusters.lab import TIMEOUT, Lab, new_deadline, notes

from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import ChangeRefusedError


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as lab:
        yield lab


def test_manual_bootstrap_is_refused_on_assigned_node(lab: Lab) -> None:
    """A lost volume and unreachable peers do not mean that the cluster is gone."""
    node = lab.add(lab.network.add_proxy(), own_cluster="ours").start()
    assert node.cluster.waiting_for == "this data directory is new: waiting for cluster ours to add this node"

    with pytest.raises(ChangeRefusedError, match="cannot bootstrap: this node is assigned to cluster ours"):
        node.cluster.bootstrapper.bootstrap(deadline=new_deadline())

    assert node.cluster.cluster_id == ""
    assert node.cluster.bootstrapper.bootstrap(cluster_id="ours", deadline=new_deadline()).cluster_id == "ours"


def test_node_added_to_another_cluster_is_suspended(lab: Lab) -> None:
    """The suspension is immediate and does not wait for a restart."""
    first = lab.add(lab.network.add_proxy()).start()
    second = lab.add(lab.network.add_proxy(), own_cluster="ours").start()
    first.cluster.bootstrapper.bootstrap(cluster_id="theirs", deadline=new_deadline())
    first.cluster.membership.add(second.name, second.address, role="learner", deadline=new_deadline())

    wait_until(
        lambda: second.cluster.cluster_id == "theirs", TIMEOUT, "it has come into the other cluster", interval=0.005
    )

    wait_until(
        lambda: second.cluster.suspended is not None, TIMEOUT, "it knows that it has no say there", interval=0.005
    )
    assert second.cluster.ineligible_reason == second.cluster.suspended
    with pytest.raises(ChangeRefusedError, match="this data directory belongs to cluster theirs"):
        second.cluster.bootstrapper.force_new_cluster(deadline=new_deadline())


@pytest.mark.parametrize(("host", "goes_on"), [("127.0.1.1", True), ("127.0.0.1", False)])
@pytest.mark.long(but="127.0.1.1-True")
def test_force_new_cluster_beside_original_needs_another_namespace(lab: Lab, host: str, goes_on: bool) -> None:
    """A backup restored into another namespace can reach the original pods. Behind the same Service, the copy would be
    a removed member of a cluster that continues without it.
    """
    first, *others = lab.start_cluster(3)
    lab.write("one")
    lab.settle()
    others[1].stop()
    copy = lab.add(lab.network.add_proxy(host), own_cluster=first.cluster.cluster_id)
    shutil.copytree(others[1].directory, copy.directory)
    copy.start()
    members = {first.address, others[0].address}
    wait_until(
        lambda: members <= {m.address for m in copy.cluster.members() if m.reachable},
        TIMEOUT,
        "it reaches the originals",
        interval=0.005,
    )

    if not goes_on:
        with pytest.raises(ChangeRefusedError, match="a majority of the voters is connected"):
            copy.cluster.bootstrapper.force_new_cluster(deadline=new_deadline())
        return
    new_id = copy.cluster.bootstrapper.force_new_cluster(deadline=new_deadline()).cluster_id

    assert new_id.startswith(f"{first.cluster.cluster_id}.")
    assert notes(copy.log) == ["one"]
    copy.stop()
    others[1].start()
    lab.write("two")
    lab.check_equal()
