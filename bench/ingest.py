"""Compare one node's source reader and log with ``mysqlbinlog --raw`` to the same disk, in the same run.

``PYTHONPATH=tests python -m bench.ingest [--release mysql-9.7|mariadb-10.11] [--small MB] [--rows MB] [--folder DIR]``.
A real server is filled once per workload; then both take turns reading its whole binlog. Ingest ends when everything is
fsynced and committed. mysqlbinlog does not sync, so its files are synced afterwards, and both times are reported. TLS
is off, as it is by default for a replica. Workloads:

small   transactions of 5 events of about 100 bytes, one row each
rows    transactions of one row of 200 kB
"""

import argparse
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.figures import figure, settle
from bench.ingest_baseline import baseline_seconds
from support.single_node import start_single_member
from support.testbeds.chain import NO_GTIDS

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.config.schema import SourceSettings
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Options, Server
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until
from kingbus_node.source.checks import ReplicaIdentity
from kingbus_node.source.reader import SourceReader
from kingbus_node.store.log import Log

ROUNDS = 3
TARGET = 0.8
_UUID = "77777777-0000-11f1-9062-02fc00000001"
_OPTIONS: Options = {"max-binlog-size": "256M", "innodb-redo-log-capacity": "1G", "innodb-buffer-pool-size": "256M"}
_MARIADB_OPTIONS: Options = {"max-binlog-size": "256M", "innodb-log-file-size": "512M"}


@dataclass(frozen=True, slots=True)
class Result:
    """The best of the rounds: the binlog's `bytes` and `events`, then elapsed seconds, then CPU seconds."""

    workload: str
    bytes: int
    events: int
    ingest: float
    tool: float
    durable: float
    baseline: float
    ingest_cpu: float
    tool_cpu: float
    baseline_cpu: float

    @property
    def speed(self) -> float:
        """The ingest speed in MB/s."""
        return self.bytes / 1e6 / self.ingest

    @property
    def ratio(self) -> float:
        """The ingest speed as a multiple of mysqlbinlog's."""
        return self.tool / self.ingest

    @property
    def durable_ratio(self) -> float:
        """The same ratio, including the time to sync mysqlbinlog's files."""
        return self.durable / self.ingest

    def __str__(self) -> str:
        def speed(seconds: float) -> str:
            return f"{self.bytes / 1e6 / seconds:7.0f} MB/s {self.events / 1e6 / seconds:6.2f} M events/s"

        gigabytes = self.bytes / 1e9
        return (
            f"{self.workload:6} {speed(self.ingest)}   mysqlbinlog --raw {speed(self.tool)}   {self.ratio:5.2f} x\n"
            f"       with its files synced after it{speed(self.durable)}   {self.durable_ratio:5.2f} x\n"
            f"       processor time {self.ingest_cpu / gigabytes:.1f} s a GB, mysqlbinlog "
            f"{self.tool_cpu / gigabytes:.1f}, beside that of the server\n"
            f"       lower bound (only receive, checksum, write and sync): {speed(self.baseline)}, "
            f"{self.baseline_cpu / gigabytes:.1f} s a GB"
        )


def fill_small(server: Server, megabytes: int) -> None:
    """Write transactions of one small row each."""
    # A call for each megabyte: with a sync for each commit, one call for all would outlast the connection's timeout.
    server.sql(
        "CREATE DATABASE bench_small",
        "CREATE TABLE bench_small.t (id INT PRIMARY KEY AUTO_INCREMENT, v VARCHAR(100))",
        "CREATE PROCEDURE bench_small.fill(n INT) "
        "BEGIN WHILE n > 0 DO INSERT INTO bench_small.t (v) VALUES (REPEAT('x', 80)); SET n = n - 1; END WHILE; END",
        *[f"CALL bench_small.fill({1_000_000 // 400})"] * megabytes,
        "FLUSH BINARY LOGS",
    )


def fill_rows(server: Server, megabytes: int) -> None:
    """Write transactions of one 200 kB row each."""
    server.sql(
        "CREATE DATABASE bench_rows",
        "CREATE TABLE bench_rows.t (id INT PRIMARY KEY AUTO_INCREMENT, v LONGBLOB)",
        "CREATE PROCEDURE bench_rows.fill(n INT) "
        "BEGIN WHILE n > 0 DO INSERT INTO bench_rows.t (v) VALUES (REPEAT('x', 200000)); "
        "IF n % 500 = 0 THEN DELETE FROM bench_rows.t; END IF; SET n = n - 1; END WHILE; END",
        f"CALL bench_rows.fill({megabytes * 5})",
        "FLUSH BINARY LOGS",
    )


WORKLOADS = {"small": fill_small, "rows": fill_rows}


def tool_seconds(server: Server, directory: Path) -> tuple[float, float, float]:
    """Fetch all files with the server's own mysqlbinlog.

    Return the elapsed seconds, the CPU seconds, and the elapsed seconds including a sync of the files.
    """
    command = [
        str(server.binaries.binlog), "--no-defaults", "--raw", f"--result-file={directory}/", "--host=127.0.0.1",
        f"--port={server.port}", f"--user={REPLICATION_USER}", "--to-last-log", "--read-from-remote-server",
    ]  # fmt: skip
    mysql = server.flavor is Flavor.MYSQL
    command += ["--ssl-mode=DISABLED", "--get-server-public-key"] if mysql else ["--skip-ssl"]
    environment = {**os.environ, "MYSQL_PWD": REPLICATION_PASSWORD}
    start, before = time.perf_counter(), resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([*command, server.binary_logs()[0]], env=environment, check=True)
    took, after = time.perf_counter() - start, resource.getrusage(resource.RUSAGE_CHILDREN)
    for path in directory.iterdir():
        with path.open("rb") as file:
            os.fsync(file.fileno())
    durable = time.perf_counter() - start
    return took, after.ru_utime - before.ru_utime + after.ru_stime - before.ru_stime, durable


