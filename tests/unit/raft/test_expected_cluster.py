"""A node that was told to which cluster it belongs has no part in another one, whatever is on its disk."""

from __future__ import annotations

import pytest

from kingbus_node.kube.expected_cluster import expected_cluster
from kingbus_node.raft.errors import ChangeRefusedError
from kingbus_node.raft.expected_cluster import check_bootstrap, cluster_mismatch
from kingbus_node.raft.incarnation import successor_id


def test_a_disk_of_another_cluster_may_not_lead() -> None:
    told = cluster_mismatch("theirs", "ours")
    assert told == "this data directory belongs to cluster theirs, but this node is assigned to cluster ours"


@pytest.mark.parametrize(
    "cluster",
    ["", "ours", successor_id("ours"), successor_id(successor_id("ours"))],
    ids=["empty", "own", "next", "one later"],
)
def test_an_empty_disk_its_own_and_what_goes_on_from_its_own_may(cluster: str) -> None:
    assert cluster_mismatch(cluster, "ours") is None


@pytest.mark.parametrize("own", ["", None], ids=["before the cluster begins", "nobody looks after it"])
def test_as_long_as_nobody_says_which_is_its_own_any_disk_may(own: str | None) -> None:
    assert cluster_mismatch("theirs", own) is None


def test_a_former_cluster_may_not_lead_beside_what_went_on_from_it() -> None:
    assert cluster_mismatch("ours", successor_id("ours"))


@pytest.mark.parametrize(("wanted", "own"), [(None, None), ("ours", None), ("ours", ""), ("ours", "ours")])
def test_a_cluster_begins_where_a_person_or_the_operator_is_in_charge(wanted: str | None, own: str | None) -> None:
    check_bootstrap(wanted, own)


@pytest.mark.parametrize(("wanted", "own"), [(None, ""), (None, "ours"), ("theirs", "ours")])
def test_no_other_one_begins_where_the_operator_is(wanted: str | None, own: str | None) -> None:
    with pytest.raises(ChangeRefusedError, match="cannot bootstrap: this node"):
        check_bootstrap(wanted, own)


def test_the_operator_tells_by_the_environment() -> None:
    assert expected_cluster({}) is None
    assert expected_cluster({"KINGBUS_LEADER_SERVICE": "orders"}) == ""
    assert expected_cluster({"KINGBUS_LEADER_SERVICE": "orders", "KINGBUS_CLUSTER_ID": "ours"}) == "ours"
