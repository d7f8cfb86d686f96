"""A dead former source degrades the nodes' health. The operator shows that, and keeps working."""

from dataclasses import replace

from unit.operator.model import Model, desired, spec
from unit.operator.statuses import condition, status_of

from kingbus_operator.planning.actions import RestartPod, SwitchSource

DOWN = "the former source db:3306 is down"


class Degraded(Model):
    def _node_view(self, ordinal):
        return replace(super()._node_view(ordinal), health=("degraded", DOWN), protected=("protected", ""))


def source(endpoint, *candidates):
    failover = {"mode": "Automatic", "candidates": [{"host": host} for host in candidates]}
    return {"endpoints": [{"host": endpoint}], "credentialsSecretRef": {"name": "s"}, "failover": failover}


def test_retiring_dead_former_source_restarts_no_pod_and_switches_nothing():
    world = Degraded(desired(replicas=3, source=source("db", "db2", "db3")))
    world.settle()
    world.endpoints = ("db2:3306",)
    world.history.clear()
    body = status_of(world)
    assert (body["phase"], body["verdict"]) == ("Running", f"Degraded: {DOWN}")
    assert [condition(body, kind)["status"] for kind in ("Ready", "Protected", "Degraded")] == ["True", "True", "False"]

    world.change(source=spec(source=source("db2", "db3")).source)
    world.settle()
    assert (world.actions(RestartPod), world.actions(SwitchSource)) == ([], [])
    assert condition(status_of(world), "Progressing")["reason"] == "Converged"
