"""The Service for reads keeps no addresses that its leader does not check."""

from dataclasses import asdict, replace

import pytest
from unit.operator.model import Model, desired
from unit.operator.specs import source

from kingbus_node.api.failover import ServerHealth
from kingbus_operator.kube.node_status import node_view
from kingbus_operator.planning.actions import EmptyReadService
from kingbus_operator.planning.plan import plan


@pytest.mark.parametrize("is_earlier", [False, True])
def test_read_service_is_emptied_only_under_a_leader_of_an_earlier_release(is_earlier):
    server = asdict(ServerHealth("db2:3306", "candidate", "up"))
    if is_earlier:
        del server["takes_reads"]
    ignores_reads = node_view({"servers": [server]}, {}).ignores_reads
    world = Model(desired(source=source()))
    world.settle()
    observed = world.observed()
    observed.objects["EndpointSlice", "orders-read"]["endpoints"] = [{"addresses": ["192.0.2.2"]}]
    pods = [replace(pod, node=replace(pod.node, ignores_reads=ignores_reads)) for pod in observed.pods]
    actions = plan(world.wanted, replace(observed, pods=pods)).actions
    assert [type(action) for action in actions] == ([EmptyReadService] if is_earlier else [])
