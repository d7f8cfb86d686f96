"""``make quiet``: run a protected source under load without any fault. No client may see an error.

Automatic failover is on, and the candidate is a former source, so every rule that fences a server is in force. Each
client keeps one connection and never retries. Meanwhile the source goes through harmless stalls, and must keep its
route. Example: ``--minutes 60 --flavor mariadb``.

On a bad network (``--loss 1 --outages 1``, as root), commits may pause, the leader may change, and a node that has no
leader may deny the route. The source must stay, and still no client may see an error.
"""

import argparse
import re
import threading
import time
from collections import Counter
from collections.abc import Mapping
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing

from support.failover.testbed import FailoverEnv
from support.nodes.processes import NodeProcess
from support.testbeds.chain import SOURCE
from support.testbeds.long_runs import progress_printer, temporary_pool

from kingbus_node.api.failover import LastFailover
from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import Failover
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import APPLICATION, NEW_CLUSTER_WAITS
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import TABLE, Ledger
from stress.bad_network import BadNetwork, busy_processes, enter_own_network
from stress.harmless_stalls import HarmlessStalls

_WRITERS = 4
_REPORT_SECONDS = 300
_ACCUSATION = re.compile(
    r".*(has lost transactions|fencing |has reset its connection|starting automatic failover|a second poll shows).*"
)


def _write(source: Server, client: int, pause: float, resting: threading.Event, stopping: threading.Event) -> int:
    """Append to a list until `stopping`, and return the number of commits."""
    entry = 0
    with closing(source.connect(user=APPLICATION)) as connection:
        while not stopping.wait(pause):
            if not resting.is_set():
                entry += 1
                connection.query(f"INSERT INTO {TABLE} VALUES ({client}, {entry})")
    return entry


def _read(server: Server, stopping: threading.Event) -> None:
    with closing(server.connect(user=APPLICATION)) as connection, connection.cursor() as cursor:
        while not stopping.wait(0.2):
            cursor.execute(f"SELECT MAX(entry) FROM {TABLE} WHERE list = 0")


def _check_route(testbed: FailoverEnv, source: Server, stopping: threading.Event) -> None:
    """Ask as a load balancer does. A node may be too busy to answer, but none may deny the route."""
    path = f"/v1/source/primary/{testbed.name(source)}"
    while not stopping.wait(0.5):
        answers = [node.http_status(path) for node in testbed.cluster.nodes]
        assert set(filter(None, answers)) == {200}, f"the source has lost its route ({answers}): {testbed.view()}"


def _time_route_gaps(testbed: FailoverEnv, source: Server, gaps: list[float], stopping: threading.Event) -> None:
    """Add to `gaps` the seconds for which no node confirmed the route, each time that all of them denied it."""
    path, denied_at = f"/v1/source/primary/{testbed.name(source)}", None
    while not stopping.wait(0.5):
        answers = [node.http_status(path) for node in testbed.cluster.nodes]
        if 200 not in answers and all(answers):
            denied_at = denied_at or time.monotonic()
        elif 200 in answers and denied_at:
            gaps.append(time.monotonic() - denied_at)
            denied_at = None


def _accusations(log_starts: Mapping[NodeProcess, int]) -> list[str]:
    """Return the lines after these offsets in which a node suspects, fences or replaces a server."""
    return [
        match[0]
        for node, start in log_starts.items()
        for match in _ACCUSATION.finditer(node.log.read_bytes()[start:].decode(errors="replace"))
    ]


def _protection(testbed: FailoverEnv) -> str:
    """Return "protected", or else the first reason without its numbers."""
    view = testbed.view()
    if "protected" not in view:
        return "no leader answered"
    return re.sub(r"[0-9a-f-]*\d[0-9a-f.:-]*", "N", next(iter(view["protected"]["reasons"]), "protected"))


def _prove_short_wait(testbed: FailoverEnv, source: Server) -> None:
    """Cut the source's host off for good. Without a failover for that reason, the run would have proved nothing."""
    testbed.wait_protected()
    with closing(BadNetwork(testbed, source, loss_percent=0)) as network:
        network.cut_off_source(3600)
        testbed.wait_source(other_than=source)
        leader = testbed.cluster.wait_leader()
        failover = wait_until(lambda: _failover_from(leader, testbed.name(source)), 60, "the record of the failover")
    assert "has sent no packet" in failover.reason, f"host_down_after was not in force: {failover}"


