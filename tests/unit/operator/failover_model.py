"""A model of a cluster with failover, whose leader reports what a test tells it to."""

from dataclasses import replace

from unit.operator.model import Model, desired, spec
from unit.operator.statuses import NOW, status_of

from kingbus_operator.kube.node_status import node_view
from kingbus_operator.planning.plan import plan
from kingbus_operator.planning.status import events

DB, DB2 = "db:3306", "db2:3306"


def source_spec(*candidates):
    failover = {"mode": "Automatic", "candidates": [{"host": host} for host in candidates]}
    return {"endpoints": [{"host": "db"}], "credentialsSecretRef": {"name": "orders-source"}, "failover": failover}


def server(address, role="candidate", state="up", **fields):
    return {"server": address, "role": role, "state": state, "takes_reads": False, **fields}


class FailoverCluster:
    """`report` has the fields of the leader's status that concern failover, as its admin API gives them."""

    def __init__(self):
        self.world = Model(desired(source=source_spec("db2")))
        self.world.settle()
        self.route(["192.0.2.1"])
        self.report = {
            "protected": {"state": "protected"},
            "gtid": {"executed": "0-1-5"},
            "servers": [server(DB, "source"), server(DB2, applied_lag_seconds=0.04, takes_reads=True)],
        }
        self.problems = []
        self.server_set = None
        self.stored = {}
        self.write_status()

    def route(self, addresses):
        self.world.objects["EndpointSlice", "orders-source"]["endpoints"] = [{"addresses": [ip]} for ip in addresses]

    def list_candidates(self, *hosts):
        self.world.change(source=spec(source=source_spec(*hosts)).source)

    def observed(self):
        reported, seen = node_view(self.report, {}), self.world.observed()
        names = "protected", "executed", "servers", "source_change", "failover_obstacle", "health", "archive", "rejoins"
        names += "is_standby", "standby", "takeover", "accepted_differences"
        fields = {name: getattr(reported, name) for name in names}
        pods = [replace(pod, node=pod.node and replace(pod.node, **fields)) for pod in seen.pods]
        return replace(seen, pods=pods, problems=self.problems, server_set=self.server_set)

    def plan(self):
        return plan(self.world.wanted, self.observed())

    def write_status(self, now=NOW):
        """Store the status, and return the type and the reason of each Event that this creates."""
        before, self.stored = self.stored, status_of(self.world, self.observed(), self.stored, now)
        return [f"{event.type} {event.reason}" for event in events(before, self.stored)]
