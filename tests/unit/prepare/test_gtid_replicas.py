"""Turning GTIDs on logs in only to the replicas that the user has named."""

from __future__ import annotations

from types import SimpleNamespace

from kingbus_node.jobs.changes.prepare.gtid_replicas import find_replicas
from kingbus_node.jobs.changes.prepare.request import PrepareRequest
from kingbus_node.jobs.changes.prepare.running_cluster import ClusterReader, RunningCluster
from kingbus_node.util.addresses import Address

SOURCE, DB2 = Address("db1", 3306), Address("db2", 3306)
READERS = (
    ClusterReader("db2", "db2", "repl", "10.0.0.2", 3306, is_connected=True),
    ClusterReader("db3", "db3", "repl", "fd00::3", None, is_connected=True),
    ClusterReader("server-5400", "", "cdc", "10.0.0.9", None, is_connected=True),
)


def server(address: Address) -> SimpleNamespace:
    identity, channels = SimpleNamespace(uuid=address.host), [] if address == SOURCE else [SimpleNamespace()]
    return SimpleNamespace(
        address=address, identity=identity, lacks_gtids=True, channels=channels, readers=list,
        replicates_from=lambda _: False,
    )  # fmt: skip


def find(**options) -> tuple[list[Address], list[str]]:
    """Return the addresses that got a login, and the obstacles."""
    logins = []

    def log_in(address: Address) -> SimpleNamespace:
        logins.append(address)
        return server(address)

    view = SimpleNamespace(state=SimpleNamespace(metadata=SimpleNamespace(cluster_uuid="cluster")))
    cluster = RunningCluster(view, READERS, silent=(), knows_rejoin=True)
    found = find_replicas([server(SOURCE)], PrepareRequest(SOURCE, (), **options), cluster, log_in)
    return logins, found.obstacles


def test_readers_address_gets_no_login_but_is_printed_as_an_option():
    logins, (obstacle,) = find()
    assert logins == []
    assert "add `--replica 10.0.0.2:3306 --replica '[fd00::3]:3306'`" in obstacle


def test_named_and_ignored_replicas_are_no_obstacle():
    assert find(replicas=[DB2], ignored_replicas=["DB3"]) == ([DB2], [])
