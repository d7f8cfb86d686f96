"""A Kubernetes node loses power while it runs the leader and the active operator, or also the source."""

import json
import os
import time
from contextlib import nullcontext

import pytest

from e2e import pod_writer
from e2e.database_chart import Database
from e2e.helpers import Release, Sandbox, kubectl, local_cluster
from e2e.shop import SCHEMA
from e2e.timed_writer import describe_timeline, writing
from kingbus_node.demo.workload.ledger import TABLE
from kingbus_operator.planning.observed import dig, dig_list

SERVERS = "shop-mysql-0", "shop-mysql-1"
_STATUS = "kingbus status -o json || true"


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
        cluster.power_off(dying)
        try:
            running.wait(lambda: running.term() > term, "the Service to name a leader on the other node")
            assert running.selected_pod() != leader
            running.catch_up()
            now = running.term()
            assert (running.selected_at(now) - running.elected_at(now)).total_seconds() < 1
        finally:
            cluster.restart_node(dying)
        running.wait_settled(3)


def _gather_on(database: Database, host: str, other: str) -> tuple[str, str]:
    """Put the source and the leader on `host`, and all other pods on the `other`. Return the leader and the source."""
    stage = database.stage
    leader = _lead_from(stage, host, other)
    (source,) = [pod for pod in SERVERS if stage.node_of(pod) == host]
    if database.source() != source:
        stage.kingbus(leader, "source", "promote", f"{source}.shop-mysql:3306")
    database.wait_protected(source)
    if stage.wait_settled(3) != leader:
        stage.kingbus(leader, "leader", "transfer", leader)
        stage.wait(lambda: stage.leader(3) == leader, f"{leader} to lead")
    return leader, source


def _replicate_from(database: Database, candidate: str, nodes: list[str]) -> None:
    """Reconnect the candidate until the Service for replicas has led it to one of these nodes."""

    def is_there() -> bool:
        replicas = json.loads(database.kubectl("exec", nodes[0], "--", "sh", "-c", _STATUS))["replicas"]
        if any(replica["node"] in nodes for replica in replicas):
            return True
        database.sql(candidate, "STOP REPLICA IO_THREAD", "START REPLICA IO_THREAD", "DO SLEEP(0.5)")
        return False

    database.stage.wait(is_there, f"{candidate} to replicate from {' or '.join(nodes)}")


def _power_off_source(database: Database, release: Release, *, with_dns_server: bool) -> str:
    """Power off the host of the source, the leader and the active operator, and bring it back once writes have
    returned. The host also has a DNS server, or else the candidate's node. Return the timeline of the pause.
    """
    cluster, stage = local_cluster(), database.stage
    other, dying = cluster.nodes
    leader, source = _gather_on(database, dying.name, other.name)
    (candidate,) = set(SERVERS) - {source}
    survivors = [pod for pod in stage.pod_names() if pod != leader]
    stage.wait(lambda: stage.condition("SurvivesHostLoss")["reason"] == "HostAtRisk", "the status to name a host")
    assert f"host {other.name} " in str(stage.condition("SurvivesHostLoss")["message"])
    assert {"name": leader, "host": dying.name, "zone": dying.name} in dig_list(stage.status(), "placement", "members")
    _start_operators(stage, release, dying.name)
    _replicate_from(database, candidate, survivors if with_dns_server else [leader])

    # The writer gets the Service's address, because Kingbus cannot help it with its own DNS queries.
    service = str(dig(stage.get("service", "shop-source"), "spec", "clusterIP"))
    with writing(database, survivors[0], service) as writer:
        try:
            if not with_dns_server:  # the candidate misses the last commits, and must get them from another node
                dying.run("ip", "route", "add", "blackhole", str(dig(stage.get("pod", candidate), "status", "podIP")))
                database.sql(source, "CREATE DATABASE missed")
            with cluster.lost_dns_server(dying) if with_dns_server else nullcontext():
                failed_at = time.time()
                cluster.power_off(dying)
                resumed_at = stage.wait(lambda: writer.resumed_after(failed_at + pod_writer.PAUSE), "the next commit")
            assert database.routed_pod() == candidate
            timeline = describe_timeline(map(stage.log, survivors), "power off", failed_at, resumed_at)
        finally:
            cluster.restart_node(dying)
        database.wait_protected(candidate)
        stage.wait(lambda: stage.condition("Healthy")["status"] == "True", "the cluster to heal")

    assert database.lost_commits(writer.confirmed(), candidate) == []
    stage.wait(lambda: database.data(source) == database.data(candidate), "equal rows and GTIDs")
    return timeline


@pytest.mark.timeout(1800)
@pytest.mark.skipif(os.environ.get("KINGBUS_E2E") != "local", reason="only a node made here can be switched off")
def test_writes_return_when_the_sources_host_loses_power(database: Database, release: Release, capsys) -> None:
    # With these timeouts, writes return in time only by hostDownAfter, and only if the leader repoints the candidate.
    spec = {"storage": {"size": "1Gi"}, "source": {"failover": {"after": "1h", "stalledAfter": "1h"}}}
    my_cnf = f"{database.values['myCnf']}\nreplica_net_timeout = 3600"
    database.helm("install", kingbus=database.values["kingbus"] | {"spec": spec}, myCnf=my_cnf, archive={})
    database.sql(SERVERS[0], *(statement.replace(" app", " ledger") for statement in SCHEMA))
    for with_dns_server in (False, True):
        timeline = _power_off_source(database, release, with_dns_server=with_dns_server)
        with capsys.disabled():
            print(f"\n{timeline}")
        database.sql(database.source(), f"TRUNCATE {TABLE}")
