"""The chart and the documented manifest, as a person installs them."""

from __future__ import annotations

from support.kube.api import with_field

from e2e.helpers import Release, Sandbox
from kingbus_operator.planning.observed import dig


def test_the_documented_manifest_makes_a_cluster_that_a_replica_reads_from(
    stage: Sandbox, release: Release, mirror: str
) -> None:
    stage.apply(stage.manifest())

    leader = stage.wait_settled(3)

    assert stage.images() == {mirror}, "the policies of this platform were at work"
    assert stage.condition("Ready")["status"] == "True"
    # The phase "Running" speaks of pods: the leader may be on its way to the source yet.
    stage.wait(lambda: stage.condition("SourceConnected").get("status") == "True", "the source to be connected")
    assert leader in stage.pod_names()
    stage.add_replica()
    stage.add_replica("orders-replicas")
    stage.workload.everything()
    stage.assert_converges()
    assert "Phase:          Succeeded" in release.test()
    policies = stage.get("networkpolicy", stage.name)
    assert dig(policies, "spec", "policyTypes") == ["Ingress"]


def test_another_release_looks_after_clusters_of_its_own_class(stage: Sandbox, next_image: str) -> None:
    """What every other test shows is that it leaves theirs alone."""
    stage.apply(with_field(stage.manifest(replicas=1), "spec.operatorClass", "other"))

    stage.wait_settled(1)

    assert stage.images() == {next_image}
    stage.add_replica()
    stage.assert_converges()
