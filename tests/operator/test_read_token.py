"""The operator hands out the read-only token, and the manual's role for on-call staff gives nothing more."""

import asyncio
from pathlib import Path

from support.kube.harness import new_harness
from support.kube.shell import KubeShell
from support.manual.documents import blocks

from kingbus_node.cli.kubectl.credentials import Credentials, kubernetes_user, read_credentials
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.changes.passwords.inventory import find_secrets, select_secrets
from kingbus_node.jobs.changes.passwords.progress import ChangePhase, RotationProgress, SecretChange
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_node.jobs.cluster_files.spec_rollout import SpecRollout
from kingbus_node.jobs.cluster_files.spec_secrets import Secrets
from kingbus_operator.shell.observe import secret_values

PAGE = "docs/tasks/give-read-only-access.md"


def kubectl_in(directory: Path, *options: str) -> Kubectl:
    files = f"--kubeconfig={directory}/kubeconfig", f"--cache-dir={directory}/cache"
    return Kubectl([str(directory / "bin/kubectl"), *files, *options])


def test_on_call_role_reads_only_the_read_token(namespace, tmp_path):
    async def scenario():
        async with new_harness(namespace) as it:
            await it.settle()
            return [secret_values(await it.get("Secret", f"orders-{name}")) for name in ("admin", "tls", "read-token")]

    admin, tls, copy = asyncio.run(scenario())
    assert copy == {"token": admin["read-token"], "ca.crt": tls["ca.crt"]}
    assert copy["token"] not in ("", admin["token"])

    KubeShell(namespace.plane, tmp_path, namespace.name).run(blocks(PAGE, "## On Kubernetes")[0])
    kubectl = kubectl_in(tmp_path, "--as=engineer", "--as-group=on-call")
    wait_until(lambda: kubectl.try_run("get", "binlogclusters"), 60, "the role")
    assert kubernetes_user(kubectl) == "engineer"
    assert read_credentials(kubectl, "orders-0") == Credentials(copy["token"], copy["ca.crt"])
    assert kubectl.try_run("auth", "can-i", "create", "pods/orders-0", "--subresource=portforward")
    assert not kubectl.try_run("auth", "can-i", "create", "pods/mysql-0", "--subresource=portforward")
    for secret in ("secrets", "secret/orders-admin", "secret/orders-tls", "secret/orders-ca"):
        assert kubectl.try_run("get", secret) is None


def test_rotated_read_token_is_kept_and_copied_without_a_change_of_the_pods(namespace, tmp_path):
    shell = KubeShell(namespace.plane, tmp_path, namespace.name)
    kubectl = kubectl_in(tmp_path)

    async def scenario():
        async with new_harness(namespace) as it:
            await it.settle()
            pods = (await it.get("StatefulSet", "orders"))["spec"]
            before = secret_values(await it.get("Secret", "orders-admin"))
            rollout = SpecRollout(kubectl, "orders", lambda: None)
            with rollout.read() as files:
                (secret,) = select_secrets(find_secrets(files), ["read-token"])
                progress = RotationProgress(files, dry_run=False)
                progress.begin([SecretChange(secret, ChangePhase.ACCEPTING, progress.current(secret), b"new")])
            with rollout.read() as files:  # as after an interruption
                (secret,) = select_secrets(find_secrets(files), ["read-token"])
                progress = RotationProgress(files, dry_run=False)
                change = progress.find(secret)
                progress.switch([change])
                files.write()
                assert not files.read_token.is_copied(Secrets(kubectl))
                await it.reconcile()
                assert files.read_token.is_copied(Secrets(kubectl))
                assert shell.run(files.place(secret.files[0]).command) == "new"
                assert before["read-token"] in secret_values(await it.get("Secret", "orders-admin")).values()
                progress.forget_old([change])
            await it.reconcile()
            assert secret_values(await it.get("Secret", "orders-admin")) == before | {"read-token": "new"}
            assert (await it.get("StatefulSet", "orders"))["spec"] == pods

    asyncio.run(scenario())


def test_foreign_secret_with_that_name_is_left_alone_and_blocks_nothing(namespace):
    async def scenario():
        async with new_harness(namespace) as it:
            foreign = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "orders-read-token"}}
            await it.admin.create(namespace.scoped(foreign | {"stringData": {"token": "theirs"}}))
            await it.reconcile()
            assert await it.get("StatefulSet", "orders")
            assert secret_values(await it.get("Secret", "orders-read-token")) == {"token": "theirs"}
            assert "NameTaken" in str((await it.get("BinlogCluster", "orders"))["status"])

    asyncio.run(scenario())
