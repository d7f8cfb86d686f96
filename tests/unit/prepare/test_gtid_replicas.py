"""Turning GTIDs on logs in only to the replicas that the user has named."""

from types import SimpleNamespace

from kingbus_node.jobs.changes.prepare.gtid_replicas import find_replicas
from kingbus_node.jobs.changes.prepare.request import PrepareRequest
from kingbus_node.jobs.changes.prepare.running_cluster import RunningCluster
from kingbus_node.util.addresses import Address

SOURCE, DB2 = Address("db1", 3306), Address("db2", 3306)
READERS = (
    SimpleNamespace(id="db2", uuid="DB2", user="repl", host="10.0.0.2:50001", report_port=3306, connected=True),
    SimpleNamespace(id="db3", uuid="db3", user="repl", host="[fd00::3]:50002", report_port=None, connected=True),
    SimpleNamespace(id="server-5400", uuid=None, user="cdc", host="10.0.0.9:50003", report_port=None, connected=True),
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
    cluster = RunningCluster(view, READERS, silent=())
    found = find_replicas([server(SOURCE)], PrepareRequest(SOURCE, (), **options), cluster, log_in)
    return logins, found.obstacles


def test_readers_address_gets_no_login_but_is_printed_as_an_option():
    logins, (obstacle,) = find()
    assert logins == []
    assert "add `--replica 10.0.0.2:3306 --replica '[fd00::3]:3306'`" in obstacle


def test_named_and_ignored_replicas_are_no_obstacle():
    assert find(replicas=[DB2], ignored_replicas=["DB3"]) == ([DB2], [])
