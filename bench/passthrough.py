"""`make bench-pass-through`: mysqldump through a node against mysqldump at the source, and its cost to the node."""

import argparse
import statistics
import subprocess
import threading
import time
from collections.abc import Callable

from bench.figures import figure
from support.clients import passthrough, raw
from support.nodes.processes import NodeProcess
from support.nodes.usage import peak_memory, reset_peak_memory
from support.testbeds.long_runs import temporary_pool

from kingbus_node.demo.servers.instance import Server

GOAL = 0.7
WIDTHS = {"narrow": 180, "wide": 2000}
"""Bytes of text in a row. The narrow rows are those of sysbench."""


def fill(source: Server, table: str, megabytes: int) -> None:
    width = WIDTHS[table]
    source.sql(
        "SET sql_log_bin = 0",
        "SET cte_max_recursion_depth = 1000000000",
        f"CREATE TABLE bench.{table} (id INT PRIMARY KEY, k INT, c TEXT)",
        f"INSERT INTO bench.{table} WITH RECURSIVE n (i) AS"
        f" (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {(megabytes << 20) // width})"
        f" SELECT i, i * 7, RPAD('', {width}, SHA2(i, 256)) FROM n",
    )


def dump(source: Server, login: tuple[int, str, str], table: str, tls: str = "DISABLED") -> float:
    """Return the seconds that mysqldump takes."""
    port, user, password = login
    command = [source.binaries.binlog.with_name("mysqldump"), "--no-defaults", "-h127.0.0.1", f"-P{port}", f"-u{user}"]
    command += ["--get-server-public-key", f"--ssl-mode={tls}", "--single-transaction", "--source-data", "bench", table]
    start = time.monotonic()
    done = subprocess.run(
        command, env={"MYSQL_PWD": password}, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False
    )
    assert done.returncode == 0, done.stderr
    return time.monotonic() - start


def lag(source: Server, node: NodeProcess, load: Callable[[], object]) -> list[float]:
    """Return the milliseconds from each commit until a reader of the node has it, while `load` runs."""
    file, position, *_ = passthrough.query(node, "SHOW BINARY LOG STATUS")[0]
    command, checksum = raw.file_command(file, position, 0, 77), ["SET @master_binlog_checksum = 'CRC32'"]
    thread, lags = threading.Thread(target=load), []
    with raw.dumping(node.port, command, checksum) as reader, source.connect() as writer:
        thread.start()
        while thread.is_alive():
            marker = f"marker-{time.monotonic_ns()}"
            passthrough.rows(writer, "INSERT INTO bench.markers VALUES (%s)", marker)
            start = time.monotonic()
            while marker.encode() not in raw.read_packet(reader).payload:
                pass
            lags.append(1000 * (time.monotonic() - start))
            time.sleep(0.01)
    return lags


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench.passthrough", description=__doc__)
    parser.add_argument("--megabytes", type=int, default=300, help="of each table")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    with temporary_pool("pass-through") as pool:
        source = pool.server(
            "mysql-8.4", {"innodb-buffer-pool-size": f"{4 * arguments.megabytes}M", "innodb-redo-log-capacity": "2G"}
        )
        passthrough.create_account(source)
        source.sql("CREATE DATABASE bench", "CREATE TABLE bench.markers (name VARCHAR(40))")
        for table in WIDTHS:
            fill(source, table, arguments.megabytes)
        at_source = source.port, passthrough.SOURCE_USER, passthrough.SOURCE_PASSWORD
        for tls in ("DISABLED", "REQUIRED"):
            node = pool.node(source, passthrough.ONE_WORKER | {"source": {"tls": {"mode": tls.lower()}}})
            passthrough.enable(node)
            through = node.port, passthrough.USER, passthrough.PASSWORD
            dump(source, through, "markers", tls)
            reset_peak_memory(node)
            before = sum(peak_memory(node).values())
            for table, width in WIDTHS.items():
                pairs = [
                    [dump(source, login, table, tls) for login in (at_source, through)] for _ in range(arguments.rounds)
                ]
                direct, relayed = (arguments.megabytes / statistics.median(times) for times in zip(*pairs, strict=True))
                title = f"rows of {width} bytes, TLS {tls.lower()}"
                figure(
                    title,
                    f"{relayed:.0f} MB/s against {direct:.0f}",
                    relayed / direct,
                    GOAL,
                    "x the source",
                    at_least=True,
                )
            print(f"the node's peak memory grew by {(sum(peak_memory(node).values()) - before) / 2**20:.1f} MiB")
            for title, login in (("at the source", at_source), ("through the node", through)):
                lags = lag(
                    source, node, lambda login=login, tls=tls: [dump(source, login, "narrow", tls) for _ in range(2)]
                )
                p50, p99 = statistics.median(lags), statistics.quantiles(lags, n=100)[-1]
                print(f"a live reader's lag during mysqldump {title}: p50 {p50:.1f} ms, p99 {p99:.1f} ms")
            node.stop()


if __name__ == "__main__":
    main()
