"""Logical backups of the workload, and new servers that are restored from them."""

import subprocess
from pathlib import Path

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool


def from_backup(dump: bytes, flavor: Flavor, pool: Pool) -> Server:
    """Start a new server, and load `dump` into it."""
    host = pool.server(SOURCE[flavor])
    client = host.binaries.server.parent / ("mysql" if flavor is Flavor.MYSQL else "mariadb")
    command: list[str | Path] = [client, "--no-defaults", "--host=127.0.0.1", f"--port={host.port}", "--user=root"]
    subprocess.run(command, input=dump, check=True, timeout=240)
    if flavor is Flavor.MARIADB:
        host.sql("RESET MASTER")  # the dump itself is no history
    return host


def backup(source: Server) -> bytes:
    gtid = "--set-gtid-purged=ON" if source.flavor is Flavor.MYSQL else "--gtid"
    position = "--source-data=2" if source.flavor is Flavor.MYSQL else "--master-data=1"
    command: list[str | Path] = [
        source.binaries.dump,
        "--no-defaults",
        "--host=127.0.0.1",
        f"--port={source.port}",
        "--user=root",
    ]
    command += ["--single-transaction", "--routines", gtid, position, "--databases", "w"]
    return subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=240).stdout
