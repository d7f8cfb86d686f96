"""The BinlogCluster's status conditions, and the Events that report each change once."""

import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from unit.operator.model import Model, desired, name, running
from unit.operator.statuses import LATER, NOW, condition, status_of, with_archive

from kingbus_node.util.problems import Message, Problem
from kingbus_node.util.suggestions import suggest
from kingbus_operator.api.status import Status
from kingbus_operator.api.types import Json
from kingbus_operator.kube.node_status import node_view
from kingbus_operator.planning.observed import ArchiveView, NodeView, Observed, PodView, SourceView
from kingbus_operator.planning.plan import Plan
from kingbus_operator.planning.status import events, failure_status, status, without_volatile
from kingbus_operator.shell.observe import pod_view

AT = datetime(2026, 1, 1, tzinfo=UTC)


def with_source(world: Model, source: SourceView) -> Observed:
    """Return an observation in which the nodes report this source state."""

    def change(pod: PodView) -> PodView:
        node = pod.node
        return replace(pod, node=replace(node, source=source)) if isinstance(node, NodeView) else pod

    seen = world.observed()
    return replace(seen, pods=[change(pod) for pod in seen.pods])


def test_conditions_of_healthy_cluster() -> None:
    world = running()
    found = status_of(world)
    states = {one["type"]: one["status"] for one in found["conditions"]}  # type: ignore[attr-defined]
    assert states == {
        "Ready": "True",
        "QuorumHealthy": "True",
        "SourceConnected": "True",
        "Progressing": "False",
        "Degraded": "False",
        "SurvivesHostLoss": "Unknown",
        "Healthy": "True",
        "Reconciling": "False",
        "Stalled": "False",
    }
    assert (found["ready"], found["phase"], found["leader"]) == ("3/3", "Running", world.raft.leader)
    Status.model_validate(found)


def test_a_new_cluster_is_pending() -> None:
    found = status_of(Model(desired()))
    assert (found["ready"], found["phase"]) == ("0/3", "Pending")
    assert condition(found, "SourceConnected")["status"] == "Unknown"


def test_progressing_message_describes_rolling_update() -> None:
    world = running()
    world.change(image="kingbus:2")
    world.reconcile()
    world.controller()
    found = status_of(world)
    assert "restarting pod" in str(condition(found, "Progressing")["message"])
    assert found["currentImage"] == "kingbus:1"
    assert found["phase"] == "Progressing"


def test_transition_time_changes_only_with_condition_status() -> None:
    world = running()
    first = status_of(world)
    again = status_of(world, present=first, now=LATER)
    assert again == first
    world.raft.leader = None
    lost = status_of(world, present=first, now=LATER)
    assert condition(lost, "QuorumHealthy")["lastTransitionTime"] == LATER
    assert condition(lost, "Degraded")["lastTransitionTime"] == NOW
    assert events(first, first) == []


def test_quorum_loss_is_warning_event_and_recovery_is_normal() -> None:
    world = running()
    first = status_of(world)
    leader, world.raft.leader = world.raft.leader, None
    lost = status_of(world, present=first)
    assert [(n.type, n.reason) for n in events(first, lost) if "Quorum" in n.reason] == [
        ("Warning", "QuorumHealthyFalse")
    ]
    world.raft.leader = leader
    back = status_of(world, present=lost)
    found = events(lost, back)
    assert ("Normal", "QuorumHealthyTrue") in [(n.type, n.reason) for n in found]
    assert "LeaderElected" in [n.reason for n in found]


def test_source_condition_lists_missing_transactions() -> None:
    world = running()
    source = SourceView("db:3306", "refused", "it lacks transactions", configured=("db:3306",), missing="uuid:7-9")
    found = status_of(world, with_source(world, source))
    connected = condition(found, "SourceConnected")
    assert (connected["status"], connected["reason"]) == ("False", "SourceMissesTransactions")
    assert "uuid:7-9" in str(connected["message"])
    assert condition(found, "Degraded")["reason"] == "SourceRefused"


