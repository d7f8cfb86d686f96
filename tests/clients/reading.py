"""Runs a client program, and compares what it has read with the source.

A program gets its settings on stdin: host, port, user, password, flavor, server_id, tls and until; and either by_gtid
and gtids, or file and position. It prints one JSON object per line:

- ``{"gtid": text}`` for each transaction
- ``{"table": name, "op": "insert" | "delete", "row": [text, …]}`` for each row of ``w.rows_`` (id, n, t) and
  ``w.blobs`` (id, SHA-256 of b); an update is a delete and an insert
- ``{"end": true}`` once it has read the row whose t is `until`
"""

import json
import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from uuid import uuid4

from support.workloads.workload import Workload

from clients.programs import Program, ReaderSettings
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server, text
from kingbus_node.demo.servers.replication import executed_gtids

TIMEOUT = 240
"""The timeout for a program. A JVM starts slowly on a busy machine."""

Row = tuple[str | None, ...]


@dataclass(slots=True)
class ReaderOutput:
    """A program's output so far: the final rows by table and key, and the GTIDs in order."""

    tables: dict[str, dict[str | None, Row]] = field(default_factory=lambda: {"rows_": {}, "blobs": {}})
    gtids: list[str] = field(default_factory=list)

    def apply(self, line: str) -> bool:
        """Apply one line of output. Return True for the last line."""
        item = json.loads(line)
        if "end" in item:
            return True
        if "gtid" in item:
            self.gtids.append(item["gtid"])
        elif item["op"] == "insert":
            row = tuple(item["row"])
            self.tables[item["table"]][row[0]] = row
        else:
            del self.tables[item["table"]][item["row"][0]]
        return False


_ERROR = re.compile(r"^(?:Caused by: |Exception in thread \S+ )?((?:\w+\.)*\w*(?:Error|Exception)\b.*)$", re.MULTILINE)


class ReaderFailed(Exception):
    """A program exited before reading the marker. The message is the end of its stderr."""

    @property
    def reason(self) -> str:
        """The program's own error message, in one line."""
        stderr = str(self).strip()
        found = _ERROR.findall(stderr)
        return str(found[-1]) if found else stderr.splitlines()[-1] if stderr else "it ended without a word"


@dataclass(frozen=True, slots=True)
class RunningReader:
    """A running program."""

    process: subprocess.Popen[bytes]
    output: Path
    errors: Path
    read: ReaderOutput

    def finish(self, seconds: float = TIMEOUT) -> ReaderOutput:
        """Wait until the program has read the marker, and return its output."""
        try:
            self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            raise ReaderFailed(f"the marker was not read in {seconds} s; {self.stderr_tail()}") from None
        ended = [self.read.apply(line) for line in self.output.read_text().splitlines()]
        if self.process.returncode != 0 or not ended or not ended[-1]:
            raise ReaderFailed(self.stderr_tail())
        return self.read

    def stderr_tail(self) -> str:
        """Return the end of the program's stderr."""
        return self.errors.read_text(errors="replace")[-6000:]


@contextmanager
def run_reader(
    program: Program, settings: ReaderSettings, directory: Path, read: ReaderOutput | None = None
) -> Iterator[RunningReader]:
    """Run a program inside the context. To resume, pass the output of its previous run as `read`."""
    name = uuid4().hex[:8]
    output, errors = directory / f"{name}.out", directory / f"{name}.err"
    with output.open("wb") as out, errors.open("wb") as err:
        process = subprocess.Popen(program.command, stdin=subprocess.PIPE, stdout=out, stderr=err, cwd=directory)
    try:
        assert process.stdin is not None
        process.stdin.write(program.encode(settings).encode())
        process.stdin.close()
        yield RunningReader(process, output, errors, ReaderOutput() if read is None else read)
    finally:
        process.kill()
        process.wait()


def reader_settings(port: int, source: Server, until: str, **more: str | int | bool) -> ReaderSettings:
    """Return the settings to read from `port` up to the marker `until`; by default from the first file."""
    defaults: ReaderSettings = {
        "host": "127.0.0.1",
        "port": port,
        "user": REPLICATION_USER,
        "password": REPLICATION_PASSWORD,
        "flavor": "mysql" if source.flavor is Flavor.MYSQL else "mariadb",
        "server_id": 4_242,
        "file": source.binary_logs()[0],
        "position": 4,
        "by_gtid": False,
        "gtids": "",
        "tls": False,
        "schema_port": source.port,
        "until": until,
    }
    return {**defaults, **more}


def debezium_settings(directory: Path, port: int, until: str, **more: str) -> ReaderSettings:
    """Return Debezium's properties, with its offsets and schema history in `directory`."""
    properties = {
        "name": "orders",
        "connector.class": "io.debezium.connector.mysql.MySqlConnector",
        "topic.prefix": "orders",
        "offset.storage": "org.apache.kafka.connect.storage.FileOffsetBackingStore",
        "offset.storage.file.filename": str(directory / "offsets"),
        "offset.flush.interval.ms": "0",
        "schema.history.internal": "io.debezium.storage.file.history.FileSchemaHistory",
        "schema.history.internal.file.filename": str(directory / "history"),
        "database.hostname": "127.0.0.1",
        "database.port": str(port),
        "database.user": REPLICATION_USER,
        "database.password": REPLICATION_PASSWORD,
        "database.server.id": "5454",
        "database.ssl.mode": "preferred",
        "table.include.list": "w.rows_,w.blobs",
        "heartbeat.interval.ms": "1000",
        "until": until,
    }
    return properties | {name.replace("_", "."): value for name, value in more.items()}


def write_marker(workload: Workload, marker: str) -> str:
    """Write the row that makes a program exit, and return the source's executed GTID set."""
    workload.source.sql(f"INSERT INTO w.rows_ VALUES ({uuid4().int >> 65}, NULL, '{marker}', NULL)")
    return executed_gtids(workload.source)


def assert_equal(source: Server, read: ReaderOutput, *, gtids: bool = True) -> None:
    """Assert that the tables equal the source's, and with `gtids` that each GTID was read exactly once."""
    for table, columns in (("rows_", "id, n, t"), ("blobs", "id, SHA2(b, 256)")):
        rows: list[Row] = [
            tuple(None if value is None else text(value) if isinstance(value, bytes) else str(value) for value in row)
            for row in source.sql(f"SELECT {columns} FROM w.{table}")
        ]
        expected = {row[0]: row for row in rows}
        found = read.tables[table]
        wrong = [key for key in expected.keys() | found.keys() if expected.get(key) != found.get(key)]
        assert not wrong, [(expected.get(key), found.get(key)) for key in wrong[:3]]
    if not gtids:
        return
    twice = [gtid for gtid, count in Counter(read.gtids).items() if count > 1]
    assert not twice, f"read twice: {twice[:5]}"
    if source.flavor is Flavor.MYSQL:
        everything = GtidSet()
        for gtid in read.gtids:
            everything |= GtidSet.parse(gtid)
        assert str(everything) == str(GtidSet.parse(executed_gtids(source)))
    else:
        state = MariadbState()
        for gtid in read.gtids:
            domain, server, number = (int(part) for part in gtid.split("-"))
            state.update(domain, server, number)
        assert state.position() == MariadbState.parse(executed_gtids(source)).position()