def source_settings(port: int, directory: Path) -> SourceSettings:
    """Return the settings for a local test server, and write its password file into `directory`."""
    password = directory / "password"
    password.write_text(REPLICATION_PASSWORD)
    return SourceSettings.model_validate(
        {
            "endpoints": [f"127.0.0.1:{port}"],
            "user": REPLICATION_USER,
            "password_file": password,
            "get_public_key": True,
            "tls": {"mode": "disabled"},
        }
    )


def fetch(log: Log, node: Cluster, settings: SourceSettings, last: str, end: int) -> tuple[float, int]:
    """Run a source reader on the leader `node`, up to position `end` of the file `last`.

    Return the seconds until that is committed, and the number of events.
    """
    sys.setswitchinterval(0.0005)  # as a node does
    reader = SourceReader(settings, log, node.leader_term(), ReplicaIdentity(4242, _UUID))
    node.add_commit_listener(reader.committed)

    def is_done() -> bool:
        file, error = log.state.file, reader.status().error
        if error is not None:
            raise SystemExit(f"fetching failed: {error}")
        return file is not None and file.source_name == last and file.end_pos >= end

    start = time.perf_counter()
    reader.start()
    try:
        wait_until(is_done, 600, f"{last} up to {end} to be fetched", interval=0.005)
        return time.perf_counter() - start, reader.status().events
    finally:
        reader.stop()


def end_of(server: Server) -> tuple[str, int]:
    """Return the name and size of a server's last binlog file."""
    last = server.table("SHOW BINARY LOGS")[-1]
    return str(last["Log_name"]), int(str(last["File_size"]))


def ingest_seconds(server: Server, directory: Path) -> tuple[float, float, int]:
    """Ingest the whole binlog. Return the seconds until it is committed, the CPU seconds and the number of events."""
    settings = source_settings(server.port, directory)
    log = Log.open(directory / "log")
    node = start_single_member(log)
    cpu = time.process_time()
    try:
        took, events = fetch(log, node, settings, *end_of(server))
        return took, time.process_time() - cpu, events
    finally:
        node.close()
        log.close()


def measure(workload: str, release: str, megabytes: int, directory: Path, *, gtids: bool = True) -> Result:
    """Fill a server, and read its binlog in each way."""
    with tempfile.TemporaryDirectory(dir=directory) as work:
        options = _OPTIONS if release.startswith("mysql") else _MARIADB_OPTIONS
        options = options if gtids else {**options, **NO_GTIDS}
        with Server(ensure(release), Path(work) / "server", server_id=1, options=options) as server:
            WORKLOADS[workload](server, megabytes)
            size = sum(int(str(row["File_size"])) for row in server.table("SHOW BINARY LOGS"))
            ingest: list[tuple[float, float]] = []
            tool: list[tuple[float, float, float]] = []
            baseline: list[tuple[float, float]] = []
            events = 0
            for _ in range(ROUNDS):
                settle()
                with tempfile.TemporaryDirectory(dir=work) as target:
                    tool.append(tool_seconds(server, Path(target)))
                settle()
                with tempfile.TemporaryDirectory(dir=work) as target:
                    took, cpu, events = ingest_seconds(server, Path(target))
                    ingest.append((took, cpu))
                settle()
                with tempfile.TemporaryDirectory(dir=work) as target:
                    baseline.append(baseline_seconds(server, Path(target) / "file"))
    best = [min(values) for runs in (ingest, tool, baseline) for values in zip(*runs, strict=True)]
    return Result(workload, size, events, best[0], best[2], best[4], best[5], best[1], best[3], best[6])


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description="Speed of ingest beside mysqlbinlog --raw.")
    parser.add_argument("--release", default="mysql-9.7", help="the server to read from")
    parser.add_argument("--small", type=int, default=150, metavar="MB", help="binlog of small transactions, 0 for none")
    parser.add_argument("--rows", type=int, default=800, metavar="MB", help="binlog of big rows, 0 for none")
    parser.add_argument(
        "--folder", type=Path, default=None, help="where to put everything (default: the temporary one)"
    )
    parser.add_argument("--no-gtids", action="store_true", help="also compare with a source that has gtid_mode = OFF")
    options = parser.parse_args(arguments)
    for workload in WORKLOADS:
        megabytes: int = getattr(options, workload)
        if megabytes:
            result = measure(workload, options.release, megabytes, options.folder)
            print(result, flush=True)
            name = f"ingest of {workload}, one node, beside mysqlbinlog --raw"
            figure(name, f"{result.speed:.0f} MB/s", result.ratio, TARGET, "x", at_least=True)
            if options.no_gtids:
                plain = measure(workload, options.release, megabytes, options.folder, gtids=False)
                name = f"ingest of {workload} without GTIDs, beside the same with them"
                figure(name, f"{plain.speed:.0f} MB/s", plain.speed / result.speed, 0.9, "x", at_least=True)
    print(f"peak memory of this process: {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024:.0f} MB")
    return 0


if __name__ == "__main__":
    sys.exit(main())
