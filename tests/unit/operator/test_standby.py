"""The operator's part in a standby cluster: its file and Jobs, its bootstrap, and its conditions."""

import re
from dataclasses import asdict, replace

import pytest
import yaml
from unit.operator.builders import built, inputs
from unit.operator.failover_model import DB, DB2, FailoverCluster, server
from unit.operator.model import Model, desired, spec
from unit.operator.specs import ARCHIVE, BACKUPS, source
from unit.operator.statuses import condition, status_of

from kingbus_node.api.standby import Standby, Takeover
from kingbus_node.config.schema import SourceSettings
from kingbus_operator.build.configmap import node_config
from kingbus_operator.build.fills import fill_pod
from kingbus_operator.build.statefulset import pod_template
from kingbus_operator.planning.actions import Apply, RestartPod, SetSource, SwitchSource

OLD = "old:3306"
STANDBY = {
    "endpoints": [{"host": "old"}],
    "credentialsSecretRef": {"name": "old", "username": "mover"},
    "tls": {"mode": "VerifyIdentity", "secretRef": {"name": "old-ca", "caKey": "ca.crt"}},
}
DONOR = {"host": "donor", "credentialsSecretRef": {"name": "donor"}}
BACKED_UP = ARCHIVE | {"backups": BACKUPS}
FILL = {"credentialsSecretRef": {"name": "root"}, "toolImage": "mysql"}


def standby(**fields):
    return source(others={"standby": STANDBY | fields})


class StandbyModel(Model):
    """Its log takes the role from the file with which it is bootstrapped."""

    is_standby = None

    def has_section(self):
        return "standby" in yaml.safe_load(self.objects["ConfigMap", "orders-config"]["data"]["kingbus.yaml"])["source"]

    def _node_view(self, ordinal):
        view = Model._node_view(self, ordinal)
        if not view.empty and self.is_standby is None:
            self.is_standby = self.has_section()
        return replace(view, is_standby=self.has_section() if view.empty else self.is_standby)


@pytest.fixture
def world():
    world = StandbyModel(desired(source=standby()), endpoints=(OLD,))
    world.settle()
    return world


def test_pods_have_every_file_that_the_section_names_and_start_without_its_secrets():
    access = {"usersSecretRef": {"name": "users"}}
    given = inputs(source=source(others={"standby": STANDBY}, autoFill=FILL), access=access, archive=BACKED_UP)
    external = SourceSettings.model_validate(node_config(given)["source"]).for_external_source()
    assert ([*map(str, external.endpoints)], external.tls.mode) == ([OLD], "verify-identity")
    directories = {str(file.parent) for file in (external.user_file, external.password_file, external.tls.ca)}
    backup = built(given, "CronJob", "orders-backup")["spec"]["jobTemplate"]["spec"]["template"]
    for pod in (pod_template(given), fill_pod(given, given.cluster.spec.source.auto_fill, DB), backup):
        assert directories <= {mount["mountPath"] for mount in pod["spec"]["containers"][0]["volumeMounts"]}
        assert pod["metadata"]["annotations"]["kingbus.io/standby-username"] == "mover"
        volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
        assert volumes["standby"]["projected"]["sources"][0]["secret"]["optional"]
        assert volumes["standby-tls"]["secret"]["optional"]


