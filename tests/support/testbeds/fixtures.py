"""The fixtures `pool` and `module_pool`, which own the servers, nodes and proxies of a test or a module.

The report of a failed test includes the end of each of their logs.
"""

import signal
import subprocess
import threading
from collections.abc import Generator, Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace

import pymysql
import pytest

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import Settings, SourceServer
from kingbus_node.demo.servers.instance import Options, Server
from kingbus_node.demo.servers.releases import ensure
from support.forking import client as forking
from support.nodes.keys import install_keys
from support.nodes.processes import ClusterProcess, NodeProcess, Placement
from support.testbeds.proxy import CuttingProxy

_OPEN_POOLS = pytest.StashKey[list["Pool"]]()

LEAN_MYSQL: Options = {
    "innodb-flush-method": "nosync",
    "innodb-log-writer-threads": "OFF",
    "innodb-sync-spin-loops": 0,
    "innodb-read-io-threads": 1,  # the start of each thread is awaited in a busy loop
    "innodb-write-io-threads": 1,
    "innodb-purge-threads": 1,
    "innodb-log-buffer-size": "8M",
    "innodb-buffer-pool-load-at-startup": "OFF",
}
"""Saves CPU time in tests, which kill servers but never cut the power. Benchmarks need servers that do sync.

The doublewrite buffer must stay on: even a kill can tear the page that is being written.
"""


class Pool:
    """Servers, nodes and proxies in one directory, with distinct server ids and free ports."""

    def __init__(self, directory: Path, *, fork_nodes: bool = False, mysql_options: Options | None = None) -> None:
        """`fork_nodes` starts nodes faster, see `support.forking`. `mysql_options` apply to MySQL 8+."""
        self.directory = directory
        self._fork_nodes = fork_nodes
        self._mysql_options = mysql_options or {}
        self._servers: list[Server] = []
        self._nodes: list[NodeProcess] = []
        self._proxies: list[CuttingProxy] = []
        self._clusters = 0
        self._numbering = threading.Lock()

    def server(self, release: str, options: Options | None = None, port: int | None = None) -> Server:
        """Start a server of a release in `RELEASES`, by default on a free port."""
        return self.new_server(release, options, port).start()

    def new_server(self, release: str, options: Options | None = None, port: int | None = None) -> Server:
        """Like `server`, without starting it. Thread-safe."""
        binaries = ensure(release)
        if binaries.flavor is Flavor.MYSQL and not binaries.release.is_mysql_5:
            options = {**self._mysql_options, **(options or {})}
        with self._numbering:
            server_id = len(self._servers) + 1
            directory = self.directory / f"{release}-{server_id}"
            self._servers.append(Server(binaries, directory, server_id=server_id, port=port, options=options))
            return self._servers[-1]

    def add(self, server: Server) -> Server:
        """Start a server that the test has created. The pool kills it."""
        self._servers.append(server)
        return server.start()

    def node(self, source: Server, settings: Settings | None = None, *, ready: bool = True) -> NodeProcess:
        """Start a node that replicates from `source`."""
        name = f"node-{len(self._nodes) + 1}"
        node = NodeProcess(source, self.directory / name, name=name, settings=settings)
        self._adopt(node)
        return node.start(ready=ready)

    def cluster(
        self, source: SourceServer, size: int = 3, settings: Settings | None = None, places: Sequence[Placement] = ()
    ) -> ClusterProcess:
        """Start a cluster that replicates from `source`."""
        self._clusters += 1
        directory = self.directory / f"cluster-{self._clusters}"
        cluster = ClusterProcess(source, directory, size=size, settings=settings, places=places)
        for node in cluster.nodes:
            self._adopt(node)
        return cluster.start()

    def _adopt(self, node: NodeProcess) -> None:
        """Take ownership of the node, and give it ready-made keys that no other node of the pool has."""
        install_keys(node.data / "keys", len(self._nodes))
        self.own(node)

    def own(self, node: NodeProcess) -> None:
        """Take a node that the test has created. The pool kills it."""
        if self._fork_nodes:
            node.execute = forking.fork_or_execute
        self._nodes.append(node)

    def proxy(self, target_port: int, host: str = "127.0.0.1") -> CuttingProxy:
        """Start a proxy on `host` that forwards to a loopback port."""
        return self.add_proxy(CuttingProxy(target_port, host))

    def add_proxy[Proxy: CuttingProxy](self, proxy: Proxy) -> Proxy:
        """Take a proxy that the test has created. The pool closes it."""
        self._proxies.append(proxy)
        return proxy

    def logs(self) -> Iterator[tuple[str, str]]:
        """Yield a title and a text: first for what each running server is doing, then for the end of each log."""
        for server in self._servers:
            if server.running:
                yield f"busy sessions of {server!r}", _busy_sessions(server)
        for server in self._servers:
            yield f"log of {server!r}", server.log_tail()
        for node in self._nodes:
            yield f"log of {node!r}", node.log_tail()

    def close(self) -> None:
        for node in self._nodes:
            node.kill()
        for proxy in self._proxies:
            proxy.close()
        for server in self._servers:
            server.kill()


def _busy_sessions(server: Server) -> str:
    """A server that hangs logs nothing, so only asking it shows that."""
    options = {"connect_timeout": 5, "read_timeout": 5, "ssl_disabled": True}
    try:
        with pymysql.connect(host="127.0.0.1", port=server.port, user="root", **options) as connection:
            cursor = connection.cursor()
            cursor.execute("SHOW PROCESSLIST")
            return "\n".join(str(row) for row in cursor if row[7] not in (None, "SHOW PROCESSLIST")) or "none"
    except (pymysql.MySQLError, OSError) as error:
        return f"cannot be listed: {error}"


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    forking.forks_commands = item.get_closest_marker("exec_nodes") is None


@pytest.fixture(scope="session", autouse=True)
def _fork_child_processes() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        stand_in = SimpleNamespace(Popen=forking.start_child, TimeoutExpired=subprocess.TimeoutExpired)
        patch.setattr("kingbus_node.util.children.subprocess", stand_in)
        yield


def _pool(request: pytest.FixtureRequest, directory: Path) -> Iterator[Pool]:
    pool = Pool(directory, fork_nodes=request.node.get_closest_marker("exec_nodes") is None, mysql_options=LEAN_MYSQL)
    pools = request.config.stash.setdefault(_OPEN_POOLS, [])
    pools.append(pool)
    try:
        yield pool
    finally:
        pools.remove(pool)
        pool.close()


@pytest.fixture
def pool(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Pool]:
    """Yield a pool for one test."""
    yield from _pool(request, tmp_path)


@pytest.fixture(scope="module")
def module_pool(request: pytest.FixtureRequest, module_directory) -> Iterator[Pool]:
    """Yield a pool that the tests of a module share."""
    yield from _pool(request, module_directory("pool"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the logs of all servers and nodes to the report of a test that failed."""
    report = yield
    if report.failed:
        for pool in item.config.stash.get(_OPEN_POOLS, []):
            report.sections.extend(pool.logs())
    return report


def pytest_configure() -> None:
    """Treat SIGTERM like Ctrl-C, so that fixtures are torn down and no server is left running.

    pytest-xdist stops its workers with SIGINT, which a background run would otherwise inherit as ignored.
    """
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.default_int_handler)
