"""With failover, a spec that leaves out the current source is an error, and moves nothing."""

from dataclasses import replace

import pytest
from unit.operator.failover_model import DB, DB2, FailoverCluster
from unit.operator.statuses import condition, status_of

from kingbus_operator.planning.actions import SwitchSource
from kingbus_operator.planning.observed import ServerPodView
from kingbus_operator.planning.plan import plan


@pytest.fixture
def promoted():
    """A cluster whose candidate has become the source."""
    cluster = FailoverCluster()
    cluster.world.endpoints = (DB2,)
    return cluster


def test_typing_error_in_the_sources_address_changes_nothing(promoted):
    promoted.list_candidates("bd2")
    assert promoted.plan().actions == ()
    promoted.write_status()
    degraded = condition(promoted.stored, "Degraded")
    assert (degraded["reason"], DB2 in degraded["message"]) == ("SourceNotListed", True)
    assert condition(promoted.stored, "Stalled")["status"] == "True"
    assert condition(promoted.stored, "Protected")["observedGeneration"] == 1

    promoted.list_candidates("db2")
    promoted.write_status()
    assert condition(promoted.stored, "Stalled")["status"] == "False"
    assert condition(promoted.stored, "Protected")["observedGeneration"] == 3


@pytest.mark.parametrize(("stopping", "expected"), [("mysql-10", "Reconciling"), ("mysql-1", "Stalled")])
def test_scaling_in_waits_while_the_sources_pod_hands_over(stopping, expected):
    cluster = FailoverCluster()
    cluster.list_candidates("mysql-1.mysql", "mysql-10.mysql")
    cluster.world.settle()
    cluster.world.endpoints = ("mysql-10.mysql:3306",)
    cluster.list_candidates("mysql-1.mysql")
    pods = [ServerPodView("shop", name, name, "host", (), name == stopping) for name in ("mysql-1", "mysql-10")]
    observed = replace(cluster.observed(), server_pods=pods)

    assert plan(cluster.world.wanted, observed).actions == ()
    assert condition(status_of(cluster.world, observed, cluster.stored), expected)["status"] == "True"


def test_source_stays_also_if_the_pods_got_the_error_while_there_was_no_leader():
    cluster = FailoverCluster()
    cluster.list_candidates("bd2")
    cluster.world.settle()
    cluster.world.endpoints = (DB2,)
    planned = cluster.plan()
    assert (planned.actions, [problem.code for problem in planned.problems]) == ((), ["SourceNotListed"])


@pytest.mark.parametrize(
    "report",
    [{"protected": {"state": "off"}}, {"archive": {"awaits_source": True}}],
    ids=["failover is being turned on", "it waits for a restore"],
)
def test_cluster_that_manages_no_source_yet_still_follows_the_spec(report):
    cluster = FailoverCluster()
    cluster.world.endpoints = ("old:3306",)
    cluster.report |= report
    assert SwitchSource((DB,)) in cluster.plan().actions