@pytest.mark.parametrize(
    ("is_standby", "options", "dumped"),
    [(True, ["--from=donor:3306", "--from-login=/etc/kingbus/donor"], DB), (False, [], "orders-source:3306")],
)
def test_jobs_copy_other_servers_only_until_the_takeover(is_standby, options, dumped):
    section = source(others={"standby": STANDBY | {"copyFrom": DONOR}}, autoFill=FILL)
    given = inputs(source=section, access={"usersSecretRef": {"name": "u"}}, archive=BACKED_UP)
    given = replace(given, is_standby=is_standby)
    pod = fill_pod(given, given.cluster.spec.source.auto_fill, DB)["spec"]
    assert [word for word in pod["containers"][0]["args"] if word.startswith("--from")] == options
    assert ("donor" in {volume["name"] for volume in pod["volumes"]}) is is_standby
    backup = built(given, "CronJob", "orders-backup")["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    assert backup["containers"][0]["args"][0] == dumped


@pytest.mark.parametrize(
    "change", [{"takeOver": True}, {"endpoints": [{"host": "other"}]}, {"getPublicKey": True}, {"copyFrom": DONOR}]
)
def test_change_reaches_the_nodes_without_a_restart_or_a_switch(world, change):
    assert world.actions(SwitchSource) + world.actions(SetSource) == []
    world.history.clear()
    files = {pod.config for pod in world.pods.values()}
    world.change(source=spec(source=standby(**change)).source)
    world.settle()
    assert world.actions(RestartPod) + world.actions(SwitchSource) == []
    assert ({pod.config for pod in world.pods.values()} == files) is ("copyFrom" in change)
    assert condition(status_of(world), "Degraded")["status"] == "False"


def test_section_can_be_removed_only_after_the_takeover(world):
    world.history.clear()
    world.change(source=spec(source=source()).source)
    for _ in range(3):
        world.step()
    assert world.actions(Apply) == []
    assert condition(status_of(world), "Stalled")["reason"] == "StandbyRemoved"

    world.is_standby, world.endpoints = False, (DB,)
    world.settle()
    assert not world.has_section()


class StandbyCluster(FailoverCluster):
    def __init__(self, **fields):
        super().__init__()
        self.world.change(source=spec(source=standby(**fields)).source)
        self.world.settle()
        self.route([])
        self.report |= {"is_standby": True, "protected": {"state": "off"}, "servers": [server(DB), server(DB2)]}
        self.state()

    def state(self, **fields):
        self.report["standby"] = asdict(replace(Standby(OLD, "writable", ready=True), **fields))
        self.report["standby"]["obstacles"] = list(self.report["standby"]["obstacles"])

    def take_over(self, late=""):
        takeover = Takeover(1, OLD, DB, "0-1-5", confirmed=True, late_gtids=late)
        self.report |= {"is_standby": False, "standby": None, "takeover": asdict(takeover)}
        self.report |= {"protected": {"state": "protected"}, "servers": [server(DB, "source"), server(DB2)]}
        self.route(["192.0.2.1"])

    def reasons(self, *kinds):
        self.write_status()
        return [condition(self.stored, kind)["reason"] for kind in kinds]


def test_rollout_of_a_standby_ends_without_a_writable_server():
    cluster = StandbyCluster()
    assert not [event for event in cluster.write_status() if event.startswith("Warning")]
    assert cluster.reasons("Standby", "Reconciling", "Stalled") == ["ReadyToTakeOver", "Finished", "AsExpected"]
    cluster.state(ready=False, obstacles=["db:3306 is behind"])
    assert cluster.reasons("Standby") == ["NotReady"]
    assert "db:3306 is behind" in condition(cluster.stored, "Standby")["message"]


@pytest.mark.parametrize("is_requested", [False, True])
def test_condition_has_the_leaders_first_step_of_a_takeover(is_requested):
    cluster = StandbyCluster(takeOver=is_requested)
    cluster.state(take_over_requested=is_requested, waiting_for="hand over in the other cluster")
    cluster.write_status()
    assert condition(cluster.stored, "Standby")["message"].startswith("hand over in the other cluster")


def test_requested_takeover_is_in_progress_until_it_is_done():
    cluster = StandbyCluster(takeOver=True)
    assert cluster.reasons("Reconciling") == ["NotTakenOver"]
    cluster.state(take_over_requested=True)
    assert cluster.reasons("Standby", "Reconciling") == ["WaitingForReadOnly", "NotTakenOver"]
    cluster.take_over()
    assert cluster.reasons("Standby", "Reconciling", "LateCommits") == ["TakenOver", "Finished", "NoneSeen"]
    cluster.take_over(late="0-1-6")
    assert cluster.write_status() == ["Warning LateCommitsTrue"]


@pytest.mark.parametrize(("fields", "programs"), [({}, ["kingbus_node.cli.kubectl.in_pod"]), ({"copyFrom": DONOR}, [])])
def test_backup_compares_the_servers_only_with_a_source_that_has_tables(fields, programs):
    archive = ARCHIVE | {"backups": BACKUPS | {"verifyCandidates": True}}
    job = built(replace(inputs(source=standby(**fields), archive=archive), is_standby=True), "CronJob", "orders-backup")
    script = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]["command"][2]
    assert re.findall(r"(\S+)(?: --)? candidates verify", script) == programs
