"""`<name>-source` and `<name>-read` against a real API server: routes, deletion, rights, and SourceRoutable."""

import asyncio
import socket
import time
from dataclasses import replace
from pathlib import Path

import pytest
import yaml
from support.kube.api import minimal_cluster, wait_allowed, with_field
from support.kube.harness import new_harness
from unit.cluster.fake_leader_term import FakeLeaderTerm
from unit.operator.builders import inputs
from unit.source.harness import MemoryLog

from kingbus_node.demo.waiting import wait_until
from kingbus_node.kube import source_service
from kingbus_node.kube.api import ApiError, ServiceApi
from kingbus_node.kube.deletion import Deletion
from kingbus_node.kube.read_service import ReadService
from kingbus_node.kube.source_service import Routing, SourceService
from kingbus_node.store.metadata import ReadServer
from kingbus_node.util.addresses import Address
from kingbus_operator.build.common import PODS_ANNOTATION
from kingbus_operator.kube.client import Api
from kingbus_operator.kube.resources import path
from kingbus_operator.planning.observed import Observed, ServerPodView, dig
from kingbus_operator.planning.server_pods import describe_server_pods

FAILS_OVER = with_field(
    minimal_cluster(replicas=1), "spec.source.failover", {"mode": "Manual", "candidates": [{"host": "db2"}]}
)
DB1, DB2 = Address("db1.test", 3306), Address("db2.test", 3306)
A, B, V6 = "192.0.2.1", "192.0.2.2", "2001:db8::1"


@pytest.fixture
def slices(namespace, tmp_path, monkeypatch):
    """Return a node's client for EndpointSlices, with the rights that the operator gives it."""

    async def scenario():
        async with new_harness(namespace, body=FAILS_OVER) as it:
            await it.settle(2)
            request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
            where = path("ServiceAccount", namespace.name, "orders", "token")
            token = dig(await it.admin._call("POST", where, {}, request), "status", "token")
            async with Api(namespace.plane.as_token(token)) as pod:
                await wait_allowed(pod, ("EndpointSlice", namespace.name, "orders-source"))
            return token

    monkeypatch.setattr("kingbus_node.kube.api._TIMEOUT", 60)
    (tmp_path / "token").write_text(asyncio.run(scenario()))
    admin = namespace.plane.admin
    return ServiceApi(admin.host, namespace.name, tmp_path / "token", Path(admin.ssl_ca_cert), "endpointslices")


class Leader:
    """Drives a SourceService, and answers its questions to DNS and to the failover controller."""

    def __init__(self, slices, monkeypatch):
        self.slices = slices
        self.source = self.identified = self.also_at = None
        self.crash_wait = None
        self._names = fake_dns(monkeypatch)
        self._term = 0

    def service(self):
        routing = Routing(
            lambda: self.source, lambda _: self.identified, lambda _, ip: ip == self.also_at, lambda _: self.crash_wait
        )
        return SourceService(self.slices, "orders-source", routing)

    def routes(self, source, dns, identified=None, also_at=None):
        """Return the slice's addresses after a round of a new leader, to which DNS gives these addresses or error."""
        self.source, self.identified, self.also_at = source, identified, also_at
        self._names.update({DB1.host: dns, DB2.host: dns})
        self._term += 1
        self.service()._sync(self._term)
        return self.addresses()

    def addresses(self, name="orders-source"):
        return [one["addresses"][0] for one in self.slices.get(name).get("endpoints") or []]


