"""Status says how long the cluster may be away from its source. RDS and Azure are imitated on stock servers."""

import urllib.request

from support.nodes.status import source_status, status_rows
from support.servers.providers import AZURE, OLD_RDS, start_service

from kingbus_node.demo.servers.instance import REPLICATION_USER
from kingbus_node.demo.waiting import wait_until

METRIC = "kingbus_source_binlog_retention_seconds"


def wait_for_retention(node, server, start):
    """Start a binlog file, so that the leader polls at once, and wait for the retention whose text has this start."""
    server.sql("FLUSH BINARY LOGS")

    def retention():
        return source_status(node)["retention"] or {"text": ""}

    wait_until(lambda: retention()["text"].startswith(start), 90, start, found=retention)
    return retention()


def samples(node):
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/metrics", timeout=30) as response:
        return [line.split()[1] for line in response.read().decode().splitlines() if line.startswith(f"{METRIC} ")]


def test_follower_reports_the_retention_of_rds(pool):
    server, endpoint = start_service(pool, "mariadb-10.11", OLD_RDS, {"expire-logs-days": 30})
    cluster = pool.cluster(server, settings={"source": {"endpoints": [endpoint.address]}})
    follower = cluster.followers(cluster.wait_leader())[0]

    unknown = wait_for_retention(follower, server, "unknown")
    assert (unknown["expiry"], unknown["seconds"], unknown["too_short"]) == ("unknown", None, False)
    assert "GRANT SELECT ON mysql.rds_configuration" in status_rows(follower)["May be away"]

    server.sql(f"GRANT SELECT ON mysql.rds_configuration TO {REPLICATION_USER}")
    assert wait_for_retention(follower, server, "not at all")["seconds"] == 0
    remedy = "CALL mysql.rds_set_configuration('binlog retention hours', 168)"
    wait_until(lambda: remedy in follower.status()["verdict"]["text"], 90, "the finding")

    server.sql(remedy)
    assert wait_for_retention(follower, server, "7d:")["seconds"] == 604800
    wait_until(lambda: follower.status()["verdict"]["state"] == "healthy", 90, "no finding")


def test_zero_means_at_once_on_azure_and_never_elsewhere(pool):
    server, endpoint = start_service(pool, "mysql-8.4", AZURE)
    node = pool.node(server, {"source": {"endpoints": [endpoint.address]}})
    wait_for_retention(node, server, "not at all")
    rows = status_rows(node)
    assert rows["Cluster"].startswith("Degraded: the source purges its binlogs")
    assert "In the Azure portal" in rows["Problem 1"]
    assert samples(node) == ["0.0"]

    endpoint.variables = {}
    wait_for_retention(node, server, "indefinitely")
    assert node.status()["verdict"]["state"] == "healthy"
    assert samples(node) == ["+Inf"]

    node.command("POST", "/v1/source/stop")
    assert source_status(node)["retention"]["expiry"] == "never"
