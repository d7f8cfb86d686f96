"""A BinlogCluster that ``prepare`` did not write gives ``kubectl kingbus candidates`` the settings of its pods."""

import base64
import copy
import hashlib
import json
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest
import yaml
from support.commands import run

from kingbus_node.config.loader import ConfigError
from kingbus_node.dbserver.client.connection import read_user
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.cluster_files import kubernetes
from kingbus_node.jobs.cluster_files.files import ClusterFiles, write_private
from kingbus_node.jobs.cluster_files.spec_files import SpecFiles
from kingbus_node.jobs.cluster_files.spec_mounts import MountedFiles
from kingbus_node.jobs.cluster_files.spec_rollout import SpecRollout
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_operator.api.types import Failover

SECRETS = {
    "moco": {"REPL_PASSWORD": b"reading", "ADMIN": b"boss", "ADMIN_PASSWORD": b"managing", "ROOT": b"root's"},
    "tls": {"ca.pem": b"the CA", "tls.crt": b"the server's", "tls.key": b"the server's"},
}
SOURCE = {
    "endpoints": [{"host": "fd00::1", "port": 3307, "priority": -1}],
    "credentialsSecretRef": {"name": "moco", "username": "reader", "passwordKey": "REPL_PASSWORD"},
    "tls": {"mode": "VerifyIdentity", "secretRef": {"name": "tls", "caKey": "ca.pem"}},
    "failover": {
        "mode": "Automatic",
        "crashedAfter": "1s500ms",
        "hostDownAfter": "2.5s",
        "candidates": [{"host": "db2", "port": 3306, "manualOnly": True}],
        "adminSecretRef": {"name": "moco", "usernameKey": "ADMIN", "passwordKey": "ADMIN_PASSWORD"},
    },
}
CLUSTER = {"metadata": {"name": "orders"}, "spec": {"source": SOURCE}}


def read_secret(name: str) -> dict[str, bytes]:
    return SECRETS.get(name, {})


def test_files_have_only_the_named_keys_and_convert_back_unchanged(tmp_path):
    contents, _ = kubernetes.files_of(CLUSTER, read_secret, (10, 11))
    assert not {b"root's", b"the server's"} & {*contents.values()}
    for name, content in contents.items():
        write_private(tmp_path / name, content)
    files = ClusterFiles(tmp_path)
    settings = files.config.source
    assert [*map(str, settings.servers)] == ["[fd00::1]:3307", "db2:3306"]
    assert (read_user(settings), settings.tls.mode, settings.tls.cert) == ("reader", "verify-identity", None)
    named = settings.password_file, settings.failover.admin_user_file, settings.failover.admin_password_file
    assert [*map(files.read, (*named, settings.tls.ca))] == [b"reading", b"boss", b"managing", b"the CA"]
    assert (settings.failover.crashed_after, settings.failover.host_down_after) == (1.5, 2.5)
    first, second = settings.servers
    assert (settings.failover.priorities, settings.failover.manual_only) == ({first: -1}, (second,))
    assert kubernetes.changed_source(CLUSTER, files, read_secret) == SOURCE


def test_standby_section_survives_the_conversion_and_the_loss_of_its_secrets(tmp_path):
    account = {"name": "moco", "username": "mover", "passwordKey": "REPL_PASSWORD"}
    standby = {"endpoints": [{"host": "old", "port": 3307}], "credentialsSecretRef": account, "tls": SOURCE["tls"]}
    cluster = CLUSTER | {"spec": {"source": SOURCE | {"standby": standby | {"takeOver": True}}}}
    for name, content in kubernetes.files_of(cluster, read_secret, (10, 11))[0].items():
        write_private(tmp_path / name, content)
    files = ClusterFiles(tmp_path)
    assert kubernetes.changed_source(cluster, files, read_secret) == cluster["spec"]["source"]

    found = files.config.source.standby
    assert ([*map(str, found.endpoints)], found.tls.mode, found.take_over) == (["old:3307"], "verify-identity", True)
    assert [*map(files.read, (found.user_file, found.password_file, found.tls.ca))] == [b"mover", b"reading", b"the CA"]

    cluster["spec"]["source"]["standby"]["credentialsSecretRef"] = {"name": "deleted"}
    assert kubernetes.files_of(cluster, read_secret, (10, 11))[0]["standby.password"] == b""


def test_priorities_manual_only_and_the_host_down_wait_reach_the_spec(tmp_path):
    for name, content in kubernetes.files_of(CLUSTER, read_secret, (10, 11))[0].items():
        write_private(tmp_path / name, content)
    files = ClusterFiles(tmp_path)
    files.change_source(lambda source: source["failover"].update(priorities={"db2": 7}))
    account = SimpleNamespace(user="kingbus", password=b"secret")

    changed = kubernetes.changed_source(CLUSTER, files, read_secret)
    kubernetes.add_manifests(files, "orders", account, account)

    new = yaml.safe_load(files.changes[files.directory / "kubernetes/binlogcluster.yaml"])["spec"]["source"]
    for source in (changed, new):
        assert source["endpoints"] == [{"host": "fd00::1", "port": 3307}]
        assert source["failover"]["candidates"] == [{"host": "db2", "port": 3306, "priority": 7, "manualOnly": True}]
    assert (changed["failover"]["revision"], new["failover"]["hostDownAfter"]) == (1, "2.5s")


