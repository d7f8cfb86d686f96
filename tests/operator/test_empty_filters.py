"""A template that renders an empty table filter gives no user more tables, through real kubectl and helm."""

import asyncio
import os

import pytest
import yaml
from support.commands import run
from support.kube.api import minimal_cluster, with_field
from support.kube.binaries import kubernetes
from support.kube.control_plane import kubeconfig
from support.kube.harness import apply_secret, new_harness
from support.kube.invalid_specs import one_user
from support.kube.operator_account import operator_account
from support.tools import helm

from kingbus_node.demo.waiting import wait_until
from kingbus_node.serve.users import load_users
from kingbus_operator.build.configmap import USERS
from kingbus_operator.planning.observed import dig
from kingbus_operator.shell.observe import secret_values

FILTER = {"include": ["shop.*"], "exclude": ["shop.cards"], "viewsAndTriggers": False}
EMPTY = [None, *(FILTER | {field: None} for field in FILTER)]
REFUSAL = "has an empty or unknown field"


class Tools:
    """Applies a cluster whose user `cdc` has the given `tables`."""

    def __init__(self, namespace, directory):
        self._namespace, self._chart = namespace, directory / "chart"
        (self._chart / "templates").mkdir(parents=True)
        (self._chart / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 0.0.1}")
        (directory / "config").write_text(kubeconfig(namespace.plane.admin))
        self._environment = {**os.environ, "KUBECONFIG": str(directory / "config"), "HOME": str(directory)}

    def manifest(self, tables):
        return yaml.safe_dump(with_field(minimal_cluster(), "spec.access", one_user(tables=tables)))

    def kubectl(self, tables, *options):
        return self._run(kubernetes() / "kubectl", "apply", *options, "-f", "-", stdin=self.manifest(tables))

    def helm(self, tables, release="shop"):
        (self._chart / "templates/cluster.yaml").write_text(self.manifest(tables))
        return self._run(helm.ensure(), "upgrade", "--install", release, self._chart)

    def _run(self, *command, stdin=None):
        return run(*command, "--namespace", self._namespace.name, stdin=stdin, env=self._environment, check=False)


@pytest.fixture
def tools(namespace, tmp_path):
    """The tools, once the admission policies of deploy/kustomize are in force."""
    made = Tools(namespace, tmp_path)
    asyncio.run(operator_account(namespace.plane))
    wait_until(lambda: REFUSAL in made.kubectl(None, "--dry-run=server").stderr, 120, "the admission policy")
    return made


async def account(it, directory, key):
    """Return `cdc` as a node reads it from the operator's users file, with its password under `key`."""
    await it.settle()
    (directory / "users").mkdir(exist_ok=True)
    (directory / "users" / USERS).write_text(secret_values(await it.get("Secret", "orders-admin"))[USERS])
    (directory / "users" / key).write_text("pw")
    return load_users(directory / "users")[0]["cdc"]


@pytest.mark.parametrize("options", [(), ("--server-side",)], ids=["client-side", "server-side"])
def test_kubectl_apply_of_an_empty_filter_is_refused(namespace, tools, options):
    assert REFUSAL in tools.kubectl(None, *options).stderr
    assert namespace.get("BinlogCluster", "orders") is None
    assert tools.kubectl(FILTER, *options).returncode == 0
    for tables in EMPTY:
        assert REFUSAL in tools.kubectl(tables, *options).stderr, tables
    assert dig(namespace.get("BinlogCluster", "orders"), "spec", "access", "users", 0, "tables") == FILTER


def test_without_the_policy_an_empty_filter_from_kubectl_lets_its_user_read_nothing(namespace, tools, tmp_path):
    binding = ("ValidatingAdmissionPolicyBinding", None, "kingbus-operator-filters")

    async def scenario():
        async with new_harness(namespace) as it:
            await apply_secret(it.admin, namespace.name, "orders-replicas", cdc="pw")
            await it.admin.delete(*binding, dig(await it.admin.get(*binding), "metadata", "uid"))
            wait_until(lambda: tools.kubectl(None).returncode == 0, 120, "the policy to be out of force")
            for tables in EMPTY[:2]:
                assert tools.kubectl(tables).returncode == 0
                assert not (await account(it, tmp_path, "cdc")).privileges, tables
                assert (await it.condition("Degraded"))["reason"] == "FilterMissing"

            assert tools.kubectl(FILTER).returncode == 0
            user = await account(it, tmp_path, "cdc")
            assert (user.tables.include, user.tables.views_and_triggers) == (("shop.*",), False)
            assert user.privileges
            assert (await it.condition("Degraded"))["status"] == "False"

    asyncio.run(scenario())


def test_helm_upgrade_to_an_empty_filter_lets_a_user_with_a_dotted_key_read_nothing(namespace, tools, tmp_path):
    """Helm leaves no trace of the null, so the manual's ways are the dotted key, and lists in brackets."""
    assert REFUSAL in tools.helm(None, release="first").stderr

    async def scenario():
        async with new_harness(namespace) as it:
            created = await it.get("BinlogCluster", "orders")  # Helm is to create it
            await it.admin.delete("BinlogCluster", namespace.name, "orders", dig(created, "metadata", "uid"))
            await apply_secret(it.admin, namespace.name, "orders-replicas", **{".cdc": "pw"})
            assert (installed := tools.helm(FILTER)).returncode == 0, installed.stderr
            assert "should have at least 1 items" in tools.helm(FILTER | {"exclude": []}).stderr
            assert (await account(it, tmp_path, ".cdc")).privileges

            assert tools.helm(None).returncode == 0
            assert not (await account(it, tmp_path, ".cdc")).privileges
            assert (await it.condition("Degraded"))["reason"] == "FilterMissing"

    asyncio.run(scenario())
