"""The failover test bed: a source and candidates, a cluster that manages them, and a load balancer for clients."""

import json
import random
import re
import shlex
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from pathlib import Path

import pymysql

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.facts.channels import PROBE_CHANNEL
from kingbus_node.demo.dba import Dba, rejoin_arguments
from kingbus_node.demo.nodes.forwarder import Forwarder
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import START_FENCED, accounts, failover_settings
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.servers.replication import Upstream, replicate, status
from kingbus_node.demo.waiting import wait_until
from support.failover.crash_proxy import CrashProxy
from support.killed_commands import Commands
from support.nodes.processes import ClusterProcess, NodeProcess
from support.testbeds.proxy import CuttingProxy
from support.workloads.repeating import repeating

MYSQL_8_0, MYSQL, MARIADB = "mysql-8.0", "mysql-8.4", "mariadb-10.11"

_TRY_AGAIN, _CANNOT_REWIND = 1, 3
"""Exit codes of ``kingbus source rejoin``."""
_ATTEMPTS = 5


@dataclass(frozen=True)
class Rejoined:
    """How a server became a replica again.

    `action`: "replicating" if it already was one, "rejoined" if it had nothing to undo, "rewound" or "rebuilt".
    `reason`: why it could not be rewound.
    `failures`: the output of the commands that failed and were repeated.
    """

    action: str
    reason: str = ""
    failures: Sequence[str] = ()


@dataclass(frozen=True)
class ProxiedServer:
    """A server as the nodes see it: behind a proxy, so that it can be partitioned from them."""

    port: int
    public_key: Path | None


