"""A Kubernetes node loses power while it runs both the leader and the active operator."""

from __future__ import annotations

import os

import pytest

from e2e.helpers import Release, Sandbox, kubectl, local_cluster
from kingbus_operator.planning.observed import dig


def _start_operators(stage: Sandbox, release: Release, node: str) -> None:
    """Start two operators, with the active one on `node`."""
    others = [one.name for one in local_cluster().nodes if one.name != node]
    release.scale(0)
    kubectl("cordon", *others)
    try:
        release.scale(1)
        stage.wait(lambda: release.leader() in [dig(pod, "metadata", "name") for pod in release.pods()], "it to work")
    finally:
        kubectl("uncordon", *others)
    release.scale(2)
    assert release.node_of(release.leader()) == node


def _move(stage: Sandbox, pod: str, away_from: str) -> None:
    """Recreate the pod on the other Kubernetes node."""
    kubectl("cordon", away_from)
    try:
        kubectl("delete", "pod", pod, "-n", stage.namespace)
        stage.wait_ready(3)
    finally:
        kubectl("uncordon", away_from)


def _lead_from(stage: Sandbox, node: str, other: str) -> str:
    """Make the leader the cluster's only pod on `node`, and return its name."""
    there, *rest = sorted(stage.pod_names(), key=lambda pod: stage.node_of(pod) != node)
    for pod in rest:
        if stage.node_of(pod) == node:
            _move(stage, pod, node)
    if stage.node_of(there) != node:
        _move(stage, there, other)
    leader = stage.wait_settled(3)
    if leader != there:
        stage.kingbus(leader, "leader", "transfer", there)
        stage.wait(lambda: stage.leader(3) == there, f"{there} to lead")
    return there


@pytest.mark.skipif(os.environ.get("KINGBUS_E2E") != "local", reason="only a node made here can be switched off")
def test_failover_when_node_with_leader_and_operator_dies(running: Sandbox, release: Release) -> None:
    cluster = local_cluster()
    other, dying = cluster.nodes
    leader = _lead_from(running, dying.name, other.name)
    _start_operators(running, release, dying.name)
    term = running.term()

    with running.load():
        dying.kill()
        try:
            running.wait(lambda: running.term() > term, "the Service to name a leader on the other node")
            assert running.selected_pod() != leader
            running.catch_up()
            now = running.term()
            assert (running.selected_at(now) - running.elected_at(now)).total_seconds() < 1
        finally:
            cluster.restart_node(dying)
        running.wait_settled(3)
