"""The order in which the operator restarts the database servers, and what makes it wait."""

import asyncio
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import yaml
from unit.operator.failover_model import FailoverCluster, server
from unit.operator.model import disruptive, spec
from unit.operator.statuses import condition

from kingbus_operator.planning.actions import Apply, RestartPod
from kingbus_operator.planning.changed_options import variables_to_accept
from kingbus_operator.planning.observed import SourceServiceView
from kingbus_operator.shell.server_set import read_server_set, server_set_view
from kingbus_operator.shell.source_services import list_selected_pods

NOW = datetime(2026, 1, 1, tzinfo=UTC)
RUNNING = {"state": {"running": {}}, "started": True}
STARTING = {"state": {"running": {}}, "started": False}
CRASHING = {"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "restartCount": 3}
CRASHED_AGAIN = {"state": {"terminated": {"exitCode": 1}}, "restartCount": 1}
CRASHED_ONCE = {"state": {"terminated": {"exitCode": 137}}, "restartCount": 0}
NO_IMAGE = {"state": {"waiting": {"reason": "ImagePullBackOff"}}}


def address(number):
    return f"db-{number}.db:3306"


class Database(FailoverCluster):
    """A cluster with three servers in the StatefulSet `db`, whose template has just changed."""

    def __init__(self, source):
        super().__init__()
        self.world.endpoints = (address(source),)
        self.name_statefulset(digest=None)
        self.world.settle()
        self.statefulset = {
            "metadata": {"name": "db", "uid": "set", "generation": 2},
            "spec": {"replicas": 3, "updateStrategy": {"type": "OnDelete"}},
            "status": {"observedGeneration": 2, "updateRevision": "new"},
        }
        self.pods = {}
        for number in range(3):
            self.set_pod(number, "old")
        self.report["servers"] = [server(address(n), "source" if n == source else "candidate") for n in range(3)]

    def name_statefulset(self, digest, **settings):
        failover = {
            "mode": "Automatic",
            "candidates": [{"host": "db-1.db"}, {"host": "db-2.db"}],
            "rollingUpdate": {"statefulSet": "db", "templateDigest": digest},
            **settings,
        }
        source = {"endpoints": [{"host": "db-0.db"}], "credentialsSecretRef": {"name": "s"}, "failover": failover}
        self.world.change(source=spec(source=source).source)

    def set_pod(self, number, revision, container=RUNNING, *, ready=None, seconds=30):
        is_ready = container is RUNNING if ready is None else ready
        since = (NOW - timedelta(seconds=seconds)).isoformat()
        self.pods[number] = {
            "metadata": {
                "name": f"db-{number}",
                "uid": f"{revision}-{number}",
                "labels": {"controller-revision-hash": revision},
                "ownerReferences": [{"uid": "set"}],
            },
            "spec": {"containers": [{"name": "mysql"}, {"name": "metrics"}]},
            "status": {
                "conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": since}],
                "containerStatuses": [{"name": "metrics", **RUNNING}, {"name": "mysql", **container}],
            },
        }

    def reported(self, number, **fields):
        self.report["servers"][number] |= fields

    def change_options(self, old, new):
        """Give the template the options `new`, and each pod those of its revision."""

        def annotations(text):
            return {"kingbus.io/my.cnf": f"[mysqld]\n{text}"}

        self.statefulset["spec"]["template"] = {"metadata": {"annotations": annotations(new)}}
        for pod in self.pods.values():
            is_updated = pod["metadata"]["labels"]["controller-revision-hash"] == "new"
            pod["metadata"]["annotations"] = annotations(new if is_updated else old)

    def next_failover_settings(self):
        """Return source.failover of the nodes' file that the operator writes next, or None if it writes none."""
        written = [one.manifest for one in self.plan().actions if isinstance(one, Apply) and one.kind == "ConfigMap"]
        return yaml.safe_load(written[0]["data"]["kingbus.yaml"])["source"]["failover"] if written else None

    def observed(self):
        if hasattr(self, "pods"):
            self.server_set = server_set_view(self.statefulset, list(self.pods.values()), NOW)
        return super().observed()

    def restarted(self):
        """Return the number of the pod that the operator restarts next, or None."""
        action = disruptive(self.plan())
        return int(action.pod[-1]) if isinstance(action, RestartPod) and action.pod.startswith("db-") else None

    def rollout(self):
        self.write_status()
        found = (condition(self.stored, kind) for kind in ("Reconciling", "Stalled"))
        return [(one["type"], one["reason"]) for one in found if one["status"] == "True"]


