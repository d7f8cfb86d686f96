"""deploy/example after `kill -9` of its source. The test prints where the time goes until the next commit."""

import json
import shutil
import signal
import time
from pathlib import Path

import pytest
from support.paths import ROOT

from e2e import pod_writer
from e2e.helpers import Machine, Sandbox
from e2e.restore_pods import MYSQL_IMAGE
from e2e.shop import SCHEMA, Shop
from e2e.timed_writer import Writer, describe_timeline, writing
from kingbus_node.dbserver.parallel_apply import ONE_WORKER
from kingbus_operator.planning.observed import dig

SERVERS = "mysql-0", "mysql-1"


@pytest.fixture
def example(empty: Sandbox, tmp_path: Path) -> Shop:
    shop = Shop(empty, tmp_path)
    manifests = shutil.copytree(ROOT / "deploy/example", tmp_path / "example")
    for manifest in manifests.glob("*.yaml"):
        manifest.write_text(manifest.read_text().replace("mysql:8.4", MYSQL_IMAGE))
    shop.kubectl("apply", "-k", str(manifests))
    shop.shell.run("kubectl wait blc orders --for=condition=Protected --timeout=10m")
    shop.kubectl("wait", "job/mysql-setup", "--for=condition=Complete")
    shop.sql("mysql-0", *(statement.replace(" app", " ledger") for statement in SCHEMA))
    return shop


@pytest.mark.timeout(1500)
def test_writes_return_after_a_crash_and_none_is_lost(example: Shop, machine: Machine, capsys) -> None:
    stage = example.stage
    stage.wait(lambda: dig(stage.status(), "source", "failoverSeconds"), "the status to estimate a failover")
    workers = {example.sql(pod, "SELECT @@replica_parallel_workers") for pod in SERVERS}
    assert ONE_WORKER in workers  # on the replica, because the image has MySQL 8.4.2

    with writing(example, "orders-0", "orders-source") as writer:
        for _ in SERVERS:
            timeline = crash_source(example, machine, writer)
            with capsys.disabled():
                print(f"\n{timeline}")

    assert example.lost_commits(writer.confirmed(), example.source()) == []
    stage.wait(lambda: example.data("mysql-0") == example.data("mysql-1"), "equal rows and GTIDs")


def crash_source(shop: Shop, machine: Machine, writer: Writer) -> str:
    """Kill the source, wait until both servers work again, and return the timeline of the pause.

    Either server may be the source afterwards: on a slow machine, the kubelet can restart it before a failover is due.
    """
    stage = shop.stage
    leader = stage.wait_settled(3)
    machine.signal(stage.get("pod", shop.source()), signal.SIGKILL)
    killed_at = time.time()
    resumed_at = stage.wait(lambda: writer.resumed_after(killed_at + pod_writer.PAUSE), "the next commit")

    def is_protected() -> bool:
        status = json.loads(shop.kubectl("exec", leader, "--", "sh", "-c", "kingbus status -o json || true"))
        is_reported = str(dig(status, "source", "endpoint")).startswith(f"{shop.source()}.")
        return is_reported and dig(status, "protected", "state") == "protected"

    timeline = describe_timeline([stage.log(leader)], "kill -9", killed_at, resumed_at)
    stage.wait(is_protected, "the source to be protected again")
    return timeline
