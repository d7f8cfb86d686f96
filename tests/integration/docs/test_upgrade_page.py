"""Run the commands of docs/tasks/upgrade.md on a cluster of three nodes."""

import pytest
from support.manual.reader import Reader
from support.manual.scraping import MONITOR, assert_prometheus_scrapes
from support.manual.shell import Shell

from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until

PAGE = "docs/tasks/upgrade.md"


def test_rolling_upgrade(shell: Shell) -> None:
    reader = Reader(shell, db1=shell.source)
    reader.type("kingbus source prepare db1:3306\nkingbus setup node-1.example node-2.example node-3.example")
    reader.type("cluster/install.sh\n. cluster/env\ntouch kingbus-0.7.0-py3-none-any.whl")
    before = set(reader.type("cat machines/*/pid").split())

    reader.follow(PAGE, "## Run it")
    reader.watch(PAGE, "## Check the result", until=r"(?s)follower.*follower")

    assert len(set(reader.type("cat machines/*/pid").split()) - before) == 3
    shell.source.sql("CREATE DATABASE upgraded")
    gtids = executed_gtids(shell.source)
    wait_until(lambda: gtids in reader.type("kingbus gtid executed"), 120, "the cluster to read from the source")


@pytest.mark.long
def test_cluster_of_an_earlier_release_grows_and_becomes_scrapable(shell: Shell) -> None:
    reader = Reader(shell, db1=shell.source)
    reader.type("kingbus source prepare db1:3306\nkingbus setup node-1.example")
    # Releases up to ba3d801 wrote one certificate, for peers and for the admin API.
    reader.type("rm cluster/*/peer/server.*\nsed -i s,peer/server,peer/tls,g cluster/*/kingbus.yaml")
    reader.type("cluster/install.sh\n. cluster/env")
    reader.type("kingbus setup node-2.example node-3.example\ncluster/update.sh")

    reader.type(reader.blocks("docs/tasks/renew-certificates.md", "## Run it")[0])
    reader.follow(MONITOR, "## Special cases")

    assert_prometheus_scrapes(shell)