@pytest.fixture
def database():
    return Database(source=2)


@pytest.fixture
def before_source(database):
    """Both replicas are updated, so the source is next."""
    database.set_pod(0, "new")
    database.set_pod(1, "new")
    assert database.restarted() == 2
    return database


@pytest.mark.parametrize(("source", "expected"), [(0, [2, 1, 0]), (1, [2, 0, 1]), (2, [1, 0, 2])])
def test_replicas_are_restarted_one_at_a_time_and_the_source_last(source, expected):
    database = Database(source)
    order = []
    while (number := database.restarted()) is not None:
        order.append(number)
        assert not disruptive(database.plan()).bypass_budget
        database.pods[number]["metadata"]["deletionTimestamp"] = NOW.isoformat()
        assert database.restarted() is None
        del database.pods[number]
        assert database.restarted() is None
        database.set_pod(number, "new", STARTING)
        assert (database.restarted(), database.rollout()) == (None, [("Reconciling", "UpdatingServers")])
        database.set_pod(number, "new", seconds=9)
        assert database.restarted() is None, "the leader's report may still be about the former pod"
        database.set_pod(number, "new")
    assert (order, database.rollout()) == (expected, [])


def test_spec_that_arrives_before_its_template_waits_for_it_and_changes_nothing_for_the_nodes(database):
    database.set_pod(1, "new", CRASHING)
    database.name_statefulset(digest="corrected")
    assert (database.plan().actions, database.rollout()) == ((), [("Reconciling", "UpdatingServers")])

    database.statefulset["spec"]["template"] = {"metadata": {"labels": {"kingbus.io/template": "corrected"}}}
    database.statefulset["status"]["updateRevision"] = "corrected"
    assert [(type(action), action.pod) for action in database.plan().actions] == [(RestartPod, "db-1")]


@pytest.mark.parametrize(
    "report", [{"behind": True}, {"obstacle": "has no binlog"}, {"state": "down"}, {"state": "detached"}]
)
def test_update_waits_for_a_ready_server_that_cannot_be_promoted(database, report):
    database.set_pod(1, "new")
    assert database.restarted() == 0
    database.reported(1, **report)
    assert (database.restarted(), database.rollout()) == (None, [("Reconciling", "UpdatingServers")])


@pytest.mark.parametrize("report", [{"behind": True}, {"obstacle": "has stopped replicating"}])
def test_replica_that_cannot_replace_the_source_goes_before_one_that_can(database, report):
    database.reported(0, **report)
    assert database.restarted() == 0


def test_server_that_the_leader_refuses_stops_the_update_and_is_reported_with_the_cause(database):
    database.reported(1, obstacle="app@% cannot log in")
    for seconds, reason in (30, "UpdatingServers"), (60, "ServerNotPromotable"):
        database.set_pod(1, "new", seconds=seconds)
        assert (database.restarted(), database.rollout()) == (None, [("Reconciling", reason)])
        assert "app@%" in condition(database.stored, "Reconciling")["message"]
    assert condition(database.stored, "Degraded")["status"] == "True"


