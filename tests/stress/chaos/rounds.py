"""Choose the faults of each round, run the round, and check its result."""

import random
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack

from kingbus_node.demo.waiting import wait_until
from stress.chaos.clients import rows_of
from stress.chaos.faults import FAULTS, Effect, RoundContext
from stress.chaos.record import Counts, Outcome, compare
from stress.chaos.report import Round
from stress.chaos.testbed import TIMEOUT, ChaosTestbed

_MIN_TRANSACTIONS = 40  # minimum transactions per round, however slow the machine is
_HOLD = (0.5, 3.0, 7.0)  # seconds: from shorter than an election to longer than an isolated node keeps serving


def select(only: str = "", *, kills: bool = False, root: bool = True) -> list[str]:
    """Return the faults whose names contain `only`. `kills`: just kills, pauses and partitions."""
    return [
        name
        for name, fault in FAULTS.items()
        if only in name
        and (root or not fault.root)
        and (not kills or Effect.NETWORK in fault.effects or "kill -9" in name or "hangs" in name)
    ]


def schedule(rng: random.Random, names: Sequence[str], *, pairs: bool = True) -> Iterator[list[str]]:
    """Yield rounds without end: every fault in turn, and after each a pair of faults that may occur together."""
    allowed = [[a, b] for a in names for b in names if a != b and FAULTS[a].may_pair_with(FAULTS[b])]
    order = list(names)
    while order:
        rng.shuffle(order)
        for name in order:
            yield [name]
            if pairs:
                yield rng.choice(allowed)


def run_round(testbed: ChaosTestbed, names: Sequence[str], number: int, rng: random.Random) -> Round:
    """Run round `number` on this testbed. A failure is recorded in the result, and leaves the testbed unusable."""
    result = Round(list(names), 0.0)
    try:
        _run_round(testbed, result, number, rng)
    except Exception as error:  # noqa: BLE001 - every failure belongs in the report
        result.failure = f"{type(error).__name__}: {error}"
        result.verdict = _count(testbed)  # what has not arrived by now counts as lost
    return result


def _run_round(testbed: ChaosTestbed, result: Round, number: int, rng: random.Random) -> None:
    testbed.wait_semi_sync()
    source, clients, arrivals = testbed.ensemble.source, testbed.clients, testbed.arrivals
    source.sql("TRUNCATE TABLE chaos.told", "FLUSH BINARY LOGS")
    since = source.binary_logs()[-1]
    context = RoundContext.capture(testbed, rng)
    clients.begin(number * 100)
    with arrivals.watched(clients.numbers):
        with clients.writing():
            _wait_arrived(testbed, result)
            started = time.monotonic()
            with ExitStack() as faults:
                for name in sorted(result.faults, key=lambda name: Effect.RUNNING not in FAULTS[name].effects):
                    faults.enter_context(FAULTS[name].inject(context))
                    time.sleep(rng.uniform(0.0, 1.0))  # stagger the faults
                time.sleep(rng.choice(_HOLD))
            result.lasted = time.monotonic() - started
            for cleanup in context.cleanups:
                cleanup()
            _wait_arrived(testbed, result)
        _wait_arrived(testbed, result)
        testbed.wait_healthy()
    result.verdict = _count(testbed)
    waits = sorted(arrivals.waits(clients.record))
    result.longest_wait, result.usual_wait = waits[-1], waits[len(waits) // 2]
    testbed.ensemble.converge(testbed.replica)
    testbed.ensemble.assert_files_equal(since)


def _count(testbed: ChaosTestbed) -> Counts:
    return compare(testbed.clients.record, rows_of(testbed.replica, testbed.clients.numbers))


def _wait_arrived(testbed: ChaosTestbed, result: Round) -> None:
    """Wait until each client has committed again, if it still writes, and the replica has its latest commit."""
    clients, arrivals = testbed.clients, testbed.arrivals
    started = time.monotonic()

    def arrived() -> bool:
        result.restarts += testbed.restart_replica()
        committed = [transaction for transaction in list(clients.record) if transaction.outcome is Outcome.COMMITTED]
        last = {transaction.rows[0].client: transaction for transaction in committed}
        return (
            len(committed) >= _MIN_TRANSACTIONS
            and len(last) == len(clients.numbers)
            and all(
                (transaction.sent > started or not clients.is_writing)
                and arrivals.newest(client) >= transaction.rows[0].number
                for client, transaction in last.items()
            )
        )

    wait_until(
        arrived, TIMEOUT, "what clients wrote to be at the replica", interval=0.05,
        found=lambda: f"{testbed.replica!r}: {[arrivals.newest(client) for client in clients.numbers]}",
    )  # fmt: skip
