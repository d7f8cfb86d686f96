"""The CDC tools of the manual, each started from its recipe and keeping a copy of the database `shop`.

The programs print one JSON object for each row change, with the keys that Maxwell uses: `table`, `type` (`delete`,
or anything else for a new version of the row) and `data`.
"""

import json
import os
import subprocess
import sys
from collections import defaultdict
from importlib.metadata import version
from pathlib import Path

from support.commands import run
from support.manual.compatibility import name_of

from clients.programs import java_tool
from clients.recipes import USER
from clients.shop import MARKER_ID, read_rows
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import ReplicationBroken, status


class Tool:
    """A tool in a process of its own. Subclasses name the program, and write its settings in `arguments`.

    `settings` are lines to add to the recipe's.
    """

    name = ""
    program = ("", "", "")
    """The arguments of `java_tool`."""
    takes_snapshot = True
    tests_restart = True
    """Whether the scenario also kills the tool, which must then resume from its stored position."""
    restarts_allowed = 0
    """How often the tool may exit and be started again, as a service manager would do."""

    def __init__(self, pool, source, directory, settings=""):
        self._pool, self._source, self._directory, self._settings = pool, source, directory, settings
        self._command, self._version = self._build()
        self._process = None
        self._output, self._errors = directory / "tool.out", directory / "tool.log"
        self._bytes_read = 0
        self._tables = defaultdict(dict)

    def __str__(self):
        return f"{self.name} {self._version}"

    def _build(self):
        return java_tool(*self.program)

    def arguments(self, recipes):
        raise NotImplementedError

    def start(self, recipes):
        self._command = (*self._command, *self.arguments(recipes))
        self._launch()

    def _launch(self):
        with self._output.open("ab") as output, self._errors.open("ab") as errors:
            output.truncate(self._output.read_bytes().rfind(b"\n") + 1)  # a killed tool may have left part of a line
            self._process = subprocess.Popen(
                self._command, stdin=subprocess.DEVNULL, stdout=output, stderr=errors, cwd=self._directory
            )

    def has_exited(self):
        return self._process.poll() is not None

    def restart(self):
        self.close()
        self._launch()

    def _write_settings(self, text):
        path = self._directory / "settings"
        path.write_text(text + self._settings)
        return str(path)

    def marker(self):
        """Return the value of the marker row in the tool's copy so far, or None."""
        return self.rows().get("orders", {}).get(MARKER_ID, {}).get("item")

    def rows(self):
        """Return the tool's copy so far, by table and id."""
        if self.has_exited():
            assert self.restarts_allowed, f"{self} exited:\n{self.log_tail()}"
            self.restarts_allowed -= 1
            self._launch()
        for change in self.new_changes():
            self._apply(change)
        return self._tables

    def new_changes(self):
        """Return the row changes that the tool has printed since the last call."""
        return [json.loads(line) for line in self._new_lines() if line.startswith(b"{")]

    def _new_lines(self):
        with self._output.open("rb") as output:
            output.seek(self._bytes_read)
            for line in output:
                if not line.endswith(b"\n"):
                    break
                self._bytes_read += len(line)
                yield line

    def _apply(self, change):
        table, row = self._tables[change["table"]], change["data"]
        if change["type"] == "delete":
            table.pop(int(row["id"]), None)  # a tool may repeat changes after it has reconnected
        else:
            table[int(row["id"])] = row

    def log_tail(self):
        lines = (self._output.read_text() + self._errors.read_text(errors="replace")).splitlines()
        return "\n".join([line[:500] for line in lines if not line.startswith(("{", "\t"))][-40:])

    def close(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()


class Debezium(Tool):
    program = ("debezium", "kingbus.clients.DebeziumChanges", "debezium")
    _EXTRA_SETTINGS = """\
name=shop
offset.storage=org.apache.kafka.connect.storage.FileOffsetBackingStore
offset.storage.file.filename=offsets
offset.flush.interval.ms=0
schema.history.internal=io.debezium.storage.file.history.FileSchemaHistory
schema.history.internal.file.filename=./history
"""

    @property
    def name(self):
        return f"Debezium {'MySQL' if self._source.flavor is Flavor.MYSQL else 'MariaDB'} connector"

    def arguments(self, recipes):
        settings, for_mariadb = recipes.blocks("Debezium", "properties")
        if self._source.flavor is Flavor.MARIADB:
            settings += for_mariadb  # the last value of a property counts
        return [self._write_settings(settings + self._EXTRA_SETTINGS)]


class DebeziumWithPausedSnapshot(Debezium):
    """The same, but the source stops its snapshot at one row for as long as another session holds a named lock."""

    PAUSE_AT_ID = 5000
    # The lock is named after the row, because MySQL would take one with a constant name before the first row.
    _EXTRA_SETTINGS = f"""{Debezium._EXTRA_SETTINGS}\
snapshot.select.statement.overrides=shop.orders
snapshot.select.statement.overrides.shop.orders=SELECT * FROM shop.orders WHERE id <> {PAUSE_AT_ID} OR GET_LOCK(id, 600)
"""


class DebeziumWithIncrementalSnapshot(Debezium):
    """The newest release, which copies `shop.orders` in chunks on request. Any failed query makes it skip the rest."""

    _SOURCE_FILE = Path(__file__).parent / "java/debezium/src/main/java/kingbus/clients/DebeziumChanges.java"
    program = ("debezium-3.7", str(_SOURCE_FILE), "debezium")
    _EXTRA_SETTINGS = f"""{Debezium._EXTRA_SETTINGS}\
snapshot.mode=no_data
read.only=true
incremental.snapshot.chunk.size=50
signal.enabled.channels=file
signal.file=signals
signal.poll.interval.ms=200
"""

    def start(self, recipes):
        (self._directory / "signals").touch()
        super().start(recipes)

    def request_snapshot(self):
        signal = {"id": "1", "type": "execute-snapshot", "data": {"data-collections": ["shop.orders"]}}
        (self._directory / "signals.new").write_text(json.dumps(signal) + "\n")
        (self._directory / "signals.new").replace(self._directory / "signals")


class FlinkCdc(Tool):
    name = "Flink CDC"
    program = ("flink", "ShopJob.java", "flink-cdc")  # Java compiles the file, and with it the recipe, at each start
    _JOB = """\
import java.util.Properties;
import org.apache.flink.cdc.connectors.mysql.source.MySqlSource;
import org.apache.flink.cdc.connectors.mysql.table.StartupOptions;
import org.apache.flink.cdc.debezium.JsonDebeziumDeserializationSchema;

class ShopJob {
    public static void main(String[] arguments) throws Exception {
        RECIPE
        kingbus.clients.FlinkChanges.run(source);
    }
}
"""

    def arguments(self, recipes):
        recipe = self._adapt(*recipes.blocks("Flink CDC", "java"))
        (self._directory / "ShopJob.java").write_text(self._JOB.replace("RECIPE", recipe))
        (self._directory / "config.yaml").write_text(*recipes.blocks("Flink CDC", "yaml"))
        return []

    def _adapt(self, recipe):
        return recipe


class Canal(Tool):
    name = "Alibaba canal"
    program = ("canal", "kingbus.clients.CanalChanges", "canal")
    takes_snapshot = False
    tests_restart = False  # CanalChanges keeps its position in memory

    def arguments(self, recipes):
        return [self._write_settings(*recipes.blocks("Alibaba canal", "properties"))]


class Maxwell(Tool):
    name = "Maxwell"
    program = ("maxwell", "com.zendesk.maxwell.Maxwell", "maxwell")
    takes_snapshot = False
    restarts_allowed = 6

    def arguments(self, recipes):
        state = self._pool.server(self._source.binaries.release.name)
        state.sql(
            "CREATE USER maxwell@'%' IDENTIFIED WITH mysql_native_password BY 'password-for-state'",
            "GRANT ALL ON maxwell.* TO maxwell@'%'",
        )
        (settings,) = recipes.blocks("Maxwell", "properties")
        return ["--config", self._write_settings(settings.replace("\nport=3307\n", f"\nport={state.port}\n"))]


class PythonMysqlReplication(Tool):
    """A program around the library, which needs no recipe. Its setting is `by=gtid` or `by=position`."""

    name = "python-mysql-replication"
    takes_snapshot = False

    def _build(self):
        return (sys.executable, str(Path(__file__).parent / "python" / "changes.py")), version("mysql-replication")

    def arguments(self, recipes):
        login = f"port={recipes.port}\nuser={USER}\npassword={recipes.password}\n"
        return [self._write_settings(f"{login}flavor={self._source.flavor.name.lower()}\n")]


class SeededReplica:
    """A replica that is loaded from a dump, and then replicates by GTID."""

    takes_snapshot = True
    tests_restart = False

    def __init__(self, pool, source, directory):
        self._directory = directory
        self._replica = pool.server(source.binaries.release.name)
        self._client, self._dump = (
            ("mysql", "mysqldump") if source.flavor is Flavor.MYSQL else ("mariadb", "mariadb-dump")
        )

    def __str__(self):
        return f"{self._dump} {name_of(self._replica).split()[1]}"

    def start(self, recipes):
        (self._directory / "cdc.cnf").write_text(*recipes.blocks("mysqldump", "ini"))
        self._run(self._adapt(*recipes.blocks(self._dump, "sh")))
        load = f"{self._client} --no-defaults --host=127.0.0.1 --port={self._replica.port} --user=root"
        self._run(load, self._adapt(*recipes.blocks(self._dump, "sql")))

    def _adapt(self, recipe):
        return recipe

    def _run(self, command, stdin=""):
        path = f"{self._replica.binaries.binlog.parent}{os.pathsep}{os.environ['PATH']}"
        done = run("bash", "-ec", command, stdin=stdin, cwd=self._directory, env={**os.environ, "PATH": path})
        assert "ERROR" not in done.stderr  # the client goes on after an error in a file that it reads with `source`

    def marker(self):
        """Return the value of the marker row. It is polled, so it must not read all rows."""
        self._check_replication()
        return self._replica.value(f"SELECT item FROM shop.orders WHERE id = {MARKER_ID}")

    def rows(self):
        """Return the replica's rows, by table and id."""
        self._check_replication()
        return read_rows(self._replica)

    def _check_replication(self):
        if reason := status(self._replica).broken:
            raise ReplicationBroken(reason)

    def log_tail(self):
        return repr(status(self._replica))

    def close(self):
        self._replica.kill()


class SeededReplicaByPosition(SeededReplica):
    """The same by file and position, which fails unless the dump names the cluster's file."""

    def _adapt(self, recipe):
        return recipe.replace(" --gtid", "").replace("CHANGE REPLICATION SOURCE TO SOURCE_AUTO_POSITION = 1;", "")
