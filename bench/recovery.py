"""The measurements of ``make bench-archive`` for the speed of a replay and for memory, and their helpers."""

import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from bench.figures import figure, settle
from support.jobs.archives import wait_archived
from support.nodes.processes import NodeProcess
from support.nodes.usage import children, command_line
from support.object_stores.object_store import ObjectStore
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.dba import Dba, backup_arguments, restore_arguments, search_arguments
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Options, Server, text
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until

_MYSQL = SOURCE[Flavor.MYSQL]
_CLIENTS = 8
_MEMORY_MB = 300
BULK: Options = {"innodb-doublewrite": "OFF", "innodb-flush-method": "nosync", "innodb-buffer-pool-size": "256M"}
NO_REDO = "ALTER INSTANCE DISABLE INNODB REDO_LOG"
TABLE = "(id INT PRIMARY KEY AUTO_INCREMENT, who CHAR(36), cents INT, note VARCHAR(4000))"
_SEED_BYTES = 16_000_000  # further apart than zstd looks back, so copies compress no better than new rows


class Run(NamedTuple):
    seconds: float
    peaks: list[float]
    """The peak resident MB of the command and of each Kingbus child process. Shared libraries count in each."""
    loaded: float
    """The seconds after which the client that loads a dump was last seen running; 0 if it never was."""


def row_values(size: int) -> str:
    """Return the SQL for a row's values, of about `size` bytes. They compress to about a quarter."""
    note = ", ".join(["HEX(RANDOM_BYTES(24)), REPEAT(' as usual', 12)"] * max(1, size // 160))
    return f"UUID(), RAND() * 1e6, CONCAT({note})"


def write_transactions(source: Server, transactions: int, rows: int) -> None:
    """Write `transactions` to a new table shop.t, each with `rows` rows of about 200 bytes, and rotate the binlog."""
    values = ", ".join([f"({row_values(200)})"] * rows)
    source.sql(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY AUTO_INCREMENT, who CHAR(36), cents INT, note VARCHAR(200))",
        "CREATE PROCEDURE shop.fill(n INT) BEGIN WHILE n > 0 DO "
        f"INSERT INTO shop.t (who, cents, note) VALUES {values}; SET n = n - 1; END WHILE; END",
    )
    with ThreadPoolExecutor(_CLIENTS) as clients:
        list(clients.map(source.sql, [f"CALL shop.fill({transactions // _CLIENTS})"] * _CLIENTS))
    source.sql("FLUSH BINARY LOGS")


def filled_source(pool: Pool, gigabytes: float, row_bytes: int) -> tuple[Server, int]:
    """Start a source with unlogged tables of that size. Return it, and how many copies of shop.seed they hold."""
    source = pool.server(_MYSQL, {**BULK, "max-binlog-size": "256M"})
    source.sql(
        "SET sql_log_bin = 0, cte_max_recursion_depth = 1000000",
        NO_REDO,
        "CREATE DATABASE shop",
        *(f"CREATE TABLE shop.{name} {TABLE}" for name in ("seed", "t0", "t1")),
        "INSERT INTO shop.seed (who, cents, note) WITH RECURSIVE n (i) AS "
        f"(SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {_SEED_BYTES // row_bytes}) "
        f"SELECT {row_values(row_bytes)} FROM n",
    )
    copies = max(2, round(gigabytes * 1e9 / _SEED_BYTES))
    _copy_seed(source, "t", copies, logged=False)
    return source, copies


def _copy_seed(source: Server, prefix: str, copies: int, *, logged: bool) -> None:
    """Copy shop.seed into the tables `prefix`0 and `prefix`1, with one transaction for each copy."""

    def copy(number: int) -> None:
        insert = f"INSERT INTO shop.{prefix}{number % 2} (who, cents, note) SELECT who, cents, note FROM shop.seed"
        source.sql(f"SET sql_log_bin = {logged:d}, transaction_isolation = 'READ-COMMITTED'", insert)

    with ThreadPoolExecutor(2) as clients:
        list(clients.map(copy, range(copies)))


def new_bucket(store: ObjectStore) -> dict[str, object]:
    return store.settings(url=f"s3://binlogs/{os.urandom(4).hex()}", interval="1s")


def start_archiving(pool: Pool, source: Server, archive: Mapping[str, object]) -> tuple[NodeProcess, Dba]:
    """Start a node, and wait until its archive exists."""
    source.sql("CREATE DATABASE IF NOT EXISTS first")
    node = pool.node(source, {"archive": archive})
    _wait_archived(source, node)
    return node, Dba(pool.directory / f"dba-{node.name}", source.binaries, archive)


def _wait_archived(source: Server, node: NodeProcess) -> None:
    gtids = executed_gtids(source)
    wait_until(lambda: node.executed_gtids() == gtids, 1800, "the node to have all", found=node.executed_gtids)
    wait_archived(node, 1800)


def measure(dba: Dba, arguments: list[str]) -> Run:
    """Run a command. Its memory is the sum of the processes' own peaks, so it is never understated by sampling."""
    log, peaks, before, loaded = dba.directory / "output", [], {}, 0.0
    with log.open("w") as output:
        started = time.monotonic()
        process = dba.start(arguments, output, output)
    try:
        while process.poll() is None:
            now = _python_peaks(process.pid)
            # A child that is seen only once may be about to execute a client program, with its parent's memory.
            peaks, before = max(peaks, [size / 1e6 for pid, size in now.items() if pid in before], key=sum), now
            if any(b"--binary-mode" in command_line(child) for child in children(process.pid)):
                loaded = time.monotonic() - started
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.05)
    finally:
        process.terminate()
    assert process.returncode == 0, log.read_text()
    return Run(time.monotonic() - started, peaks, loaded)


