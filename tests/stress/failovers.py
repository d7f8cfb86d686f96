"""``make failover``: inject every kind of source failure under load, and check that no successful commit is lost.

After each fault, ``kingbus source rejoin`` brings the former source back, and all servers must have the same data.
Example: ``--rounds 100 --flavor mariadb --seed 7 --only frozen``. The seed determines the faults and their order.
"""

from __future__ import annotations

import argparse
import random
import signal
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import NamedTuple

from support.failover.faults import FAULTS
from support.failover.testbed import FailoverEnv, Rejoined
from support.failover.workload import IRREVERSIBLE, SERVER_OPTIONS, Workload
from support.killed_commands import Commands
from support.servers.chain import SOURCE
from support.servers.long_runs import Report, progress_printer, temporary_pool
from support.servers.random_changes import DATABASE
from support.servers.random_changes import tables as random_tables

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger
from stress.restore_history import differences, read_state

_RECOVERY_APPENDS = 2
"""Appends by each client that count as recovery."""
_REJOIN_PAUSE = 0.5
"""Seconds between two commits of a client while servers rejoin, which leaves the CPU to them."""
_KILLS = (0, 0, 0, 1, 1, 2)
_ACTIONS = {
    "replicating": "were replicas already",
    "rejoined": "had nothing to undo",
    "rewound": "were rewound",
    "rebuilt": "were rebuilt",
}


class Round(NamedTuple):
    """The result of a round.

    :param recovery: the seconds from the fault until all clients wrote again
    :param rejoined: how each former source, and each other server that needed it, became a replica again
    """

    recovery: float
    rejoined: list[Rejoined]


