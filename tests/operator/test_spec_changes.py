"""A job's changes of files reach the BinlogCluster and its Secrets, and no outdated manifest takes them back."""

import asyncio
import base64
import json
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from support.errors import refused
from support.kube.api import minimal_cluster
from support.kube.operator_account import operator_account
from support.kube.shell import KubeShell

from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.changes.passwords.inventory import find_secrets, select_secrets
from kingbus_node.jobs.changes.passwords.progress import ChangePhase, RotationProgress, SecretChange
from kingbus_node.jobs.changes.users.entries import ClusterUsers, UserOptions
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_node.jobs.cluster_files.spec_rollout import SpecRollout

CLIENT = SimpleNamespace(
    serving=lambda: SimpleNamespace(source_server_id=10, server_id=11), status=lambda **_: SimpleNamespace(config=True)
)


def public_key() -> str:
    key = rsa.generate_private_key(65537, 1024).public_key()
    return key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()


class Orders:
    """A cluster without pods, made from the manifests in `first.yaml`."""

    def __init__(self, namespace, directory: Path) -> None:
        self.shell, self._directory = KubeShell(namespace.plane, directory, namespace.name), directory
        cluster = minimal_cluster()
        cluster["spec"]["source"] |= {"credentialsSecretRef": {"name": "source"}, "publicKeys": [public_key()]}
        cluster["spec"]["access"] = {"usersSecretRef": {"name": "users"}, "users": [{"name": "repl"}]}
        values = {"source": {"username": "kingbus", "password": "first"}, "users": {"repl": "first"}}
        secrets = [
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": one}
            for name, one in values.items()
        ]
        (directory / "first.yaml").write_text(yaml.safe_dump_all([*secrets, cluster]))
        self.shell.run("kubectl apply -f first.yaml")

    def open(self):
        kubectl = [str(self._directory / "bin/kubectl"), f"--kubeconfig={self._directory}/kubeconfig"]
        return SpecRollout(Kubectl(kubectl), "orders", lambda: None).open(
            self._directory / "cluster", CLIENT, Observer()
        )

    def state(self) -> dict:
        """Return the spec under `orders`, and the values of each Secret."""
        return {
            one["metadata"]["name"]: one.get("spec") or {k: base64.b64decode(v) for k, v in one["data"].items()}
            for one in json.loads(self.shell.run("kubectl get blc,secret -o json"))["items"]
        }


@pytest.fixture
def orders(namespace, tmp_path, monkeypatch) -> Orders:
    monkeypatch.setattr(SpecRollout, "_await_pods", lambda _: None)  # tests/e2e has pods
    return Orders(namespace, tmp_path)


def add_user(files, name: str, options: UserOptions) -> Path:
    users = ClusterUsers(files)
    file = users.password_file(name) if name in users.users else users.store_password(name, b"own")
    account = options.query_as and users.credentials("reader", users.store_password("reader", b"at source"))
    users.put(users.credentials(name, file), options, account)
    return file


def test_outdated_manifest_undoes_no_user_password_or_key(orders: Orders, namespace):
    asyncio.run(operator_account(namespace.plane))  # installs the admission policies
    with orders.open() as rollout:
        files = rollout.files
        file = add_user(files, "cdc", UserOptions(tables=TableFilter(("shop.*",), ()), query_as="reader"))
        files.set(files.config.source.password_file, b"second")
        files.add_keys(files.config.source.public_key_file, [public_key()])
        rollout.apply()
        assert orders.shell.run(files.place(file).command) == "own"
        on_disk = [path for path in files.directory.rglob("*") if not path.is_dir() and not path.is_symlink()]
        assert on_disk == [], "a kill would leave them"
    state = orders.state()
    assert state["users"] == {"repl": b"first", ".cdc": b"own", ".reader.password": b"at source"}
    assert state["source"]["password"] == b"second"
    _, cdc = state["orders"]["access"]["users"]
    assert cdc["tables"] == {"include": ["shop.*"]}
    assert cdc["queryAs"] == {"user": "reader", "passwordSecretRef": {"name": "users", "key": ".reader.password"}}

    def refusals(command: str) -> str:
        return orders.shell.run(f"kubectl {command} -f first.yaml 2>&1 || true")

    wait_until(lambda: "revision-" in refusals("apply --dry-run=server"), 120, "the admission policy")
    for command in ("apply", "apply --server-side --force-conflicts", "replace"):
        output = refusals(command)
        assert "kubectl label secret source kingbus.io/revision-" in output
        assert "failover.revision" in output
        assert "access.revision" in output or "server-side" in command  # which leaves others' users alone
        assert orders.state() == state, command
    edit = """kubectl patch secret source -p '{"stringData": {"password": "third"}}'"""
    orders.shell.run(f"! {edit}; kubectl label secret source kingbus.io/revision-; {edit}")