def _failover_from(node: NodeProcess, server: str) -> LastFailover | None:
    failover = node.local_status().last_failover
    return failover if failover is not None and failover.former == server else None


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--release", choices=RELEASES, help="default: mysql-8.4 or mariadb-10.11, by --flavor")
    parser.add_argument("--pause", type=float, default=0.1, help="seconds between two commits of a client")
    parser.add_argument("--stall-seconds", type=float, default=45, help="the length of a stall; 0 for no stalls")
    parser.add_argument("--commit-megabytes", type=int, default=1024, help="the size of the large commit")
    parser.add_argument(
        "--after", help="source.failover.after: 3s, or its default on a bad network. Other waits are a new cluster's"
    )
    parser.add_argument("--loss", type=float, default=0, metavar="PERCENT", help="packets to drop")
    parser.add_argument(
        "--outages",
        type=float,
        default=0,
        metavar="SECONDS",
        help="every few seconds, cut off a node, the source's host or everything for up to this long",
    )
    parser.add_argument("--busy", type=int, default=0, metavar="PROCESSES", help="overload the machine")
    args = parser.parse_args()
    args.is_network_bad = bool(args.loss or args.outages)
    args.after = args.after or (f"{Failover().after:g}s" if args.is_network_bad else "3s")
    return args


def main() -> None:
    """Run the command line."""
    args = _parse_arguments()
    if args.is_network_bad:
        enter_own_network()
    waits = {**NEW_CLUSTER_WAITS, "after": args.after}
    release, log = args.release or SOURCE[args.flavor], progress_printer()
    with (
        temporary_pool("quiet", lean=True) as pool,
        closing(
            FailoverEnv.start(
                pool, release, pool.directory / "stage", mode="automatic", failover=waits, shows_crashes=True
            )
        ) as testbed,
        ThreadPoolExecutor(_WRITERS + 4) as threads,
        ExitStack() as troubles,
    ):
        former, source = testbed.servers
        Ledger.create(former)
        former.kill()
        testbed.wait_source(other_than=former, timeout=120)
        testbed.rejoin(former)
        testbed.wait_protected()
        wait_caught_up(source, former)
        log_starts = {node: node.log.stat().st_size for node in testbed.cluster.nodes}
        term = testbed.cluster.wait_leader().local_status().term
        log(f"{args.minutes:g} minutes on {release}, with {waits}")
        troubles.enter_context(busy_processes(args.busy))
        stopping, states = threading.Event(), Counter[str]()
        stalls = HarmlessStalls(source, former, args.stall_seconds, args.commit_megabytes)
        writers = [
            threads.submit(_write, source, client, args.pause, stalls.resting, stopping) for client in range(_WRITERS)
        ]
        clients = [*writers, threads.submit(_read, former, stopping)]
        route_gaps: list[float] = []
        if args.is_network_bad:
            network = troubles.enter_context(closing(BadNetwork(testbed, source, args.loss)))
            clients.append(threads.submit(_time_route_gaps, testbed, source, route_gaps, stopping))
            if args.outages:
                clients.append(threads.submit(network.cause_outages, args.outages, stopping))
        else:
            clients.append(threads.submit(_check_route, testbed, source, stopping))
        if args.stall_seconds:
            clients.append(threads.submit(stalls.run, stopping, log))
        end, report_at = time.monotonic() + args.minutes * 60, time.monotonic() + _REPORT_SECONDS
        try:
            while time.monotonic() < end and not wait(clients, 1, FIRST_EXCEPTION).done:
                states[_protection(testbed)] += 1
                if time.monotonic() > report_at:
                    report_at += _REPORT_SECONDS
                    log(f"no error so far; protected in {states['protected']} of {states.total()} samples")
        finally:
            stopping.set()
        wait(clients)
        troubles.close()
        for state, count in states.most_common():
            log(f"{count:6} x {state}")
        elections = testbed.cluster.wait_leader().local_status().term - term
        if args.is_network_bad:
            log(f"outages: {dict(network.outages)}; the Raft term rose by {elections}")
            log(f"all nodes denied the route {len(route_gaps)} times, for at most {max(route_gaps, default=0):.1f} s")
        accusations = _accusations(log_starts)
        assert not accusations, "\n".join(accusations)
        commits = sum(client.result() or 0 for client in clients)  # raises a client's error
        assert args.is_network_bad or not elections, "the cluster has changed its leader"
        assert testbed.wait_source() is source, f"the source was replaced: {testbed.view()}"
        wait_caught_up(source, former)
        assert [server.value(f"SELECT COUNT(*) FROM {TABLE}") for server in (source, former)] == [commits, commits]
        log(f"no client saw an error in {commits} commits, the source stayed, and no server was suspected")
        if args.is_network_bad:
            _prove_short_wait(testbed, source)
            log("a final, longer outage of the source's host was noticed by host_down_after, and caused a failover")


if __name__ == "__main__":
    main()
