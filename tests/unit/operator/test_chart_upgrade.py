"""The patches with which the hook of the chart kingbus-mysql prepares a BinlogCluster for an upgrade."""

import json

from kingbus_operator.build.common import MANAGER
from kingbus_operator.planning.chart_upgrade import APPLIED_SPEC, release_fields, spec_patches

FIRST, SECOND, THIRD = ({"host": f"db-{number}.db"} for number in range(3))
FOREIGN = {"host": "db.example.com"}
WITHOUT_REVISION = {"spec": {"source": {"failover": {"revision": None}}}}


def chart_spec(*candidates, **failover):
    return {"source": {"endpoints": [FIRST], "failover": {"candidates": [*candidates], **failover}}}


def patches(applied, live, wanted, *, drop_revision=True):
    body = {"metadata": {"annotations": {APPLIED_SPEC: json.dumps(applied)}}, "spec": live}
    return [*spec_patches(body, wanted and json.dumps(wanted), "db", drop_revision=drop_revision)]


def test_failed_upgrade_is_undone_and_other_fields_are_kept():
    failed = chart_spec(SECOND, THIRD) | {"spread": "Preferred"}
    (patch,) = patches(failed, failed | {"paused": True}, chart_spec(SECOND))
    assert patch["spec"] == {"spread": None, "source": {"failover": {"candidates": [SECOND]}}}
    assert json.loads(patch["metadata"]["annotations"][APPLIED_SPEC]) == chart_spec(SECOND)


def test_plugins_revision_goes_first_and_only_its_foreign_servers_stay():
    first, _, last = patches(chart_spec(SECOND), chart_spec(THIRD, FOREIGN, revision=1), chart_spec(SECOND))
    assert (first, last) == (WITHOUT_REVISION, {"spec": chart_spec(SECOND, FOREIGN)})


def test_without_a_spec_only_the_revision_is_removed():
    assert patches(chart_spec(), chart_spec(revision=1), None) == [WITHOUT_REVISION]
    assert patches(chart_spec(), chart_spec(revision=1), None, drop_revision=False) == []


def test_only_the_fields_that_the_hook_and_the_plugin_have_patched_are_released():
    entries = [
        {"manager": MANAGER, "operation": "Update"},
        {"manager": "helm", "operation": "Update"},
        {"manager": MANAGER, "operation": "Apply"},
        {"manager": "kubectl-patch", "operation": "Update", "subresource": "status"},
        {"manager": "kubectl-patch", "operation": "Update"},
    ]
    operations = release_fields({"metadata": {"managedFields": entries}})
    assert [(one["op"], one["path"][-1]) for one in operations] == [
        ("test", "4"), ("remove", "4"), ("test", "0"), ("remove", "0")
    ]  # fmt: skip
