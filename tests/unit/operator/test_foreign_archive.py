"""A cluster that is created beside another cluster's archive."""

from dataclasses import replace

import pytest
from unit.operator.builders import built, inputs
from unit.operator.model import Model, desired, running
from unit.operator.specs import ARCHIVE, BACKUPS
from unit.operator.statuses import status_of, with_archive

from kingbus_node.api.typed_messages import encode_messages
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_operator.kube.node_status import node_view
from kingbus_operator.planning.actions import BootstrapCluster
from kingbus_operator.planning.observed import dig
from kingbus_operator.planning.status import events

CONTINUE = {"bootstrap": {"continueArchive": True}}


@pytest.mark.parametrize(
    ("spec", "continues"), [({"archive": ARCHIVE} | CONTINUE, True), ({"archive": ARCHIVE}, False), (CONTINUE, False)]
)
def test_bootstrap_continues_the_archive_only_with_the_field(spec, continues):
    world = Model(desired(replicas=3, **spec))
    world.settle()
    assert [command.continue_archive for command in world.actions(BootstrapCluster)] == [continues]


def test_continue_archive_restarts_no_pod():
    before, after = (built(inputs(archive=ARCHIVE, **spec), "StatefulSet", "orders") for spec in ({}, CONTINUE))
    assert before == after


def test_foreign_archive_degrades_the_cluster_with_a_warning_and_the_plugins_commands():
    said = {"url": "s3://b", "foreign": ["e1cd"], "choices": encode_messages(Message("Run ", suggest("restore")))}
    world = running()
    before = status_of(world)
    after = status_of(world, with_archive(world, node_view({"role": "leader", "archive": said}, {}).archive))
    (event,) = (event for event in events(before, after) if event.reason == "DegradedTrue")
    assert event.message.startswith("ForeignArchive: ")
    assert event.message.endswith("s3://b (e1cd). Run `kubectl kingbus restore`")


def test_backup_job_knows_which_archive_is_its_clusters():
    given = replace(inputs(archive=ARCHIVE | {"backups": BACKUPS}), cluster_id="ours")
    pod = dig(built(given, "CronJob", "orders-backup"), "spec", "jobTemplate", "spec", "template", "spec")
    assert {"name": "KINGBUS_CLUSTER_ID", "value": "ours"} in pod["containers"][0]["env"]
