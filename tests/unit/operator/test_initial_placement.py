"""A new cluster gets the initial storage class and node selector. An existing one keeps its volumes and its hosts."""

from unit.operator.model import Model, desired

from kingbus_operator.planning.actions import RestartPod
from kingbus_operator.planning.observed import dig

INITIAL = {"storage": {"size": "50Gi", "initialStorageClassName": "fast"}, "initialNodeSelector": {"pool": "db"}}
EXPLICIT = {"storage": {"size": "50Gi", "storageClassName": "fast"}, "nodeSelector": {"pool": "db"}}


def running(**fields):
    world = Model(desired(**fields))
    world.settle()
    return world


def built_for(world, **fields):
    world.wanted = desired(**fields)
    world.settle()
    return world.objects["StatefulSet", "orders"]["spec"]


def storage_class(spec):
    return dig(spec, "volumeClaimTemplates", 0, "spec", "storageClassName")


def test_new_cluster_gets_both_and_keeps_them_without_a_restart():
    world = Model(desired())
    spec = built_for(world, **INITIAL)
    assert (storage_class(spec), spec["template"]["spec"]["nodeSelector"]) == ("fast", {"pool": "db"})
    assert built_for(world, **EXPLICIT) == spec
    assert not world.actions(RestartPod)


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