@dataclass
class FailoverEnv:
    """A test bed.

    `servers`: the first one is the initial source.
    `proxies`: the proxies from the nodes to each server.
    `app_proxy`: routes applications to the source, bypassing those proxies.
    `settings`: the nodes' `source` settings.
    `dba`: runs commands that log in to the servers.
    """

    directory: Path
    servers: list[Server]
    proxies: list[CuttingProxy]
    cluster: ClusterProcess
    replicas: Forwarder
    app_proxy: Forwarder
    settings: dict[str, object]
    dba: Dba

    @classmethod
    def start(
        cls,
        pool,
        release,
        directory,
        *,
        servers=2,
        nodes=3,
        mode="manual",
        options=None,
        rejoin="",
        archive=None,
        failover=None,
        serve=None,
        launch=Server.start,
        last_release=None,
        start_cluster=None,
        shows_crashes=False,
    ) -> FailoverEnv:
        """Start everything and wait until the source is protected. `rejoin`, `archive`, `failover` and `serve` are the
        nodes' settings. `launch` starts a server, and `start_cluster` stands in for `pool.cluster`. The last server
        is of `last_release`, if that is given. With `shows_crashes`, the nodes see a server's crash as they would
        without a proxy.
        """
        options = {**START_FENCED[RELEASES[release].flavor], **(options or {})}
        releases = [*[release] * (servers - 1), last_release or release]
        databases = [launch(pool.new_server(name, options)) for name in releases]
        proxies = [pool.add_proxy(CrashProxy(one)) if shows_crashes else pool.proxy(one.port) for one in databases]
        if len(set(releases)) == 1:
            databases[0].sql(*accounts(databases[0].binaries, rewinds=rejoin == "rewind"))
        else:  # a GRANT of one release can stop the replication of another
            for server in databases:
                server.sql("SET sql_log_bin = 0", *accounts(server.binaries, rewinds=rejoin == "rewind"))
        proxied = ProxiedServer(proxies[0].port, databases[0].public_key)
        settings = failover_settings(directory, databases, [proxy.port for proxy in proxies], mode)
        settings["failover"] |= failover or {}
        if rejoin:
            settings["failover"]["rejoin"] = rejoin
        sections = {"source": settings, "archive": archive, "serve": serve}
        start_cluster = start_cluster or pool.cluster
        cluster = start_cluster(proxied, nodes, {name: section for name, section in sections.items() if section})
        forwarders = Forwarder(lambda: stage.ready_node()), Forwarder(lambda: stage.primary())
        dba = Dba(directory / "dba", databases[0].binaries)
        stage = cls(directory, databases, proxies, cluster, *forwarders, settings, dba)
        for server in databases[1:]:
            stage.make_replica(server)

        def are_readable() -> bool:  # a fenced candidate is promotable, but not while its access mode changes
            return str(stage.view()).count("'door': 'readable'") == servers - 1

        wait_until(are_readable, 90, "the others to be readable", interval=0.1, found=lambda: str(stage.view()))
        stage.wait_protected()
        return stage

    def proxy(self, server: Server) -> CuttingProxy:
        """Return the proxy from the nodes to this server."""
        return self.proxies[self.servers.index(server)]

    def name(self, server: Server) -> str:
        """Return the cluster's name for this server."""
        return f"127.0.0.1:{self.proxy(server).port}"

    def other(self, server):
        """Return the first running server besides this one."""
        return next(other for other in self.servers if other is not server and other.running)

    def node_of(self, server: Server) -> NodeProcess | None:
        """Return the node that a replica is pointed at; None if it is pointed elsewhere, as at the load balancer."""
        port = channel(server)["Port"]
        return next((node for node in self.cluster.nodes if node.port == port), None)

    def cut_off(self, server: Server) -> None:
        """Partition a server from the nodes, but not from its clients."""
        self.proxy(server).target_port = 1  # nothing listens there
        self.proxy(server).cut_now()

    def heal(self) -> None:
        """End all partitions."""
        for server in self.servers:
            self.proxy(server).target_port = server.port

    def ready_node(self) -> tuple[str, int] | None:
        """Return a node that serves replicas."""
        return next(
            ((node.place.host, node.port) for node in self.cluster.running if http_status(node, "/readyz") == 200), None
        )

    def primary(self) -> tuple[str, int] | None:
        """Find the source as a load balancer does, by asking any node about each server."""
        source = self.source()
        return None if source is None else ("127.0.0.1", source.port)

    def source(self) -> Server | None:
        """Return the server that clients should write to; None while there is none."""
        for server in self.servers:
            path = f"/v1/source/primary/{self.name(server)}"
            if any(http_status(node, path) == 200 for node in self.cluster.running):
                return server
        return None

    def wait_source(self, other_than: Server | None = None, timeout: float = 60.0) -> Server:
        """Wait until there is a source."""

        def found() -> Server | None:
            source = self.source()
            return None if source is other_than else source

        return wait_until(found, timeout, "a source", interval=0.1, found=lambda: str(self.view()))

    def view(self) -> Mapping[str, object]:
        """Return ``GET /v1/source/primary`` from any node that responds, or else the error."""
        last_error = "no node runs"
        for node in self.cluster.running:
            try:
                return send_command(node, "GET", "/v1/source/primary")
            except (OSError, CommandRefused) as error:
                last_error = str(error)
        return {"refused": last_error}

    def wait_protected(self, timeout: float = 90.0) -> None:
        """Wait until the source is protected and every candidate can be promoted."""

        def is_protected() -> bool:
            view = self.view()
            protection, candidates = view.get("protected"), view.get("candidates")
            all_able = isinstance(candidates, list) and all(candidate["able"] for candidate in candidates)
            return isinstance(protection, dict) and protection["state"] == "protected" and all_able

        wait_until(is_protected, timeout, "the source to be protected", interval=0.1, found=lambda: str(self.view()))

    def wait_no_promotion(self, timeout: float = 120.0) -> None:
        """Wait until the leader has a writable source and no promotion to run or resume."""

        def is_settled() -> bool:
            view = self.view()
            return view.get("open") is True and view["promotion"] is None

        wait_until(is_settled, timeout, "the promotion to end", interval=0.1, found=lambda: str(self.view()))

    def promote(self, server: Server | None = None, **options: object) -> dict[str, object]:
        """Request a promotion. Raises ``CommandRefused`` or ``OSError``."""
        to = None if server is None else self.name(server)
        node = self.cluster.running[0]
        return send_command(node, "POST", "/v1/source/promote", {"to": to, **options})

    def restart_with(self, **settings: object) -> None:
        """Restart all nodes with these additional `source` settings."""
        self.settings.clear()
        self.settings.update(settings)
        for node in self.cluster.nodes:
            node.kill()
            node.launch()
        self.cluster.wait_leader()

    def rejoin_arguments(self, server: Server, *options: str) -> list[str]:
        """Return the arguments of ``kingbus source rejoin``, for `dba`."""
        return rejoin_arguments(self.cluster.running[0], self.name(server), *options)

    def rebuild_options(self, method: str = "auto") -> list[str]:
        """Return the options that rebuild a server from the source."""
        return ["--rebuild", "--yes", "--from", f"127.0.0.1:{self.wait_source().port}", "--method", method]

    def rejoin(
        self, server: Server, commands: Commands | None = None, method: str = "auto", refused: str = ""
    ) -> Rejoined:
        """Make a server other than the source a replica again: rewind it, or else rebuild it by `method`. `refused` is
        why an automatic rewind was, if it was.
        """
        server.start()
        replica_status = status(server)
        if replica_status is not None and not replica_status.broken and not refused:
            return Rejoined("replicating")
        commands = commands or Commands(self.dba, random.Random(), kills=(0,))
        saved = Path(tempfile.mkdtemp(prefix="errant-", dir=self.dba.directory))
        failures: list[str] = []

        def run(*options: str) -> dict[str, object] | None:
            arguments = self.rejoin_arguments(server, *options, "--save-dir", str(saved), "-o", "json")
            output = commands.run(arguments, options[0], exit_codes=(0, _TRY_AGAIN, _CANNOT_REWIND))
            if commands.exit_code == _TRY_AGAIN:  # for instance during an election
                failures.append(commands.transcript)
                assert len(failures) < _ATTEMPTS, "".join(failures)
                return None
            return json.loads(output)

        if refused:
            result = {"action": "refused", "reason": refused}
        else:
            result = wait_until(lambda: run("--rewind"), 300, "a rewind or its refusal", interval=1)
        if result["action"] == "refused":
            with supervised(server):
                wait_until(lambda: run(*self.rebuild_options(method)), 300, "a rebuild", interval=1)
            return Rejoined("rebuilt", str(result["reason"]), failures)
        # A run that was killed may have left nothing to undo for the last one.
        has_saved = any(saved.iterdir())
        assert has_saved or result["action"] == "rejoined", commands.transcript
        return Rejoined("rewound" if has_saved else "rejoined", "", failures)

    def make_replica(self, server: Server) -> None:
        """Set up a new replica by hand, read-only because the cluster has no account on it yet."""
        if server.flavor is Flavor.MYSQL:  # MariaDB has read_only in its my.cnf
            server.sql("SET GLOBAL read_only = 1")
        replicate(server, Upstream(self.replicas.port))

    def try_rejoin(self, server: Server) -> bool:
        """Ask the cluster to make it a replica. Return False if that should be retried. Raises ``CommandRefused``."""
        try:
            send_command(self.cluster.running[0], "POST", "/v1/source/readmit", {"server": self.name(server)})
        except CommandRefused as refusal:
            if (
                "a promotion is" in str(refusal)
                or "leader" in str(refusal)
                or "cannot reach" in str(refusal)
                or "cannot query the server" in str(refusal)
            ):
                return False
            raise
        return True

    def close(self) -> None:
        """Close the proxies. The pool owns everything else."""
        self.app_proxy.close()
        self.replicas.close()


