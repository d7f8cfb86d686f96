"""`make test-pods` (root): the deployed operator and real nodes on a real API server, with a real source and replica.

The two scenarios are long because their steps build on one another. `support.kube.pods` stands in for the kubelet.
"""

import base64
import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from kubernetes.aio.client import Configuration
from support.kube.api import Namespace, minimal_cluster, with_field
from support.kube.deployed_operator import OperatorProcess, run_operator
from support.kube.fake_controllers import delete_claim, delete_now, garbage_collector
from support.kube.pods import NAME, Pods
from support.servers.account import credentials
from support.testbeds.fixtures import Pool

from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_operator.api.types import Json
from kingbus_operator.planning.observed import dig

pytestmark = pytest.mark.on_request

TIMEOUT = 240.0


def secret(name: str, **values: str) -> Json:
    data = {key: base64.b64encode(value.encode()).decode() for key, value in values.items()}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}


@pytest.fixture
def pods(namespace: Namespace, tmp_path: Path) -> Iterator[Pods]:
    with Pods(namespace, tmp_path, f"127.{random.randint(16, 250)}.{random.randint(1, 250)}") as made:
        yield made


class ClusterView:
    """A view of the cluster, for the checks between a scenario's steps."""

    def __init__(self, namespace: Namespace, pods: Pods, operator: OperatorProcess) -> None:
        self.namespace, self.pods, self.operator = namespace, pods, operator

    def status(self) -> Json:
        found = dig(self.namespace.get("BinlogCluster", NAME), "status")
        return found if isinstance(found, dict) else {}

    def diagnostics(self) -> str:
        """Return the status and logs, for a failure message."""
        return f"{self.status()}\n{self.operator.log.read_text()[-4000:]}\n{self.pods.logs()}\n{self.pods.failure!r}"

    def running(self, size: int) -> bool:
        assert self.pods.failure is None, self.diagnostics()
        status = self.status()
        members = status.get("members")
        roles = [dig(member, "role") for member in members] if isinstance(members, list) else []
        return status.get("phase") == "Running" and sorted(map(str, roles)) == ["follower"] * (size - 1) + ["leader"]

    def wait_running(self, size: int) -> str:
        """Wait until `size` members are running, and return the leader's pod."""
        wait_until(lambda: self.running(size), TIMEOUT, f"{size} pods to run", interval=0.3, found=self.diagnostics)
        return str(self.status()["leader"])

    def conditions(self) -> list[Json]:
        found = self.status().get("conditions")
        return list(found) if isinstance(found, list) else []

    def restarted(self, size: int) -> bool:
        """Return whether all pods have the `restart` annotation."""
        assert self.pods.failure is None, self.diagnostics()
        bodies = self.namespace.run(lambda api: api.list("Pod", self.namespace.name))
        return len(bodies) == size and all(dig(body, "metadata", "annotations", "restart") == "yes" for body in bodies)

    def served(self) -> str | None:
        """Return the pod that the leader Service selects."""
        found = dig(self.namespace.get("Service", NAME), "spec", "selector", "statefulset.kubernetes.io/pod-name")
        return None if found is None else str(found)


