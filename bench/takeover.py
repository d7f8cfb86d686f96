"""Measure the pause of an application that moves to a standby, with small and large tables, against a switchover.

The pause runs from the last commit at the old source to the first at the new one. A client writes all the time. The old
source is made read-only, and ``kingbus source take-over`` starts as a new process. The client asks the nodes for the
source, as a load balancer does. The switchover is the same command line's ``source promote`` afterwards.
"""

import argparse
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from statistics import median

import pymysql
from bench.figures import figure, settle
from support.standby import READ_PRIVILEGES, Site, name, standby_section
from support.testbeds.chain import SOURCE
from support.testbeds.long_runs import Report, progress_printer, temporary_pool
from support.workloads.repeating import repeating

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_USER, Server
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

_TARGET_SECONDS = 5
_TIMEOUT = 3600
_USER = "mover"
_MEGABYTE = "INSERT INTO shop.orders (note) SELECT note FROM shop.seed"


class _Client:
    """Commits on the old source until that refuses, and then wherever the cluster routes it."""

    def __init__(self, old: Server, site: Site) -> None:
        self._site = site
        self._server: Server | None = old
        self.commits: list[tuple[float, Server]] = []

    def write(self) -> None:
        server = self._server or self._site.source()
        self._server = None
        if server is not None:
            with suppress(pymysql.MySQLError), closing(server.connect(user=_USER)) as connection:
                connection.query("INSERT INTO shop.orders (note) VALUES ('new')")
                self.commits.append((time.monotonic(), server))
                self._server = server

    def pause_during(self, move: Callable[[], None], former: Server, new: Server) -> float:
        self.commits = []
        with repeating(self.write, 0.005):
            wait_until(lambda: len(self.commits) > 50, 60, "commits")
            move()
            wait_until(lambda: self.commits[-1][1] is new, 60, "a commit on the new source")
        last = max(at for at, server in self.commits if server is former)
        return min(at for at, server in self.commits if server is new) - last


def _fill(old: Server, megabytes: int) -> None:
    old.sql(
        f"CREATE USER {_USER}",
        f"GRANT INSERT ON shop.* TO {_USER}",
        f"GRANT {READ_PRIVILEGES} ON *.* TO {REPLICATION_USER}",
        "CREATE DATABASE shop",
        *(f"CREATE TABLE shop.{table} (id INT PRIMARY KEY AUTO_INCREMENT, note TEXT)" for table in ("seed", "orders")),
        "INSERT INTO shop.seed (note) VALUES " + ", ".join(["(HEX(RANDOM_BYTES(500)))"] * 1000),
        *[_MEGABYTE] * (megabytes - 1),
    )


def _run_round(release: str, megabytes: int) -> tuple[float, float]:
    """Return the pause of a takeover, and that of a switchover in the same cluster."""
    with temporary_pool("takeover") as pool:
        old = pool.server(release)
        _fill(old, megabytes)
        site = Site.start(pool, release, pool.directory, standby_section(pool.directory, [old.port]), nodes=3)
        first, second = site.servers
        site.replay_log()
        for server in site.servers:
            wait_caught_up(old, server, _TIMEOUT)
        site.wait_ready()

        def kingbus(*arguments: str) -> None:
            admin = f"--admin=http://127.0.0.1:{site.node.admin_port}"
            command = [sys.executable, "-m", "kingbus_node.cli", "source", *arguments, admin]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

        def take_over() -> None:
            old.sql(f"SET GLOBAL {'read_only' if old.flavor is Flavor.MARIADB else 'super_read_only'} = ON")
            kingbus("take-over", name(first))

        client = _Client(old, site)
        settle()
        takeover = client.pause_during(take_over, old, first)
        site.wait_protected()
        return takeover, client.pause_during(lambda: kingbus("promote", name(second)), first, second)


def measure(release: str, megabytes: int, rounds: int, log: Report) -> None:
    pauses = []
    for _ in range(rounds):
        pauses.append(_run_round(release, megabytes))
        log("takeover {:.2f} s, switchover {:.2f} s".format(*pauses[-1]))
    takeover, switchover = (median(column) for column in zip(*pauses, strict=True))
    value = f"the median of {rounds}, against {switchover:.2f} s for a switchover ({takeover / switchover:.1f} x)"
    figure(f"takeover with {megabytes} MB of tables, {release}", value, takeover, _TARGET_SECONDS, "s", at_least=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--megabytes", type=int, nargs="+", default=[20, 200])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    for megabytes in options.megabytes:
        measure(SOURCE[options.flavor], megabytes, options.rounds, progress_printer())


if __name__ == "__main__":
    main()
