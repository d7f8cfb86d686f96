"""A cluster with servers of its own, which is a standby of another server or cluster, or can become one."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import yaml

from kingbus_node.api.cluster import Status
from kingbus_node.demo.nodes.forwarder import Forwarder
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server
from kingbus_node.demo.servers.managed import START_FENCED, accounts, failover_settings
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.servers.replication import Upstream, replicate
from kingbus_node.demo.waiting import wait_until
from support.commands import kingbus
from support.failover.testbed import http_status, send_command
from support.nodes.processes import ClusterProcess, NodeProcess

READ_PRIVILEGES = "SELECT, SHOW VIEW, TRIGGER, EVENT, LOCK TABLES, PROCESS /*M! , SLAVE MONITOR */"
"""With these, the account that reads an external source's binlog can also compare that server, and take over."""


def standby_section(
    directory: Path, ports: Sequence[int], user: str = REPLICATION_USER, password: str = REPLICATION_PASSWORD
) -> dict[str, object]:
    """Return ``source.standby`` for a source at these ports, and write the file with its password."""
    directory.mkdir(parents=True, exist_ok=True)
    file = directory / "standby.password"
    file.write_text(password)
    endpoints = [f"127.0.0.1:{port}" for port in ports]
    return {"endpoints": endpoints, "user": user, "password_file": str(file), "get_public_key": True}


def name(server: Server | NodeProcess) -> str:
    return f"127.0.0.1:{server.port}"


@dataclass
class Site:
    """A cluster and its own servers. `settings` is the nodes' section ``source``."""

    directory: Path
    servers: list[Server]
    cluster: ClusterProcess
    settings: dict[str, object]

    @classmethod
    def start(
        cls, pool, release, directory, standby=None, *, servers=2, nodes=1, number=1, mode="manual", failover=None
    ) -> Site:
        """Start empty servers that have the nodes' accounts outside their binlogs, and then the cluster.

        Without the section `standby`, the first server is the source. Sites need different values of `number`.
        """
        own = [pool.server(release, START_FENCED[RELEASES[release].flavor]) for _ in range(servers)]
        rewinds = (failover or {}).get("rejoin") == "rewind"
        for server in own:
            server.sql("SET sql_log_bin = 0", *accounts(server.binaries, rewinds=rewinds))
        settings = failover_settings(directory, own, [server.port for server in own], mode)
        settings["failover"] |= failover or {}
        settings["server_id"] = 900_000 + 100 * number
        if standby is not None:
            settings["standby"] = standby
        cluster = pool.cluster(own[0], nodes, {"source": settings, "serve": {"server_id": 900_001 + 100 * number}})
        return cls(directory, own, cluster, settings)

    @property
    def node(self) -> NodeProcess:
        return self.cluster.running[0]

    @property
    def ports(self) -> list[int]:
        return [node.port for node in self.cluster.nodes]

    def status(self) -> Status:
        return self.cluster.wait_leader().local_status()

    def wait(self, condition, what: str, timeout: float = 90.0) -> Status:
        """Wait until the leader's status meets the condition, and return it."""

        def found() -> Status | None:
            status = self.status()
            return status if condition(status) else None

        return wait_until(found, timeout, what, interval=0.1, found=lambda: self.run("status", check=False).stdout)

    def replay_log(self, servers: Sequence[Server] | None = None, *, is_compared: bool = True) -> None:
        """Stand in for a fill: let empty servers replay the whole log, which must have all of the source's data."""
        for server in self.servers if servers is None else servers:
            replicate(server, Upstream(self.node.port))
            if is_compared:
                self.record_comparison(server)

    def record_comparison(self, server: Server) -> None:
        def is_polled(status: Status) -> bool:
            return any(one.server == name(server) and one.state == "up" for one in status.servers)

        self.wait(is_polled, f"a poll of {name(server)}")
        if server.flavor.value == "mariadb":
            identity = f"server_id:{server.value('SELECT @@server_id')}"
        else:
            identity = f"uuid:{server.value('SELECT @@server_uuid')}"
        self.post("/v1/source/comparisons", {"identity": identity, "seconds": 0, "equal": True})

    def wait_ready(self) -> Status:
        """Wait until the standby could take over, and all its servers take reads."""

        def is_ready(status: Status) -> bool:
            return bool(status.standby and status.standby.ready) and all(one.takes_reads for one in status.servers)

        return self.wait(is_ready, "the standby to be ready")

    def wait_protected(self) -> Status:
        def is_protected(status: Status) -> bool:
            are_ready = all(one.state == "up" and not one.obstacle for one in status.servers)
            return bool(status.protected and status.protected.state == "protected") and are_ready

        return self.wait(is_protected, "the source to be protected")

    def source(self) -> Server | None:
        """Return the server to which applications are routed."""
        for server in self.servers:
            if any(http_status(node, f"/v1/source/primary/{name(server)}") == 200 for node in self.cluster.running):
                return server
        return None

    def post(self, path: str, body: Mapping[str, object] | None = None) -> dict[str, object]:
        """Raises CommandRefused."""
        return send_command(self.node, "POST", path, body or {})

    def run(self, *arguments: str, **options):
        return kingbus(self.node, *arguments, **options)

    def configure(self, **settings: object) -> None:
        """Change keys of the section ``source`` on the running nodes. None removes one."""
        self.settings.update(settings)
        for key in [key for key, value in self.settings.items() if value is None]:
            del self.settings[key]
        for node in self.cluster.nodes:
            (node.directory / "kingbus.yaml").write_text(yaml.safe_dump(node.configuration(), sort_keys=False))
        for node in self.cluster.running:
            send_command(node, "POST", "/v1/config/reload")


def application_port(request, sites: Sequence[Site]) -> int:
    """Return a port that leads to the source of the first of these sites that has one."""

    def route():
        source = next(filter(None, (site.source() for site in sites)), None)
        return None if source is None else ("127.0.0.1", source.port)

    forwarder = Forwarder(route)
    request.addfinalizer(forwarder.close)
    return forwarder.port


def wait_for_commits(ledger) -> None:
    before = ledger.progress
    wait_until(lambda: ledger.progress > before + 5, 60, "commits")