def _python_peaks(pid: int) -> dict[int, int]:
    """Return the peak resident bytes of a process and its descendants, without the servers' client programs."""
    found = {}
    with suppress(OSError, IndexError):  # it has ended
        if Path(f"/proc/{pid}/exe").samefile(sys.executable):
            found[pid] = int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024
        for child in children(pid):
            found |= _python_peaks(child)
    return found


def time_pipeline(pipeline: str) -> float:
    started = time.monotonic()
    subprocess.run(["bash", "-o", "pipefail", "-c", pipeline], check=True)
    return time.monotonic() - started


def client_command(server: Server, program: str) -> str:
    return f"{server.binaries.dump.with_name(program)} --no-defaults -h127.0.0.1 -P{server.port} -uroot"


def memory_figure(name: str, run: Run) -> None:
    value = f"{' + '.join(f'{peak:.0f}' for peak in run.peaks)} MB in a run of {run.seconds:.1f} s"
    figure(f"memory of {name}", value, sum(run.peaks), _MEMORY_MB, "MB", at_least=False)


def restore(pool: Pool, store: ObjectStore, _log: Report, transactions: int) -> None:
    """Time the replay of ``restore --into``, including start-up, against ``mysqlbinlog | mysql`` from local files."""
    source = pool.server(_MYSQL)
    node, dba = start_archiving(pool, source, new_bucket(store))
    measure(dba, backup_arguments(source))
    source.sql("FLUSH BINARY LOGS")
    backed_up, first = executed_gtids(source), len(source.binary_logs()) - 1  # a single GTID
    write_transactions(source, transactions, 3)
    _wait_archived(source, node)
    node.stop()
    read = shlex.join(
        [str(source.binaries.binlog), *(str(source.data / name) for name in source.binary_logs()[first:])]
    )
    for name, syncs in (("default", 1), ("relaxed", 0)):
        options = {"sync-binlog": syncs, "innodb-flush-log-at-trx-commit": syncs}
        ours, theirs = pool.server(_MYSQL, options), pool.server(_MYSQL, options)
        for server in (ours, theirs):  # both start from the loaded backup
            measure(dba, restore_arguments(server, f"--until-gtid={backed_up}"))
        settle()
        run = measure(dba, restore_arguments(ours))
        settle()
        piped = time_pipeline(f"{read} | {client_command(theirs, 'mysql')} --ssl-mode=DISABLED")
        assert differences(source, ours) == differences(source, theirs) == []
        value = f"{run.seconds:.1f} s, mysqlbinlog | mysql {piped:.1f} s"
        figure(
            f"replay of {transactions} transactions, {name} durability",
            value,
            piped / run.seconds,
            2.5,
            "x",
            at_least=True,
        )
        ours.kill()
        theirs.kill()


def memory(pool: Pool, store: ObjectStore, log: Report, gigabytes: float) -> None:
    """Measure the memory of the three commands, with that size of tables in the backup and of binlogs after it.

    To save time, rows are wide, and those of the binlogs go to BLACKHOLE tables. The disk needs 3.5 times the size.
    """
    source, copies = filled_source(pool, gigabytes, 3_900)
    node, dba = start_archiving(pool, source, new_bucket(store))
    count = "SELECT (SELECT COUNT(*) FROM shop.t0) + (SELECT COUNT(*) FROM shop.t1)"
    rows = copies * int(text(source.value("SELECT COUNT(*) FROM shop.seed")))
    log(f"wrote {rows} rows")
    memory_figure(f"backup create, {gigabytes:g} GB", measure(dba, backup_arguments(source)))
    source.sql("SET sql_log_bin = 0", "DROP TABLE shop.t0, shop.t1")  # frees the disk
    source.sql(
        *(
            f"CREATE TABLE shop.sink{number} (who CHAR(36), cents INT, note VARCHAR(4000)) ENGINE=BLACKHOLE"
            for number in (0, 1)
        )
    )
    _copy_seed(source, "sink", copies, logged=True)
    _wait_archived(source, node)
    log(f"archived {sum(int(text(row[1])) for row in source.sql('SHOW BINARY LOGS')) / 1e9:.2f} GB of binlogs")
    gtids = executed_gtids(source)
    for process in (node, source):
        process.kill()
        shutil.rmtree(process.data)
    memory_figure(f"binlogs search, {gigabytes:g} GB", measure(dba, search_arguments("shop.sink*", "--type=insert")))
    server = pool.server(_MYSQL, {**BULK, "log-replica-updates": "OFF"})
    server.sql("SET sql_log_bin = 0", NO_REDO)
    memory_figure(f"restore --into, {gigabytes:g} GB", measure(dba, restore_arguments(server)))
    assert (executed_gtids(server), server.value(count)) == (gtids, rows)
