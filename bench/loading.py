"""The measurements of ``make bench-archive`` for loading a backup, whole and one table of it."""

import compileall
import shutil
from concurrent.futures import ThreadPoolExecutor

from bench.copies import new_directory, restore_and_compare
from bench.figures import figure, settle
from bench.recovery import (
    BULK,
    NO_REDO,
    TABLE,
    Run,
    client_command,
    measure,
    memory_figure,
    row_values,
    start_archiving,
    time_pipeline,
)
from support.object_stores.object_store import ObjectStore
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report, temporary_pool

import kingbus_node
from kingbus_node.archive.backups import BackupStore
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.demo.dba import Dba, backup_arguments, restore_arguments
from kingbus_node.demo.servers.instance import Options, Server

_MYSQL = SOURCE[Flavor.MYSQL]
_STOCK: Options = {"innodb-flush-log-at-trx-commit": 1, "sync-binlog": 1, "innodb-buffer-pool-size": "128M"}
_MARIADB = SOURCE[Flavor.MARIADB]
_ROOMY: Options = {**_STOCK, "innodb-buffer-pool-size": "1G", "innodb-log-file-size": "512M"}
_ROW_BYTES = 200
_TABLES = 20
_INDEXED_TABLES = 4


def load(pool: Pool, _store: ObjectStore, log: Report, megabytes: int) -> None:
    """Time the load of 20 tables, the restore of one of them, and the load of a quarter as much with two indexes."""
    compileall.compile_dir(kingbus_node.__path__[0], quiet=1)  # as pip does, even with PYTHONDONTWRITEBYTECODE
    dba, rows = _back_up(pool, _TABLES, megabytes, "")
    log(f"backed up {megabytes} MB")
    whole = _time_load(pool, dba, f"{megabytes} MB in {_TABLES} tables")
    server = pool.server(_MYSQL, _STOCK)
    settle()
    one = measure(dba, restore_arguments(server, "--table=shop.t7"))
    assert server.sql("SHOW TABLES FROM shop") == [("t7",)]
    assert server.value("SELECT COUNT(*) FROM shop.t7") == rows
    _discard(server)
    value = f"{one.seconds:.1f} s, all of them {whole.seconds:.1f} s"
    figure(f"restore --table, 1 of {_TABLES} tables", value, one.seconds / whole.seconds, 0.15, "x", at_least=False)
    with temporary_pool("indexed") as other:
        dba, _ = _back_up(other, _INDEXED_TABLES, megabytes // 4, "ADD KEY (who), ADD KEY (cents)")
        _time_load(other, dba, f"{megabytes // 4} MB in {_INDEXED_TABLES} tables with two indexes each")
    if shutil.which("myloader") is None:
        log("myloader is not in PATH, so the comparison with it is left out: install the package mydumper")
        return
    with temporary_pool("myloader") as other:
        _time_against_myloader(other, megabytes)


def _time_against_myloader(pool: Pool, megabytes: int) -> None:
    """Time a whole restore, with its comparison."""
    source, rows = pool.server(_MARIADB, _ROOMY), megabytes * 1_000_000 // _INDEXED_TABLES // _ROW_BYTES
    source.sql("SET sql_log_bin = 0", "CREATE DATABASE shop")
    for number in range(_INDEXED_TABLES):
        source.sql(
            "SET sql_log_bin = 0",
            f"CREATE TABLE shop.t{number} {TABLE} CHARSET utf8mb4",
            f"INSERT INTO shop.t{number} (who, cents, note) SELECT {row_values(_ROW_BYTES)} FROM shop.seq_1_to_{rows}",
            f"ALTER TABLE shop.t{number} ADD KEY (cents)",
        )
    node, dba = start_archiving(pool, source, new_directory(pool))
    measure(dba, backup_arguments(source))
    time_pipeline(f"mydumper -h 127.0.0.1 -P {source.port} -u root -t 4 -B shop -o {dba.directory / 'peer'}")
    node.stop()
    _discard(source)
    server = pool.server(_MARIADB, _ROOMY)
    settle()
    peer = time_pipeline(f"myloader -h 127.0.0.1 -P {server.port} -u root -t 4 -d {dba.directory / 'peer'}")
    assert server.value("SELECT COUNT(*) FROM shop.t0") == rows
    _discard(server)
    server = pool.server(_MARIADB, _ROOMY)
    settle()
    own = restore_and_compare(dba, server).seconds
    _discard(server)
    value = f"{own:.1f} s, myloader {peer:.1f} s"
    figure(f"restore of {megabytes} MB into MariaDB", value, own / peer, 1.0, "x", at_least=False)


def _back_up(pool: Pool, tables: int, megabytes: int, alter: str) -> tuple[Dba, int]:
    """Back up equal tables, and write the backup to dump.zst too. Return the number of rows in each table."""
    source, rows = pool.server(_MYSQL, BULK), megabytes * 1_000_000 // tables // _ROW_BYTES
    source.sql(
        f"SET sql_log_bin = 0, cte_max_recursion_depth = {rows}",
        NO_REDO,
        "CREATE DATABASE shop",
        *(f"CREATE TABLE shop.t{number} {TABLE}" for number in range(tables)),
        "INSERT INTO shop.t0 (who, cents, note) WITH RECURSIVE n (i) AS "
        f"(SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) SELECT {row_values(_ROW_BYTES)} FROM n",
        "UPDATE shop.t0 SET who = MD5(who)" if alter else "DO 0",  # keys in no order, like names or addresses
    )

    def copy(number: int) -> None:
        unlocked = "SET sql_log_bin = 0, transaction_isolation = 'READ-COMMITTED'"
        source.sql(unlocked, f"INSERT INTO shop.t{number} SELECT * FROM shop.t0")

    with ThreadPoolExecutor(2) as clients:
        list(clients.map(copy, range(1, tables)))
    source.sql("SET sql_log_bin = 0", *(f"ALTER TABLE shop.t{number} {alter}" for number in range(tables)))
    node, dba = start_archiving(pool, source, archive := new_directory(pool))
    measure(dba, backup_arguments(source))
    node.stop()
    _discard(source)
    objects = open_archive(ArchiveSettings.model_validate(archive))
    store = BackupStore(objects.bucket, objects.keys)
    with (dump := dba.directory / "dump").open("wb") as file:
        file.writelines(store.read(store.get(store.ids()[0])))
    time_pipeline(f"zstd -q --rm {dump}")
    return dba, rows


def _time_load(pool: Pool, dba: Dba, name: str) -> Run:
    """Time ``restore --into`` from its start until its comparison, against ``zstd -d | mysql`` of the same dump."""
    server = pool.server(_MYSQL, _STOCK)
    settle()
    piped = time_pipeline(f"zstd -dc {dba.directory / 'dump.zst'} | {client_command(server, 'mysql')}")
    _discard(server)
    server = pool.server(_MYSQL, _STOCK)
    settle()
    run = restore_and_compare(dba, server)
    _discard(server)
    value = f"{run.loaded:.1f} s, zstd -d | mysql {piped:.1f} s"
    figure(f"load of {name}", value, piped / run.loaded, 1.4, "x", at_least=True)
    memory_figure(f"restore --into, {name}", run)
    return run


def _discard(server: Server) -> None:
    """End a server, so that it writes no dirty pages during the next measurement, and free its disk."""
    server.kill()
    shutil.rmtree(server.data)
