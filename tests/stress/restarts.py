"""``make restarts``: restart the source under load, without a drain. No restart may pass for a crash.

The cluster has ``crashed_after: 1s``. In the end the source must have every commit that a client saw succeed. It is
then killed, which must be seen as a crash. Example: ``--rounds 50 --flavor mariadb``.
"""

import argparse
from contextlib import ExitStack

from support.failover.plain_restarts import crashes_seen, restart_source, start_topology, wait_settled
from support.testbeds.chain import SOURCE
from support.testbeds.long_runs import progress_printer, temporary_pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--release", choices=RELEASES, help="default: mysql-8.4 or mariadb-10.11, by --flavor")
    parser.add_argument("--pause", type=float, default=0.05, help="seconds between two commits of a client")
    args = parser.parse_args()
    release = args.release or SOURCE[args.flavor]
    log = progress_printer()
    with temporary_pool("restarts", lean=True) as pool, ExitStack() as cleanup:
        topology = start_topology(release, pool.directory, cleanup)
        with Ledger(topology.app_port, APPLICATION, pause=args.pause) as ledger:
            for number in range(1, args.rounds + 1):
                restart_source(topology, ledger)
                log(f"restart {number} of {args.rounds} on {release}: no crash was seen")
        assert ledger.lost_commits(wait_settled(topology)) == []
        wait_settled(topology).kill()
        wait_until(lambda: crashes_seen(topology), 60, "the leader to see the crash")
        log(f"only the final kill was seen as a crash, and none of {ledger.evidence['OK']} commits is lost")


if __name__ == "__main__":
    main()
