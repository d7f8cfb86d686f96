"""A node that is assigned to a cluster takes no part in another one, whatever its data directory holds."""

import pytest

from kingbus_node.kube.api import expected_cluster
from kingbus_node.raft.errors import ChangeRefusedError
from kingbus_node.raft.expected_cluster import check_bootstrap, cluster_mismatch
from kingbus_node.raft.incarnation import successor_id


def test_data_directory_of_another_cluster_is_a_mismatch() -> None:
    reason = cluster_mismatch("theirs", "ours")
    assert reason == "this data directory belongs to cluster theirs, but this node is assigned to cluster ours"


@pytest.mark.parametrize(
    "cluster",
    ["", "ours", successor_id("ours"), successor_id(successor_id("ours"))],
    ids=["empty", "own", "next", "one later"],
)
def test_empty_own_or_successor_cluster_is_no_mismatch(cluster: str) -> None:
    assert cluster_mismatch(cluster, "ours") is None


@pytest.mark.parametrize("own", ["", None], ids=["before the cluster begins", "nobody looks after it"])
def test_any_cluster_matches_when_none_is_assigned(own: str | None) -> None:
    assert cluster_mismatch("theirs", own) is None


def test_predecessor_of_assigned_cluster_is_a_mismatch() -> None:
    assert cluster_mismatch("ours", successor_id("ours"))


@pytest.mark.parametrize(("wanted", "own"), [(None, None), ("ours", None), ("ours", ""), ("ours", "ours")])
def test_bootstrap_is_allowed_if_unmanaged_or_operator_requested(wanted: str | None, own: str | None) -> None:
    check_bootstrap(wanted, own)


@pytest.mark.parametrize(("wanted", "own"), [(None, ""), (None, "ours"), ("theirs", "ours")])
def test_managed_node_refuses_bootstrap_of_other_cluster(wanted: str | None, own: str | None) -> None:
    with pytest.raises(ChangeRefusedError, match="cannot bootstrap: this node"):
        check_bootstrap(wanted, own)


def test_expected_cluster_is_read_from_environment() -> None:
    assert expected_cluster({}) is None
    assert expected_cluster({"KINGBUS_LEADER_SERVICE": "orders"}) == ""
    assert expected_cluster({"KINGBUS_LEADER_SERVICE": "orders", "KINGBUS_CLUSTER_ID": "ours"}) == "ours"
