"""The source of the recorded backups and journals, shared by `record.py` and the tests that open them."""

import os
import signal
import sys
from pathlib import Path

import yaml
from support.commands import run
from support.jobs.adding_replicas import Shop
from support.jobs.archives import wait_archived
from support.testbeds.chain import NO_GTIDS

from compatibility.observe import MARIADB, TIMEOUT
from compatibility.versions import released_environment
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.waiting import wait_until

SERVERS = {MARIADB: {}, "mysql-8.4": NO_GTIDS}
"""The options of each kind of source, and of the servers that are filled from it."""
FILLED = {"server-id": 70, "max-allowed-packet": "16M"}
LOADING = "^RESET (MASTER|BINARY LOGS)"
REPLICATING = f"{LOADING}\n^START (SLAVE|REPLICA)"  # a restore also tries its channel before the load
"""Statements after which a command is killed: while the server has no whole copy, and once it has one."""
LOADED = f"{LOADING}\n^RESET (SLAVE|REPLICA)"
"""The end of a load, before the command has recorded it."""


def run_until(release, server, pattern, arguments, cwd=None):
    """Run the release's CLI until it has sent a statement that matches `pattern`."""
    path = f"{server.binaries.dump.parent}{os.pathsep}{os.environ['PATH']}"
    environment = released_environment(release) | {"PATH": path}
    program = Path(__file__).with_name("killed_command.py")
    done = run(sys.executable, program, pattern, *arguments, env=environment, cwd=cwd, check=False)
    assert done.returncode == -signal.SIGKILL, done.stdout + done.stderr


def write_config(directory: Path, server_release: str) -> Path:
    """Write and return the configuration for the bucket in `directory`. MariaDB's backups are encrypted."""
    archive: dict[str, object] = {"url": (directory / "bucket").as_uri()}
    if server_release == MARIADB:
        (directory / "keys").write_text(f"plain\n{bytes(range(32)).hex()}\n")
        archive["encryption"] = {"key_file": str(directory / "keys")}
    (directory / "kingbus.yaml").write_text(yaml.safe_dump({"archive": archive}))
    return directory / "kingbus.yaml"


class Site(Shop):
    """A source that has the same rows, GTIDs and binlog position in every run."""

    def __init__(self, pool, server_release):
        super().__init__(pool, server_release, options=SERVERS[server_release])
        # MySQL's manual would be most of a dump, and MariaDB's first proxy privilege names this machine.
        emptied = ("help_topic", "help_keyword", "help_relation") if self.is_mysql else ("proxies_priv",)
        self.source.sql("SET sql_log_bin = 0", *(f"DELETE FROM mysql.{table}" for table in emptied))
        self.source.sql(
            # ba3d801 dumps these rows in the order of the index, and not as they are stored.
            "CREATE TABLE shop.link (a INT, b INT, KEY (a, b))",
            "INSERT INTO shop.link VALUES (9, 1), (5, 2)",
            # This is enough for a dump of two parts, which is stored with an outline.
            "CREATE TABLE shop.scans (id INT PRIMARY KEY, body MEDIUMTEXT)",
            *(f"INSERT INTO shop.scans VALUES ({number}, REPEAT('x', 500000))" for number in range(10)),
            "FLUSH BINARY LOGS",
        )
        self.archive()
        self.names = {"source": self.source.port, "node": self.node.port}

    def archive(self):
        if not self.is_mysql:
            super().archive()
            return

        def has_all():
            file, offset, *_ = self.source.sql("SHOW BINARY LOG STATUS")[0]
            last = self.node.request("GET", "/v1/binlogs")[1][-1]
            return (last["name"], last["size"]) == (text(file), int(offset))

        wait_until(has_all, TIMEOUT, "the node to have all transactions")
        wait_archived(self.node)
