"""Starting and stopping the processes of one set-up."""

import os
import signal
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import yaml
from bench.live import semi_sync
from bench.live.cases import Setup
from bench.live.errors import BenchmarkError
from bench.live.sysbench import DATABASE, TABLE, Sysbench
from bench.live.usage import process_group, pss_megabytes
from support.clusters.certificates import Authority
from support.nodes.processes import ClusterProcess
from support.servers.groups import GROUP_REPLICATION_PLUGIN, MEMBERS, ReplicationGroup
from support.testbeds.chain import NO_GTIDS

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Options, Server
from kingbus_node.demo.servers.managed import NEW_CLUSTER_WAITS, PARALLEL_APPLY, accounts, failover_settings
from kingbus_node.demo.servers.releases import ServerBinaries
from kingbus_node.demo.servers.replication import Upstream, caught_up, executed_gtids, replicate
from kingbus_node.demo.waiting import wait_until

MAX_CONNECTIONS: Final = 4000

_TIMEOUT_SECONDS: Final = 60
_APPLY_SECONDS: Final = 300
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
# The build of MySQL 9.7 has no Group Replication plugin.
_GROUP_MEMBER_RELEASE: Final = "mysql-8.4"
_GROUP_MEMBER_OPTIONS: Final[Options] = {"performance-schema": "ON"}
# With room for large rows, and without O_DIRECT, no server in the region waits for the machine's real disk.
_REGION_OPTIONS: Final[Options] = {
    "innodb-redo-log-capacity": "1G",
    "innodb-buffer-pool-size": "1G",
    "innodb-flush-method": "fsync",
    "plugin-load-add": "semisync_source.so;semisync_replica.so",
}
_REGION_GROUP_SETTINGS: Final = {"ssl_mode": "'REQUIRED'", "recovery_use_ssl": "ON", "paxos_single_leader": "ON"}
_REPLICA_OPTIONS_BY_FLAVOR: Final[Mapping[Flavor, Options]] = {
    Flavor.MYSQL: {"plugin-load-add": "semisync_replica.so", "rpl-semi-sync-replica-enabled": "ON"},
    Flavor.MARIADB: {"rpl-semi-sync-slave-enabled": "ON"},
}


@dataclass(frozen=True, slots=True)
class Environment:
    """The programs and the directory that all set-ups of a run share."""

    servers: Mapping[Setup, ServerBinaries]
    sysbench: Sysbench
    directory: Path | None
    """Parent of all data directories; None is the system's temporary directory."""


def release_of(setup: Setup, chosen: Mapping[Flavor, str]) -> str:
    """Return the name of the release that a set-up's servers run."""
    return _GROUP_MEMBER_RELEASE if setup.like_group_member else chosen[setup.flavor]


def socket_of(server: Server) -> Path:
    return server.data / str(server.value("SELECT @@socket"))


@dataclass(slots=True)
class Deployment:
    """A running set-up."""

    setup: Setup
    sysbench: Sysbench
    source: Server
    cluster: ClusterProcess | None = None
    stand_in_pids: list[int] = field(default_factory=list)
    """The processes that do the job of Kingbus in a set-up without it."""
    appliers: list[Server] = field(default_factory=list)
    """The servers that apply the source's transactions."""
    idle_memory_mb: float = 0.0
    """PSS of the measured processes after the warm-up, before any reader has connected."""

    @property
    def reader_port(self) -> int:
        return self.source.port if self.cluster is None else self.cluster.nodes[0].port

    @property
    def reader_users(self) -> list[str]:
        return _filtered_users(self.setup) or [REPLICATION_USER]

    def measured_pids(self) -> list[int]:
        """Return all Kingbus processes, or those that do their job."""
        if self.cluster is None:
            return self.stand_in_pids or [self.source.pid]
        self.cluster.check()
        return [pid for node in self.cluster.nodes for pid in process_group(node.pid)]

    def leader_pids(self) -> list[int]:
        """Return the processes of the leading node; none without Kingbus."""
        return [] if self.cluster is None else process_group(self.cluster.wait_leader().pid)

    def node_memory_mb(self) -> float | None:
        """Return the PSS of the largest node; None without Kingbus."""
        nodes = [] if self.cluster is None else self.cluster.nodes
        return max((pss_megabytes(process_group(node.pid)) for node in nodes), default=None)

    def wait_protected(self) -> None:
        """Wait until the cluster could fail over without losing a commit."""

        def is_protected() -> bool:
            protection = self.cluster and self.cluster.wait_leader().local_status().protected
            return protection is not None and protection.state == "protected"

        wait_until(is_protected, _TIMEOUT_SECONDS, "the source to be protected", interval=0.2)

    def wait_applied(self) -> None:
        """Wait until no server has a backlog, whose work would slow down the next measurement."""
        position = executed_gtids(self.source)
        wait_until(
            lambda: all(caught_up(server, position) for server in self.appliers),
            _APPLY_SECONDS,
            "all servers to apply the source's transactions",
            interval=0.2,
        )

    def reset(self) -> None:
        """Empty the table and start a new binlog file, so that every measurement starts from the same state."""
        self.source.sql(f"TRUNCATE TABLE {TABLE}", "FLUSH BINARY LOGS")
        self.wait_applied()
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


