"""The system under test: a semi-sync source, a Kingbus cluster, and a replica of the cluster.

As on Kubernetes, the replica connects through one address that forwards to any ready node. The nodes reach the source
through a proxy that can cut connections. When run as root, the nodes are in network namespaces, so that they can be
partitioned from each other while the source and the replica still reach them.
"""

import random
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from support.clusters.certificates import Authority
from support.nodes.processes import NodeProcess
from support.servers.semi_sync import OPTIONS, wait_for_node, wait_without_replicas
from support.servers.switching import restart_receiver
from support.sites.sites import Sites
from support.testbeds.chain import NO_GTIDS, SOURCE
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.forwarder import Forwarder
from kingbus_node.demo.nodes.node_process import Settings
from kingbus_node.demo.servers.instance import Options
from kingbus_node.demo.servers.replication import FilePosition, Upstream, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from stress.chaos.clients import TABLE, Arrivals, Clients

TIMEOUT = 120.0
_NET_TIMEOUT = 10  # seconds of silence after which the replica reconnects; the default is 60
_READY_SECONDS = 1.0
_NO_CHECKSUMS = b"can not handle replication events with the checksum"


@dataclass(frozen=True, slots=True)
class _SourceEndpoint:
    """The source's endpoint as the nodes see it, through the proxy."""

    port: int
    public_key: Path | None


class ChaosTestbed:
    """A running testbed. Call `close`; the pool stops the servers and nodes."""

    def __init__(
        self,
        pool: Pool,
        flavor: Flavor,
        size: int = 3,
        *,
        seed: int = 0,
        log: Report = print,
        sites: Sites | None = None,
        raft: Mapping[str, object] | None = None,
        gtids: bool = True,
    ) -> None:
        """`sites` has one site for each node. `raft` adds to the nodes' `raft` settings."""
        self.log = log
        self._refusals = 0
        self.sites = sites
        listen: Options = {"bind-address": f"127.0.0.1,{sites.source_address}"} if sites else {}
        mode = {} if gtids else NO_GTIDS
        source = pool.server(SOURCE[flavor], {**OPTIONS[flavor], **listen, **mode})
        workload = Workload(source).create()
        source.sql("CREATE DATABASE chaos", TABLE)
        self.proxy = pool.proxy(source.port, sites.source_address if sites else "127.0.0.1")
        places = list(sites.places.values()) if sites else []
        self._authority = Authority(source.directory / "certificates")
        self._hosts = sorted({place.address for place in places} or {"127.0.0.1"})
        tls = self._authority.issue("nodes", self._hosts)
        settings: Settings = {
            "raft": {
                "insecure": False,
                "tls": {"ca": str(tls.ca), "cert": str(tls.cert), "key": str(tls.key)},
                **(raft or {}),
            },
            "source": {"semi_sync": True},
            "storage": {"segment_bytes": "1MiB", "min_free_bytes": 0},
        }
        cluster = pool.cluster(_SourceEndpoint(self.proxy.port, source.public_key), size, settings, places)
        self.ensemble = ClusterChain(pool, workload, cluster)
        self._rng = random.Random(seed)
        self.service = Forwarder(self._pick_ready_node)
        word = "replica" if flavor is Flavor.MYSQL else "slave"
        self.replica = pool.server(SOURCE[flavor], {f"{word}-net-timeout": _NET_TIMEOUT, **mode})
        replicate(self.replica, Upstream(self.service.port), None if gtids else FilePosition())
        self.clients = Clients(source, seed)
        self.arrivals = Arrivals(self.replica)
        self.wait_healthy()

    def close(self) -> None:
        """Stop the forwarder in front of the cluster."""
        self.service.close()

    def renew_certificates(self) -> None:
        """Replace the certificates of all running nodes."""
        self._authority.issue("nodes", self._hosts)

    def wait_semi_sync(self) -> None:
        """Wait until the source acknowledges commits only after a majority of the nodes has them."""
        wait_for_node(self.ensemble.source)
        wait_without_replicas(self.ensemble.source)

    def wait_healthy(self) -> None:
        """Wait until all nodes are up and are voters, and they and the replica have caught up with the source."""
        self.ensemble.settle()
        wait_caught_up(self.ensemble.source, self.replica)
        leader = self.ensemble.leader
        wait_until(lambda: _all_vote(leader), TIMEOUT, "all nodes to vote", found=lambda: str(members(leader)))

    def restart_replica(self) -> bool:
        """Restart the replica if a bug of its own has stopped it. MariaDB and MySQL 8.4 both have this bug.

        If the connection is reset between two handshake statements, the replica reconnects and continues with the next
        one. It has then lost its checksum and position variables, and is refused or cannot parse the events.
        """
        state = status(self.replica)
        if state is None or not state.broken:
            return False
        refusals = sum(node.log.read_bytes().count(_NO_CHECKSUMS) for node in self.ensemble.cluster.nodes)
        if refusals <= self._refusals and "SELECT @master_binlog_checksum" not in state.broken:
            return False
        self._refusals = refusals
        self.log(f"the replica has to be started again: {state.broken}")
        restart_receiver(self.replica)
        return True

    def _pick_ready_node(self) -> tuple[str, int] | None:
        nodes = self.ensemble.cluster.running
        self._rng.shuffle(nodes)
        return next(((node.place.host, node.port) for node in nodes if _is_ready(node)), None)


def _is_ready(node: NodeProcess) -> bool:
    """Probe readiness with a short timeout, so that a hung node counts as not ready."""
    try:
        with urllib.request.urlopen(node._build_request("/readyz"), timeout=_READY_SECONDS):
            return True
    except OSError:
        return False


def members(node: NodeProcess) -> list[dict[str, object]]:
    """Return the cluster's members as this node sees them."""
    listed = node.status(local=True)["members"]
    assert isinstance(listed, list)
    return listed


def _all_vote(node: NodeProcess) -> bool:
    return all(member["role"] in ("leader", "follower") for member in members(node))
