"""The API server accepts what ``source prepare`` writes, and the operator gives the nodes the same settings."""

from pathlib import Path
from types import SimpleNamespace

import yaml
from click.testing import CliRunner
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from support.errors import refused
from support.kube.api import Namespace
from support.kube.shell import KubeShell
from support.manual.documents import blocks
from support.servers.stock import StockServer

from kingbus_node.cli import main
from kingbus_node.config.loader import load, parse
from kingbus_node.dbserver.client.auth_plugins import parse_keys
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.jobs.changes.users.entries import ClusterUsers, UserOptions
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_node.jobs.cluster_files.spec_rollout import SpecRollout
from kingbus_node.serve.users import plaintext_password
from kingbus_operator.api.types import Cluster
from kingbus_operator.build.common import Certificates, Inputs
from kingbus_operator.build.configmap import node_config

TUTORIAL = "docs/tasks/kubernetes-set-up-a-cluster.md", "## 1. Create a cluster"
FAILOVER = "docs/tasks/kubernetes-protect-a-statefulset.md", "## Run it"
MANIFEST = "cluster/kubernetes/binlogcluster.yaml"


def test_prepared_secrets_and_binlogcluster_are_valid(namespace: Namespace, pool, tmp_path, monkeypatch):
    source, candidate = (pool.add(StockServer(ensure("mysql-8.4"), tmp_path / name)) for name in ("db1", "db2"))
    (tmp_path / "my.cnf").write_text("[client]\nuser = root\n")
    command = ["source", "prepare", f"127.0.0.1:{source.port}", f"--defaults-file={tmp_path}/my.cnf"]
    failover = [f"--candidate=127.0.0.1:{candidate.port}", "--failover=automatic", "--rejoin=rewind"]
    shell = KubeShell(namespace.plane, tmp_path, namespace.name)
    for options in (["--kubernetes=orders"], failover):  # the second run updates the objects
        result = CliRunner().invoke(main, [*command, *options, f"--to={tmp_path}/cluster"])
        assert result.exit_code == 0, result.output
        if options is not failover:
            shell.follow(*TUTORIAL, 1)
            shell.follow("docs/tasks/kubernetes-scale-a-cluster.md", "## Run it")
            shell.run("kubectl delete -f cluster/kubernetes")
        files = sorted((tmp_path / "cluster/kubernetes").iterdir())
        # This also rejects unknown fields.
        body, *secrets = (namespace.update(one) for file in files for one in yaml.safe_load_all(file.read_text()))

    assert {secret["metadata"]["name"]: sorted(secret["data"]) for secret in secrets} == {
        body["spec"]["source"]["credentialsSecretRef"]["name"]: ["password", "publicKey", "username"],
        body["spec"]["source"]["failover"]["adminSecretRef"]["name"]: ["password", "username"],
        body["spec"]["access"]["usersSecretRef"]["name"]: ["repl"],
    }
    document = node_config(Inputs(Cluster.parse(body), "kingbus", 3, Certificates({}, {}), "token"))
    in_pods = parse({"source": document["source"]}, tmp_path, {}).source
    on_hosts = load(tmp_path / "cluster/kingbus.yaml", {}).source
    assert (in_pods.servers, in_pods.start, in_pods.failover.mode) == (on_hosts.servers, "current", "automatic")
    written = (tmp_path / MANIFEST).read_text()
    for name, server in (("mysql-0", source), ("mysql-1", candidate)):
        written = written.replace(f"127.0.0.1, port: {server.port}}}", f"{name}.mysql, port: 3306}}")
    assert [yaml.safe_load(written)] == [*map(yaml.safe_load, blocks(*FAILOVER, "yaml"))]

    monkeypatch.setattr(SpecRollout, "_is_in_effect", lambda *_: True)  # there are no pods; tests/e2e has them
    add_user_and_change_password(shell, tmp_path)
    written = (tmp_path / "cluster/kubernetes/secrets.yaml").read_text()
    assert CliRunner().invoke(main, [*command, *failover, f"--to={tmp_path}/cluster"]).exit_code == 0
    assert (tmp_path / "cluster/kubernetes/secrets.yaml").read_text() == written, "or it would take the changes back"
    replace_first_source(shell, tmp_path, on_hosts.servers)


