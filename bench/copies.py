"""The measurements of ``make bench-archive`` for the cost of proving a copy: in a backup, a restore and a replica."""

import compileall
import shutil
import statistics
import time
from collections import defaultdict
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor

from bench.figures import figure, settle
from bench.recovery import (
    BULK,
    NO_REDO,
    TABLE,
    Run,
    client_command,
    filled_source,
    measure,
    memory_figure,
    new_bucket,
    start_archiving,
    time_pipeline,
)
from support.nodes.processes import NodeProcess
from support.object_stores.object_store import ObjectStore
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report
from support.tools import percona

import kingbus_node
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.dba import Dba, backup_arguments, restore_arguments
from kingbus_node.demo.servers.instance import Options, Server
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up

_MYSQL = SOURCE[Flavor.MYSQL]
_DIRECTORY = "a directory"
_TABLES_PER_DATABASE = 100
_SYSBENCH_ROW = 200  # bytes
_QUICK_DDL: Options = {
    **BULK,
    "innodb-file-per-table": "OFF",
    "innodb-stats-persistent": "OFF",
    "innodb-log-writer-threads": "OFF",
}


def backup(pool: Pool, store: ObjectStore, log: Report, gigabytes: float, rounds: int) -> None:
    """Time a backup, one restore of it, and the comparison of the restored server as a replica."""
    percona.ensure()  # fails now rather than minutes later, if it cannot be fetched
    source, _ = filled_source(pool, gigabytes, 200)
    log(f"wrote {gigabytes:g} GB")
    node, to_bucket = start_archiving(pool, source, new_bucket(store))
    node.stop()
    node, dba = start_archiving(pool, source, new_directory(pool))
    _time_backups(source, {_DIRECTORY: dba, "S3": to_bucket}, log, f"{gigabytes:g} GB", rounds)
    replica = pool.server(_MYSQL, BULK)
    _time_restore(dba, replica, f"{gigabytes:g} GB")
    _time_verify(dba, source, node, replica, log, f"{gigabytes:g} GB", rounds)


def dump(pool: Pool, _store: ObjectStore, log: Report, megabytes: int, rounds: int) -> None:
    """Time a backup of four sysbench tables on MariaDB, fingerprints included, against mydumper and then zstd."""
    if missing := [name for name in ("sysbench", "mydumper") if not shutil.which(name)]:
        log(f"dump is not measured: install {' and '.join(missing)}")
        return
    compileall.compile_dir(kingbus_node.__path__[0], quiet=1)  # as pip does, even with PYTHONDONTWRITEBYTECODE
    source = pool.server(SOURCE[Flavor.MARIADB], {"innodb-buffer-pool-size": "1G", "innodb-log-file-size": "512M"})
    source.sql("CREATE DATABASE sbtest")
    time_pipeline(
        f"sysbench oltp_insert --mysql-host=127.0.0.1 --mysql-port={source.port} --mysql-user=root --tables=4 "
        f"--threads=2 --table-size={megabytes * 1_000_000 // 4 // _SYSBENCH_ROW} prepare > /dev/null"
    )
    source.sql("RESET MASTER")
    _, dba = start_archiving(pool, source, new_directory(pool))
    files, baseline, runs = pool.directory / "mydumper", [], []
    mydumper = f"mydumper -h 127.0.0.1 -P {source.port} -u root -B sbtest -t 4 -o {files}"
    for _ in range(rounds):
        settle()
        baseline.append(time_pipeline(f"{mydumper} && cat {files}/* | zstd -q -T2 > {files}.zst"))
        shutil.rmtree(files)
        settle()
        runs.append(measure(dba, backup_arguments(source)))
    took, theirs = statistics.median(run.seconds for run in runs), statistics.median(baseline)
    value = f"{took:.1f} s, mydumper and zstd {theirs:.1f} s"
    figure(f"backup of {megabytes} MB of sysbench tables", value, took / theirs, 1.4, "x", at_least=False)
    memory_figure("backup create", _largest(runs))


def tables(pool: Pool, _store: ObjectStore, log: Report, count: int) -> None:
    """Measure the memory of a backup, a restore and a comparison with `count` tables of one row each."""
    source, replica = pool.server(_MYSQL, _QUICK_DDL), pool.server(_MYSQL, _QUICK_DDL)
    for server in (source, replica):
        server.sql("SET sql_log_bin = 0", NO_REDO)

    def create(first: int) -> None:
        statements = ["SET sql_log_bin = 0", f"CREATE DATABASE tenant{first}", f"USE tenant{first}"]
        for number in range(first, min(count, first + _TABLES_PER_DATABASE)):
            statements += [f"CREATE TABLE t{number} {TABLE}", f"INSERT INTO t{number} VALUES (1, UUID(), 1, 'a note')"]
        source.sql(*statements)

    with ThreadPoolExecutor(2) as clients:
        list(clients.map(create, range(0, count, _TABLES_PER_DATABASE)))
    log(f"created {count} tables")
    node, dba = start_archiving(pool, source, new_directory(pool))
    memory_figure(f"backup create, {count} tables", measure(dba, backup_arguments(source)))
    memory_figure(f"restore --into, {count} tables", restore_and_compare(dba, replica))
    replicate(replica, Upstream(node.port))
    memory_figure(f"replicas verify, {count} tables", measure(dba, _verify_arguments(node, replica)))


