"""Install the chart and the documented manifest, as a user would."""

from support.kube.api import with_field
from support.servers.account import credentials

from e2e.helpers import Release, Sandbox, kubectl
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_operator.planning.observed import dig


def test_documented_manifest_creates_cluster_that_serves_replicas(
    stage: Sandbox, release: Release, mirror: str
) -> None:
    stage.apply(stage.manifest())

    leader = stage.wait_settled(3)

    assert stage.images() == {mirror}, "the policies of this platform were at work"
    assert stage.condition("Ready")["status"] == "True"
    # The phase "Running" describes the pods; the leader may still be connecting to the source.
    stage.wait(lambda: stage.condition("SourceConnected").get("status") == "True", "the source to be connected")
    stage.watch("docs/tasks/kubernetes-set-up-a-cluster.md", "## Check the result")
    assert leader in stage.pod_names()
    stage.add_replica()
    stage.add_replica("orders-replicas")
    stage.workload.everything()
    stage.assert_converges()
    assert "Phase:          Succeeded" in release.test()
    policies = stage.get("networkpolicy", stage.name)
    assert dig(policies, "spec", "policyTypes") == ["Ingress"]


def test_second_operator_manages_clusters_of_its_class(stage: Sandbox, next_image: str) -> None:
    """All other tests show that the second operator ignores clusters of the default class.

    This cluster also takes its account from a database operator's Secret, of which its pod must get only one key.
    """
    stage.secret("database", REPLICATION=REPLICATION_PASSWORD, ROOT="not for the nodes")
    account = {"name": "database", "username": REPLICATION_USER, "passwordKey": "REPLICATION"}
    manifest = with_field(stage.manifest(replicas=1), "spec.source.credentialsSecretRef", account)
    manifest = with_field(manifest, "spec.source.publicKeys", [credentials(stage.source)["publicKey"]])
    stage.apply(with_field(manifest, "spec.operatorClass", "other"))

    stage.wait_settled(1)

    assert stage.images() == {next_image}
    mounted = kubectl("exec", "orders-0", "-n", stage.namespace, "--", "ls", "/etc/kingbus/source")
    assert mounted.split() == ["password", "username"]
    stage.add_replica()
    stage.assert_converges()
