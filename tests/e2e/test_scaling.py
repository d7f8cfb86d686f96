"""`kubectl scale`: 1, 3, 5 and 3 nodes again, under load."""

from e2e.helpers import Sandbox, kubectl


def test_kubectl_scale_from_1_to_3_to_5_to_3(stage: Sandbox) -> None:
    stage.apply(stage.manifest(replicas=1))
    stage.wait_settled(1)
    stage.add_replica()
    stage.assert_converges()

    with stage.load():
        for replicas in (3, 5, 3):
            kubectl("scale", "blc", stage.name, "-n", stage.namespace, f"--replicas={replicas}")
            if replicas == 5:
                stage.wait(lambda: "exceeded quota" in str(stage.condition("Degraded").get("message")), "the refusal")
                stage.set_quota(5)
            stage.wait_settled(replicas)
            if replicas == 5:
                stage.watch("docs/tasks/kubernetes-scale-a-cluster.md", "## Check the result")

    assert stage.pod_names() == ["orders-0", "orders-1", "orders-2"]
    assert stage.members("orders-0") == stage.pod_names(), "who went is no member any more"
