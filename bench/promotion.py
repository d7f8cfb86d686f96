"""Measure how long writes stop in a switchover and in a failover, and the cost of semi-sync commits through Kingbus.

switchovers: A real source and replica and three nodes run under continuous writes, and the two servers are promoted in
turn. Then the same clients alternate between a source that waits for the cluster and one that waits for a MySQL
semi-sync replica.

pauses: In an imitated cloud region, which needs root, the source is killed or its site is lost, and an application
tries to commit through HAProxy every 20 ms. Each run checks that no acknowledged commit is lost. Group Replication gets
the same treatment.

stops: On hosts that are set up by the README, which needs root, `systemctl stop` ends the source under writes.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from bench.pauses import table

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import APPLICATION, FailoverTopology, accounts
from kingbus_node.demo.servers.releases import ServerBinaries, ensure
from kingbus_node.demo.servers.replication import Upstream, replicate
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger

_CLIENTS = (1, 8, 64)
_SECONDS = 5.0
_SEMI_SYNC = "plugin-load-add"
_TABLES = ("switchovers", "pauses", "stops")


def log(text: str) -> None:
    """Print a line and flush it."""
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


def promotions(managed: FailoverTopology, rounds: int) -> None:
    """Switch over back and forth under load, and print the duration of each step."""
    steps: dict[str, list[float]] = defaultdict(list)
    with Ledger(managed.app_port, APPLICATION) as ledger:
        for _ in range(rounds):
            managed.wait_protected()
            source = managed.source()
            other = next(server for server in managed.servers if server is not source)
            status, response = managed.post("/v1/source/promote", {"to": managed.name(other)})
            assert status == 200, response
            closed = response["closed_seconds"]
            assert isinstance(closed, float)
            steps["nobody can write"].append(closed)
            _add(steps, response)
        source = managed.source()
        assert source is not None
        assert ledger.lost_commits(source) == []
    log(f"{rounds} promotions while 8 clients write; seconds:")
    for name, found in steps.items():
        log(f"  {name:62} median {statistics.median(found):.3f}, worst {max(found):.3f}")


def _add(steps: dict[str, list[float]], response: Mapping[str, object]) -> None:
    found = response["steps"]
    assert isinstance(found, list)
    for step in found:
        name = (
            step["text"]
            .replace(str(response["to"]), "the new source")
            .replace(str(response["former"]), "the old source")
        )
        steps[name].append(step["seconds"])


def commits(port: int, clients: int) -> float:
    """Return the commits per second."""
    with Ledger(port, APPLICATION, clients=clients, pause=0.0) as ledger:
        wait_until(lambda: ledger.progress > 2, 60, "all clients to write")
        started, before = time.monotonic(), ledger.evidence["OK"]
        time.sleep(_SECONDS)
        return (ledger.evidence["OK"] - before) / (time.monotonic() - started)


def start_baseline(binaries: ServerBinaries, directory: Path, cleanup: ExitStack) -> Server:
    """Start the baseline: a source that waits for a MySQL semi-sync replica."""
    options = {_SEMI_SYNC: "semisync_source.so;semisync_replica.so", "loose-rpl-semi-sync-replica-enabled": "ON"}
    source, replica = (
        cleanup.enter_context(Server(binaries, directory / f"beside-{number}", server_id=number, options=options))
        for number in (11, 12)
    )
    source.sql(*accounts(source.binaries))
    replicate(replica, Upstream(source.port))
    source.sql("SET GLOBAL rpl_semi_sync_source_timeout = 3600000", "SET GLOBAL rpl_semi_sync_source_enabled = ON")
    return source


def switchovers(flavor: Flavor, rounds: int) -> None:
    """Print the steps of a switchover, and on MySQL the commit rates beside those of the baseline."""
    release = "mysql-9.7" if flavor is Flavor.MYSQL else "mariadb-10.11"
    with tempfile.TemporaryDirectory(prefix="kingbus-bench-") as name, ExitStack() as cleanup:
        directory, binaries = Path(name), ensure(release)
        managed = FailoverTopology(binaries, directory, "manual", cleanup)
        Ledger.create(managed.servers[0])
        promotions(managed, rounds)
        if flavor is Flavor.MYSQL:
            other = start_baseline(binaries, directory, cleanup)
            Ledger.create(other)
            for clients in _CLIENTS:
                source = managed.source()
                assert source is not None
                for server in (source, other):
                    server.sql("TRUNCATE TABLE ledger.entries")
                ours, theirs = commits(source.port, clients), commits(other.port, clients)
                text = f"{ours:.0f} commits/s wait for the cluster, {theirs:.0f} for a MySQL semi-sync replica"
                log(f"{clients:3} clients: {text}: {ours / theirs:.2f} x")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--tables", nargs="+", choices=_TABLES, default=_TABLES if os.geteuid() == 0 else _TABLES[:2])
    table.add_arguments(parser)
    args = parser.parse_args()
    if "switchovers" in args.tables:
        switchovers(args.flavor, args.rounds)
    if "pauses" in args.tables:
        if os.geteuid() == 0:
            table.print_pauses(args)
        else:
            log("The table of pauses is left out, because its imitated region needs root.")
    if "stops" in args.tables:
        options = ("--faults=stopped", f"--flavor={args.flavor}", f"--rounds={min(args.rounds, 10)}")
        return subprocess.run([sys.executable, "-m", "stress.hosts", *options], check=False).returncode
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