@pytest.mark.parametrize(("configured", "field"), [(None, None), (1, "1s"), ("0.25s", "250ms"), ("2min", "120s")])
def test_new_manifest_gets_crashed_after_but_a_running_cluster_does_not(tmp_path, configured, field):
    cluster = copy.deepcopy(CLUSTER)
    del cluster["spec"]["source"]["failover"]["crashedAfter"]
    contents, _ = kubernetes.files_of(cluster, read_secret, (10, 11))
    for name, content in contents.items():
        write_private(tmp_path / name, content)
    files = ClusterFiles(tmp_path)
    if configured is not None:
        files.change_source(lambda source: source["failover"].update(crashed_after=configured))
    account = SimpleNamespace(user="kingbus", password=b"secret")

    kubernetes.add_manifests(files, "orders", account, account)

    manifest = yaml.safe_load(files.changes[files.directory / "kubernetes/binlogcluster.yaml"])
    assert Failover.model_validate(manifest["spec"]["source"]["failover"]).crashed_after == field
    # Its pods may be of a release that rejects the key.
    assert kubernetes.changed_source(cluster, files, read_secret) == cluster["spec"]["source"]


def test_error_names_the_secret_in_place_of_a_temporary_file():
    def get(kind, name, *_):
        values = {key: base64.b64encode(value) for key, value in read_secret(name).items()}
        return CLUSTER if kind == "binlogcluster" else {"data": values}

    def fail():
        with SpecRollout(SimpleNamespace(get=get), "orders", lambda: None).read() as files:
            cause = OperationError(f"{files.config.source.password_file} is wrong", Reason.FILE)
            advice = Message(f"Correct {files.directory}/kingbus.yaml, and run ", suggest("status"))
            raise OperationError("cannot log in", Reason.ACCOUNT, cause=cause, advice=advice)

    with pytest.raises(OperationError) as caught:
        fail()

    expected = (
        "cannot log in: the key REPL_PASSWORD of Secret moco is wrong. "
        "Correct the BinlogCluster orders, and run `kingbus status`"
    )
    assert str(caught.value) == str(caught.value.problem) == expected
    assert caught.value.problem.code == Reason.ACCOUNT
    assert caught.value.problem.message.commands == [suggest("status")]


def test_missing_key_is_named():
    with pytest.raises(ConfigError, match=r"(?s)Secret moco.*expected the key REPL_PASSWORD"):
        kubernetes.files_of(CLUSTER, lambda _: {}, (10, 11))


@pytest.mark.parametrize("is_kept", [False, True])
def test_pods_have_the_admin_password_without_failover_only_with_a_kept_service(tmp_path, is_kept):
    failover = SOURCE["failover"] | {"mode": "Off"} | ({"keepService": True} if is_kept else {})
    cluster = CLUSTER | {"spec": {"source": SOURCE | {"failover": failover}}}
    mounted = {"source/password": b"reading"} | ({"source-admin/password": b"managing"} if is_kept else {})
    report = json.dumps([{name: hashlib.sha256(value).hexdigest() for name, value in mounted.items()}, ""])
    secrets = SimpleNamespace(values=read_secret)
    with closing(SpecFiles(tmp_path, cluster, secrets, (10, 11))) as files:
        pods = MountedFiles(SimpleNamespace(run=lambda *_: report), secrets, files, Observer())
        assert pods.are_current({"orders-0": True})
        files.set(files.config.source.password_file, b"new")
        pods = MountedFiles(SimpleNamespace(run=lambda *_: report), secrets, files, Observer())
        assert not pods.are_current({"orders-0": True})


def test_rotation_waits_until_pods_have_exactly_the_files_of_the_read_token(tmp_path):
    pod = tmp_path / "pod"
    mounted = {"source/password": "reading", "source-admin/password": "managing", "admin/token": "admin"}
    for name, value in (mounted | {"admin/read-token": "old"}).items():
        (pod / name).parent.mkdir(parents=True, exist_ok=True)
        (pod / name).write_text(value)

    def run_kubectl(verb, *words):
        if verb != "exec":
            return ""
        arguments = words[words.index("python") + 1 :]
        return run(sys.executable, *(word.replace("/etc/kingbus", str(pod)) for word in arguments)).stdout

    kubectl = SimpleNamespace(run=run_kubectl, get=lambda *_: {"data": {"read-token": base64.b64encode(b"new")}})
    secrets = SimpleNamespace(
        values=lambda name: {"read-token": b"new"} if name == "orders-admin" else read_secret(name),
        belongs_to=lambda *_: False,
    )
    with closing(SpecFiles(tmp_path, CLUSTER, secrets, (10, 11))) as files:
        files.find_read_token()
        pods = MountedFiles(kubectl, secrets, files, Observer())
        assert not pods.are_current({"orders-0": True})
        (pod / "admin/read-token").write_text("new")
        assert pods.are_current({"orders-0": True})
        (pod / "admin/.read-token.rotating-old").write_text("old")
        assert not pods.are_current({"orders-0": True})
