"""``spread: Required`` gives each pod of a new cluster its own host, and leaves none of an existing one pending."""

from dataclasses import replace

import pytest
from unit.operator.builders import built, inputs
from unit.operator.model import Model, desired
from unit.operator.statuses import condition, status_of

from kingbus_operator.api.types import Approval, Spread, Updates
from kingbus_operator.planning.actions import RestartPod
from kingbus_operator.planning.spread import has_one_pod_per_host

TWO_HOSTS = "host-a", "host-b"
THREE_HOSTS = *TWO_HOSTS, "host-c"


def is_required(world):
    return has_one_pod_per_host(world.objects["StatefulSet", "orders"])


def upgraded(hosts, **fields):
    """Return a cluster that got ``spread: Required`` after its creation."""
    world = Model(desired(**fields), hosts=hosts)
    world.settle()
    world.change(spread=Spread.REQUIRED)
    world.settle()
    return world


def new_on_two_hosts():
    world = Model(desired(spread="Required"), hosts=TWO_HOSTS)
    for _ in range(10):
        world.step()
    return world


def test_pod_of_a_new_cluster_waits_for_its_own_host_and_says_so():
    world = new_on_two_hosts()
    message = condition(status_of(world), "Degraded")["message"]
    assert "pod orders-2 needs a host that has no other node of this cluster" in message
    assert "set spread to Preferred" in message

    seen = world.observed()
    waiting = {"health": ("degraded", "waiting for 3 voters"), "awaited_voters": 3}
    seen = replace(seen, pods=[replace(pod, node=pod.node and replace(pod.node, **waiting)) for pod in seen.pods])
    assert status_of(world, seen)["verdict"].startswith("Degraded: pod orders-2 needs a host")

    world.hosts = THREE_HOSTS
    world.settle()
    assert {pod.host for pod in world.pods.values()} == {*THREE_HOSTS}


@pytest.mark.parametrize("operator_image", [None, "kingbus:2"])
def test_change_to_preferred_recreates_only_the_waiting_pod_also_while_an_update_is_deferred(operator_image):
    world = new_on_two_hosts()
    world.change(operator_image, spread=Spread.PREFERRED, updates=Updates(approval=Approval.MANUAL))
    world.settle()
    assert [restart.pod for restart in world.actions(RestartPod)] == ["orders-2"]
    assert all(pod.ready for pod in world.pods.values())


def test_cluster_on_two_hosts_keeps_running_through_updates_and_a_reinstallation():
    world = upgraded(TWO_HOSTS)
    world.change("kingbus:2")
    world.settle()
    assert len(world.actions(RestartPod)) == 3
    world.recreate(3)
    world.settle()
    assert not is_required(world)


def test_existing_cluster_gets_the_rule_without_a_restart_once_it_meets_it_and_then_keeps_it():
    world = upgraded(THREE_HOSTS)
    assert (is_required(world), world.actions(RestartPod)) == (True, [])
    world.hosts = TWO_HOSTS
    world.stop(2)
    for _ in range(3):
        world.step()
    assert (is_required(world), world.pods[2].host) == (True, "")


def test_single_pod_of_an_existing_cluster_can_be_scaled_on_its_host():
    world = upgraded(("host-a",), replicas=1)
    world.change(replicas=3)
    world.settle()
    assert [pod.ready for pod in world.pods.values()] == [True] * 3


def test_rule_joins_the_users_constraints_and_replaces_one_of_the_same_kind():
    zones = {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "DoNotSchedule"}
    hosts = {"maxSkew": 2, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule"}
    given = replace(inputs(topologySpreadConstraints=[hosts, zones]), one_pod_per_host=True)
    constraints = built(given, "StatefulSet")["spec"]["template"]["spec"]["topologySpreadConstraints"]
    assert [(one["topologyKey"], one["maxSkew"]) for one in constraints] == [
        ("topology.kubernetes.io/zone", 1),
        ("kubernetes.io/hostname", 1),
    ]
