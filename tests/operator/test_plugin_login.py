"""``kubectl kingbus`` takes its login from the Secret that the BinlogCluster names."""

from pathlib import Path

import pytest
from support.kube.api import Namespace
from support.kube.binaries import kubernetes
from support.kube.control_plane import kubeconfig

from kingbus_node.cli.kubectl.cluster import Cluster
from kingbus_node.cli.kubectl.secret_login import login_from_secret
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_node.util.addresses import Address

CHART = {"app.kubernetes.io/name": "kingbus-mysql"}
SOURCE = {
    "tls": {"mode": "VerifyIdentity", "secretRef": {"name": "tls", "caKey": "ca"}},
    "standby": {"endpoints": [{"host": "127.0.0.1", "port": 1}]},
    "failover": {"autoFill": {"credentialsSecretRef": {"name": "root", "username": "root", "passwordKey": "word"}}},
}


def cluster(labels: dict[str, str]) -> Cluster:
    resource = {"metadata": {"labels": labels}, "spec": {"source": SOURCE}}
    return Cluster(**dict.fromkeys(Cluster._fields) | {"resource": resource})


def test_only_the_servers_of_the_spec_are_compared_with_that_login() -> None:
    failover = {"candidates": [{"host": "db2", "port": 3307}], "readReplicas": [{"host": "db3"}]}
    resource = {"spec": {"source": {"endpoints": [{"host": "db1"}], "failover": failover}}}
    named = "db1", "db1:3306", "db2:3307", "db3", "db2", "db1:3307", "other:3306"
    assert [*filter(cluster({})._replace(resource=resource).lists, named)] == [*named[:4]]


def test_plugin_logs_in_as_the_administrator_of_the_resource(namespace: Namespace, tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "kubeconfig").write_text(kubeconfig(namespace.plane.admin))
    program = [str(kubernetes() / "kubectl"), f"--kubeconfig={tmp_path}/kubeconfig", f"--namespace={namespace.name}"]
    kubectl = Kubectl([*program, f"--cache-dir={tmp_path}/cache"])
    monkeypatch.setenv("HOME", str(tmp_path))
    with (
        login_from_secret(kubectl, cluster(CHART)),
        pytest.raises(OperationError, match=r"Secret root.*--defaults-file"),
    ):
        Login.read(None)

    kubectl.run("create", "secret", "generic", "root", "--from-literal=word=s3 cret\n")
    kubectl.run("create", "secret", "generic", "tls", "--from-literal=ca=authority")
    with login_from_secret(kubectl, cluster({})):
        login = Login.read(None)
        assert (login.user, login.password, login.tls.mode) == ("root", b"s3 cret", "verify-ca")
        assert login.tls.ca.read_text() == "authority"
        with pytest.raises(OperationError) as refused:
            login.connect(Address("127.0.0.1", 1))
        assert refused.value.reason is Reason.SETTINGS

    own = tmp_path / ".my.cnf"
    own.write_text("[client]\nuser=dba\npassword=own")
    with login_from_secret(kubectl, cluster({})):
        assert Login.read(None).user == "dba"
    with login_from_secret(kubectl, cluster(CHART)):
        assert (Login.read(None).user, Login.read(own).user) == ("root", "dba")