def test_source_warnings_appear_in_connected_condition() -> None:
    world = running()
    source = SourceView("db:3306", "connected", configured=("db:3306",), warnings=("db will ask for a key",))
    connected = condition(status_of(world, with_source(world, source)), "SourceConnected")
    assert (connected["status"], connected["message"]) == ("True", "replicating from db:3306. db will ask for a key")


@pytest.mark.parametrize(
    ("archive", "said"),
    [
        (None, ("Unknown", "NoLeader")),
        (ArchiveView(), ("Unknown", "Pending")),
        (ArchiveView("s3://b"), ("Unknown", "Pending")),
        (ArchiveView("s3://b", AT - timedelta(minutes=69)), ("True", "Stored")),
        (ArchiveView("s3://b", AT - timedelta(minutes=71)), ("False", "Behind")),
        (ArchiveView("s3://b", AT, "AccessDenied"), ("False", "NotStored")),
    ],
)
def test_archived_condition(archive: ArchiveView | None, said: tuple[str, str]) -> None:
    world = running()
    found = condition(status_of(world, with_archive(world, archive)), "Archived")
    assert (found["status"], found["reason"]) == said
    Status.model_validate(status_of(world))


def test_last_recoverable_time_is_kept_without_leader() -> None:
    world = running()
    seen = with_archive(world, ArchiveView("s3://b", AT))
    found = status_of(world, seen)
    assert found["lastRecoverableTime"] == NOW
    assert status_of(world, replace(seen, pods=[]), present=found)["lastRecoverableTime"] == NOW
    world.change(archive=None)
    assert "lastRecoverableTime" not in status_of(world, seen, present=found)


def test_recoverable_time_and_error_durations_cause_no_status_write() -> None:
    world = running()
    one, other, healthy = (
        status_of(world, with_archive(world, ArchiveView("s3://b", AT + timedelta(seconds=seconds), error)))
        for seconds, error in (
            (0, "no answer in 107.02ms, after 2 retries"),
            (9, "no answer in 1.1s, after 2 retries"),
            (9, None),
        )
    )
    assert one != other
    assert without_volatile(one) == without_volatile(other)
    assert without_volatile(one) != without_volatile(healthy)
    assert [event.type for event in events(one, healthy)] == ["Normal"]


def test_ready_condition_reports_missing_leader() -> None:
    world = running()

    def leaderless(pod: PodView) -> PodView:
        return replace(pod, node=replace(pod.node, role="follower")) if isinstance(pod.node, NodeView) else pod

    seen = world.observed()
    found = status_of(world, replace(seen, pods=[leaderless(pod) for pod in seen.pods]))

    assert condition(found, "Ready")["message"] == "3 of 3 pods are ready; there is no leader"


def test_source_condition_reports_leader_not_replicating_yet() -> None:
    world = running()
    found = status_of(world, with_source(world, SourceView(state="stopped", endpoint="mysql-0.mysql:3306")))
    assert condition(found, "SourceConnected")["message"] == "the leader is not replicating from mysql-0.mysql:3306 yet"


def test_missing_secret_key_is_reported_as_cause_of_source_failure() -> None:
    world = running()
    problem = Problem("SourceCredentialsKeyMissing", "Secret orders-source has no key password")
    seen = with_source(world, SourceView("db:3306", "connecting", "access denied", configured=("db:3306",)))
    found = status_of(world, replace(seen, problems=[problem]))
    assert condition(found, "SourceConnected")["message"] == str(problem)
    assert condition(found, "Degraded")["reason"] == problem.code
    assert found["phase"] == "Degraded"