def open_cluster(directory: Path, *, dry_run: bool = False):
    kubectl = [str(directory / "bin/kubectl"), f"--kubeconfig={directory}/kubeconfig"]
    serving, status = SimpleNamespace(source_server_id=10, server_id=11), SimpleNamespace(config=True)
    client = SimpleNamespace(serving=lambda: serving, status=lambda **_: status)
    return SpecRollout(Kubectl(kubectl), "orders", lambda: None).open(
        directory / "cluster", client, Observer(dry_run=dry_run)
    )


def add_user_and_change_password(shell: KubeShell, directory: Path) -> None:
    with open_cluster(directory) as rollout:
        users = ClusterUsers(rollout.files)
        users.put(users.credentials("cdc", users.store_password("cdc", b"own")), UserOptions(), None)
        rollout.files.set(users.password_file("repl"), b"second")
        rollout.apply()
    assert (directory / "cluster/repl.password").read_text() == "second"
    state = "kubectl get blc,secret -o jsonpath='{.items[*].spec.access} {.items[*].data}'"
    before = shell.run(state)
    assert shell.run(f"kubectl replace -f cluster/kubernetes >&2; {state}") == before


def replace_first_source(shell: KubeShell, directory: Path, servers) -> None:
    """Change the files as ``candidates add`` and ``retire`` do after a switchover, and check where that ends up."""
    first, second = servers
    key = rsa.generate_private_key(65537, 1024).public_key()
    pem = key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode().strip()

    def spec():
        return yaml.safe_load(shell.run("kubectl get blc orders -o yaml"))["spec"]["source"]

    def replace(*, dry_run: bool = False, meanwhile: str = "") -> None:
        with open_cluster(directory, dry_run=dry_run) as rollout:
            files = rollout.files
            assert (
                plaintext_password(files.config.serve.users_file, "repl")
                == (directory / "cluster/repl.password").read_text()
            )
            files.change_source(lambda section: section.update(endpoints=[str(second)]))
            files.change_source(lambda section: section["failover"].update(candidates=["db3:3306"]))
            files.add_keys(files.config.source.public_key_file, [pem])
            shell.run(meanwhile)
            rollout.apply()

    shell.run("kubectl apply -f cluster/kubernetes; cp -r cluster/kubernetes outdated")
    with refused(Reason.BUSY, naming="orders"):
        replace(meanwhile="kubectl scale blc orders --replicas=5")
    before = spec()
    replace(dry_run=True)
    assert spec() == before
    shell.run("diff -r cluster/kubernetes outdated")

    replace()
    after = spec()
    assert after["endpoints"] == [{"host": second.host, "port": second.port}]
    assert (after["failover"]["candidates"], after["failover"]["revision"]) == ([{"host": "db3", "port": 3306}], 1)
    assert after["publicKeys"][-1] == pem
    local = load(directory / "cluster/kingbus.yaml", {}).source
    assert parse_keys("\n".join(after["publicKeys"]).encode()) == parse_keys(local.public_key_file.read_bytes())
    assert first not in local.servers, "or `prepare` would add it again"

    replace()
    shell.run("kubectl apply -f cluster/kubernetes")
    assert "would undo" in shell.run("! kubectl apply -f outdated 2>&1")
    assert spec() == after

    shell.run("cp -r cluster/kubernetes with-failover")
    with open_cluster(directory) as rollout:
        rollout.files.change_source(lambda section: section.update(failover={"mode": "off"}, semi_sync=False))
        rollout.apply()
    off = spec()
    assert (off["failover"]["mode"], off["failover"]["keepService"], off["semiSync"]) == ("Off", True, False)
    shell.run("kubectl apply -f cluster/kubernetes")
    assert "would undo `kubectl kingbus failover off`" in shell.run("! kubectl apply -f with-failover 2>&1")
    assert spec() == off
