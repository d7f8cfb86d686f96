"""Measure ``kingbus source rejoin --rewind`` with small and large tables, against ``--rebuild`` of the same server.

The tables are written through the binlog, and the errant transactions change rows in them. The first rewind at each
size finds its transactions at the end of the binlog file that holds those tables. Each time is that of the whole
command, from the start of its process until the server has caught up. MySQL is rebuilt by a clone, and MariaDB
from a dump.
"""

import argparse
import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from bench.figures import figure, settle
from support.failover.faults import promote_with_retry
from support.failover.testbed import FailoverEnv, execute_quietly, has_waiting_commit, supervised
from support.testbeds.chain import SOURCE
from support.testbeds.long_runs import Report, progress_printer, temporary_pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Options, Server, text
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

_TARGET_SECONDS = 10
_REWINDS = 2
_TIMEOUT = 3600
_OPTIONS: Options = {"innodb-buffer-pool-size": "256M"}
_COLUMNS = "(id INT PRIMARY KEY AUTO_INCREMENT, who CHAR(36), cents INT, note VARCHAR(200))"
_ROW = "(UUID(), RAND() * 1e6, CONCAT(HEX(RANDOM_BYTES(24)), REPEAT(' as usual', 12)))"
_ROWS_PER_MEGABYTE = 5000
_COPY = "INSERT INTO shop.orders (who, cents, note) SELECT who, cents, note FROM shop.seed"
_ERRANT = (
    "UPDATE shop.orders SET cents = cents + 1 WHERE id BETWEEN 1 AND 100",
    "DELETE FROM shop.orders WHERE id > 1000 ORDER BY id LIMIT 100",
    f"{_COPY} LIMIT 100",
)


def _fill(testbed: FailoverEnv, megabytes: int) -> None:
    """Write that size of rows to the source, a megabyte in each transaction, and wait until the candidate has them."""
    source, candidate = testbed.servers
    source.sql(
        "CREATE DATABASE shop",
        *(f"CREATE TABLE shop.{name} {_COLUMNS}" for name in ("seed", "orders")),
        f"INSERT INTO shop.seed (who, cents, note) VALUES {', '.join([_ROW] * _ROWS_PER_MEGABYTE)}",
        *[_COPY] * (megabytes - 1),
    )
    wait_caught_up(source, candidate, _TIMEOUT)


def _crash(testbed: FailoverEnv) -> Server:
    """Kill the source while commits wait, promote the candidate, and return the former source once it runs again."""
    testbed.wait_protected()
    source = testbed.wait_source()
    testbed.cut_off(source)

    def write(statement: str) -> None:
        with closing(source.connect(user=APPLICATION)) as connection:
            execute_quietly(connection, statement)

    def are_committing() -> bool:  # MariaDB logs only the first of them, and holds back the others
        states = [text(row[6]).lower() for row in source.sql("SHOW PROCESSLIST") if row[1] == APPLICATION]
        return has_waiting_commit(source) and sum("commit" in one or "ack" in one for one in states) == len(_ERRANT)

    with ThreadPoolExecutor(len(_ERRANT)) as clients:
        try:
            clients.map(write, _ERRANT)
            wait_until(are_committing, 60, "the commits to wait", found=lambda: source.sql("SHOW PROCESSLIST"))
        finally:
            source.kill()
    promote_with_retry(testbed)
    testbed.heal()
    return source.start(_TIMEOUT)


def _time_rejoin(testbed: FailoverEnv, action: str, log: Report) -> float:
    """Crash the source, and return the seconds until it is "rewound" or "rebuilt". Its tables must then be equal."""
    former = _crash(testbed)
    source = testbed.wait_source()
    source.sql(f"{_COPY} LIMIT 10")
    binlog = max(int(text(row[1])) for row in former.sql("SHOW BINARY LOGS")[-2:])
    options = ["--rewind"] if action == "rewound" else testbed.rebuild_options()
    settle()
    started = time.monotonic()
    process = testbed.dba.start(
        testbed.rejoin_arguments(former, *options, "-o", "json"), subprocess.PIPE, subprocess.PIPE
    )
    with supervised(former):
        output, errors = process.communicate()
    seconds = time.monotonic() - started
    assert process.returncode == 0, errors
    result = json.loads(output)
    assert result["action"] == action, result
    with ThreadPoolExecutor() as threads:
        ours, theirs = threads.map(lambda server: server.sql("CHECKSUM TABLE shop.orders"), (former, source))
    assert ours == theirs
    log(f"{action} in {seconds:.2f} s: {result['transactions']} transactions in a binlog file of {binlog / 1e6:.0f} MB")
    return seconds


def measure(release: str, megabytes: int, log: Report) -> None:
    """Print the slowest rewind and one rebuild, with that size of tables."""
    with (
        temporary_pool("rewind") as pool,
        closing(FailoverEnv.start(pool, release, pool.directory / "stage", options=_OPTIONS)) as testbed,
    ):
        _fill(testbed, megabytes)
        log(f"wrote {megabytes} MB")
        rewind = max(_time_rejoin(testbed, "rewound", log) for _ in range(_REWINDS))
        rebuild = _time_rejoin(testbed, "rebuilt", log)
    value = f"the slowest of {_REWINDS}, against {rebuild:.1f} s for a rebuild ({rebuild / rewind:.1f} x)"
    figure(f"rewind with {megabytes} MB of tables, {release}", value, rewind, _TARGET_SECONDS, "s", at_least=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, nargs="+", default=[10, 1000], help="the sizes of the tables")
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    args, log = parser.parse_args(), progress_printer()
    for megabytes in args.megabytes:
        measure(SOURCE[args.flavor], megabytes, log)


if __name__ == "__main__":
    main()
