"""Measure ``kingbus binlogs undo``: a small mistake in a small and a large table, and a very large mistake.

The tables are written through the binlog, so the small mistakes lie at the end of a file of the table's size. The large
mistake is compared with loading the same rows from a mysqldump file into an empty table. Both write to the same source,
with the binlog on and a node reading it. Each time is that of the whole command, from the start of its process.

With --spare, a small mistake in statement format is compared with ``restore --table`` from the same backup. Each of the
two has a new server. Many single deletes with a cascade are compared with one, each on a new spare.
"""

import argparse
import shutil
import time

from bench.figures import figure, settle
from bench.recovery import BULK, NO_REDO, Run, client_command, measure, memory_figure, start_archiving, time_pipeline
from support.jobs.archives import last_gtid, wait_gtids_archived
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report, progress_printer, temporary_pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.dba import Dba, backup_arguments, restore_arguments, undo_arguments
from kingbus_node.demo.servers.instance import Options, Server, text
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until

_PARTS = ("small", "large", "spare", "cascades")
_SMALL_ROWS = 1000
_SMALL_SECONDS = 5
_LARGE_RATIO = 2
_SPARE_RATIO = 2
_CASCADES_RATIO = 3
_MEMORY_MB = 300
_TIMEOUT = 1800
_SEED_ROWS = 1000
_OPTIONS: Options = {"innodb-buffer-pool-size": "512M", "innodb-purge-rseg-truncate-frequency": 1}
"""With the second, the history list is empty as soon as the purge is done."""
_COLUMNS = "(id INT PRIMARY KEY AUTO_INCREMENT, who CHAR(36), cents INT, note VARCHAR(1000))"
_MISTAKES = {
    "delete": "DELETE FROM {table} ORDER BY id LIMIT {rows}",
    "update": "UPDATE {table} SET cents = cents + 1 ORDER BY id LIMIT {rows}",
    "insert": "INSERT INTO {table} (who, cents, note) SELECT who, cents, note FROM {table} ORDER BY id LIMIT {rows}",
}


def _create_tables(source: Server) -> None:
    row = "(UUID(), RAND() * 1e6, REPEAT(CONCAT(HEX(RANDOM_BYTES(24)), REPEAT(' as usual', 12)), 6))"
    source.sql(
        "CREATE DATABASE shop",
        *(f"CREATE TABLE shop.{name} {_COLUMNS}" for name in ("seed", "orders", "items")),
        f"INSERT INTO shop.seed (who, cents, note) VALUES {', '.join([row] * _SEED_ROWS)}",
    )