def test_first_comparison_is_progress_until_it_fails(database):
    def conditions():
        return database.rollout(), condition(database.stored, "Degraded")["status"]

    database.set_pod(1, "new", seconds=600)
    database.reported(1, obstacle="was never compared", comparing=True)
    assert (database.restarted(), *conditions()) == (None, [("Reconciling", "Comparing")], "False")
    database.reported(1, comparison_error="shop.orders is locked")
    assert conditions() == ([("Reconciling", "ComparisonFailed")], "True")
    assert "shop.orders is locked" in condition(database.stored, "Degraded")["message"]
    database.reported(1, obstacle="", comparison_error="")  # as after an upgrade of Kingbus
    assert (database.restarted(), *conditions()) == (0, [("Reconciling", "UpdatingServers")], "False")


def test_settings_of_the_comparison_reach_the_nodes_only_if_set_and_restart_none(database):
    database.name_statefulset(None, acceptDifferences=[])
    assert database.next_failover_settings() is None
    pods = [pod.uid for pod in database.world.observed().pods]
    database.name_statefulset(None, acceptDifferences=["sql_mode"], compareEvery="1d")
    assert (
        database.next_failover_settings().items() >= {"accept_differences": ["sql_mode"], "compare_every": "1d"}.items()
    )
    database.world.settle()
    assert [pod.uid for pod in database.world.observed().pods] == pods


def test_changed_options_are_accepted_until_all_servers_have_them(database):
    options = "sql_mode = ''\nmax_connections = 9", "default-time-zone = +02:00\nmax_connections=9"
    database.change_options(*options)
    assert database.next_failover_settings()["accept_differences"] == ["sql_mode", "time_zone"]
    for number in range(3):
        database.set_pod(number, "new")
    database.change_options(*options)
    assert database.next_failover_settings() is None


def test_not_even_a_broken_server_gets_a_new_option_before_the_leader_accepts_it(database):
    database.set_pod(1, "old", CRASHING)
    database.change_options("", "sql_mode = ANSI")
    assert database.restarted() is None
    database.report["accepted_differences"] = ["sql_mode"]
    assert database.restarted() == 1


def test_changed_option_does_not_accept_that_accounts_are_locked_out(database):
    database.change_options("mysql_native_password = ON", "sql_mode = ANSI")
    assert variables_to_accept(database.world.wanted.cluster, database.observed()) == ["sql_mode"]


def test_standby_accepts_no_changed_option(database):
    database.report["is_standby"] = True
    database.change_options("", "sql_mode = ANSI")
    assert variables_to_accept(database.world.wanted.cluster, database.observed()) == []


def test_read_replica_counts_once_it_takes_reads(database):
    database.set_pod(1, "new")
    database.reported(1, reads_only=True, obstacle="is listed for reads only")
    assert database.restarted() is None
    database.reported(1, takes_reads=True)
    assert database.restarted() == 0


def test_source_is_not_stopped_if_it_could_only_be_replaced_by_hand(before_source):
    before_source.reported(0, manual_only=True)
    assert before_source.restarted() == 2
    before_source.reported(1, reads_only=True, takes_reads=True)
    assert before_source.restarted() is None
    before_source.write_status()
    assert "`kubectl kingbus source promote db-0.db:3306`" in condition(before_source.stored, "Reconciling")["message"]


@pytest.mark.parametrize(
    "obstacle",
    [
        lambda database: database.route([]),
        lambda database: database.reported(2, state="down"),
        lambda database: database.reported(1, unfinished=True),
        lambda database: database.reported(2, server="192.0.2.1:3306"),
        lambda database: database.statefulset["status"].update(observedGeneration=1),
        lambda database: database.statefulset["spec"].update(replicas=2),
        lambda database: database.world.change(priority_class_name="high"),
        lambda database: database.world.change(paused=True),
    ],
    ids=["no route", "source down", "fill", "source unknown", "stale", "scale-in", "nodes restart", "paused"],
)
def test_no_working_server_is_stopped_while_something_else_is_going_on(database, obstacle):
    assert database.restarted() == 1
    obstacle(database)
    assert database.restarted() is None
    assert [kind for kind, _ in database.rollout()] == ["Reconciling"]


