"""With failover on, deleting the cluster releases the source, and stopping its pods does not."""

from contextlib import closing

import pytest
from support.kube.api import with_field

from e2e.helpers import Machine, Release, Sandbox, kubectl
from kingbus_node.demo.servers.managed import ADMIN_PASSWORD, ADMIN_USER, APPLICATION, accounts
from kingbus_node.demo.workload.ledger import TABLE, Ledger


def is_held(stage: Sandbox) -> bool:
    return stage.source.sql("SELECT @@rpl_semi_sync_source_enabled")[0][0] == 1


def create_cluster(stage: Sandbox) -> None:
    failover = {"mode": "Manual", "adminSecretRef": {"name": "orders-source-admin"}}
    stage.apply(with_field(stage.manifest(), "spec.source.failover", failover))
    stage.wait_settled(3)
    stage.wait(lambda: is_held(stage), "commits to wait for the cluster")


def delete(stage: Sandbox, machine: Machine, *what: str) -> None:
    """Run `kubectl delete`, and wait until the nodes have ended."""
    pods = stage.pods()
    kubectl("delete", "-n", stage.namespace, *what)
    stage.wait(lambda: not any(map(machine.is_running, pods)), "the nodes to end")


@pytest.mark.timeout(1500)
def test_only_deletion_releases_the_source(empty: Sandbox, release: Release, machine: Machine) -> None:
    stage = empty
    stage.open()
    source = stage.source
    source.sql("INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'", *accounts(source.binaries))
    Ledger.create(source)
    stage.secret("orders-source-admin", username=ADMIN_USER, password=ADMIN_PASSWORD)
    ledger = Ledger(source.port, APPLICATION, clients=2, pause=0.2)

    def assert_released() -> None:
        assert not is_held(stage)
        before = ledger.progress
        stage.wait(lambda: ledger.progress > before + 3, "commits without the cluster")

    with ledger:
        create_cluster(stage)
        release.scale(0)
        try:
            delete(stage, machine, "blc", stage.name)
        finally:
            release.scale(2)
        assert_released()

        create_cluster(stage)
        switched = "SELECT SET_TIME FROM performance_schema.variables_info WHERE VARIABLE_NAME LIKE '%source_enabled'"
        since = source.sql(switched)
        for what in (("statefulset", stage.name), ("pods", "--all", "--force", "--grace-period=0")):
            delete(stage, machine, *what)
            stage.wait_ready(3)
            assert source.sql(switched) == since
        stage.wait_settled(3)
        delete(stage, machine, "blc", stage.name, "--cascade=foreground")
        assert_released()

        create_cluster(stage)
        delete(stage, machine, "namespace", stage.namespace, "--wait=false")
        assert_released()

    source.stop()
    source.start()
    with closing(source.connect(user=APPLICATION)) as application:
        application.query(f"INSERT INTO {TABLE} VALUES (99, 1)")
    assert ledger.lost_commits(source) == []
