"""A cluster that reaches its servers without a proxy, whose source is shut down and started again without a drain."""

from contextlib import ExitStack, suppress
from pathlib import Path

from pymysql import OperationalError

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import FailoverTopology
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger
from support.failover.commits import wait_commits


def start_topology(release: str, directory: Path, cleanup: ExitStack) -> FailoverTopology:
    """Start a cluster in which only the wait after a crash is short enough to end in a failover."""
    waits = {"after": "1h", "stalled_after": "1h"}
    topology = FailoverTopology(ensure(release), directory, "automatic", cleanup, waits)
    Ledger.create(topology.servers[0])
    return topology


def is_watched(source: Server, nodes: int = 3) -> bool:
    """Return whether all nodes would see the source crash, with a second left before the next statement of any."""
    watching = "SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'DO /* kingbus%' AND TIME <= 3"
    with suppress(OperationalError):  # a fence ends this session too
        return len(source.sql(watching)) >= nodes
    return False


def crashes_seen(topology: FailoverTopology) -> int:
    return sum(node.log.read_text().count("seems to have crashed") for node in topology.cluster.nodes)


def wait_settled(topology: FailoverTopology) -> Server:
    """Return the source once it is watched, and no switchover is running. Three restarts in a row cause one."""

    def settled_source() -> Server | None:
        source = topology.source()
        if source is None or not is_watched(source):
            return None
        _, view = topology.cluster.wait_leader().request("GET", "/v1/source/primary")
        is_ready = view["promotion"] is None and all(candidate["able"] for candidate in view["candidates"])
        return source if is_ready and view["server"] == topology.name(source) else None

    return wait_until(settled_source, 120, "a source that the nodes watch", interval=0.3)


def restart_source(topology: FailoverTopology, ledger: Ledger) -> None:
    """Restart the source under the writes of `ledger`, and check that this did not pass for a crash."""
    source = wait_settled(topology)
    source.stop()
    source.start()
    wait_commits(ledger)
    assert crashes_seen(topology) == 0
