"""The measurement of ``make bench-archive`` for clone backups, against a clone from one server to another."""

import compileall
import os
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager

from bench.copies import new_directory
from bench.figures import settle
from bench.recovery import filled_source, measure, memory_figure, start_archiving
from support.object_stores.object_store import ObjectStore
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report
from support.workloads.repeating import repeating

import kingbus_node
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.dba import backup_arguments, restore_arguments
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.waiting import wait_until

_INSTALL = "INSTALL PLUGIN clone SONAME 'mysql_clone.so'"
_COUNT = "SELECT (SELECT COUNT(*) FROM shop.t0) + (SELECT COUNT(*) FROM shop.t1)"


def clone(pool: Pool, _store: ObjectStore, log: Report, gigabytes: float) -> None:
    """Time a clone backup to a directory, its restore, and a direct clone, all with TLS. The last two include the
    restart. To save time, rows are wide. The disk needs three times the size.
    """
    compileall.compile_dir(kingbus_node.__path__[0], quiet=1)  # as pip does, even with PYTHONDONTWRITEBYTECODE
    source, _ = filled_source(pool, gigabytes, 3_900)
    source.sql("SET sql_log_bin = 0", "ALTER INSTANCE ENABLE INNODB REDO_LOG", _INSTALL)
    _, dba = start_archiving(pool, source, new_directory(pool))
    rows = source.value(_COUNT)

    @contextmanager
    def recipient() -> Iterator[Server]:
        server = pool.new_server(SOURCE[Flavor.MYSQL], {"performance-schema": "ON"})
        server.environment = {"MYSQLD_PARENT_PID": str(os.getpid())}
        server.start().sql(_INSTALL)
        settle()
        yield server
        assert server.value(_COUNT) == rows
        server.kill()
        shutil.rmtree(server.data)

    with recipient() as server:
        started = time.monotonic()
        server.sql(
            f"SET GLOBAL clone_valid_donor_list = '127.0.0.1:{source.port}'",
            f"CLONE INSTANCE FROM root@'127.0.0.1':{source.port} IDENTIFIED BY '' REQUIRE SSL",
        )
        wait_until(lambda: not server.running, 300, "the recipient to shut down")
        server.start()
        direct = time.monotonic() - started
    settle()
    backup = measure(dba, [*backup_arguments(source), "--method=clone"])
    log((dba.directory / "output").read_text().strip())

    def supervise() -> None:
        server.start()

    with recipient() as server, repeating(supervise, 0.05):
        restore = measure(dba, restore_arguments(server))
    for name, run in (("backup create --method clone", backup), ("restore --into from a clone", restore)):
        log(f"{name}: {run.seconds:.1f} s, direct CLONE {direct:.1f} s, {run.seconds / direct:.2f}x")
        memory_figure(f"{name}, {gigabytes:g} GB", run)