@pytest.mark.parametrize("container", [CRASHING, CRASHED_AGAIN])
def test_wrong_template_stops_the_update_until_it_is_corrected(database, container):
    database.set_pod(1, "new", container)
    assert (database.restarted(), database.rollout()) == (None, [("Stalled", "ServerUpdateFailed")])

    database.statefulset["status"]["updateRevision"] = "corrected"
    assert (database.restarted(), database.rollout()) == (1, [("Reconciling", "UpdatingServers")])
    assert disruptive(database.plan()).bypass_budget


def test_image_that_cannot_be_pulled_yet_does_not_stall_the_update(database):
    database.set_pod(1, "new", NO_IMAGE)
    assert (database.restarted(), database.rollout()) == (None, [("Reconciling", "ServerPodStuck")])


@pytest.mark.parametrize("container", [CRASHED_ONCE, CRASHING])
def test_crashed_source_keeps_its_template_while_the_new_one_does_not_start(database, container):
    database.set_pod(1, "new", CRASHING)
    database.set_pod(2, "old", container, seconds=600)
    database.route([])
    assert database.restarted() is None


def test_servers_that_never_started_get_the_corrected_template_without_a_source(database):
    database.route([])
    database.world.change(priority_class_name="high")
    for number in range(3):
        database.set_pod(number, "old", CRASHING)
    order = []
    while (number := database.restarted()) is not None:
        order.append(number)
        database.set_pod(number, "new", STARTING)
        assert database.restarted() is None
        database.set_pod(number, "new", ready=False)
    assert order == [1, 0, 2]


def test_lasting_outage_restarts_the_source_but_no_candidate_that_is_catching_up(database):
    database.route([])
    for seconds, expected in (59, None), (60, 2):
        for number in range(3):
            database.set_pod(number, "old", ready=False, seconds=seconds)
        assert database.restarted() == expected
    database.set_pod(2, "old", STARTING, seconds=600)
    assert database.restarted() is None, "a crash recovery would begin again"


def test_source_whose_probe_or_sidecar_fails_keeps_running_while_it_takes_writes(database):
    database.set_pod(0, "new", ready=False)
    database.set_pod(1, "new", ready=False)
    database.set_pod(2, "old", ready=False, seconds=600)
    database.pods[2]["status"]["containerStatuses"][0] = {"name": "metrics", **CRASHING}
    assert database.restarted() is None


def test_statefulset_that_kubernetes_updates_is_left_alone(database):
    database.statefulset["spec"]["updateStrategy"]["type"] = "RollingUpdate"
    assert (database.restarted(), database.rollout()) == (None, [("Reconciling", "UpdateStrategyNotOnDelete")])


def test_pod_of_another_owner_is_left_alone(database):
    database.pods[3] = {
        "metadata": {"name": "db-3", "ownerReferences": [{"uid": "other"}]},
        "status": {"phase": "Failed"},
    }
    assert database.restarted() == 1


@pytest.mark.parametrize(("service_selector", "lists"), [((("app", "db"),), 1), ((("role", "db"),), 2), ((), 1)])
def test_pods_are_listed_once_if_the_service_and_the_statefulset_select_alike(database, service_selector, lists):
    database.statefulset["spec"]["selector"] = {"matchLabels": {"app": "db"}}
    api = SimpleNamespace(
        get=AsyncMock(return_value=database.statefulset), list=AsyncMock(return_value=list(database.pods.values()))
    )
    cluster = database.world.wanted.cluster
    service = SourceServiceView("db-0.db", cluster.namespace, "db", False, False, service_selector)
    listed = asyncio.run(list_selected_pods(api, cluster.namespace, [service]))
    found = asyncio.run(read_server_set(api, cluster, listed, NOW))
    assert [pod.name for pod in found.pods] == ["db-0", "db-1", "db-2"]
    assert api.list.await_count == lists
