"""Pods get a change of the failover settings by a reload, unless it changes the pods themselves."""

from dataclasses import asdict, replace

import pytest
from unit.operator.builders import inputs
from unit.operator.model import Model, desired, disruptive, spec
from unit.operator.specs import source
from unit.operator.statuses import condition, status_of

from kingbus_node.api.cluster import ConfigStatus
from kingbus_node.config.live import needs_restart
from kingbus_operator.build.configmap import node_config
from kingbus_operator.build.statefulset import pod_template
from kingbus_operator.kube.node_status import node_view
from kingbus_operator.planning.actions import RestartPod, SwitchSource, TransferLeadership
from kingbus_operator.planning.observed import ConfigView
from kingbus_operator.planning.plan import plan

KEY = "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----"


ADDED = source(others={"publicKeys": [KEY]}, candidates=[{"host": "db2"}, {"host": "db3"}], revision=1)


def changed(after, before=None):
    world = Model(desired(source=before or source()))
    world.settle()
    world.history.clear()
    world.change(source=spec(source=after).source)
    return world


@pytest.mark.parametrize(
    ("after", "restarts"),
    [
        (ADDED, 0),
        (source(mode="Automatic", after="5s", stalledAfter="1m", rejoin="Rewind"), 0),
        (source(crashedAfter="1s"), 0),
        (source(candidates=[{"host": "db2", "priority": 1, "manualOnly": True}]), 0),
        (source(candidates=[], revision=1), 0),
        (source(revision=1), 0),
        (source(adminSecretRef={"name": "admin"}), 3),
        (source(mode="Off"), 3),
        (source(mode="Off", keepService=True, candidates=[], others={"semiSync": False}), 0),
        (ADDED | {"acknowledge": "Always"}, 3),
    ],
)
def test_pods_restart_only_if_their_nodes_cannot_reload_the_change(after, restarts):
    world = changed(after)
    world.settle()
    assert len(world.actions(RestartPod)) == restarts
    assert bool(world.actions(TransferLeadership)) == bool(restarts)
    assert world.actions(SwitchSource) == []


def test_change_is_in_progress_until_every_node_has_loaded_it(monkeypatch):
    world = changed(ADDED)
    refresh = Model.refresh
    monkeypatch.setattr(Model, "refresh", lambda self, pod: pod is self.pods[2] or refresh(self, pod))
    for _ in range(5):
        world.step()
    body = status_of(world)
    assert condition(body, "Progressing")["message"] == "waiting for pod orders-2 to reload its configuration"
    assert (condition(body, "Ready")["reason"], condition(body, "Degraded")["status"]) == ("Updating", "False")

    seen = world.observed()
    missed_poll = plan(world.wanted, replace(seen, pods=[*seen.pods[:2], replace(seen.pods[2], node=None)]))
    assert (disruptive(missed_poll), missed_poll.progress) == (None, condition(body, "Progressing")["message"])

    world.pods[2].config = ConfigView("old", error="source.public_key_file: expected a key")
    assert (
        "orders-2 keeps its previous configuration: source.public" in condition(status_of(world), "Degraded")["message"]
    )


def test_switch_to_an_address_that_nodes_must_trust_waits_for_the_reload():
    trusting = {"getPublicKey": True}
    world = changed(source("new", trusting, mode="Off"), source("db", trusting, mode="Off"))
    assert SwitchSource(("new:3306",)) not in world.step().actions
    world.settle()
    assert (world.endpoints, world.actions(RestartPod)) == (("new:3306",), [])


def test_default_rejoin_is_absent_from_the_file_and_the_digests():
    plain, manual, clean = (
        inputs(source__failover=source(**fields)["failover"])
        for fields in ({}, {"rejoin": "Manual"}, {"rejoin": "Clean"})
    )
    assert "rejoin" not in node_config(manual)["source"]["failover"]
    assert pod_template(manual) == pod_template(plain)
    assert node_config(clean)["source"]["failover"]["rejoin"] == "clean"


@pytest.mark.parametrize(
    ("field", "key", "value"),
    [
        ("stalledAfter", "stalled_after", "1m"),
        ("crashedAfter", "crashed_after", "500ms"),
        ("hostDownAfter", "host_down_after", "2.5s"),
    ],
)
def test_optional_wait_is_in_the_file_only_if_set(field, key, value):
    plain, given = (
        node_config(inputs(source__failover=source(**fields)["failover"]))["source"]["failover"]
        for fields in ({}, {field: value})
    )
    assert key not in plain
    assert given == plain | {key: value}
    assert not needs_restart(f"source.failover.{key}")


def test_priorities_and_manual_only_are_in_the_file_only_if_set():
    first = {"endpoints": [{"host": "db", "priority": 5, "manualOnly": False}]}
    plain, given = (
        node_config(inputs(source=section))["source"]["failover"]
        for section in (source(), source(others=first, candidates=[{"host": "db2", "manualOnly": True}]))
    )
    assert not plain.keys() & {"priorities", "manual_only"}
    assert given == plain | {"priorities": {"db:3306": 5}, "manual_only": ["db2:3306"]}


def test_nodes_reload_the_keys_that_restart_no_pod_and_report_their_file():
    assert not any(map(needs_restart, ("source.endpoints", "source.failover.candidates", "source.public_key_file")))
    reported = asdict(ConfigStatus([], "manual", file_sha256="ab", error="why"))
    assert node_view({"config": reported}, {}).config == ConfigView("ab", "why")
    assert node_view({"config": asdict(ConfigStatus([], "manual"))}, {}).config == ConfigView("")
