"""A new cluster gets the initial storage class and node selector. An existing one keeps its volumes and its hosts."""

from __future__ import annotations

from dataclasses import replace

from unit.operator.builders import inputs
from unit.operator.model import Model, desired

from kingbus_operator.build.statefulset import statefulset
from kingbus_operator.planning.initial_placement import with_initial_placement
from kingbus_operator.planning.observed import dig

INITIAL = {"storage": {"size": "50Gi", "initialStorageClassName": "fast"}, "initialNodeSelector": {"pool": "db"}}
EXPLICIT = {"storage": {"size": "50Gi", "storageClassName": "fast"}, "nodeSelector": {"pool": "db"}}


def running(**fields):
    world = Model(desired(**fields))
    world.settle()
    return world


def built_for(world, **fields):
    given = inputs(**fields)
    return statefulset(replace(given, cluster=with_initial_placement(given.cluster, world.observed())))["spec"]


def storage_class(spec):
    return dig(spec, "volumeClaimTemplates", 0, "spec", "storageClassName")


def test_new_cluster_gets_both_and_keeps_them_without_a_restart():
    explicit = statefulset(inputs(**EXPLICIT))["spec"]
    assert built_for(Model(desired()), **INITIAL) == explicit
    assert built_for(running(**EXPLICIT), **INITIAL) == explicit


def test_existing_cluster_keeps_its_class_and_only_prefers_the_selected_hosts():
    spec = built_for(running(), **INITIAL)
    pod = spec["template"]["spec"]
    assert (storage_class(spec), pod.get("nodeSelector")) == (None, None)
    (term,) = pod["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
    assert term["preference"] == {"matchExpressions": [{"key": "pool", "operator": "In", "values": ["db"]}]}
    assert "podAntiAffinity" in pod["affinity"]


def test_class_stays_when_the_initial_one_is_removed():
    assert storage_class(built_for(running(**EXPLICIT))) == "fast"


def test_explicit_fields_override_the_initial_ones():
    storage = INITIAL["storage"] | {"storageClassName": "slow"}
    spec = built_for(Model(desired()), **INITIAL | {"storage": storage, "nodeSelector": {"pool": "log"}})
    assert (storage_class(spec), spec["template"]["spec"]["nodeSelector"]) == ("slow", {"pool": "log"})