class Failovers:
    """Rounds on one test bed, whose ledger must exist. `kills` are those of `Commands`."""

    def __init__(self, testbed: FailoverEnv, seed: int, pause: float, kills: Sequence[int] = (0,)) -> None:
        self._testbed, self._pause = testbed, pause
        self._rng = random.Random(seed)
        direct = [server.port for server in testbed.servers]
        self.ledger = Ledger(testbed.app_proxy.port, APPLICATION, direct=direct, pause=pause)
        self.workload = Workload(testbed.wait_source(), testbed.app_proxy.port, self._rng.random())
        self.commands = Commands(testbed.dba, random.Random(self._rng.random()), kills)

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Run the clients inside the context, and look for lost commits at its end."""
        with self.ledger, self.workload.writing():
            yield
        self._check_ledger()

    def run_round(self, fault: str, irreversible: str = "") -> Round:
        """Inject a fault, and bring all servers back. Raises AssertionError or Timeout if anything is wrong.

        `irreversible` is a key of `IRREVERSIBLE`: a kind of change that clients also make at the time of the fault.
        """
        testbed, source = self._testbed, self._testbed.wait_source()
        # MariaDB logs only the first few of the commits that wait, and the workload's should often be among them.
        self.ledger.pause = self._pause
        self.workload.change(self._pause / 2, irreversible)
        self._wait_writing(1)
        started = time.monotonic()
        FAULTS[fault](testbed, source, random.Random(self._rng.random()))
        testbed.wait_no_promotion()  # a new leader resumes one only after a delay, while the old source takes writes
        self._wait_writing(_RECOVERY_APPENDS)
        recovery = time.monotonic() - started
        self.ledger.pause = _REJOIN_PAUSE
        self.workload.change(_REJOIN_PAUSE, "")  # DDL would make a dump fail
        self._check_ledger()
        current, method = testbed.wait_source(), self._rng.choice(("auto", "dump"))  # `auto` clones MySQL
        results = {one: testbed.rejoin(one, self.commands, method) for one in testbed.servers if one is not current}
        reasons = [result.reason for result in results.values() if result.action == "rebuilt"]
        assert irreversible or not reasons, f"transactions that can be undone were not rewound: {reasons}"
        testbed.wait_protected(400)
        self._compare(current)
        return Round(
            recovery, [one for server, one in results.items() if server is source or one.action != "replicating"]
        )

    def _wait_writing(self, appends: int) -> None:
        appended, committed = self.ledger.progress + appends, self.workload.progress
        wait_until(
            lambda: self.ledger.progress >= appended and self.workload.progress > committed,
            120,
            "all clients to write",
            found=lambda: str(self._testbed.view()),
        )

    def _check_ledger(self) -> None:
        missing = self.ledger.lost_commits(self._testbed.wait_source())
        assert not missing, "; ".join(missing)

    def _compare(self, source: Server) -> None:
        """Hold back all commits, and compare each replica with the source."""
        with closing(source.connect()) as lock:
            lock.query("FLUSH TABLES WITH READ LOCK")
            expected = read_state(source)
            for replica in self._testbed.servers:
                if replica is not source:
                    wait_caught_up(source, replica)
                    found = differences(expected, read_state(replica)) + _damaged_indexes(replica)
                    assert not found, "\n".join([f"{replica!r} differs:", *found, self.commands.transcript])


def _damaged_indexes(server: Server) -> list[str]:
    tables = ", ".join(f"{DATABASE}.{table.name}" for table in random_tables(server.flavor))
    return [str(row) for row in server.sql(f"CHECK TABLE {tables}") if row[2:] != ("status", "OK")]


def _plan(faults: Sequence[str], irreversible: float, rng: random.Random) -> Iterator[tuple[str, str]]:
    """Yield the arguments of `run_round` without end. Each fault comes once before any comes again."""
    while True:
        for fault in rng.sample(faults, len(faults)):
            yield fault, rng.choice(list(IRREVERSIBLE)) if rng.random() < irreversible else ""


def _counts(counter: Counter[str]) -> str:
    return ", ".join(f"{count} x {name}" for name, count in sorted(counter.items())) or "none"


def _summarize(failovers: Failovers, rounds: dict[str, list[Round]], log: Report) -> None:
    for fault, found in sorted(rounds.items()):
        times = [one.recovery for one in found]
        log(f"{fault:28} {len(times):4} times, median {statistics.median(times):.1f} s, worst {max(times):.1f} s")
    rejoined = [result for found in rounds.values() for one in found for result in one.rejoined]
    actions = Counter(result.action for result in rejoined)
    log("former sources: " + ", ".join(f"{actions[action]} {words}" for action, words in _ACTIONS.items()))
    log(f"rebuilt because of: {_counts(Counter(result.reason for result in rejoined if result.reason))}")
    log(f"commands killed: {_counts(failovers.commands.kills)}")
    log(f"commands that failed and were repeated: {sum(len(result.failures) for result in rejoined)}")
    log(f"transactions besides the ledger's: {_counts(failovers.workload.committed)}")
    log(f"evidence: {', '.join(f'{count} by {kind}' for kind, count in failovers.ledger.evidence.items())}")
    log(f"no commit is missing, and all servers were equal after each of {sum(map(len, rounds.values()))} rounds")


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--release", choices=RELEASES, help="default: mysql-8.4 or mariadb-10.11, by --flavor")
    parser.add_argument("--only", default="", help="faults whose names hold this text")
    parser.add_argument("--irreversible", type=float, default=0.4, help="share of the rounds with DDL, cascades etc.")
    parser.add_argument("--pause", type=float, default=0.2, help="seconds between two commits of a client")
    args = parser.parse_args()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # the commands of a background job would ignore it
    release, log = args.release or SOURCE[args.flavor], progress_printer()
    plan = _plan([name for name in FAULTS if args.only in name], args.irreversible, random.Random(args.seed))
    log(f"{args.rounds} rounds, seed {args.seed}, {release}")
    rounds: dict[str, list[Round]] = defaultdict(list)
    options = SERVER_OPTIONS[RELEASES[release].flavor]
    with (
        temporary_pool("failover", lean=True) as pool,
        closing(FailoverEnv.start(pool, release, pool.directory / "stage", servers=3, options=options)) as testbed,
    ):
        Ledger.create(testbed.wait_source())
        failovers = Failovers(testbed, args.seed, args.pause, _KILLS)
        log("all is protected")
        with failovers.writing():
            for number, (fault, irreversible) in zip(range(1, args.rounds + 1), plan, strict=False):
                try:
                    result = failovers.run_round(fault, irreversible)
                except Exception as error:
                    error.add_note(f"in round {number} ({fault}) of --seed {args.seed} --release {release}")
                    raise
                rounds[fault].append(result)
                outcome = ", ".join(f"{one.action} {one.reason}".strip() for one in result.rejoined) or "same source"
                log(f"{number:4}  {fault:28} {result.recovery:5.1f} s until all clients wrote again; {outcome}")
                for failure in (failure for one in result.rejoined for failure in one.failures):
                    log(f"a command failed, and was repeated:{failure}")
    _summarize(failovers, rounds, log)


if __name__ == "__main__":
    main()
