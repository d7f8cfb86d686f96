"""Compare a user that may see 1 of 20 tables with a user without a filter, as each catches up by GTID.

The binlog has transactions of 20 rows of about 200 bytes. The baseline is mysqld, which sends everything. Speeds are
those at which a reader passes through the source's binlog. For live readers, see
``make bench-live ARGS="--tables lag --setups filters"``.

workloads:
one table    each transaction is one statement on one of the tables, in turn
all tables   each transaction has a statement for each table
"""

import argparse
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import yaml
from bench.figures import figure
from bench.ingest import _OPTIONS
from bench.serve import Load, Round, holds_all, readers_at_once, requests
from support.nodes.processes import NodeProcess

from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until

_TABLES: Final = 20
_FILTERED: Final = "filtered"
_ROW: Final = "(n, REPEAT('x', 180))"
_INSERT: Final = "INSERT INTO shop.t{} (k, v) VALUES {};"
_ONE_ROW_EACH: Final = " ".join(_INSERT.format(table, _ROW) for table in range(_TABLES))
_WORKLOADS: Final = {  # the statements of 20 transactions
    "one table": " ".join(_INSERT.format(table, ", ".join([_ROW] * 20)) for table in range(_TABLES)),
    "all tables": f"START TRANSACTION; {_ONE_ROW_EACH} COMMIT; " * 20,
}
_MAX_PERCENT: Final = 15


def _fill(server: Server, statements: str, transactions: int) -> None:
    columns = "(id INT PRIMARY KEY AUTO_INCREMENT, k INT, v VARCHAR(200))"
    server.sql(
        "CREATE DATABASE shop",
        *(f"CREATE TABLE shop.t{table} {columns}" for table in range(_TABLES)),
        f"CREATE PROCEDURE shop.fill(n INT) BEGIN WHILE n > 0 DO {statements} SET n = n - 1; END WHILE; END",
        f"CALL shop.fill({transactions // 20})",
        "FLUSH BINARY LOGS",
    )


def _measure(workload: str, options: argparse.Namespace, work: Path) -> tuple[Round, Round, Round]:
    """Return the fastest round of the filtered user, of the other user, and of that user at the source."""
    users = [
        {"user": REPLICATION_USER, "password": REPLICATION_PASSWORD},
        {"user": _FILTERED, "password": REPLICATION_PASSWORD, "tables": {"include": ["shop.t7"]}},
    ]
    (work / "users.yaml").write_text(yaml.safe_dump(users))
    with Server(ensure(options.release), work / "server", server_id=1, options=_OPTIONS) as server:
        _fill(server, _WORKLOADS[workload], options.transactions)
        with NodeProcess(server, work / "node", settings={"serve": {"users_file": str(work / "users.yaml")}}) as node:
            wait_until(lambda: holds_all(node, server), 600, "the node to fetch everything", found=node.log_tail)
            request = next(request for request in requests(server) if request.mode == "gtid")
            whole, filtered = Load(request, 1, tls=False), Load(request, 1, tls=False, user=_FILTERED)
            with readers_at_once(1) as read:
                rounds = [(read(node, filtered), read(node, whole), read(server, whole)) for _ in range(options.rounds)]
    ours, unfiltered, theirs = map(min, zip(*rounds, strict=True))
    return ours, unfiltered, theirs


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", default="mysql-8.4", help="the MySQL to compare with")
    parser.add_argument("--transactions", type=int, default=20_000, metavar="N", help="default: %(default)s")
    parser.add_argument("--rounds", type=int, default=7, metavar="N", help="keep the fastest of N (default: 7)")
    options = parser.parse_args(arguments)
    for workload in _WORKLOADS:
        with tempfile.TemporaryDirectory() as work:
            filtered, whole, source = _measure(workload, options, Path(work))
        print(f"{workload}: mysqld {source.speed:.0f} MB/s")
        share, size = 100 * filtered.bytes / source.bytes, f"{filtered.bytes / 1e6:.1f} of {source.bytes / 1e6:.0f} MB"
        figure(f"{workload}, bytes with a filter", size, share, _MAX_PERCENT, "%", at_least=False)
        for name, ours in (("with", filtered), ("without", whole)):
            speed, ratio = f"{source.bytes / 1e6 / ours.seconds:.0f} MB/s", source.seconds / ours.seconds
            figure(f"{workload}, catching up {name} a filter, beside mysqld", speed, ratio, 1, "x", at_least=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