def test_degraded_condition_names_stuck_pod() -> None:
    world = running()
    seen = world.observed()
    stuck = replace(
        seen,
        pods=[
            replace(pod, ready=False, stuck="ImagePullBackOff: no") if pod.ordinal == 2 else pod for pod in seen.pods
        ],
    )
    found = status_of(world, stuck)
    assert condition(found, "Degraded")["message"] == f"pod {name(2)}: ImagePullBackOff: no"


def test_unreachable_nodes_degrade_cluster_after_a_minute() -> None:
    """A NetworkPolicy may admit the kubelet's probes but not the operator, which blocks bootstrap and repair."""
    seen = Model(desired()).observed()
    pods = [PodView(name(ordinal), ordinal, "uid", started=True) for ordinal in range(3)]
    unreachable = replace(seen, pods=pods)
    first = status_of(running(), unreachable)
    assert condition(first, "Degraded")["status"] == "False"
    later = status_of(running(), unreachable, present=first, now=LATER)
    assert condition(later, "Degraded")["reason"] == "NodesUnreachable"
    starting = replace(seen, pods=[replace(pod, started=False) for pod in pods])
    assert condition(status_of(running(), starting, present=first, now=LATER), "Degraded")["status"] == "False"


def test_pod_stuck_terminating_gets_force_delete_advice() -> None:
    world = running()
    seen = world.observed()
    pods = [replace(pod, terminating=True, overdue=True, node=None) if pod.ordinal == 2 else pod for pod in seen.pods]
    degraded = condition(status_of(world, replace(seen, pods=pods)), "Degraded")
    assert degraded["reason"] == "PodDoesNotEnd"
    assert "`kubectl delete pod orders-2 --force`" in str(degraded["message"])


def test_paused_cluster_reports_paused_phase() -> None:
    world = running()
    world.change(paused=True)
    found = status(world.wanted, world.observed(), Plan(), {}, NOW)
    assert found["phase"] == "Paused"
    assert condition(found, "Progressing")["reason"] == "Paused"


def test_verdict_combines_node_health_and_operator_problems() -> None:
    world = running()
    assert status_of(world)["verdict"] == "Healthy: all is well"
    seen = world.observed()
    degraded = replace(
        seen,
        pods=[
            replace(pod, node=pod.node and replace(pod.node, health=("degraded", "orders-1 is away: 12 s")))
            for pod in seen.pods
        ],
    )
    said = status_of(world, degraded)
    assert said["verdict"] == "Degraded: orders-1 is away: 12 s"
    assert [condition(said, "Healthy")[key] for key in ("status", "reason")] == ["False", "Degraded"]
    assert condition(said, "Degraded")["status"] == "False"
    assert without_volatile(said) == without_volatile(json.loads(json.dumps(said).replace("12 s", "13 s")))
    stuck = replace(seen, pods=[replace(pod, stuck="ImagePullBackOff: no") for pod in seen.pods[:1]] + [*seen.pods[1:]])
    assert str(status_of(world, stuck)["verdict"]).startswith("Degraded: pod orders-0: ImagePullBackOff")
    assert str(status_of(world, replace(seen, pods=[]))["verdict"]).startswith("Down: no pod reports being a leader")


def test_gtid_lag_and_index_changes_cause_no_status_write() -> None:
    world = running()
    one = status_of(world)
    source, members = one["source"], one["members"]
    assert isinstance(source, dict)
    assert isinstance(members, list)
    other = {
        **one,
        "gtid": {"executed": "0-1-9"},
        "source": {**source, "lagSeconds": 3.5},
        "members": [{**member, "index": 12345} for member in members],
    }
    assert without_volatile(one) == without_volatile(other)
    assert without_volatile(one) != without_volatile({**one, "leader": "another"})