class UndoBench:
    """A source, and a node that reads its binlog."""

    def __init__(self, pool: Pool, flavor: Flavor, log: Report) -> None:
        self._log = log
        self._source = pool.server(SOURCE[flavor], _OPTIONS)
        _create_tables(self._source)
        self._node = pool.node(self._source)
        self._dba = Dba(pool.directory / "dba", self._source.binaries)
        self._megabytes = 0

    def small(self, megabytes: int) -> None:
        """Grow a table of 1 kB rows to that size, and print the slowest undo of three kinds of mistake."""
        self._copy_seed("shop.orders", megabytes - self._megabytes, 1000)
        self._megabytes = megabytes
        self._log(f"the table has {megabytes} MB")
        settle()
        seconds = {kind: self._undo(kind, "shop.orders", _SMALL_ROWS).seconds for kind in _MISTAKES}
        each = ", ".join(f"{kind} {value:.2f} s" for kind, value in seconds.items())
        name = f"undo of {_SMALL_ROWS} rows in a table of {megabytes} MB"
        figure(name, f"the slowest of {each}", max(seconds.values()), _SMALL_SECONDS, "s", at_least=False)

    def large(self, rows: int, kinds: list[str]) -> None:
        """Print the undo of mistakes on that many rows of 200 bytes, against loading the rows from a dump."""
        self._copy_seed("shop.items", -(-rows // _SEED_ROWS), 156)
        baseline = self._reload("items")
        self._log(f"loaded {rows} rows from a dump in {baseline:.1f} s")
        for kind in kinds:
            settle()
            undone, name = self._undo(kind, "shop.items", rows), f"undo of a mistaken {kind} of {rows} rows"
            value = f"{undone.seconds:.1f} s, against {baseline:.1f} s for loading a dump"
            figure(name, value, undone.seconds / baseline, _LARGE_RATIO, "x", at_least=False)
            figure(f"{name}, peak memory", "the command", sum(undone.peaks), _MEMORY_MB, "MB", at_least=False)

    def _copy_seed(self, table: str, copies: int, note_bytes: int) -> None:
        copy = f"INSERT INTO {table} (who, cents, note) SELECT who, cents, LEFT(note, {note_bytes}) FROM shop.seed"
        self._source.sql(*[copy] * copies)

    def _reload(self, table: str) -> float:
        """Dump a table's rows, empty it, and return the seconds that the server's client takes to load them."""
        source, file = self._source, self._dba.directory / "rows.sql"
        dump, client = ("mysqldump", "mysql") if source.flavor is Flavor.MYSQL else ("mariadb-dump", "mariadb")
        options = "--no-create-info --loose-set-gtid-purged=OFF"
        time_pipeline(f"{client_command(source, dump)} {options} shop {table} > {file}")
        source.sql(f"TRUNCATE TABLE shop.{table}")
        self._wait_idle()
        settle()
        return time_pipeline(f"{client_command(source, client)} shop < {file}")

    def _undo(self, kind: str, table: str, rows: int) -> Run:
        """Make a mistake on the first rows of a table, and measure its undo. The table must then be as before."""
        source = self._source
        state = (
            f"SELECT (SELECT MAX(id) FROM {table}), COUNT(*), SUM(CRC32(CONCAT_WS(',', id, who, cents, note))) "
            f"FROM (SELECT * FROM {table} ORDER BY id LIMIT {rows}) first_rows"
        )
        before = source.sql(state)
        source.sql(_MISTAKES[kind].format(table=table, rows=rows))
        gtid = last_gtid(source)
        self._wait_idle()
        undone = measure(self._dba, undo_arguments(self._node, gtid, "--yes"))
        assert source.sql(state) == before, f"the {kind} was not undone"
        return undone

    def _wait_idle(self) -> None:
        """Wait until the node has all transactions, and the source has purged the rows' old versions."""
        node, gtids = self._node, executed_gtids(self._source)
        wait_until(lambda: node.executed_gtids() == gtids, _TIMEOUT, "the node to have all", found=node.executed_gtids)
        history = "SELECT count FROM information_schema.innodb_metrics WHERE name = 'trx_rseg_history_len'"
        wait_until(lambda: text(self._source.value(history)) == "0", _TIMEOUT, "the source to purge old rows")


def spare(pool: Pool, flavor: Flavor, megabytes: int, log: Report) -> None:
    """Print the undo of a small mistake through a spare server, against a restore of its table of 1 kB rows."""
    source = pool.server(SOURCE[flavor], BULK)
    _create_tables(source)
    copy = "INSERT INTO shop.orders (who, cents, note) SELECT who, cents, note FROM shop.seed"
    source.sql("SET sql_log_bin = 0", *[NO_REDO] if flavor is Flavor.MYSQL else [], *[copy] * megabytes)
    (pool.directory / "bucket").mkdir()
    node, dba = start_archiving(pool, source, {"url": f"file://{pool.directory}/bucket", "interval": "1s"})
    measure(dba, backup_arguments(source))
    log(f"backed up a table of {megabytes} MB")
    state = "SELECT COUNT(*), SUM(CRC32(CONCAT_WS(',', id, who, cents, note))) FROM shop.orders"
    before = source.sql(state)
    last = text(source.value(f"SELECT id FROM shop.orders ORDER BY id LIMIT {_SMALL_ROWS - 1}, 1"))
    source.sql("SET binlog_format = STATEMENT", f"UPDATE shop.orders SET cents = -1 WHERE id <= {last}")
    gtid = last_gtid(source)
    wait_gtids_archived(source, node)
    server = pool.server(SOURCE[flavor], _OPTIONS)
    settle()
    restored = measure(dba, restore_arguments(server, "--table=shop.orders", f"--before-gtid={gtid}"))
    assert server.sql(state) == before, "the table was not restored"
    log(f"restored it in {restored.seconds:.1f} s")
    server.kill()
    shutil.rmtree(server.data)
    server = pool.server(SOURCE[flavor], _OPTIONS)
    settle()
    undone = measure(
        dba, undo_arguments(node, gtid, f"--spare=127.0.0.1:{server.port}", "--config=kingbus.yaml", "--yes")
    )
    assert source.sql(state) == before, "the update was not undone"
    name = f"undo --spare of {_SMALL_ROWS} rows in a table of {megabytes} MB"
    value = f"{undone.seconds:.1f} s, against {restored.seconds:.1f} s for restore --table"
    figure(name, value, undone.seconds / restored.seconds, _SPARE_RATIO, "x", at_least=False)
    memory_figure(name, undone)


def cascades(pool: Pool, flavor: Flavor, megabytes: int, deletes: int, log: Report) -> None:
    """Print the undo of many single deletes against that of one. Each cascades to two rows in a table of 1 kB rows, and
    the application updates that table after every tenth.
    """
    source = pool.server(SOURCE[flavor], BULK)
    _create_tables(source)
    copy = "INSERT INTO shop.orders (who, cents, note) SELECT who, cents, note FROM shop.seed"
    source.sql(
        "SET sql_log_bin = 0",
        *[copy] * megabytes,
        "SET @row = 1",
        "CREATE TABLE shop.customers (id INT PRIMARY KEY)",
        "ALTER TABLE shop.orders ADD customer INT",
        "UPDATE shop.orders SET customer = (@row := @row + 1) DIV 2 ORDER BY id",
        "INSERT INTO shop.customers SELECT DISTINCT customer FROM shop.orders",
        "ALTER TABLE shop.orders ADD FOREIGN KEY (customer) REFERENCES shop.customers (id) ON DELETE CASCADE",
    )
    (pool.directory / "bucket").mkdir()
    node, dba = start_archiving(pool, source, {"url": f"file://{pool.directory}/bucket", "interval": "1s"})
    measure(dba, backup_arguments(source))
    log(f"backed up a table of {megabytes} MB")
    state = "SELECT COUNT(*), SUM(CRC32(CONCAT_WS(',', id, who, note, customer))) FROM shop.orders"
    before, runs = source.sql(state), []
    for count in (1, deletes):
        statements = ["SET binlog_format = ROW"]
        for customer in range(1, count + 1):
            statements.append(f"DELETE FROM shop.customers WHERE id = {customer}")
            if customer % 10 == 0:
                statements.append(f"UPDATE shop.orders SET cents = cents + 1 WHERE customer = {customer + 1}")
        since = int(time.time())
        source.sql(*statements)
        wait_gtids_archived(source, node)
        server = pool.server(SOURCE[flavor], _OPTIONS)
        settle()
        search = f"--time=@{since}", "--table=shop.*", "--type=delete"
        options = f"--spare=127.0.0.1:{server.port}", "--config=kingbus.yaml", "--yes"
        runs.append(measure(dba, undo_arguments(node, *search, *options)))
        assert source.sql(state) == before, "the deletes were not undone"
        server.kill()
        shutil.rmtree(server.data)
    one, many = runs
    name = f"undo --spare of {deletes} deletes that cascade to a table of {megabytes} MB"
    value = f"{many.seconds:.1f} s, against {one.seconds:.1f} s for one"
    figure(name, value, many.seconds / one.seconds, _CASCADES_RATIO, "x", at_least=False)
    memory_figure(name, many)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, nargs="*", default=[10, 1000], help="the sizes for the small mistake")
    parser.add_argument("--rows", type=int, default=1_000_000, help="the rows of the large mistake")
    parser.add_argument("--mistakes", nargs="*", choices=list(_MISTAKES), default=list(_MISTAKES), help="its kinds")
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--spare-megabytes", type=int, default=1000, help="the size of the table for --spare")
    parser.add_argument("--cascade-megabytes", type=int, default=100, help="the size of the table that deletes reach")
    parser.add_argument("--deletes", type=int, default=5000, help="their number; at most 500 for each megabyte")
    parser.add_argument("--only", nargs="+", choices=_PARTS, default=_PARTS, help="the measurements to make")
    args, log = parser.parse_args(), progress_printer()
    if "small" in args.only or "large" in args.only:
        with temporary_pool("undo") as pool:
            bench = UndoBench(pool, args.flavor, log)
            for megabytes in sorted(args.megabytes) if "small" in args.only else ():
                bench.small(megabytes)
            if "large" in args.only and args.mistakes:
                bench.large(args.rows, args.mistakes)
    if "spare" in args.only:
        with temporary_pool("undo") as pool:
            spare(pool, args.flavor, args.spare_megabytes, log)
    if "cascades" in args.only:
        with temporary_pool("undo") as pool:
            cascades(pool, args.flavor, args.cascade_megabytes, args.deletes, log)


if __name__ == "__main__":
    main()
