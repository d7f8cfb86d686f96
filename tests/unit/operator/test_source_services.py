"""The condition SourceRoutable reports Services of the source that do not work with failover."""

import asyncio
from dataclasses import replace

import pytest
from unit.operator.model import Model, desired
from unit.operator.statuses import condition, status_of

from kingbus_operator.api.types import Source
from kingbus_operator.kube.client import ApiError
from kingbus_operator.planning.status import events
from kingbus_operator.shell.source_services import source_services

PODS = {"selector": {"app": "mysql"}}
SERVICES = {
    ("default", "mysql"): {**PODS, "clusterIP": "None", "publishNotReadyAddresses": True},
    ("default", "hiding"): {**PODS, "clusterIP": "None"},
    ("default", "manual"): {"clusterIP": "None"},
    ("default", "virtual"): {**PODS, "clusterIP": "10.96.0.7", "publishNotReadyAddresses": True},
    ("default", "alias"): {"externalName": "db.virtual.svc.k8s.example"},
    ("default", "outside"): {"externalName": "db.example.com"},
    ("default", "loop"): {"externalName": "loop.default.svc.k8s.example"},
    ("virtual", "db"): {**PODS, "clusterIP": "10.96.0.8"},
    ("mysql", "mysql-0"): {**PODS, "clusterIP": "10.96.0.9"},
}


class Services:
    async def get(self, kind, namespace, name):
        assert kind == "Service"
        if namespace == "unwatched":
            raise ApiError(403, "Forbidden", "services is forbidden")
        return {"spec": SERVICES[namespace, name]} if (namespace, name) in SERVICES else None


def status_with(host, mode="Manual"):
    """Return the status of a cluster whose failover candidate is `host`."""
    failover = {"mode": mode, "candidates": [{"host": host}]}
    source = {"endpoints": [{"host": "192.0.2.1"}], "credentialsSecretRef": {"name": "s"}, "failover": failover}
    wanted = desired()
    spec = wanted.cluster.spec.model_copy(update={"source": Source.model_validate(source)})
    world = Model(replace(wanted, cluster=replace(wanted.cluster, spec=spec)))
    found = asyncio.run(source_services(Services(), world.wanted.cluster, "k8s.example"))
    return status_of(world, replace(world.observed(), source_services=found))


@pytest.mark.parametrize(
    ("host", "reason", "text"),
    [
        ("mysql-0.mysql", "Routable", "default/mysql"),
        ("mysql-0.virtual", "Routable", "default/virtual"),
        ("db-0.manual", "Routable", "default/manual"),
        ("virtual", "ClusterIPSource", "default/virtual"),
        ("Virtual.default", "ClusterIPSource", "default/virtual"),
        ("db.virtual", "ClusterIPSource", "virtual/db"),
        ("db.virtual.svc", "ClusterIPSource", "virtual/db"),
        ("db.virtual.svc.k8s.example", "ClusterIPSource", "virtual/db"),
        ("db.virtual.svc.k8s.example.", "ClusterIPSource", "virtual/db"),
        ("alias", "ClusterIPSource", "alias resolves to the cluster IP of Service virtual/db"),
        ("db-0.hiding", "NotReadyAddressesNotPublished", "kubectl patch service hiding -n default"),
        ("db-0.hiding.default.svc", "NotReadyAddressesNotPublished", "default/hiding"),
        *[
            (host, "Routable", "no server is named through a Service")
            for host in ("db.example.com", "outside", "loop", "virtual.", "db.unwatched.svc", "fd00::1", "my_db")
        ],
    ],
)
def test_the_condition_names_the_service_behind_a_host(host, reason, text):
    found = condition(status_with(host), "SourceRoutable")
    assert (found["status"], found["reason"]) == (str(reason == "Routable"), reason)
    assert text in found["message"]


def test_a_cluster_ip_source_raises_a_warning_event_and_does_not_degrade_the_cluster():
    before, after = status_with("mysql-0.mysql"), status_with("virtual")
    assert [(note.type, note.reason) for note in events(before, after)] == [("Warning", "SourceRoutableFalse")]
    assert condition(after, "Degraded")["status"] == "False"


def test_source_routable_condition_is_absent_without_failover():
    assert "SourceRoutable" not in [one["type"] for one in status_with("virtual", "Off")["conditions"]]