def test_password_is_no_user_before_the_spec_has_its_options(orders: Orders, monkeypatch):
    patch = SpecRollout._patch

    def killed(self, parts, *options):
        if options:  # a dry run
            return patch(self, parts, *options)
        assert orders.state()["users"].keys() == {"repl", ".reader2.password"}
        patch(self, parts)
        raise KeyboardInterrupt

    with orders.open() as rollout, monkeypatch.context() as patched:
        patched.setattr(SpecRollout, "_patch", killed)
        add_user(rollout.files, "reader2", UserOptions(require_tls=True))
        with pytest.raises(KeyboardInterrupt):
            rollout.apply()
    with orders.open() as rollout:
        add_user(rollout.files, "reader2", UserOptions(require_tls=True))
        rollout.apply()
    assert orders.state()["users"] == {"repl": b"first", "reader2": b"own"}

    with orders.open() as rollout:
        add_user(rollout.files, "reader2", UserOptions(tables=TableFilter(("shop.*",), ())))
        rollout.apply()
    lose_filter = [{"op": "remove", "path": "/spec/access/users/1/tables"}]
    lose_filter += [{"op": "replace", "path": "/spec/access/revision", "value": 9}]
    orders.shell.run(f"kubectl patch blc orders --type=json -p '{json.dumps(lose_filter)}'")
    with orders.open() as rollout:
        rollout.apply()
    assert orders.state()["users"].keys() == {"repl", ".reader2"}, "without the dot, it would read all tables"


def test_rotation_is_resumed_from_the_cluster_and_spares_owned_secrets(orders: Orders):
    owner = {"apiVersion": "example.com/v1", "kind": "Vault", "name": "main", "uid": "1"}
    orders.shell.run(f"kubectl patch secret users -p '{json.dumps({'metadata': {'ownerReferences': [owner]}})}'")
    before = orders.state()
    with orders.open() as rollout:
        account, user, token = select_secrets(find_secrets(rollout.files), ["kingbus", "repl", "token"])
        assert ("Vault main" in str(user.obstacle), "orders-admin" in str(token.obstacle)) == (True, True)
        change = SecretChange(account, ChangePhase.ACCEPTING, b"first", b"second")
        RotationProgress(rollout.files, dry_run=False).begin([change])
    with orders.open() as rollout:
        (account,) = select_secrets(find_secrets(rollout.files), ["kingbus"])
        progress = RotationProgress(rollout.files, dry_run=False)
        change = progress.find(account)
        assert (change.phase, change.old, change.new) == (ChangePhase.ACCEPTING, b"first", b"second")
        progress.switch([change])
        progress.forget_old([change])
        progress.end([change])
        add_user(rollout.files, "cdc", UserOptions())
        with refused(Reason.CONFIGURATION, naming=["Secret users", "Vault main"]):
            rollout.apply()
    assert orders.state() == before | {"source": {"username": b"kingbus", "password": b"second"}}


def test_refusal_names_the_secret_instead_of_its_temporary_file(orders: Orders) -> None:
    def refuse() -> None:
        with orders.open() as rollout:
            files = rollout.files
            raise OperationError(f"correct {files.home / files.config.source.password_file}. Then go on", Reason.FILE)

    with pytest.raises(OperationError, match=r"^correct the key password of Secret source\. Then go on$"):
        refuse()
