"""``make failover``: lose the source under load, and check that no commit is lost and that all servers stay equal.

By default, each seed draws a schema, work, a binlog format and a fault, on servers that `source prepare` has set up.
With ``--rejoins``, every kind of source failure occurs, and ``kingbus source rejoin`` is killed while it repairs.
With ``--heal``, the cluster brings the former source back by itself, and no command promotes a server.
With ``--random``, each seed draws settings, a DBA's work, risks and a fault.
Example: ``--rounds 100 --flavor mariadb --seed 7 --only frozen``. The seed determines the draws, but not the timing.
"""

import argparse
import itertools
import random
import signal
import statistics
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from support.failover.faults import FAULTS
from support.failover.healing import errant_transactions, leader_status, rejoin_of, transactions, wait_rejoin
from support.failover.testbed import FailoverEnv, Rejoined
from support.failover.workload import IRREVERSIBLE, SERVER_OPTIONS, Workload
from support.forking import client as forking
from support.killed_commands import Commands
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report, progress_printer, temporary_pool
from support.workloads.random_changes import DATABASE
from support.workloads.random_changes import tables as random_tables

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import APPLICATION, NEW_CLUSTER_WAITS, PARALLEL_APPLY
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger
from stress.drawn.run import RandomRun
from stress.restore_history import differences, read_state
from stress.rows.run import RowsRun
from stress.seeded_run import describe_counts
from stress.unattended import UNATTENDED, check_refusal, check_saved, fetch