def _filtered_users(setup: Setup) -> list[str]:
    return [f"filter{number}" for number in range(setup.filters)]


def _gtids(gtid_set: str) -> set[str]:
    return {part.strip() for part in gtid_set.split(",")}


@contextmanager
def deploy(setup: Setup, environment: Environment, *, with_semi_sync: bool) -> Iterator[Deployment]:
    """Start a set-up and warm it up. On exit, kill its processes and remove its files."""
    with ExitStack() as stack:
        directory = Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="kingbus-bench-", dir=environment.directory))
        )
        source = _start_durable_server(setup, environment.servers[setup], directory, 1, stack)
        sysbench = environment.sysbench.for_region(socket_of(source)) if setup.in_region else environment.sysbench
        deployment = Deployment(setup, sysbench, source)
        if setup.group_replication:
            _start_group(deployment, directory, stack)
        elif setup.applying_replica:
            deployment.appliers = [_start_durable_server(setup, source.binaries, directory, 2, stack)]
            for server_id in range(3, 3 + setup.further_replicas):
                options = {**_SOURCE_OPTIONS_BY_FLAVOR[setup.flavor], "replica-parallel-workers": 0}
                server = Server(
                    source.binaries, directory / f"server-{server_id}", server_id=server_id, options=options
                )
                _start_server(server, stack)
                deployment.appliers.append(server)
        _prepare_source(source, setup, sysbench)
        with_semi_sync &= not setup.group_replication
        if with_semi_sync:
            semi_sync.enable(source)
        if setup.nodes:
            deployment.cluster = _start_cluster(deployment, directory, stack)
        elif setup.floor:
            deployment.stand_in_pids = _start_floor(source, directory, stack)
        elif setup.applying_replica:
            deployment.appliers[0].sql("SET GLOBAL rpl_semi_sync_replica_enabled = ON")
            deployment.stand_in_pids = [deployment.appliers[0].pid]
        elif with_semi_sync:
            deployment.stand_in_pids = [_start_replica(source, setup, directory, stack).pid]
        if setup.applying_replica:
            _connect_applying_replicas(deployment)
        if setup.nodes and setup.in_region:
            deployment.wait_protected()
        if with_semi_sync:
            wait_until(lambda: semi_sync.Counters.read(source).replicas, _TIMEOUT_SECONDS, "a semi-sync replica")
        sysbench.run(source.port, clients=4, seconds=2, commits=_WARM_UP_COMMITS)
        deployment.wait_applied()
        # Write back the copied data directories now, not during a measurement.
        os.sync()
        deployment.idle_memory_mb = pss_megabytes(deployment.measured_pids())
        yield deployment


def _start_server(server: Server, stack: ExitStack) -> None:
    # Registered before the start, so that an interrupt during the start also kills the server.
    stack.callback(server.kill)
    server.start()


