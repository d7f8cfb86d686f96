"""Clients that start at a given place and follow the inserts into `shop`, with columns `id`, `label` and `written`.

A library's program reads a file of `name=value` lines: port, user, password, flavor, server_id, tables, and the fields
of `Start`. It prints a transaction's rows at the commit, as `cdc_tools` describes, and takes that as its checkpoint;
ZongJi's program does so only now and then. It exits at error 1236. After any other error from the server, or a lost
connection, it resumes from the checkpoint.
"""

import re
import sys
import time
from dataclasses import asdict, dataclass
from enum import StrEnum
from importlib.metadata import version
from pathlib import Path

from clients import programs
from clients.cdc_tools import Canal, FlinkCdc, Tool
from clients.recipes import USER
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER


class By(StrEnum):
    GTID = "GTID"
    POSITION = "position"
    TIME = "time"


@dataclass(frozen=True)
class Start:
    """Where to start: after `gtids`, at `position` in `file`, or at the Unix `time`.

    Without a position, `file` is the server's first file.
    """

    file: str
    position: int | None = None
    gtids: str | None = None
    time: int | None = None

    def __str__(self):
        if self.time is not None:
            return f"time {self.time}"
        return self.gtids or f"{self.file}:{self.position}"


class Follower(Tool):
    """A client of a server of the same release as `server`. Only some clients limit themselves to `tables`."""

    starts = (By.GTID, By.POSITION)
    releases = ("mysql", "mariadb")
    """The client can read the releases whose names begin with one of these."""
    resumes = True
    repeats_rows = False
    """Whether the client may deliver a row again after it has resumed."""
    reads_compressed = False
    """Whether the client can read MySQL's compressed transactions."""

    def __init__(self, server, directory, server_id, start, tables):
        super().__init__(None, server, directory)
        self._server_id = server_id
        self._start = start
        self._only_tables = tables

    def arguments(self, recipes):
        settings = {
            "port": recipes.port,
            "user": USER,
            "password": recipes.password,
            "flavor": self._source.flavor.name.lower(),
            "server_id": self._server_id,
            "tables": ",".join(self._only_tables),
            **asdict(self._start),
        }
        lines = [f"{name}={value}\n" for name, value in settings.items() if value is not None]
        return [self._write_settings("".join(lines))]


class PythonFollower(Follower):
    """Uses `only_tables`. For a start by time, it reads from the first file with `skip_to_timestamp`."""

    name = "python-mysql-replication"
    starts = tuple(By)

    def _build(self):
        return (sys.executable, str(Path(__file__).parent / "python" / "follower.py")), version("mysql-replication")


class SearchingPythonFollower(PythonFollower):
    """Starts in the last file that is older than the time, like Flink CDC but without the cost of a JVM."""

    name = "python-mysql-replication with a file search"
    starts = (By.TIME,)

    def _write_settings(self, text):
        return super()._write_settings(f"{text}search=true\n")


class ZongJiFollower(Follower):
    name = "ZongJi"
    starts = (By.POSITION,)

    def _build(self):
        return programs.zongji_follower()


class GoFollower(Follower):
    name = "go-mysql"

    def _build(self):
        return programs.go_follower()


class JavaFollower(Follower):
    name = "mysql-binlog-connector-java"

    def _build(self):
        return programs.java_follower()


class VitessFollower(Follower):
    """The streamer of VReplication, with a filter for `tables`."""

    name = "Vitess"
    starts = (By.GTID,)
    releases = ("mysql-8",)
    reads_compressed = True

    def _build(self):
        return programs.vitess_follower()


class MysqlbinlogFollower(Follower):
    """`mysqlbinlog --stop-never`, or the same with `mariadb-binlog`."""

    name = "mysqlbinlog"
    starts = tuple(By)
    resumes = False
    reads_compressed = True
    _ROW = re.compile(r"### INSERT INTO `shop`.`(\w+)`\n### SET\n### +@1=(\d+)\n### +@2='(.*)'\n### +@3=(\d+)\n")
    _unparsed = ""

    def _build(self):
        binaries = self._source.binaries
        return (str(binaries.binlog), "--no-defaults"), binaries.version

    def arguments(self, recipes):
        is_mysql = self._source.flavor is Flavor.MYSQL
        id_option = "--connection-server-id" if is_mysql else "--stop-never-slave-server-id"
        address = ["--host=127.0.0.1", f"--port={recipes.port}"]
        # A user with pass-through would lose its session if the source went down before the dump has begun.
        login = [f"--user={REPLICATION_USER}", f"--password={REPLICATION_PASSWORD}"]
        if is_mysql:
            login.append("--get-server-public-key")
        output = ["--verbose", "--base64-output=decode-rows", "--database=shop"]
        stream = ["--stop-never", f"{id_option}={self._server_id}"]
        return [*address, *login, *output, *stream, *self._start_options(), self._start.file]

    def _start_options(self):
        start = self._start
        if start.time is not None:
            return ["--read-from-remote-server", time.strftime("--start-datetime=%F %T", time.localtime(start.time))]
        if start.gtids is not None and self._source.flavor is Flavor.MYSQL:
            return ["--read-from-remote-source=BINLOG-DUMP-GTIDS", f"--exclude-gtids={start.gtids}"]
        return ["--read-from-remote-server", f"--start-position={start.gtids or start.position}"]

    def new_changes(self):
        text = self._unparsed + b"".join(self._new_lines()).decode(errors="replace")
        rows = list(self._ROW.finditer(text))
        self._unparsed = text[rows[-1].end() :] if rows else text
        return [{"table": row[1], "data": {"id": row[2], "label": row[3], "written": row[4]}} for row in rows]


class FlinkFollower(FlinkCdc, Follower):
    """The manual's recipe, with a start time."""

    starts = (By.TIME,)
    releases = ("mysql-8.0",)
    repeats_rows = True

    def _adapt(self, recipe):
        recipe = recipe.replace("StartupOptions.initial()", f"StartupOptions.timestamp({self._start.time * 1000}L)")
        return recipe.replace("5410-5413", f"{self._server_id}-{self._server_id + 3}")


class CanalFollower(Canal, Follower):
    """The manual's recipe, with a start time."""

    starts = (By.TIME,)
    releases = ("mysql-8.0", "mariadb-10.11")
    repeats_rows = True

    def _write_settings(self, text):
        text += f"canal.instance.mysql.slaveId={self._server_id}\n"  # the last value of a property counts
        text += f"canal.instance.master.timestamp={self._start.time * 1000}\n"
        return super()._write_settings(text)
