"""Which nodes and servers share a host, from what is stated and what is observed."""

import pytest

from kingbus_node.api.placement import Place
from kingbus_node.failover.sites.hosts import find_hosts, node_evidence, own_info, server_evidence
from kingbus_node.util.addresses import Address

CONTAINER = "3f9a1c0b7d2e"


def node(address, hostname="", boot_id="", *, stated=None, pod=False, leader=False):
    info = {"hostname": hostname, "boot_id": boot_id} | ({"pod": "yes"} if pod else {})
    return node_evidence(Address.parse(address, 7401), stated or Place(), info, is_leader=leader)


def hosts(nodes, *servers):
    """Each server is its address, its @@hostname and its IP address, and optionally its stated place."""
    found = [
        server_evidence(Address.parse(address, 3306), next(iter(stated), Place()), hostname, ip, nodes)
        for address, hostname, ip, *stated in servers
    ]
    return find_hosts([*nodes, *found])


THREE = [node("10.0.0.1", "a", "1", leader=True), node("10.0.0.2", "b", "2"), node("10.0.0.3", "c", "3")]
PODS = [node(f"db-{n}.db.shop.svc", f"db-{n}", "1", pod=True, leader=n == 0) for n in range(3)]


@pytest.mark.parametrize(
    ("server", "host"),
    [
        pytest.param(("db1", "db1", "10.0.0.9"), "db1", id="own machine"),
        pytest.param(("db1", "B", "10.0.1.2"), "b", id="same name at another address"),
        pytest.param(("db1", CONTAINER, "10.0.0.2"), "b", id="container with a published port"),
        pytest.param(("db1", CONTAINER, "172.17.0.2"), "", id="container on an unknown machine"),
        pytest.param(("db1", "localhost", "10.0.0.9"), "db1", id="default name"),
        pytest.param(("db1", CONTAINER, "127.0.1.1"), "a", id="name that the leader resolves to loopback"),
        pytest.param(("127.0.0.1", "db1", "127.0.0.1"), "db1", id="proxy beside each node"),
        pytest.param(("db1", "", ""), "", id="never polled"),
        pytest.param(("10.0.0.3", "", ""), "c", id="never polled, at the address of a node"),
    ],
)
def test_server_gets_the_host_that_the_evidence_shows(server, host):
    assert hosts(THREE, server) == ["a", "b", "c", host]


@pytest.mark.parametrize("name", ["localhost", "localhost.localdomain", "ubuntu"])
def test_machines_with_one_name_stay_apart(name):
    nodes = [node(f"kb{n}", name, str(n)) for n in range(3)]
    assert hosts(nodes, ("db1", name, "10.0.0.8"), ("db2", name, "10.0.0.9")) == ["kb0", "kb1", "kb2", "db1", "db2"]


def test_containers_on_one_kernel_share_a_host():
    nodes = [node("kb1", CONTAINER, "1"), node("kb2", "0" * 12, "1"), node("kb3", "1" * 12, "2")]
    assert hosts(nodes) == ["kb1", "kb1", "kb3"]


def test_loopback_cluster_is_on_one_host_also_with_old_nodes_and_inside_a_pod():
    nodes = [node("127.0.0.1", "runner-1", "1", pod=True, leader=True), node("127.0.0.2"), node("localhost")]
    assert set(hosts(nodes, ("127.0.0.1", CONTAINER, "127.0.0.1"))) == {"runner-1"}


def test_node_of_an_earlier_release_has_no_known_host():
    assert hosts([*THREE[:2], node("10.0.0.3")]) == ["a", "b", ""]


def test_one_member_joins_two_groups():
    assert hosts(THREE, ("db1", "x", "10.0.0.9"), ("db2", "b", "10.0.0.9")) == ["a", "b", "c", "b", "b"]


@pytest.mark.parametrize(
    ("server", "host"),
    [
        (("db-mysql-0.db-mysql.shop.svc", "db-mysql-0", "10.42.0.7"), ""),
        (("db-mysql-0.db-mysql", "db-mysql-0", "10.42.0.7"), ""),
        (("10.43.0.7", "mysql-7d4b9c8f6d-x2x9k", "10.43.0.7"), ""),
        (("mysql", "mysql", "10.43.0.7"), ""),
        (("db1.example.com", "db1", "192.0.2.7"), "db1"),
        (("orders.rds.example.com", "ip-10-0-1-5", "192.0.2.7"), "ip-10-0-1-5"),
    ],
)
def test_unreported_pod_is_unknown_and_a_server_outside_kubernetes_is_its_own_host(server, host):
    assert hosts(PODS, server) == ["", "", "", host]


def test_reported_pods_get_their_hosts():
    nodes = [node(f"db-{n}.db", f"db-{n}", "1", pod=True, stated=Place(f"worker-{n // 2}")) for n in range(3)]
    assert hosts(nodes) == ["worker-0", "worker-0", "worker-1"]


def test_stated_host_joins_virtual_machines_and_covers_what_runs_on_them():
    nodes = [node("kb1", "a", "1", stated=Place("pm1")), node("kb2", "b", "2", stated=Place("pm1")), THREE[2]]
    assert hosts(nodes, ("db1", "b", "10.0.0.9")) == ["pm1", "pm1", "c", "pm1"]


def test_stated_hosts_and_zones_separate_what_looks_like_one_host():
    east, west = Place(zone="east"), Place(zone="west")
    nodes = [node("10.0.0.1", "a", "1", stated=east), node("10.0.0.2", "a", "1", stated=west)]
    assert hosts(nodes, ("10.0.0.9", "a", "10.0.0.9", west)) == ["10.0.0.1", "10.0.0.2", "10.0.0.2"]
    assert hosts([], ("db1", "m", "10.0.0.8", Place("x")), ("db2", "m", "10.0.0.8", Place("y"))) == ["x", "y"]


@pytest.mark.parametrize("service", ["", "10.43.0.1"])
def test_node_publishes_whether_it_is_a_pod(monkeypatch, service):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", service)
    evidence = node_evidence(Address("kb1", 7401), Place(), own_info(), is_leader=False)
    assert evidence.is_pod == bool(service)
    assert evidence.hostname


def test_unreported_pod_does_not_get_the_host_of_one_with_the_same_kernel():
    """The Kubernetes nodes of a test cluster can be containers on one machine."""
    reported = node("db-0.db", "db-0", "1", pod=True, stated=Place("worker-0"))
    assert hosts([reported, PODS[1]]) == ["worker-0", ""]


def test_observed_host_does_not_get_a_name_that_is_stated_for_another():
    assert hosts([node("10.0.0.1", "a", "1", stated=Place("b")), THREE[1]]) == ["b", "10.0.0.2"]


def test_zone_of_one_member_holds_for_all_on_its_stated_host():
    nodes = [node("kb1", "a", "1", stated=Place("pm1", "east")), node("kb2", "b", "2", stated=Place("pm1"))]
    assert hosts(nodes, ("db1", "b", "10.0.0.9", Place(zone="west"))) == ["pm1", "pm1", "b"]
