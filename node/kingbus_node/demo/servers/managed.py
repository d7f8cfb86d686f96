"""A source and a failover candidate, set up as docs/tasks/set-up-failover.md describes."""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from kingbus_node.api.failover import Protection, RejoinState
from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.cascades import INIT_REPLICA, LOAD_CASCADES_IN_APPLIER
from kingbus_node.dbserver.dba.privileges import comparison_privileges, rewind_privileges
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.managed.requirements import FLUSH_AT_COMMIT
from kingbus_node.dbserver.managed.status import MARIADB_START_FENCED
from kingbus_node.dbserver.parallel_apply import (
    MARIADB_QUEUE,
    MARIADB_THREADS,
    MYSQL_WORKERS,
    ONE_WORKER,
    QUEUE,
    THREADS,
    WORKERS,
)
from kingbus_node.dbserver.parallel_safety import worker_hazard
from kingbus_node.demo.nodes.cluster_process import three_nodes
from kingbus_node.demo.nodes.forwarder import Forwarder
from kingbus_node.demo.servers.instance import REPLICATION_USER, Options, Server
from kingbus_node.demo.servers.releases import ServerBinaries
from kingbus_node.demo.servers.replication import Upstream, replicate
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.changes.prepare.short_waits import SHORT_WAITS

APPLICATION = "app"
"""An application account without a password. It has no replication or administrative privileges."""
ADMIN_USER = "kingbus_admin"
ADMIN_PASSWORD = "secret"

_TIMEOUT = 120.0
_SHORT_WAIT: Mapping[str, str] = {"after": "3s"}
_DURABLE: Options = {FLUSH_AT_COMMIT.replace("_", "-"): 1, "sync-binlog": 1}

START_FENCED: Mapping[Flavor, Options] = {
    Flavor.MYSQL: {"plugin-load-add": "semisync_source.so", **_DURABLE},
    Flavor.MARIADB: {**{name.replace("_", "-"): value for name, value in MARIADB_START_FENCED.items()}, **_DURABLE},
}
"""Options for servers that only Kingbus makes writable. On MySQL, Kingbus persists the fencing settings itself."""
PARALLEL_APPLY: Mapping[Flavor, Options] = {
    Flavor.MYSQL: {WORKERS: MYSQL_WORKERS, INIT_REPLICA: LOAD_CASCADES_IN_APPLIER},
    Flavor.MARIADB: {THREADS: MARIADB_THREADS, QUEUE: MARIADB_QUEUE},
}
"""Options with which a candidate keeps pace, as after ``kingbus source prepare``."""
NEW_CLUSTER_WAITS: Mapping[str, str] = SHORT_WAITS
"""The waits that ``kingbus source prepare`` writes into ``source.failover``."""


def accounts(binaries: ServerBinaries, *, rewinds: bool = False) -> list[str]:
    """Return the SQL that sets up the admin, replication and application accounts for servers of this release.
    `rewinds`: the nodes rewind servers by themselves.
    """
    flavor = binaries.flavor
    dialect = Dialect(flavor, binaries.version)
    further = rewind_privileges(dialect) if rewinds else comparison_privileges(dialect)
    privileges = ", ".join([*dialect.admin_privileges, *further])
    return [
        f"CREATE USER {ADMIN_USER}@'%' IDENTIFIED BY '{ADMIN_PASSWORD}'",
        f"GRANT {privileges} ON *.* TO {ADMIN_USER}@'%'",
        f"GRANT {dialect.fence_privilege} ON *.* TO {REPLICATION_USER}@'%'",
        f"CREATE USER {APPLICATION}@'%' IDENTIFIED BY ''",
        f"GRANT SELECT, INSERT, UPDATE, DELETE, CREATE, DROP ON *.* TO {APPLICATION}@'%'",
    ]


def failover_settings(
    directory: Path, servers: Sequence[Server], ports: Sequence[int], mode: str, waits: Mapping[str, str] = _SHORT_WAIT
) -> dict[str, object]:
    """Return the nodes' ``source`` settings for failover, and write the files that they name into `directory`.

    `ports` are where the nodes reach `servers`. The first server is the source; the others are candidates.
    `waits` are the keys of ``source.failover`` that say when a failover begins, and perhaps ``rejoin``.
    """
    directory.mkdir(parents=True, exist_ok=True)
    keys = [server.public_key for server in servers if server.public_key is not None]
    keys_file = directory / "keys.pem"
    keys_file.write_text("".join(key.read_text() for key in keys))
    for name, text in (("administrator", ADMIN_USER), ("administrators-password", ADMIN_PASSWORD)):
        (directory / name).write_text(text)
    failover = {
        "mode": mode,
        **waits,
        "candidates": [f"127.0.0.1:{port}" for port in ports[1:]],
        "admin_user_file": str(directory / "administrator"),
        "admin_password_file": str(directory / "administrators-password"),
    }
    return {"failover": failover, **({"public_key_file": str(keys_file)} if keys else {})}


