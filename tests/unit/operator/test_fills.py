"""When the operator starts the Job that fills an empty server, and what it reports."""

from datetime import UTC, datetime, timedelta

import pytest
from unit.operator.builders import built, inputs

from kingbus_node.cli.auto_fill import main
from kingbus_operator.kube.node_status import node_view
from kingbus_operator.planning.fills import plan_fill
from kingbus_operator.planning.observed import JobView

FAILOVER = {"mode": "Automatic", "candidates": [{"host": "db2"}, {"host": "db3"}]}
FILL = {"credentialsSecretRef": {"name": "mysql", "username": "root", "passwordKey": "root"}, "toolImage": "mysql"}
LOG = "Prepare db2:3306.\nError: db2:3306 has data. Run `kingbus candidates add db2:3306 --replace`\n"


def cluster(fill=FILL):
    failover = FAILOVER | ({"autoFill": fill} if fill else {})
    return inputs(source__failover=failover, source__getPublicKey=True, access__usersSecretRef={"name": "users"})


class Operator:
    """Successive reconciliations, which share nothing but the Job."""

    def __init__(self):
        self.job, self.now, self.inputs = None, datetime(2027, 1, 1, tzinfo=UTC), cluster()

    def plan(
        self, *empty, unfinished=(), after=0, source="connected", reported=("db", "db2", "db3", "retired"), **fields
    ):
        self.now += timedelta(seconds=after)
        servers = [
            {"server": f"{at}:3306", "state": "up", "may_be_empty": at in empty, "unfinished": at in unfinished}
            | fields
            for at in reported
        ]
        leader = node_view({"servers": servers, "source": {"state": source}}, {})
        planned = plan_fill(self.inputs, self.inputs.cluster.spec.source.auto_fill, self.job, leader, self.now)
        if planned.start:
            self.job = JobView(planned.start.manifest, [{"status": {"phase": "Running"}}])
        return planned

    def end(self, code=0):
        ended = {"type": "Failed" if code else "Complete", "status": "True", "lastTransitionTime": self.now.isoformat()}
        self.job.body["status"] = {"conditions": [ended]}
        state = {"terminated": {"exitCode": code, "message": LOG, "reason": "OOMKilled" if code == 137 else "Error"}}
        self.job.pods[0]["status"] = {"containerStatuses": [{"state": state}]}


@pytest.fixture
def operator():
    return Operator()


def test_servers_are_filled_one_at_a_time(operator):
    assert operator.plan("db2", "db3").start.server == "db2:3306"
    running = operator.plan("db2", "db3", after=9000)
    assert (running.start, running.message) == (None, "filling db2:3306: see `kubectl logs job/orders-fill`")
    operator.end()
    assert operator.plan("db2", "db3").start.server == "db3:3306"  # the leader has not noticed the first fill yet
    operator.end()
    assert operator.plan("db3").start is None
    assert operator.plan().is_filled


def test_delay_doubles_with_each_failure_up_to_an_hour(operator):
    operator.plan("db2")
    for delay in (30, 60, 120, 240, 480, 960, 1920, 3600, 3600):
        operator.end(1)
        assert operator.plan("db2", after=delay - 1).reason == "Failed"
        assert operator.plan("db2", after=1).start


def test_failing_server_delays_no_other_and_keeps_its_error(operator):
    operator.plan("db2")
    operator.end(1)
    assert operator.plan("db2", "db3").start.server == "db3:3306"
    operator.end()
    assert operator.plan("db2").message == (
        "could not fill db2:3306: db2:3306 has data. Run `kubectl kingbus candidates add db2:3306 --replace`. "
        "Attempt 2 starts at 00:00:30 UTC"
    )


def test_only_the_operators_own_unfinished_work_is_continued(operator):
    assert operator.plan(unfinished=["db2"]).start is None
    operator.plan("db2")
    operator.end(137)
    assert "code 137 (OOMKilled)" in operator.plan(unfinished=["db2"]).message
    assert operator.plan(unfinished=["db2"], after=30).start.server == "db2:3306"


def test_changed_settings_replace_a_pending_job_but_not_a_running_one(operator):
    operator.plan("db2")
    operator.inputs = cluster(FILL | {"toolImage": "corrected"})
    assert operator.plan("db2").start is None
    waiting = [{"state": {"waiting": {"reason": "ImagePullBackOff"}}}]
    operator.job.pods[0]["status"] = pending = {"phase": "Pending", "initContainerStatuses": waiting}
    assert operator.plan("db2").start
    operator.job.pods[0]["status"] = pending
    assert "waiting for the pod that fills db2:3306 (ImagePullBackOff)" in operator.plan("db2").message


@pytest.mark.parametrize(
    ("empty", "changes", "reason"),
    [
        (["db2"], {"source": "stopped"}, "Waiting"),
        ([], {"state": "down"}, "ServerUnreachable"),
        ([], {"reported": ("db", "db2")}, "ServerUnreachable"),  # the leader does not know of db3 yet
        ([], {"source": "stopped"}, "NoSource"),  # as while the cluster waits for a restore
        ([], {"unfinished": ["db2"]}, "Unfinished"),
        (["retired"], {}, "NoEmptyServer"),
    ],
)
def test_reason_says_why_no_job_starts(operator, empty, changes, reason):
    planned = operator.plan(*empty, **changes)
    assert (planned.start, planned.reason) == (None, reason)


def test_job_of_another_owner_is_left_alone(operator):
    operator.plan("db2")
    operator.end()
    del operator.job.body["metadata"]["ownerReferences"]
    planned = operator.plan("db3")
    assert (planned.start, planned.reason) == (None, "NameConflict")


def test_nodes_neither_restart_nor_get_the_login():
    assert built(cluster(), "StatefulSet") == built(cluster(None), "StatefulSet")


def test_job_has_the_programs_options_and_mounts_their_files(operator):
    (container,) = operator.plan("db2").start.manifest["spec"]["template"]["spec"]["containers"]
    options = dict(word.split("=") for word in container["args"][:-2])
    others = {"server", "--node", "--from", "--from-login"}  # only a standby has the last two
    assert set(options) == {name for one in main.params for name in one.opts} - others
    variable = next(one.envvar for one in main.params if one.name == "node")
    assert container["env"] == [{"name": variable, "value": "orders-replicas.default.svc:3306"}]
    mounts = tuple(f"{one['mountPath']}/" for one in container["volumeMounts"])
    assert [path for path in options.values() if path.startswith("/") and not f"{path}/".startswith(mounts)] == []