def fake_dns(monkeypatch):
    """Return a dictionary that answers for the names in `.test`, with a list of addresses or an error number."""
    names, real = {}, socket.getaddrinfo

    def getaddrinfo(host, *args, **kwargs):
        answer = names[host] if host.endswith(".test") else [host]
        if isinstance(answer, int):
            raise socket.gaierror(answer, "injected")
        return [found for one in answer for found in real(one, *args, **kwargs)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return names


def test_address_is_added_only_if_identified_and_kept_while_it_is_the_sources(slices, monkeypatch):
    routes = Leader(slices, monkeypatch).routes
    assert routes(DB1, [A]) == [], "DNS alone adds no address"
    assert routes(DB1, [B], identified=A) == [A]
    assert routes(DB1, [A]) == [A], "a failed poll or a new leader takes no route away"
    assert routes(DB1, socket.EAI_AGAIN) == routes(DB1, socket.EAI_FAIL) == [A]
    assert routes(DB1, [B]) == [], "its pod was replaced, and another may get the old address"
    assert routes(DB1, [A]) == []
    for source, dns in ((DB1, socket.EAI_NONAME), (DB2, socket.EAI_AGAIN), (DB2, [A]), (None, [A])):
        assert routes(DB1, [A], identified=A) == [A]
        assert routes(source, dns) == []

    assert routes(DB1, [A, V6], identified=V6) == [], "the records of a dual-stack name may be of different pods"
    assert routes(DB1, [A, B, V6], identified=V6, also_at=B) == [B]
    assert routes(DB1, [A, B, V6], identified=V6) == [B]

    # Someone routes to another server, and leaves the annotation as it is.
    endpoints = [{"addresses": [B], "conditions": {"ready": True}}]
    for source, dns, kept in ((DB2, [B], [B]), (DB1, socket.EAI_AGAIN, []), (Address(DB2.host, 3307), [B], [])):
        assert routes(DB1, [A], identified=A) == [A]
        slices.patch("orders-source", [{"op": "add", "path": "/endpoints", "value": endpoints}], "kingbus-leader")
        assert routes(source, dns) == kept


def test_route_follows_the_leader_but_not_a_delayed_one(slices, monkeypatch):
    monkeypatch.setattr("kingbus_node.kube.source_service._RESYNC_INTERVAL", 600)
    leader = Leader(slices, monkeypatch)
    assert leader.routes(DB1, [B], identified=A) == [A]
    thread = leader.service().thread
    thread.start()
    try:
        thread.set_term(FakeLeaderTerm(MemoryLog(), 9))
        leader.identified = None
        wait_until(lambda: leader.addresses() == [], 60, "the old address to go")
        leader.identified = B
        wait_until(lambda: leader.addresses() == [B], 60, "the new address")
    finally:
        thread.stop()
    assert leader.routes(DB1, [A], identified=A) == [B]


def test_crashed_sources_address_stays_only_while_it_refuses_and_a_successor_is_due(slices, monkeypatch):
    leader, refuses = Leader(slices, monkeypatch), source_service._refuses_connections

    def after_crash(meanwhile=None, term=1, crash_wait=1.0):
        """Return the addresses after a round without a route, and whether it waited. `meanwhile` gets the socket."""
        tried = []

        def try_address(address):
            tried.append(address)
            if len(tried) == 3 and meanwhile is not None:
                assert leader.addresses() == [A]
                meanwhile(port)
            assert address.host == A
            return refuses(Address("127.0.0.1", address.port))  # a slice cannot have a loopback address

        monkeypatch.setattr(source_service, "_refuses_connections", try_address)
        with socket.socket() as port:
            port.bind(("127.0.0.1", 0))
            leader.source, leader.identified = Address(DB1.host, port.getsockname()[1]), A
            leader.crash_wait = crash_wait
            leader.service()._sync(1)
            leader.source = leader.identified = None
            leader.service()._sync(term)
        return leader.addresses(), len(tried) > 1

    def promote(_):
        leader.source, leader.identified = DB2, B

    assert after_crash() == ([], True), "no successor has come"
    monkeypatch.setattr(source_service, "_SUCCESSOR_WAIT", 3600)
    assert after_crash(promote) == ([B], True), "one change, because kube-proxy would delay a second one"
    assert after_crash(socket.socket.listen) == ([], True), "whatever answers there has not been identified"
    assert after_crash(crash_wait=None) == after_crash(crash_wait=3600) == ([], False)
    assert after_crash(term=2) == ([], False), "a new leader does not know for how long the address has stayed"


def test_read_service_leads_to_the_recorded_replicas_or_else_the_identified_source(slices, monkeypatch):
    leader = Leader(slices, monkeypatch)

    def routes(ips, term=1):
        source, readers = leader.service(), {str(at): ReadServer(str(at), 0, ip) for at, ip in ips.items()}
        ReadService.beside(source, source._routing, lambda: readers)._sync(term)
        return leader.addresses("orders-read")

    leader.routes(DB1, [A])
    assert routes({DB2: B, "db3.test:3306": "192.0.2.3", "db4.test:3307": "192.0.2.4"}) == [B, "192.0.2.3"]
    assert routes({DB2: B}) == [B]
    assert routes({}) == [], "the last replica is not kept in place of a source that is not identified"
    leader.routes(DB1, [A, B], identified=A, also_at=B)
    assert routes({}) == [A]
    assert routes({DB2: V6}, term=2) == [B]
    assert routes({}) == [B], "a delayed leader changes nothing"


def test_own_service_named_read_is_left_alone_and_blocks_nothing(namespace):
    spec = {"selector": {"app": "mysql"}, "ports": [{"port": 3306}]}
    own = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "orders-read"}, "spec": spec}

    async def scenario():
        async with new_harness(namespace, body=FAILS_OVER) as it:
            created = await it.admin.create(namespace.scoped(own))
            await it.settle(2)
            assert await it.admin.get("Service", namespace.name, "orders-read") == created
            assert await it.admin.get("EndpointSlice", namespace.name, "orders-read") is None
            role = await it.admin.get("Role", namespace.name, "orders")
            assert dig(role, "rules", 1, "resourceNames") == ["orders-source"]
            assert (await it.condition("Degraded"))["reason"] != "NameTaken"

            wanted = {"spec": {"source": {"failover": {"readReplicas": [{"host": "db3"}], "readFromSource": False}}}}
            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", wanted)
            await it.reconcile()
            assert (await it.condition("Degraded"))["reason"] == "NameTaken"
            config = await it.admin.get("ConfigMap", namespace.name, "orders-config")
            failover = yaml.safe_load(config["data"]["kingbus.yaml"])["source"]["failover"]
            assert (failover["read_replicas"], failover["read_from_source"]) == (["db3:3306"], False)
            assert "max_read_lag" not in failover

    asyncio.run(scenario())


