"""Starting and stopping the processes of one set-up."""

from __future__ import annotations

import os
import signal
import tempfile
import uuid
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bench.live import semi_sync
from bench.live.cases import Setup
from bench.live.sysbench import DATABASE, TABLE, Sysbench
from bench.live.usage import process_group, pss_megabytes
from support.clusters.certificates import Authority
from support.servers.nodes import ClusterProcess

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Options, Server
from kingbus_node.demo.servers.releases import ServerBinaries
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate
from kingbus_node.demo.waiting import wait_until

MAX_CONNECTIONS: Final = 4000

_TIMEOUT_SECONDS: Final = 60
_WARM_UP_COMMITS: Final = 300

# A production source syncs every commit. These are MySQL's defaults, which the demo's servers turn off.
_SOURCE_OPTIONS: Final[Options] = {
    "sync-binlog": 1,
    "innodb-flush-log-at-trx-commit": 1,
    "innodb-buffer-pool-size": "256M",
    "max-connections": MAX_CONNECTIONS,
}
_SOURCE_OPTIONS_BY_FLAVOR: Final[Mapping[Flavor, Options]] = {
    Flavor.MYSQL: {"plugin-load-add": "semisync_source.so"},
    Flavor.MARIADB: {"innodb-log-file-size": "128M"},
}
_REPLICA_OPTIONS_BY_FLAVOR: Final[Mapping[Flavor, Options]] = {
    Flavor.MYSQL: {"plugin-load-add": "semisync_replica.so", "rpl-semi-sync-replica-enabled": "ON"},
    Flavor.MARIADB: {"rpl-semi-sync-slave-enabled": "ON"},
}


@dataclass(frozen=True, slots=True)
class Environment:
    """The programs and the directory that all set-ups of a run share."""

    servers: Mapping[Flavor, ServerBinaries]
    sysbench: Sysbench
    directory: Path | None
    """Parent of all data directories; None is the system's temporary directory."""


@dataclass(slots=True)
class Deployment:
    """A running set-up."""

    setup: Setup
    sysbench: Sysbench
    source: Server
    replica: Server | None
    cluster: ClusterProcess | None
    idle_memory_mb: float = 0.0
    """PSS of the measured processes after the warm-up, before any reader has connected."""

    @property
    def reader_port(self) -> int:
        return self.source.port if self.cluster is None else self.cluster.nodes[0].port

    def measured_pids(self) -> list[int]:
        """Return all Kingbus processes, or the server that does their job."""
        if self.cluster is None:
            return [(self.replica or self.source).pid]
        self.cluster.check()
        return [pid for node in self.cluster.nodes for pid in process_group(node.pid)]

    def leader_pids(self) -> list[int]:
        """Return the processes of the leading node; none without Kingbus."""
        return [] if self.cluster is None else process_group(self.cluster.wait_leader().pid)

    def reset(self) -> None:
        """Empty the table and start a new binlog file, so that every measurement starts from the same state."""
        self.source.sql(f"TRUNCATE TABLE {TABLE}", "FLUSH BINARY LOGS")
        if self.cluster is None:
            return
        position = _gtids(executed_gtids(self.source))
        nodes = self.cluster.nodes
        wait_until(
            lambda: all(_gtids(node.executed_gtids()) == position for node in nodes),
            _TIMEOUT_SECONDS,
            "all nodes to catch up with the source",
            found=nodes[0].log_tail,
        )


def _gtids(gtid_set: str) -> set[str]:
    return {part.strip() for part in gtid_set.split(",")}


@contextmanager
def deploy(setup: Setup, environment: Environment, *, with_semi_sync: bool) -> Iterator[Deployment]:
    """Start a set-up and warm it up. On exit, kill its processes and remove its files."""
    with ExitStack() as stack:
        directory = Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="kingbus-bench-", dir=environment.directory))
        )
        options = {**_SOURCE_OPTIONS, **_SOURCE_OPTIONS_BY_FLAVOR[setup.flavor]}
        source = Server(environment.servers[setup.flavor], directory / "source", server_id=1, options=options)
        _start_server(source, stack)
        _prepare_source(source, setup, environment.sysbench)
        if with_semi_sync:
            semi_sync.enable(source)
        cluster = _start_cluster(source, setup, directory, stack) if setup.nodes else None
        replica = _start_replica(source, setup, directory, stack) if with_semi_sync and cluster is None else None
        if with_semi_sync:
            wait_until(lambda: semi_sync.Counters.read(source).replicas, _TIMEOUT_SECONDS, "a semi-sync replica")
        environment.sysbench.run(source.port, clients=4, seconds=2, commits=_WARM_UP_COMMITS)
        # Write back the copied data directories now, not during a measurement.
        os.sync()
        deployment = Deployment(setup, environment.sysbench, source, replica, cluster)
        deployment.idle_memory_mb = pss_megabytes(deployment.measured_pids())
        yield deployment


def _start_server(server: Server, stack: ExitStack) -> None:
    # Registered before the start, so that an interrupt during the start also kills the server.
    stack.callback(server.kill)
    server.start()


def _prepare_source(source: Server, setup: Setup, sysbench: Sysbench) -> None:
    if setup.uuids > 1:
        purged = ",".join(f"{uuid.uuid4()}:1-1000" for _ in range(setup.uuids - 1))
        source.sql(f"SET GLOBAL gtid_purged = '+{purged}'")
    source.sql(f"CREATE DATABASE {DATABASE}")
    sysbench.prepare(source.port)
    if setup.flavor is Flavor.MARIADB:
        # MariaDB's events have timestamps in whole seconds, so the row carries one in microseconds.
        source.sql(f"ALTER TABLE {TABLE} ADD inserted_us BIGINT NOT NULL DEFAULT (UNIX_TIMESTAMP(NOW(6)) * 1000000)")


def _start_replica(source: Server, setup: Setup, directory: Path, stack: ExitStack) -> Server:
    options = {**_REPLICA_OPTIONS_BY_FLAVOR[setup.flavor], **({"sync-relay-log": 1} if setup.sync_relay_log else {})}
    replica = Server(source.binaries, directory / "replica", server_id=2, options=options)
    _start_server(replica, stack)
    # Recent servers use TLS for replication by default.
    tls_option = "SOURCE_SSL" if setup.flavor is Flavor.MYSQL else "MASTER_SSL"
    replicate(replica, Upstream(source.port), options=f", {tls_option} = {int(setup.tls)}")
    replica.sql("STOP REPLICA SQL_THREAD")
    return replica


def _start_cluster(source: Server, setup: Setup, directory: Path, stack: ExitStack) -> ClusterProcess:
    settings: dict[str, dict[str, object]] = {
        "source": {"start": "current", "tls": {"mode": "required" if setup.tls else "disabled"}},
        "serve": {"max_connections": MAX_CONNECTIONS, "tls": {"require": setup.tls}},
    }
    if setup.tls and setup.nodes > 1:
        files = Authority(directory / "certificates").issue("node", ["127.0.0.1"])
        settings["raft"] = {"tls": {"ca": str(files.ca), "cert": str(files.cert), "key": str(files.key)}}
    cluster = ClusterProcess(source, directory, size=setup.nodes, settings=settings)
    stack.callback(_kill_cluster, cluster)
    return cluster.start()


def _kill_cluster(cluster: ClusterProcess) -> None:
    # Killing the whole group keeps serve workers from outliving their node while its files are removed.
    for node in cluster.running:
        with suppress(ProcessLookupError):
            os.killpg(node.pid, signal.SIGKILL)
    cluster.kill()
