"""The operator tells the leader where the pods run, and its status says what the cluster survives."""

import asyncio
from dataclasses import replace
from datetime import timedelta

import pytest
from unit.operator.failover_model import source_spec
from unit.operator.fake_api import NOW
from unit.operator.model import Model, desired
from unit.operator.statuses import condition, status_of

from kingbus_node.api.placement import Place, PlacedMember
from kingbus_node.failover.sites.survival import Duty, Participant, judge
from kingbus_node.util.typed_json import encode
from kingbus_operator.kube.client import ApiError
from kingbus_operator.kube.node_status import node_view
from kingbus_operator.planning.actions import ReportPlaces
from kingbus_operator.planning.observed import ZONE_LABEL, ServerPodView, SourceServiceView
from kingbus_operator.planning.placement import pod_places
from kingbus_operator.planning.plan import plan
from kingbus_operator.planning.status import events
from kingbus_operator.shell.host_zones import HostZones

NODES = [f"orders-{ordinal}.orders-nodes.default.svc" for ordinal in range(3)]
SELECTOR = (("app", "mysql"),)


def server_pod(name, host, **labels):
    return ServerPodView("default", name, name, host, (), hostname=name, labels={"app": "mysql", **labels})


def service(host, pod_hostname, namespace="default", selector=SELECTOR):
    return SourceServiceView(host, namespace, "mysql", False, False, selector, pod_hostname)


class Cluster:
    """Three nodes and two servers, and a leader that judges the places that it was last sent."""

    def __init__(self, hosts, zones=None):
        self.world = Model(desired(source=source_spec("db2")), hosts=hosts)
        self.world.settle()
        self.servers = [server_pod("db", hosts[0]), server_pod("db2", hosts[-1])]
        self.zones = zones or dict.fromkeys(hosts, "")
        self.sent = {}

    def placement(self):
        def participant(name, kind, duty):
            place = self.sent.get(name, Place())
            return Participant(PlacedMember(name.partition(".")[0], f"{name}:1", kind, place.host, place.zone), duty)

        nodes = [participant(name, "node", Duty.VOTER) for name in NODES]
        servers = [participant("db", "server", Duty.SOURCE), participant("db2", "server", Duty.CANDIDATE)]
        return node_view({"placement": encode(judge([*nodes, *servers], "automatic"))}, {}).placement

    def observed(self):
        seen = self.world.observed()
        pods = [replace(pod, node=pod.node and replace(pod.node, placement=self.placement())) for pod in seen.pods]
        services = [service("db", "db"), service("db2", "db2")]
        return replace(seen, pods=pods, source_services=services, server_pods=self.servers, zones=self.zones)

    def report(self):
        """Send the places if the plan says so, and return whether it does."""
        reports = [one for one in plan(self.world.wanted, self.observed()).actions if isinstance(one, ReportPlaces)]
        for report in reports:
            self.sent = report.places
        return bool(reports)

    def status(self):
        return status_of(self.world, self.observed())


@pytest.mark.parametrize(
    ("zones", "holds", "reason", "survives", "event", "text"),
    [
        ({"a": ""}, "False", "OneHost", "Process", "Normal", "on one host"),
        ({"a": "", "b": ""}, "False", "HostAtRisk", "Process", "Warning", "host a would stop writes"),
        ({"a": "", "b": "", "c": ""}, "True", "SurvivesHost", "Host", "Normal", "any one host"),
        ({"a": None, "b": None, "c": None}, "True", "SurvivesHost", "Host", "Normal", "Zones are not known"),
        ({"a": "x", "b": "x", "c": "y"}, "True", "ZoneAtRisk", "Host", "Warning", "zone x would stop writes"),
        ({"a": "x", "b": "y", "c": "z"}, "True", "SurvivesZone", "Zone", "Normal", "any one zone"),
    ],
)
def test_condition_says_what_the_cluster_survives_and_changes_no_other(zones, holds, reason, survives, event, text):
    cluster = Cluster(tuple(zones), zones)
    before = cluster.status()
    assert (cluster.report(), cluster.report()) == (True, False)

    after = cluster.status()

    found = condition(after, "SurvivesHostLoss")
    assert (found["status"], found["reason"], after["placement"]["survives"]) == (holds, reason, survives)
    assert text in found["message"]
    assert [one.type for one in events(before, after)] == [event]
    for body in (before, after):
        others = [condition(body, kind)["status"] for kind in ("Healthy", "Ready", "Progressing", "Stalled")]
        assert others == ["True", "True", "False", "False"]


def test_status_names_the_hosts_before_the_leader_knows_them():
    body = Cluster(("a", "b")).status()
    assert condition(body, "SurvivesHostLoss")["reason"] == "Pending"
    assert "a has orders-0, orders-2, db; b has orders-1, db2" in body["verdict"]
    assert "placement" not in body


def test_pod_that_is_gone_loses_its_place():
    cluster = Cluster(("a", "b", "c"))
    cluster.report()
    cluster.world.stop(2)
    cluster.servers.pop()
    assert condition(cluster.status(), "SurvivesHostLoss")["status"] == "Unknown"
    assert cluster.report()
    assert (cluster.sent[NODES[2]], cluster.sent["db2"]) == (Place(), Place())
    assert condition(cluster.status(), "SurvivesHostLoss")["reason"] == "HostsUnknown"


def test_server_has_a_place_only_if_its_name_leads_to_one_pod():
    world = Model(desired())
    services = [
        service("one", "db"),
        service("several", ""),
        service("only", "", selector=(("role", "spare"),)),
        service("elsewhere", "db", namespace="other"),
        service("manual", "db", selector=()),
    ]
    pods = [server_pod("db", "a", **{ZONE_LABEL: "from the pod"}), server_pod("db2", "b", role="spare")]
    seen = replace(world.observed(), source_services=services, server_pods=pods, zones={"a": None, "b": "y"})
    places = {name: place for name, place in pod_places(world.wanted.cluster, seen).items() if "." not in name}
    assert places == {"one": Place("a", "from the pod"), "only": Place("b", "y")}


class Hosts:
    """An API server with Kubernetes nodes, which fails with `error` if that is set."""

    def __init__(self):
        self.error = None
        self.requests = 0

    async def get(self, _kind, _namespace, name):
        self.requests += 1
        if self.error is not None:
            raise ApiError(self.error, "", "failed")
        return {"metadata": {"labels": {ZONE_LABEL: "x"} if name == "a" else {}}}


def test_zones_are_read_rarely_and_outlast_an_error_but_not_a_refusal():
    api = Hosts()
    cache = HostZones(api)

    def read(minutes):
        return asyncio.run(cache.read({"a", "b"}, NOW + timedelta(minutes=minutes)))

    assert (read(0), read(4), api.requests) == ({"a": "x", "b": ""}, {"a": "x", "b": ""}, 2)
    api.error = 503
    assert read(6) == {"a": "x", "b": ""}
    api.error = 403
    assert (read(7), read(8), api.requests) == ({"a": None, "b": None}, {"a": None, "b": None}, 6)
