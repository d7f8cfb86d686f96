"""A source's pod that returns with an empty volume gets no application, is replaced, and becomes a candidate."""

import signal
from contextlib import suppress
from pathlib import Path

import pytest
from support.workloads.repeating import repeating

from e2e.helpers import KubectlError, Machine, Sandbox
from e2e.shop import SCHEMA, Application, Shop
from kingbus_node.demo.workload.ledger import TABLE
from kingbus_operator.planning.observed import dig


@pytest.mark.timeout(1500)
def test_source_that_returns_empty_gets_no_commit(empty: Sandbox, machine: Machine, tmp_path: Path) -> None:
    shop = Shop(empty, tmp_path).start()
    shop.sql("mysql-0", *SCHEMA)
    # Manual at first, so that the empty server is up before any failover, however slow this machine is.
    shop.shell.run("kubectl kingbus source prepare mysql-0.mysql --candidate mysql-1.mysql --failover manual -c orders")
    shop.shell.run("kubectl apply -f cluster/kubernetes")
    empty.wait_settled(3)
    empty.wait(lambda: empty.condition("SourceConnected").get("status") == "True", "the source to be read")
    shop.shell.run("kubectl kingbus replicas add mysql-1.mysql --from mysql-0.mysql")
    shop.wait_protected("mysql-0")
    application, routed = Application(empty), set()

    def note_route() -> None:
        routed.add(dig(empty.get("endpointslice", "orders-source"), "endpoints", 0, "addresses", 0))

    def is_up_and_empty() -> bool:
        with suppress(KubectlError):
            return not shop.sql("mysql-0", "SHOW DATABASES LIKE 'ledger'")
        return False

    with application.ledger as ledger, repeating(note_route, 0.5):
        application.wait_writing()
        shop.kubectl("delete", "pvc", "data-mysql-0", "--wait=false")
        machine.signal(empty.get("pod", "mysql-0"), signal.SIGKILL)
        shop.kubectl("delete", "pod", "mysql-0", "--grace-period=0", "--force")
        empty.wait(is_up_and_empty, "mysql-0 to return empty")
        shop.sql("mysql-0", *SCHEMA)  # as MYSQL_USER and an init script do
        refusals = "SHOW GLOBAL STATUS LIKE 'Aborted_connects'"
        empty.wait(lambda: int(shop.sql("mysql-0", refusals).split()[1]) > 10, "the leader to find it")

        empty.patch(source={"failover": {"mode": "Automatic", "stalledAfter": "1m"}})
        empty.wait(lambda: shop.source() == "mysql-1", "a failover")
        application.wait_writing()

    stranger, successor = (dig(empty.get("pod", pod), "status", "podIP") for pod in ("mysql-0", "mysql-1"))
    note_route()
    assert routed & {stranger, successor} == {successor}
    assert shop.sql("mysql-0", f"SELECT COUNT(*) FROM {TABLE}") == "0"
    assert shop.lost_commits(ledger.confirmed, "mysql-1") == []

    command = "kubectl kingbus candidates add mysql-0.mysql:3306 --replace"
    assert f"`{command}`" in str(empty.condition("Protected").get("message"))
    shop.shell.run(f"{command} --yes")
    shop.wait_protected("mysql-1")
    assert shop.data("mysql-0") == shop.data("mysql-1")