_RECOVERY_APPENDS = 2
"""Appends by each client that count as recovery."""
_REJOIN_PAUSE = 0.5
"""Seconds between two commits of a client while servers rejoin, which leaves the CPU to them."""
_KILLS = (0, 0, 0, 1, 1, 2)
_MAX_HEALING = 15.0
"""The longest median time in seconds from a server's restart until the source is protected again."""
_REWIND_STEPS = ("has errant transactions", "Try the undo", "Saved them", "Set the GTIDs", "Wait until", "Compare ")
"""Lines in the leader's log, after one of which a rewind is interrupted."""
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
    :param healing: the seconds from the former source's restart until the source was protected, if no command helped
    :param interrupted: the line in the leader's log after which a rewind was interrupted
    :param problems: the failed checks after which the run can go on
    :param timeline: the nodes' last log lines about rejoins, if this one was slow
    """

    recovery: float
    rejoined: list[Rejoined]
    healing: float | None = None
    interrupted: str = ""
    problems: Sequence[str] = ()
    timeline: Sequence[str] = ()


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
        recovery = self._fail(lambda: FAULTS[fault](testbed, source, random.Random(self._rng.random())), irreversible)
        current, method = testbed.wait_source(), self._rng.choice(("auto", "dump"))  # `auto` clones MySQL
        results = {one: testbed.rejoin(one, self.commands, method) for one in testbed.servers if one is not current}
        reasons = [result.reason for result in results.values() if result.action == "rebuilt"]
        assert irreversible or not reasons, f"transactions that can be undone were not rewound: {reasons}"
        testbed.wait_protected(400)
        self._compare(current)
        return Round(
            recovery, [one for server, one in results.items() if server is source or one.action != "replicating"]
        )

    def _fail(self, inject: Callable[[], None], irreversible: str) -> float:
        """Inject a fault under load, and look for lost commits. Return the seconds until all clients wrote again."""
        # MariaDB logs only the first few of the commits that wait, and the workload's should often be among them.
        self.ledger.pause = self._pause
        self.workload.change(self._pause / 2, irreversible)
        self._wait_writing(1)
        started = time.monotonic()
        inject()
        self._testbed.wait_no_promotion()  # a new leader resumes one after a delay, while the old source takes writes
        self._wait_writing(_RECOVERY_APPENDS)
        recovery = time.monotonic() - started
        self.ledger.pause = _REJOIN_PAUSE
        self.workload.change(_REJOIN_PAUSE, "")  # DDL would make a dump fail
        self._check_ledger()
        return recovery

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


class UnattendedFailovers(Failovers):
    """Rounds on a test bed of two servers with ``rejoin: rewind``, so that protection depends on the former source."""

    def run_round(self, fault: str, irreversible: str = "") -> Round:
        testbed, old = self._testbed, self._testbed.wait_source()
        new, (outage, interruption) = testbed.other(old), UNATTENDED[fault]
        known = {one["id"] for one in wait_until(lambda: leader_status(testbed), 60, "a leader")["saved_errant"]}

        errant: list[tuple[str, bytes, bytes]] = []

        def inject() -> None:
            with outage(testbed, old, random.Random(self._rng.random())):
                testbed.wait_source(other_than=old, timeout=120)
                wait_rejoin(testbed, old, "waiting")
                if old.running:  # its clients hang until the leader has fenced it
                    errant.extend(errant_transactions(old, new))
                    testbed.heal()

        recovery, is_restart, started = self._fail(inject, irreversible), not old.running, time.monotonic()
        step = ""
        if is_restart:
            old.start()
            errant = errant_transactions(old, new)  # before the nodes reach it, and the rewind deletes its binlogs
            log = testbed.cluster.wait_leader().log
            logged = log.stat().st_size
            testbed.heal()
            if interruption is not None and errant and (step := self._await_step(old, log, logged)):
                interruption(testbed, old)
        rejoin = wait_rejoin(testbed, old, "rejoined", "rewound", "refused", timeout=300)
        if not (is_refused := rejoin["state"] == "refused"):
            testbed.wait_protected(400)
        healing = time.monotonic() - started if is_restart and not is_refused else None

        wait_until(lambda: all(node.is_ready() for node in testbed.cluster.nodes), 120, "all nodes to be ready")
        listed = wait_until(lambda: leader_status(testbed), 60, "a leader")["saved_errant"]
        files = [
            fetch(self._rng.choice(testbed.cluster.running), one["id"]) for one in listed if one["id"] not in known
        ]
        problems = [*check_saved(files, errant, new)] if files or not is_refused else []
        result = Rejoined(rejoin["state"])
        if is_refused:
            errant = [*errant_transactions(old, new), *(found for file in files for found in transactions(file))]
            problems += [f"{problem}: {rejoin['reason']}" for problem in check_refusal(old, errant, irreversible)]
            result = testbed.rejoin(old, self.commands, "dump", refused=irreversible or "a wrong refusal")
            testbed.wait_protected(400)
        self._compare(new)
        timeline = self._timeline() if healing is not None and healing > 2 * _MAX_HEALING else []
        return Round(recovery, [result], healing, step, problems, timeline)

    def _timeline(self) -> list[str]:
        lines = (line for node in self._testbed.cluster.nodes for line in node.log.read_text().splitlines())
        return sorted(line for line in lines if "rewind of" in line or "rejoin of" in line)[-30:]

    def _await_step(self, server: Server, log: Path, start: int) -> str:
        """Wait until a log has a random one of `_REWIND_STEPS` after the offset `start`, and return that. Return '' if
        the rewind ends without it.
        """
        step, lines, polls = self._rng.choice(_REWIND_STEPS), [""], itertools.count(1)

        def is_there() -> bool:
            lines[-1:] = (lines[-1] + file.read().decode(errors="replace")).split("\n")
            return any("rewind of" in line and step in line for line in lines)

        def is_over() -> bool:  # asked rarely, since the steps follow each other within milliseconds
            state = None if next(polls) % 100 else rejoin_of(self._testbed, server).get("state")
            return state not in (None, "waiting", "running")

        with log.open("rb") as file:
            file.seek(start)
            wait_until(lambda: is_there() or is_over(), 300, "a step of the rewind", interval=0.01)
            return step if is_there() else ""


def _damaged_indexes(server: Server) -> list[str]:
    tables = ", ".join(f"{DATABASE}.{table.name}" for table in random_tables(server.flavor))
    return [str(row) for row in server.sql(f"CHECK TABLE {tables}") if row[2:] != ("status", "OK")]


def _plan(faults: Sequence[str], irreversible: float, rng: random.Random) -> Iterator[tuple[str, str]]:
    """Yield the arguments of `run_round` without end. Each fault comes once before any comes again."""
    while True:
        for fault in rng.sample(faults, len(faults)):
            yield fault, rng.choice(list(IRREVERSIBLE)) if rng.random() < irreversible else ""


def _report_round(number: int, fault: str, result: Round, log: Report) -> None:
    outcome = ", ".join(f"{one.action} {one.reason}".strip() for one in result.rejoined) or "same source"
    healed = "" if result.healing is None else f", protected {result.healing:.1f} s after its restart"
    log(f"{number:4}  {fault:28} {result.recovery:5.1f} s until all clients wrote again; {outcome}{healed}")
    for failure in (failure for one in result.rejoined for failure in one.failures):
        log(f"a command failed, and was repeated:{failure}")
    for line in result.timeline:
        log(line)
    for problem in result.problems:
        log(f"FAILED: {problem}")


def _summarize(failovers: Failovers, rounds: dict[str, list[Round]], log: Report) -> None:
    for fault, found in sorted(rounds.items()):
        times = [one.recovery for one in found]
        log(f"{fault:28} {len(times):4} times, median {statistics.median(times):.1f} s, worst {max(times):.1f} s")
    rejoined = [result for found in rounds.values() for one in found for result in one.rejoined]
    actions = Counter(result.action for result in rejoined)
    log("former sources: " + ", ".join(f"{actions[action]} {words}" for action, words in _ACTIONS.items()))
    log(f"rebuilt because of: {describe_counts(Counter(result.reason for result in rejoined if result.reason))}")
    log(f"commands killed: {describe_counts(failovers.commands.kills)}")
    log(f"commands that failed and were repeated: {sum(len(result.failures) for result in rejoined)}")
    log(f"transactions besides the ledger's: {describe_counts(failovers.workload.committed)}")
    log(f"evidence: {', '.join(f'{count} by {kind}' for kind, count in failovers.ledger.evidence.items())}")
    log(f"no commit is missing, and all servers were equal after each of {sum(map(len, rounds.values()))} rounds")


def _summarize_healing(rounds: Sequence[Round], log: Report) -> bool:
    """Print what only ``--heal`` has, and return whether all is well."""
    problems = [problem for one in rounds for problem in one.problems]
    needed = sum(one.rejoined[0].action == "rebuilt" for one in rounds)
    log(f"a person was needed in {needed} of {len(rounds)} rounds, to rebuild after a refusal")
    interrupted = Counter(one.interrupted.strip() for one in rounds if one.interrupted)
    log(f"rewinds interrupted after: {describe_counts(interrupted)}")
    if times := [one.healing for one in rounds if one.healing is not None]:
        median = statistics.median(times)
        log(f"from a restart to protected: {len(times)} times, median {median:.1f} s, worst {max(times):.1f} s")
        if calm := [one.healing for one in rounds if one.healing is not None and not one.interrupted]:
            log(f"of those, without a fault in the rewind: {len(calm)} times, median {statistics.median(calm):.1f} s")
        if median > _MAX_HEALING:
            problems.append(f"the median is above {_MAX_HEALING:g} s")
    for problem in problems:
        log(f"FAILED: {problem}")
    if not any(one.problems for one in rounds):
        log("each refusal was right, and the saved files had all undone transactions")
    return not problems


def _start(pool: Pool, release: str, *, heals: bool) -> FailoverEnv:
    flavor = RELEASES[release].flavor
    waits = dict(NEW_CLUSTER_WAITS)
    if heals and flavor is Flavor.MARIADB:  # a partitioned server refuses no connection, so `after` does not apply
        waits["stalled_after"] = "5s"
    return FailoverEnv.start(
        pool,
        release,
        pool.directory / "stage",
        servers=2 if heals else 3,
        mode="automatic",
        rejoin="rewind" if heals else "",
        options={**SERVER_OPTIONS[flavor], **PARALLEL_APPLY[flavor]},
        failover=waits,
        shows_crashes=True,
    )


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--release", choices=RELEASES, help="default: mysql-8.4 or mariadb-10.11, by --flavor")
    parser.add_argument(
        "--only", default="", help="draws with all these texts: MIXED,frozen; with --rejoins or --heal, faults with one"
    )
    parser.add_argument("--rejoins", action="store_true", help="fifteen faults, and rejoins that are killed")
    parser.add_argument("--random", action="store_true", help="draw settings, work and the fault from each seed")
    parser.add_argument("--no-risks", action="store_true", help="with --random: no skipped transactions and the like")
    parser.add_argument("--heal", action="store_true", help="rejoin: rewind, and only automatic failovers")
    parser.add_argument(
        "--irreversible", type=float, help="share of the rounds with DDL etc.: 0.4 with --rejoins, 0.1 with --heal"
    )
    parser.add_argument("--pause", type=float, default=0.2, help="seconds between two commits of a client")
    parser.add_argument("--minutes", type=float, default=float("inf"), help="begin no round after this time")
    args = parser.parse_args()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # the commands of a background job would ignore it
    release, log = args.release or SOURCE[args.flavor], progress_printer()
    has_fixed_settings = args.rejoins or args.heal or args.irreversible is not None
    if args.random and has_fixed_settings:
        parser.error("--random draws its own settings and work, so it takes no --rejoins, --heal or --irreversible")
    if not has_fixed_settings:
        forking.forks_commands = True
        if args.random:
            run = RandomRun(release, log, args.pause, args.only, risks=not args.no_risks)
        else:
            run = RowsRun(release, log, args.pause, args.only)
        sys.exit(0 if run.run(args.seed, args.rounds, args.minutes) else 1)
    faults = [name for name in (UNATTENDED if args.heal else FAULTS) if args.only in name]
    irreversible = (0.1 if args.heal else 0.4) if args.irreversible is None else args.irreversible
    plan = _plan(faults, irreversible, random.Random(args.seed))
    log(f"{args.rounds} rounds, seed {args.seed}, {release}")
    rounds: dict[str, list[Round]] = defaultdict(list)
    end = time.monotonic() + 60 * args.minutes
    with temporary_pool("failover", lean=True) as pool, closing(_start(pool, release, heals=args.heal)) as testbed:
        Ledger.create(testbed.wait_source())
        if args.heal:
            failovers = UnattendedFailovers(testbed, args.seed, args.pause)
        else:
            failovers = Failovers(testbed, args.seed, args.pause, _KILLS)
        log("all is protected")
        with failovers.writing():
            for number, (fault, kind) in zip(range(1, args.rounds + 1), plan, strict=False):
                if time.monotonic() > end:
                    break
                try:
                    result = failovers.run_round(fault, kind)
                except Exception as error:
                    error.add_note(f"in round {number} ({fault}) of --seed {args.seed} --release {release}")
                    raise
                rounds[fault].append(result)
                _report_round(number, fault, result, log)
    _summarize(failovers, rounds, log)
    if args.heal and not _summarize_healing([one for found in rounds.values() for one in found], log):
        sys.exit(1)


if __name__ == "__main__":
    main()