def new_directory(pool: Pool) -> dict[str, object]:
    (directory := pool.directory / "archive").mkdir()
    return {"url": f"file://{directory}", "interval": "1s"}


def _largest(runs: list[Run]) -> Run:
    return max(runs, key=lambda run: sum(run.peaks))


def _time_backups(source: Server, places: Mapping[str, Dba], log: Report, size: str, rounds: int) -> None:
    """Time ``backup create`` to each place, against ``mysqldump | zstd`` to a file."""
    file, piped, runs = source.directory / "dump.zst", [], defaultdict(list)
    options = "--all-databases --single-transaction --routines --events --set-gtid-purged=ON"
    for _ in range(rounds):
        settle()
        piped.append(time_pipeline(f"{client_command(source, 'mysqldump')} {options} | zstd -q > {file}"))
        for name, dba in places.items():
            settle()
            runs[name].append(measure(dba, backup_arguments(source)))
        ours = ", ".join(f"to {name} {done[-1].seconds:.1f} s" for name, done in runs.items())
        log(f"mysqldump | zstd {piped[-1]:.1f} s ({file.stat().st_size / 1e6:.0f} MB), backup create {ours}")
    theirs = statistics.median(piped)
    for name, done in runs.items():
        took = statistics.median(run.seconds for run in done)
        value = f"{took:.1f} s, mysqldump | zstd {theirs:.1f} s"
        figure(f"backup of {size} to {name}", value, took / theirs, 1.6, "x", at_least=False)
        memory_figure(f"backup create to {name}", _largest(done))


def restore_and_compare(dba: Dba, server: Server) -> Run:
    run = measure(dba, restore_arguments(server))
    output = (dba.directory / "output").read_text()
    assert "all are equal" in output, output
    return run


def _time_restore(dba: Dba, server: Server, size: str) -> None:
    """Time a restore that has nothing to replay. All that follows the load counts as comparing, which overstates it."""
    settle()
    run = restore_and_compare(dba, server)
    added = run.seconds - run.loaded
    value = f"{added:.1f} s after a load of {run.loaded:.1f} s"
    figure(f"comparison in a restore of {size}", value, 100 * added / run.loaded, 30, "%", at_least=False)
    memory_figure(f"restore --into, {size}", run)


def _verify_arguments(node: NodeProcess, replica: Server) -> list[str]:
    admin = f"--admin=http://127.0.0.1:{node.admin_port}"
    return ["replicas", "verify", f"127.0.0.1:{replica.port}", "--defaults-file=my.cnf", admin]


def _time_verify(
    dba: Dba, source: Server, node: NodeProcess, replica: Server, log: Report, size: str, rounds: int
) -> None:
    """Time ``replicas verify`` against pt-table-checksum."""
    replicate(replica, Upstream(node.port))
    runs, checksums = [], []
    for _ in range(rounds):
        settle()
        checksums.append(_time_checksum(source, replica))
        source.sql("DROP DATABASE percona")
        wait_caught_up(source, replica)
        settle()
        runs.append(measure(dba, _verify_arguments(node, replica)))
        log(f"pt-table-checksum {checksums[-1]:.1f} s, replicas verify {runs[-1].seconds:.1f} s")
    ours, theirs = statistics.median(run.seconds for run in runs), statistics.median(checksums)
    value = f"{ours:.1f} s, pt-table-checksum {theirs:.1f} s"
    figure(f"replicas verify of {size}", value, theirs / ours, 1, "x", at_least=True)
    memory_figure(f"replicas verify, {size}", _largest(runs))


def _time_checksum(source: Server, replica: Server) -> float:
    """Time pt-table-checksum until the replica has its result.

    Debian's version cannot read the replica status of MySQL 8.4. So it does not wait for the replica after each table,
    which is to its advantage.
    """
    started = time.monotonic()
    options = ("--recursion-method=none", "--no-check-binlog-format", "--databases=shop")
    done = percona.run("pt-table-checksum", *options, f"h=127.0.0.1,P={source.port},u=root")
    assert done.returncode == 0, done.stdout + done.stderr
    wait_caught_up(source, replica, 1800)
    ((chunks, equal),) = replica.sql("SELECT COUNT(*), SUM(this_crc = master_crc) FROM percona.checksums")
    assert chunks == equal, f"only {equal} of {chunks} chunks are equal"
    return time.monotonic() - started
