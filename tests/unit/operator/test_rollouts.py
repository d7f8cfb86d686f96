"""What the status and the Events tell a tool or a person who has changed the spec, and waits for the result."""

import pytest
from unit.operator.failover_model import DB, DB2, FailoverCluster, server
from unit.operator.model import running
from unit.operator.statuses import LATER, NOW, condition

from kingbus_node.util.problems import Problem
from kingbus_operator.api.status import Status
from kingbus_operator.build.common import RESTARTED_ANNOTATION
from kingbus_operator.planning.actions import RestartPod

PAST_DEADLINE = "2026-01-01T00:10:00Z"
FAILOVER = {"time": 1800000000, "former": DB, "to": DB2, "reason": "db:3306 has crashed"}


@pytest.fixture
def cluster():
    return FailoverCluster()


def true_for_this_generation(cluster):
    """Return the conditions for which `kubectl wait` would return."""
    generation = cluster.world.wanted.cluster.generation
    conditions = cluster.stored["conditions"]
    return {one["type"] for one in conditions if (one["status"], one["observedGeneration"]) == ("True", generation)}


def rollout(cluster):
    """Return the one of Reconciling and Stalled that is True, and its reason."""
    (kind,) = true_for_this_generation(cluster) & {"Reconciling", "Stalled"}
    return kind, condition(cluster.stored, kind)["reason"]


def test_leaders_report_counts_only_once_it_has_the_new_settings(cluster):
    settled = true_for_this_generation(cluster)
    assert settled == {"Ready", "QuorumHealthy", "SourceConnected", "Protected", "SourceRoutable", "Healthy"}

    cluster.list_candidates("db2", "db3")
    assert "Warning ProtectedFalse" not in cluster.write_status()
    assert true_for_this_generation(cluster) == {"Progressing", "Reconciling", "SourceRoutable"}
    cluster.world.settle()
    cluster.write_status()
    assert true_for_this_generation(cluster) == settled


def test_change_of_a_paused_cluster_is_not_reported_as_applied(cluster):
    cluster.world.change(paused=True)
    cluster.write_status()
    assert "Ready" in true_for_this_generation(cluster)
    cluster.list_candidates("db2", "db3")
    cluster.write_status()
    assert true_for_this_generation(cluster) == {"Reconciling", "SourceRoutable"}


def test_rollout_has_not_finished_while_no_server_takes_writes(cluster):
    cluster.route([])
    cluster.write_status()
    assert condition(cluster.stored, "Ready")["status"] == "True"
    assert condition(cluster.stored, "Reconciling")["reason"] == "NoWritableServer"

    cluster.report["servers"][0]["state"] = "down"
    cluster.report["next_failover"] = {"state": "blocked", "text": "no candidate can be promoted"}
    cluster.report["verdict"] = {"state": "down", "summary": "the source is down"}
    cluster.write_status()
    assert rollout(cluster) == ("Reconciling", "FailoverBlocked"), "the source's pod may be starting"
    cluster.write_status(PAST_DEADLINE)
    assert rollout(cluster) == ("Stalled", "FailoverBlocked")


def test_pod_that_waits_for_a_host_stalls_the_rollout_only_after_the_deadline(cluster):
    cluster.world.unschedulable.add(3)
    cluster.world.change(replicas=5)
    for _ in range(10):
        cluster.world.step()
    for now in NOW, LATER:
        cluster.write_status(now)
        assert rollout(cluster) == ("Reconciling", "PodStuck")
    for _ in range(2):
        cluster.write_status(PAST_DEADLINE)
        assert rollout(cluster) == ("Stalled", "PodStuck")

    cluster.world.change(priority_class_name="high")
    for _ in range(2):
        cluster.write_status(PAST_DEADLINE)
        assert rollout(cluster) == ("Reconciling", "PodStuck"), "the new spec may be the cure"


def test_new_obstacle_does_not_stall_a_long_rollout(cluster):
    cluster.route([])
    cluster.write_status()
    cluster.problems = [Problem("UsersSecretMissing", "Secret users does not exist")]
    for _ in range(2):
        cluster.write_status(PAST_DEADLINE)
        assert rollout(cluster) == ("Reconciling", "UsersSecretMissing")


def test_lasting_problem_stalls_the_rollout_at_once_also_behind_another(cluster):
    cluster.problems = [Problem("PodsRefused", "exceeded quota"), Problem("NameTaken", "the Service exists")]
    cluster.write_status()
    assert rollout(cluster) == ("Stalled", "NameTaken")


def test_status_lists_the_servers(cluster):
    cluster.report["servers"] += [
        server("db3:3306", reads_only=True, applied_lag_seconds=12),
        server("db4:3306", "former source", "down", error="connection refused"),
    ]
    cluster.write_status()
    Status.model_validate(cluster.stored)
    assert cluster.stored["servers"] == [
        {"server": DB, "role": "Source", "state": "Up", "takesReads": False},
        {"server": DB2, "role": "Candidate", "state": "Up", "takesReads": True, "lagSeconds": 0.0},
        {"server": "db3:3306", "role": "ReadReplica", "state": "Up", "takesReads": False, "lagSeconds": 12.0},
        {
            "server": "db4:3306",
            "role": "FormerSource",
            "state": "Down",
            "takesReads": False,
            "problem": "connection refused",
        },
    ]


def test_failover_rejoin_switchover_and_health_each_get_one_event(cluster):
    def events_of(**report):
        cluster.report |= report
        created = cluster.write_status()
        assert cluster.write_status() == []
        return created

    failed = [server(DB, "former source", "down"), server(DB2, "source")]
    degraded = {"state": "degraded", "summary": "db:3306 is down"}
    assert events_of(last_failover=FAILOVER, servers=failed, verdict=degraded) == [
        "Warning Failover",
        "Warning HealthyFalse",
    ]
    rejoined = [server(DB, "former source", applied_lag_seconds=0), server(DB2, "source")]
    assert events_of(servers=rejoined, verdict=None) == ["Normal FormerSourceRejoined", "Normal HealthyTrue"]
    assert events_of(servers=failed) == events_of(servers=rejoined) == [], "a later restart is no rejoin"

    switchover = {"time": FAILOVER["time"] + 60, "former": DB2, "to": DB}
    moved = [server(DB, "source"), server(DB2, "former source", "detached")]
    assert events_of(later_promotion=switchover, servers=moved) == ["Normal Switchover"]


def test_automatic_rejoin_gets_no_second_event(cluster):
    former = server(DB, "former source", applied_lag_seconds=0, rejoin={"state": "rewound", "promotion": 1})
    cluster.report |= {"last_failover": FAILOVER, "servers": [former, server(DB2, "source")]}
    assert cluster.write_status() == ["Warning Failover", "Normal FormerSourceRewound"]


def test_first_status_does_not_report_an_old_failover(cluster):
    del cluster.stored["appliedGeneration"]
    cluster.report["last_failover"] = FAILOVER
    assert cluster.write_status() == []


def test_rollout_restart_restarts_each_pod_once_and_the_leader_last():
    world = running()
    leader = world.raft.leader
    template = world.objects["StatefulSet", "orders"]["spec"]["template"]
    template["metadata"]["annotations"][RESTARTED_ANNOTATION] = "2027-01-01T00:00:00Z"
    world.settle()
    restarted = [action.pod for action in world.actions(RestartPod)]
    assert (sorted(restarted), restarted[-1]) == (["orders-0", "orders-1", "orders-2"], leader)