def test_deletion_needs_both_lost_rights_and_a_missing_service(slices, namespace, monkeypatch):
    monkeypatch.setattr("kingbus_node.kube.deletion._COLLECTION_TIME", 0)
    deletion, names = Deletion(replace(slices, kind="services"), "orders", "test"), fake_dns(monkeypatch)

    def is_deleted(service, headless=socket.EAI_NONAME, wait=0):
        names.update({"orders.test": service, "orders-nodes.test": headless})
        return deletion.confirm(time.monotonic() + wait)

    def delete(kind):
        namespace.run(lambda api: api._call("DELETE", path(kind, namespace.name, "orders")))

    assert not deletion.is_suspected()
    assert not is_deleted(socket.EAI_NONAME), "DNS is wrong"
    delete("Service")
    assert not is_deleted(socket.EAI_NONAME), "only the Service was deleted"
    delete("RoleBinding")
    wait_until(lambda: is_deleted(socket.EAI_NONAME), 60, "the rights to end")
    slices.token_file.write_text("revoked")
    assert is_deleted(socket.EAI_NONAME)
    assert not is_deleted([A], [B], wait=3600), "a force-deleted pod stops without waiting for caches"
    assert not is_deleted([A]), "all pods were force-deleted"
    assert not is_deleted(socket.EAI_AGAIN)


def test_pod_sees_the_deletion_of_its_namespace_and_no_other(slices, namespace):
    deletion = Deletion(replace(slices, kind="services"), "orders", "test")
    assert not deletion.confirm(0)
    namespace.run(lambda api: api._call("DELETE", f"/api/v1/namespaces/{namespace.name}"))
    assert deletion.confirm(0)
    with pytest.raises(ApiError) as raised:
        replace(slices, namespace="default").get_namespace()
    assert raised.value.status == 403


