"""Upgrade from the previous release, with data and under load, using only the manual's commands."""

from support.kube.api import with_field
from support.servers.account import credentials

from e2e import earlier_releases
from e2e.helpers import Sandbox, kubectl
from e2e.operator_upgrade import OperatorUpgrade
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER


def test_upgrade_from_previous_release(operator_upgrade: OperatorUpgrade, stage: Sandbox, image: str) -> None:
    operator_upgrade.install(earlier_releases.FIRST)
    # The previous release cannot handle mutating admission, and its pods have no resource requests.
    kubectl("label", "namespace", stage.namespace, "platform-")
    kubectl("delete", "resourcequota", "team", "-n", stage.namespace)
    kubectl("delete", "secret", "orders-source", "-n", stage.namespace)
    stage.secret("orders-source", username=REPLICATION_USER, password=REPLICATION_PASSWORD)  # it has no publicKey
    access = {"usersSecretRef": {"name": "orders-replicas"}}  # and no access.users
    manifest = with_field(stage.manifest(), "spec.access", access)
    del manifest["spec"]["bootstrap"]  # and no such field
    stage.apply(manifest)
    stage.wait_settled(3)
    stage.add_replica()
    stage.workload.everything()
    stage.source.sql("FLUSH BINARY LOGS")
    stage.assert_converges()
    # From here on, only Kingbus has the older binlogs.
    stage.source.sql(f"PURGE BINARY LOGS TO '{stage.source.binary_logs()[-1]}'")

    with stage.load():
        operator_upgrade.upgrade()
        stage.wait(lambda: stage.images() == {image}, "every pod to run this release")
        stage.wait_settled(3)

    stage.add_replica()
    stage.assert_converges()
    _add_public_key(stage)


def _add_public_key(stage: Sandbox) -> None:
    """Follow the status's advice to add the source's public key, needed once a restart clears its login cache."""
    stage.wait(lambda: "as publicKey" in str(stage.condition("SourceConnected").get("message")), "the advice")
    pods = set(stage.restarts())
    stage.secret("orders-source", **credentials(stage.source))
    stage.wait(lambda: not pods & set(stage.restarts()), "pods that know the key")
    stage.wait_settled(3)
    stage.source.stop()
    stage.source.start()
    stage.assert_converges()