@pytest.mark.parametrize(
    ("stored", "reported", "shown"),
    [
        (None, 1.5432, 1.5),
        (1.5, 1.9, 1.5),
        (1.5, 2.44, 2.4),
        (60.0, 70.0, 60.0),
        (60.0, 30.0, 30.0),
        (1.5, None, None),
        (1.5, float("nan"), None),
        (1.5, "soon", None),
    ],
)
def test_failover_seconds_cause_a_status_write_only_if_they_change_clearly(stored, reported, shown) -> None:
    world = running()
    seen = world.observed()

    def after_poll(seconds: object, present: Json) -> Json:
        parsed = node_view({"protected": {"state": "protected", "failover_seconds": seconds}}, {}).failover_seconds
        pods = [replace(pod, node=replace(pod.node, failover_seconds=parsed)) for pod in seen.pods if pod.node]
        return status_of(world, replace(seen, pods=pods), present)

    before = after_poll(stored, {})
    after = after_poll(reported, before)
    assert Status.model_validate(after).source.failover_seconds == shown
    assert (after == before) == (without_volatile(after) == without_volatile(before)) == (shown == stored)


def test_long_gtid_set_is_truncated() -> None:
    world = running()
    seen = world.observed()
    pods = [replace(pod, node=replace(pod.node, executed="x" * 100_000)) for pod in seen.pods if pod.node is not None]
    gtid = status_of(world, replace(seen, pods=pods))["gtid"]
    assert isinstance(gtid, dict)
    assert len(gtid["executed"]) < 5000


def test_node_status_is_parsed() -> None:
    view = node_view(
        {
            "role": "leader",
            "term": 5,
            "leader": "orders-1",
            "quorum": True,
            "ready": False,
            "reasons": ["no quorum"],
            "members": [{"name": "orders-1", "role": "leader", "connected": True, "match_index": 9}],
            "source": {"endpoint": "db:1", "state": "connected", "semi_sync": True, "lag_seconds": 0, "error": None},
            "gtid": {"executed": "a", "purged": ""},
            "replicas": [{}, {}],
        },
        {
            "settings": {"endpoints": ["db:1", "db:2"]},
            "missing": None,
            "warnings": ["Copy its public_key.pem"],
        },
    )
    assert (view.role, view.term, view.quorum, view.reasons, view.replicas) == ("leader", 5, True, ("no quorum",), 2)
    assert view.source.configured == ("db:1", "db:2")
    assert view.source.warnings == ("Copy its public_key.pem",)
    assert view.members[0].index == 9
    assert node_view({"role": "follower"}, {}).source.configured is None


@pytest.mark.parametrize(
    ("recoverable", "known"),
    [(AT.timestamp() + 0.9, AT), (None, None), (1e300, None), (float("nan"), None), ("", None)],
)
def test_archive_status_is_parsed(recoverable: object, known: datetime | None) -> None:
    said: Json = {"url": "s3://b", "recoverable": recoverable, "trouble": "", "parcels": 3, "bytes": 7}
    assert node_view({"role": "leader", "archive": said}, {}).archive == ArchiveView("s3://b", known)
    assert node_view({"role": "follower", "archive": None}, {}).archive is None


def _body(**state: object) -> Json:
    return {"metadata": {"name": "orders-0", "uid": "u", "creationTimestamp": NOW}, "status": state}


def test_pod_that_cannot_start_is_detected_as_stuck() -> None:
    now = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(seconds=90)
    waiting: Json = {"waiting": {"reason": "CrashLoopBackOff", "message": "back-off"}}
    crash = pod_view(_body(containerStatuses=[{"name": "kingbus", "state": waiting}]), 0, now)
    assert crash.stuck == "CrashLoopBackOff: back-off"
    assert crash.unready_seconds == 90
    starting: Json = {"waiting": {"reason": "ContainerCreating"}}
    assert pod_view(_body(containerStatuses=[{"name": "kingbus", "state": starting}]), 0, now).stuck is None
    nowhere: Json = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/1 nodes"}
    assert "0/1 nodes" in str(pod_view(_body(conditions=[nowhere]), 0, now).stuck)
    ready: Json = {"type": "Ready", "status": "True", "lastTransitionTime": NOW}
    assert pod_view(_body(conditions=[ready]), 0, now).ready


