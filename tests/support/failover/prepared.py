"""A failover test bed that is set up as a DBA would: by ``kingbus source prepare``, from the vendor's defaults."""

import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.dba import Dba
from kingbus_node.demo.nodes.forwarder import Forwarder
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.releases import ensure
from support.commands import run
from support.failover.administrator import start_from_directory
from support.failover.crash_proxy import CrashProxy
from support.failover.testbed import FailoverEnv, ProxiedServer
from support.forking.client import KINGBUS
from support.servers.stock import StockServer, option_lines
from support.testbeds.fixtures import LEAN_MYSQL, Pool

_MANUAL_STEPS = 3
"""The exit code with which `prepare` asks for lines in my.cnf."""
_MAX_RUNS = 3


def start_stock_servers(pool: Pool, release: str, option_files: Sequence[str]) -> list[StockServer]:
    """Start a server for each of `option_files`: the lines that the DBA has put into its my.cnf."""

    def start(number: int, lines: str) -> StockServer:
        server = StockServer(ensure(release), pool.directory / f"server-{number}")
        if server.flavor is Flavor.MYSQL:
            server.options = {**LEAN_MYSQL, "performance-schema": "ON"}  # the vendor's default
        server.directory.mkdir()
        (server.directory / "my.cnf").write_text(f"[mysqld]\nmax_connect_errors = 100\n{lines}")
        return pool.add(server)

    with ThreadPoolExecutor() as threads:
        return list(threads.map(start, range(1, len(option_files) + 1), option_files))


def start_prepared(pool: Pool, servers: list[StockServer], options: Sequence[str] = ()) -> FailoverEnv:
    """Prepare the servers for automatic failover, and start three nodes with the resulting `source` settings.

    `options` are further ones of `prepare`. The first server is the source. The others are still empty afterwards.
    """
    directory, dba = pool.directory / "cluster", Dba(pool.directory / "dba", servers[0].binaries)
    proxies = [pool.add_proxy(CrashProxy(server)) for server in servers]
    _prepare(dict(zip(proxies, servers, strict=True)), directory, dba.directory, options)
    settings = yaml.safe_load((directory / "kingbus.yaml").read_text())["source"]
    # A busy machine must not cause leader changes.
    sections = {"source": settings, "serve": {"workers": 1}, "raft": {"election_timeout": "2s"}}
    cluster = start_from_directory(pool, directory, ProxiedServer(proxies[0].port, None), 3, sections)
    forwarders = Forwarder(lambda: testbed.ready_node()), Forwarder(lambda: testbed.primary())
    testbed = FailoverEnv(directory, servers, proxies, cluster, *forwarders, settings, dba)
    return testbed


def _prepare(servers: dict[CrashProxy, StockServer], directory: Path, home: Path, options: Sequence[str]) -> None:
    """Run `prepare`, add the lines that it prints and restart those servers, until it has nothing more to ask for."""
    source, *candidates = (f"127.0.0.1:{proxy.port}" for proxy in servers)
    no_node = ReservedPort()  # the default address could be that of another cluster
    command = [
        *(*KINGBUS, "source", "prepare", source, *(f"--candidate={name}" for name in candidates)),
        *("--failover=automatic", f"--to={directory}", "--defaults-file=my.cnf", *options),
        f"--admin=http://127.0.0.1:{no_node.number}",
    ]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("KINGBUS_ADMIN")}
    for _ in range(_MAX_RUNS):
        done = run(*command, check=False, cwd=home, env=environment)
        with (home / "prepare.log").open("a") as log:
            log.write(output := done.stderr + done.stdout)
        if done.returncode != _MANUAL_STEPS:
            break
        for proxy, server in servers.items():
            if lines := option_lines(output, proxy):
                server.restart_with(lines)
    assert done.returncode == 0, f"`kingbus source prepare` exited with {done.returncode}:\n{output}"