def test_cluster_lifecycle_with_failover_scaling_and_restart(
    account: Configuration, namespace: Namespace, pods: Pods, module_pool: Pool, tmp_path: Path
) -> None:
    source = module_pool.server("mysql-8.4")
    replica = module_pool.server("mysql-8.4")
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (id INT PRIMARY KEY AUTO_INCREMENT)")
    body = with_field(minimal_cluster(), "spec.source.endpoints", [{"host": "127.0.0.1", "port": source.port}])
    body = with_field(body, "spec.storage.size", "1Gi")

    def follow(pod: str) -> None:
        """Point the replica at this pod, as a Service that selects it would."""
        host = f", SOURCE_HOST = '{pods.ip(pod)}'"
        replicate(replica, Upstream(3306, "reader", "reading"), options=host)

    def converges() -> None:
        source.sql("INSERT INTO shop.t VALUES ()")
        wait_caught_up(source, replica, TIMEOUT)
        assert differences(source, replica) == []
        assert executed_gtids(replica) == executed_gtids(source), "each transaction once"

    with run_operator(account, tmp_path / "first") as operator:
        view = ClusterView(namespace, pods, operator)
        namespace.post(body)
        wait_until(
            lambda: view.status().get("phase") == "Degraded",
            60,
            "the missing Secret to be told",
            found=view.diagnostics,
        )
        (degraded,) = [one for one in view.conditions() if one["type"] == "Degraded"]
        assert "orders-source" in str(degraded["message"])
        namespace.post(secret("orders-source", **credentials(source)))
        namespace.post(secret("orders-replicas", reader="reading"))
        leader = view.wait_running(3)
        wait_until(lambda: view.served() == leader, 60, "the leader Service", found=view.diagnostics)
        # The phase "Running" describes the pods; the leader may still be connecting to the source.
        wait_until(
            lambda: dig(view.status(), "source", "state") == "Connected", 60, "the source", found=view.diagnostics
        )
        follow(leader)
        converges()
        operator.process.terminate()
        assert operator.process.wait(60) == 0

    # The leader dies while no operator runs, so the new leader updates the Service itself.
    pods.kill(leader)
    wait_until(lambda: view.served() not in (None, leader), TIMEOUT, "the Service to follow", found=view.diagnostics)
    follow(str(view.served()))
    converges()

    with run_operator(account, tmp_path / "second") as operator:
        view = ClusterView(namespace, pods, operator)
        view.wait_running(3)
        namespace.update(with_field(body, "spec.replicas", 5))
        view.wait_running(5)
        converges()
        pods.fewest_ready = 5
        namespace.update(with_field(with_field(body, "spec.replicas", 5), "spec.podAnnotations", {"restart": "yes"}))
        wait_until(lambda: view.restarted(5), TIMEOUT, "all pods to be new", interval=0.3, found=view.diagnostics)
        leader = view.wait_running(5)
        assert pods.fewest_ready >= 3, "a rolling change leaves a quorum"
        follow(leader)
        converges()
        namespace.update(with_field(with_field(body, "spec.replicas", 3), "spec.podAnnotations", {"restart": "yes"}))
        leader = view.wait_running(3)
        wait_until(lambda: view.served() == leader, 60, "the leader Service", found=view.diagnostics)
        follow(leader)
        converges()
        assert '"level": "error"' not in operator.log.read_text()


def test_cluster_survives_volume_loss_and_recreation(
    account: Configuration, namespace: Namespace, pods: Pods, module_pool: Pool, tmp_path: Path
) -> None:
    source = module_pool.server("mysql-8.4")
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (id INT PRIMARY KEY AUTO_INCREMENT)")
    body = with_field(
        minimal_cluster(replicas=1), "spec.source.endpoints", [{"host": "127.0.0.1", "port": source.port}]
    )
    body = with_field(body, "spec.storage.size", "1Gi")
    namespace.post(secret("orders-source", **credentials(source)))
    namespace.post(secret("orders-replicas", reader="reading"))
    where = namespace.name

    def converges(pod: str) -> None:
        """Assert that a new, empty replica gets all data from this pod."""
        replica = module_pool.server("mysql-8.4")
        host = f", SOURCE_HOST = '{pods.ip(pod)}'"
        replicate(replica, Upstream(3306, "reader", "reading"), options=host)
        source.sql("INSERT INTO shop.t VALUES ()")
        wait_caught_up(source, replica, TIMEOUT)
        assert differences(source, replica) == []

    with run_operator(account, tmp_path / "operator") as operator:
        view = ClusterView(namespace, pods, operator)
        namespace.post(body)
        view.wait_running(1)
        converges("orders-0")
        cluster = view.status()["clusterId"]
        namespace.update(with_field(body, "spec.replicas", 3))
        view.wait_running(3)

        # Lose the volume on which the cluster was bootstrapped.
        namespace.run(lambda api: delete_claim(api, where, "data-orders-0"))
        namespace.run(lambda api: delete_now(api, where, "orders-0"))
        wait_until(lambda: view.status().get("ready") != "3/3", TIMEOUT, "the loss to be seen", found=view.diagnostics)
        view.wait_running(3)
        converges("orders-0")

        # Delete the BinlogCluster and that volume, purge the source's binlogs, and recreate it with one pod.
        found = namespace.get("BinlogCluster", NAME)
        namespace.run(lambda api: api.delete("BinlogCluster", where, NAME, str(dig(found, "metadata", "uid"))))
        namespace.run(lambda api: garbage_collector(api, where, NAME))
        namespace.run(lambda api: delete_claim(api, where, "data-orders-0"))
        source.sql("FLUSH BINARY LOGS")
        source.sql(f"PURGE BINARY LOGS TO '{source.binary_logs()[-2]}'")
        for size in (1, 3):
            namespace.update(with_field(body, "spec.replicas", size))
            view.wait_running(size)
            converges("orders-0")
        assert view.status()["clusterId"] == cluster
