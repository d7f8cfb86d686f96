"""A source with a node, on which tests make mistakes in the database ``d``, and run ``kingbus binlogs undo``."""

import json
import re
import shlex
import time
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from unit.cli.runner import kingbus

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.waiting import wait_until
from support.jobs.undoing import contents
from support.nodes.processes import NodeProcess

MYSQL = ["mysql-8.4", "mysql-5.7", "mysql-8.0", "mysql-9.7"]
MARIADB = ["mariadb-10.11", "mariadb-11.8"]


def rows_of(server):
    """Return the rows of each table. MySQL 5.7's checksum of a table with JSON changes by itself."""
    return {table: rows for table, (rows, _) in contents(server, "d").items()}


def advised_undo(messages):
    """Return the words after ``kingbus`` of the undo that the messages end with, or None."""
    found = re.search(r"`kingbus (binlogs undo .*)`$", messages.strip())
    return found and shlex.split(found[1])


@dataclass
class UndoSite:
    source: Server
    node: NodeProcess
    directory: Path

    @classmethod
    def start(cls, pool, release, options=None):
        source = pool.server(release, options)
        return cls(source, pool.node(source), source.directory)

    @property
    def release(self):
        return self.source.binaries.release.name

    @property
    def is_mariadb(self):
        return self.source.flavor is Flavor.MARIADB

    def emptied(self):
        self.source.sql("SET foreign_key_checks = 0", "DROP DATABASE IF EXISTS d", "CREATE DATABASE d CHARSET utf8mb4")
        return self

    def run(self, script):
        """Run statements that are separated by "; ", and return the rows of the last."""
        return self.source.sql("USE d", *filter(None, script.split("; ")))

    def end(self):
        name, size, *_ = self.source.sql("SHOW BINARY LOGS")[-1]
        return text(name), size

    def events_since(self, start):
        """Return the position, the type and the description of each event from a position of the last file."""
        rows = self.source.sql(f"SHOW BINLOG EVENTS IN '{start[0]}' FROM {start[1]}")
        return [(position, text(kind), text(info)) for _, position, kind, _, _, info in rows]

    def rotate(self):
        """Start a new file, and wait for the checkpoint that MariaDB adds to it in the background."""
        self.run("FLUSH BINARY LOGS")
        file = self.end()[0]

        def has_checkpoint():
            return ("Binlog_checkpoint", file) in [event[1:] for event in self.events_since((file, 4))]

        if self.is_mariadb:
            wait_until(has_checkpoint, 90, f"the checkpoint of {file}")

    def mistake(self, script):
        """Run a script, and return the names of its transactions."""
        start = self.end()
        self.run(script)
        return self.transactions_since(start)

    def transactions_since(self, start):
        names = []
        for position, kind, info in self.events_since(start):
            if kind == "Anonymous_Gtid":
                names.append(f"{start[0]}:{position}")
            elif kind == "Gtid":
                names.append(info.split("'")[1] if "GTID_NEXT" in info else info.split("GTID ")[1].split()[0])
        return names

    def arguments(self, *arguments, user="root"):
        file = self.directory / f"{user}.cnf"
        file.write_text(f"[client]\nuser={user}\n")
        admin = f"http://127.0.0.1:{self.node.admin_port}"
        return [
            "binlogs",
            "undo",
            *arguments,
            f"--defaults-file={file}",
            f"--save-dir={self.directory}",
            "--admin",
            admin,
        ]

    def command(self, *arguments, user="root"):
        result = kingbus(*self.arguments(*arguments, user=user))
        if not isinstance(result.exception, SystemExit | None):
            raise result.exception
        return result

    def undo(self, *arguments, code=0, user="root"):
        """Run the command without a question, and return its JSON and, as "stderr", its messages."""
        result = self.command(*arguments, "--yes", "-o", "json", user=user)
        assert result.exit_code == code, result.output
        return json.loads(result.stdout or "{}") | {"stderr": result.stderr}

    def follow_advice(self, result):
        """Run the command that a failed `undo` has printed."""
        done = kingbus(*advised_undo(result["stderr"]))
        assert done.exit_code == 0, done.output

    def rows(self):
        return rows_of(self.source)

    @contextmanager
    def unchanged(self):
        """Assert that the block changes no table, and logs nothing."""
        before = self.rows(), self.end()
        yield
        assert (self.rows(), self.end()) == before


def now(site):
    """Return a time between the earlier and the later commits. MariaDB logs only seconds."""
    moment = int(time.time()) + 1 if site.is_mariadb else time.time()
    wait_until(lambda: time.time() > moment, 90, "the next second")
    return moment