def degraded_after_stall(world: Model) -> Json:
    """Return the Degraded condition after some time without progress."""
    for _ in range(10):
        world.step()
    return condition(status_of(world, present=status_of(world), now=LATER), "Degraded")


def test_unreachable_last_volume_is_reported_without_init_advice() -> None:
    """Two volumes are lost. The third is intact, but its Kubernetes node is down."""
    world = running()
    world.unschedulable = {2}
    world.crash(2)
    for ordinal in (0, 1):
        world.stop(ordinal)
        del world.claims[ordinal]
    degraded = degraded_after_stall(world)
    assert degraded["reason"] == "PodStuck"
    needs = f"{world.raft.id} has no leader, because too few of its pods respond: the volumes of orders-2 are needed"
    assert needs in str(degraded["message"])
    assert "kingbus init" not in str(status_of(world))

    # Follow the advice for a permanently lost volume. The condition then gives the next step.
    world.claims[2].terminating = True
    world.stop(2)
    world.unschedulable.clear()
    assert str(degraded_after_stall(world)["message"]).startswith(f"all volumes of cluster {world.raft.id} are lost")
    assert len(world.rafts.clusters) == 1


def test_unresponsive_pod_needed_for_quorum_degrades_after_a_minute() -> None:
    """One volume is lost, and another pod does not respond although Kubernetes does not report it as stuck."""
    world = running()
    world.empty_volume(0)
    world.kubelet(0)
    world.crash(1)
    world.rafts.step()
    seen = world.observed()
    first = status_of(world, seen)
    assert condition(first, "Degraded")["status"] == "False", "it may be on its way"
    later = condition(status_of(world, seen, present=first, now=LATER), "Degraded")
    assert later["reason"] == "VolumesAway"
    assert "permanently lost, run `kubectl delete pvc data-orders-1 --wait=false; kubectl delete pod" in str(
        later["message"]
    )


def test_failed_reconcile_marks_status_degraded() -> None:
    first = status_of(running())
    failed = failure_status(first, 2, "it fails", LATER)
    assert (condition(failed, "Degraded")["message"], failed["phase"]) == ("it fails", "Degraded")
    assert condition(failed, "Progressing")["status"] == "Unknown"
    assert condition(failed, "Ready") == condition(first, "Ready")
    assert failure_status(failed, 2, "it fails", "2026-01-01T00:09:00Z") == failed, "it is written once"


def test_node_with_full_disk_is_reported_with_advice() -> None:
    """A learner with a full disk never catches up, and nothing else reports that."""
    full: Json = {"role": "learner", "suspended": "the disk is full"}
    seen = running().observed()
    pods = [replace(pod, node=node_view(full, {})) if pod.ordinal == 2 else pod for pod in seen.pods]
    degraded = condition(status_of(running(), replace(seen, pods=pods)), "Degraded")
    assert degraded["reason"] == "NodeSuspended"
    assert "pod orders-2 has stopped storing binlogs: the disk is full. For more free space, raise" in str(
        degraded["message"]
    )
    assert node_view({**full, "copying": {"done_bytes": 5}}, {}).suspended is None, "that is how it gets the log"


def test_command_of_a_problem_is_spelt_for_the_plugin_in_conditions_and_events() -> None:
    world = running()
    problem = Problem("SourceNotListed", "it is not listed", advice=Message("Run ", suggest("source promote")))
    found = status_of(world, replace(world.observed(), problems=[problem]))
    text = "it is not listed. Run `kubectl kingbus source promote`"
    assert [condition(found, kind)["message"] for kind in ("Degraded", "Healthy", "Stalled")] == [text] * 3
    assert found["verdict"] == f"Degraded: {text}"
    assert f"SourceNotListed: {text}" in [event.message for event in events(status_of(world), found)]