class CommandRefused(Exception):
    """A node's refusal, with its message."""


def supervised(server: Server) -> AbstractContextManager[None]:
    """Restart the server inside the context whenever it has ended, as systemd would. A clone needs that."""
    return repeating(server.start, 0.1)


def channel(server: Server) -> dict[str, object]:
    """Return a replica's status, without the Source_, Replica_, Master_ or Slave_ that begins a column's name."""
    (row,) = (row for row in server.table("SHOW REPLICA STATUS") if row.get("Channel_Name") != PROBE_CHANNEL)
    return {re.sub("^(Source|Replica|Master|Slave)_", "", name): value for name, value in row.items()}


def http_status(node: NodeProcess, path: str) -> int | None:
    """Return the HTTP status of a node's response; None if it does not respond."""
    return node.http_status(path)


def send_command(
    node: NodeProcess, method: str, path: str, body: Mapping[str, object] | None = None
) -> dict[str, object]:
    """Return a node's response. Raises ``CommandRefused``, or ``OSError`` if it does not respond."""
    status, response = node.request(method, path, body)
    if not status:
        raise OSError(f"{node!r} does not answer")
    found = response if isinstance(response, dict) else {}
    if status >= 300:
        raise CommandRefused(found.get("detail"))
    return found


def wait_standby_sessions(cluster):
    """Wait until every running node is logged in to the source, ready to take over."""
    for node in cluster.running:
        wait_until(lambda node=node: node.local_status().source.standby_session, 90, "a reserve session", interval=0.1)


def wait_unprotected_reason(stage, text):
    """Wait until this text is among the reasons why the source is not protected."""
    wait_until(lambda: text in str(stage.view().get("protected")), 90, text, found=lambda: str(stage.view()))


def follow_advice(stage, text, code=0):
    """Wait until status gives this reason, and run the first command that it names."""

    def find():
        return re.search(f"{text}[^`]*`kingbus ([^`]+)`", str(stage.view().get("protected")))

    command = shlex.split(wait_until(find, 90, text, found=lambda: str(stage.view()))[1])
    options = ["--defaults-file", "my.cnf", "--admin", f"127.0.0.1:{stage.cluster.running[0].admin_port}"]
    answer = ["--yes"] if "--rebuild" in command else []
    return Commands(stage.dba, random.Random(), kills=(0,)).run([*command, *options, *answer], text, exit_codes=(code,))


def log_of(stage):
    """Return the state of the log, with its metadata, as text."""
    return send_command(stage.cluster.running[0], "GET", "/v1/serving")["log"]


def has_waiting_commit(source):
    """Return whether a commit waits for an acknowledgement."""
    return any("semi-sync ACK" in str(row[6]) for row in source.sql("SHOW PROCESSLIST"))


def execute_quietly(connection, sql):
    """Run a statement whose result does not matter."""
    with suppress(pymysql.MySQLError, OSError, ValueError):
        connection.cursor().execute(sql)