def _start_durable_server(
    setup: Setup, binaries: ServerBinaries, directory: Path, server_id: int, stack: ExitStack
) -> Server:
    """Start the source, or a server that could take its place."""
    options = {**_SOURCE_OPTIONS, **_SOURCE_OPTIONS_BY_FLAVOR[setup.flavor]}
    if not setup.gtids:
        options |= NO_GTIDS
    if setup.like_group_member:
        options |= _GROUP_MEMBER_OPTIONS
    if setup.in_region:
        options |= _REGION_OPTIONS
    if setup.in_region and setup.nodes:
        options |= PARALLEL_APPLY[setup.flavor]
    if setup.group_replication:
        options |= GROUP_REPLICATION_PLUGIN
    server = Server(binaries, directory / f"server-{server_id}", server_id=server_id, options=options)
    _start_server(server, stack)
    return server


def _start_group(deployment: Deployment, directory: Path, stack: ExitStack) -> None:
    primary = deployment.source
    deployment.appliers = [
        _start_durable_server(deployment.setup, primary.binaries, directory, server_id, stack)
        for server_id in range(2, MEMBERS + 1)
    ]
    deployment.stand_in_pids = [server.pid for server in deployment.appliers]
    ReplicationGroup([primary, *deployment.appliers], _REGION_GROUP_SETTINGS if deployment.setup.in_region else None)


def _connect_applying_replicas(deployment: Deployment) -> None:
    cluster = deployment.cluster
    upstream = deployment.source if cluster is None else cluster.followers(cluster.wait_leader())[0]
    for server in deployment.appliers:
        replicate(server, Upstream(upstream.port), options=f", SOURCE_SSL = {int(deployment.setup.tls)}")


def _start_floor(source: Server, directory: Path, stack: ExitStack) -> list[int]:
    """Start the floor's two followers and its leader, and return their process ids."""

    def start(role: str, file: str, *ports: int) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "bench.live.floor", role, str(directory / file), *map(str, ports)]
        process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True))
        stack.callback(process.kill)
        return process

    ports = [ReservedPort(), ReservedPort()]
    followers = [start("follower", f"follower-{port.number}.log", port.number) for port in ports]
    if not all(follower.stdout and follower.stdout.readline() for follower in followers):
        raise BenchmarkError("a follower of the floor exited before it listened")
    leader = start("leader", "leader.log", source.port, *(port.number for port in ports))
    return [process.pid for process in (leader, *followers)]


def _prepare_source(source: Server, setup: Setup, sysbench: Sysbench) -> None:
    if setup.uuids > 1:
        purged = ",".join(f"{uuid.uuid4()}:1-1000" for _ in range(setup.uuids - 1))
        source.sql(f"SET GLOBAL gtid_purged = '+{purged}'")
    if setup.nodes and setup.in_region:
        source.sql(*accounts(source.binaries))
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


def _start_cluster(deployment: Deployment, directory: Path, stack: ExitStack) -> ClusterProcess:
    source, setup = deployment.source, deployment.setup
    settings: dict[str, dict[str, object]] = {
        "source": {
            # A replica starts empty, so it needs the transaction that created the table.
            "start": "earliest" if setup.applying_replica else "current",
            "tls": {"mode": "required" if setup.tls else "disabled"},
        },
        "serve": {"max_connections": MAX_CONNECTIONS, "tls": {"require": setup.tls}},
    }
    if setup.in_region:
        servers = [source, *deployment.appliers]
        ports = [server.port for server in servers]
        settings["source"] |= failover_settings(directory, servers, ports, "automatic", NEW_CLUSTER_WAITS)
        (directory / "archive").mkdir()
        settings["archive"] = {"url": (directory / "archive").absolute().as_uri()}
    if setup.filters:
        users = [
            {"user": name, "password": REPLICATION_PASSWORD, "tables": {"include": [f"{DATABASE}.*", f"{name}.*"]}}
            for name in _filtered_users(setup)
        ]
        (directory / "users.yaml").write_text(yaml.safe_dump(users))
        settings["serve"]["users_file"] = str(directory / "users.yaml")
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