def test_nodes_pass_openshift_access_check_for_own_slice_only(slices, namespace):
    """Ask the authorizer what OpenShift's RestrictedEndpointsAdmission asks when a slice gets a pod's address."""

    async def allowed(api, name):
        attributes = {"group": "discovery.k8s.io", "resource": "endpointslices", "subresource": "restricted"}
        attributes |= {"verb": "create", "namespace": namespace.name, "name": name}
        review = {"kind": "SelfSubjectAccessReview", "spec": {"resourceAttributes": attributes}}
        answer = await api._call("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", {}, review)
        return dig(answer, "status", "allowed")

    node = namespace.plane.as_token(slices.token_file.read_text())
    assert namespace.run(lambda api: allowed(api, "orders-source"), node) is True
    assert namespace.run(lambda api: allowed(api, "another"), node) is False


def test_cluster_ip_candidate_is_reported_until_service_is_headless(namespace):
    def service(name, **spec):
        spec |= {"selector": {"app": "mysql"}, "ports": [{"port": 3306}], "publishNotReadyAddresses": True}
        return namespace.scoped({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})

    async def scenario():
        async with new_harness(namespace, body=FAILS_OVER) as it:
            await it.admin.create(service("mysql", clusterIP="None"))
            await it.admin.create(service("db2"))
            await it.reconcile()
            found = await it.condition("SourceRoutable")
            assert (found["status"], found["reason"]) == ("False", "ClusterIPSource")
            assert f"db2 resolves to the cluster IP of Service {namespace.name}/db2" in found["message"]

            candidates = {"spec": {"source": {"failover": {"candidates": [{"host": "mysql-1.mysql"}]}}}}
            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", candidates)
            await it.reconcile()
            assert (await it.condition("SourceRoutable"))["status"] == "True"

    asyncio.run(scenario())


def test_endpoint_names_the_pod_that_the_operator_has_found_at_its_address(namespace, slices, monkeypatch):
    reference = {"kind": "Pod", "namespace": namespace.name, "name": "db-0", "uid": "1"}
    pod = ServerPodView(namespace.name, "db-0", "1", "host-1", (A,))
    observed = Observed(objects={("EndpointSlice", "orders-source"): {}}, server_pods=[pod])
    (described,) = describe_server_pods(inputs(source__failover={"mode": "Manual"}), observed)
    annotation = {"metadata": {"annotations": {PODS_ANNOTATION: described.pods}}}
    namespace.run(lambda api: api.merge_patch("EndpointSlice", namespace.name, described.name, annotation))
    leader = Leader(slices, monkeypatch)

    leader.routes(DB1, [A], identified=A)
    live = slices.get("orders-source")
    assert [(one["targetRef"], one["nodeName"]) for one in live["endpoints"]] == [(reference, "host-1")]
    leader.service()._sync(1)
    assert slices.get("orders-source") == live, "a round that finds no change writes nothing"
    leader.routes(DB2, [B], identified=B)
    assert slices.get("orders-source")["endpoints"] == [{"addresses": [B], "conditions": {"ready": True}}]


def test_services_for_applications_follow_their_templates(namespace):
    template = {
        "type": "LoadBalancer",
        "port": 3307,
        "labels": {"team": "shop"},
        "annotations": {"example.com/internal": "true"},
        "loadBalancerSourceRanges": ["10.0.0.0/8"],
    }

    async def scenario():
        async with new_harness(namespace, body=FAILS_OVER) as it:
            await it.settle()
            change = {"spec": {"services": {"source": template, "read": {"type": "NodePort"}}}}
            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", change)
            await it.settle()
            source, read = [await it.get("Service", name) for name in ("orders-source", "orders-read")]
            assert (source["spec"]["type"], read["spec"]["type"]) == ("LoadBalancer", "NodePort")
            assert [(one["name"], one["port"]) for one in source["spec"]["ports"]] == [("mysql", 3307)]
            assert source["spec"]["loadBalancerSourceRanges"] == ["10.0.0.0/8"]
            assert source["metadata"]["labels"]["team"] == "shop"
            assert source["metadata"]["annotations"]["example.com/internal"] == "true"
            assert (await it.condition("Progressing"))["reason"] == "Converged"

            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", {"spec": {"services": None}})
            await it.settle()
            source = await it.get("Service", "orders-source")
            assert (source["spec"]["type"], source["metadata"]["labels"].get("team")) == ("ClusterIP", None)

    asyncio.run(scenario())