class FailoverTopology:
    """A source, a failover candidate, and three nodes that manage both. `cleanup` stops them all.

    `app_port` is a port that forwards applications to the current source, as a load balancer would.
    """

    def __init__(
        self,
        binaries: ServerBinaries,
        directory: Path,
        mode: str,
        cleanup: ExitStack,
        other_waits: Mapping[str, str] | None = None,
    ) -> None:
        """`other_waits`: keys of ``source.failover`` that differ from those of a new cluster."""
        options = {**START_FENCED[binaries.flavor], **PARALLEL_APPLY[binaries.flavor]}
        if worker_hazard(Dialect(binaries.flavor, binaries.version)):
            options[WORKERS] = ONE_WORKER
        self.servers = [
            cleanup.enter_context(Server(binaries, directory / name, server_id=number, options=options))
            for number, name in enumerate(("source", "replica"), 1)
        ]
        source, replica = self.servers
        rewinds = mode == "automatic"  # as after ``kingbus source prepare``
        source.sql(*accounts(binaries, rewinds=rewinds))
        ports = [server.port for server in self.servers]
        failover = {**NEW_CLUSTER_WAITS, **({"rejoin": "rewind"} if rewinds else {}), **(other_waits or {})}
        settings = failover_settings(directory, self.servers, ports, mode, failover)
        self.cluster = cleanup.enter_context(three_nodes(source, directory, {"source": settings}))
        replica_proxy = Forwarder(self._ready_node)
        cleanup.callback(replica_proxy.close)
        replicate(replica, Upstream(replica_proxy.port))
        app_proxy = Forwarder(self._source_address)
        cleanup.callback(app_proxy.close)
        self.app_port = app_proxy.port
        self.wait_protected()

    @staticmethod
    def name(server: Server) -> str:
        """Return the name by which the cluster knows a server."""
        return f"127.0.0.1:{server.port}"

    def source(self) -> Server | None:
        """Return the server that applications should write to, or None while there is none."""
        for server in self.servers:
            path = f"/v1/source/primary/{self.name(server)}"
            if any(node.http_status(path) == 200 for node in self.cluster.running):
                return server
        return None

    def wait_protected(self) -> None:
        """Wait until the source can fail without losing an acknowledged commit."""
        wait_until(
            self._is_protected,
            _TIMEOUT,
            "the source to be protected",
            interval=0.1,
            found=lambda: str(self._protection()),
        )

    def wait_rejoined(self, server: Server) -> None:
        """Wait until the cluster has made a former source a replica, and the new source is protected."""

        def has_rejoined() -> bool:
            leader = self.cluster.leader()
            servers = () if leader is None else leader.local_status().servers
            rejoins = (one.rejoin for one in servers if one.server == self.name(server))
            return any(one and one.state in (RejoinState.REJOINED, RejoinState.REWOUND) for one in rejoins)

        wait_until(has_rejoined, _TIMEOUT, "the former source to rejoin", interval=0.1)
        self.wait_protected()

    def post(self, path: str, body: Mapping[str, object]) -> tuple[int, Mapping[str, object]]:
        """POST a command to a running node, and return the response's status and body."""
        status, response = self.cluster.running[0].request("POST", path, body)
        return status, response if isinstance(response, dict) else {}

    def _is_protected(self) -> bool:
        protection = self._protection()
        return protection is not None and protection.state == "protected"

    def _protection(self) -> Protection | None:
        leader = self.cluster.leader()
        return None if leader is None else leader.local_status().protected

    def _source_address(self) -> tuple[str, int] | None:
        source = self.source()
        return None if source is None else ("127.0.0.1", source.port)

    def _ready_node(self) -> tuple[str, int] | None:
        ready = (node for node in self.cluster.running if node.http_status("/readyz") == 200)
        return next(((node.host, node.port) for node in ready), None)
